"""Tests of reading a planner's table of orders."""

import csv
import io
import random
import re
import zipfile
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from camac_dra.environment.scenarios.job_shop.instances import Settings
from camac_dra.environment.scenarios.job_shop.order_file import OrderFile
from camac_dra.tables import shop_limits
from camac_dra.utils.errors import TraceError
from camac_dra.utils.shop import NO_FAMILY, Shop
from tests.tables.test_workbook import a_workbook

Routes = dict[str, list[dict[str, float]]]  # by order, each operation's time by machine

BASE = "order,machine,time"
STEPS = "order,step,machine,time\n"
DATED = "order,machine,hours,release,due\n"
COMMANDS = "schedule FILE --output plan.csv.*--config own_shop --data FILE"


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def read(
    content: str | bytes, kind: type[OrderFile] = OrderFile, orders: str = "week.csv", **options: Any
) -> tuple[Shop, str]:
    Path(orders).write_bytes(content.encode() if isinstance(content, str) else content)
    file = kind(orders=orders, **options)
    return file.read()[0], " ".join(file.notes())


def routes(shop: Shop) -> Routes:
    result: Routes = {name: [] for name in shop.orders}
    for order, position, machine, time in zip(
        shop.order, shop.position, shop.machine, shop.time, strict=True
    ):
        route = result[shop.orders[order]]
        if position == len(route):
            route.append({})
        route[position][shop.machines[machine]] = time
    return result


def random_routes(rng: random.Random) -> Routes:
    def operation() -> dict[str, float]:
        return {f"M{index}": 15 * rng.randint(1, 200) for index in rng.sample(range(12), rng.randint(1, 3))}

    return {
        f"J{index}": [operation() for _ in range(rng.randint(1, 12))] for index in range(rng.randint(1, 4))
    }


def as_table(book: Routes, due: dict[str, int], rng: random.Random) -> str:
    """Write minutes from 25 March 2024 in a random notation, with shuffled rows and columns."""
    step = rng.choice(["{}", "{:03}0", "Op{}", "R7-{}", "Step {}"])
    date = rng.choice(["%Y-%m-%dT%H:%M", "%d.%m.%Y %H:%M", "%m/%d/%Y %I:%M %p", "%d %b %Y %H:%M"])
    heading, time = rng.choice(
        [("Run time (min)", "{m}"), ("Hours", "{h}"), ("Duration", "{m} min"), ("time", "{clock}")]
    )
    separator = rng.choice(["", "|", "; ", ", "])
    rows = []
    for order, route in book.items():
        deadline = (datetime(2024, 3, 25) + timedelta(minutes=due[order])).strftime(date)
        for number, operation in enumerate(route, 1):
            times = {
                name: time.format(m=m, h=m / 60, clock=f"{m // 60}:{m % 60:02}")
                for name, m in operation.items()
            }
            if separator:
                times = {separator.join(times): separator.join(times.values())}
            rows += [[order, step.format(number), *pair, deadline * (number == 1)] for pair in times.items()]
    rng.shuffle(rows)
    columns = rng.sample(range(5), 5)
    text = io.StringIO()
    rows.insert(0, ["Job No.", "OpSeq", "Work Centre", heading, "due_date"])
    csv.writer(text, delimiter=rng.choice(",;\t")).writerows(
        [row[index] for index in columns] for row in rows
    )
    return text.getvalue()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(25))
