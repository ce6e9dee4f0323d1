"""`schedule_orders`: feasible plans that repeat, and that no rule or search from a rule beats."""

import re
import sys
from dataclasses import replace
from datetime import date, datetime

import numpy as np
import pandas as pd
import pytest

from camac_dra.apps.planning.progress import StageProgress
from camac_dra.apps.shop.scheduling import planner, schedule_orders
from camac_dra.apps.shop.scheduling.checkpoint import agents_of, load_agents
from camac_dra.apps.shop.scheduling.passes import Agents, agent_passes
from camac_dra.apps.shop.scheduling.search import cost, improved
from camac_dra.environment.dynamics_api import dynamics_class
from camac_dra.environment.scenarios.job_shop.order_book.random_shops import random_order_book
from camac_dra.models.policy_loading import load_policy, load_policy_for
from camac_dra.training.evaluation.episodes import evaluate
from camac_dra.utils.errors import CapabilityError, CheckpointError, ConfigurationError, TraceError
from camac_dra.utils.shop import Schedule
from experiments.benchmarks._schedule_checker import checked_plan
from tests.apps.shop.states import mid_shift
from tests.conftest import ROOT
from tests.environment.scenarios.job_shop import test_dynamics as job_shop
from tests.environment.scenarios.job_shop import test_order_book as order_book

SHIPPED = "builtin:order_book"
STORED = ROOT / "tests" / "released" / "stored-3e17c3c1" / "runs"
JOB_SHOP = STORED / "job_shop"
QUICK = 0.05


def check(orders, plan, folder, **calendar):
    orders.to_csv(folder / "orders.csv", index=False)
    plan.write(folder / "plan.csv")
    return checked_plan(folder / "orders.csv", folder / "plan.csv", **calendar)


def one_machine_each(orders):
    return orders[orders["order"].isna() | ~orders.duplicated(["order", "step"])]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize(
    ("checkpoint", "state"),
    [
        (SHIPPED, mid_shift),
        (SHIPPED, lambda seed: mid_shift(seed, due=False)),
        (SHIPPED, lambda seed: mid_shift(seed, plain=True)),
        (JOB_SHOP, lambda seed: mid_shift(seed, plain=True)),
        (JOB_SHOP, lambda seed: one_machine_each(mid_shift(seed))),
    ],
)
def test_plans_of_random_states_are_feasible_and_beat_the_rules(checkpoint, state, seed, tmp_path):
    orders = state(seed)
    plan = schedule_orders(orders, checkpoint=checkpoint, effort=QUICK)
    objective = check(orders, plan, tmp_path)["tardiness" if "due" in orders else "makespan"]
    assert objective == pytest.approx(cost(plan.schedule)[0])
    assert cost(plan.schedule) <= cost(plan.from_rule) <= min(map(cost, plan.rules.values()))
    assert cost(plan.schedule) <= cost(plan.from_agents)
    assert ("only routes and times" in plan.summary()[-1]) == (checkpoint == JOB_SHOP and "due" in orders)


@pytest.mark.slow
@pytest.mark.parametrize("now", ["2024-03-29T19:00", "2024-10-25T19:00", "2024-03-29T03:00"])
def test_nothing_runs_outside_working_hours_across_a_clock_change(now, tmp_path):
    orders = mid_shift(1)
    for column in ("release", "due", "unavailable_until"):
        dates = pd.Timestamp(now) + pd.to_timedelta(orders[column].astype(float), "h")
        orders[column] = dates.dt.strftime("%Y-%m-%d %H:%M")
    days, night = [("06:00", "22:00")], [("22:00", "06:00")]
    shared = {"now": now, "holidays": ["2024-04-01"]}
    hours = "Mon-Fri 06:00-22:00, Sat 22:00-06:00"
    plan = schedule_orders(
        orders, effort=QUICK, time_unit="h", hours=hours, time_zone="Europe/Berlin", **shared
    )
    week = dict.fromkeys(range(5), days) | {5: night}
    metrics = check(orders, plan, tmp_path, unit=3600.0, hours=week, zone="Europe/Berlin", **shared)
    assert metrics["tardiness"] == pytest.approx(plan.schedule.weighted_tardiness, abs=0.01)
    assert len({each.utcoffset() for each in [*plan.table()["start"], *plan.table()["end"]]}) == 2


