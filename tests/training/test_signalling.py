"""A signalling game that requires communication: each agent must name its neighbour's colour."""

from typing import Any

import numpy as np
import pytest
from gymnasium import spaces

from camac_dra.environment.vector_api import StepResult
from camac_dra.models.acting import JointPolicy
from camac_dra.models.deciding import Heard
from camac_dra.training.algorithm import build_algorithm
from tests.training.small_algorithms import config_of

COLOURS = 4
ITERATIONS = 25  # enough for 30 of 30 seeds, so floating-point rounding does not matter
STEPS = 320  # per iteration
AGENTS = 3  # agent i must name the colour of agent i + 1; messages from agent i - 1 are a distractor


class Signalling:
    """B parallel games with new colours at each step, and ``graph`` observations (B, N, 3, features).

    Each row holds an agent's one-hot colour, its one-hot index and a presence flag.
    """

    def __init__(self, num_envs: int, seed: int) -> None:
        self.num_envs = num_envs
        self.agent_ids = [f"agent_{i}" for i in range(AGENTS)]
        shape = (3, COLOURS + AGENTS + 1)
        self.single_observation_space = spaces.Box(-np.inf, np.inf, shape, np.float32)
        self.single_action_space = spaces.Discrete(COLOURS)
        self.present = np.ones((num_envs, AGENTS), bool)
        self.reset(seed)

    def reset(self, seed: int | None = None) -> np.ndarray:
        if seed is not None:
            self._rng = np.random.default_rng(seed)
        self._clock = 0
        return self._draw()

    def _draw(self) -> np.ndarray:
        self.colours = self._rng.integers(COLOURS, size=(self.num_envs, AGENTS))
        number = np.broadcast_to(np.eye(AGENTS), (self.num_envs, AGENTS, AGENTS))
        rows = np.concatenate([np.eye(COLOURS)[self.colours], number, self.present[..., None]], axis=-1)
        agents = np.arange(AGENTS)
        neighbours = np.stack([agents, (agents + 1) % AGENTS, (agents - 1) % AGENTS], axis=1)
        self.observations = rows[:, neighbours].astype(np.float32)
        return self.observations

    @property
    def right(self) -> np.ndarray:
        return np.roll(self.colours, -1, axis=1)

    def step(self, actions: np.ndarray) -> StepResult:
        won = (actions == self.right).astype(float)
        self._clock += 1
        over = np.full(self.num_envs, self._clock % 5 == 0)
        observations = self._draw()
        return StepResult(
            observations=observations,
            rewards=won,
            terminated=np.zeros(won.shape, bool),
            truncated=over,
            active=self.present,
            present=self.present,
            done=over,
            final_observations=observations[over] if over.any() else None,
            episodes=[{"won": float(row.mean())} for row in won] if over.any() else [],
        )

    def get_state(self) -> dict[str, Any]:
        return {}

    def set_state(self, state: dict[str, Any]) -> None:
        pass

    def close(self) -> None:
        pass


@pytest.fixture(scope="module")
def policy() -> JointPolicy:
    """Return a policy trained with messages of size four."""
    settings: dict[str, Any] = {
        "message_size": 4,
        "attention_width": 16,
        "num_heads": 2,
        "hidden_sizes": [32],
        "num_envs": 32,
        "batch_size": STEPS,
        "num_epochs": 4,
        "learning_rate": 8e-3,
        "learning_rate_schedule": "linear",  # at a constant rate, the learned policy oscillates
        "entropy_coeff": 0.1,  # with less, two colours can end up with the same message
        "gamma": 0.0,
        "seed": 1,
    }
    algorithm = build_algorithm(config_of("communication", ITERATIONS * STEPS, **settings), Signalling)
    for _ in range(ITERATIONS):
        algorithm.train()
    algorithm.stop()
    return algorithm.joint_policy()


def share_won(policy: JointPolicy, change: Any = None) -> float:
    env = Signalling(200, 7)
    shown = env.observations.copy()
    if change is not None:
        change(shown)
    return float((policy.actions(shown) == env.right).mean())


@pytest.mark.slow
def test_agents_learn_to_communicate_their_colour(policy: JointPolicy) -> None:
    assert share_won(policy) > 0.95  # by chance 0.25


@pytest.mark.slow
def test_accuracy_drops_without_messages(policy: JointPolicy) -> None:
    def cut(shown: np.ndarray) -> None:
        shown[:, :, 1:, -1] = 0.0

    assert share_won(policy, cut) < 0.5


@pytest.mark.slow
def test_decentralized_message_passing_matches_the_joint_policy(policy: JointPolicy) -> None:
    decider = policy.decider()
    assert decider.audience == "neighbours"
    env = Signalling(1, 11)
    won = []
    for _ in range(100):
        prepared = decider.prepare(env.observations[:, :, :1])  # only each agent's own row
        said = prepared.message
        around = np.stack([np.roll(said, -1, axis=1), np.roll(said, 1, axis=1)], axis=2)  # (1, N, 2, C)
        actions = decider.act(prepared, Heard(around, np.ones((1, AGENTS, 2), bool)))
        np.testing.assert_array_equal(actions, policy.actions(env.observations))
        won.append((actions == env.right).mean())
        env.step(actions)
    assert np.mean(won) > 0.95
