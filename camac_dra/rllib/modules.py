"""The project's networks as RLModules for RLlib's algorithms.

An observation is an array, or a Dict of an array and an ``action_mask``, as in PettingZoo and RLlib.
Each module has an ``actor`` whose weights can be stored unchanged in a project checkpoint.
"""

from dataclasses import asdict
from typing import Any

import torch
from gymnasium import spaces
from ray.rllib.algorithms.appo.torch.default_appo_torch_rl_module import DefaultAPPOTorchRLModule
from ray.rllib.algorithms.dqn.default_dqn_rl_module import QF_PREDS
from ray.rllib.algorithms.dqn.torch.default_dqn_torch_rl_module import DefaultDQNTorchRLModule
from ray.rllib.algorithms.ppo.torch.default_ppo_torch_rl_module import DefaultPPOTorchRLModule
from ray.rllib.algorithms.sac.torch.default_sac_torch_rl_module import DefaultSACTorchRLModule
from ray.rllib.core.columns import Columns
from ray.rllib.core.distribution.torch.torch_distribution import TorchCategorical, TorchSquashedGaussian
from ray.rllib.core.learner.utils import make_target_network
from ray.rllib.core.models.base import ENCODER_OUT
from ray.rllib.core.rl_module.apis import (
    TARGET_NETWORK_ACTION_DIST_INPUTS,
    InferenceOnlyAPI,
    TargetNetworkAPI,
    ValueFunctionAPI,
)
from ray.rllib.core.rl_module.default_model_config import DefaultModelConfig
from ray.rllib.core.rl_module.rl_module import RLModuleSpec
from ray.rllib.core.rl_module.torch import TorchRLModule
from ray.rllib.utils.schedules.scheduler import Scheduler
from torch import nn

from camac_dra.config.config_loader import as_portable_dict, import_callable
from camac_dra.config.schema import Config
from camac_dra.config.schema.algorithms import ALGORITHM_SPECS, AUCTION_PPO
from camac_dra.environment.third_party.action_parts import CONTAINERS
from camac_dra.models.actor import Actor
from camac_dra.models.distributions import CategoricalHead
from camac_dra.models.factory import make_critic
from camac_dra.models.layers import linear
from camac_dra.models.value_networks import ValueNetwork
from camac_dra.rllib.action_inputs import ActionInputs
from camac_dra.rllib.board_steps import STEP_ROWS, score_spans
from camac_dra.rllib.distributions import Auction
from camac_dra.rllib.episodes import JOINT, LOWER_BIDS, MASK, WEIGHTS, without_mask
from camac_dra.rllib.module_parts import (
    CONVOLUTION,
    CRITIC,
    FULLY_CONNECTED_TYPES,
    NETWORK,
    NUM_AGENTS,
    READS_ROWS,
    SCALES_CHANNELS,
    build_actor,
    find_picture,
    masks_in,
    network_config,
    observations_in,
    team_of,
)
from camac_dra.training.algorithms.learner import as_tensor
from camac_dra.training.algorithms.ppo import centralized_input
from camac_dra.utils.errors import CapabilityError, ConfigurationError, check_one_of
from camac_dra.utils.imports import SCRIPT, portable_path
from camac_dra.utils.logger import warn_once

MEMORY = "memory"  # key of a recurrent network's hidden state


