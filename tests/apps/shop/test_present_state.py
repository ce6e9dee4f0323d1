"""Every policy of both simulators keeps running work in place, and waits for stopped machines."""

import pandas as pd
import pytest

from camac_dra.environment.scenarios.job_shop.dynamics import JobShop
from camac_dra.environment.scenarios.job_shop.order_book.dynamics import OrderBook
from camac_dra.models.heuristics.rules import RandomRequests
from camac_dra.training.evaluation.allocation.schedules import gantt_chart, write_schedules
from camac_dra.training.evaluation.episodes import evaluate
from experiments.benchmarks._schedule_checker import checked_metrics
from tests.apps.shop.states import mid_shift
from tests.environment.scenarios.job_shop import test_dynamics as job_shop
from tests.environment.scenarios.job_shop import test_order_book as order_book


def checked(orders, scenario, count, sigma=0.0):
    """Return the checked metrics of all baselines, after comparing their makespans with the reported ones."""
    if scenario is JobShop:
        problem = job_shop.problem(orders, sigma=sigma, tabu_moves=200, replanning_moves=5)
    else:
        problem = order_book.problem(orders, sigma=sigma, search_moves=5)
    policies = [each() for each in (RandomRequests, *scenario.heuristics) if each.lacks(problem) is None]
    results = {policy.name: evaluate(policy, problem, count, 0) for policy in policies}
    schedules = {name: result.schedules for name, result in results.items()}
    written = orders.with_name("schedule.csv")
    write_schedules(written, schedules, gantt_chart({"random": schedules["random"][0]}))
    metrics = checked_metrics(orders, written, exact=not sigma)
    for name, result in results.items():
        makespans = [shop["makespan"] for shop in metrics[name].values()]
        assert result.means()["makespan"] == pytest.approx(sum(makespans) / count)
    return metrics


@pytest.mark.slow
@pytest.mark.parametrize("sigma", [0.0, 0.4])
@pytest.mark.parametrize("scenario", [JobShop, OrderBook])
def test_random_states_pass_the_independent_checker(scenario, sigma, tmp_path):
    states = [mid_shift(seed, plain=scenario is JobShop).assign(instance=f"s{seed}") for seed in range(12)]
    pd.concat(states).to_csv(tmp_path / "orders.csv", index=False)
    assert all(len(shops) == 12 for shops in checked(tmp_path / "orders.csv", scenario, 12, sigma).values())


@pytest.mark.slow
@pytest.mark.parametrize("scenario", [JobShop, OrderBook])
@pytest.mark.parametrize(
    ("rows", "makespan"),
    [
        ("a,saw,5,yes, b,mill,3,yes,", 5),  # nothing is left to decide
        ("a,saw,5,yes,10 b,saw,1,,", 16),  # the running operation resumes
        ("a,saw,1,,4 a,mill,1,,7 a,drill,1,,20", 21),  # more events than operations
        ("a,saw,0,yes, a,mill,0,,", 0),
        ("a,saw,9,yes, a,mill,1,, b,saw,1,,", 10),
    ],
)
def test_states_computed_by_hand(scenario, rows, makespan, tmp_path):
    orders = tmp_path / "orders.csv"
    orders.write_text("\n".join(["order,machine,time,running,unavailable_until", *rows.split()]))
    assert {shops["orders"]["makespan"] for shops in checked(orders, scenario, 1).values()} == {makespan}


def test_an_unneeded_machine_does_not_prolong_the_makespan(tmp_path):
    orders = tmp_path / "orders.csv"
    orders.write_text("order,step,machine,time,unavailable_until\na,1,saw,2,\na,1,laser,2,500\n")
    assert checked(orders, OrderBook, 1)["mwkr"]["orders"]["makespan"] == 2
