"""Any PettingZoo ``ParallelEnv`` as a vectorised environment, so that everything here can train on it.

Axes: B parallel copies, N agents.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Hashable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import numpy as np
from gymnasium import spaces

from camac_dra.environment.foreign.actions import fit_action
from camac_dra.environment.foreign.checked import SETTING, CheckedEnvironment, Transition, possible_agents
from camac_dra.environment.foreign.spaces import CommonSpaces, bounds_of
from camac_dra.environment.vector_api import StepResult
from camac_dra.utils.config.config_loader import import_callable
from camac_dra.utils.config.validation import warn_once
from camac_dra.utils.errors import (
    ActionError,
    CheckpointError,
    ConfigurationError,
    EpisodesLostError,
    check_integer,
)
from camac_dra.utils.schema import EnvironmentConfig

_NEVER = -1  # in place of an episode's seed before the first reset


class ForeignVectorEnvironment:
    """B copies of somebody else's environment, stepped one after the other in this process.

    Implements `VectorMultiAgentEnvironment`. Agents whose spaces differ are given common ones, see
    `CommonSpaces`. Agents that died, left or have not come yet are absent: their actions are ignored, and
    the episode of a copy ends when nobody is left, or is cut off after ``max_steps``. The row of an absent
    agent stays its last observation (zeros where it had none), so that an agent which the environment
    truncates alone is bootstrapped from there. What an agent earns while it is absent is not counted, with a
    warning. `CheckedEnvironment` checks every answer.

    Every episode is started with a seed of its own, drawn from this environment's generator. `get_state`
    keeps the seeds and actions of the running episodes, and `set_state` plays them again: exact for
    environments that do the same under the same seed, and refused for others.

    Attributes:
        copies: the B environments, with their latest observations and infos as they returned them.
        spaces: the agents' own spaces, and their conversion to and from the common ones.
        shows_rows: whether observations of two axes are rows with a mask in the last column, as our own
            `graph` and `field` observations are, and not grids; what the factory makes says so by the same
            attribute.
    """

    def __init__(
        self,
        factory: Callable[[], Any],
        num_envs: int = 1,
        seed: int = 0,
        *,
        max_steps: int | None = None,
        autoreset: bool = True,
    ) -> None:
        """Make `num_envs` copies with `factory`, a callable without arguments that returns a `ParallelEnv`.

        Args:
            factory: called once per copy.
            num_envs: B.
            seed: of the generator that episodes' seeds are drawn from.
            max_steps: episodes that would go on are cut off (truncated) after so many steps; None: never.
            autoreset: begin a new episode where one ended; without it, that copy is empty until `reset`.

        Raises:
            ConfigurationError: what was made is no ParallelEnv, a space is of a kind that is not supported,
                or the seed is negative or no whole number.
        """
        seed = check_integer("seed", seed, 0, ConfigurationError)
        self.num_envs = num_envs
        self.envs = [factory() for _ in range(num_envs)]
        env = self.envs[0]
        self._names = possible_agents(env)
        self.agent_ids = [str(name) for name in self._names]
        own = (list(map(space, self._names)) for space in (env.observation_space, env.action_space))
        self.spaces = CommonSpaces(self._names, *own)
        self.shows_rows = getattr(env, "shows_rows", False) is True
        self.single_observation_space = self.spaces.observation
        self.single_action_space = self.spaces.action
        self._index = {name: number for number, name in enumerate(self._names)}
        self._autoreset = autoreset
        cells = (num_envs, len(self._names))
        self._present = np.zeros(cells, bool)  # (B, N)
        self._took_part = np.zeros(cells, bool)  # (B, N) in the running episodes
        self._played: list[list[np.ndarray]] = [[] for _ in range(num_envs)]  # actions (N, ...) per step
        self._rng = np.random.default_rng(seed)
        self.copies = [CheckedEnvironment(env, self.spaces, max_steps) for env in self.envs]

    @property
    def present(self) -> np.ndarray:
        """(B, N) bool: which agents take part in the next decision."""
        return self._present.copy()

    @property
    def observations(self) -> np.ndarray:
        """(B, N, *observation_shape) float32, upon which is decided next."""
        return np.array([each.rows for each in self.copies])

    @property
    def action_masks(self) -> np.ndarray | None:
        """(B, N, A) bool, or (B, N, D * W) for D components padded to W choices: false where an action is
        impossible in the next decision; None: actions are continuous.
        """
        return None if self.spaces.masks is None else np.array([each.masks for each in self.copies])

    @property
    def agent_groups(self) -> list[str]:
        """Name of each agent's group: its own without the number (``agent_0`` and ``agent_1`` are alike)."""
        return [group_of(agent_id) for agent_id in self.agent_ids]

    def reset(self, seed: int | None = None) -> np.ndarray:
        """Start new episodes in all copies and return observations (B, N, *observation_shape) float32.

        Raises:
            ConfigurationError: the seed is negative or no whole number; then nothing has changed. Or an
                environment raised, or its answer is wrong.
        """
        if seed is not None:
            self._rng = np.random.default_rng(check_integer("seed", seed, 0, ConfigurationError))
        for copy in range(self.num_envs):
            self._begin(copy)
        return self.observations

    def step(self, actions: np.ndarray) -> StepResult:
        """Advance all copies by one step; actions (B, N) or (B, N, D) of absent agents are ignored.

        Raises:
            ActionError: the shape does not fit, an action of a present agent is out of range or not finite,
                or there was no reset yet.
            ConfigurationError: an environment raised, or its answer is wrong.
        """
        self._check_running()
        actions = self._checked(actions)
        for copy, played in enumerate(self._played):
            if self.copies[copy].present:
                played.append(actions[copy])
        own = {
            name: self.spaces.own_batch(number, actions[:, number]) for name, number in self._index.items()
        }
        return self._advance(
            [{name: own[name][copy] for name in each.present} for copy, each in enumerate(self.copies)]
        )

    def step_own(self, actions: Sequence[Mapping[Hashable, Any]]) -> StepResult:
        """Advance all copies by one step with a dict of actions each, in the agents' own spaces.

        Actions of absent agents are ignored. `get_state` cannot restore episodes that are played this way.

        Raises:
            ActionError: an agent is unknown, an action does not fit its space, or there was no reset yet.
            ConfigurationError: an environment raised, or its answer is wrong.
        """
        self._check_running()
        pairs = zip(self.copies, actions, strict=True)
        return self._advance([self._fitted(given, each.present) for each, given in pairs])

    def _advance(self, actions: Sequence[dict[Hashable, Any]]) -> StepResult:
        """Play one step in each copy whose episode runs, with actions that fit the agents' own spaces."""
        active = self._present.copy()
        rewards = np.zeros(active.shape)  # (B, N)
        terminated = np.zeros(active.shape, bool)  # (B, N)
        truncated = np.zeros(self.num_envs, bool)  # (B,)
        done = np.zeros(self.num_envs, bool)  # (B,)
        final = []
        masks = []
        episodes = []
        for copy in np.flatnonzero(active.any(axis=1)).tolist():
            env = self.copies[copy]
            transition = self._step_one(copy, actions[copy])
            rewards[copy] = transition.rewards
            if transition.terminated:
                terminated[copy, transition.terminated] = True
            if env.present:
                continue
            done[copy] = True
            truncated[copy] = transition.truncated
            final.append(env.rows.copy())
            if env.masks is not None:
                masks.append(env.masks.copy())
            episodes.append(self._measures(copy))
            if self._autoreset:
                self._begin(copy)
        return StepResult(
            observations=self.observations,
            rewards=rewards,
            terminated=terminated,
            truncated=truncated,
            active=active,
            present=self.present,
            done=done,
            final_observations=np.stack(final) if final else None,
            final_masks=np.stack(masks) if masks else None,
            episodes=episodes,
        )

    def get_state(self) -> dict[str, Any]:
        """Return the generator's state, and seeds, actions and observations of the running episodes."""
        shape = (0, len(self._names), *(self.single_action_space.shape or ()))
        return {
            "rng": json.dumps(self._rng.bit_generator.state),
            "seeds": [_NEVER if each.seed is None else each.seed for each in self.copies],
            "played": [
                np.stack(played) if played else np.zeros(shape, self.single_action_space.dtype)
                for played in self._played
            ],
            "observations": self.observations,
        }

    def set_state(self, state: dict[str, Any]) -> None:
        """Continue from what `get_state` returned by playing the running episodes again.

        Raises:
            CheckpointError: the state is of another number of copies; nothing has changed then.
            EpisodesLostError: the environment did otherwise now. The generator is the state's, so that
                `reset` goes on with the episodes that would have come.
        """
        if len(state["seeds"]) != self.num_envs:
            raise CheckpointError(
                f"the state must be of {self.num_envs} copies like this environment,"
                f" got {len(state['seeds'])}"
            )
        self._rng.bit_generator.state = json.loads(state["rng"])
        if _NEVER in state["seeds"]:
            return
        for copy in range(self.num_envs):
            self._begin(copy, int(state["seeds"][copy]))
            self._replay(copy, np.asarray(state["played"][copy]))
        same = all(
            len(mine) == len(theirs) for mine, theirs in zip(self._played, state["played"], strict=True)
        )
        if not same or not np.array_equal(self.observations, state["observations"]):
            raise EpisodesLostError(
                "the environment must do the same under the same seed and actions for its running episodes to"
                " be restored, got other observations: let it draw only from the seed that reset() is given"
            )

    def close(self) -> None:
        """Close all copies."""
        for env in self.envs:
            env.close()

    def _check_running(self) -> None:
        if self.copies[0].seed is None:
            raise ActionError("step needs running episodes, got none: call reset() first")

    def _begin(self, copy: int, seed: int | None = None) -> None:
        """Start an episode in one copy, with a new seed where none is given."""
        self.copies[copy].reset(draw_seed(self._rng) if seed is None else seed)
        self._played[copy] = []
        self._took_part[copy] = False
        self._note_present(copy)

    def _replay(self, copy: int, played: np.ndarray) -> None:
        """Play the actions (T, N, ...) of an episode again in one copy."""
        for actions in played:
            present = self.copies[copy].present
            if not present:  # an episode that does otherwise may be over before
                return
            self._played[copy].append(actions.copy())
            own = self.spaces.to_own(actions)
            self._step_one(copy, {name: own[self._index[name]] for name in present})

    def _step_one(self, copy: int, actions: dict[Hashable, Any]) -> Transition:
        """Step one copy with actions of the agents' own spaces."""
        env = self.copies[copy]
        before = env.present
        transition = env.step(actions)
        if env.present != before:
            self._note_present(copy)
        return transition

    def _note_present(self, copy: int) -> None:
        """Note who takes part in the next decision of a copy."""
        present = set(self.copies[copy].present)
        self._present[copy] = [name in present for name in self._names]
        self._took_part[copy] |= self._present[copy]

    def _measures(self, copy: int) -> dict[str, float]:
        """Return the measures of the episode that ended in a copy."""
        reward = self.copies[copy].reward
        return {
            "reward": reward,
            "return_per_agent": reward / int(self._took_part[copy].sum()),
            "steps": float(self.copies[copy].steps),
        }

    def _checked(self, actions: np.ndarray) -> np.ndarray:
        """Return the actions, and a valid one for absent agents; continuous ones keep their precision."""
        space = self.single_action_space
        expected = (*self._present.shape, *(space.shape or ()))
        given = np.asarray(actions)
        if given.shape != expected:
            raise ActionError(f"actions must have the shape {expected}, got {given.shape}")
        low, high = bounds_of(space)
        here = self._present.reshape(*self._present.shape, *[1] * (given.ndim - 2))
        numbers = np.where(here, given, np.minimum(np.maximum(0, low), high))
        if isinstance(space, spaces.Box):
            with np.errstate(over="ignore"):
                rounded = numbers.astype(np.float32)  # as the bounds are
            fits = np.isfinite(rounded) & (rounded >= low) & (rounded <= high)
        else:
            fits = (numbers >= low) & (numbers <= high) & (numbers == np.rint(numbers))  # NaN fails all
        if not fits.all():
            where = np.argwhere(~fits)[0]
            raise ActionError(
                f"the action of {self.agent_ids[where[1]]!r} in copy {where[0]} must be from {np.min(low)} to"
                f" {np.max(high)}, got {given[tuple(where)]}"
            )
        return numbers if isinstance(space, spaces.Box) else numbers.astype(space.dtype)

    def _fitted(self, actions: Mapping[Hashable, Any], present: list[Hashable]) -> dict[Hashable, Any]:
        """Return the actions of the present agents in the types and bounds of their own spaces."""
        try:
            actions = dict(actions)
        except (TypeError, ValueError):
            raise ActionError(f"actions must be a dict by agent, got {actions!r}") from None
        for name in actions:
            if name not in self._index:
                raise ActionError(f"actions must be for possible_agents, got one for {name!r}")
        fitted = {name: actions[name] for name in present if name in actions}
        for name, action in fitted.items():
            if action is None:  # as for a missing action, the environment decides what that means
                continue
            space = self.spaces.own_actions[self._index[name]]
            fitted[name], clipped = fit_action(name, space, action)
            if clipped:
                warn_once(f"environment.baselines: actions outside {space} are clipped to it")
        return fitted


