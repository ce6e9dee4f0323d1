"""The independent checker on order books: its metrics, and each kind of violation."""

import pytest

from experiments.benchmarks._schedule_checker import checked_metrics

ORDERS = """\
order,step,machine,time,quantity,setup,family,release,due,weight
a,10,mill,1,2,1,,1,8,3
a,5,saw,2,2,1,oak,1,8,3
a,5,laser,1,2,3,oak,1,8,3
b,1,saw,2,,1,oak,2,8,
c,1,saw,1,,2,pine,,,
c,2,mill,0,,1,,,,
"""
SCHEDULE = "a,5,saw,1,6 a,10,mill,6,9 b,1,saw,6,8 c,1,saw,8,11 c,2,mill,11,12"


@pytest.fixture
def check(tmp_path):
    def checked(orders=ORDERS, *, exact=True, **policies):
        rows = [f"{policy},shop,{row}\n" for policy, text in policies.items() for row in text.split()]
        (tmp_path / "shop.csv").write_text(orders)
        (tmp_path / "out.csv").write_text("policy,instance,order,step,machine,start,end\n" + "".join(rows))
        return checked_metrics(tmp_path / "shop.csv", tmp_path / "out.csv", exact=exact)

    return checked


def test_metrics_match_those_computed_by_hand(check):
    expected = {"shop": {"makespan": 12, "tardiness": 3, "on_time": 0.5, "flow_time": (8 + 6 + 12) / 3}}
    backwards = " ".join(reversed(SCHEDULE.split()))
    assert check(rule=SCHEDULE, other=backwards) == {"rule": expected, "other": expected}


@pytest.mark.parametrize("due", ["", "0.3"])
def test_neither_a_missing_due_date_nor_rounding_makes_an_order_late(check, due):
    metrics = check(f"order,machine,time,due\na,saw,0.3,{due}", rule=f"a,1,saw,0,{0.1 + 0.2}")["rule"]["shop"]
    assert (metrics["tardiness"], metrics["on_time"]) == (0, 1)


@pytest.mark.parametrize(
    ("right", "wrong", "message"),
    [
        pytest.param("saw,1,6", "saw,0,5", "5 of order a starts too early", id="before the release"),
        pytest.param("mill,6,9", "mill,5,8", "10 of order a starts too early", id="before the last step"),
        pytest.param("saw,6,8", "saw,5,7", "overlap on saw", id="overlap"),
        pytest.param("saw,6,8", "saw,8,11", "overlap on saw", id="same span"),
        pytest.param("b,1,saw", "b,1,laser", "laser cannot do step 1", id="no alternative"),
        pytest.param("saw,1,6", "saw,1,6 a,5,laser,1,6", "6 operations", id="both alternatives"),
        pytest.param("a,10,mill", "a,5,laser", "must run once", id="repeated step"),
        pytest.param("a,10", "a,20", "must run once", id="unknown step"),
        pytest.param("b,1", "d,1", "order b leaves", id="unknown order"),
        pytest.param("saw,1,6", "saw,1,4", "5 of order a .* duration", id="one piece only"),
        pytest.param("saw,1,6", "saw,1,5", "5 of order a .* duration", id="no first set-up"),
        pytest.param("saw,8,11", "saw,8,9", "1 of order c .* duration", id="no set-up for a new family"),
        pytest.param("mill,11,12", "mill,11,11", "needs its set-up", id="no set-up without a family"),
        pytest.param("mill,11,12", "mill,11,13", "2 of order c .* duration", id="a time of 0 lasts"),
        pytest.param("a,5,saw", "a,5,laser", "order b .* duration", id="family of another machine"),
        pytest.param("mill,11,12", "mill,11,inf", "infinite", id="no end"),
    ],
)
def test_each_violation_is_rejected(check, right, wrong, message):
    with pytest.raises(ValueError, match=f"rule on shop: .*{message}"):
        check(rule=SCHEDULE.replace(right, wrong))


def test_a_needless_set_up_is_rejected(check):
    with pytest.raises(ValueError, match="order c has the wrong duration"):
        check(ORDERS.replace("pine", "oak"), rule=SCHEDULE)


def test_a_random_factor_is_shared_by_policies_and_machines_and_spares_the_set_up(check):
    orders = "order,step,machine,time,setup\na,1,saw,2,1\na,1,laser,4,3"
    assert check(orders, exact=False, first="a,1,saw,0,4", second="a,1,laser,0,9")
    for end in (4, 6, 7, 10.5):
        with pytest.raises(ValueError, match=r"second .* wrong duration"):
            check(orders, exact=False, first="a,1,saw,0,4", second=f"a,1,laser,0,{end}")
    with pytest.raises(ValueError, match="wrong duration"):
        check(orders, exact=False, first="a,1,laser,0,2")


def test_operations_that_share_an_instant_may_have_run_in_any_feasible_sequence(check):
    orders = "order,machine,time,setup,family\na,saw,0,1,oak\nb,saw,0,0,oak\nc,saw,0,0,ash\nd,saw,2,1,oak"
    instant = "a,1,saw,0,0 b,1,saw,0,0 c,1,saw,0,0"
    assert check(orders, oak_last=f"{instant} d,1,saw,0,2", ash_last=f"{instant} d,1,saw,0,3")
    with pytest.raises(ValueError, match=r"order a .* needs its set-up"):
        check(orders.replace("0,0,oak", "0,1,oak"), rule=f"{instant} d,1,saw,0,3")
    with pytest.raises(ValueError, match="overlap"):
        check(orders, rule=f"{instant.replace('0,0', '1,1')} d,1,saw,0,3")
