"""Tests that the reader of order tables warns of each guess that changes the work, and of nothing else."""

import io
import random
import re
import shlex
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

from camac_dra.environment.scenarios.job_shop.order_file import OrderFile
from camac_dra.tables.order_table.options import ReadOptions
from camac_dra.tables.orders import read_order_frame, read_orders
from camac_dra.utils.errors import TraceError
from tests.tables.test_order_table import random_routes, routes
from tests.tables.test_workbook import a_workbook

ROOT = Path(__file__).parents[2]


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def read(text, flags=(), **options):
    """Read a file and its data frame, which must agree. ``flags`` are values of --columns."""
    reading = ReadOptions(tuple(tuple(flag.split("=")) for flag in flags), **options)
    Path("week.csv").write_text(text, encoding="utf-8")
    orders = read_orders("week.csv", reading)
    of_frame = read_order_frame(pd.read_csv(io.StringIO(text)), reading)
    assert routes(of_frame.shops[0]) == routes(orders.shops[0])
    assert len(of_frame.warnings) == len(orders.warnings)
    assert set(orders.warnings) <= set(orders.notes)
    return orders


def offered_flags(warning):
    return [shlex.split(flag)[0] for flag in re.findall(r"--columns (\w+=(?:'[^']*'|\w*))", warning)]


def work(orders):
    shop = orders.shops[0]
    return (shop.time + (0 if shop.setup is None else shop.setup))[shop.first_option].sum()


@pytest.mark.parametrize(
    ("text", "column", "guessed", "other"),
    [
        ("Job,Seq,Machine,Minutes\nA,1,welder,480\nA,1,sewing,45", "Seq", 480, 525),
        ("Job,Operation,Machine,Minutes\nA,Cut,saw,5\nA,Cut,laser,7", "Operation", 5, 12),
        ("Job,Machine,Total Time in Mins,Expected Time Required (In Mins)\nA,a,35,120", "Expected", 35, 120),
        ("order,machine,time,Remaining hours\nA,a,8,2", "Remaining hours", 8, 2),
        ("Job,Machine,Time,Planned\nA,a,2,8", "Planned", 2, 8),
        ("order,machine,time,duration\nA,a,8,2", "duration", 8, 2),
        ("Job,Machine,Run time,Planned Qty\nA,a,3,400", "Planned Qty", 3, 1200),
        ("order,step,machine,time,line\nA,1,welder,480,1\nA,1,sewing,45,2", "step", 480, 525),
        ("Job,Machine,Run time,Start Qty\nA,a,3,\uff14", "Start Qty", 3, 12),
        ("Job,Machine,Run time,Qty in UoM\nA,a,3,400", "Qty in UoM", 3, 1200),
        ("Job,Machine,Minutes,Start-up time\nA,a,3,1h 30m", "Start-up", 3, 93),
        ("Job,Machine,Run time,Losmenge\nA,a,3,400", "Losmenge", 3, 1200),
        ("Job,Machine,Run time,No. of units\nA,a,3,400", "No. of units", 3, 1200),
        ("Job,Machine,Cycle time,Qty,Open Qty\nA,a,3,400,100", "Open Qty", 1200, 300),
        ("Job,Machine,Duration,Qty\nA,a,3,400", "Qty", 1200, 3),
        ("Job,Machine,Minutes,Tool setup minutes\nA,a,3,20", "Tool setup", 3, 23),
    ],
)
def test_a_warning_offers_both_readings(text, column, guessed, other):
    (warning,) = read(text).warnings
    assert column in warning
    assert work(read(text)) == guessed
    changed, confirmed = (read(text, [flag]) for flag in offered_flags(warning))
    assert (work(changed), changed.warnings) == (other, ())
    assert (work(confirmed), confirmed.warnings) == (guessed, ())


@pytest.mark.parametrize("heading", ["Operation", "Op description", "Item", "Notes"])
@pytest.mark.parametrize("flags", [(), ("step=step",)])
def test_different_work_under_one_step_number_is_named(heading, flags):
    text = f"order,step,{heading},machine,time\nA,1,Cut,a,1\nA,2,Weld,b,480\nA,2,Sew,c,45\nB,1,Cut,a|b,1"
    (warning,) = read(text, flags).warnings
    assert re.match(rf"Line 4: .*'{heading}' differs \('Weld', 'Sew'\)", warning)
    assert work(read(text, offered_flags(warning))) == 527