def network_spec(
    *, max_seq_len: int = 20, critic: str = "local", convolution: bool | None = None, **model: Any
) -> RLModuleSpec:
    """Return the spec of a network for RLlib's PPO, APPO, IMPALA, DQN or SAC.

    Args:
        max_seq_len: length of the sequences that a recurrent network is trained on, as in RLlib.
        critic: ``local``, or ``centralized`` for a critic that also reads the features of all agents (MAPPO).
            The latter needs `PPOArrays`, `APPOArrays` or `IMPALAArrays`.
        convolution: whether the fully connected network of PPO, APPO or IMPALA first reads pictures with
            convolutions. If None, it does so with arrays and a ``MultiAgentEnv`` of your own.
        model: network settings from the configuration's ``model`` section, such as ``type``, ``hidden_sizes``
            and ``recurrent_size``. ``type`` is ``attention``, ``gnn``, ``communication``, ``choice``, a
            `BaseModel` subclass, or the dotted path of such a subclass. The subclass may be defined in a
            module, script or notebook. Without ``type``, the network is fully connected. Training settings
            belong in RLlib's configuration instead.

    Raises:
        ConfigurationError: a setting is invalid, or configures learning rather than the network.
    """
    check_one_of("critic", critic, ("local", "centralized"), ConfigurationError)
    if not isinstance(convolution, bool | None):
        raise ConfigurationError(f"model.convolution: must be True, False or None, got {convolution!r}")
    if "type" in model:
        model["type"] = _to_portable_type(model["type"])
    config = network_config(model)
    defaults = Config().model
    kind = config.model.type
    training_settings = ("learning_rate", "gamma", "double", "dueling")
    if kind in ALGORITHM_SPECS and kind not in FULLY_CONNECTED_TYPES:
        raise ConfigurationError(
            f"model.type: {kind!r} is an algorithm, but network_spec expects a network type. Choose the "
            "algorithm through the RLlib configuration class instead. If you omit model.type, the network "
            "uses fully connected layers"
        )
    if critic == "centralized" and config.model.recurrent_size:
        raise ConfigurationError(
            "critic: 'centralized' cannot be combined with recurrent_size in RLlib. Omit one of them, or use "
            "this project's own trainer"
        )
    for name in (*training_settings, "target_update_freq", "target_update_rate"):
        if getattr(config.model, name) != getattr(defaults, name):
            raise ConfigurationError(
                f"model.{name}: is a training setting, which network_spec does not accept (got "
                f"{getattr(config.model, name)!r}). Set it in RLlib's config.training(...)"
            )
    try:
        as_portable_dict(config)
    except ConfigurationError as error:  # RLlib's own checkpoints can still store it
        warn_once(f"save_policies will not be able to save this network: {error}")
    settings = {NETWORK: model, CRITIC: critic, CONVOLUTION: convolution, "max_seq_len": max_seq_len}
    return NetworkSpec(model_config=settings | {READS_ROWS: None, SCALES_CHANNELS: True})


def _to_portable_type(kind: Any) -> Any:
    """Return a ``model.type`` that other processes can load: a class becomes a path or `ScriptPath`."""
    if isinstance(kind, str) and kind.startswith(SCRIPT):
        kind = import_callable(kind, "model.type")
    return portable_path(kind) if isinstance(kind, type) else kind


def is_recurrent(spec: Any) -> bool:
    """Return whether ``spec`` comes from `network_spec` and describes a recurrent network."""
    settings = getattr(spec, "model_config", None)
    return isinstance(settings, dict) and bool(settings.get(NETWORK, {}).get("recurrent_size"))


def is_fully_connected(spec: Any) -> bool:
    """Return whether ``spec`` is RLlib's default network, or one from `network_spec` that reads no rows."""
    settings = getattr(spec, "model_config", None)
    if not isinstance(settings, dict) or NETWORK not in settings:
        return spec is None or (isinstance(spec, RLModuleSpec) and "ray.rllib" in str(spec.module_class))
    return settings[NETWORK].get("type", "actor_critic") in FULLY_CONNECTED_TYPES


def is_centralized(spec: Any) -> bool:
    """Return whether the spec of one or several RLModules asks for a centralised critic."""
    parts = getattr(spec, "rl_module_specs", None)
    if isinstance(parts, dict):
        return any(map(is_centralized, parts.values()))
    settings = getattr(spec, "model_config", None)
    return isinstance(settings, dict) and NETWORK in settings and settings.get(CRITIC) == "centralized"


def _ignored_model_settings(model_config: Any) -> str | None:
    """Return a message that names the settings of RLlib's own networks in ``model_config``, if it has any."""
    defaults = asdict(DefaultModelConfig())
    del defaults["max_seq_len"], defaults["vf_share_layers"]  # network_spec and PPO set these themselves
    names = [name for name, default in defaults.items() if model_config.get(name, default) != default]
    if not names:
        return None
    return (
        f"model_config: a network from network_spec ignores {', '.join(names)}. Pass its settings to "
        "network_spec instead, as in network_spec(hidden_sizes=[64])"
    )


class NetworkSpec(RLModuleSpec):
    """An `RLModuleSpec` that builds this project's RLModule in place of the algorithm's default one."""

    module_class: Any

    def build(self) -> TorchRLModule:
        """Return the module.

        Raises:
            CapabilityError: the algorithm is unsupported or cannot train this network.
        """
        if self.module_class not in (*MODULES, *MODULES.values()):
            supported = "PPO, APPO, IMPALA, DQN and SAC"
            class_name = getattr(self.module_class, "__name__", None)
            raise CapabilityError(
                f"rl_module_spec: network_spec supports only RLlib's {supported}, got the module class "
                f"{class_name}. For add_module, pass RLModuleSpec.from_module(algorithm.get_module(...))"
            )
        self.module_class = MODULES.get(self.module_class, self.module_class)
        self.catalog_class = _Catalog
        module = super().build()
        if not self.inference_only:  # RLlib would hide the error of a remote env runner
            _check_options_are_used(module)
        return module


