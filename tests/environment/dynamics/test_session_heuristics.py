"""Charging heuristics, checked against worked examples, the optimum and results for a real month."""

from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest

import camac_dra.environment
from camac_dra.config.validation import validated
from camac_dra.environment.oracle import record_episodes, solve_oracle
from camac_dra.environment.scenarios.smart_grid.heuristics import (
    SESSION_HEURISTICS,
    EarliestDeadline,
    EqualShare,
    FirstCome,
    LeastLaxity,
    OwnPlan,
    RollingPlan,
)
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.heuristics import HEURISTICS, Heuristic, heuristics_of
from camac_dra.utils.errors import ConfigurationError

DAY = "2019-07-01T"


def problem(
    folder: Path, rows: list[str], prices: list[float] | None = None, **settings: Any
) -> dict[str, Any]:
    """Return an ``environment`` section with one-hour slots, 2 kW per station and 3 kW in total.

    ``rows`` are sessions and ``prices`` are per slot. The one-hour price forecast is exact.
    """
    sessions = folder / "sessions.csv"
    sessions.write_text("\n".join(["station_id,arrival,departure,amount,estimated_departure", *rows]) + "\n")
    own: dict[str, Any] = {"sessions": str(sessions), "slot_minutes": 60.0, "order": "sequential"}
    if prices is not None:
        later = [*prices[1:], prices[-1]]
        lines = [f"{DAY}{h:02d}:00Z,{p},{n}" for h, (p, n) in enumerate(zip(prices, later, strict=True))]
        (folder / "prices.csv").write_text("\n".join(["time,price,forecast_60min", *lines]) + "\n")
        own["price"] = str(folder / "prices.csv")
    return {
        "num_agents": len({row.partition(",")[0] for row in rows}),
        "num_resources": 1,
        "resource_limits": {"power": 3.0},
        "max_episode_length": 8,
        "constraints": {"agent_limits": {"power": 2.0}},
        "dynamics": {"kind": "sessions", "sessions": own},
        "contention": 0.0,
        "backlog_limit": None,
        "max_multiple": None,
        "holding_cost": 0.0,
        "loss_cost": 20.0,
        **settings,
    }


def session(station: str, arrival: int, departure: int, amount: float, announced: int | None = None) -> str:
    """Return the CSV row of a session, with times in whole hours."""
    announcement = "" if announced is None else f"{DAY}{announced:02d}:00Z"
    return f"{station},{DAY}{arrival:02d}:00Z,{DAY}{departure:02d}:00Z,{amount},{announcement}"


def run_episodes(env: VectorEnvironment, policy: Heuristic) -> np.ndarray:
    """Return the amounts served (T, B, N) in the first episodes after seeding."""
    env.reset(0)
    policy.begin(env)
    served = []
    while True:
        requests = policy.requests(env)
        assert env.constraints.groups.load(requests) == pytest.approx(
            np.minimum(env.constraints.groups.load(requests), env.state.capacity)
        )
        result = env.step_requests(requests)
        served.append(result.info["served"][..., 0])
        if result.done.all():
            return np.stack(served)


def served_by(policy: Heuristic, config: dict[str, Any]) -> list[list[float]]:
    """Return the amount served per slot and station (T, N) in one episode."""
    return run_episodes(VectorEnvironment(config, autoreset=False), policy)[:, 0].round(9).tolist()


# Worked examples


@pytest.fixture
def crowded(tmp_path: Path) -> dict[str, Any]:
    """Return a problem on which the heuristics differ: a leaves last, b first, and c has the least slack."""
    rows = [
        session("a", 0, 6, 4.0, announced=3),
        session("b", 1, 3, 1.0, announced=5),
        session("c", 1, 4, 5.0, announced=4),
    ]
    return problem(tmp_path, rows)


