"""Recurrence, attention, centralised critics and action masks each solve a task that needs them."""

from collections.abc import Callable
from typing import Any

import numpy as np
import pytest

from camac_dra.models.acting import JointPolicy
from camac_dra.training.algorithm import build_algorithm
from tests.games.matrix_games import two_step_game
from tests.training.small_algorithms import config_of
from tests.training.tiny_tasks import CueTask, ForbiddenActionTask, MarkedNeighbourTask

EPISODES = 512  # parallel evaluation episodes
COMMON = {
    "num_envs": 64,
    "hidden_sizes": [32],
    "num_epochs": 4,
    "activation": "tanh",
    "learning_rate": 1e-2,
    "gamma": 0.99,
    "gae_lambda": 0.95,
    "normalize_returns": True,
    "entropy_coeff_end": 0.0,
}


@pytest.fixture
def learn() -> Any:
    """Return a function that trains from scratch, and returns the policy and its training environment."""

    def run(factory: Callable[[int, int], Any], **settings: Any) -> tuple[JointPolicy, Any]:
        steps = settings.pop("env_steps")
        algorithm = build_algorithm(config_of(**{**COMMON, "env_steps": steps, **settings}), factory)
        while algorithm.counters.env_steps < steps:
            algorithm.train()
        policy = algorithm.joint_policy()
        sampled = algorithm.env_runner
        algorithm.stop()
        return policy, sampled.env

    return run


def evaluate_returns(policy: JointPolicy, env: Any) -> np.ndarray:
    """Return the returns (B,) of one greedy episode in each environment."""
    observations = env.reset(99)
    policy.begin(env)
    while True:
        result = env.step(policy.actions(observations))
        observations = result.observations
        if result.done.all():
            return np.array([episode["reward"] for episode in result.episodes])


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, 1, 2])
def test_centralized_critic_solves_the_two_step_game(learn: Any, seed: int) -> None:
    policy, _ = learn(
        two_step_game,
        seed=seed,
        critic="centralized",
        fragment_length=4,
        batch_size=512,
        entropy_coeff=0.5,
        env_steps=10_240,
    )
    np.testing.assert_array_equal(evaluate_returns(policy, two_step_game(1, 0)), [8.0])


@pytest.mark.slow
@pytest.mark.parametrize(("recurrent_size", "low", "high"), [(16, 0.95, 1.0), (None, 0.4, 0.6)])
def test_only_a_recurrent_policy_solves_the_memory_task(
    learn: Any, recurrent_size: int | None, low: float, high: float
) -> None:
    policy, _ = learn(
        CueTask,
        recurrent_size=recurrent_size,
        fragment_length=10,
        batch_size=320,
        entropy_coeff=0.02,
        env_steps=9_600,
    )
    assert low <= evaluate_returns(policy, CueTask(EPISODES, 0)).mean() <= high


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["attention", "gnn"])
def test_attention_policy_solves_the_marked_neighbour_task(learn: Any, kind: str) -> None:
    policy, _ = learn(
        MarkedNeighbourTask,
        kind=kind,
        num_heads=2,
        attention_width=16,
        fragment_length=8,
        batch_size=256,
        entropy_coeff=0.02,
        env_steps=7_680,
    )
    assert evaluate_returns(policy, MarkedNeighbourTask(EPISODES, 0)).mean() > 0.95


@pytest.mark.slow
def test_policy_avoids_masked_actions_and_learns_the_best_valid_one(learn: Any) -> None:
    policy, sampled = learn(
        ForbiddenActionTask, fragment_length=4, batch_size=256, entropy_coeff=0.05, env_steps=7_680
    )
    assert sampled.taken == 0
    env = ForbiddenActionTask(EPISODES, 0)
    env.reset(99)
    best = env.best
    earned = env.step(policy.actions_in(env)).rewards[:, 0]
    np.testing.assert_array_equal(earned, best)
    assert env.taken == 0