def test_a_plan_computed_by_hand():
    """The mill is set up for brass, so b goes first and pauses over the weekend and the holiday."""
    orders = pd.DataFrame(
        {
            "order": ["a", "a", "b", None],
            "machine": ["saw", "mill", "mill", "mill"],
            "hours": [1, 2, 3, None],
            "setup": [5, 1, 4, None],
            "family": ["steel", "steel", "brass", "brass"],
            "due": [pd.Timestamp("2024-03-05 09:00"), None, pd.Timestamp("2024-03-05 07:00"), None],
            "running": [True, False, False, None],
        }
    )
    calendar = {"hours": "Mon-Fri 06:00-22:00", "holidays": date(2024, 3, 4)}
    plan = schedule_orders(orders, effort=QUICK, now=datetime(2024, 3, 1, 20), **calendar)
    assert plan.table().astype(str).to_numpy().tolist() == [
        ["a", "1", "saw", "2024-03-01 20:00:00", "2024-03-01 21:00:00"],
        ["a", "2", "mill", "2024-03-05 07:00:00", "2024-03-05 10:00:00"],
        ["b", "1", "mill", "2024-03-01 20:00:00", "2024-03-05 07:00:00"],
    ]
    assert plan.late_orders == {"a": 1.0}
    assert plan.lateness() == "1 of 2 orders will be late: a by 1 h. Delays count working time only."


def test_a_last_step_without_time_ends_with_the_shift_in_the_zone_of_now():
    orders = pd.DataFrame({"order": "a", "machine": ["saw", "check", "pack"], "hours": [26, 0, 0]})
    now = pd.Timestamp("2024-03-29T12:00", tz="Europe/Berlin")
    plan = schedule_orders(orders, effort=0, now=now, hours="Mon-Fri 06:00-22:00", columns={"time": "hours"})
    assert set(plan.table()["end"].astype(str)) == {"2024-04-01 22:00:00+02:00"}
    assert "2 Apr 2024" not in plan.page()


@pytest.mark.parametrize(
    "calendar",
    [{}, {"hours": "Mon-Fri 06:00-14:00", "holidays": "2025-03-05"}, {"hours": "Mon-Fri 22:00-06:00"}],
)
def test_the_page_shows_the_tables_own_due_dates(calendar):
    shown = {
        "2025-03-03": "Mon 3 Mar 2025",
        "2025-03-05": "Wed 5 Mar 2025",
        "2025-03-08": "Sat 8 Mar 2025",
        "2025-03-09": "Sun 9 Mar 2025",
        "2025-03-30": "Sun 30 Mar 2025",  # the clocks go forward
        "2025-03-04 00:00": "Tue 4 Mar 2025, 00:00",
        "2025-03-04 05:00": "Tue 4 Mar 2025, 05:00",
        "2025-03-06T23:30Z": "Fri 7 Mar 2025, 00:30",
    }
    orders = pd.DataFrame({"order": range(len(shown)), "machine": "saw", "hours": 1, "due": list(shown)})
    other = orders.assign(instance="north", due=orders["due"].to_numpy()[::-1])
    for table, instance in ((orders, None), (pd.concat([other, orders.assign(instance="south")]), "south")):
        options = {"now": "2025-03-03T06:00", "time_zone": "Europe/Berlin", **calendar}
        page = schedule_orders(table, effort=0, instance=instance, **options).page()
        tooltips = re.findall(r'label="Order (\d+),[^"]*Order due: (.*)', page)
        assert [due for _, due in sorted(tooltips)] == list(shown.values())


def test_a_running_operations_time_is_for_all_pieces():
    orders = pd.DataFrame({"order": "a", "machine": ["saw", "mill"], "unit time": [7, 2], "qty": [10, None]})
    assert schedule_orders(orders.assign(running=[1, 0]), effort=0).table()["end"].tolist() == [7, 27]


def test_a_plan_does_not_replace_its_orders(tmp_path):
    mid_shift(0).to_csv(file := tmp_path / "orders.csv", index=False)
    with pytest.raises(ConfigurationError, match="is also an input file"):
        schedule_orders(file, effort=0).write(file)


