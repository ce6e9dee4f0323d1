"""Generalised advantage estimation against a slow, obvious reference."""

from pathlib import Path

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from camac_dra.config.config_loader import build_config
from camac_dra.environment import VectorEnvironment
from camac_dra.training.algorithms.ppo import generalized_advantages


def reference_advantages(rewards, values, final_values, terminated, done, active, gamma, gae_lambda):
    """Follow every agent forwards from every active row, summing discounted residuals."""
    T, B, N = rewards.shape
    finals = iter(final_values)
    final = {(t, b): next(finals) for t in range(T) for b in range(B) if done[t, b]}
    advantages = np.zeros((T, B, N))

    def residual(t, b, i):
        """Return the residual of an active row and the next active row in its trace, or None."""
        u = t
        while True:
            if terminated[u, b, i]:
                return rewards[t, b, i] - values[t, b, i], None
            if done[u, b]:
                return rewards[t, b, i] + gamma * final[u, b][i] - values[t, b, i], None
            u += 1
            if u == T:
                return rewards[t, b, i] + gamma * values[T, b, i] - values[t, b, i], None
            if active[u, b, i]:
                return rewards[t, b, i] + gamma * values[u, b, i] - values[t, b, i], u

    for t, b, i in np.argwhere(active):
        row = t
        factor = 1.0
        while row is not None:
            delta, row = residual(row, b, i)
            advantages[t, b, i] += factor * delta
            factor *= gamma * gae_lambda
    return advantages


@given(
    seed=st.integers(0, 10_000),
    shape=st.tuples(st.integers(1, 7), st.integers(1, 3), st.integers(1, 3)),
    masked=st.booleans(),
    gamma=st.floats(0, 1),
    gae_lambda=st.floats(0, 1),
)
def test_advantages_match_a_reference_implementation(seed, shape, masked, gamma, gae_lambda) -> None:
    rng = np.random.default_rng(seed)
    T, B, N = shape
    done = rng.random((T, B)) < 0.2
    rewards = rng.normal(size=shape).astype(np.float32)
    values = rng.normal(size=(T + 1, B, N)).astype(np.float32)
    final_values = rng.normal(size=(int(done.sum()), N)).astype(np.float32)
    active = rng.random(shape) < (0.6 if masked else 1.1)
    terminated = (rng.random(shape) < 0.1) & active
    arguments = (rewards, values, final_values, terminated, done, active)
    actual = generalized_advantages(*arguments, gamma=gamma, gae_lambda=gae_lambda)
    expected = reference_advantages(*arguments, gamma, gae_lambda)
    assert actual.dtype == np.float32
    np.testing.assert_allclose(actual[active], expected[active], rtol=1e-4, atol=1e-4)


def one_agent(rewards, values, *, terminated=(), done=(), active=None, final_values=()):
    T = len(rewards)
    column = np.zeros((T, 1, 1), bool)
    ended = column.copy()
    cut = column[..., 0].copy()
    ended[list(terminated)] = True
    cut[list(done)] = True
    taken = np.ones((T, 1, 1), bool) if active is None else np.array(active, bool)[:, None, None]
    return generalized_advantages(
        np.array(rewards, np.float32)[:, None, None],
        np.array(values, np.float32)[:, None, None],
        np.array(final_values, np.float32).reshape(-1, 1),
        ended,
        cut,
        taken,
        gamma=0.5,
        gae_lambda=1.0,
    )[:, 0, 0].tolist()


def test_advantages_bootstrap_after_truncation_but_not_after_termination() -> None:
    assert one_agent([1, 1], [0, 0, 8]) == [1 + 0.5 * (1 + 4), 1 + 4]  # cut by the fragment only
    assert one_agent([1, 1], [0, 0, 8], done=[1], final_values=[4]) == [1 + 0.5 * (1 + 2), 1 + 2]
    assert one_agent([1, 1], [0, 0, 8], terminated=[1]) == [1.5, 1]
    assert one_agent([1, 1], [0, 0, 8], terminated=[1], done=[1], final_values=[4]) == [1.5, 1]


def test_advantages_do_not_cross_episode_boundaries() -> None:
    assert one_agent([1, 100], [0, 0, 0], done=[0], final_values=[2])[0] == 1 + 0.5 * 2


def test_advantages_skip_the_steps_in_which_the_agent_is_inactive() -> None:
    there = one_agent([1, 2, 3], [5, 6, 7, 8])
    away = one_agent([1, 0, 0, 2, 3], [5, 99, 99, 6, 7, 8], active=[1, 0, 0, 1, 1])
    assert [away[0], *away[3:]] == there


def test_advantage_uses_the_final_value_when_the_agent_is_inactive_at_episode_end() -> None:
    actual = one_agent([1, 0, 2], [0, 99, 0, 0], active=[1, 0, 1], done=[1], final_values=[6])
    assert actual[0] == 1 + 0.5 * 6


@pytest.mark.parametrize("active", [True, False])
def test_inputs_are_not_modified(active: bool) -> None:
    rewards = np.ones((2, 1, 2), np.float32)
    values = np.ones((3, 1, 2), np.float32)
    off = np.zeros((2, 1, 2), bool)
    on = np.ones((2, 1, 2), bool)
    on[0, 0, 0] = active
    generalized_advantages(
        rewards, values, np.zeros((0, 2), np.float32), off, off[..., 0], on, gamma=0.9, gae_lambda=0.9
    )
    assert (rewards == 1).all()
    assert (values == 1).all()


@pytest.mark.slow
def test_advantages_are_independent_of_value_estimates_for_empty_charging_stations(root: Path) -> None:
    env = VectorEnvironment(build_config(root / "rllib_configs" / "smart_grid.yaml", {}).environment, 2, 0)
    env.reset()
    results = [env.step_requests(env.state.offer.most) for _ in range(env.episode_length)]
    rewards, terminated, active, done = (
        np.stack([getattr(result, name) for result in results])
        for name in ("rewards", "terminated", "active", "done")
    )
    assert not active.all()
    rng = np.random.default_rng(0)
    seen = np.concatenate([active, np.zeros((1, 2, env.num_agents), bool)])  # (T + 1, B, N)
    there = rng.normal(size=seen.shape)
    actual = [
        generalized_advantages(
            rewards,
            np.where(seen, there, absent),
            np.full((2, env.num_agents), absent),
            terminated,
            done,
            active,
            gamma=0.99,
            gae_lambda=0.9,
        )[active]
        for absent in (0.0, 100.0)
    ]
    np.testing.assert_array_equal(*actual)
