"""Multi-objective rewards: their components, weighting, credit assignment and observed preferences."""

import math
from typing import Any

import numpy as np
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from camac_dra.config.schema.environment import OBJECTIVES, EnvironmentConfig
from camac_dra.environment.adapters.dicts import Environment
from camac_dra.environment.agreement import PerfectAgreement
from camac_dra.environment.allocation import is_deterministic
from camac_dra.environment.rewards.reward import check_objective_weights
from camac_dra.environment.vector_api import StepResult
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.utils.errors import ConfigurationError
from tests.environment.problems import EVENTFUL, problem, random_actions, sections

WEIGHTED: dict[str, Any] = {
    "reward_function": "weighted",
    "objective_weights": {"service": 0.7, "cost": 2.0, "fairness": 20.0},
}
FACTORS = np.array([0.7, 2.0, 20.0])
SAMPLED: dict[str, Any] = {"reward_function": "weighted", "objective_weights": "sampled"}


def rollout(config: EnvironmentConfig, seed: int = 0, num_envs: int = 3, **kwargs: Any) -> list[StepResult]:
    """Return the steps of one episode under random actions."""
    env = VectorEnvironment(config, num_envs, seed, **kwargs)
    env.reset()
    rng = np.random.default_rng(seed)
    return [env.step(random_actions(config, num_envs, rng)) for _ in range(config.max_episode_length)]


def test_objectives_are_in_the_order_service_cost_fairness() -> None:
    assert OBJECTIVES == ("service", "cost", "fairness")