def test_a_time_of_day_is_not_taken_for_a_duration():
    orders = pd.DataFrame({"order": ["a"], "machine": "saw", "hours": 1, "unavailable_until": "10:30"})
    with pytest.raises(TraceError, match="unavailable_until could be a time of day"):
        schedule_orders(orders, now=np.datetime64("2024-03-01T06:00"))


@pytest.mark.slow
def test_the_same_arguments_give_the_same_plan_and_effort_improves_it():
    orders = mid_shift(0, num_orders=25)
    first, again, idle = (schedule_orders(orders, effort=effort) for effort in (QUICK, QUICK, 0))
    pd.testing.assert_frame_equal(first.table(), again.table())
    assert cost(first.from_rule)[0] < cost(idle.from_rule)[0]
    assert cost(first.from_agents)[0] < cost(idle.from_agents)[0]


@pytest.mark.parametrize(("checkpoint", "scenario"), [(SHIPPED, order_book), (JOB_SHOP, job_shop)])
def test_a_pass_without_noise_is_that_of_evaluate_and_noise_varies_it(checkpoint, scenario, tmp_path):
    mid_shift(2, plain=scenario is job_shop, num_orders=12).to_csv(tmp_path / "orders.csv", index=False)
    problem = scenario.problem(tmp_path / "orders.csv").with_value("action_type", "priority")
    (expected,) = evaluate(load_policy_for(checkpoint, problem), problem, 1, 0).schedules
    noise, rng = np.array([5.0, 0.0]), np.random.default_rng(0)
    sampled, likeliest = agent_passes(expected.shop, load_agents(checkpoint), noise, rng)
    np.testing.assert_allclose(likeliest.spans, expected.spans)
    assert not np.allclose(sampled.spans, expected.spans)


@pytest.mark.slow
def test_a_stopped_machine_that_is_not_needed_leaves_the_search_unchanged():
    orders = mid_shift(0, due=False, num_orders=12)
    spare = orders[orders["running"].isna()].iloc[:1].assign(machine="laser", time=900)
    ends = [
        schedule_orders(
            pd.concat([orders, spare.assign(unavailable_until=stop)]), effort=0.2, columns={"step": "step"}
        ).schedule.makespan
        for stop in (0, 1000)
    ]
    assert ends[1] == pytest.approx(ends[0], rel=0.02)


def test_neither_flow_time_nor_a_heavy_order_makes_an_order_late():
    """Running the long order last would save about 200 of flow time, for a tardiness of 1."""
    rows = [("long", "saw", 200, 219, 1), ("heavy", "mill", 1, 999, 1e6)]
    rows += [(f"short {n}", "saw", 1, 999, 1) for n in range(20)]
    orders = pd.DataFrame(rows, columns=["order", "machine", "time", "due", "tardiness weight"])
    shop = schedule_orders(orders, effort=0).schedule.shop
    starts = np.array([20, 0, *range(20)], float)
    start = Schedule(shop, np.column_stack([starts, starts + shop.time]))
    assert (start.weighted_tardiness, improved(start, 0.2).weighted_tardiness) == (1, 0)


def test_a_runs_calendar_is_not_dropped_silently(monkeypatch):
    agents = replace(load_agents(SHIPPED), options={"hours": "Tue 06:00-07:00", "sizes": [9]})
    monkeypatch.setattr("camac_dra.apps.shop.scheduling.checkpoint.load_agents", lambda *_, **__: agents)
    orders = pd.DataFrame({"order": ["A"], "machine": ["saw"], "hours": [2]})
    with pytest.raises(TraceError, match="trained with --hours 'Tue 06:00-07:00'"):
        schedule_orders(orders, effort=0, now="2024-03-04")
    assert schedule_orders(orders, effort=0).schedule.makespan == 2  # without dates, hours change nothing
    assert schedule_orders(orders, effort=0, now="2024-03-04", hours="00:00-24:00").schedule.makespan == 2


@pytest.fixture
def subclass_run(monkeypatch):
    """Return a function that passes a run's agents off as trained on a subclass with these members."""

    def agents(checkpoint, **members):
        policy = load_policy(checkpoint)
        subclass = type("Mine", (dynamics_class(policy.config.environment),), members)
        monkeypatch.setattr(sys.modules[__name__], "Mine", subclass, raising=False)
        policy.config = policy.config.with_value("environment.dynamics.kind", f"{__name__}.Mine")
        return agents_of(policy, checkpoint)

    return agents


