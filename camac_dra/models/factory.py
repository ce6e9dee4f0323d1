"""Builds the networks of a policy from the configuration."""

import math
from collections import OrderedDict
from collections.abc import Callable
from functools import partial
from typing import Any

import torch
from gymnasium import spaces
from torch import nn

from camac_dra.config.config_loader import import_callable
from camac_dra.config.schema import Config, ModelConfig
from camac_dra.config.schema.algorithms import AUCTION_PPO, bidding_spec, spec_for
from camac_dra.config.schema.model import ENTITY_MODELS, NETWORKS
from camac_dra.environment.observations.board_rows import NUM_MARKERS
from camac_dra.environment.observations.observer import PARTIAL_PER_RESOURCE
from camac_dra.environment.third_party.pictures import Picture
from camac_dra.models.acting import JointPolicy, Policy
from camac_dra.models.actor import Actor
from camac_dra.models.base import BaseModel, EntityModel, class_path, has_own_forward
from camac_dra.models.boards import BoardModel, check_board_model
from camac_dra.models.deciding import Decider
from camac_dra.models.distributions import (
    ActionHead,
    DeterministicHead,
    ScoreHead,
    bid_head,
    deterministic_head,
    make_action_head,
    squashed_head,
)
from camac_dra.models.dqn_agent import DQNAgent
from camac_dra.models.evaluation_mode import EvaluationMode, differentiable
from camac_dra.models.layers import (
    MLP,
    POLICY_GAIN,
    RecurrentTorso,
    ResourceTorso,
    Seed,
    feedforward_torso,
    linear,
    make_generator,
)
from camac_dra.models.networks.attention import AttentionNetwork
from camac_dra.models.networks.bidding import CrossResourceTorso
from camac_dra.models.networks.choice import ChoiceNetwork
from camac_dra.models.networks.communication import CommunicationNetwork
from camac_dra.models.networks.graph import GraphNeuralNetwork
from camac_dra.models.policy_network import PolicyNetwork
from camac_dra.models.scaling import EntityScaler, ObservationScaler
from camac_dra.models.team import PolicyMapping
from camac_dra.utils.customisation import signature_of
from camac_dra.utils.errors import CamacError, ConfigurationError, ModelError
from camac_dra.utils.logger import warn_once
from camac_dra.utils.upload.local_files import with_local_paths

_HEADS: dict[str, Callable[[spaces.Space], ActionHead]] = {  # by `AlgorithmSpec.head`
    "standard": make_action_head,
    "squashed": squashed_head,
    "deterministic": deterministic_head,
    "bid": bid_head,
    "score": ScoreHead,
}

Generator = torch.Generator | None  # for weight initialisation; None uses torch's global generator


def make_actor(config: Config, team: PolicyMapping, generator: Generator = None) -> Actor:
    """Build the actor network that the configuration describes."""
    if has_boards(config.model):
        _check_boards_fit(config, team)
    head = _HEADS[spec_for(config.learns).head](team.action_space)
    shape = input_shape(config.model, team)
    torso, output = _build_policy_layers(config.model, team, head, generator)
    scaler = _build_scaler(config, shape) if team.picture is None else None  # the encoder scales pictures
    if scaler is not None:
        scaler.separate_kinds(team.kind_columns)
    actor = Actor(head, shape, torso, output, scaler)
    audience = getattr(actor.make_decider(), "audience", None) if has_network_class(config.model) else None
    if audience == "everyone" and not has_boards(config.model):
        raise ConfigurationError(
            "model.type: messages to everyone need a Learner whose loss computes them, or a BoardModel"
        )
    return actor


def _check_boards_fit(config: Config, team: PolicyMapping) -> None:
    """Raise `ConfigurationError` unless a `BoardModel` can be trained with these settings."""
    needs = {
        f"training.algorithm {AUCTION_PPO} with training.trainer rllib": config.learns == AUCTION_PPO,
        "training.normalize_observations false": not config.training.normalize_observations,
        "a row for each operation (environment.dynamics.options.observation own_route)": (
            len(team.observation_shape) == 2 and team.observation_shape[1] > NUM_MARKERS
        ),
    }
    if unmet := [need for need, is_met in needs.items() if not is_met]:
        raise ConfigurationError(
            f"model.type: {config.model.type!r} talks through boards, so it needs {' and '.join(unmet)}. "
            "Start from --config talking_shop"
        )


