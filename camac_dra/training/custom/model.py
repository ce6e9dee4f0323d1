"""Builds the configuration and the trainable networks that `Trainer` needs for a user's model."""

import copy
from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Any

import numpy as np
import torch

from camac_dra.config.config_loader import as_dict, build_config, import_path
from camac_dra.config.schema import Config, EnvironmentConfig, ModelConfig
from camac_dra.config.schema.topology import EdgeConfig, TopologyOptions
from camac_dra.config.validation import plain, shown
from camac_dra.environment.adapters.dicts import Environment
from camac_dra.environment.settings import environment_section
from camac_dra.models.actor import Actor
from camac_dra.models.base import BaseModel, check_saved_state, class_path
from camac_dra.models.checkpoints import Checkpoint
from camac_dra.models.devices import copy_to_cpu
from camac_dra.models.dqn_agent import DQNAgent
from camac_dra.models.factory import ModelTorso, assemble_critic, check_input_size, wrap_in_actor
from camac_dra.models.layers import linear
from camac_dra.models.policy_network import PolicyNetwork
from camac_dra.models.team import SHARED, PolicyMapping
from camac_dra.training.algorithms.dqn import EpsilonGreedyHead, QNetworks
from camac_dra.training.algorithms.learner import Learner
from camac_dra.training.algorithms.ppo import ActorCritic
from camac_dra.training.custom.overrides import changes_outputs
from camac_dra.utils.customisation import signature_of
from camac_dra.utils.errors import ConfigurationError, ModelError
from camac_dra.utils.logger import warn_once

_BUILT_FROM = (  # the settings that a trainer's networks, optimiser and replay buffer depend on
    *("model.type", "model.hidden_sizes", "model.activation", "model.dueling", "model.recurrent_size"),
    *("training.optimizer", "training.grad_clip", "training.replay_buffer_size", "training.critic"),
    *("training.normalize_observations", "training.policies", "training.factored_credit"),
)


def build_trainer_config(env: Environment, model: BaseModel, config: Mapping[str, Any] | Config) -> Config:
    """Return the validated configuration, completed with the environment's settings and the model's type.

    Raises:
        ConfigurationError: a setting is invalid, or contradicts the environment.
    """
    if not isinstance(model, BaseModel):
        raise ModelError(f"model must be a BaseModel, got {model!r}")
    check_saved_state(model)
    kinds = {DQNAgent: "dqn", PolicyNetwork: "actor_critic"}
    builtin_type = next((name for kind, name in kinds.items() if isinstance(model, kind)), None)
    if changes_outputs(model):
        builtin_type = None  # only its own class can rebuild it
    source = as_dict(config) if isinstance(config, Config) else config
    merged = copy.copy(source) if isinstance(source, dict) else dict(source)
    problem = env.core.config
    if source.get("environment"):  # a section in a file may be empty
        unchecked = {"training": {"check_memory": False}}  # checked below, with the user's setting
        section = environment_section({"environment": source["environment"], **unchecked})
        _check_same_environment(problem, section, section.model_fields_set - {"agreement"})
    # Describe the model itself, so that `load_policy` can rebuild it from a checkpoint.
    model_config = model.get_config()
    layers = ("hidden_sizes", "activation", "dueling")
    described: dict[str, Any] = {
        "type": builtin_type,
        **{name: model_config[name] for name in layers if name in model_config},
    }
    if builtin_type is None:
        sizes = ("input_size", "input_dim", "output_size")
        options = {
            name: import_path(value) if callable(value) else value
            for name, value in model_config.items()
            if name not in sizes
        }
        described = {"type": class_path(type(model)), "options": options}
    requested = merged.get("model") or {}
    merged["model"] = {**requested, "recurrent_size": None, **described, **_learning_rate(model, requested)}
    # A user's model predicts one value per action, which rules out factored credit.
    scaled = builtin_type is not None and model_config.get("normalize_observations", False)
    forced = {"normalize_observations": scaled, "factored_credit": False, "policies": SHARED}
    built = {name: described[name] for name in ("type", *layers) if name in described}
    _warn_of_overruled("model", requested, {"recurrent_size": None, **built})
    _warn_of_overruled("training", merged.get("training") or {}, forced)
    merged["training"] = {**(merged.get("training") or {}), **forced}
    merged["environment"] = problem.model_dump()
    checked = build_config(merged, refuse_unused="none")  # the model chooses the algorithm
    if checked.training.critic != "local":
        raise ConfigurationError(
            f"training.critic: must be 'local' with a Trainer, got {checked.training.critic!r}. The Trainer "
            "class gives the critic only the same inputs as the model"
        )
    if checked.training.trainer != "own":
        raise ConfigurationError(
            "training.trainer: the Trainer class does not support 'rllib'. Set it to 'own', which selects "
            "the built-in training loop"
        )
    if checked.training.initial_checkpoint is not None:
        raise ConfigurationError(
            "training.initial_checkpoint: must be null with a Trainer, which starts from its model's weights"
        )
    configured = environment_section(checked)
    ignored = {"agreement"} if problem.agreement is None else set()
    _check_same_environment(problem, configured, type(problem).model_fields.keys() - ignored)
    if env.core.agreement is not None and configured.agreement is None:
        raise ConfigurationError(
            f"coordination.protocol is 'none', but the environment passed as env uses an agreement protocol "
            f"({type(env.core.agreement).__name__}). Set coordination.protocol to that protocol"
        )
    return sync_config(checked, env)


