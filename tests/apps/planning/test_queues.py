"""The queue simulator and the capacity search, checked against the reference simulator in `by_age`."""

from dataclasses import replace

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from camac_dra.apps.planning import capacity, learning, queues
from camac_dra.apps.planning.capacity import ServiceLevel, required_capacity
from camac_dra.apps.planning.inputs import EXAMPLES, read_case
from camac_dra.apps.planning.queues import QueueOutcome, Work, share_in_time, simulate_queues
from camac_dra.apps.planning.rules import FIXED_QUOTAS, SHARING_RULES
from tests.apps.planning.by_age import in_time

SIMPLE = [name for name in SHARING_RULES if name != "learned"]


def work_of(seed: int, steps: int = 60, agents: int = 5) -> Work:
    """Return a random workload for three teams, with varied deadlines and values."""
    rng = np.random.default_rng(seed)
    amounts = rng.lognormal(1.0, 1.0, (steps, agents)) * (rng.random((steps, agents)) < 0.7)
    team = np.append(np.arange(3), rng.integers(3, size=agents - 3))
    quotas = rng.uniform(2.0, 8.0, 3)
    return Work(amounts, rng.integers(1, 7, agents), rng.integers(1, 3, agents) * 1.0, team, quotas, 20)


def sparse_work(seed: int) -> Work:
    """Return a workload of a few large integer arrivals, some simultaneous, with long deadlines."""
    rng = np.random.default_rng(seed)
    arrives = (rng.random((300, 1)) < 0.05) & (rng.random((300, 5)) < 0.4)
    amounts = rng.integers(1, 60, (300, 5)) * arrives * 1.0
    return replace(work_of(seed), amounts=amounts, patience=rng.choice([1, 25, 90], 5), steps_in_week=70)


def assert_same(outcome: QueueOutcome, other: QueueOutcome) -> None:
    for name, values in vars(outcome).items():
        np.testing.assert_allclose(values, getattr(other, name), rtol=1e-9, atol=1e-8, err_msg=name)


@pytest.mark.slow
@pytest.mark.parametrize("rule", SIMPLE)
def test_simulating_several_steps_at_once_matches_single_stepping(rule: str) -> None:
    for seed in range(20):
        work = sparse_work(seed)
        sharing_rule = SHARING_RULES[rule].rule(work)
        capacities = np.array([0.0, 0.3 * work.mean_demand, work.mean_demand, 2.0, 5.0, 40.0])
        outcome = simulate_queues(work, sharing_rule, capacities)
        assert_same(
            outcome, simulate_queues(work, sharing_rule, capacities, history=[])
        )  # recording simulates every step
        assert outcome.total_in_time[3] == pytest.approx(in_time(work, rule, 2.0), abs=1e-9)


@pytest.mark.parametrize("rule", SHARING_RULES)
def test_merging_equivalent_agents_preserves_the_fraction_of_work_served_on_time(rule: str) -> None:
    for seed in range(5):
        work = work_of(seed, steps=150, agents=20)
        work = replace(work, patience=np.where(work.patience > 2, 30, 2))
        sharing_rule = SHARING_RULES[rule].rule(work)
        capacities = work.mean_demand * np.array([0.5, 0.9, 1.2])
        expected = simulate_queues(work, sharing_rule, capacities).total_in_time
        np.testing.assert_allclose(share_in_time(work, sharing_rule, capacities), expected, atol=1e-12)


def test_compiled_loop_resumes_correctly_between_calls() -> None:
    """With this many agents, one call of the loop simulates only some of the steps."""
    work = work_of(0, steps=400)
    repeats = 1_000
    many = replace(
        work,
        amounts=np.tile(work.amounts, repeats),
        patience=np.tile(work.patience, repeats),
        worth=np.tile(work.worth, repeats),
        team=np.tile(work.team, repeats),
    )
    few = simulate_queues(work, SHARING_RULES["least_slack"].rule(work), np.array([work.mean_demand]))
    outcome = simulate_queues(many, SHARING_RULES["least_slack"].rule(many), np.array([many.mean_demand]))
    np.testing.assert_allclose(outcome.waits / repeats, few.waits, atol=1e-6)
    np.testing.assert_allclose(outcome.overdue / repeats, few.overdue, atol=1e-6)


def test_threaded_and_serial_simulations_give_the_same_results(monkeypatch: pytest.MonkeyPatch) -> None:
    work = work_of(0)
    rule = SHARING_RULES["quotas_lent"].rule(work)
    capacities = work.mean_demand * np.linspace(0.5, 1.5, 9)
    serial = simulate_queues(work, rule, capacities)
    monkeypatch.setattr(queues, "_MIN_THREADED_SIZE", 0)
    assert_same(simulate_queues(work, rule, capacities), serial)


