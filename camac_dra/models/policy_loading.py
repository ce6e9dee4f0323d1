"""Trained policies from files, ready to act, in their own problem or another, without Ray or what training
needs; and whose word is enough to import code that a file names.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any

import numpy as np
import torch
from gymnasium import spaces

from camac_dra.environment.foreign import ForeignFactory
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.migrations.checkpoints import without_retired
from camac_dra.models.acting import JointPolicy
from camac_dra.models.base import known_class, load_model
from camac_dra.models.checkpoints import (
    find_checkpoint,
    fitting,
    folder_of_weights,
    read_checkpoint,
    settings_in,
)
from camac_dra.models.factory import actor_of, make_actor
from camac_dra.models.policy_network import PolicyNetwork
from camac_dra.models.team import Team
from camac_dra.models.version_1 import exactly
from camac_dra.utils import shell
from camac_dra.utils.config.config_file import inline_yaml
from camac_dra.utils.config.config_loader import build_config, import_path, with_placeholders
from camac_dra.utils.errors import CheckpointError
from camac_dra.utils.file_handler import StrPath
from camac_dra.utils.schema import Config, EnvironmentConfig
from camac_dra.utils.schema.model import ENTITY_MODELS, MOST_LIKELY

Trust = bool | Config  # of a checkpoint: all that it names, or what a configuration of the user names too

# All settings that may name code by its dotted path, each with the options that this code gets, whose text it
# may import too.
CODE = {
    "environment.factory": "environment.factory_options",
    "environment.baselines": None,
    "environment.reward_fn": None,
    "environment.mechanism": None,
    "coordination.conflict_resolver": None,
    "environment.dynamics.kind": "environment.dynamics.options",
    "model.type": "model.options",
    "model.body": None,
}


def load_policy(path: StrPath, *, trust: Trust = False) -> JointPolicy:
    """Return the policy in a file or folder; its ``act(observation)`` gives the action for one observation.

    ``path`` is a file that ``BaseModel.save`` wrote, a checkpoint's folder or the weights in it, or a run's
    folder, whose best checkpoint (else the latest) is taken. It acts in the checkpoint's ``action_mode``,
    see `JointPolicy`. Nothing in the files is run, and no code that they name is imported, unless ``trust``
    says that a checkpoint's model may be.

    Raises:
        CheckpointError: there is none, it is damaged or foreign, or holds what does not act.
    """
    if (folder := path if Path(path).is_dir() else folder_of_weights(path)) is not None:
        return _saved_policy(folder, trust)
    model = load_model(path)
    if isinstance(model, PolicyNetwork):
        return JointPolicy([actor_of(model, model.action_space)])
    if model.action_size is None:
        raise CheckpointError(
            f"{path}: must hold a model that scores actions, got a {type(model).__name__} without output_size"
        )
    return JointPolicy([actor_of(model, spaces.Discrete(model.action_size))])


def _saved_policy(path: StrPath, trust: Trust, problem: EnvironmentConfig | None = None) -> JointPolicy:
    """Return the policy of a checkpoint, or of a run's best one; for ``problem`` see `read_checkpoint`."""
    folder = find_checkpoint(path, prefer_best=True)
    checkpoint = read_checkpoint(folder, to_act=True, problem=problem)
    config = saved_config(checkpoint.config, str(folder), trust=trust, unused=("environment", "coordination"))
    with fitting(folder):
        return joint_policy(config, checkpoint.team, checkpoint.weights, checkpoint.action_mode)


def joint_policy(
    config: Config,
    team: Team,
    weights: Mapping[str, Mapping[str, torch.Tensor]],
    action_mode: str = MOST_LIKELY,
) -> JointPolicy:
    """Return the policies of a configuration with these weights, by policy.

    Raises:
        CheckpointError: the weights do not fit the networks that the configuration describes.
    """
    actors = []
    for name in team.policies:
        actors.append(make_actor(config, team))
        actors[-1].load_acting_weights(weights[name])
    return JointPolicy(actors, team, config, action_mode)


_READ_ROWS = (*ENTITY_MODELS, "choice")