def test_an_order_book_is_the_same_in_every_notation(seed: int) -> None:
    rng = random.Random(seed)
    book = random_routes(rng)
    due = {order: rng.randint(-9_000, 9_000) for order in book}
    text = as_table(book, due, rng)
    is_clock = not re.search("Run time|Hours|Duration", text)
    columns = {"step": "OpSeq"} | ({"time": "time (hh:mm)"} if is_clock else {})
    shop, _ = read(text, time_unit="min", now="2024-03-25", columns=columns)
    assert routes(shop) == book
    np.testing.assert_equal(shop.due, [due[order] for order in shop.orders])


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(40))
def test_a_damaged_table_gives_a_valid_shop_or_is_refused(seed: int) -> None:
    rng = random.Random(seed)
    book = random_routes(rng)
    text = as_table(book, dict.fromkeys(book, 60), rng)
    start = rng.randrange(len(text))
    insertion = rng.choice(["", " ", "\n", "9" * 400, *'| , ; : - [ " e999 ² ٣ . / Z W99'.split()])
    try:
        shop, _ = read(text[:start] + insertion + text[start + rng.choice([0, 1, 4]) :], now="2024-03-25")
    except TraceError:
        return
    assert ((shop.time >= 0.0) & (shop.time < np.inf)).all()
    assert len(set(zip(shop.operation, shop.machine, strict=True))) == len(shop.time)


def test_all_columns_are_read_and_described() -> None:
    shop, notes = read(
        "Job,Op,Machines,Minutes per piece,Qty,Setup (h),Family,Release,Due,Weight,Customer\n"
        "A,20,mill|lathe,2|3,,0.5,steel,,,,x\nA,10,saw,1,10,,,5,-7,2,x\nB,10,saw,4,2,1,steel,,n/a,,y\n"
    )
    assert routes(shop) == {"A": [{"saw": 10}, {"mill": 20, "lathe": 30}], "B": [{"saw": 8}]}
    assert shop.steps == ("10", "20")
    np.testing.assert_equal([shop.setup, shop.family], [[0, 30, 30, 60], [NO_FAMILY, 0, 0, 0]])
    np.testing.assert_equal([shop.release, shop.due, shop.weight], [[5, 0], [-7, np.inf], [2, 1]])
    for phrase in (
        "2 orders, 3 operations (1 with",
        "order ('Job')",
        "in minutes",
        "by 'Qty'",
        "'Customer'",
    ):
        assert phrase in notes


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "route", "note"),
    [
        (f"{BASE}\nA,b,1\nA,a,2", [{"b": 1}, {"a": 2}], "no steps"),
        (
            STEPS + "A,Saw,a,1\nA,Saw,b,2\nA,Mill,c,3\nA,Saw,d,4",
            [{"a": 1, "b": 2}, {"c": 3}, {"d": 4}],
            "names",
        ),
        (STEPS + "A,Saw,a,1\nA,Saw,a,2", [{"a": 1}, {"a": 2}], "names"),
        (STEPS + "A,Saw 2,a,1\nA,Mill 1,b,2", [{"a": 1}, {"b": 2}], "names"),
        (STEPS + "A,1.50,a,1\nA,1.25,b,2", [{"b": 2}, {"a": 1}], "differ from the sequence"),
        (f"{BASE}\nA,[4 5],1\nA,[4],2", [{"4": 1, "5": 1}, {"4": 2}], "list alternative"),
        (
            f"{BASE}\nA,M1/M2,1\nA,Cut/Weld,2",
            [{"M1": 1, "M2": 1}, {"Cut/Weld": 2}],
            "'M1/M2' list alternative",
        ),
        (f'{BASE}\nA,"Lathe, large",1', [{"Lathe, large": 1}], "1 operation and 1 machine"),
        (
            f"{BASE}\nA,Mill Turn,1\nA,Mill,2\nA,Turn,3",
            [{"Mill Turn": 1}, {"Mill": 2}, {"Turn": 3}],
            "3 machines",
        ),
        ("order,machine,Time (mm:ss)\nA,a,1:30", [{"a": 1.5}], "minutes and seconds"),
        (f"{BASE},unit\nA,a,2,h\nA,b,30,MIN", [{"a": 120}, {"b": 30}], "in minutes"),
        (f"{BASE},unit\nA,a,2,pcs\nA,b,3,m", [{"a": 2}, {"b": 3}], "not a unit of time"),
        ("Job,Machine,Time/unit,Time unit,Qty\nA,a,2,h,3", [{"a": 6}], "in hours"),
        ("order,machine,Total hours,qty\nA,a,2,50", [{"a": 2}], "totals"),
        ("Job,Machine(s),Machine hours\nA,a,2", [{"a": 2}], "in hours"),
        (f"{BASE},due,priority\nA,a,2,9,3", [{"a": 2}], "--columns weight=priority"),
        (f"{BASE},due\nA,a,200,2", [{"a": 200}], "late even in an empty shop"),
        (STEPS + "A,10 Saw,a,1\nA,20 Mill,b|c,2", [{"a": 1}, {"b": 2, "c": 2}], "only in lists: 'b', 'c'"),
        (
            f'{BASE}\nA,"Press 2,5t",1\nA,Press 2,2',
            [{"Press 2,5t": 1}, {"Press 2": 2}],
            "2 operations and 2 machines",
        ),
        ("order;machines;time\nA;2,5 t press;1", [{"2,5 t press": 1}], "1 operation and 1 machine"),
        (f'{BASE}\nA,"Press 2,5t|saw",1', [{"Press 2,5t": 1, "saw": 1}], "list alternative"),
        ("order,machine,hours per piece,qty,Unit\nA,a,2,10,m", [{"a": 20}], "may mean metres"),
        (f"{BASE} per piece,qty,Time unit\nA,a,2,10,m", [{"a": 20}], "in minutes"),
        (f"{BASE},due\nA,a,2,9999-12-31", [{"a": 2}], "There are no due dates"),
        (DATED + "A,a,2,3/25/24,12/31/19", [{"a": 2}], "range from 2019-12-31"),
        ("order,machine,minutes,due (min)\nA,a,2,45352", [{"a": 2}], "count from time 0"),
    ],
)
def test_each_reading_is_stated(text: str, route: list[dict[str, float]], note: str) -> None:
    shop, notes = read(text)
    assert routes(shop) == {"A": route}
    assert note in notes


