"""Tests of reading a shop's present state, and its dates in working time."""

import json
from dataclasses import asdict
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from camac_dra.tables.order_table.options import ReadOptions
from camac_dra.tables.orders import read_orders, read_shops
from camac_dra.utils.errors import TraceError
from camac_dra.utils.shop import NO_FAMILY, Shop

STATE = """order,step,machine,minutes,setup,family,due,running,unavailable_until
,,mill 2,,,brass,,,2024-03-04 08:30
A,20,mill 1,12,5,steel,,yes,
A,20,mill 2,40,5,steel,2024-03-04 10:00,,
A,30,saw,7,2,steel,,no,2024-03-01 12:00
B,10,mill 1|mill 2,30|35,5,brass,2024-03-04,,
,,mill 1,,,brass,,,
,,saw,,,oak,,,
"""
HEAD = "order,step,machine,time,running,unavailable_until\n"
DATED = "order,machine,hours,release,due\n"
NOW = "2024-03-04T08:00"  # a Monday
WEEK = "Mon-Fri 06:00-22:00"


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def read_all(content: str, **options: Any) -> tuple[tuple[Shop, ...], str]:
    Path("state.csv").write_text(content)
    orders = read_orders("state.csv", ReadOptions(**options))
    return orders.shops, " ".join(orders.notes)


def read(content: str, **options: Any) -> Shop:
    return read_all(content, **options)[0][0]


def test_a_state_computed_by_hand():
    shop = read(STATE, now=NOW)
    assert (shop.orders, shop.machines) == (("A", "B"), ("mill 1", "mill 2", "saw"))
    assert (shop.machine.tolist(), shop.time.tolist()) == ([0, 2, 0, 1], [12, 7, 30, 35])
    assert (shop.running.tolist(), shop.setup.tolist()) == ([True, False, False, False], [0, 2, 5, 5])
    assert (shop.families, shop.machine_family.tolist()) == (("steel", "brass"), [0, 1, NO_FAMILY])
    assert (shop.available.tolist(), shop.due.tolist(), shop.unit) == ([0, 30, 0], [120, 960], 60)
    assert str(shop.timeline.dates(np.array([90]))[0]) == "2024-03-04 09:30:00"


def test_a_table_without_a_state_has_none():
    shop = read(HEAD + "A,1,saw,5,no,\n,,saw,,,\n")
    assert (shop.running, shop.available, shop.machine_family, shop.unit, shop.timeline) == (None,) * 5


def test_all_spellings_of_the_marks():
    yes, no = ["Y", "TRUE", "ja", "1.0", "x", "1"], ["No", "false", "0", "0.0", "", "-", "N"]
    rows = "".join(f"J{index},1,M{index},5,{mark},\n" for index, mark in enumerate(yes + no))
    assert read(HEAD + rows).running.tolist() == [True] * len(yes) + [False] * len(no)


def test_everything_may_be_about_to_end():
    shop = read(HEAD + "A,1,saw,0,x,3\nB,1,mill,0,x,\n")
    assert (shop.running.all(), shop.available.tolist()) == (True, [0, 3])


def test_a_running_rows_time_is_not_multiplied_by_its_quantity():
    shop = read("order,machine,cycle time,qty,running\nA,saw,2,3,x\nA,mill,1,40,\n")
    assert shop.time.tolist() == [2, 40]


def test_a_plain_shop_has_a_state_but_manufacturing_ignores_it():
    rows = "A,1,saw,5,x,\nA,2,mill,5,,-2\n"
    shop = read(HEAD + rows + ",,saw,,,4\n", plain=True)
    assert (shop.running.tolist(), shop.available.tolist()) == ([True, False], [0, 4])
    with pytest.raises(TraceError, match="line 4: order must not be empty"):
        read_shops("state.csv", limited=False)
    Path("state.csv").write_text(HEAD + rows + "B,1,saw,1,perhaps,soon\n")
    (shop,) = read_shops("state.csv", limited=False, legacy=True)
    assert (shop.running, shop.available) == (None, None)


def test_a_running_time_is_not_a_mark():
    (shop,), notes = read_all("order,machine,time,Running time,Running hours\nA,saw,5,5,5\n")
    assert shop.running is None
    assert "Ignored columns: 'Running time', 'Running hours'" in notes


def test_a_machine_row_belongs_to_its_instance():
    rows = "a,A,saw,5,x,\nb,A,saw,5,,\nb,,saw,,,3\nc,A,saw,5,x,\n"
    a, b, c = read_all("instance,order,machine,time,running,unavailable_until\n" + rows)[0]
    assert (a.available, b.running, b.available.tolist(), c.running.tolist()) == (None, None, [3], [True])