def load_policy_for(path: StrPath, problem: EnvironmentConfig, *, trust: Trust = False) -> JointPolicy:
    """Return the policy of a checkpoint, or of a run's best one, for the agents of ``problem``.

    These may be others than in training, more or fewer, where one policy decides for all of them and does not
    see everybody in order (``observation_type: full``), and have other numbers of neighbours where the
    network reads them as rows. Agents that see what their field shows (``observation_type: field``) may have
    other resources, and those that compare actions (``model.type: choice``) more or fewer of these. Code that
    the checkpoint names is imported where ``trust`` covers it.

    Raises:
        CheckpointError: there is none, it is damaged, does not fit the problem, or names code that is not
            trusted.
    """
    policy = _saved_policy(path, trust, problem)
    env = VectorEnvironment(problem) if problem.factory is None else ForeignFactory.of(problem)(1, 0)
    assert policy.team is not None
    assert policy.config is not None
    now = Team.of(env)
    differing = policy.team.differences(now)
    if not differing:
        return policy
    missing = None
    may_differ = {"agents", "observations"}
    if policy.config.environment.observation_type == "field":
        may_differ.add("resources")
    if policy.config.model.type == "choice":
        may_differ.add("actions")
    if differing.keys() <= may_differ:
        missing = _missing(policy.config, policy.team, problem, now.observation_shape)
        if missing is None:
            weights = (actor.acting_weights() for actor in policy.actors)
            by_policy = dict(zip(now.policies, weights, strict=True))
            return joint_policy(policy.config, now, by_policy, policy.action_mode)
    raise CheckpointError(
        f"{path}: belongs to another environment: {'; '.join(differing.values())}"
        + ("" if missing is None else f"; for other agents {missing}")
    )


def _missing(trained: Config, team: Team, problem: EnvironmentConfig, after: tuple[int, ...]) -> str | None:
    """Return what a policy lacks to decide for other agents, None where it can."""
    if trained.environment.factory is not None or problem.factory is not None:
        return "environment.factory must be null: what others' agents see may depend on who there is"
    kinds = (trained.environment.observation_type, problem.observation_type)
    if len(team.policies) > 1:
        return (
            f"one policy must decide for all (training.policies: shared), got {len(team.policies)} policies"
        )
    if "full" in kinds or kinds[0] != kinds[1]:
        return (
            "environment.observation_type must be as in training, and not full, "
            f"got {kinds[0]} in training and {kinds[1]} here"
        )
    before = team.observation_shape
    rows = trained.model.type in _READ_ROWS and len(before) == len(after) == 2 and before[1] == after[1]
    if before != after and not rows:
        return (
            "observations must have the size of the training, or be rows that model.type attention, gnn or "
            f"choice reads, got {before} in training and {after} here for {trained.model.type}"
        )
    return None


class RecordedPolicy(JointPolicy):
    """A trained policy that keeps what its agents see and do."""

    def __init__(self, policy: JointPolicy) -> None:
        """Act as ``policy`` does."""
        super().__init__(policy.actors, policy.team, policy.config, policy.action_mode)
        # Of each round of episodes, by step: present (B, N), observations (B, N, ...), actions (B, N, ...).
        self._rounds: list[list[tuple[np.ndarray, ...]]] = []

    def begin(self, env: Any) -> None:
        """Forget what was seen, but for the record."""
        super().begin(env)
        self._agent_ids, self._resource_ids = list(env.agent_ids), list(getattr(env, "resource_ids", ()))
        self._rounds.append([])

    def actions_in(self, env: Any) -> np.ndarray:
        """Return the environment's actions for its last observations, and keep both."""
        actions = super().actions_in(env)
        self._rounds[-1].append((env.present.copy(), env.observations.copy(), actions))
        return actions

    def trajectories(self) -> dict[str, np.ndarray]:
        """Return the steps in which each agent took part, episode after episode.

        They are ``/trajectories/AGENT`` (num_steps, state_dim) float32, ``/actions/AGENT`` (num_steps,)
        int32, float32 where they are continuous, and ``/episodes/AGENT`` (num_steps,) int32, the number of
        the episode. Where actions have parts, ``/actions/AGENT`` is (num_steps, parts), and each part alone
        is ``/action_parts/PART/AGENT`` (num_steps,), named by its resource, or numbered where parts are not
        of resources. Bids have an axis for prices before that for parts. A ``/`` in a name is ``%2F``.
        """
        found: dict[str, list[np.ndarray]] = {}
        first = 0  # episode of the round
        for steps in self._rounds:
            present, observations, actions = (np.stack(part, axis=1) for part in zip(*steps, strict=True))
            for number, agent in enumerate(name.replace("/", "%2F") for name in self._agent_ids):
                # Each part is (B, T, N, ...).
                took_part = present[:, :, number]
                states = observations[:, :, number][took_part]
                done = actions[:, :, number][took_part]
                done = done.astype(np.int32 if np.issubdtype(done.dtype, np.integer) else np.float32)
                episodes = (first + np.nonzero(took_part)[0]).astype(np.int32)
                found.setdefault(f"/trajectories/{agent}", []).append(states.reshape(len(states), -1))
                found.setdefault(f"/actions/{agent}", []).append(done)
                for part, column in self._parts(done).items():
                    found.setdefault(f"/action_parts/{part}/{agent}", []).append(column)
                found.setdefault(f"/episodes/{agent}", []).append(episodes)
            first += len(present)
        return {name: np.concatenate(parts) for name, parts in found.items()}

    def _parts(self, actions: np.ndarray) -> dict[str, np.ndarray]:
        """Return the parts (num_steps, ...) of actions (num_steps, ..., parts); of (num_steps,) none."""
        if actions.ndim == 1:
            return {}
        names = [name.replace("/", "%2F") for name in self._resource_ids]
        if len(names) != actions.shape[-1]:
            names = [*map(str, range(actions.shape[-1]))]
        return {name: actions[..., part] for part, name in enumerate(names)}


