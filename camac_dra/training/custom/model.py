"""What a `Trainer` needs besides a model of one's own: a configuration that describes it, and the networks
around it.
"""

from __future__ import annotations

import copy
from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Any

import torch

from camac_dra.environment.adapters.dicts import Environment
from camac_dra.environment.settings import environment_section
from camac_dra.models.actor import Actor
from camac_dra.models.base import BaseModel, class_path
from camac_dra.models.checkpoints import Checkpoint
from camac_dra.models.devices import copy_to_cpu
from camac_dra.models.dqn_agent import DQNAgent
from camac_dra.models.factory import ModelTorso, actor_of, critic_of, must_take
from camac_dra.models.layers import linear
from camac_dra.models.policy_network import PolicyNetwork
from camac_dra.models.team import SHARED, Team
from camac_dra.training.algorithms.dqn import EpsilonGreedyHead, QNetworks
from camac_dra.training.algorithms.learner import Learner
from camac_dra.training.algorithms.ppo import ActorCritic
from camac_dra.training.custom.overrides import changes_outputs
from camac_dra.utils.config.config_loader import as_dict, build_config, import_path
from camac_dra.utils.config.validation import plain, say_once, shown
from camac_dra.utils.errors import ConfigurationError, ModelError
from camac_dra.utils.schema import Config, EnvironmentConfig, ModelConfig
from camac_dra.utils.schema.topology import EdgeConfig


def build_trainer_config(env: Environment, model: BaseModel, config: Mapping[str, Any] | Config) -> Config:
    """Return the checked configuration with the environment's section and the model's type.

    Raises:
        ConfigurationError: a setting is wrong, or contradicts the environment.
    """
    if not isinstance(model, BaseModel):
        raise ModelError(f"model must be a BaseModel, got {model!r}")
    kinds = {DQNAgent: "dqn", PolicyNetwork: "actor_critic"}
    known = next((name for kind, name in kinds.items() if isinstance(model, kind)), None)
    if changes_outputs(model):
        known = None  # only its own class can make it again
    given = as_dict(config) if isinstance(config, Config) else config
    whole = copy.copy(given) if isinstance(given, dict) else dict(given)
    problem = env.core.config
    if given.get("environment"):  # a file may name a section and say nothing there
        said = environment_section(given["environment"])
        _check_same_environment(problem, said, said.model_fields_set - {"agreement"})
    # Describe the model itself, so that `load_policy` can make it again of a checkpoint.
    made_of = model.get_config()
    layers = ("hidden_sizes", "activation", "dueling")
    described: dict[str, Any] = {"type": known, **{name: made_of[name] for name in layers if name in made_of}}
    if known is None:
        sizes = ("input_size", "input_dim", "output_size")
        options = {
            name: import_path(value) if callable(value) else value
            for name, value in made_of.items()
            if name not in sizes
        }
        described = {"type": class_path(type(model)), "options": options}
    asked = whole.get("model") or {}
    _warn_of_ignored_layers(
        model, {name: asked[name] for name in layers if name in described and name in asked}
    )
    whole["model"] = {**asked, "recurrent_size": None, **described, **_learning_rate(model, asked)}
    # A model has one value for all that an agent asks for.
    scaled = known is not None and made_of.get("normalize_observations", False)
    own = {"normalize_observations": scaled, "factored_credit": False, "policies": SHARED}
    whole["training"] = {**(whole.get("training") or {}), **own}
    whole["environment"] = problem.model_dump()
    checked = build_config(whole)
    if checked.training.critic != "local":
        raise ConfigurationError(
            "training.critic: must be 'local' with a Trainer, whose critic sees what the model sees, got "
            f"{checked.training.critic!r}"
        )
    if checked.training.trainer != "own":
        raise ConfigurationError("training.trainer: must be 'own' with a Trainer, got 'rllib'")
    theirs = environment_section(checked)
    alone = {"agreement"} if problem.agreement is None else set()
    _check_same_environment(problem, theirs, type(problem).model_fields.keys() - alone)
    if env.core.agreement is not None and theirs.agreement is None:
        raise ConfigurationError(
            "coordination.protocol must name the protocol by which env agrees, got 'none' with a "
            f"{type(env.core.agreement).__name__}"
        )
    return sync_config(checked, env)


def sync_config(config: Config, env: Environment) -> Config:
    """Return the configuration with the mechanism and the edges that ``env`` was given since it was made."""
    mechanism = env.core.config.mechanism
    if mechanism != config.environment.mechanism:
        config = config.with_value("environment.mechanism", mechanism)
        config = config.with_value("coordination.conflict_resolver", None)  # its other name
    edges = [
        EdgeConfig(agents=[env.agent_ids[int(a)], env.agent_ids[int(b)]], weight=weight)
        for a, b, weight in env.topology.changes.tolist()
    ]
    if not edges:
        return config
    if config.environment.observation_type == "graph":  # which does not grow with the number of neighbours
        config = config.with_value("environment.max_neighbors", env.observation_space.shape[0] - 1)
    return config.with_value("environment.topology_options.edges", edges)


