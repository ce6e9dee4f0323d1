"""The interface between vectorised multi-agent environments and the code that samples from them.

It is implemented by ``VectorEnvironment`` (the allocation problem) and the subclasses of
``ThirdPartyEnvironment``. The env runner that collects training samples uses only this interface.
"""

from dataclasses import dataclass, field
from typing import Any, Protocol

import numpy as np
from gymnasium import spaces


@dataclass(slots=True)
class StepResult:
    """The result of one step of B environments.

    Autoreset happens in the *same step*: an environment whose episode ended has already been reset. Its row
    of ``observations`` holds the first observation of the new episode. The last observation of the old
    episode is in ``final_observations``. Bootstrap from that final observation if ``truncated`` is set, but
    not if ``terminated`` is set. A batched simulator resets all environments together; until then, the agents
    of a finished environment are absent.
    """

    observations: np.ndarray  # (B, N, *observation_shape) float32, for the next decision
    rewards: np.ndarray  # (B, N) float64, zero where not active, except in third-party environments
    terminated: np.ndarray  # (B, N) bool, the agent reached a terminal state in this step
    truncated: np.ndarray  # (B,) bool, the environment's episode was cut off in this step
    active: np.ndarray  # (B, N) bool, the agent took part in this step, so its row is a valid sample
    present: np.ndarray  # (B, N) bool, the agent takes part in the next decision
    done: np.ndarray  # (B,) bool, the environment was reset (truncated, or all agents terminated)
    # For the D finished environments, in order: observations (D, N, *observation_shape) and episode metrics.
    final_observations: np.ndarray | None = None
    episodes: list[dict[str, float]] = field(default_factory=list)
    # (D, N) share of each agent's requests in these episodes that was not granted; `VectorEnvironment` only
    gave_way: np.ndarray | None = None
    requested: np.ndarray | None = field(default=None, kw_only=True)  # (D, N) denominators of ``gave_way``
    rewards_by_resource: np.ndarray | None = None  # (B, N, R) float64, sums to rewards; only if enabled
    info: dict[str, np.ndarray] = field(default_factory=dict)  # arrays of the step, e.g. grants (B, N, R)
    final_masks: np.ndarray | None = None  # (D, N, A) the ``action_masks`` of ``final_observations``
    final_neighbours: np.ndarray | None = None  # (D, N, M) the ``named_neighbours`` at the ends, if any
    final_states: np.ndarray | None = None  # (D, S) global states at the ends, if read; 0 if terminal
    # (B, N) bool, the agent was truncated, and its episode goes on; None if there is no such agent
    truncated_agents: np.ndarray | None = None


class VectorMultiAgentEnvironment(Protocol):
    """A batch of B environments with N agents each; all agents share the same spaces.

    An environment may also have a boolean array ``action_masks``, which is False for the actions that are
    invalid in the next step. Its shape is (B, N, A) for A discrete actions. For a MultiDiscrete space with D
    components, each padded to W choices, its shape is (B, N, D * W). If ``action_masks`` is None or missing,
    all actions are valid.
    """

    num_envs: int
    agent_ids: list[str]  # length N

    @property
    def single_observation_space(self) -> spaces.Box:
        """The observation space of one agent."""
        ...

    @property
    def single_action_space(self) -> spaces.Space[Any]:
        """The action space of one agent: Discrete, MultiDiscrete, Box or `MixedSpace`."""
        ...

    def reset(self, seed: int | None = None) -> np.ndarray:
        """Start new episodes in all environments and return observations (B, N, *observation_shape)."""
        ...

    @property
    def present(self) -> np.ndarray:
        """A boolean array (B, N) that is True for the agents that act in the next step."""
        ...

    def step(self, actions: np.ndarray) -> StepResult:
        """Advance all environments by one step; actions of absent agents are ignored.

        ``actions`` is (B, N) int for Discrete, (B, N, D) int for MultiDiscrete and (B, N, D) float otherwise.
        """
        ...

    def get_state(self) -> dict[str, Any]:
        """Return the complete state, including the random state, as plain values and arrays."""
        ...

    def set_state(self, state: dict[str, Any]) -> None:
        """Restore a state returned by ``get_state``, so that the run continues exactly."""
        ...

    def close(self) -> None:
        """Release the environment's resources."""
        ...