def make_critic(
    config: Config, team: PolicyMapping, values: int, generator: Generator = None
) -> nn.Sequential:
    """Build a critic with ``values`` outputs.

    It reads all agents' features if it is centralised, and otherwise the policy's hidden state or input.
    """
    model = config.model
    shape = input_shape(config.model, team)
    if config.training.critic == "centralized":
        count = 1 + len(team.agent_ids)
        torso = feedforward_torso(
            num_features(shape) * count, model.hidden_sizes, model.activation, generator, team.picture, count
        )
        return _add_value_head(torso, values, generator)
    if model.recurrent_size is not None and not has_network_class(model):
        return _add_value_head(MLP(model.recurrent_size, (), model.activation), values, generator)
    if has_network_class(model):
        # An identity layer, so that return normalisation can rescale the outputs without touching the model
        output = nn.Linear(values, values)
        nn.init.eye_(output.weight)
        nn.init.zeros_(output.bias)
        return assemble_critic(
            _build_from_class(model, shape, values, generator, image_shape=_image_shape(team)), output
        )
    critic_model = model.with_value("type", "attention") if model.type == "communication" else model
    return _add_value_head(_build_torso(critic_model, shape, generator, team.picture), values, generator)


def assemble_critic(torso: nn.Module, output: nn.Linear) -> nn.Sequential:
    """Return a critic that consists of ``torso`` followed by the linear layer ``output``."""
    return nn.Sequential(OrderedDict(torso=torso, output=output))


# Shapes


def has_network_class(model: ModelConfig) -> bool:
    """Return whether one class provides the whole network, including its output layer."""
    return "." in model.type or (model.type in NETWORKS and model.type not in ENTITY_MODELS)


def has_boards(model: ModelConfig) -> bool:
    """Return whether the configured network is a `BoardModel`."""
    if not has_network_class(model):
        return False
    named = import_callable(NETWORKS.get(model.type, model.type), "model.type")
    return isinstance(named, type) and issubclass(named, BoardModel)


def input_shape(model: ModelConfig, team: PolicyMapping) -> tuple[int, ...]:
    """Return the shape in which the configured network receives one observation.

    The shape is normally (F,), a flat vector of F features. It is (E, F + 1) if the network reads one row for
    each of E entities, such as neighbouring agents. The extra column marks the rows that are not padding.
    """
    shape = tuple(team.observation_shape)
    by_row = model.type in ENTITY_MODELS or (
        has_network_class(model) and (team.rows or _takes_entity_rows(model))
    )
    return shape if len(shape) == 2 and by_row else (math.prod(shape),)


def _takes_entity_rows(model: ModelConfig) -> bool:
    """Return whether the configured class needs one row per entity, such as a neighbouring agent."""
    return issubclass(_network_class(model), EntityModel | ChoiceNetwork | BoardModel)


def _image_shape(team: PolicyMapping) -> tuple[int, ...] | None:
    """Return the shape of an observation as an image or a grid, or None if it has a row for each entity."""
    return None if team.rows else tuple(team.observation_shape)


def num_features(shape: tuple[int, ...]) -> int:
    """Return F for an input of shape (F,), or (E, F + 1) for E entities with a mask column."""
    return shape[-1] - 1 if len(shape) == 2 else shape[0]


def _build_scaler(config: Config, shape: tuple[int, ...]) -> ObservationScaler | None:
    """Return a scaler for inputs of ``shape``, if one is needed. It is inactive until its moments are set."""
    if not config.training.normalize_observations or config.model.type == "market":
        return None  # the market model does its own scaling
    return (EntityScaler if len(shape) == 2 else ObservationScaler)(num_features(shape))


# Networks