@pytest.mark.parametrize(
    ("rows", "columns", "route", "doubt"),
    [
        ('A,"M1,M2","3,5"', {"machine": "machine"}, [{"M1": 3, "M2": 5}], "may be a route"),
        ("A,\"['a', 'b']\",\"[1, 2]\"", {"machine": "machine"}, [{"a": 1, "b": 2}], "may be a route"),
        ('A,M1|M2,"3,5"', {"time": "time"}, [{"M1": 3.5, "M2": 3.5}], "may be a time for each machine"),
        ("A,a,27:00\nA,b,1:30:00", {"time": "time (hh:mm)"}, [{"a": 27}, {"b": 1.5}], "needs a unit"),
    ],
)
def test_a_scenario_refuses_a_doubt_until_it_is_settled(
    rows: str, columns: dict[str, str], route: list[dict[str, float]], doubt: str
) -> None:
    with pytest.raises(TraceError, match=doubt):
        read(f"{BASE}\n{rows}")
    assert routes(read(f"{BASE}\n{rows}", columns=columns)[0]) == {"A": route}


def test_steps_are_named_only_where_needed() -> None:
    assert read(f"{BASE}\nA,a,1\nA,a,2")[0].step is None
    assert read(f"{BASE}\nA,a|b,1\nB,a,1\nA,a,2")[0].steps == ("1", "2")
    assert read(STEPS + "A,Wash,a,1\nA,Cut,b,1\nA,Wash,a,1")[0].steps == ("Wash", "Cut", "Wash (2)")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("dates", "now", "release", "due"),
    [
        ("2024-03-01 08:00,2024-03-02", None, 0, 40),
        ("2024-03-01,2024-03-02 00:00", "2024-02-29T18:00", 6, 30),
        ("20240301,20240302", "2024-03-04", 0, -24),
        ("12/03/2024,13/03/2024", None, 0, 48),
        ("01.03.2024,02.03.2024", None, 0, 48),
        ("1-Mar-24,2-Mar-24", None, 0, 48),
        ("2024-03-01T08:00+01:00,2024-03-01T12:00Z", "2024-03-01T06:00", 2, 7),
        ("3,2024-03-01", "2024-03-01", 3, 24),
    ],
)
def test_dates_become_times(dates: str, now: str | None, release: float, due: float) -> None:
    shop, notes = read(f"{DATED}A,a,1,{dates}", now=now)
    np.testing.assert_equal([shop.release, shop.due], [[release], [due]])
    assert "Time 0 is 2024-" in notes