@pytest.mark.parametrize(
    ("text", "pattern"),
    [
        ("Job,Machine,Hours\nA,a,1\nA,b,0\nB,a,0", "Line 3: this row and 1 more have a time of 0.*'Hours'"),
        ("order,machine,time\nA,a,1\nA,b,0", "Line 3: this row has a time of 0"),
        ("Job,Machine,Cycle time,Qty\nA,a,1,2\nB,a,1,0", "time of 0, from 'Cycle time' or 'Qty'"),
        ("Job,Machine,Cycle time\nA,a,1", "No quantity is read.*--columns quantity=HEADING"),
        ("Job,Machine,Time,Weight,Due\nA,a,1,4,9\nB,a,1,2,9", "'Weight' is the cost.*--columns weight=;"),
        ("order,machine,time,weight,due\nA,a,1,2400,9\nB,a,1,0.4,9", "If it is a mass"),
        ("order,machine,time,weight,due\nA,a,1,12.5,9\nB,a,1,8,9", "If it is a mass"),
        ("Job,Machine,Time,Ship by\nA,a,1,2027-03-12", "'Ship by' are ignored, so no order can be late"),
        ("Job,Machine,Time,Basic finish date\nA,a,1,12.03.2027", "--columns due='Basic finish date'"),
        ("Job,Machine,Time,Material available\nA,a,1,3/12/27", "--columns release='Material available'"),
        ("Job,Machine,Cycle time,Qty,Cavities\nA,a,1,8,4", "'Cavities' suggests a time for several pieces"),
        ("Job,Machine,Time,Oven positions\nA,a,1,3", "--columns places='Oven positions'"),
        ("Job,Machine,Time,Capacity,Slots\nA,a,1,5,3", "'Capacity', 'Slots' are ignored"),
        ("order,machine,hours,setup\nA,a,1,30", "'setup' are read as hours"),
        ("order,machine,time,places\nA,a|b,1,3\nB,b,1,", "'places' is ignored.*one machine, not a list"),
        ("Job,Machine,Time\nA,a,1\n\u3003,b,2", "Line 3: .*continues the order above it"),
        ("order,machine,time,% Complete\nA,a,1,50", "planned in full, whatever '% Complete' says"),
        ("order,machine,time,running,Status\nA,a,1,no,done", "'Status' says.*--columns running=running"),
        ("order,machine,time,setup,Setup unit\nA,a,1,30,MIN", "'Setup unit' is ignored"),
        ("order,machine,time,Predecessors\nA,a,1,\nB,b,1,A", "'Predecessors' is ignored"),
        ("Job,Machine,Run hours,Setup\nA,a,1,30", "'Setup' are read as hours. To settle it"),
        ("Job,Machine,Duration\nA,a,1:30", r"hours and minutes. To settle it, add \(hh:mm\)"),
        ('Job,Machines,Time\nA,"M1,M2","3,5"', "A route needs a row per operation"),
        ("order,machine,time\nA,saw,1\nB,Saw,1", "differ only in case"),
        ("Job,Machine,Time\nA,a,1\n,b,2", "Line 3: .*continues the order above it. If it is another"),
        ("order,step,machine,time\nA,10,a,1\n,10,b,2", "Line 3: .*If it is another order"),
    ],
)
def test_a_doubtful_reading_is_a_warning(text, pattern):
    (warning,) = read(text).warnings
    assert re.search(pattern, warning)


@pytest.mark.parametrize(
    "text",
    [
        (ROOT / "examples" / "orders.csv").read_text(),
        "order,step,machine,time\nA,1,a,1\nA,1,b,2",
        "order,step,Operation,machine,time\nA,1,Cut,a,1\nA,1,Cut,b,2\nA,1,,c,2\nA,2,Weld,d,1",
        "Job,Machine,Minutes,Start time,End time,Cost per hour,Lead time,Actual time\nA,a,5,8:00,8:05,40,3,",
        "Job,Machine,Total hours,Planned Qty\nA,a,5,400",
        "Job,Machine,Minutes per piece,Qty,Planned Qty\nA,a,5,400,400",
        "Job,Machine,Minutes,Planned Qty,Capacity\nA,a,5,1,1\nB,a,5,1,1",
        "Job,Machine,Time,Due,Tardiness weight\nA,a,1,9,1\nB,a,1,9,500",
        "Job,Machine,Time,Due,Weight\nA,a,1,9,3\nB,a,1,9,3",
        "Job,Machine,Time (mm:ss),Setup (min)\nA,M1|M2,1:30,4",
        "Job,Machine,Time,running\nA,a,0,yes",
    ],
)
def test_a_clear_table_has_no_warning(text):
    assert read(text).warnings == ()


