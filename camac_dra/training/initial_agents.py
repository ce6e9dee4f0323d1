"""The trained agents from which a run starts if it has a ``training.initial_checkpoint``."""

import copy
import math
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

import torch
from gymnasium import spaces

from camac_dra.config.schema import CHANGEABLE_ON_RESUME, Config, ModelConfig
from camac_dra.config.schema.base import shown
from camac_dra.config.validation import plain
from camac_dra.models.acting import JointPolicy
from camac_dra.models.actor import Actor
from camac_dra.models.checkpoints import (
    WEIGHTS,
    Checkpoint,
    find_checkpoint,
    read_checkpoint,
    read_config_text,
    read_manifest,
)
from camac_dra.models.policy_loading import make_actors, saved_config
from camac_dra.models.team import PolicyMapping
from camac_dra.training.persistence.run_directory import find_run_directory, read_sessions
from camac_dra.training.starting_weights import has_starting_weights
from camac_dra.utils.errors import CheckpointError
from camac_dra.utils.logger import warn_once

Weights = dict[str, torch.Tensor]

_SETTING = "training.initial_checkpoint"
_DIGEST = "initial_weights"  # in a run's provenance
# Every setting of the model counts, unless it only steers learning or the weights' shapes decide about it.
_MAY_DIFFER = ("double", "state_size", "action_size", "convolution", "by_resource")
_NETWORK_SETTINGS = (
    "environment.observation_type",
    "training.algorithm",
    "training.normalize_observations",
    *(
        f"model.{name}"
        for name in ModelConfig.model_fields
        if name not in _MAY_DIFFER and f"model.{name}" not in CHANGEABLE_ON_RESUME
    ),
)


class InitialAgents:
    """A checkpoint's networks, fitted to the agents of a new run.

    Attributes:
        policy: the agents before adapting.
        sources: the checkpoint's policy for each of the new run's policies.
        learner_state: the source's state beside its weights; empty unless the new run uses RLlib.
    """

    def __init__(self, policy: JointPolicy, checkpoint: Checkpoint) -> None:
        """Load the acting weights into ``policy``, or raise `CheckpointError` if they do not fit."""
        assert policy.team is not None
        self._team = team = policy.team
        self._checkpoint = checkpoint
        _check_same_spaces(checkpoint.team, team)
        self.policy = policy
        self.sources = {name: _source_policy(name, checkpoint.team) for name in team.policies}
        self.learner_state = checkpoint.state.get("algorithm", {}).get("learner", {})
        for name, actor in zip(team.policies, policy.actors, strict=True):
            fresh = actor.state_dict()
            acting = {key: value for key, value in fresh.items() if key.startswith(actor.INFERENCE_PREFIXES)}
            weights = self._fitted(name, acting)
            if misfits := _misfits(weights, acting):
                raise _other_environment(checkpoint.team, team, next(iter(misfits.values())))
            actor.load_inference_weights(weights)

    def weights(self, policy: str, network: Mapping[str, torch.Tensor], acting: tuple[str, ...]) -> Weights:
        """Return the source's weights for a policy whose new state dict is ``network``.

        ``acting`` holds the name prefixes of the actor's weights, which are always replaced. A critic or
        target network that is missing or has other shapes, such as a centralised critic for another number of
        agents, is left out with a warning.
        """
        fresh = {name: value for name, value in network.items() if not name.startswith(acting)}
        weights = self._fitted(policy, fresh)
        misfits = _misfits(weights, fresh)
        if misfits:
            warn_once(
                f"{_SETTING}: the policies are loaded, but a critic that differs from the source's starts "
                f"afresh ({'; '.join(misfits.values())})"
            )
        critics = {name: weights[name] for name in fresh if _network_of(name) not in misfits}
        return critics | self.policy.actors[self._team.policies.index(policy)].inference_weights()

    def _fitted(self, policy: str, needed: Mapping[str, torch.Tensor]) -> Weights:
        """Return the saved weights of a policy, with the inputs of the new team's one-hot ids.

        The scaling of the ids moves into the weights, so that an agent of both teams acts as before. A new
        agent starts as the mean of its policy's earlier agents.
        """
        source, team = self._checkpoint.team, self._team
        weights = dict(self._checkpoint.weights[self.sources[policy]])
        if not source.num_ids or team.num_ids in (0, source.num_ids):
            return weights
        end = source.observation_shape[-1] - (source.neighbours is not None)  # rows end with a mask
        start = end - source.num_ids
        ids = torch.eye(source.num_ids)
        if (scaler := self.policy.actors[0].observation_scaler) is not None:
            ids -= weights["observation_scaler.mean"][start:]
            ids = (ids * weights["observation_scaler.scale"][start:]).clamp(-scaler.clip, scaler.clip)
        by_agent = dict(zip(source.agent_ids, ids, strict=True))
        mean = ids[source.members(self.sources[policy])].mean(0)
        new_ids = torch.stack([by_agent.get(agent, mean) for agent in team.agent_ids], dim=1)  # (old, new)
        input_sizes = (end, end + math.prod(team.action_space.shape or ()))  # SAC's critics read actions too
        for name, value in weights.items():
            if name not in needed or value.shape == needed[name].shape:
                continue
            if name.endswith(("scaler.mean", "scaler.scale")) and len(value) == end:
                weights[name] = torch.cat([value[:start], needed[name][start:]])
            elif value.ndim == 2 and value.shape[1] in input_sizes:
                columns = [value[:, :start], value[:, start:end] @ new_ids, value[:, end:]]
                weights[name] = torch.cat(columns, dim=1)
        return weights