@pytest.mark.slow
@pytest.mark.parametrize(
    "cell", ["9999-12-31 23:59:59", "31.12.9999", "99991231", "00000000", "0001-01-01", "1/1/1900"]
)
def test_a_placeholder_is_no_date(cell: str) -> None:
    shop, notes = read(f"{DATED}A,a,1,20240301,202403021700\nB,a,1,{cell},{cell}")
    np.testing.assert_equal([shop.release, shop.due], [[0, 0], [41, np.inf]])
    assert f"Line 3: {cell!r} is read as no due date" in notes


def test_a_number_may_resemble_a_date() -> None:
    due = [20_240_302, 45_352, 9_999, 1_900.5, 0]
    shop, _ = read(f"{BASE},due\n" + "\n".join(f"{time},a,1,{time}" for time in due))
    np.testing.assert_equal(shop.due, due)


@pytest.mark.parametrize(
    "text",
    [
        f"{BASE},setup,due,unit\nA,a,60,30,120,min\nB,a,60,30,120,",
        "order,machine,minutes,setup,due\nA,a,60,30,120\nB,a,1 h,30,2 h",
    ],
)
def test_the_unit_of_the_schedule_does_not_change_the_problem(text: str) -> None:
    shop, _ = read(text, time_unit="h")
    np.testing.assert_equal([shop.time, shop.setup, shop.due], [[1, 1], [0.5, 0.5], [2, 2]])


