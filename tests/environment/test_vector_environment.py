"""The step: comparison with the slow reference, a hand-computed instance, and invariants."""

from typing import Any

import numpy as np
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.environment.allocation import is_deterministic
from camac_dra.environment.dynamics import repeated
from camac_dra.environment.vector_api import StepResult
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.utils.errors import ConfigurationError
from tests.environment.comparison import assert_batches_match, assert_matches_reference
from tests.environment.problems import CONSTANT, EVENTFUL, problem, random_actions, sections

ANY_REWARD = [
    {"reward_function": reward_function, "credit": credit}
    for reward_function in ("efficiency", "fairness", "hybrid")
    for credit in ("individual", "team", "marginal")
    if credit != "marginal" or reward_function == "efficiency"
]


@pytest.mark.slow
@settings(max_examples=60, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(section=sections(), reward=st.sampled_from(ANY_REWARD), seed=st.integers(0, 2**20))
def test_whole_episodes_match_the_reference_implementation(section: Any, reward: Any, seed: int) -> None:
    deterministic = is_deterministic(section["mechanism"])
    if not deterministic and reward["credit"] == "marginal":
        reward = {"reward_function": "efficiency", "credit": "team"}
    config = EnvironmentConfig.model_validate(section | reward)
    assert_matches_reference(config, 2 if deterministic else 1, seed)


@pytest.mark.slow
@settings(max_examples=15, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(section=sections(), seed=st.integers(0, 2**20))
def test_episodes_match_the_reference_implementation_when_agents_coordinate_requests(
    section: Any, seed: int
) -> None:
    mechanism = section["mechanism"] if is_deterministic(section["mechanism"]) else "proportional"
    config = EnvironmentConfig.model_validate(section | {"mechanism": mechanism, "credit": "marginal"})
    assert_matches_reference(config, 2, seed, agree=True)


def toy(**settings: Any) -> VectorEnvironment:
    """Return an environment whose two agents, of weight 1 and 2, each demand 5 of 10 units per step."""
    config = problem(
        CONSTANT | {"load": 1.0},
        num_agents=2,
        num_resources=1,
        resource_limits={"cpu": 10.0},
        max_episode_length=3,
        weights=[1.0, 2.0],
        action_size=4,  # 0, 1, 2 or 3 fair shares of 5
        backlog_limit=1.0,
        holding_cost=0.1,
        loss_cost=0.5,
        **settings,
    )
    env = VectorEnvironment(config)
    env.reset()
    return env


def assert_step(env: VectorEnvironment, actions: list[int], **expected: list[float]) -> StepResult:
    result = env.step(np.array([actions]))
    for name, values in expected.items():
        got = result.rewards if name == "rewards" else result.info[name]
        np.testing.assert_allclose(got.ravel(), values, rtol=1e-12, atol=1e-15, err_msg=name)
    return result


@pytest.mark.parametrize("credit", ["individual", "team", "marginal"])
def test_toy_instance_matches_hand_computed_values(credit: str) -> None:
    env = toy(credit=credit)
    # Both requests fit. Agent 0 gains 5 * 1 and pays 5; agent 1 gains 5 * 2 and pays 5. Values are divided by
    # 5.
    rewards = {"individual": [0, 1], "team": [0.5, 0.5], "marginal": [0, 1]}
    first = {
        "requests": [5, 5],
        "load": [1],
        "overload": [0],
        "grants": [5, 5],
        "backlog": [0, 0],
        "lost": [0, 0],
    }
    assert_step(env, [1, 1], **first, rewards=rewards[credit])
    # Agent 0 waits: 5 units at 0.1, over 5.
    rewards = {"individual": [-0.1, 1], "team": [0.45, 0.45], "marginal": [-0.1, 1]}
    second = {"requests": [0, 5], "load": [0.5], "grants": [0, 5], "backlog": [5, 0], "lost": [0, 0]}
    assert_step(env, [0, 1], **second, rewards=rewards[credit])
    # 15 of 10 asked for: half too much, so half of the 10 is usable, a third of each request. Of the 20/3
    # that agent 0 has left, 5 may wait.
    # Values: (10/3 - 10/3 - 0.1 * 5 - 0.5 * 5/3) / 5 = -4/15 and (2 * 5/3 - 5/3 - 0.1 * 2 * 10/3) / 5 = 1/5.
    # Without agent 0, agent 1 would have 5 and the value 1: it lost 4/5. Without agent 1, agent 0 would have
    # 10 and the value 0: it lost 4/15.
    rewards = {
        "individual": [-4 / 15, 1 / 5],
        "team": [-1 / 30, -1 / 30],
        "marginal": [-4 / 15 - 4 / 5, 1 / 5 - 4 / 15],
    }
    third = {"requests": [10, 5], "load": [1.5], "overload": [0.5], "grants": [10 / 3, 5 / 3]}
    left = {"backlog": [5, 10 / 3], "lost": [5 / 3, 0]}
    result = assert_step(env, [2, 1], **third, **left, rewards=rewards[credit])
    metrics = result.episodes[0]
    assert metrics["demanded"] == pytest.approx(6)  # in fair shares, as all that follow
    assert metrics["served"] == pytest.approx(4)
    assert metrics["lost"] == pytest.approx(1 / 3)
    assert metrics["efficiency"] == pytest.approx(1 + 0.9 - 1 / 15)
    assert metrics["utilisation"] == pytest.approx((10 + 5 + 5) / 30)
    assert metrics["conflict_rate"] == pytest.approx(1 / 3)


def test_bundle_is_limited_by_its_scarcest_resource() -> None:
    config = problem(
        CONSTANT | {"load": 1.0},
        num_agents=2,
        resource_limits={"cpu": 10.0, "memory": 4.0},
        constraints={"agent_limits": {"memory": 1.0}},
        weights=[1.0, 1.0],
        coupling="leontief",
        action_size=2,
        max_multiple=1.0,
        holding_cost=0.0,
    )
    env = VectorEnvironment(config)
    env.reset()
    # Both need 5 cpu and 2 memory and get 5 and 1: half of each is served, but all that was granted is paid.
    value = ((2.5 - 5) / 5 + (1 - 1) / 2) / 2
    grants = [5, 1, 5, 1]
    served = [2.5, 1, 2.5, 1]
    assert_step(env, [1, 1], grants=grants, served=served, backlog=served, rewards=[value, value])


@pytest.mark.slow
@settings(max_examples=30, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(section=sections(), seed=st.integers(0, 2**20))
def test_all_arriving_work_is_either_served_or_lost_or_still_queued(section: Any, seed: int) -> None:
    config = EnvironmentConfig.model_validate(section | {"credit": "individual"})
    env = VectorEnvironment(config, 3, seed)
    env.reset()
    rng = np.random.default_rng(seed)
    arrived, served, lost = (np.zeros(env.state.pending.shape) for _ in range(3))
    for _ in range(config.max_episode_length):
        arrived += env.state.draw.arrivals
        info = env.step(random_actions(config, 3, rng)).info
        served += info["served"]
        lost += info["lost"]
        for part in ("served", "lost", "backlog"):
            assert (info[part] >= 0.0).all(), part
    scale = env.constraints.fair_share
    np.testing.assert_allclose(arrived / scale, (served + lost + info["backlog"]) / scale, rtol=0, atol=1e-11)


@pytest.mark.slow
@settings(max_examples=30, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(section=sections(), seed=st.integers(0, 2**20))
def test_grants_are_feasible_for_any_requests(section: Any, seed: int) -> None:
    config = EnvironmentConfig.model_validate(section | {"credit": "individual"})
    env = VectorEnvironment(config, 3, seed)
    env.reset()
    rng = np.random.default_rng(seed)
    for _ in range(config.max_episode_length):
        pending = env.state.pending
        # Far more than both the capacity and the pending demand.
        wanted = env.constraints.fair_share * rng.exponential(5.0, pending.shape)
        result = env.step_requests(wanted)
        grants = result.info["grants"]
        capacity = result.info["capacity"]
        assert (grants >= 0.0).all()
        assert (grants <= np.minimum(wanted, env.constraints.agent_limit)).all()
        load = np.einsum("kn,bnr->bkr", env.constraints.membership, grants)
        assert (load <= capacity * (1.0 + 1e-9)).all()
        if env.constraints.access is not None:
            assert not grants[:, env.constraints.access == 0.0].any()
        assert (result.info["served"] <= pending * (1.0 + 1e-12)).all()
        if not result.active.all():
            assert not grants[~result.active].any()


def test_served_work_has_the_same_value_inside_and_outside_a_constraint_group() -> None:
    feeder = {"name": "feeder", "agents": [0, 1], "limits": {"cpu": 2.0, "memory": 1.0}}
    free_to_wait = {"holding_cost": 0.0, "loss_cost": 0.0}
    config = problem(CONSTANT, weights=[3.0] * 4, constraints={"groups": [feeder]}, **free_to_wait)
    env = VectorEnvironment(config)
    env.reset()
    values = env.step_requests(np.full((1, 4, 2), 0.2)).info["values"][0]  # (N,)
    # Worth 3, at a price of 1, a fair share of the pool: 10 cpu and 2 memory.
    np.testing.assert_allclose(values, [(3.0 - 1.0) * (0.2 / 10.0 + 0.2 / 2.0) / 2] * 4)


def test_agents_may_request_more_than_their_demand_when_part_of_each_grant_is_wasted() -> None:
    env = VectorEnvironment(problem({"load": 0.1, "yield_low": 0.3}), 3, 0)
    env.reset()
    assert (env.state.draw.service_yield < 1.0).all()
    for _ in range(5):
        pending = env.state.pending
        info = env.step(np.full((3, 4), env.config.action_size - 1)).info
        np.testing.assert_allclose(info["served"], pending)  # capacity is sufficient
        assert (info["grants"] > pending).all()


@pytest.mark.parametrize("credit", ["individual", "team", "marginal"])
def test_absent_agents_have_no_demand_grants_or_rewards(credit: str) -> None:
    config = problem(EVENTFUL, credit=credit, max_episode_length=60)
    env = VectorEnvironment(config, 3)
    env.reset()
    seen = 0
    for _ in range(60):
        absent = ~env.present
        leaving = env.state.draw.leaving
        pending = env.state.pending
        seen += int(absent.sum())
        result = env.step(np.full((3, 4), 9))
        assert not pending[absent].any()
        for name in ("requests", "grants", "served", "backlog", "lost"):
            assert not result.info[name][absent].any(), name
        assert not result.rewards[absent].any()
        np.testing.assert_array_equal(result.active, ~absent)
        if not result.done.any():
            assert not result.present[leaving].any()
            assert not env.state.pending[leaving].any()
            np.testing.assert_array_equal(result.present, env.present)
    assert seen > 20


def test_absent_agents_actions_do_not_affect_later_steps() -> None:
    def rollout(extreme: bool) -> list[np.ndarray]:
        env = VectorEnvironment(problem(EVENTFUL, action_type="continuous"), 2, seed=4)
        env.reset()
        arrays = []
        for _ in range(12):
            actions = np.full((2, 4, 2), 0.5)
            if extreme:
                actions[~env.present] = np.nan
            result = env.step(actions)
            arrays += [result.observations, result.rewards]
        return arrays

    for quiet, extreme in zip(rollout(False), rollout(True), strict=True):
        np.testing.assert_array_equal(quiet, extreme)


def test_returned_rewards_can_be_modified_safely() -> None:
    def efficiency(scale: float) -> float:
        env = VectorEnvironment(problem())
        env.reset()
        for _ in range(12):
            result = env.step(np.full((1, 4), 3))
            result.rewards *= scale
        return result.episodes[0]["efficiency"]

    assert efficiency(0.0) == efficiency(1.0) != 0.0


def test_recomputing_a_past_step_in_a_larger_batch_gives_the_same_outcome() -> None:
    env = VectorEnvironment(problem(EVENTFUL), 2, seed=4)
    rng = np.random.default_rng(0)
    env.reset()
    steps = []
    for _ in range(8):
        state = env.state
        steps.append((state, env.step(random_actions(env.config, 2, rng)).info))
    for state, info in steps:
        world, draw = (repeated(part, 3, env.num_envs) for part in (state.world, state.draw))
        _, outcome = env.dynamics.settle(world, draw, np.tile(info["grants"], (3, 1, 1)))
        np.testing.assert_array_equal(outcome.waiting, np.tile(info["backlog"], (3, 1, 1)))
        np.testing.assert_array_equal(outcome.lost, np.tile(info["lost"], (3, 1, 1)))


def test_environment_applies_the_whole_units_and_agent_names_settings() -> None:
    env = VectorEnvironment(
        {
            "agent_names": ["search", "ads", "maps"],
            "num_resources": 2,
            "resource_limits": {"cpu": 100.0, "gpu": 8.0},
            "whole_units": ["gpu"],
            "dynamics": {"synthetic": {"load": 2.0}},
        },
        num_envs=2,
    )
    assert env.agent_ids == ["search", "ads", "maps"]
    env.reset()
    for _ in range(5):
        grants = env.step(np.full((2, 3), 6)).info["grants"]
        assert (grants[..., 1] == np.rint(grants[..., 1])).all()
        assert (grants.sum(axis=1) <= [100.0 + 1e-9, 8.0]).all()
        assert not (grants[..., 0] == np.rint(grants[..., 0])).all()
        assert (env.state.pending >= 0.0).all()  # even if a fraction was rounded up
    for wrong, message in (
        ({"agent_names": ["a", "b", "a"]}, "agent_names: must be unique, but contains 'a' 2 times"),
        (
            {"agent_names": ["a", "b"], "num_agents": 3},
            r"num_agents: must equal the number of agent_names \(2\), got 3",
        ),
        ({"whole_units": ["tpu"]}, r"whole_units\.0: must be one of the resources \(cpu, .* got 'tpu'"),
    ):
        with pytest.raises(ConfigurationError, match=message):
            VectorEnvironment(wrong)


def test_duplicated_batches_run_the_same_episodes_as_a_single_batch() -> None:
    assert_batches_match(problem(EVENTFUL))