def test_machine_rows_change_no_inference():
    table = "order,step,machine,time,unit,unavailable_until\nA,Op2,M1/M2,5,min,\nA,Op1,saw,1,min,\n"
    (before,), notes = read_all(table)
    (after,), more_notes = read_all(table + ",,saw,,h,2\n,,M3 ,,,9 min\n")
    assert (after.fingerprint, after.machines) == (before.fingerprint, before.machines)
    assert after.available.tolist() == [0, 0, 120]
    assert all(note in more_notes for note in notes.split(". ") if "unavailable_until" not in note)
    assert "Line 5: no order uses 'M3', so its row is ignored." in more_notes


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rows", "message"),
    [
        ("A,2,saw,5,x,\nA,1,mill,5,,", "line 3: running must mark the first remaining step"),
        ("A,1,saw,5,x,\nB,1,saw,5,x,", r"line 4: .* only one operation of a machine \(line 3 is marked"),
        ("A,1,saw,5,x,\nA,1,mill,5,x,", r"line 4: .* only one operation of an order \(line 3 is marked"),
        ("A,1,saw|mill,5,x,", "line 3: machine must be a single machine in a running row"),
        ("A,1,saw|mill,5,,4", "line 3: machine must be a single machine in a row with unavailable_until"),
        ("A,1,saw,5,,\n,,saw|mill,,,4", "line 4: machine must be a single machine in a row without an order"),
        ("A,1,saw,5,2,", "line 3: running must be yes, no or empty .*--columns running=.*got '2'"),
        ("A,1,saw,5,,\n,,saw,,x,", "line 4: running must be empty in a row without an order"),
        ("A,1,saw,5,,3\n,,saw,,,4", r"line 4: unavailable_until must be the same .*\(line 3 has '3'\)"),
        ("A,1,saw,5,,unavailable", "line 3: unavailable_until must be a finite number or a date"),
        ("A,1,saw,5,,9999-12-31", "line 3: unavailable_until must say when the machine is back"),
        ("A,1,saw,5,,45356", "line 3: unavailable_until could be a time or Excel's number"),
        ("A,1,saw,5,,1e30", "unavailable until 1e.30, but the limit"),
        ("A,1,saw,5 h,,2024-03-05", "'unavailable_until' has dates, .* --now"),
        ("A,1,saw,5,,\n,,saw,5,,", "line 4: order must not be empty"),
        ("A,1,saw,5,,\n,2,saw,,,", "line 4: order must not be empty"),
        ("", "has no operations"),
    ],
)
def test_an_impossible_state_is_refused(rows, message):
    with pytest.raises(TraceError, match=message):
        read(f"{HEAD},,lathe,,,\n{rows}\n")


def test_a_running_order_is_released():
    with pytest.raises(TraceError, match="line 3: running must not mark an order that is released after"):
        read("order,machine,time,release,running\nA,saw,5,0,x\nB,mill,5,1,x\n")


def test_dates_become_working_time():
    rows = "A,saw,1,2024-03-01 21:00,2024-03-01 20:00\nB,saw,1,2024-03-09 12:00,2024-03-11\n"
    shop = read(DATED + rows, now="2024-03-03T12:00", hours=WEEK, holidays="2024-03-05..2024-03-06")
    assert (shop.release.tolist(), shop.due.tolist()) == ([0, 48], [-2, 64])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("due", "local", "zoned"),
    [
        ("2024-03-31", 36, 35),
        ("2024-03-31 02:30", 14.5, 14),  # skipped
        ("2024-10-27 02:30", 5054.5, 5053.5),  # repeated
        ("2024-03-31T12:00+02:00", 24, 23),
    ],
)
def test_a_time_zone_brings_its_clock_changes(due, local, zoned):
    table = f"{DATED}A,saw,1,2024-03-30 12:00,{due}\n"
    assert (read(table).due[0], read(table, time_zone="Europe/Berlin").due[0]) == (local, zoned)


def test_the_offset_of_now_is_that_of_the_hours():
    table = f"{DATED}A,saw,1,2024-03-01T08:00+01:00,2024-04-02T05:00Z\n"
    (shop,), notes = read_all(table, now="2024-04-01T21:00+02:00", hours=WEEK)
    assert shop.due.tolist() == [2]
    assert shop.timeline.dates(np.array([1.0]))[0].isoformat() == "2024-04-02T06:00:00+02:00"
    assert "pass --time_zone" in notes


@pytest.mark.slow
@pytest.mark.parametrize(
    ("zone", "offset"), [("UTC-3:30", "-0330"), ("UTC", "+0000"), ("Asia/Tokyo", "+0900")]
)
def test_a_timeline_is_plain_data(zone, offset):
    timeline = read(STATE, now=NOW, hours=WEEK, time_zone=zone).timeline
    assert f"{timeline.dates(np.zeros(1))[0]:%H:%M%z}" == f"08:00{offset}"
    assert json.loads(json.dumps(asdict(timeline)))["origin"] == timeline.origin  # for the baselines' cache


def test_now_dates_a_table_without_dates():
    shop = read("order,machine,time,due\nA,saw,1,20\n", now=NOW, time_unit="h", hours=WEEK)
    assert str(shop.timeline.dates(shop.due)[0]) == "2024-03-05 12:00:00"


@pytest.mark.parametrize(
    ("time", "options", "message"),
    [
        ("1", {"now": NOW}, "line 2: time needs a unit, because there are dates"),
        ("1 h", {"hours": WEEK}, "--hours: would have no effect.*--now"),
        ("1 h", {"time_zone": "UTC"}, "--time_zone: would have no effect.*--now"),
        ("1 h", {"hours": WEEK, "plain": True}, "--hours: would have no effect in this scenario"),
        ("1 h", {"now": 20240301}, "--now: must be text"),
        ("1 h", {"now": "today"}, "--now: must be a date"),
        ("1 h", {"now": NOW, "time_zone": "Europe"}, "--time_zone: must be a name"),
        ("1 h", {"now": NOW, "hours": ""}, "--hours: must give weekdays"),
        ("1 h", {"now": NOW, "holidays": "Easter"}, "--holidays: must list dates"),
        ("2 days", {"now": NOW, "hours": WEEK}, "line 2: time must be in s, min or h beside --hours"),
        ("1 h", {"now": NOW, "hours": WEEK, "time_unit": "d"}, "--time_unit: must be in s, min or h"),
    ],
)
def test_invalid_and_needless_date_options_are_refused(time, options, message):
    with pytest.raises(TraceError, match=message):
        read(f"order,machine,time\nA,saw,{time}\n", **options)