# In the first hour, a gets 2 of the 3 kW and then still needs 2 kWh. Each case lists the next three hours.
@pytest.mark.parametrize(
    ("policy", "expected"),
    [
        (FirstCome(), [[2, 1 / 3, 2 / 3], [0, 2 / 3, 2], [0, 0, 2]]),
        (EqualShare(), [[1, 1, 1], [1, 0, 2], [0, 0, 2]]),
        # Announced: a in 2, c in 3, b in 4 hours.
        (EarliestDeadline(), [[2, 0, 1], [0, 1, 2], [0, 0, 2]]),
        # Slack by the announced departures: c 0.5, a 1, b 3.5; then a 0.5, c 0.5, b 2.5.
        (LeastLaxity(), [[1, 0, 2], [1, 0, 2], [0, 0, 1]]),
    ],
)
def test_heuristics_produce_the_expected_schedules(
    crowded: dict[str, Any], policy: Heuristic, expected: list[list[float]]
) -> None:
    served = served_by(policy, crowded)
    assert served[0] == [2, 0, 0]
    assert served[1:4] == [pytest.approx(row) for row in expected]


def test_charging_sessions_with_equal_priority_get_equal_power(tmp_path: Path) -> None:
    config = problem(tmp_path, [session(name, 0, 2, 2.0, announced=2) for name in "ab"])
    assert served_by(EarliestDeadline(), config)[:2] == [[1.5, 1.5], [0.5, 0.5]]


def test_sessions_without_an_announced_departure_are_most_urgent(tmp_path: Path) -> None:
    config = problem(tmp_path, [session("a", 0, 4, 4.0, announced=3), session("b", 0, 4, 4.0)])
    assert served_by(LeastLaxity(), config)[0] == [1, 2]
    assert served_by(EarliestDeadline(), config)[0] == [1, 2]


def test_each_capacity_group_is_scheduled_independently(tmp_path: Path) -> None:
    rows = [session(name, 0, 2, 2.0, announced=1 + k % 2) for k, name in enumerate("abcd")]
    limits = {"num_groups": 2, "agent_limits": {"power": 2.0}}
    config = problem(tmp_path, rows, constraints=limits, resource_limits={"power": 4.0})
    assert served_by(EarliestDeadline(), config)[:2] == [[2, 0, 2, 0], [0, 2, 0, 2]]


@pytest.fixture
def tree(tmp_path: Path) -> dict[str, Any]:
    """Return a problem with nested limits: 3 kW in total, and 2 kW for the panel of stations a and b."""
    rows = [
        session("a", 0, 2, 2.0, announced=2),
        session("b", 0, 3, 2.0, announced=3),
        session("c", 0, 3, 5.0, announced=3),
    ]
    panel = {"name": "panel", "agents": [0, 1], "limits": {"power": 2.0}}
    return problem(tmp_path, rows, constraints={"agent_limits": {"power": 2.0}, "groups": [panel]})


@pytest.mark.parametrize(
    ("policy", "expected"),
    [
        (EqualShare(), [[1, 1, 1], [1, 1, 1], [0, 0, 2]]),
        # a fills the panel. b and c announced the same departure, so they split the last kW equally, but
        # the panel blocks b's half.
        (EarliestDeadline(), [[2, 0, 0.5], [0, 1.5, 1.5], [0, 0.5, 2]]),
        # Slack: c 0.5, a 1, b 2; then a and c 0.5, b 1; then b 0, c 0.5.
        (LeastLaxity(), [[1, 0, 2], [1, 0, 2], [0, 2, 1]]),
    ],
)
def test_heuristics_respect_nested_capacity_limits(
    tree: dict[str, Any], policy: Heuristic, expected: list[list[float]]
) -> None:
    assert served_by(policy, tree)[:3] == [pytest.approx(row) for row in expected]


def test_rolling_plan_uses_the_full_capacity_under_nested_limits(tree: dict[str, Any]) -> None:
    served = np.array(served_by(RollingPlan(stay=1.0), tree))
    assert served.sum(axis=0) == pytest.approx([2.0, 2.0, 5.0])  # the full capacity for three hours
    assert served[:, :2].sum(axis=1).max() <= 2.0 + 1e-9
    optimum = solve_oracle(record_episodes(tree, 1, 0)).efficiency[0]
    assert optimum == pytest.approx(9.0 / VectorEnvironment(tree).constraints.unit[0])


