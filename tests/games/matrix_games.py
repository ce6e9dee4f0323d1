"""Vectorised cooperative games with a known optimal return.

Two agents act simultaneously and receive the same reward. Observations encode the game state and the agent's
identity, so that a shared policy can distinguish the agents.

- `two_step_game`: Rashid et al. (2018), *QMIX*, section 5.1 and appendix B. The first agent's first action
  selects a matrix. One always pays 7. The other pays 8 if both agents take their second action, and 1 or 0
  otherwise. A learner that values the second matrix under an exploring partner settles for 7.

The games implement `camac_dra.environment.vector_api.VectorMultiAgentEnvironment`. Axes: B environments,
N agents, S states, A actions.
"""

from typing import Any

import numpy as np
from gymnasium import spaces

from camac_dra.environment.vector_api import StepResult
from camac_dra.utils.errors import ActionError, ConfigurationError, check_integer

AGENTS = 2

TWO_STEP_BEST = 8.0
TWO_STEP_SAFE = 7.0


class FixedLengthEnvironment:
    """Base class for B synchronous environments whose episodes terminate after a fixed number of steps.

    Implements `VectorMultiAgentEnvironment`. Subclasses define the initial state in `_draw`, observations in
    `_observe`, and transitions and rewards in `_play`. The state is a single array.
    """

    def __init__(
        self,
        num_envs: int,
        seed: int,
        *,
        num_agents: int,
        observation_shape: tuple[int, ...],
        num_actions: int,
        length: int,
    ) -> None:
        """Start episodes of ``length`` steps in all environments.

        Raises:
            ConfigurationError: ``num_envs`` is below 1, or the seed is not a non-negative integer.
        """
        if num_envs < 1:
            raise ConfigurationError(f"num_envs must be at least 1, got {num_envs}")
        self.num_envs = num_envs
        self.length = length
        self.agent_ids = [f"agent_{i}" for i in range(num_agents)]
        self.single_observation_space = spaces.Box(-np.inf, np.inf, observation_shape, np.float32)
        self.single_action_space: spaces.Discrete = spaces.Discrete(num_actions)
        self._everybody = np.ones((num_envs, num_agents), bool)
        self.state: np.ndarray  # (B, ...) of the running episodes
        self.reset(seed)

    # Subclass hooks

    def _draw(self) -> np.ndarray:
        """Return the initial state (B, ...)."""
        raise NotImplementedError

    def _observe(self) -> np.ndarray:
        """Return observations (B, N, *shape) float32 of ``state`` in step ``time``."""
        raise NotImplementedError

    def _play(self, actions: np.ndarray) -> np.ndarray:
        """Apply the actions (B, N) to the state and return the rewards (B, N)."""
        raise NotImplementedError

    # VectorMultiAgentEnvironment interface

    @property
    def present(self) -> np.ndarray:
        """(B, N) bool: all agents are always present."""
        return self._everybody

    def reset(self, seed: int | None = None) -> np.ndarray:
        """Reset all environments and return observations (B, N, *shape) float32."""
        if seed is not None:
            self.rng = np.random.default_rng(check_integer("seed", seed, 0, ConfigurationError))
        self._begin()
        return self._observe()

    def _begin(self) -> None:
        self.time = 0
        self.returns = np.zeros(self.num_envs)  # (B,) of the running episodes, mean over agents
        self.state = self._draw()

    def step(self, actions: np.ndarray) -> StepResult:
        """Step all environments with actions (B, N) int.

        Raises:
            ActionError: the shape does not fit, or an action is out of range.
        """
        actions = np.asarray(actions)
        most = int(self.single_action_space.n)
        if actions.shape != self._everybody.shape:
            raise ActionError(f"actions must have shape {self._everybody.shape}, got {actions.shape}")
        if not ((actions >= 0) & (actions < most)).all():
            raise ActionError(f"actions must be from 0 to {most - 1}, got {actions.min()} to {actions.max()}")
        rewards = self._play(actions)
        self.returns += rewards.mean(1)
        self.time += 1
        here = self._everybody
        over = self.time == self.length
        final = None
        episodes = []
        if over:
            final = self._observe()
            episodes = [{"reward": float(one)} for one in self.returns]
            self._begin()
        return StepResult(
            observations=self._observe(),
            rewards=rewards,
            terminated=here & over,
            truncated=np.zeros(self.num_envs, bool),
            active=here,
            present=here,
            done=np.full(self.num_envs, over),
            final_observations=final,
            episodes=episodes,
        )

    def get_state(self) -> dict[str, Any]:
        """Return step, state and returns of the running episodes, and the generator's state."""
        return {
            "time": self.time,
            "state": self.state.copy(),
            "returns": self.returns.copy(),
            "rng": self.rng.bit_generator.state,
        }

    def set_state(self, state: dict[str, Any]) -> None:
        """Restore a state returned by ``get_state``."""
        self.time = int(state["time"])
        self.state = state["state"].copy()
        self.returns = state["returns"].copy()
        self.rng.bit_generator.state = state["rng"]

    def close(self) -> None:
        """Do nothing, as there are no resources to release."""