def sync_config(config: Config, env: Environment) -> Config:
    """Return the configuration, updated with the current allocation mechanism and graph edges of ``env``."""
    mechanism = env.core.config.mechanism
    if mechanism != config.environment.mechanism:
        config = config.with_value("environment.mechanism", mechanism)
        config = config.with_value("coordination.conflict_resolver", None)  # an alias of the mechanism
    topology = env.topology
    rows = topology.changes.tolist()
    if env.core._topology.is_assigned:
        is_implicit = topology._graph is None  # complete, with more edges than are worth listing
        rows = [] if is_implicit else np.column_stack([topology.edges, topology.weights]).tolist()
        config = config.with_value("environment.topology", "fully_connected" if is_implicit else "edges")
        config = config.with_value("environment.topology_options", TopologyOptions())  # type: ignore[call-arg]
    elif not rows:
        return config
    names = topology.agents
    edges = [EdgeConfig(agents=[names[int(a)], names[int(b)]], weight=weight) for a, b, weight in rows]
    if config.environment.observation_type == "graph":  # keep the observation shape fixed
        config = config.with_value("environment.max_neighbors", env.observation_space.shape[0] - 1)
    return config.with_value("environment.topology_options.edges", edges)


def _learning_rate(model: BaseModel, requested: Mapping[str, Any]) -> dict[str, float]:
    """Return a `DQNAgent`'s non-default learning rate as a setting; warn if ``requested`` overrides it."""
    default: float = ModelConfig().learning_rate
    rate = getattr(model, "learning_rate", default)
    if rate == default or not isinstance(model, DQNAgent):
        return {}
    if requested.get("learning_rate", default) in (default, rate):
        return {"learning_rate": rate}
    warn_once(
        f"model.learning_rate: {requested['learning_rate']} overrides the DQNAgent's own rate of {rate}"
    )
    return {}


def _warn_of_overruled(section: str, requested: Mapping[str, Any], used: Mapping[str, Any]) -> None:
    """Warn about settings that the user has changed, but that a `Trainer` decides from the model."""
    for name, value in used.items():
        given = plain(requested.get(name, value))
        if given not in (plain(value), Config().value_at(f"{section}.{name}")):
            warn_once(f"{section}.{name}: {shown(given)} has no effect. This Trainer uses {shown(value)}")


def warn_of_unused_hyperparameters(model: BaseModel, config: Config) -> None:
    """Warn if a `DQNAgent` was given hyperparameters for `update` that differ from the trainer's settings."""
    if not isinstance(model, DQNAgent):
        return
    defaults = signature_of(DQNAgent).parameters
    own = DQNAgent.get_config(model)
    for name in DQNAgent._hyperparameters:
        section = "model" if name in ModelConfig.model_fields else "training"
        used = getattr(getattr(config, section), name)
        if name != "learning_rate" and own[name] not in (defaults[name].default, used):
            warn_once(
                f"The DQNAgent's {name} of {shown(own[name])} applies only to its update(). A Trainer uses "
                f"the setting {section}.{name}, which is {shown(used)}"
            )