# Plans


DIP = [3.0, 2.0, 4.0, 1.0, 5.0, 5.0, 5.0, 5.0]


def test_rolling_plan_waits_for_a_lower_forecast_price(tmp_path: Path) -> None:
    config = problem(tmp_path, [session("a", 0, 5, 2.0, announced=5)], DIP)
    # At 0 the next hour is forecast to be cheaper, and all later ones the same; at 1 no cheaper hour is
    # forecast.
    assert served_by(RollingPlan(stay=1.0), config)[:3] == [[0], [2], [0]]


def test_rolling_plan_accounts_for_the_risk_of_early_departure(tmp_path: Path) -> None:
    config = problem(tmp_path, [session("a", 0, 1, 2.0, announced=5)], DIP)
    assert (
        sum(map(sum, served_by(RollingPlan(stay=1.0), config))) == 0.0
    )  # it waited for a cheaper hour, and a left
    # Waiting saves 1 on the price, but loses 21 minus the price with probability 1 - stay.
    assert served_by(RollingPlan(stay=0.9), config)[0] == [2]
    assert served_by(RollingPlan(stay=0.99), config)[0] == [0]
    assert served_by(RollingPlan(), config)[0] == [2]  # 0.994 per 5 minutes is 0.93 per hour


# The price falls from 3 to 2, so a plan waits if stay * (value - 2) > value - 3.
@pytest.mark.slow
@pytest.mark.parametrize("planner", [OwnPlan, RollingPlan])
@pytest.mark.parametrize(
    ("plan", "settings", "waits"),
    [
        ({"stay": 0.9, "worth": 11.0}, {}, True),
        ({"stay": 0.9, "worth": 13.0}, {}, False),
        (None, {}, True),  # with a stay of 0.93, up to a value of 16.4
        (None, {"weights": [2.0]}, False),
        (None, {"holding_cost": 1.0}, False),
    ],
)
def test_planners_use_the_values_of_the_agents_plans_or_else_of_the_reward(
    tmp_path: Path, planner: type[Heuristic], plan: Any, settings: dict[str, Any], waits: bool
) -> None:
    config = problem(tmp_path, [session("a", 0, 5, 2.0, announced=5)], DIP, loss_cost=9.0, **settings)
    config["dynamics"]["sessions"]["plan"] = plan
    assert served_by(planner(), config)[0] == [0 if waits else 2]


def test_rolling_plan_charges_at_once_when_the_departure_time_is_past_or_unknown(
    tmp_path: Path,
) -> None:
    rows = [session("a", 0, 5, 2.0, announced=0), session("b", 0, 5, 1.0)]
    assert served_by(RollingPlan(), problem(tmp_path, rows, DIP))[0] == [2, 1]


@pytest.mark.slow
@pytest.mark.parametrize("stay", [1.0, 0.98, 0.9, 0.8])
def test_per_station_plan_matches_the_central_plan_for_a_single_station(tmp_path: Path, stay: float) -> None:
    rows = [session("a", 0, 3, 3.0, announced=4), session("a", 3, 8, 5.0, announced=8)]
    config = problem(tmp_path, rows, list(np.random.default_rng(4).uniform(0.0, 5.0, 8)))
    own = served_by(OwnPlan(stay=stay), config)
    assert np.array(own) == pytest.approx(np.array(served_by(RollingPlan(stay=stay), config)))
    assert stay < 0.95 or own != served_by(LeastLaxity(), config)


def test_per_station_plan_ignores_other_stations(tmp_path: Path) -> None:
    rows = [session(name, 0, 2, 2.0, announced=2) for name in "ab"]
    env = VectorEnvironment(problem(tmp_path, rows, [3.0, *[1.0] * 7]), autoreset=False)
    env.reset(0)
    policy = OwnPlan(stay=0.994)
    policy.begin(env)
    requested = []
    for _ in range(2):
        requested.append(policy.requests(env)[0, :, 0].tolist())
        env.step_requests(np.array([[[requested[-1][0]], [requested[-1][1]]]]))
    assert requested == [[0, 0], [2, 2]]  # of 3 kW
    assert not OwnPlan.central