def load_initial_agents(config: Config, team: PolicyMapping) -> InitialAgents | None:
    """Load the initial agents of ``config``, if it has any. Only code that ``config`` names is imported.

    Raises:
        CheckpointError: the checkpoint is missing or damaged, or does not fit the network or the ``team``.
    """
    if (source := config.training.initial_checkpoint) is None:
        return None
    with _naming(_SETTING):
        _check_same_network(config, source)
        actors, config = make_actors(config, team)
        return _load(source, config, team, actors)


def initial_team(config: Config) -> PolicyMapping | None:
    """Return the team of the initial agents of ``config``, if it has any, or raise `CheckpointError`."""
    if (source := config.training.initial_checkpoint) is None:
        return None
    with _naming(_SETTING):
        return read_manifest(find_checkpoint(source, prefer_best=True)).team


def pretrained_policy(policy: object, run: str) -> JointPolicy | None:
    """Return a trained policy's agents before adapting, or None if it had no initial agents.

    Raises:
        CheckpointError: they are missing or damaged, or have changed since the ``run`` started from them.
    """
    if not has_starting_weights(policy):
        return None
    config, team = policy.config, policy.team
    assert config is not None
    assert team is not None
    if (source := config.training.initial_checkpoint) is None:
        return None
    with _naming(_SETTING):
        _check_unchanged(config, run)
        return _load(source, config, team, copy.deepcopy(policy.actors)).policy


def _load(source: str, config: Config, team: PolicyMapping, actors: list[Actor]) -> InitialAgents:
    folder = find_checkpoint(source, prefer_best=True)
    checkpoint = read_checkpoint(folder, to_act=config.training.trainer == "own", problem=config.environment)
    with _naming(source):
        return InitialAgents(JointPolicy(actors, team, config, checkpoint.action_mode), checkpoint)


@contextmanager
def _naming(subject: str) -> Iterator[None]:
    try:
        yield
    except CheckpointError as error:
        raise CheckpointError(f"{subject}: {error}") from error


def initial_provenance(config: Config) -> dict[str, str | None]:
    """Return the entry of a new run's provenance that identifies its initial weights, if it has any."""
    if (source := config.training.initial_checkpoint) is None:
        return {}
    return {_DIGEST: read_manifest(find_checkpoint(source, prefer_best=True)).hashes.get(WEIGHTS)}


def _check_same_network(config: Config, source: str) -> None:
    text = read_config_text(read_manifest(find_checkpoint(source, prefer_best=True)))
    trained = saved_config(text, source, trust=config, unused=("environment", "coordination", "model"))
    differences = [
        f"{setting} {shown(trained.value_at(setting))} (here {shown(config.value_at(setting))})"
        for setting in _NETWORK_SETTINGS
        if plain(trained.value_at(setting)) != plain(config.value_at(setting))
    ]
    if differences:
        raise CheckpointError(
            f"{source} was trained with {', '.join(differences)}. Use the same settings, or other agents"
        )


def _check_unchanged(config: Config, run: str) -> None:
    folder = find_run_directory(run)
    sessions = [] if folder is None else read_sessions(folder)
    digest = initial_provenance(config)[_DIGEST]
    if any(session.get(_DIGEST, digest) != digest for session in sessions):
        raise CheckpointError(f"{config.training.initial_checkpoint} has changed since the run started")


def _check_same_spaces(source: PolicyMapping, team: PolicyMapping) -> None:
    """Raise `CheckpointError` if inputs or outputs have another meaning, even though the weights may fit."""
    has_same_features = source.environment_shape[-1] == team.environment_shape[-1]
    actions = team.action_space
    has_same_actions = source.action_space == actions
    if isinstance(actions, spaces.Discrete | spaces.Box):  # the weights decide about their sizes
        has_same_actions = type(source.action_space) is type(actions)
    if not (has_same_features and has_same_actions):
        raise _other_environment(source, team)
    if bool(source.num_ids) != bool(team.num_ids):
        raise CheckpointError(
            f"its observations have the shape {source.observation_shape} with {source.num_ids} agent ids, "
            f"here {team.observation_shape} with {team.num_ids}. Set training.agent_ids to "
            f"{shown(not team.num_ids)}"
        )
    if source.num_ids == team.num_ids > 0:
        for before, now in zip(source.agent_ids, team.agent_ids, strict=True):
            if before != now and now in source.agent_ids:
                raise CheckpointError(
                    f"{now!r} would get the id of {before!r}. Keep the agents' order: list them in "
                    f"possible_agents as {shown(list(source.agent_ids))}"
                )


def _other_environment(source: PolicyMapping, team: PolicyMapping, *details: str) -> CheckpointError:
    differences = [text for name, text in source.differences(team).items() if name != "agents"]
    message = f"belongs to another environment: {'; '.join([*differences, *details])}"
    if source.num_ids != team.num_ids and not differences:
        message += ". To change the team with this network, set training.agent_ids to false in both runs"
    return CheckpointError(message)


def _source_policy(policy: str, source: PolicyMapping) -> str:
    """Return the checkpoint's policy of the same name, or else its only one."""
    if policy in source.policies:
        return policy
    if len(source.policies) > 1:
        raise CheckpointError(
            f"has no policy {policy!r}, only {shown(list(source.policies))}. Use the same training.policies, "
            "or start from agents that share one policy"
        )
    return source.policies[0]


def _network_of(name: str) -> str:
    return name.partition(".")[0]


def _misfits(weights: Weights, needed: Mapping[str, torch.Tensor]) -> dict[str, str]:
    """Describe, by network, the first of the ``needed`` weights that is missing or has another shape."""
    misfits: dict[str, str] = {}
    for name, value in needed.items():
        if name not in weights:
            misfits.setdefault(_network_of(name), f"the source has no {name}")
        elif (shape := weights[name].shape) != value.shape:
            misfits.setdefault(_network_of(name), f"{name}: {tuple(shape)}, here {tuple(value.shape)}")
    return misfits