def _check_options_are_used(module: TorchRLModule) -> None:
    """Refuse a centralised critic that cannot be trained, and warn about settings without effect."""
    sees_team = isinstance(module, NetworkModule) and NUM_AGENTS in module.model_config
    if is_centralized(module) and not sees_team:
        raise CapabilityError(
            "critic: 'centralized' needs PPOArrays, APPOArrays or IMPALAArrays, whose batches hold the "
            "observations of all agents. Use one of them, or omit critic. To add such a policy to a running "
            "algorithm, pass RLModuleSpec.from_module(algorithm.get_module(...))"
        )
    if message := _ignored_model_settings(module.model_config):  # no error: another policy may use them
        warn_once(message)
    if module.model_config.get(CONVOLUTION) and getattr(module, "picture", None) is None:
        warn_once(
            "model.convolution: true has no effect here. It needs observations that are pictures, no "
            "model.type, and PPO, APPO or IMPALA"
        )


class _Catalog:
    """A stand-in for RLlib's ``Catalog`` that builds no networks. RLlib asks it for the distribution."""

    def __init__(self, **_: Any) -> None:
        """Ignore all arguments."""

    def get_action_dist_cls(self, framework: str) -> None:
        """Return None, so that the module chooses the distribution."""


class NetworkModule(TorchRLModule, ValueFunctionAPI, TargetNetworkAPI, InferenceOnlyAPI):
    """An RLModule with an actor and a critic, for PPO, APPO and IMPALA.

    If the network is recurrent, every column of a batch holds sequences, with shape (rows, T, ...).

    Attributes:
        picture: the layout of the pictures that its convolutions read, or None if it has none.
        centralized_critic: whether the critic also reads the batch's `JOINT` column.
    """

    def setup(self) -> None:
        """Build the actor and critic as the project's own trainer does."""
        config = network_config(self.model_config[NETWORK])
        config = config.with_value("training.critic", self.model_config.get(CRITIC, "local"))
        self.centralized_critic = config.training.critic == "centralized"
        self.picture = find_picture(self, config)
        self.actor = build_actor(self, config, self.picture)
        self.critic = make_critic(config, team_of(self, self.picture), 1)
        parts = getattr(self.observation_space, "spaces", {})
        if MASK in parts and isinstance(parts[MASK], CONTAINERS):
            raise CapabilityError(
                f"{MASK}: must be one flat array with a standard RLlib configuration, got {parts[MASK]}. "
                "Join its parts, or use PPOArrays"
            )
        self._action_inputs = ActionInputs(self.action_space)
        self.action_dist_cls = self._action_inputs.distribution

    def get_initial_state(self) -> dict[str, torch.Tensor]:
        """Return a zero hidden state, or an empty dict if the network is not recurrent."""
        return {MEMORY: torch.zeros(self.actor.memory_size)} if self.actor.memory_size else {}

    def _forward(self, batch: dict[str, Any], **kwargs: Any) -> dict[str, Any]:
        outputs = self._forward_train(batch)
        outputs.pop(Columns.EMBEDDINGS, None)
        return outputs

    def _forward_train(self, batch: dict[str, Any], **kwargs: Any) -> dict[str, Any]:
        embeddings = self._embeddings(self.actor, batch)
        inputs = self._action_dist_inputs(self.actor, batch, embeddings)
        outputs = {Columns.ACTION_DIST_INPUTS: inputs, Columns.EMBEDDINGS: embeddings}
        if not self.actor.memory_size:
            return outputs
        return outputs | {Columns.STATE_OUT: {MEMORY: embeddings[:, -1]}}

    def network_inputs(self, observations: torch.Tensor) -> torch.Tensor:
        """Return observations (..., *shape) as float32, or pictures as (..., picture.size), still uint8."""
        shape = without_mask(self.observation_space).shape
        if self.picture is None or observations.dtype != torch.uint8:
            observations = observations.float()
        if self.picture is None or len(shape) == 1:
            return observations
        small = self.picture.scale_down(observations.reshape(1, -1, *shape).cpu().numpy())
        return as_tensor(small, observations.device).reshape(
            *observations.shape[: -len(shape)], small.shape[-1]
        )

    def _embeddings(self, actor: Actor, batch: dict[str, Any]) -> torch.Tensor:
        """Return the tensor that both the actor and the critic take as input.

        For a feedforward network, this is the scaled observations (rows, ...). For a recurrent network, it is
        the hidden states (rows, T, M).
        """
        observations = self.network_inputs(without_mask(batch[Columns.OBS]))
        if not actor.memory_size:
            return actor.scaled(observations)
        x = actor.scaled(observations).unflatten(0, observations.shape[:2]).transpose(0, 1)  # (T, rows, F)
        starts = x.new_zeros(x.shape[:2], dtype=torch.bool)  # STATE_IN holds the episode's hidden state
        return actor.torso.sequence(x, batch[Columns.STATE_IN][MEMORY], starts).transpose(0, 1)

    def _action_dist_inputs(
        self, actor: Actor, batch: dict[str, Any], embeddings: torch.Tensor
    ) -> torch.Tensor:
        """Return the action distribution's inputs: (rows, O), or (rows, T, O) for a recurrent network."""
        features = embeddings.flatten(0, 1) if actor.memory_size else actor.torso(embeddings)
        inputs = self._action_inputs(actor.from_features(features).t(), masks_in(batch))
        return inputs.unflatten(0, embeddings.shape[:2]) if actor.memory_size else inputs

    def compute_values(self, batch: dict[str, Any], embeddings: Any = None) -> torch.Tensor:
        """Return the value estimates, (rows,) or (rows, T)."""
        x = self._embeddings(self.actor, batch) if embeddings is None else embeddings
        if self.centralized_critic:
            x = centralized_input(x, batch[JOINT], self.actor.input_shape)
        return self.critic(x)[..., 0]

    def get_non_inference_attributes(self) -> list[str]:
        """Return the names of the attributes that are needed only for learning, not for sampling."""
        return ["critic", "old_actor"]

    # APPO

    def make_target_networks(self) -> None:
        """Create the actor's target network."""
        self.old_actor = make_target_network(self.actor)

    def get_target_network_pairs(self) -> list[tuple[nn.Module, nn.Module]]:
        """Return the actor paired with its target network."""
        return [(self.actor, self.old_actor)]

    def forward_target(self, batch: dict[str, Any]) -> dict[str, Any]:
        """Return the parameters of the action distribution, as computed by the target network."""
        embeddings = self._embeddings(self.old_actor, batch)
        return {
            TARGET_NETWORK_ACTION_DIST_INPUTS: self._action_dist_inputs(self.old_actor, batch, embeddings)
        }