def check_late_settings(config: Config, previous: Config) -> None:
    """Raise `ConfigurationError` if an assigned ``config`` does not fit what was built already."""
    for path in _BUILT_FROM:
        if config.value_at(path) != previous.value_at(path):
            raise ConfigurationError(
                f"{path} was changed after the Trainer was built from it. Create a new Trainer"
            )


def _check_same_environment(
    problem: EnvironmentConfig, other: EnvironmentConfig, names: Iterable[str]
) -> None:
    """Raise `ConfigurationError` if two environment configurations differ in any of the named settings."""
    actual = problem.model_dump(include=set(names))
    configured = other.model_dump(include=set(names))
    if differing := [
        f"{name} is {actual[name]!r} in env but {configured[name]!r} in the configuration"
        for name in actual
        if actual[name] != configured[name]
    ]:
        raise ConfigurationError(
            "the configuration's 'environment' section does not match the env argument: "
            f"{'; '.join(differing[:3])}. Remove the section, or recreate env from the current configuration"
        )


def wrap_model(model: BaseModel, team: PolicyMapping, seed: int) -> Actor:
    """Return trainable networks that share the model's parameters, so the model is trained in place.

    A `DQNAgent` or `PolicyNetwork` already contains all the networks that training needs. For any other
    model, a critic is created from a copy of the model, and observations are not scaled.

    Raises:
        ModelError: the model's sizes do not match the environment, or it does not score actions.
    """
    check_input_size(model, team.observation_shape)
    if model.action_size is None and not isinstance(model, PolicyNetwork):
        raise ModelError(
            f"{type(model).__name__} cannot be trained, because it has no output layer to score actions. "
            "Pass output_size, or add a custom output layer"
        )
    actor = wrap_in_actor(model, team.action_space)
    if isinstance(model, DQNAgent):
        head = EpsilonGreedyHead.of(team.action_space)
        return QNetworks(model.online, model.target, head, model.observation_scaler)
    if isinstance(model, PolicyNetwork) and changes_outputs(model):
        return _ThroughForward(model)
    if isinstance(model, PolicyNetwork):
        return ActorCritic(model.actor, model.value, model.return_scaler)
    scores = actor.head.num_outputs
    output = linear(scores, 1, 1.0, torch.Generator().manual_seed(seed))
    return ActorCritic(actor, assemble_critic(ModelTorso(copy_to_cpu(model), scores), output))


def upgrade_checkpoint(checkpoint: Checkpoint, model: BaseModel, learner: Learner) -> Checkpoint:
    """Convert an old `Trainer` checkpoint so that it fits the learner's networks.

    This concerns only a `PolicyNetwork` subclass that overrides ``forward``. Checkpoints up to version 3 come
    from training that did not call the override. The weights of such a checkpoint are loaded into ``model``.
    The saved optimiser state is discarded, because the override gives different gradients.

    Any other checkpoint is returned unchanged.
    """
    networks = learner.policies[SHARED]
    if not isinstance(networks, _ThroughForward) or "output.weight" not in checkpoint.weights[SHARED]:
        return checkpoint
    assert isinstance(model, PolicyNetwork)
    ActorCritic(model.actor, model.value, model.return_scaler).load_state_dict(checkpoint.weights[SHARED])
    warn_once(
        f"The checkpoint was trained without {type(model).__name__}.forward. Training will call that method "
        "from now on. The weights were loaded, but the optimiser state was reset"
    )
    state = learner.get_state()
    return replace(checkpoint, weights=state["weights"], optimizers=state["optimizers"])


class _ThroughForward(ActorCritic):
    """Wraps a `PolicyNetwork` for training through the user's ``forward``, which takes raw observations."""

    def __init__(self, model: PolicyNetwork) -> None:
        super().__init__(model.actor, model.value, model.return_scaler)
        self.torso = ModelTorso(model)
        self.output = None

    def scaled(self, observations: torch.Tensor) -> torch.Tensor:
        """Reshape the observations into a batch. The wrapped model scales them itself."""
        return observations.reshape(-1, *self.input_shape)

    def values(self, x: torch.Tensor, joint: torch.Tensor | None = None) -> torch.Tensor:
        """Return the critic's value estimates (rows,) for unscaled observations."""
        return super().values(super().scaled(x), joint)
