"""The independent checker on order books: its metrics, and each kind of violation."""

import pytest

from experiments.benchmarks._schedule_checker import checked_metrics, checked_plan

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


STATE = """\
order,step,machine,time,quantity,setup,family,due,running,unavailable_until
a,1,saw,2,5,1,oak,4,yes,
a,1,laser,1,5,0,oak,4,,
b,1,mill,3,,2,ash,,,
c,1,drill,1,,1,ash,,x,
,,mill,,,,ash,,,5
,,drill,,,,,,,2
"""
STATE_PLAN = "a,1,saw,0,2;b,1,mill,5,8;c,1,drill,2,3"
# Berlin's clocks go forward on Sunday 31 March 2024, so Saturday's night shift has 7 hours.
CALENDAR = {
    "now": "2024-03-29 20:00",
    "unit": 3600.0,
    "hours": {
        0: [("06:00", "22:00")],
        1: [("06:00", "22:00")],
        4: [("06:00", "22:00")],
        5: [("22:00", "06:00")],
    },
    "holidays": ["2024-04-01"],
    "zone": "Europe/Berlin",
}
DATED = """\
order,machine,time,release,due,unavailable_until
a,saw,2,2024-03-01 08:00,,
b,saw,8.0001,,2024-03-31 12:00,
c,mill,1,2024-03-30 12:00,,
,mill,,,,2024-03-30 23:00
"""
DATED_PLAN = (
    "a,1,saw,2024-03-29 20:00:00+01:00,2024-03-29 22:00:00+01:00;"
    "b,1,saw,2024-03-30 22:00:00+01:00,2024-04-02 07:00:00+02:00;"
    "c,1,mill,2024-03-31 01:30:00+01:00,2024-03-31 03:30:00+02:00"
)


@pytest.fixture
def check_plan(tmp_path):
    def checked(orders, plan, header="order,step,machine,start,end", **calendar):
        (tmp_path / "orders.csv").write_text(orders)
        (tmp_path / "plan.csv").write_text("\n".join([header, *plan.split(";")]))
        return checked_plan(tmp_path / "orders.csv", tmp_path / "plan.csv", **calendar)

    return checked


def test_a_plan_and_a_schedule_continue_from_the_state(check, check_plan):
    expected = {"makespan": 8, "tardiness": 0, "on_time": 1, "flow_time": (2 + 8 + 3) / 3}
    assert check_plan(STATE, STATE_PLAN) == expected
    assert check(STATE, rule=STATE_PLAN.replace(";", " ")) == {"rule": {"shop": expected}}


@pytest.mark.parametrize(
    ("right", "wrong", "message"),
    [
        ("saw,0,2", "saw,1,3", "order a is running, but is postponed"),
        ("saw,0,2", "laser,0,5", "order a is running, but moves to laser"),
        ("saw,0,2", "saw,0,3", "order a has the wrong duration"),
        ("saw,0,2", "saw,0,10", "order a has the wrong duration"),
        ("mill,5,8", "mill,4,7", "order b .* unavailable until 5"),
        ("mill,5,8", "mill,5,10", "order b has the wrong duration"),
        ("drill,2,3", "drill,0,1", "order c .* unavailable until 2"),
        ("drill,2,3", "drill,3,4", "order c is running, but is postponed"),
    ],
)
def test_each_violation_of_the_state_is_rejected(check, check_plan, right, wrong, message):
    plan = STATE_PLAN.replace(right, wrong)
    with pytest.raises(ValueError, match=message):
        check_plan(STATE, plan)
    with pytest.raises(ValueError, match=message):
        check(STATE, rule=plan.replace(";", " "))


def test_a_plan_may_be_rounded_to_the_digits_of_its_last_end(check_plan):
    orders = "order,machine,time,release\na,saw,0.0333333333333,0.0333333333333\nb,mill,100000,"
    assert check_plan(orders, "a,1,saw,0.033333,0.066667;b,1,mill,0,100000")
    with pytest.raises(ValueError, match="wrong duration"):
        check_plan(orders, "a,1,saw,0.033333,0.0667;b,1,mill,0,100000")


def test_a_plan_covers_every_instance_and_has_their_mean_metrics(check_plan):
    orders = "instance,order,machine,time\nx,a,saw,1\ny,a,saw,3"
    header = "instance,order,step,machine,start,end"
    assert check_plan(orders, "x,a,1,saw,0,1;y,a,1,saw,0,3", header)["makespan"] == 2
    with pytest.raises(ValueError, match=r"instances \['x'\] instead of"):
        check_plan(orders, "x,a,1,saw,0,1", header)


def test_dates_count_in_working_time_across_a_clock_change_and_a_holiday(check_plan):
    expected = {"makespan": 10, "tardiness": 1, "on_time": 0, "flow_time": (2 + 10 + 4.5) / 3}
    assert check_plan(DATED, DATED_PLAN, **CALENDAR) == pytest.approx(expected)


@pytest.mark.parametrize(
    ("right", "wrong", "message"),
    [
        ("2024-03-30 22:00:00", "2024-03-30 12:00:00", "order b starts outside working hours"),
        ("2024-03-30 22:00:00", "2024-03-29 22:00:00", "order b starts outside working hours"),
        ("2024-03-29 22:00:00", "2024-03-30 22:00:00", "order a ends outside working hours"),
        ("2024-04-02 07", "2024-04-01 07", "order b ends outside working hours"),
        ("2024-04-02 07:00:00", "2024-04-02 07:00:02", "order b has the wrong duration"),
        ("2024-04-02 07", "2024-03-31 06", "order b has the wrong duration"),
        ("03:30:00+02", "01:00:00+01", "order c ends at .* before its start"),
        (
            "31 01:30:00+01:00,2024-03-31 03:30:00+02",
            "30 22:00:00+01:00,2024-03-30 23:00:00+01",
            "unavailable",
        ),
        ("20:00:00+01:00,2024-03-29 22", "19:00:00+01:00,2024-03-29 21", "order a starts too early"),
    ],
)
def test_each_violation_of_the_calendar_is_rejected(check_plan, right, wrong, message):
    with pytest.raises(ValueError, match=message):
        check_plan(DATED, DATED_PLAN.replace(right, wrong), **CALENDAR)


def test_a_shift_that_begins_at_a_skipped_time_begins_with_the_clock_change(check_plan):
    calendar = CALENDAR | {"hours": {6: [("02:30", "04:00"), ("03:30", "05:00")]}}
    plan = "a,1,saw,2024-03-31 03:00:00+02:00,2024-03-31 05:00:00+02:00"
    assert check_plan("order,machine,time\na,saw,2", plan, **calendar)["makespan"] == 2