@pytest.mark.parametrize(
    "steps", [("1.9", "1.10"), ("5-axis milling", "3D inspection"), ("Drill 8mm", "Drill 5mm")]
)
def test_doubtful_numbers_never_reverse_a_route(steps: tuple[str, str]) -> None:
    text = STEPS + "A,{},a,1\nA,{},b,2".format(*steps)
    with pytest.raises(TraceError, match=r"line 3: step must not descend.*--columns step="):
        read(text)
    assert routes(read(text, Settings)[0]) == {"A": [{"a": 1}, {"b": 2}]}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("Part,Machine,Span\nA,a,1", "--columns order=HEADING,time=HEADING"),
        ("Job,Machine 1,Time 1,Machine 2,Time 2\nA,a,1,b,2", "must be one operation"),
        ("Job,Order,Machine,Duration\nA,1,a,1", "order exactly once.*--columns order=Job"),
        (f"{BASE},due\nA,a,1,5\nA,b,1,\nA,c,1,6", "line 4: due must be the same.*line 2 has '5'"),
        (f"{BASE},due\nA,a,1,ASAP", "line 2: due must be"),
        (f"{BASE},release\nA,a,1,-1", "line 2: release must be"),
        (f"{BASE},qty\nA,a,1,5\nB,a,1,", "line 3: quantity .* must be given"),
        (f"{BASE},release\nA,a,1,2024-03-01", "line 2: time needs a unit.*--time_unit"),
        (f"{BASE},setup_min\nA,a,1,5", "line 2: time needs a unit"),
        (f"{BASE},due\nA,a,1:30,5", "line 2: due needs a unit"),
        (f"{BASE},unit,due\nA,a,1,h,5\nA,b,1,min,", "line 2: due needs a unit"),
        (f"{BASE}\nA,a,1:30\nA,b,5", "line 3: time needs a unit"),
        (f"{BASE}\nA,a,8:00-9:30", "line 2: time must be"),
        ("order,machine,hours,unit\nA,a,1,min", "line 2: unit must agree"),
        (DATED + "A,a,1,,2024-03-01", "--now"),
        (DATED + "A,a,1,01/03/2024 08:00,02/03/2024 09:00", "line 2: release could start with the day"),
        (DATED + "A,a,1,13/03/2024,03/14/2024", "line 2: due must have day and month"),
        (DATED + "A,a,1,24-03-01,24-03-05", "four digits"),
        (DATED + "A,a,1,2024-02-01,2024-02-30", "line 2: due must be a date"),
        (DATED + "A,a,1,2024-02-01,2024-W10", "line 2: due must be a date"),
        (DATED + "A,a,1,2024-02-01,\nB,a,1,7,", "line 3: release must be a date"),
        (DATED + "A,a,1,20240301,20240302\nB,a,1,,0", "line 3: due must be a date.*or be empty"),
        (DATED + "A,a,1,20240301,20240302.0", "line 2: due must be a date"),
        (DATED + "A,a,1,2024-03-01,2024-03-02\nB,a,1,,2999-12-31", "line 3: due .* to 2099"),
        (DATED + "A,a,1,0,0\nB,a,1,0,45352.5", "line 3: due could be .* Excel's"),
        (STEPS + "A,1,a,1\nA,1,a,2", "line 3: step must not repeat"),
        (STEPS + "A,1.1,a,1\nA,1.10,b,2", "line 3: .*another spelling"),
        (STEPS + "A,1,a,1\nA,,b,2", "line 3: step must not be empty"),
        (STEPS + "A,1,a,1\nA,last,b,2", "line 3: step must be a number"),
        (f"{BASE}\nA,a|b|c,1|2", "line 2: time must be one value, or one for each"),
        (f"{BASE}\nA,CNC 1;2,1", "line 2: machine must give each name in full"),
        (f"{BASE}\nA,a|a,1", "line 2: machine must be listed only once"),
        ("order;machine;time\nA;M1,M2;3,5", "line 2: time could be one number or a list"),
        (f"{BASE}\nA,a,1\nB,#N/A,1", "line 3: machine must be a name"),
        (f"{BASE},due\nA,a,1,240302", "line 2: due could be a time or a date"),
        (f"{BASE},due\nA,a,1,1709337600", "line 2: due could be a time or a date"),
        (f"{BASE},release,due\nA,a,1h,03/25/24,12/31/99", "line 2: due must be at most 10 years before 2024"),
        (f"{BASE},release\nA,a,1h,2024-03-01\nB,a,1h,1970-01-01", "line 3: release must be at most 10 years"),
        (f"{BASE},release\nA,a,1,1e18", "has a release of 1e.18, but the limit"),
        (f"{BASE},due,weight\nA,a,1,0,1e40", "has a weight of 1e.40, but the limit"),
        ("1 2 1\n2 1 1 5", "line 2: expected the number of alternatives"),
        ("1 2 1\n1 2 1 5 2", "line 2: operation 1 must have 2"),
        ("1 2 1\n1 1 1 5 9", "line 2: the line must end"),
        ("1 2 2\n1 2 0 5 2 5", "either from 0 or from 1"),
    ],
)
def test_doubtful_files_are_refused(text: str, message: str) -> None:
    with pytest.raises(TraceError, match=f"week.csv.*{message}"):
        read(text)


def test_columns_can_be_named_shared_and_omitted() -> None:
    columns = {"order": "part", "family": "Part", "time": "Span", "due": ""}
    shop, notes = read("Plan\n\nPart,machine,time,Span,setup,due\nA,a,8:00,2,1,soon", columns=columns)
    assert (routes(shop), shop.due) == ({"A": [{"a": 2}]}, None)
    np.testing.assert_equal(shop.family, [0])
    assert "Ignored columns: 'time', 'due'." in notes