@pytest.mark.parametrize("groups", [1, 2])
def test_rolling_plan_is_optimal_with_full_information(tmp_path: Path, groups: int) -> None:
    rng = np.random.default_rng(6)
    stays = rng.integers(1, 8, 5).tolist()
    rows = [session(name, 0, h, 2.0 * h, announced=h) for name, h in zip("abcde", stays, strict=True)]
    config = problem(tmp_path, rows, weights=[1.0, 2.0, 1.0, 2.0, 1.0])
    config["constraints"]["num_groups"] = groups
    env = VectorEnvironment(config, autoreset=False)
    env.reset(0)
    policy = RollingPlan(stay=1.0)
    while not (result := env.step_requests(policy.requests(env))).done.all():
        pass
    optimum = solve_oracle(record_episodes(config, 1, 0)).efficiency[0]
    assert result.episodes[0]["efficiency"] == pytest.approx(optimum)


# Applicability


@pytest.mark.parametrize("policy", [kind() for kind in SESSION_HEURISTICS], ids=lambda policy: policy.name)
def test_charging_heuristics_reject_other_dynamics(policy: Heuristic) -> None:
    env = VectorEnvironment({"num_agents": 2, "num_resources": 1, "resource_limits": {"power": 3.0}})
    env.reset()
    with pytest.raises(ConfigurationError, match=rf"{policy.name}: does not support .* 'synthetic'"):
        policy.begin(env)
        policy.requests(env)


def test_only_applicable_heuristics_are_listed(tmp_path: Path) -> None:
    config = problem(tmp_path, [session("a", 0, 1, 1.0)])
    names = list(heuristics_of(validated({"environment": config}).environment))
    general = [name for name in HEURISTICS if name != "market_planner"]  # which needs a daily cycle
    assert names[: len(general)] == general
    assert set(names[len(general) :]) == {kind.name for kind in SESSION_HEURISTICS}
    two = config | {"num_resources": 2, "resource_limits": {"power": 3.0, "cooling": 1.0}}
    kept = heuristics_of(validated({"environment": two}).environment)
    assert "least_laxity" in kept
    assert "rolling_plan" not in kept
    assert list(heuristics_of(validated({}).environment)) == list(HEURISTICS)


@pytest.mark.slow
def test_energy_delivered_on_caltech_data_matches_an_independent_computation(tmp_path: Path) -> None:
    """Energy delivered at Caltech's stations matches an independent computation with true departures."""
    data = Path(camac_dra.environment.__file__).parent / "data" / "ev_acn" / "sessions_2019.csv.gz"
    known = pd.read_csv(data)
    known["estimated_departure"] = pd.to_datetime(known["departure"]).dt.floor("5min")  # in whole slots
    known.to_csv(tmp_path / "known.csv", index=False)
    sessions = {
        "sessions": str(tmp_path / "known.csv"),
        "start": "2019-07-01",
        "end": "2019-07-31",
        "order": "sequential",
    }
    config = {
        "num_agents": 52,
        "num_resources": 1,
        "resource_limits": {"power": 20.0},
        "max_episode_length": 288,
        "constraints": {"agent_limits": {"power": 6.656}},
        "dynamics": {"kind": "sessions", "sessions": sessions},
        "contention": 0.0,
        "backlog_limit": None,
        "max_multiple": None,
        "credit": "individual",
    }
    env = VectorEnvironment(config, num_envs=31, autoreset=False)
    assert len(env.dynamics.table.episode) == 820
    for policy, share, tolerance in (
        (FirstCome(), 0.9287, 5e-5),
        (EqualShare(), 0.9269, 5e-5),
        (EarliestDeadline(), 0.9927, 5e-4),
        (LeastLaxity(), 1.0, 1e-3),
    ):
        kwh = run_episodes(env, policy).sum() / 12.0
        assert kwh / 5942.98 == pytest.approx(share, abs=tolerance)  # fraction of the deliverable maximum