class BidderModule(TorchRLModule, ValueFunctionAPI):
    """An RLModule for `PPOAuctions`, which maps each agent's observation to a score.

    With a `BoardModel`, a batch for inference must hold the observations of all agents of one environment.
    """

    def setup(self) -> None:
        """Build the actor."""
        config = network_config(self.model_config[NETWORK])
        self.actor = build_actor(self, config.with_value("training.algorithm", AUCTION_PPO))
        self.action_dist_cls = Auction

    def scores(self, batch: dict[str, Any]) -> torch.Tensor:
        """Return the scores (rows,) of the batch's observations, or of its spans; see `board_steps`."""
        if STEP_ROWS in batch:
            return score_spans(self.actor.torso.model, batch[STEP_ROWS].rows, batch[Columns.OBS])
        return self.actor(batch[Columns.OBS])[0]

    def _forward(self, batch: dict[str, Any], **kwargs: Any) -> dict[str, Any]:
        bids = self.actor.head.to_environment(self.scores(batch).detach().cpu())
        return {Columns.ACTIONS: torch.from_numpy(bids)[:, None]}

    def _forward_train(self, batch: dict[str, Any], **kwargs: Any) -> dict[str, Any]:
        inputs = Auction.inputs(self.scores(batch), batch[LOWER_BIDS], batch[WEIGHTS])
        return {Columns.ACTION_DIST_INPUTS: inputs}

    def compute_values(self, batch: dict[str, Any], embeddings: Any = None) -> torch.Tensor:
        """Return zeros (rows,): RLlib's PPO requires this method even without a critic."""
        return batch[Columns.OBS].new_zeros(len(batch[Columns.OBS]), dtype=torch.float32)


