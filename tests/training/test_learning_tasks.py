"""Each thing that a network or critic is there for is learned where it is needed, and only with it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import numpy as np
import pytest

from camac_dra.models.acting import JointPolicy
from camac_dra.training.algorithm import build_algorithm
from tests.games.matrix_games import two_step_game
from tests.training.small_algorithms import config_of
from tests.training.tiny_tasks import CueTask, ForbiddenActionTask, MarkedNeighbourTask

EPISODES = 512  # at once, after training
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
    """Train from scratch and return the policy, and the environment that was sampled."""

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


def play(policy: JointPolicy, env: Any) -> np.ndarray:
    """Return the returns (B,) of an episode that all copies begin together, without exploring."""
    observations = env.reset(99)
    policy.begin(env)
    while True:
        result = env.step(policy.actions(observations))
        observations = result.observations
        if result.done.all():
            return np.array([episode["reward"] for episode in result.episodes])


@pytest.mark.parametrize("seed", [0, 1, 2])
def test_a_central_critic_finds_the_best_of_the_two_step_game(learn: Any, seed: int) -> None:
    policy, _ = learn(
        two_step_game,
        seed=seed,
        critic="centralized",
        fragment_length=4,
        batch_size=512,
        entropy_coeff=0.5,
        env_steps=10_240,
    )
    np.testing.assert_array_equal(play(policy, two_step_game(1, 0)), [8.0])


@pytest.mark.parametrize(("recurrent_size", "low", "high"), [(16, 0.95, 1.0), (None, 0.4, 0.6)])
def test_memory_is_needed_and_suffices_for_a_cue_of_the_past(
    learn: Any, recurrent_size: int | None, low: float, high: float
) -> None:
    policy, _ = learn(
        CueTask,
        recurrent_size=recurrent_size,
        fragment_length=10,
        batch_size=320,
        entropy_coeff=0.02,
        env_steps=19_200,
    )
    assert low <= play(policy, CueTask(EPISODES, 0)).mean() <= high


@pytest.mark.parametrize("kind", ["attention", "gnn"])
def test_attention_finds_the_marked_neighbour_and_not_what_is_masked(learn: Any, kind: str) -> None:
    policy, _ = learn(
        MarkedNeighbourTask,
        kind=kind,
        num_heads=2,
        attention_width=16,
        fragment_length=8,
        batch_size=256,
        entropy_coeff=0.02,
        env_steps=15_360,
    )
    assert play(policy, MarkedNeighbourTask(EPISODES, 0)).mean() > 0.95


def test_what_is_impossible_is_never_done_and_the_best_of_the_rest_is_learned(learn: Any) -> None:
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