class CommonPayoffGame(FixedLengthEnvironment):
    """A two-agent game with a shared reward and one matrix game per step.

    Observations (S + 2,) are the one-hot state followed by the one-hot agent. The game is deterministic.
    """

    def __init__(
        self,
        num_envs: int,
        seed: int,
        *,
        payoffs: np.ndarray,
        successors: np.ndarray | None = None,
        length: int = 1,
    ) -> None:
        """Start games of ``length`` steps in state 0.

        Args:
            num_envs: the number of environments, B.
            seed: validated, but otherwise unused.
            payoffs: (S, A, A), each agent's reward by state, first agent's action and second agent's action.
            successors: (S, A, A) int, the next state, or None for a single-state game.
            length: the number of steps per episode.

        Raises:
            ConfigurationError: the array shapes do not match, or a successor is out of range.
        """
        self.payoffs = np.asarray(payoffs, float)
        if self.payoffs.ndim != 3 or self.payoffs.shape[1] != self.payoffs.shape[2]:
            raise ConfigurationError(f"payoffs must have shape (S, A, A), got {self.payoffs.shape}")
        zeros = np.zeros(self.payoffs.shape, np.int64)
        self.successors = zeros if successors is None else np.asarray(successors, np.int64)
        if self.successors.shape != self.payoffs.shape:
            raise ConfigurationError(
                f"successors must have the payoffs' shape {self.payoffs.shape}, got {self.successors.shape}"
            )
        states, num_actions = self.payoffs.shape[:2]
        if not ((self.successors >= 0) & (self.successors < states)).all():
            raise ConfigurationError(
                f"successors must be from 0 to {states - 1}, got {self.successors.max()}"
            )
        own = np.broadcast_to(np.eye(AGENTS), (states, AGENTS, AGENTS))
        seen = np.broadcast_to(np.eye(states)[:, None], (states, AGENTS, states))
        self._seen = np.concatenate([seen, own], axis=2).astype(np.float32)  # (S, 2, S + 2)
        super().__init__(
            num_envs,
            seed,
            num_agents=AGENTS,
            observation_shape=(states + AGENTS,),
            num_actions=num_actions,
            length=length,
        )

    def _draw(self) -> np.ndarray:
        return np.zeros(self.num_envs, np.int64)

    def _observe(self) -> np.ndarray:
        return self._seen[self.state]

    def _play(self, actions: np.ndarray) -> np.ndarray:
        cell = (self.state, actions[:, 0], actions[:, 1])
        earned = self.payoffs[cell]
        self.state = self.successors[cell]
        return np.repeat(earned[:, None], AGENTS, axis=1)


def two_step_game(num_envs: int, seed: int) -> CommonPayoffGame:
    """Return B instances of the two-step game, whose optimal return is 8 and whose safe return is 7."""
    payoffs = np.zeros((3, 2, 2))
    payoffs[1] = TWO_STEP_SAFE
    payoffs[2] = [[0.0, 1.0], [1.0, TWO_STEP_BEST]]
    successors = np.zeros((3, 2, 2), np.int64)
    successors[0, 0] = 1
    successors[0, 1] = 2  # depends only on the first agent's action
    return CommonPayoffGame(num_envs, seed, payoffs=payoffs, successors=successors, length=2)