def _build_policy_layers(
    model: ModelConfig, team: PolicyMapping, head: ActionHead, generator: Generator
) -> tuple[Any, nn.Linear | None]:
    """Build a policy's torso, and its output layer unless the torso already produces the outputs."""
    shape = input_shape(model, team)
    if model.type == "market":
        resources = head.action_shape[1]
        network: Any = import_callable(bidding_spec(model.bidding).network, "model.bidding")
        body = partial(_build_bidding_body, model, resources, generator)
        return network.build(model, resources, math.prod(shape), body, generator), None
    if type(head) is DeterministicHead:
        raise ConfigurationError(f"environment.action_type: 'bids' needs model.type market, got {model.type}")
    if has_network_class(model):
        return _build_from_class(
            model, shape, head.num_outputs, generator, image_shape=_image_shape(team)
        ), None
    if model.by_resource:
        sizes = math.prod(shape), PARTIAL_PER_RESOURCE, head.action_shape[0]
        by_resource = ResourceTorso(
            *sizes, model.hidden_sizes, model.activation, generator, layer_norm=model.layer_norm
        )
        return by_resource, by_resource.linear(head.num_outputs, POLICY_GAIN, generator)
    torso = _build_torso(model, shape, generator, team.picture)
    if model.recurrent_size is not None:
        torso = RecurrentTorso(torso, model.recurrent_size, generator)
    return torso, linear(torso.output_size, head.num_outputs, POLICY_GAIN, generator)


def _build_bidding_body(model: ModelConfig, resources: int, generator: Generator, size: int) -> Any:
    """Build the body of a bidding policy, which maps (..., R, size) to (..., R, output_size)."""
    if model.body is None:
        return MLP(size, model.hidden_sizes, model.activation, generator)
    body_model = model.with_value("type", model.body)
    if model.body in ENTITY_MODELS:
        return CrossResourceTorso(_build_torso(body_model, (resources, size + 1), generator))
    body = _build_from_class(body_model, (size,), model.hidden_sizes[-1], generator, "model.body").model
    body.register_forward_pre_hook(EvaluationMode())  # a torso around it would rename the stored weights
    return body


def _add_value_head(torso: Any, values: int, generator: Generator) -> nn.Sequential:
    return assemble_critic(torso, linear(torso.output_size, values, 1.0, generator))


def _build_torso(
    model: ModelConfig, shape: tuple[int, ...], generator: Generator, picture: Picture | None = None
) -> Any:
    size = num_features(shape)
    layers = model.hidden_sizes
    activation = model.activation
    if model.type not in ENTITY_MODELS:
        layer_norm = model.layer_norm and model.recurrent_size is None
        return feedforward_torso(size, layers, activation, generator, picture, layer_norm=layer_norm)
    common: dict[str, Any] = {"num_heads": model.num_heads, "hidden_sizes": layers}
    common |= {"activation": activation, "seed": generator}
    if model.type == "attention":
        return ModelTorso(AttentionNetwork(size, width=model.attention_width, **common))
    if model.type == "gnn":
        return ModelTorso(GraphNeuralNetwork(size, aggregation=model.aggregation, **common))
    common |= {"message_size": model.message_size, "width": model.attention_width}
    return ModelTorso(CommunicationNetwork(size, **common))


def _build_from_class(
    model: ModelConfig,
    shape: tuple[int, ...],
    outputs: int,
    generator: Generator,
    setting: str = "model.type",
    image_shape: tuple[int, ...] | None = None,
) -> ModelTorso:
    """Instantiate the network class at a dotted path and test it on a batch of two observations.

    ``image_shape`` is set if the observations are images or grids. The network is then tested on
    observations of that shape first. If that test fails, the network is rebuilt to take flat vectors.

    Initial weights come from torch's global generator, which is temporarily seeded from ``generator``.

    Raises:
        ConfigurationError: the class does not exist or does not accept the options.
        ModelError: the network cannot be built or fails the test.
    """
    network_class = _network_class(model, setting)
    is_talking = issubclass(network_class, BoardModel)
    sizes = (shape[-1] - NUM_MARKERS if is_talking else num_features(shape), outputs)
    accepted = signature_of(network_class).parameters
    defaults: dict[str, Any] = {"hidden_sizes": model.hidden_sizes, "activation": model.activation}
    defaults["observation_shape"] = image_shape or shape
    if model.type == "boards":
        defaults |= {"message_size": model.message_size, "max_mean_notes": model.max_mean_notes}
    options = {name: value for name, value in defaults.items() if name in accepted}
    options |= with_local_paths(model.options)
    make = (
        partial(network_class, sizes[0], output_size=outputs)
        if "output_size" in accepted
        else partial(network_class, *sizes)
    )
    seed = None if generator is None else int(torch.randint(2**31, (), generator=generator))
    failures: dict[tuple[int, ...], Exception] = {}
    for tried_shape in dict.fromkeys((image_shape or shape, shape)):
        with torch.random.fork_rng(devices=[], enabled=seed is not None):
            if seed is not None:
                torch.default_generator.manual_seed(seed)
            try:
                torso = ModelTorso(make(**options), outputs, None if tried_shape == shape else tried_shape)
                _try_network(torso, shape)
                _check_storable(torso.model)
                return torso
            except Exception as error:  # noqa: BLE001 (a custom class can raise anything)
                failures[tried_shape] = error
    first = next(iter(failures.values()))
    if isinstance(first, CamacError) and len(failures) == 1:
        raise first
    shapes = " or ".join(str((2, *tried_shape)) for tried_shape in failures)
    contract = f"map observations of shape {shapes} to outputs of shape {(2, outputs)}"
    if is_talking:
        contract = "implement notes and scores"
    reasons = (f"{type(error).__name__}: {error}" for error in failures.values())
    raise ModelError(
        f"{setting}: {class_path(network_class)} could not be built or run. Its constructor must accept "
        f"the sizes {sizes} and model.options {options}. The network must "
        f"{contract}. Building and testing the network raised "
        f"{'; or '.join(dict.fromkeys(reasons))}"
    ) from first