class QNetworkModule(DefaultDQNTorchRLModule):
    """An RLModule that runs the project's networks in RLlib's DQN.

    Without ``dueling``, the network's outputs are the Q-values. With ``dueling``, they are advantages, which
    the module combines with a separate state value to obtain the Q-values.
    """

    def setup(self) -> None:
        """Build the network and store it as ``encoder``, where RLlib's DQN expects to find it.

        If ``dueling`` is set, a state-value head is added.
        """
        config = network_config(self.model_config[NETWORK])
        self.uses_double_q = self.model_config["double_q"]
        self.uses_dueling = self.model_config["dueling"]
        self.num_atoms = self.model_config["num_atoms"]
        if self.num_atoms > 1:
            raise CapabilityError(f"num_atoms: must be 1 with network_spec, got {self.num_atoms}")
        self.epsilon_schedule = Scheduler(self.model_config["epsilon"], framework=self.framework)
        self.action_dist_cls = TorchCategorical
        self.encoder = self.actor = build_actor(self, config)
        if not isinstance(self.encoder.head, CategoricalHead) or not self.encoder.head.scalar:
            raise CapabilityError(
                f"environment.action_type: must be 'discrete' with RLlib's DQN, got {self.action_space}"
            )
        if self.encoder.memory_size:
            raise CapabilityError(
                "model.recurrent_size: must be null with RLlib's DQN, which replays single steps rather "
                "than sequences"
            )
        if self.uses_dueling:
            size = (
                self.encoder.head.num_outputs
                if self.encoder.output is None
                else self.encoder.torso.output_size
            )
            self.vf = linear(size, 1, 1.0, None)
        self.af = nn.Identity()

    def _qf_forward_helper(self, batch: dict[str, Any], encoder: Actor, head: Any) -> dict[str, Any]:
        masks = masks_in(batch)
        features = encoder.torso(encoder.scaled(observations_in(batch)))
        values = encoder.from_features(features).t()  # (rows, A)
        if self.uses_dueling:
            values = head["vf"](features) + values - values.mean(1, keepdim=True)
        values = values + torch.finfo(values.dtype).tiny  # RLlib never explores an action whose value is 0
        return {QF_PREDS: values if masks is None else values.masked_fill(~masks, -torch.inf)}


class SoftActorCriticModule(DefaultSACTorchRLModule):
    """An RLModule for RLlib's SAC, with a squashed Gaussian policy and its critics.

    The networks are fully connected, as in this project's own implementation of SAC.
    """

    def setup(self) -> None:
        """Build the policy and critics."""
        model = self.model_config[NETWORK]
        config = network_config(model)
        if config.model.type not in FULLY_CONNECTED_TYPES:
            raise CapabilityError(
                f"model.type: RLlib's SAC supports only fully connected layers, got {config.model.type!r}. "
                "Omit this setting"
            )
        if config.model.recurrent_size is not None:
            raise CapabilityError(
                "model.recurrent_size: must be null with RLlib's SAC, which replays single steps rather "
                "than sequences"
            )
        if not isinstance(self.action_space, spaces.Box):
            raise CapabilityError(
                f"environment.action_type: must be 'continuous' with RLlib's SAC, got {self.action_space}"
            )
        self.twin_q = self.model_config["twin_q"]
        self.action_dist_cls = TorchSquashedGaussian
        self.actor = build_actor(self, network_config({**model, "type": "sac"}))
        self.pi_encoder = _Policy(self.actor)
        self.pi = nn.Identity()
        if not self.inference_only:
            for name in ("qf", "qf_twin") if self.twin_q else ("qf",):
                setattr(self, f"{name}_encoder", _Critic(self.actor, config))
                setattr(self, name, nn.Identity())


class _Policy(nn.Module):
    """Wrapper that gives an actor the call signature of RLlib's encoders."""

    def __init__(self, actor: Actor) -> None:
        super().__init__()
        self.actor = actor

    def forward(self, batch: dict[str, Any]) -> dict[str, torch.Tensor]:
        return {ENCODER_OUT: self.actor(observations_in(batch)).t()}


class _Critic(nn.Module):
    """Q-network that maps an observation and an action to a value."""

    def __init__(self, actor: Actor, config: Config) -> None:
        super().__init__()
        self.scaler: Any = actor.observation_scaler  # shared by the policy and critics
        size = actor.input_shape[0] + actor.head.action_shape[0]
        layers = config.model
        self.value = ValueNetwork(size, hidden_sizes=layers.hidden_sizes, activation=layers.activation)

    def forward(self, batch: dict[str, Any]) -> dict[str, torch.Tensor]:
        x = self.scaler(observations_in(batch).flatten(1))
        return {ENCODER_OUT: self.value(torch.cat([x, batch[Columns.ACTIONS]], dim=1))}


MODULES: dict[Any, type[TorchRLModule]] = {
    DefaultPPOTorchRLModule: NetworkModule,  # IMPALA's too
    DefaultAPPOTorchRLModule: NetworkModule,
    DefaultDQNTorchRLModule: QNetworkModule,
    DefaultSACTorchRLModule: SoftActorCriticModule,
    BidderModule: BidderModule,
}