@pytest.mark.slow
@pytest.mark.parametrize("rule", SIMPLE)
def test_bisection_finds_the_same_capacity_as_a_linear_scan(
    rule: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    cases = [(work, SHARING_RULES[rule].rule(work)) for work in map(work_of, range(4))]
    standard = ServiceLevel(0.95, np.array(0.5))
    bisected = [required_capacity(*case, standard) for case in cases]
    first = capacity._index_after_last_failure
    monkeypatch.setattr(
        capacity, "_index_after_last_failure", lambda grid, passes, _: first(grid, passes, False)
    )
    assert [required_capacity(*case, standard) for case in cases] == bisected


def test_capacity_search_returns_a_capacity_above_every_one_that_fails() -> None:
    assert not SHARING_RULES["learned"].rule(work_of(0)).static
    assert (
        capacity._index_after_last_failure(
            np.arange(8.0), lambda units: units not in (0.0, 6.0), monotone=False
        )
        == 7
    )


@pytest.mark.slow
@pytest.mark.parametrize("share", [0.99, 1.0])
def test_required_capacity_is_exact_despite_floating_point_rounding(share: float) -> None:
    for amounts in np.random.default_rng(0).integers(1, 30, (20, 3)) / 10.0:
        work = Work(np.tile(amounts, (50, 1)), np.ones(3, int), np.ones(3), np.arange(3), amounts)
        for rule in SIMPLE:
            sharing_rule = SHARING_RULES[rule].rule(work)
            need = required_capacity(work, sharing_rule, ServiceLevel(share, np.array(np.inf)))
            assert need.needed == pytest.approx(share * amounts.sum(), rel=1e-12)
            assert not simulate_queues(work, sharing_rule, np.array([work.today])).waits.any()


def test_bids_learned_on_longer_time_steps_earn_almost_as_much_value(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    work = replace(work_of(0, steps=3_000), patience=np.array([1, 200, 200, 30, 30]))
    units = work.mean_demand * np.array([0.7, 0.9, 1.0])
    exact = SHARING_RULES["learned"].rule(work)
    monkeypatch.setattr(learning, "_MAX_GAINS", 0)
    coarse = SHARING_RULES["learned"].rule(work)
    assert (exact.hold, coarse.hold) == (1, 5)
    assert (
        simulate_queues(work, coarse, units).worth >= 0.99 * simulate_queues(work, exact, units).worth
    ).all()


@pytest.mark.parametrize("rule", SIMPLE)
def test_on_time_share_matches_the_reference_simulator(rule: str) -> None:
    for seed in range(5):
        work = work_of(seed)
        capacities = work.mean_demand * np.array([0.5, 0.9, 1.2, 2.0])
        shares = simulate_queues(work, SHARING_RULES[rule].rule(work), capacities).total_in_time
        expected = [in_time(work, rule, units) for units in capacities]
        np.testing.assert_allclose(shares, expected, atol=1e-9)


@pytest.mark.slow
@pytest.mark.parametrize("rule", SIMPLE)
def test_required_capacity_for_the_gpu_teams_example_is_accurate_to_one_per_cent(rule: str) -> None:
    work = read_case(EXAMPLES["gpu_teams"]).work["gpus"]
    needed = required_capacity(
        work, SHARING_RULES[rule].rule(work), ServiceLevel(0.99, np.array(np.inf))
    ).needed
    assert needed is not None
    assert in_time(work, rule, 0.99 * needed) < 0.99 <= in_time(work, rule, 1.01 * needed)


@pytest.mark.slow
@given(st.integers(0, 10_000), st.sampled_from(list(SHARING_RULES)), st.booleans())
def test_on_time_late_waiting_and_lost_fractions_of_work_sum_to_one(seed: int, rule: str, idle: bool) -> None:
    work = work_of(seed, steps=20)
    if idle:
        work.quotas[0] = 0.0
    capacities = work.mean_demand * np.array([0.1, 0.8, 3.0])
    shares = simulate_queues(work, SHARING_RULES[rule].rule(work), capacities).shares()
    np.testing.assert_allclose(sum(shares.values()), 1.0)
    assert all((share > -1e-12).all() for share in shares.values())
    used = (shares["served"] + shares["late"]) * work.amounts.sum()
    assert (used <= capacities * (20 + work.patience.max() - 1) + 1e-9).all()
    assert (shares["lost"] > 0.0).all() == (idle and rule == FIXED_QUOTAS)


def test_three_hour_example_matches_a_manual_calculation() -> None:
    """Two agents request 3 and 1 units from a capacity of 2; only the second can wait an hour."""
    amounts = np.array([[3.0, 1.0], [0.0, 0.0], [0.0, 0.0]])
    work = Work(amounts, np.array([1, 2]), np.ones(2), np.array([0, 1]), np.array([1.0, 1.0]))
    pool = simulate_queues(work, SHARING_RULES["least_slack"].rule(work), np.array([2.0]))
    assert pool.overdue[0, 0].tolist() == [1.0, 0.0]
    assert pool.waits[0, 0].tolist() == [1.0, 1.0]  # one unit is late by an hour, one waits for an hour
    history: list[tuple[np.ndarray, np.ndarray]] = []
    simulate_queues(work, SHARING_RULES["least_slack"].rule(work), np.array([2.0, 3.5, 4.0]), history)
    assert history[0][1].tolist() == [0, 1, 2]  # the cut hits urgent work, deferrable work, or no work
    fixed = simulate_queues(work, SHARING_RULES[FIXED_QUOTAS].rule(work), np.array([2.0]))
    assert fixed.overdue[0, 0].tolist() == [2.0, 0.0]
    assert fixed.waits[0, 0].tolist() == [3.0, 0.0]  # 2 after the first hour, 1 after the second


def test_recommended_capacity_covers_the_busiest_week_despite_long_deadlines() -> None:
    amounts = np.concatenate([np.full((20, 1), 2.0), np.full((20, 1), 6.0)])
    work = Work(amounts, np.array([100]), np.ones(1), np.zeros(1, int), np.array([6.0]), steps_in_week=20)
    rule = SHARING_RULES["least_slack"].rule(work)
    need = required_capacity(work, rule, ServiceLevel(1.0, np.full((2, 1), 1000.0)))
    assert need.needed == pytest.approx(160.0 / 139.0, rel=0.01)  # the table's 40 steps, and 99 more
    assert need.enough == pytest.approx(6.0)