# The configuration in a checkpoint


def saved_config(
    text: str,
    name: str,
    overrides: Mapping[str, Any] | None = None,
    *,
    trust: Trust = False,
    unused: Collection[str] = (),
) -> Config:
    """Return the configuration in a checkpoint, with overrides.

    Code that it names is refused, unless the user named it too (in ``overrides``, or in the configuration
    that is ``trust``), or knows the model's class already, or the caller does not import it: ``unused`` names
    such settings and sections.

    Raises:
        CheckpointError: it is no mapping, or names code that is not trusted.
        ConfigurationError: a setting is wrong, in this version.
    """
    with exactly(name):
        settings, _ = without_retired(settings_in(text, name))
    if "environment" in unused:
        settings = with_placeholders(settings)
    config = build_config(settings, overrides)
    known = ("model",) if "." in config.model.type and known_class(config.model.type) else ()
    refuse_strange_code(config, name, trust, (*(overrides or ()), *unused, *known))
    return config


def changed(text: str, name: str, overrides: Mapping[str, Any]) -> dict[str, Any]:
    """Return those of the overrides that say something else than the configuration in a checkpoint."""
    settings = settings_in(text, name)
    return {path: value for path, value in overrides.items() if _value_at(settings, path) != value}


def _value_at(data: Any, path: str) -> Any:
    for name in path.split("."):
        data = data.get(name) if isinstance(data, dict) else None
    return data


# Code that a checkpoint names


def code_in(config: Config) -> dict[str, Any]:
    """Return those settings of a configuration that name code, or may do so, with their values."""
    found = {}
    for path, options in CODE.items():
        value = config.value_at(path)
        value = import_path(value) if callable(value) else value
        if any("." in text for text in _texts(value)):
            found[path] = value
            if options is not None and any(_texts(config.value_at(options))):
                found[options] = config.value_at(options)
    return found


def _texts(value: Any) -> Iterator[str]:
    """Yield all text in a value, but the names of what it maps."""
    if isinstance(value, str):
        yield value
    elif isinstance(value, Mapping | list):
        for part in value.values() if isinstance(value, Mapping) else value:
            yield from _texts(part)


def refuse_strange_code(config: Config, source: str, trust: Trust, known: Iterable[str]) -> None:
    """Refuse a checkpoint's configuration that names code which the user has not named.

    ``known`` are settings whose code is the user's, or is not imported.

    Raises:
        CheckpointError: it says what would be imported, and how to allow it.
    """
    if trust is True:
        return
    own = code_in(trust) if isinstance(trust, Config) else {}
    strange = {
        name: value
        for name, value in code_in(config).items()
        if own.get(name) != value and not any(f"{name}.".startswith(f"{other}.") for other in known)
    }
    if strange:
        named = " ".join(f"--{name} {shell.quote(inline_yaml(value))}" for name, value in strange.items())
        raise CheckpointError(
            f"{source}: names code that would be imported and run, and may come from anybody: "
            f"{', '.join(f'{name} {value!r}' for name, value in strange.items())}; if it is what you expect, "
            f"name it yourself: {named}; or trust the whole checkpoint: --trust (in Python: trust=True)"
        )