@pytest.mark.slow
@settings(max_examples=20, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(
    section=sections(),
    credit=st.sampled_from(["individual", "team", "marginal"]),
    weights=st.tuples(*[st.just(0.0) | st.floats(0.01, 10.0)] * 3).filter(any),
    seed=st.integers(0, 2**20),
)
def test_weighted_components_add_up_to_the_reward(section: Any, credit: str, weights: Any, seed: int) -> None:
    if not is_deterministic(section["mechanism"]) and credit == "marginal":
        credit = "team"
    named = dict(zip(OBJECTIVES, weights, strict=True))
    reward = {"reward_function": "weighted", "objective_weights": named, "credit": credit}
    for result in rollout(EnvironmentConfig.model_validate(section | reward), seed, num_envs=2):
        np.testing.assert_allclose(
            result.rewards, (result.info["objective_rewards"] * weights).sum(axis=2), rtol=1e-12, atol=1e-12
        )
        earned = result.info["objectives"]
        np.testing.assert_allclose(earned[..., :2].sum(axis=2), result.info["values"], rtol=1e-9, atol=1e-9)
        assert (earned[..., 1] <= 0.0).all()
        assert (result.rewards[~result.active] == 0.0).all()


@pytest.mark.parametrize("credit", ["individual", "team", "marginal"])
@pytest.mark.parametrize(
    ("reward", "weights"),
    [
        ({"reward_function": "efficiency"}, {"service": 1.0, "cost": 1.0}),
        ({"reward_function": "fairness"}, {"fairness": 1.0}),
        (
            {"reward_function": "hybrid"},
            {"service": 0.7, "cost": 0.7, "fairness": 0.3},
        ),
    ],
)
def test_weighted_objectives_can_reproduce_the_other_reward_functions(
    credit: str, reward: Any, weights: Any
) -> None:
    known = rollout(problem(EVENTFUL, credit=credit, **reward))
    weighted = {"reward_function": "weighted", "objective_weights": weights}
    for one, other in zip(known, rollout(problem(EVENTFUL, credit=credit, **weighted)), strict=True):
        np.testing.assert_allclose(other.rewards, one.rewards, rtol=1e-9, atol=1e-12)
        np.testing.assert_array_equal(other.observations, one.observations)
        for mine, theirs in zip(other.episodes, one.episodes, strict=True):
            assert mine == pytest.approx(theirs)


def test_default_problem_rewards_match_the_recorded_values() -> None:
    """Regression test for the single-objective rewards."""
    expected = {
        ("efficiency", "marginal"): (-3199.043719461, -10947.706525287),
        ("efficiency", "individual"): (390.92843995, 4539.619802628),
    }
    for (function, credit), (first, total) in expected.items():
        env = VectorEnvironment({"reward_function": function, "credit": credit}, 8, seed=3)
        env.reset()
        rng = np.random.default_rng(0)
        for _ in range(env.episode_length):
            result = env.step(rng.integers(10, size=(8, 10)))
        rewards = [episode["reward"] for episode in result.episodes]
        assert (rewards[0], sum(rewards)) == pytest.approx((first, total), rel=1e-7, abs=1e-6)


def reference_fair_service(
    served: np.ndarray, demanded: np.ndarray, unit: np.ndarray, left_out: int | None
) -> float:
    """Return one environment's fair service from its totals (N, R), optionally leaving out one agent."""
    asked = (demanded / unit).sum(axis=1)
    got = (served / unit).sum(axis=1)
    ratios = [got[j] / asked[j] for j in range(len(got)) if asked[j] > 0.0 and j != left_out]
    squares = sum(ratio**2 for ratio in ratios)
    total = sum(got[j] for j in range(len(got)) if j != left_out) / served.shape[1]
    return total * sum(ratios) ** 2 / (len(ratios) * squares) if squares > 0.0 else 0.0


def assert_marginal_by_definition(config: EnvironmentConfig, seed: int, **kwargs: Any) -> None:
    """Check the marginal credit of each objective against its definition, at every step.

    Service and cost are checked by re-running the step without each agent's request, and fairness by leaving
    each agent out of the fair service.
    """
    config = config.model_copy(update={"max_episode_length": 6})
    env, again = (VectorEnvironment(config, 2, seed, autoreset=False, **kwargs) for _ in range(2))
    env.reset()
    again.reset()
    rng = np.random.default_rng(seed)
    unit = env.constraints.unit
    served = demanded = np.zeros(env.state.pending.shape)  # (B, N, R)
    before = np.zeros((2, env.num_agents))  # each agent's contribution to the fair service so far
    while not env._over:
        requests = env.requests_from_actions(random_actions(config, 2, rng))  # (B, N, R)
        state = env.get_state()
        arrivals = env.state.draw.arrivals
        result = env.step_requests(requests)
        earned = result.info["objectives"]  # (B, N, O)
        credited = result.info["objective_rewards"]
        served = served + result.info["served"]
        demanded = demanded + arrivals
        for i in range(env.num_agents):
            again.set_state(state)
            without = requests.copy()
            without[:, i] = 0.0
            gain = again.step_requests(without).info["objectives"] - earned
            gain[:, i] = 0.0
            expected = (earned[:, i] - gain.sum(axis=1)) * result.active[:, i, None]
            for b in range(2):
                adds = reference_fair_service(served[b], demanded[b], unit, None) - reference_fair_service(
                    served[b], demanded[b], unit, i
                )
                expected[b, 2] = (adds - before[b, i]) * result.active[b, i]
                before[b, i] = adds
            np.testing.assert_allclose(credited[:, i], expected, rtol=1e-7, atol=1e-9)
        np.testing.assert_allclose(result.rewards, credited @ FACTORS, rtol=1e-9, atol=1e-9)


@pytest.mark.slow
@pytest.mark.parametrize("backlog_limit", [None, 0.4])
@pytest.mark.parametrize("num_groups", [1, 3])
def test_closed_form_marginal_credit_is_correct_for_each_objective(
    num_groups: int, backlog_limit: float | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("camac_dra.environment.rewards.credit.repeated", None)
    config = problem(
        EVENTFUL,
        num_agents=6,
        constraints={"num_groups": num_groups},
        backlog_limit=backlog_limit,
        credit="marginal",
        **WEIGHTED,
    )
    assert_marginal_by_definition(config, seed=4)


@pytest.mark.slow
@pytest.mark.parametrize(
    "kwargs",
    [
        {"mechanism": "max_min"},
        {"mechanism": "weighted_random"},
        {"coupling": "leontief"},
        {"agreement": PerfectAgreement()},
    ],
    ids=["max_min", "lottery", "leontief", "agreement"],
)
def test_counterfactual_marginal_credit_is_correct_for_each_objective(
    kwargs: dict[str, Any],
) -> None:
    agreed = {"agreement": kwargs["agreement"]} if "agreement" in kwargs else {}
    section = {} if agreed else kwargs
    assert_marginal_by_definition(problem(EVENTFUL, credit="marginal", **section, **WEIGHTED), 5, **agreed)


def test_team_credit_averages_each_objective_over_the_active_agents() -> None:
    for result in rollout(problem(EVENTFUL, credit="team", **WEIGHTED)):
        earned = result.info["objectives"]
        active = result.active
        count = np.maximum(active.sum(axis=1), 1)[:, None]
        mean = (earned * active[..., None]).sum(axis=1) / count  # (B, O)
        expected = mean[:, None] * active[..., None]
        np.testing.assert_allclose(result.info["objective_rewards"], expected, rtol=1e-9, atol=1e-12)


def test_episodes_report_the_sum_of_each_objective() -> None:
    steps = rollout(problem({"load": 2.0}, **WEIGHTED))  # all agents are always present
    sums = sum(result.info["objectives"].sum(axis=1) for result in steps)  # (B, O)
    for episode, expected in zip(steps[-1].episodes, sums, strict=True):
        got = [episode[f"objective_{name}"] for name in OBJECTIVES]
        np.testing.assert_allclose(got, expected, rtol=1e-9)
        assert episode["reward"] == pytest.approx(float(expected @ FACTORS))


def test_dict_adapter_reports_each_agents_objectives() -> None:
    env = Environment(problem(**WEIGHTED))
    env.reset()
    _, rewards, _, info = env.step(dict.fromkeys(env.agent_ids, 4))
    for agent in env.agent_ids:
        assert rewards[agent] == pytest.approx(float(info[agent]["objectives"] @ FACTORS))


# Preferences --------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("kind", "size"), [("partial", 64), ("full", 66 + 3 * 5), ("graph", None)])
def test_observations_include_the_sampled_preferences(kind: str, size: int | None) -> None:
    config = problem(EVENTFUL, observation_type=kind, **SAMPLED)
    env = VectorEnvironment(config, 5)
    observations = env.reset()
    plain = problem(EVENTFUL, observation_type=kind)
    own = VectorEnvironment(plain, 5)._observer._own.size  # type: ignore[attr-defined]
    if kind == "partial":  # the neighbours' demand precedes the scalar features
        own += 3 * config.num_resources
    assert size is None or observations.shape[-1] >= own + 3
    for _ in range(14):  # into the second episode
        rows = observations[:, :, 0] if kind == "graph" else observations  # (B, N, F)
        assert env.preferences is not None
        expected = np.repeat(env.preferences[:, None], env.num_agents, axis=1)
        np.testing.assert_allclose(rows[:, :, own : own + 3], expected, rtol=1e-6)
        observations = env.step(random_actions(config, 5, np.random.default_rng(0))).observations


def test_sampling_preferences_does_not_change_grants_or_prices() -> None:
    config = problem(EVENTFUL, **SAMPLED)
    plain = problem(EVENTFUL)
    for one, other in zip(rollout(config), rollout(plain), strict=True):
        for name in ("grants", "served", "price", "values"):
            np.testing.assert_array_equal(one.info[name], other.info[name])
        np.testing.assert_array_equal(one.observations[..., :21], other.observations[..., :21])


def test_preferences_are_drawn_per_episode_from_the_seed() -> None:
    def drawn(seed: int) -> list[np.ndarray]:
        env = VectorEnvironment(problem(**SAMPLED), 4, seed)
        found = []
        for _ in range(3):
            env.reset()
            assert env.preferences is not None
            found.append(env.preferences)
        return found

    first = drawn(1)
    again = drawn(1)
    other = drawn(2)
    np.testing.assert_array_equal(first, again)
    assert not np.array_equal(first, other)
    assert len({row.tobytes() for batch in first for row in batch}) == 12
    np.testing.assert_allclose(np.sum(first, axis=-1), 1.0)


@pytest.mark.parametrize(("concentration", "low", "high"), [(1.0, 0.3, 0.45), (50.0, 0.0, 0.01)])
def test_concentration_parameter_controls_the_spread_of_sampled_preferences(
    concentration: float, low: float, high: float
) -> None:
    env = VectorEnvironment(problem(objective_concentration=concentration, **SAMPLED), 2000)
    env.reset()
    assert env.preferences is not None
    extreme = (env.preferences.max(axis=1) > 0.7).mean()  # 3 * 0.3**2 = 0.27 where uniform
    assert low - 0.06 <= extreme <= high


def test_set_preference_takes_effect_at_the_next_reset() -> None:
    env = VectorEnvironment(problem(**SAMPLED), 3)
    env.reset()
    before = env.preferences
    env.set_preference({"service": 1.0, "fairness": 3.0})
    np.testing.assert_array_equal(env.preferences, before)
    env.reset()
    np.testing.assert_array_equal(env.preferences, [[0.25, 0.0, 0.75]] * 3)
    env.set_preference([0.0, 2.0, 0.0])
    env.reset()
    np.testing.assert_array_equal(env.preferences, [[0.0, 1.0, 0.0]] * 3)
    env.set_preference(None)
    env.reset()
    assert env.preferences is not None
    assert len(np.unique(env.preferences, axis=0)) == 3


def test_preferences_survive_a_snapshot() -> None:
    config = problem(EVENTFUL, credit="marginal", **SAMPLED)
    env = VectorEnvironment(config, 3, seed=1)
    other = VectorEnvironment(config, 3, seed=2)
    env.reset()
    other.reset()
    for _ in range(4):
        env.step(np.full((3, 4), 5))
    other.set_state(env.get_state())
    for _ in range(20):
        one = env.step(np.full((3, 4), 5))
        two = other.step(np.full((3, 4), 5))
        np.testing.assert_array_equal(one.rewards, two.rewards)
        np.testing.assert_array_equal(one.observations, two.observations)


@pytest.mark.parametrize(
    ("weights", "message"),
    [
        ({"service": -1.0}, r"service: must be a number of at least 0, got -1.0"),
        ({"cost": math.nan}, r"cost: must be a number of at least 0, got nan"),
        ({"cost": math.inf}, r"cost: must be a number of at least 0, got inf"),
        ({"cost": True}, r"cost: must be a number of at least 0, got true"),
        ({"servce": 1.0}, r"servce: is not a setting. Did you mean 'service'"),
        ({}, r"one of service, cost, fairness must be above 0, or nothing would be rewarded"),
        ([0.0, 0.0, 0.0], r"one of service, cost, fairness must be above 0, or nothing would be rewarded"),
        ([1.0, 2.0], r"must be 3 numbers, got 2"),
    ],
)
def test_invalid_preferences_are_rejected(weights: Any, message: str) -> None:
    with pytest.raises(ConfigurationError, match=message):
        check_objective_weights(weights)
    env = VectorEnvironment(problem(**SAMPLED), 1)
    with pytest.raises(ConfigurationError, match=message):
        env.set_preference(weights)


def test_set_preference_requires_sampled_objective_weights() -> None:
    env = VectorEnvironment(problem(**WEIGHTED), 1)
    with pytest.raises(ConfigurationError, match=r"requires environment.objective_weights='sampled'"):
        env.set_preference({"service": 1.0})


@pytest.mark.parametrize(
    ("section", "message"),
    [
        (
            {"reward_function": "weighted"},
            "objective_weights: is required when reward_function is 'weighted'",
        ),
    ],
)
def test_inconsistent_reward_settings_are_rejected(section: dict[str, Any], message: str) -> None:
    with pytest.raises(ValueError, match=message):
        problem(**section)