def test_unread_sheets_are_a_warning_until_one_is_chosen():
    rows = [["order", "machine", "time"], ["A", "saw", 1]]
    Path("book.xlsx").write_bytes(a_workbook({"Week 1": rows, "Week 2": rows}))
    (warning,) = read_orders("book.xlsx", ReadOptions()).warnings
    assert "Week 2" in warning
    assert read_orders("book.xlsx", ReadOptions(sheet="Week 1")).warnings == ()


def test_the_notes_of_a_run_end_with_the_warnings():
    read("Job,Machine,Run time,Planned Qty,Customer\nA,a,3,400,x")
    *routine, last = OrderFile(orders="week.csv").notes()
    assert last.startswith("Warning: 'Planned Qty' is ignored")
    assert not any("is ignored" in note for note in routine)


@pytest.mark.parametrize(
    ("hours", "by_day"),
    [
        ("Mon-Fri 9:00-5:00", ["09:00-17:00"]),
        ("Mon-Fri 08:30-04:30, Sat 08:30-04:30", ["08:30-16:30"]),
        ("8-12 1-5", ["13:00-17:00"]),
        ("12:30-5:00", ["12:30-17:00"]),
        ("Mon-Fri 22:00-06:00", []),
        ("04:00-11:00 14:00-00:30", []),
        ("6:00-14:00 14:00-0:00", []),
    ],
)
def test_hours_on_a_12_hour_clock_are_a_warning(hours, by_day):
    warnings = read("order,machine,hours\nA,a,1", now="2024-03-04", hours=hours).warnings
    assert [re.search("works at night.*write (.*);", each)[1] for each in warnings] == by_day


@pytest.mark.parametrize("seed", range(10))
def test_orders_that_are_named_once_and_full_width_digits_change_nothing(seed):
    rng = random.Random(seed)
    book = random_routes(rng)
    wide = {code: code + 0xFEE0 for code in map(ord, "0123456789|")} if seed % 2 else {}

    def cells(step, times):
        digits = (text.translate(wide) for text in (f"Op{step}", "|".join(map(str, times.values()))))
        return "{1},{0},{2}".format("|".join(times), *digits)

    rows = [
        (order, step, cells(step, times))
        for order, route in book.items()
        for step, times in enumerate(route, 1)
    ]
    once = read(
        "\n".join(["Job,Op,Machine,Time", *(f"{order * (step == 1)},{rest}" for order, step, rest in rows)])
    )
    assert (routes(once.shops[0]), once.warnings) == (book, ())
    rng.shuffle(rows)
    shuffled = read("\n".join(["Job,Op,Machine,Time", *(f"{order},{rest}" for order, _, rest in rows)]))
    assert routes(shuffled.shops[0]) == book


def test_full_width_steps_sort_among_others_and_keep_their_spelling():
    twenty = "\uff12\uff10"
    Path("wide.csv").write_text(f"order,step,machine,time\nA,{twenty},b,2\nA,5,a,1", encoding="utf-8")
    (shop,) = read_orders("wide.csv", ReadOptions()).shops
    assert (routes(shop), shop.steps) == ({"A": [{"a": 1}, {"b": 2}]}, ("5", twenty))


@pytest.mark.parametrize(
    ("text", "options", "message"),
    [
        ("order,step,machine,time\n,10,a,1\nA,20,b,2", {}, "line 2: order must not be empty"),
        ("order,step,machine,time\nA,20,a,1\n,10,b,2", {}, "line 3: order .* where the steps begin again"),
        ("order,step,machine,time\nA,10,a,1\n,20,b,2", {"live": True}, "line 3: order must not be empty"),
        ("order,machine,time\nA,a,1\n,Total,1", {}, "line 3: order must not be empty"),
        ("Order,Product,Quantity,Due\nA,P1,5,9", {}, "second table, join .*Routes in a second table"),
        ("Product,Step,Machine,Time\nP1,1,a,5", {}, "second table"),
        ("order,machine,Unit/hour,Qty\nA,a,50,100", {}, "must contain time"),
        ("order,machine,Span\nA,a,5", {}, r"time=HEADING\.$"),
    ],
)
def test_a_refusal_names_its_cause(text, options, message):
    with pytest.raises(TraceError, match=message):
        read(text, **options)