def _try_network(torso: ModelTorso, shape: tuple[int, ...]) -> None:
    if isinstance(torso.model, BoardModel):
        check_board_model(torso.model, shape[-1] - NUM_MARKERS)
        return
    with torch.no_grad():
        torso(torch.zeros(2, *shape))


def _check_storable(model: nn.Module) -> None:
    """Raise ``ModelError`` if the model's state holds a non-finite constant, such as a mask of -inf.

    When a checkpoint is written, such a constant would be mistaken for a sign that training has diverged.
    """
    for name, value in model.state_dict().items():
        if isinstance(value, torch.Tensor) and not value.isfinite().all():
            raise ModelError(
                f"{type(model).__name__}.{name} must be finite to be saved in a checkpoint. Register "
                "non-finite constants with register_buffer(..., persistent=False)"
            )


def warn_unused_settings(config: Config) -> None:
    """Warn if a custom network ignores a changed ``model.hidden_sizes`` or ``model.activation``."""
    model = config.model
    layers = model.with_value("type", model.network)
    # A centralised critic uses them.
    if not has_network_class(layers) or config.training.critic == "centralized":
        return
    network_class = _network_class(layers, "model.type" if model.body is None else "model.body")
    accepted = signature_of(network_class).parameters
    names = ["activation"] if model.body else ["hidden_sizes", "activation"]  # a body uses the last size
    for name in names:
        path = f"model.{name}"
        is_used = name in accepted and name not in model.options
        if not is_used and config.value_at(path) != config.default_at(path):
            warn_once(f"{path}: {config.without_effect(path, 'model.network')}")


def _network_class(model: ModelConfig, setting: str = "model.type") -> type[BaseModel]:
    """Return the configured network class, or raise ``ConfigurationError`` if it is not a `BaseModel`."""
    path = NETWORKS.get(model.type, model.type)
    network_class = import_callable(path, setting)
    if not (isinstance(network_class, type) and issubclass(network_class, BaseModel)):
        raise ConfigurationError(
            f"{setting} must be a subclass of BaseModel{' or Learner' * (setting == 'model.type')}, got "
            f"{path!r}, which refers to {network_class!r}"
        )
    return network_class


