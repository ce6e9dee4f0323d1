"""The halves of a shop's history, and their variations."""

import numpy as np
import pytest

from camac_dra.environment.scenarios.job_shop.order_book.baselines import EarliestDueDate
from camac_dra.environment.scenarios.job_shop.order_book.settings import Settings
from camac_dra.utils.errors import TraceError
from tests.environment.scenarios.job_shop.test_order_book import awkward_book, problem, started


def history(folder, column, values):
    rows = (f"{order},saw,1,{value}" for order, value in enumerate(values))
    (folder / "history.csv").write_text("\n".join([f"order,machine,time,{column}", *rows]))
    return str(folder / "history.csv")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("column", "values", "earlier", "later"),
    [
        ("instance", ["may", "june", "july"], "01", "2"),
        ("instance,release", ["june,30", "may,0"], "1", "0"),
        ("release,due", ["9,1", "0,2", "5,3", "1,4"], "13", "02"),
        ("release", [0, 0, 0, 7], "012", "3"),
        ("release,due", ["0,8", "0,2", "0,", "0,4"], "13", "02"),
        ("release,due", ["0,1", "0,2", "0,3", "0,4", "0,5", "1,6"], "012", "345"),
    ],
)
def test_a_history_is_divided_by_instance_or_else_by_date(tmp_path, column, values, earlier, later):
    for half, expected in (("earlier", earlier), ("later", later)):
        shops = Settings(orders=history(tmp_path, column, values), half=half).read()
        assert "".join(order for shop in shops for order in shop.orders) == expected


@pytest.mark.parametrize(
    ("due", "release"), [([3, 4, 10, 11], 7), ([-500, 4, 10, 11], 10), ([-9, -8, -7, 5], 0)]
)
def test_a_later_half_without_releases_gets_the_lead_time_of_the_earlier_one(tmp_path, due, release):
    (later,) = Settings(orders=history(tmp_path, "due", due), half="later").read()
    assert (later.release.tolist(), later.due.tolist()) == ([release] * 2, due[2:])


@pytest.mark.parametrize(
    ("column", "values", "message"),
    [
        ("due", [5, 5], "cannot be divided.*use the command schedule"),
        ("release", [0] * 9 + [5], "cannot be divided.*20 % of the orders"),
        ("release,due", ["0,", "5,9"], "only its later half has due dates"),
        ("instance,due", ["may,3", "june,"], "only its earlier half has due dates"),
    ],
)
def test_a_history_without_two_comparable_halves_is_refused(tmp_path, column, values, message):
    with pytest.raises(TraceError, match=f"history.csv: {message}"):
        Settings(orders=history(tmp_path, column, values), half="earlier").read()


def test_training_plays_short_periods_of_the_whole_earlier_half(tmp_path):
    shops = started(history(tmp_path, "release", range(200)), 200, half="earlier", sizes=[20]).dynamics.shops
    assert {int(order) for shop in shops for order in shop.orders} == set(range(100))
    assert all(len(shop.orders) == 20 and np.ptp(shop.release) < 60 for shop in shops)


def test_a_period_inherits_a_backlog_and_keeps_its_due_dates(tmp_path):
    file = history(tmp_path, "release,due", [f"{day},{day + 3}" for day in range(200)])
    shops = started(file, 50, half="earlier", sizes=[20]).dynamics.shops
    assert all(shop.due.tolist() == [int(order) + 3 for order in shop.orders] for shop in shops)
    assert all((shop.release >= shop.due - 3).all() for shop in shops)
    assert 4 < np.mean([np.sum(shop.release == shop.opening) for shop in shops]) < 10


def test_a_part_of_orders_that_are_released_together_keeps_their_load(tmp_path):
    shops = started(history(tmp_path, "due", range(1, 401)), 20, half="earlier", sizes=[20]).dynamics.shops
    assert 0.7 < np.mean([shop.time.sum() / shop.due.max() for shop in shops]) < 1.0


def test_the_test_begins_with_the_real_later_half(tmp_path):
    real, *samples = started(history(tmp_path, "release", range(200)), 9, half="later").dynamics.shops
    assert real.orders == tuple(map(str, range(100, 200)))
    assert len({sample.orders for sample in samples}) == 8
    assert all(set(sample.orders) < set(real.orders) and (sample.time == 1).all() for sample in samples)


@pytest.mark.slow
def test_rules_are_tuned_on_the_earlier_half_alone(tmp_path, caplog):
    def tuned(orders):
        policy = EarliestDueDate()
        policy.tune(problem(orders, half="earlier"))
        return policy.rule

    file = tmp_path / "history.csv"
    first = tuned(awkward_book(file, 0, sizes=(12, 3)))
    assert (
        first == tuned(awkward_book(file, 0, sizes=(12, 20))) != tuned(awkward_book(file, 1, sizes=(12, 3)))
    )
    assert tuned(tmp_path / "gone.csv") == EarliestDueDate.rule != first
    assert "not tuned" in caplog.text