@pytest.mark.parametrize("checkpoint", [SHIPPED, JOB_SHOP])
def test_a_subclass_plans_like_its_base_and_no_override_is_ignored_silently(checkpoint, subclass_run):
    shop = schedule_orders(mid_shift(0, plain=True), effort=0).schedule.shop
    built_in = planner.make_plan(shop, load_agents(checkpoint), 0.0)
    extended = planner.make_plan(shop, subclass_run(checkpoint, figures=lambda self, world: {}), 0.0)
    np.testing.assert_array_equal(extended.from_agents.spans, built_in.from_agents.spans)
    assert extended.warnings == built_in.warnings
    own_rules = planner.make_plan(shop, subclass_run(checkpoint, heuristics=()), 0.0)
    assert "Mine overrides heuristics, which has no effect here" in " ".join(own_rules.warnings)
    for name in ("features", "offer", "list_bids", "tie_order", "award_machines", "settle"):
        with pytest.raises(CapabilityError, match=f"Mine overrides {name}, but"):
            subclass_run(checkpoint, **{name: lambda *_: None})


@pytest.mark.parametrize("checkpoint", [SHIPPED, JOB_SHOP])
def test_progress_grows_within_and_across_the_batches_of_passes(checkpoint, monkeypatch):
    shop = schedule_orders(mid_shift(0, plain=True, num_orders=12), effort=0).schedule.shop
    monkeypatch.setattr(planner, "_MAX_BATCH_CELLS", 1)
    agents, bar, percents = load_agents(checkpoint), StageProgress(2), []

    def scores(features):
        percents.append(int(bar.line(0).split()[1]))
        return agents.scores(features)

    planner.make_plan(shop, replace(agents, scores=scores), 2 / 64, bar=bar)
    assert percents == sorted(percents)
    assert len(set(percents)) > 10
    assert 25 < percents[-1] <= 50
    assert "50 %  0 s  The search" in bar.line(0)


def test_tabu_search_improves_a_plain_shop_to_its_optimum():
    """By Johnson's rule, the two machines need 24."""
    times = {"a": (3, 6), "b": (5, 2), "c": (1, 2), "d": (6, 6), "e": (7, 5)}
    rows = [(order, *pair) for order, own in times.items() for pair in zip(("saw", "mill"), own, strict=True)]
    plan = schedule_orders(pd.DataFrame(rows, columns=["order", "machine", "time"]), effort=0)
    assert plan.rules["mwkr"].makespan > 24
    assert improved(plan.rules["mwkr"], QUICK).makespan == 24


@pytest.mark.parametrize(
    ("effort", "cells", "batches"), [(0, 1e6, [1]), (1.5, 1e6, [48, 48]), (0.1, 1, [1] * 7)]
)
def test_effort_sets_the_passes_and_memory_bounds_a_batch(effort, cells, batches, monkeypatch):
    sizes = []
    monkeypatch.setattr(planner, "_MAX_BATCH_CELLS", cells)
    monkeypatch.setattr(
        planner, "agent_passes", lambda *given: sizes.append(len(given[2])) or agent_passes(*given)
    )
    shop = random_order_book("shop", 8, np.random.default_rng(0), due_dates=True)
    passes = list(planner.best_passes(shop, Agents(lambda rows: rows[:, 0], plain=False), effort, 0))
    assert sizes == batches
    assert len(passes) == len(batches)


@pytest.mark.parametrize(
    ("options", "error", "message"),
    [
        ({"effort": -1}, ConfigurationError, "--effort: must be a number from 0 to 1,000, got -1"),
        ({"effort": float("nan")}, ConfigurationError, "--effort: .* got nan"),
        ({"instance": None}, ConfigurationError, "--instance: is missing.* 2 instances: .*north"),
        ({"instance": "nort"}, ConfigurationError, "--instance.*north"),
        ({"checkpoint": JOB_SHOP}, CapabilityError, "cannot choose between machines"),
        (
            {"checkpoint": STORED / "multi_agent_env"},
            CheckpointError,
            "holds no agents that bid for machines",
        ),
    ],
)
def test_bad_arguments_are_named(options, error, message):
    orders = pd.concat([mid_shift(0).assign(instance=name) for name in ("north", "south")])
    with pytest.raises(error, match=message):
        schedule_orders(orders, **{"instance": "north", **options})