def test_a_sheet_may_have_merged_cells_durations_and_margins() -> None:
    cells = {"B3": "Job", "C3": "Machine", "D3": "Time", "B5": "A", "C5": "saw", "C6": "mill"}
    xml = [f'<c r="{place}" t="inlineStr"><is><t>{text}</t></is></c>' for place, text in cells.items()]
    xml.insert(5, '<c r="D5" s="2"><v>1.125</v></c>')
    xml.append(f'<c r="D6" s="2"><v>{1.5 / 86_400}</v></c>')
    merged = b'</sheetData><mergeCells><mergeCell ref="B3:B4"/><mergeCell ref="B5:B6"/></mergeCells>'
    source = io.BytesIO(a_workbook({"Cover": [], "Week": []}, f"<row>{''.join(xml)}</row>"))
    content = io.BytesIO()
    with zipfile.ZipFile(source) as plain, zipfile.ZipFile(content, "w") as book:
        for part in plain.namelist():
            book.writestr(part, plain.read(part).replace(b"</sheetData>", merged))
    shop, notes = read(content.getvalue(), sheet="Week")
    assert routes(shop) == {"A": [{"saw": 27 * 60}, {"mill": 0.025}]}
    assert "Sheet 'Week'" in notes


@pytest.mark.parametrize(
    ("name", "text"), [("mk.txt", "1 2 1.5\n2 2 1 5 2 6 1 2 7"), ("mk.fjs", "1 2\n2 2 0 5 1 6 1 1 7")]
)
def test_flexible_benchmarks_are_read(name: str, text: str) -> None:
    assert routes(read(text, orders=name)[0]) == {
        "order_0": [{"machine_0": 5, "machine_1": 6}, {"machine_1": 7}]
    }


@pytest.mark.slow
@pytest.mark.parametrize(
    ("limit", "size"),
    [
        ("MAX_BOOK_ORDERS", 3),
        ("MAX_BOOK_MACHINES", 4),
        ("MAX_BOOK_ORDERS_X_ROUTE", 6),
        ("MAX_RELEASED_TOGETHER", 2),
        ("MAX_FILE_OPERATIONS", 7),
    ],
)
def test_limits_are_exact(monkeypatch: pytest.MonkeyPatch, limit: str, size: int) -> None:
    text = f"{BASE},release\nA,a|b|c|d,1,0\nA,a,1,0\nB,a,1,0\nC,a,1,5"
    monkeypatch.setattr(shop_limits, limit, size - 1)
    with pytest.raises(TraceError, match=f"has {size} .* the limit is {size - 1}"):
        read(text, orders=limit)
    monkeypatch.setattr(shop_limits, limit, size)
    assert len(read(text, orders=limit)[0].time) == 7


@pytest.mark.parametrize(
    ("heading", "cells"),
    [
        ("operation", "Cut Cut Cut"),
        ("op", "10 20 10"),
        ("step", "2 - 1"),
        ("position", "10 10 10"),
        ("due", "ASAP 5 6"),
        ("job", "x y z"),
        ("duration", "7 8 9"),
        ("quantity", "5 5 5"),
        ("unit", "S M L"),
    ],
)
def test_other_columns_leave_a_plain_job_shop_unchanged(heading: str, cells: str) -> None:
    text = '{},order,machine,time\n{},A,saw,1\n{},A,"a, b",2\n{},A,saw,3'.format(heading, *cells.split())
    settled = {"operation": {"step": ""}, "duration": {"time": "time"}, "quantity": {"quantity": ""}}
    shop, notes = read(text, Settings, columns=settled.get(heading))
    assert (routes(shop), shop.step, shop.due) == ({"A": [{"saw": 1}, {"a, b": 2}, {"saw": 3}]}, None, None)
    assert repr(heading) in notes


def test_a_plain_job_shop_follows_step_numbers() -> None:
    shop, _ = read("order,operation_no,machine,time\nA,100,mill,1\nA,20,saw,2", Settings)
    assert (routes(shop), shop.step) == ({"A": [{"saw": 2}, {"mill": 1}]}, None)


@pytest.mark.parametrize("text", [STEPS + "A,1,a,1\nA,1,b,1", f"{BASE}\nA,M1|M2,1", "1 2 2\n1 2 1 5 2 6"])
def test_a_plain_job_shop_refuses_alternatives(text: str) -> None:
    with pytest.raises(TraceError, match=COMMANDS):
        read(text, Settings)
