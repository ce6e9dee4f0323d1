"""Wraps any PettingZoo ``ParallelEnv`` as a vector environment for training.

Axes: B parallel environments, N agents.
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
from camac_dra.environment.foreign.spaces import CommonSpaces, action_bounds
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

_NO_SEED = -1  # in place of an episode's seed before the first reset


class ForeignVectorEnvironment:
    """B instances of a third-party environment, stepped sequentially in this process.

    Implements `VectorMultiAgentEnvironment`. `CommonSpaces` maps the agents' differing spaces to common
    spaces, and `CheckedEnvironment` validates all results. An episode ends when no agent is left, or is
    truncated after ``max_steps``.

    An agent is absent if it has terminated, has left or has not yet joined. Its actions are ignored, and its
    rewards are dropped with a warning. An absent agent keeps its last observation, or zeros if it never had
    one. A learner can use that observation to bootstrap the value of an agent that was truncated early.

    Each episode gets its own seed, drawn from this object's random generator. `get_state` saves the seeds and
    actions of the running episodes, and `set_state` replays those episodes. The replay is exact if the
    environment is deterministic given its seed. If the replay diverges, `set_state` raises an error.

    Attributes:
        copies: the B environments, with their latest raw observations and infos.
        spaces: the agents' own spaces, and their conversion to and from the common spaces.
        shows_rows: whether a two-dimensional observation is a list of rows (true) or a grid (false). In a
            list, the last number in each row says whether that row is valid, as in the built-in `graph` and
            `field` observations. The value is copied from the wrapped environment's ``shows_rows``.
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
        """Create `num_envs` environments.

        Args:
            factory: a callable without arguments that returns a `ParallelEnv`; called once per environment.
            num_envs: the number of environments, B.
            seed: seeds the generator from which episode seeds are drawn.
            max_steps: episodes are truncated after this many steps; None for no limit.
            autoreset: if true, an environment starts a new episode as soon as its current episode ends.
                If false, the environment stays idle until `reset`.

        Raises:
            ConfigurationError: the factory does not return a ParallelEnv, a space is unsupported, or the
                seed is not a non-negative integer.
        """
        seed = check_integer("seed", seed, 0, ConfigurationError)
        self.num_envs = num_envs
        self.envs = [factory() for _ in range(num_envs)]
        env = self.envs[0]
        self._names = possible_agents(env)
        self.agent_ids = [str(name) for name in self._names]
        agent_spaces = (list(map(space, self._names)) for space in (env.observation_space, env.action_space))
        self.spaces = CommonSpaces(self._names, *agent_spaces)
        self.shows_rows = getattr(env, "shows_rows", False) is True
        self.single_observation_space = self.spaces.observation
        self.single_action_space = self.spaces.action
        self._index = {name: index for index, name in enumerate(self._names)}
        self._autoreset = autoreset
        shape = (num_envs, len(self._names))
        self._present = np.zeros(shape, bool)  # (B, N)
        self._participated = np.zeros(shape, bool)  # (B, N) in the running episodes
        self._action_history: list[list[np.ndarray]] = [
            [] for _ in range(num_envs)
        ]  # actions (N, ...) per step
        self._rng = np.random.default_rng(seed)
        self.copies = [CheckedEnvironment(env, self.spaces, max_steps) for env in self.envs]

    @property
    def present(self) -> np.ndarray:
        """A boolean mask (B, N) of the agents that act in the next step."""
        return self._present.copy()

    @property
    def observations(self) -> np.ndarray:
        """The current observations, (B, N, *observation_shape) float32."""
        return np.array([checked_env.rows for checked_env in self.copies])

    @property
    def action_masks(self) -> np.ndarray | None:
        """Masks of the valid actions in the next step; None for continuous actions.

        The shape is (B, N, A) for A discrete actions. For MultiDiscrete actions it is (B, N, D * W), where
        each of the D components is padded to W choices.
        """
        return (
            None
            if self.spaces.masks is None
            else np.array([checked_env.masks for checked_env in self.copies])
        )

    @property
    def agent_groups(self) -> list[str]:
        """The name of each agent's group.

        The group name is the agent's id without its numeric suffix. For example, ``agent_0`` belongs to the
        group ``agent``.
        """
        return [group_of(agent_id) for agent_id in self.agent_ids]

    def reset(self, seed: int | None = None) -> np.ndarray:
        """Reset all environments and return observations (B, N, *observation_shape) float32.

        Raises:
            ConfigurationError: the seed is not a non-negative integer (the state is left unchanged), or an
                environment raised an exception or returned an invalid result.
        """
        if seed is not None:
            self._rng = np.random.default_rng(check_integer("seed", seed, 0, ConfigurationError))
        for env_index in range(self.num_envs):
            self._begin_episode(env_index)
        return self.observations

    def step(self, actions: np.ndarray) -> StepResult:
        """Step all environments with actions (B, N) or (B, N, D), ignoring those of absent agents.

        Raises:
            ActionError: the shape does not fit, an action of a present agent is out of range or not finite,
                or there was no reset yet.
            ConfigurationError: an environment raised an exception or returned an invalid result.
        """
        self._check_running()
        actions = self._check_actions(actions)
        for env_index, history in enumerate(self._action_history):
            if self.copies[env_index].present:
                history.append(actions[env_index])
        converted = {
            name: self.spaces.own_batch(index, actions[:, index]) for name, index in self._index.items()
        }
        return self._advance(
            [
                {name: converted[name][env_index] for name in checked_env.present}
                for env_index, checked_env in enumerate(self.copies)
            ]
        )

    def step_own(self, actions: Sequence[Mapping[Hashable, Any]]) -> StepResult:
        """Step all environments with actions in the format that the third-party environment defines.

        ``actions`` has one dict per environment, which maps agent names to actions. Actions of absent agents
        are ignored. Episodes that are stepped with this method cannot be restored from `get_state`.

        Raises:
            ActionError: an agent is unknown, an action does not fit its space, or there was no reset yet.
            ConfigurationError: an environment raised an exception or returned an invalid result.
        """
        self._check_running()
        pairs = zip(self.copies, actions, strict=True)
        return self._advance(
            [self._fit_actions(env_actions, checked_env.present) for checked_env, env_actions in pairs]
        )

    def _advance(self, actions: Sequence[dict[Hashable, Any]]) -> StepResult:
        """Step each environment whose episode is not over, and combine the results.

        ``actions`` has one dict per environment. The actions must already be valid in the agents' own spaces.
        """
        active = self._present.copy()
        rewards = np.zeros(active.shape)  # (B, N)
        terminated = np.zeros(active.shape, bool)  # (B, N)
        truncated = np.zeros(self.num_envs, bool)  # (B,)
        done = np.zeros(self.num_envs, bool)  # (B,)
        final = []
        masks = []
        episodes = []
        for env_index in np.flatnonzero(active.any(axis=1)).tolist():
            env = self.copies[env_index]
            transition = self._step_one(env_index, actions[env_index])
            rewards[env_index] = transition.rewards
            if transition.terminated:
                terminated[env_index, transition.terminated] = True
            if env.present:
                continue
            done[env_index] = True
            truncated[env_index] = transition.truncated
            final.append(env.rows.copy())
            if env.masks is not None:
                masks.append(env.masks.copy())
            episodes.append(self._episode_metrics(env_index))
            if self._autoreset:
                self._begin_episode(env_index)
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
        """Return the random generator's state and each running episode's seed, actions and observations."""
        shape = (0, len(self._names), *(self.single_action_space.shape or ()))
        return {
            "rng": json.dumps(self._rng.bit_generator.state),
            "seeds": [
                _NO_SEED if checked_env.seed is None else checked_env.seed for checked_env in self.copies
            ],
            "played": [
                np.stack(history) if history else np.zeros(shape, self.single_action_space.dtype)
                for history in self._action_history
            ],
            "observations": self.observations,
        }

    def set_state(self, state: dict[str, Any]) -> None:
        """Restore a state from `get_state` by replaying the episodes that were running when it was saved.

        Raises:
            CheckpointError: the state has a different number of environments. Nothing is changed.
            EpisodesLostError: the replay did not reproduce the saved episodes. The random generator for
                episode seeds is restored even so. Calling `reset` then starts the episodes that would have
                followed the saved ones.
        """
        if len(state["seeds"]) != self.num_envs:
            raise CheckpointError(
                f"the state was saved with num_envs={len(state['seeds'])}, but this environment has "
                f"num_envs={self.num_envs}"
            )
        self._rng.bit_generator.state = json.loads(state["rng"])
        if _NO_SEED in state["seeds"]:
            return
        for env_index in range(self.num_envs):
            self._begin_episode(env_index, int(state["seeds"][env_index]))
            self._replay(env_index, np.asarray(state["played"][env_index]))
        same_length = all(
            len(replayed) == len(saved)
            for replayed, saved in zip(self._action_history, state["played"], strict=True)
        )
        if not same_length or not np.array_equal(self.observations, state["observations"]):
            raise EpisodesLostError(
                "replaying the saved seeds and actions gave different observations, so the episodes cannot "
                "be restored. Make the environment derive all its randomness from the seed passed to reset()"
            )

    def close(self) -> None:
        """Close all environments."""
        for env in self.envs:
            env.close()

    def _check_running(self) -> None:
        if self.copies[0].seed is None:
            raise ActionError("no episode is running. Call reset() first")

    def _begin_episode(self, env_index: int, seed: int | None = None) -> None:
        """Start an episode in one environment, drawing a seed if none is given."""
        self.copies[env_index].reset(draw_seed(self._rng) if seed is None else seed)
        self._action_history[env_index] = []
        self._participated[env_index] = False
        self._update_present(env_index)

    def _replay(self, env_index: int, history: np.ndarray) -> None:
        """Replay an episode's actions (T, N, ...) in one environment."""
        for actions in history:
            present = self.copies[env_index].present
            if not present:  # a diverging replay may end early
                return
            self._action_history[env_index].append(actions.copy())
            converted = self.spaces.to_own(actions)
            self._step_one(env_index, {name: converted[self._index[name]] for name in present})

    def _step_one(self, env_index: int, actions: dict[Hashable, Any]) -> Transition:
        """Step one environment with actions in the agents' own spaces."""
        env = self.copies[env_index]
        before = env.present
        transition = env.step(actions)
        if env.present != before:
            self._update_present(env_index)
        return transition

    def _update_present(self, env_index: int) -> None:
        """Record which agents take part in the next step of an environment."""
        present = set(self.copies[env_index].present)
        self._present[env_index] = [name in present for name in self._names]
        self._participated[env_index] |= self._present[env_index]

    def _episode_metrics(self, env_index: int) -> dict[str, float]:
        """Return the metrics of the episode that has just ended in an environment."""
        reward = self.copies[env_index].reward
        return {
            "reward": reward,
            "return_per_agent": reward / int(self._participated[env_index].sum()),
            "steps": float(self.copies[env_index].steps),
        }

    def _check_actions(self, actions: np.ndarray) -> np.ndarray:
        """Validate the actions, and replace the actions of absent agents with valid placeholders.

        Continuous actions keep their floating-point precision.
        """
        space = self.single_action_space
        expected = (*self._present.shape, *(space.shape or ()))
        submitted = np.asarray(actions)
        if submitted.shape != expected:
            raise ActionError(f"actions must have the shape {expected}, got {submitted.shape}")
        low, high = action_bounds(space)
        present_mask = self._present.reshape(*self._present.shape, *[1] * (submitted.ndim - 2))
        numbers = np.where(present_mask, submitted, np.minimum(np.maximum(0, low), high))
        if isinstance(space, spaces.Box):
            with np.errstate(over="ignore"):
                rounded = numbers.astype(np.float32)  # the bounds are float32 too
            valid = np.isfinite(rounded) & (rounded >= low) & (rounded <= high)
        else:
            valid = (numbers >= low) & (numbers <= high) & (numbers == np.rint(numbers))  # NaN fails all
        if not valid.all():
            where = np.argwhere(~valid)[0]
            raise ActionError(
                f"the action of {self.agent_ids[where[1]]!r} in environment {where[0]} must be from "
                f"{np.min(low)} to {np.max(high)}, got {submitted[tuple(where)]}"
            )
        return numbers if isinstance(space, spaces.Box) else numbers.astype(space.dtype)

    def _fit_actions(self, actions: Mapping[Hashable, Any], present: list[Hashable]) -> dict[Hashable, Any]:
        """Convert the action of each present agent to the dtype and bounds of its action space."""
        try:
            actions = dict(actions)
        except (TypeError, ValueError):
            raise ActionError(f"actions must be a dict keyed by agent, got {actions!r}") from None
        for name in actions:
            if name not in self._index:
                raise ActionError(f"actions has the key {name!r}, which is not in possible_agents")
        fitted = {name: actions[name] for name in present if name in actions}
        for name, action in fitted.items():
            if action is None:  # as for a missing action, the environment decides what that means
                continue
            space = self.spaces.own_actions[self._index[name]]
            fitted[name], clipped = fit_action(name, space, action)
            if clipped:
                warn_once(
                    f"environment.baselines: a baseline chose an action outside the action space {space}. "
                    "Such actions are clipped to the bounds of the space"
                )
        return fitted


