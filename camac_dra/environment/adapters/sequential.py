"""Adapts a custom `Environment` to the vector interface by calling its ``reset`` and ``step``.

N agents; the batch axis of all arrays has length 1.
"""

import math
from collections.abc import Callable, Mapping
from typing import Any

import numpy as np

from camac_dra.environment.adapters.dicts import Environment
from camac_dra.environment.finite import FLOAT32_MAX, all_finite
from camac_dra.environment.vector_api import StepResult
from camac_dra.utils.customisation import accepts
from camac_dra.utils.errors import ConfigurationError


class SequentialEnvironment:
    """Runs episodes sequentially on a single instance of an `Environment` subclass or wrapper.

    Implements `VectorMultiAgentEnvironment`. The wrapped environment is never copied, since its closures,
    open files and counters would not survive copying.

    Each `reset` starts a series of ``num_episodes`` consecutive episodes. Once the last of them has ended, no
    agent is present and `step` does nothing. Other code can then use the wrapped environment until the next
    `reset`.

    Attributes:
        observations: (1, N, *observation_shape) float32; an absent agent keeps its last observation.
        present: (1, N) bool, the agents that received an observation.
        idle_steps: the number of calls to `step` since the last episode of the series ended.
    """

    num_envs = 1
    turn_based = discounts_own_moves = False

    def __init__(
        self,
        env: Environment,
        num_episodes: int,
        max_steps: int,
        credit: Callable[[np.ndarray], np.ndarray] = np.copy,
    ) -> None:
        """Wrap an environment.

        Args:
            env: the environment.
            num_episodes: the number of consecutive episodes that each `reset` starts.
            max_steps: episodes are truncated after this many steps.
            credit: converts the rewards (N,) from ``env.step`` into training rewards.
        """
        self.agent_ids = list(env.agent_ids)
        self.resource_ids = list(env.resource_ids)
        self.single_observation_space = env.observation_space
        self.single_action_space = env.action_space
        self.observations = np.zeros((1, len(self.agent_ids), *env.observation_space.shape), np.float32)
        self.present = np.zeros((1, len(self.agent_ids)), bool)
        self.idle_steps = 0
        self._env = env
        self._num_episodes = num_episodes
        self._max_steps = max_steps
        self._credit = credit
        self._index = {agent: index for index, agent in enumerate(self.agent_ids)}
        self._episodes_left = 0
        self._time = 0
        self._raw_return = 0.0  # sums of the rewards of the running episode
        self._credited_return = 0.0

    def reset(self, seed: int | None = None) -> np.ndarray:
        """Start the first of ``num_episodes`` consecutive episodes, and return its initial observations."""
        self._episodes_left = self._num_episodes
        self.idle_steps = 0
        self._begin_episode(seed)
        return self.observations

    def step(self, actions: np.ndarray) -> StepResult:
        """Advance by one step with actions (1, N, *action_shape).

        Raises:
            ConfigurationError: ``env.step`` returned a result that violates the `Environment.step` contract.
        """
        active = self.present
        result = StepResult(
            observations=self.observations,
            rewards=np.zeros(active.shape),
            terminated=np.zeros(active.shape, bool),
            truncated=np.zeros(1, bool),
            active=active,
            present=active,
            done=np.zeros(1, bool),
        )
        if not self._episodes_left:
            self.idle_steps += 1
            return result
        observations, rewards, dones, info = self._call_step(actions[0])
        self._read_observations(observations)
        result.rewards[0] = self._read_rewards(rewards)
        result.terminated[0], result.done[0] = self._read_endings(dones, info)
        if result.done[0]:
            result.truncated[0] = not result.terminated[active].all()
            result.final_observations = self.observations
            result.episodes = [self._episode_metrics()]
            self._next_episode()
        result.observations = self.observations
        result.present = self.present
        return result

    def get_state(self) -> dict[str, Any]:
        """Return an empty state, because the user's environment object cannot be saved.

        The adapter has no state of its own to save. The episodes that follow a `reset` depend only on the
        user's environment and on the seed of that `reset`.
        """
        return {}

    def set_state(self, state: dict[str, Any]) -> None:
        """Do nothing, because the user's environment object has no saved state to restore."""

    def close(self) -> None:
        """Leave the environment open, since it belongs to the user."""

    def _begin_episode(self, seed: int | None) -> None:
        self._time = 0
        self._raw_return = 0.0
        self._credited_return = 0.0
        self.observations = np.zeros_like(self.observations)
        if seed is not None:
            self._env.core.reset(seed)  # an override may never reset the core,
            self._env.core._seed_generators(seed)  # or reset it without the seed
        seeded = seed is not None and accepts(self._env.reset, seed=0)
        self._read_observations(self._env.reset(seed=seed) if seeded else self._env.reset())

    def _next_episode(self) -> None:
        self._episodes_left -= 1
        if self._episodes_left:
            self._begin_episode(None)
        else:
            self.present = np.zeros_like(self.present)

    def _call_step(self, actions: np.ndarray) -> Any:
        agent_actions = actions.tolist() if actions.ndim == 1 else actions.copy()
        self._time += 1
        step_result = self._env.step(
            {self.agent_ids[i]: agent_actions[i] for i in np.flatnonzero(self.present[0])}
        )
        parts = step_result if isinstance(step_result, tuple | list) else [step_result]
        if len(parts) != 4 or not all(isinstance(part, Mapping) for part in parts):
            kinds = ", ".join(type(part).__name__ for part in parts)
            raise self._contract_error("four dicts (observations, rewards, dones, info)", f"({kinds})")
        return step_result

    def _read_observations(self, observations: Any) -> None:
        if not isinstance(observations, Mapping):
            raise self._contract_error("observations as a dict keyed by agent", type(observations).__name__)
        shape = self.single_observation_space.shape
        self.observations = self.observations.copy()  # do not modify earlier results
        self.present = np.zeros_like(self.present)
        for agent, observation in observations.items():
            index = self._index_of(agent, "observations")
            row = _to_float_array(observation)
            if row.shape != shape:
                rule = f"observations of shape {shape} (set observation_space to use another shape)"
                raise self._contract_error(rule, f"shape {row.shape} for {agent!r}")
            if not all_finite(row):
                invalid = row[~(np.abs(row) <= FLOAT32_MAX)][0]
                raise self._contract_error(
                    "finite observations within the float32 range", f"{invalid} for {agent!r}"
                )
            self.observations[0, index] = row
            self.present[0, index] = True

    def _read_rewards(self, rewards: Mapping[str, Any]) -> np.ndarray:
        """Validate the rewards that ``env.step`` returned, and convert them to training rewards (N,)."""
        returned = np.zeros(len(self.agent_ids))
        for agent, reward in rewards.items():
            number = _to_float_array(reward)
            if number.size != 1 or not all_finite(number):
                raise self._contract_error(
                    "a finite number as the reward of each agent", f"{reward!r} for {agent!r}"
                )
            returned[self._index_of(agent, "rewards")] = number.item()
        credited = self._credit(returned)
        self._raw_return += returned.sum()
        self._credited_return += credited.sum()
        return credited

    def _read_endings(self, dones: Mapping[str, Any], info: Mapping[str, Any]) -> tuple[np.ndarray, bool]:
        """Return which agents (N,) are done other than by truncation, and whether the episode is over."""
        over = bool(dones.get("__all__", all(dones.get(agent, False) for agent in self.agent_ids)))
        core = self._env.core
        out_of_time = self._time >= self._max_steps or core.elapsed >= core.episode_length
        terminated = np.zeros(len(self.agent_ids), bool)
        for index, agent in enumerate(self.agent_ids):
            if over or dones.get(agent, False):
                agent_info = info[agent] if isinstance(info.get(agent), Mapping) else {}
                terminated[index] = not agent_info.get("truncated", out_of_time)
        return terminated, over or out_of_time

    def _episode_metrics(self) -> dict[str, float]:
        """Return the finished episode's metrics, using the rewards that ``env.step`` returned."""
        core = self._env.core
        # At time 0 the override has never stepped the core, or has reset it already.
        metrics = core.measures()[0] if core.state.time else dict(getattr(self._env, "episode_measures", {}))
        if not math.isclose(metrics.get("reward", math.nan), self._raw_return):
            metrics["earned"] = float(self._raw_return)
        metrics["reward"] = float(self._credited_return)
        return metrics

    def _index_of(self, agent: str, label: str) -> int:
        if agent not in self._index:
            raise self._contract_error(
                f"{label} only for the agents listed in env.agent_ids", f"the key {agent!r}"
            )
        return self._index[agent]

    def _contract_error(self, rule: str, actual: str) -> ConfigurationError:
        method = "step" if self._time else "reset"
        when = f" in step {self._time}" if self._time else ""
        return ConfigurationError(
            f"{type(self._env).__name__}.{method} must return {rule}, got {actual}{when}"
        )


def _to_float_array(value: Any) -> np.ndarray:
    """Convert a value to a float array; return NaN if it is not numeric."""
    try:
        return np.asarray(value, np.float64)
    except TypeError, ValueError:
        return np.array(np.nan)
