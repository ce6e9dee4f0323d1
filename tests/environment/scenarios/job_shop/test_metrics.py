"""A shop's utilisation, waiting and conflicts."""

import numpy as np
import pytest

from camac_dra.config.config_loader import build_config
from camac_dra.environment.scenarios.dispatching import ShortestTime
from camac_dra.environment.scenarios.job_shop.dynamics import JobShop
from camac_dra.models.heuristics.rules import RandomRequests
from camac_dra.training.evaluation.episodes import evaluate
from tests.environment.scenarios.job_shop.test_dynamics import awkward_orders, problem, started

NAMES = ("utilisation", "waited", "conflict_rate")
# By shortest time: b saws from 0 to 2 and mills until 8. a saws from 2 to 5, and mills from 8 to 9.
SMALL = ["small,a,saw,3", "small,a,mill,1", "small,b,saw,2", "small,b,mill,6"]
LARGE = [f"large,{order},m{machine},{1 + order}" for order in range(4) for machine in range(5)]


def write(path, rows):
    path.write_text("\n".join(["instance,order,machine,time", *rows]))
    return path


def recomputed(schedule):
    shop = schedule.shop
    ready = dict(enumerate(np.zeros(len(shop.orders)) if shop.release is None else shop.release))
    waits = []
    for order, (start, end) in zip(shop.order[schedule.option], schedule.spans, strict=True):
        waits.append(start - ready[order])
        ready[order] = end
    machine_time = len(shop.machines) * (schedule.makespan - shop.opening)
    return [np.diff(schedule.spans).sum() / machine_time, np.mean(waits), np.mean(np.array(waits) > 1e-6)]


def assert_match_the_schedules(result):
    found = np.column_stack([result.episodes[name] for name in NAMES])
    np.testing.assert_allclose(found, list(map(recomputed, result.schedules)), atol=1e-9)
    assert (found > 0.0).any(axis=0).all()


def test_a_small_shop_has_the_metrics_computed_by_hand(tmp_path):
    means = evaluate(ShortestTime(), problem(write(tmp_path / "shop.csv", SMALL)), 1, 0).means()
    assert [means[name] for name in NAMES] == pytest.approx([12 / 18, (2 + 3) / 4, 2 / 4])


def test_a_subclass_is_rewarded_for_its_own_gap_and_keeps_the_true_metrics(tmp_path, monkeypatch):
    monkeypatch.setattr(JobShop, "figures", lambda self, world: {"gap": np.full_like(world["clock"], 0.25)})
    means = evaluate(ShortestTime(), problem(write(tmp_path / "shop.csv", SMALL)), 1, 0).means()
    assert (means["lost_share"], means["utilisation"]) == pytest.approx((0.25, 12 / 18))


def test_a_larger_shop_in_the_batch_changes_nothing(tmp_path):
    env = started(write(tmp_path / "shops.csv", SMALL + LARGE))
    assert (env.num_agents, env.num_resources) == (4, 5)
    rule = ShortestTime()
    while not (episodes := env.step_requests(rule.requests(env)).episodes):
        assert 0.0 < env.measures()[0]["utilisation"] <= 1.0
    assert [episodes[0][name] for name in NAMES] == pytest.approx([12 / 18, (2 + 3) / 4, 2 / 4])


@pytest.mark.parametrize("sigma", [0.0, 0.4])
def test_the_job_shops_metrics_match_its_schedules(tmp_path, sigma):
    shops = problem(awkward_orders(tmp_path / "orders.csv", 0), sigma=sigma)
    assert_match_the_schedules(evaluate(RandomRequests(), shops, 4, 0))


@pytest.mark.parametrize("sigma", [0.0, 0.4])
def test_the_order_books_metrics_match_its_schedules(sigma):
    books = build_config("order_book").environment
    books = books.with_value("dynamics.options", {"sizes": [60], "sigma": sigma})
    result = evaluate(RandomRequests(), books, 8, 0)
    assert any(schedule.setups.any() for schedule in result.schedules)
    assert_match_the_schedules(result)