def test_the_manuals_recipe_joins_orders_and_routes():
    manual = (ROOT / "docs" / "orders.md").read_text()
    recipe = re.search(r"### Routes in a second table.*?```python\n(.*?)```", manual, re.DOTALL)[1]
    orders = "order,product,quantity,due\n007,01,10,90\n007,02,5,90\n007,02,1,99\n8,01,1,60\n"
    Path("orders.csv").write_text(orders)
    Path("routes.csv").write_text("product,step,machine,minutes per piece\n01,2,b,3\n01,1,a,2\n02,1,b,4\n")
    exec(recipe, {})
    joined = read_orders("operations.csv", ReadOptions())
    assert joined.warnings == ()
    assert routes(joined.shops[0]) == {
        "007/1": [{"a": 20}, {"b": 30}],
        "007/2": [{"b": 20}],
        "007/3": [{"b": 4}],
        "8/1": [{"a": 2}, {"b": 3}],
    }
    Path("orders.csv").write_text(orders + "9,03,1,60\n")
    exec(recipe, {})
    with pytest.raises(TraceError, match="line 8: machine must not be empty"):
        read_orders("operations.csv", ReadOptions())


def test_places_become_alternative_machines():
    orders = read("Job,Machine,Time,Capacity\nA,saw,1,\nA,oven,8,2\nB,oven,7,\nB,oven,6,\nC,oven|saw,5,")
    assert routes(orders.shops[0]) == {
        "A": [{"saw": 1}, {"oven #1": 8, "oven #2": 8}],
        "B": [{"oven #1": 7, "oven #2": 7}, {"oven #1": 6, "oven #2": 6}],
        "C": [{"oven #1": 5, "oven #2": 5, "saw": 5}],
    }
    (warning,) = orders.warnings
    assert offered_flags(warning) == ["places=", "places=Capacity"]


def test_running_orders_and_a_stop_are_spread_over_the_places():
    text = (
        "order,machine,time,running,places,unavailable_until\nA,oven,8,yes,,\nB,oven,7,yes,,\nC,oven,6,,,\n"
    )
    orders = read(text + ",oven,,,999,4")
    (shop,) = orders.shops
    assert routes(shop) == {
        "A": [{"oven #1": 8}],
        "B": [{"oven #2": 7}],
        "C": [{"oven #1": 6, "oven #2": 6, "oven #3": 6}],
    }
    np.testing.assert_equal([shop.available, shop.running[:3]], [[4, 4, 4], [True, True, False]])
    assert orders.warnings == ()
    with pytest.raises(TraceError, match="line 5: running must mark only one operation of a machine"):
        read(text + "D,oven,1,yes,2,")


@pytest.mark.parametrize("cells", ["8 8", "2 3", "1.5 1.5", "0 0", "large large"])
def test_a_capacity_that_is_no_number_of_places_is_a_warning(cells):
    text = "Job,Machine,Time,Capacity\nA,oven,1,{}\nB,oven,1,{}".format(*cells.split())
    orders = read(text)
    assert orders.shops[0].machines == ("oven",)
    assert offered_flags(*orders.warnings) == ["places=Capacity", "places="]
    if cells == "8 8":
        assert read(text, ["places=Capacity"]).shops[0].machines == ("oven #1", "oven #2")
    else:
        with pytest.raises(TraceError, match=r"places \('Capacity'\) must be"):
            read(text, ["places=Capacity"])


def test_places_never_merge_with_other_machines_or_pass_the_limit():
    with pytest.raises(TraceError, match="line 4: machine must not be named like a place"):
        read("order,machine,time,places\nA,oven,1,2\nB,oven,1,\nC,oven #2,1,")
    with pytest.raises(TraceError, match="250,000 operations, counting each alternative"):
        read("order,machine,time,places\n" + "\n".join(f"{order},yard,1,1e9" for order in range(500)))
