"""Helpers that run episodes in the vectorised core and the slow reference, and compare every step."""

import numpy as np

from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.environment.agreement import PerfectAgreement
from camac_dra.environment.vector_api import StepResult
from camac_dra.environment.vector_environment import VectorEnvironment
from tests.environment.problems import random_actions
from tests.environment.reference import Events, Limits, Outcome, ReferenceEnvironment


def mechanism_rng(seed: int) -> np.random.Generator:
    """Return the mechanism generator of an environment with this seed: its second spawned stream."""
    return np.random.default_rng(np.random.SeedSequence(seed).spawn(3)[1])


def assert_close(name: str, got: np.ndarray, wanted: np.ndarray, atol: float) -> None:
    """Compare finite arrays. `np.testing.assert_allclose` would take longer than the step itself."""
    assert got.shape == wanted.shape, name
    assert np.isfinite(wanted).all(), name
    assert (abs(got - wanted) <= atol + 1e-6 * abs(wanted)).all(), f"{name}: {got} instead of {wanted}"


def assert_same(
    result: StepResult, env_index: int, reference: ReferenceEnvironment, expected: Outcome
) -> None:
    scale = np.array(reference.nominal_share)  # (N, R)
    for name in ("requests", "grants", "served", "backlog", "lost"):
        assert_close(name, result.info[name][env_index] / scale, getattr(expected, name) / scale, atol=1e-8)
    for name in ("load", "overload"):
        got = result.info[name][env_index]  # (K, R)
        wanted = np.array(getattr(expected, name))
        finite = np.isfinite(wanted)
        assert_close(name, got[finite], wanted[finite], atol=1e-8)
        assert (got[~finite] > 1e6).all(), f"{name} of a group without capacity"
    assert_close("values", result.info["values"][env_index], np.array(expected.values), atol=1e-7)
    assert_close("rewards", result.rewards[env_index], np.array(expected.rewards), atol=1e-6)


def assert_matches_reference(
    config: EnvironmentConfig,
    num_envs: int,
    seed: int,
    agree: bool = False,
    limits: Limits | None = None,
) -> None:
    """Run an episode of random actions in the core and the reference, and compare every step."""
    agreed = PerfectAgreement() if agree else None
    env = VectorEnvironment(config, num_envs, seed, agreed)
    env.reset()
    references = [
        ReferenceEnvironment(config, weights, agree, mechanism_rng(seed), limits)
        for weights in env.state.weights.tolist()
    ]
    rng = np.random.default_rng(seed)
    for _ in range(config.max_episode_length):
        state = env.state
        actions = random_actions(config, num_envs, rng)
        result = env.step(actions)
        for env_index, reference in enumerate(references):
            events = Events.of(state, env_index)
            assert_same(
                result, env_index, reference, reference.step_action(actions[env_index].tolist(), events)
            )
    assert result.done.all()


def assert_batches_match(config: EnvironmentConfig) -> None:
    """Check that two batches with identical episodes each match a single batch."""
    single = VectorEnvironment(config, 3, 5)
    both = VectorEnvironment(config, 6, 5, alike=2)
    np.testing.assert_array_equal(np.tile(single.reset(), (2, 1, 1)), both.reset())
    rng = np.random.default_rng(0)
    for _ in range(config.max_episode_length + 1):
        actions = random_actions(config, 3, rng)
        one = single.step(actions)
        two = both.step(np.tile(actions, (2, *[1] * (actions.ndim - 1))))
        np.testing.assert_array_equal(np.tile(one.observations, (2, 1, 1)), two.observations)
        np.testing.assert_array_equal(np.tile(one.rewards, (2, 1)), two.rewards)