def group_of(agent_id: str) -> str:
    """Return an agent's name without its numeric suffix."""
    return re.sub(r"_?\d+$", "", agent_id)


def draw_seed(rng: np.random.Generator) -> int:
    """Draw the seed of the next episode from a generator."""
    return int(rng.integers(2**31))


@dataclass(frozen=True)
class ForeignFactory:
    """A picklable factory that builds vector environments from a third-party environment.

    ``path`` is the dotted path of the callable that creates the third-party environment. It is imported in
    the process that creates the environments, so it must be importable in every worker, including
    remote env runners. The path must come from the user's own configuration.
    """

    path: str
    options: Mapping[str, Any] = field(default_factory=dict)
    max_episode_length: int | None = None

    @classmethod
    def of(cls, config: EnvironmentConfig) -> ForeignFactory:
        """Return the factory specified in the ``environment`` section of a configuration.

        Raises:
            ConfigurationError: the section has no factory.
        """
        if config.factory is None:
            raise ConfigurationError(
                f"{SETTING}: must be a dotted path, got null. Set it to the function or class that creates "
                "your environment, such as my_package.make_env"
            )
        return cls(config.factory, dict(config.factory_options), config.max_episode_length)

    def __call__(self, num_envs: int, seed: int, *, autoreset: bool = True) -> ForeignVectorEnvironment:
        """Create ``num_envs`` environments whose episode seeds derive from ``seed``.

        Raises:
            ConfigurationError: the path cannot be imported, the factory does not return a ParallelEnv, or
                its spaces are unsupported.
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
        """Create one unwrapped third-party environment.

        Raises:
            ConfigurationError: the path cannot be imported, or the factory rejects the options.
        """
        factory = import_callable(self.path, SETTING)
        try:
            return factory(**self.options)
        except Exception as error:  # third-party code may raise anything
            arguments = ", ".join(f"{name}={value!r}" for name, value in self.options.items())
            raise ConfigurationError(
                f"{SETTING}: {self.path}({arguments}) raised {type(error).__name__}: {error}. Check the "
                "arguments in environment.factory_options"
            ) from error