def _learning_rate(model: BaseModel, asked: Mapping[str, Any]) -> dict[str, float]:
    """Return the rate that a `DQNAgent` was made with, unless the configuration has one of its own."""
    usual: float = ModelConfig().learning_rate
    rate = getattr(model, "learning_rate", usual)
    if rate == usual or not isinstance(model, DQNAgent):
        return {}
    if asked.get("learning_rate", usual) in (usual, rate):
        return {"learning_rate": rate}
    say_once(
        f"model.learning_rate: {asked['learning_rate']} is taken, and not the {rate} that the DQNAgent was "
        "made with"
    )
    return {}


def _warn_of_ignored_layers(model: BaseModel, asked: Mapping[str, Any]) -> None:
    """Say which layers somebody asked for that the model does not have."""
    made_of = model.get_config()
    usual = ModelConfig()
    for name, value in plain(asked).items():
        if value not in (made_of[name], usual.default_at(name)):
            say_once(
                f"model.{name}: {shown(value)} has no effect on a {type(model).__name__} that was made with "
                f"{shown(made_of[name])}: give it {name} too"
            )


def _check_same_environment(problem: EnvironmentConfig, other: EnvironmentConfig, names: Iterable[str]) -> None:
    """Raise `ConfigurationError` where another problem is not that of the environment, in these settings."""
    here = problem.model_dump(include=set(names))
    theirs = other.model_dump(include=set(names))
    if differing := [
        f"{name} {here[name]!r}, got {theirs[name]!r}" for name in here if here[name] != theirs[name]
    ]:
        raise ConfigurationError(
            "environment must be that of env, or be left out of the configuration: env has "
            f"{'; '.join(differing[:3])}. Make env anew where the configuration has changed since"
        )


def wrap_model(model: BaseModel, team: Team, seed: int) -> Actor:
    """Return what an algorithm trains, made of the model itself: what it learns is there at once.

    A `DQNAgent` and a `PolicyNetwork` bring all that is needed; any other model sees observations as they
    are, and gets a critic that begins as a copy of it.

    Raises:
        ModelError: the model is of another size, or does not score actions.
    """
    must_take(model, team.observation_shape)
    if model.action_size is None and not isinstance(model, PolicyNetwork):
        raise ModelError(
            f"model must score actions to be trained, got a {type(model).__name__} without: give it an "
            "output_size, or a layer of your own"
        )
    actor = actor_of(model, team.action_space)
    if isinstance(model, DQNAgent):
        head = EpsilonGreedyHead.of(team.action_space)
        return QNetworks(model.online, model.target, head, model.observation_scaler)
    if isinstance(model, PolicyNetwork) and changes_outputs(model):
        return _ThroughForward(model)
    if isinstance(model, PolicyNetwork):
        return ActorCritic(model.actor, model.value, model.return_scaler)
    scores = actor.head.num_outputs
    output = linear(scores, 1, 1.0, torch.Generator().manual_seed(seed))
    return ActorCritic(actor, critic_of(ModelTorso(copy_to_cpu(model), scores), output))


def upgrade_checkpoint(checkpoint: Checkpoint, model: BaseModel, learner: Learner) -> Checkpoint:
    """Return a `Trainer`'s checkpoint in the layout of the learner's networks.

    Up to version 3, a `PolicyNetwork` was trained without its subclass's ``forward``. Such weights are
    loaded into the model; the optimiser keeps its present state, since the gradients differ now.
    """
    networks = learner.policies[SHARED]
    if not isinstance(networks, _ThroughForward) or "output.weight" not in checkpoint.weights[SHARED]:
        return checkpoint
    assert isinstance(model, PolicyNetwork)
    ActorCritic(model.actor, model.value, model.return_scaler).load_state_dict(checkpoint.weights[SHARED])
    say_once(
        f"The checkpoint was trained without {type(model).__name__}.forward, which is used from now on: "
        "its weights are loaded, but not its optimiser's state"
    )
    state = learner.get_state()
    return replace(checkpoint, weights=state["weights"], optimizers=state["optimizers"])


class _ThroughForward(ActorCritic):
    """The networks of a `PolicyNetwork` whose ``forward`` is the user's, and expects raw observations."""

    def __init__(self, model: PolicyNetwork) -> None:
        super().__init__(model.actor, model.value, model.return_scaler)
        self.torso = ModelTorso(model)
        self.output = None

    def scaled(self, observations: torch.Tensor) -> torch.Tensor:
        """Return raw observations as rows: the model scales them itself."""
        return observations.reshape(-1, *self.input_shape)

    def values(self, x: torch.Tensor, joint: torch.Tensor | None = None) -> torch.Tensor:
        """Return the values (rows,) of raw observations."""
        return super().values(super().scaled(x), joint)