def group_of(agent_id: str) -> str:
    """Return the name of an agent without its number."""
    return re.sub(r"_?\d+$", "", agent_id)


def draw_seed(rng: np.random.Generator) -> int:
    """Return the seed of the next episode that a generator has."""
    return int(rng.integers(2**31))


@dataclass(frozen=True)
class ForeignFactory:
    """Makes vector environments out of somebody else's environments; travels to remote env runners.

    The path is imported where environments are made: it must come from the user's own configuration, and be
    importable in every sampling process.
    """

    path: str
    options: Mapping[str, Any] = field(default_factory=dict)
    max_episode_length: int | None = None

    @classmethod
    def of(cls, config: EnvironmentConfig) -> ForeignFactory:
        """Return the factory that an ``environment`` section names.

        Raises:
            ConfigurationError: it names none.
        """
        if config.factory is None:
            raise ConfigurationError(f"{SETTING}: must be a dotted path, got null")
        return cls(config.factory, dict(config.factory_options), config.max_episode_length)

    def __call__(self, num_envs: int, seed: int, *, autoreset: bool = True) -> ForeignVectorEnvironment:
        """Return ``num_envs`` copies whose episodes' seeds come from ``seed``.

        Raises:
            ConfigurationError: the path leads nowhere, what is there makes no ParallelEnv, or one whose
                spaces are not supported.
        """
        try:
            return ForeignVectorEnvironment(
                self.make, num_envs, seed, max_steps=self.max_episode_length, autoreset=autoreset
            )
        except ConfigurationError as error:
            text = str(error)
            raise ConfigurationError(
                text if text.startswith(SETTING) else f"{SETTING}: {self.path}: {text}"
            ) from error

    def make(self) -> Any:
        """Return one environment as its author made it.

        Raises:
            ConfigurationError: the path leads nowhere, or what is there refuses the options.
        """
        factory = import_callable(self.path, SETTING)
        try:
            return factory(**self.options)
        except Exception as error:  # whatever somebody else's code raises
            given = ", ".join(f"{name}={value!r}" for name, value in self.options.items())
            raise ConfigurationError(
                f"{SETTING}: {self.path}({given}) must return an environment, but raised "
                f"{type(error).__name__}: {error}; its arguments are environment.factory_options"
            ) from error