class ModelTorso(nn.Module):
    """An adapter that lets a model serve as a torso, the part of a policy or critic that reads observations.

    It maps a batch of observations to outputs (rows, output_size).

    The model is normally a `BaseModel`. Any torch module is accepted if ``output_size`` is given. If
    ``shape`` is given, each observation is reshaped to ``shape`` first. The model always runs in
    `EvaluationMode`.

    Attributes:
        places: (F,) indices that reorder an observation for a model trained on an older feature order. The
            model receives ``observations[..., places]``. The indices are saved with the weights. None if no
            reordering is needed.
    """

    places: torch.Tensor | None
    _evaluation_mode = EvaluationMode()  # default for objects pickled by earlier releases

    def __init__(
        self, model: nn.Module, output_size: int | None = None, shape: tuple[int, ...] | None = None
    ) -> None:
        super().__init__()
        self.model = model
        self.shape = shape
        self._evaluation_mode = EvaluationMode()
        self.register_buffer("places", None)
        self.output_size: Any = output_size or model.output_size

    def forward(self, observations: torch.Tensor) -> torch.Tensor:
        """Return the model's outputs, or raise ``ModelError`` if they have the wrong shape."""
        if self.places is not None:
            observations = observations[..., self.places]
        if self.shape is not None:
            observations = observations.reshape(-1, *self.shape)
        forward = getattr(self.model, "outputs", self.model)
        with differentiable(self.model, observations):
            self._evaluation_mode(self.model, (observations,), forward)
            outputs = forward(observations)
        expected = (len(observations), self.output_size)
        if getattr(outputs, "shape", None) != expected:
            actual = tuple(outputs.shape) if isinstance(outputs, torch.Tensor) else type(outputs).__name__
            raise ModelError(
                f"{type(self.model).__name__} must map observations of shape {tuple(observations.shape)} to "
                f"{expected}, got {actual}"
            )
        return outputs

    def make_decider(self, actor: Actor) -> Decider | None:
        """Return the model's decider, if it has one."""
        return self.model.make_decider(actor) if isinstance(self.model, BaseModel) else None

    def _load_from_state_dict(self, state_dict: dict[str, Any], prefix: str, *rest: Any) -> None:
        """Load the state dict and ``places``, the feature order, which torch skips while it is None."""
        self.places = state_dict.get(f"{prefix}places")
        super()._load_from_state_dict(state_dict, prefix, *rest)


# Custom models


def wrap_in_actor(model: nn.Module, space: spaces.Space[Any], seed: Seed = None) -> Actor:
    """Wrap a model in an actor. The model is shared, not copied.

    The model may be a `PolicyNetwork`, a `BaseModel`, or any torch module that maps (rows, *shape) to action
    scores. A `BaseModel` that outputs features gets an additional output layer.

    Raises:
        ModelError: the model does not match the action space.
    """
    if isinstance(model, PolicyNetwork) and model.action_space == space:
        return _actor_via_forward(model) if has_own_forward(model, PolicyNetwork) else model.actor
    head = make_action_head(space)
    num_scores = getattr(model, "action_size", head.num_outputs)
    if num_scores not in (None, head.num_outputs) or isinstance(model, PolicyNetwork):
        raise ModelError(f"the outputs of {type(model).__name__} do not match the action space {space}")
    if num_scores is None:
        torso = ModelTorso(model)
        output = linear(torso.output_size, head.num_outputs, POLICY_GAIN, make_generator(seed))
        return Actor(head, (), torso, output)
    return Actor(head, (), ModelTorso(model, head.num_outputs), None)


def _actor_via_forward(model: PolicyNetwork) -> Actor:
    """Return an actor that calls the user's ``forward``. It has no scaler, since ``forward`` scales."""
    actor = Actor(model.actor.head, model.actor.input_shape, ModelTorso(model), None)
    actor.log_std = model.actor.log_std
    return actor


def check_input_size(model: BaseModel, shape: tuple[int, ...]) -> None:
    """Raise `ModelError` unless a model takes as many features as observations of ``shape`` have."""
    by_row = len(shape) == 2 and not isinstance(model, DQNAgent | PolicyNetwork)
    features = shape[-1] - 1 if by_row else math.prod(shape)
    if model.input_size != features:
        raise ModelError(
            f"the environment's observations have {features} features, but {type(model).__name__} takes "
            f"{model.input_size}"
        )


def as_policy(model: Any, action_size: int, *, seed: Seed = None) -> JointPolicy | Policy:
    """Return ``model`` as a policy.

    ``model`` must be either a torch module that outputs action scores or an object with an ``act`` method.

    Raises:
        ModelError: the model is of neither kind, or its number of actions differs from ``action_size``.
    """
    if isinstance(model, nn.Module):
        return JointPolicy([wrap_in_actor(model, spaces.Discrete(action_size), seed)])
    if isinstance(model, Policy):
        return model
    raise ModelError(f"model must be a torch module or have an act() method, got {type(model).__name__}")
