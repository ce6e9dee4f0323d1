"""Tests that unambiguous order tables are read, and ambiguous ones are refused."""

import io
import random
import re
import shlex
from dataclasses import replace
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
    return orders


def refusal(text, flags=(), **options):
    with pytest.raises(TraceError, match=r"week\.csv|--hours") as caught:
        read(text, flags, **options)
    return str(caught.value)


def offered_flags(message):
    return [shlex.split(flag)[0] for flag in re.findall(r"--columns (\w+=(?:'[^']*'|\w*))", message)]


def work(orders):
    shop = orders.shops[0]
    return (shop.time + (0 if shop.setup is None else shop.setup))[shop.first_option].sum()


@pytest.mark.parametrize(
    ("text", "column", "one", "other"),
    [
        ("Job,Seq,Machine,Minutes\nA,1,welder,480\nA,1,sewing,45", "Seq", 480, 525),
        ("Job,Operation,Machine,Minutes\nA,Cut,saw,5\nA,Cut,laser,7", "Operation", 5, 12),
        ("Job,Machine,Total Time in Mins,Expected Time Required (In Mins)\nA,a,35,120", "Expected", 35, 120),
        ("order,machine,time,Remaining hours\nA,a,8,2", "Remaining hours", 8, 2),
        ("Job,Machine,Time,Planned\nA,a,2,8", "Planned", 2, 8),
        ("order,machine,time,duration\nA,a,8,2", "duration", 8, 2),
        ("Job,Machine,Run time,Planned Qty\nA,a,3,400", "Planned Qty", 3, 1200),
        ("Job,Op,Machine,Minutes\nA,1,M1,5\nA,1,M2,7\nB,1,M1,1", "Op", 6, 13),
        ("order,Sequence,Operation,machine,time\nA,0,10,a,1\nA,0,20,b,2", "Operation", 1, 3),
        ("order,step,Tätigkeit,machine,time\nA,1,Sägen,a,1\nA,1,Bohren,b,2", "Tätigkeit", 1, 3),
        ("Job,Machine,Run hours,Setup\nA,a,2,30", "Setup", 2.5, 32),
        ("Job,Machine,Cycle time,Qty\nA,a,1:30,2\nA,b,1 h,2", "Cycle time", 5, 123),
        ("Job,Machine,Cycle time,Qty,Cavities\nA,a,1,8,4", "Cavities", 2, 8),
        ("Job,Machine,Unit time,Qty,Base qty\nA,a,60,100,50", "Base qty", 120, 6000),
        ("Job,Machine,Minutes per 100,Qty,Base qty\nA,a,60,100,\nA,b,1,100,50", "Base qty", 62, 61),
        ("Job,Machine,Time,Cancelled\nA,a,1,yes\nB,b,2,no", "Cancelled", 2, 3),
        ("Job,Op,Machine,Time\nA,1,Station 1,2\nA,1,Station 2,3\nB,1,saw,1", "Op", 3, 6),
        ("Job,Op,Machine,Time\nA,1,Press 1,2\nA,1,Press 2,3\nB,1,Press 1,1\nB,2,Press 2,1", "Op", 4, 7),
        ("Job,Machine,Minutes,H\nA,a,30,1", "'H'", 1, 30),
        ("Job,Machine,Time,Status,System status\nA,a,1,Open,REL CNF\nB,b,2,Open,REL", "System status", 2, 3),
        ("Job,Machine,Hours,EstSetHours\nA,a,2,1", "EstSetHours", 2, 3),
        ("Job,Machine,Time,Stk\nA,a,2,500", "Stk", 2, 1000),
        ("Job,Op,Machine,Time,Part description\nA,1,saw,2,Leg\nA,1,paint,3,Leg\nA,2,c,1,Leg", "Op", 3, 6),
        ("Job,Op,Machine,Unit time,Qty\nA,1,Mill 1,2,60\nA,1,Mill 2,2,40", "Op", 120, 200),
        ("Job,Machine,Time,Zustand\nA,a,1,fertig\nA,b,2,offen", "Zustand", 2, 3),
        ("Job,Machine,Time,Status\nA,a,1,Done\nA,b,2,In progress", "In progress", 2, 3),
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
def test_a_refusal_offers_both_readings(text, column, one, other):
    message = refusal(text)
    assert column in message
    assert {work(read(text, [flag])) for flag in offered_flags(message)[-2:]} == {one, other}


@pytest.mark.parametrize("heading", ["Operation", "Op description", "Item", "Notes"])
def test_different_work_under_one_step_number_is_named(heading):
    text = f"order,step,{heading},machine,time\nA,1,Cut,a,1\nA,2,Weld,b,48\nA,2,Sew,c,45\nB,1,Cut,a|b,1"
    assert re.search(rf"line 3: .*'{heading}' differs \('Weld', 'Sew'\)", refusal(text))
    assert work(read(text, ["step="])) == 95


@pytest.mark.parametrize("heading", ["AVO", "Lfd. Nr."])
def test_a_column_that_numbers_the_route_is_not_ignored(heading):
    text = f"Auftrag,{heading},Arbeitsgang,Maschine,Dauer\nA,20,Drehen,b,2\nA,10,Sägen,a,1"
    assert routes(read(text, offered_flags(refusal(text))[:1]).shops[0]) == {"A": [{"a": 1}, {"b": 2}]}


@pytest.mark.parametrize(
    "text",
    [
        "Job,Sequence,AFO,Machine,Time\nA,1,300,Saw,2\nA,2,100,Mill,3",
        "Auftrag,Vorgang,AVO,Maschine,Dauer\nA,10,300,Saw,2\nA,20,100,Mill,3",
        "Job,Machine,Time,Temp\nA,Saw,2,180\nA,Mill,3,170",
        "Auftrag,Maschine,Dauer,Termin\nA,Saw,2,KW12\nA,Mill,3,fix",
        "Job,Machine,Total hours,Qty,UoM\nA,Saw,2,3,EA\nA,Mill,3,3,HR",
        "Order,Work center,Time,System status\nA,Saw,2,REL  MSPT PRC\nA,Mill,3,REL  GMPS NMAT",
    ],
)
def test_a_side_column_changes_nothing(text):
    assert routes(read(text).shops[0]) == {"A": [{"Saw": 2}, {"Mill": 3}]}


@pytest.mark.parametrize(
    ("text", "flag"),
    [
        ("Job,Machine,L (mm),W (mm),H,Run\nA,Saw,100,20,40,5", "time=H"),
        ("Job,Machine,H,M\nA,Saw,1,30", "time=H"),
        ("Auftrag,Maschine,Zeit,Minuten\nA,Saw,08:00,20", "time=Minuten"),
        ("Job,Machine,Standard,Run\nA,Saw,9001,5", "time=Standard"),
        ("FA,Order ref,Machine,Time\n1,A,Saw,2\n1,B,Saw,3", "order=FA"),
        ("Job,AFO,Machine,Time\nA,300,Saw,2\nA,100,Mill,3", "step=AFO"),
        ("Job,Machine,Time,Machine unit\nA,Saw,2,H\nB,Saw,3,D", "unit=Machine unit"),
        ("Job,Machine,Time,UoM\nA,Saw,2,H\nB,Saw,3,MIN", "unit=UoM"),
        ("Job,Machine,Hours,Eckendtermin,Ship date\nA,Saw,2,2025-03-13,2025-03-20", "due=Ship date"),
        ("Job,Machine,Hours,Setup,Setup unit\nA,a,2,10,min\nB,a,3,1,h\nC,a,3,2,", "setup_unit="),
    ],
)
def test_an_unclear_column_is_only_offered(text, flag):
    assert flag in offered_flags(refusal(text))


@pytest.mark.parametrize("row", ["Total,,,3", ",,Sum:,3"])
def test_a_total_row_is_the_only_error(row):
    message = refusal(f"Job,Op,Machine,Time\nA,1,a,1\nB,1,b,2\n{row}")
    assert re.fullmatch(r".*line 4: time must not be a total \(remove this row\).*", message)


def test_a_table_in_windows_1252_is_read():
    Path("week.csv").write_text("order,machine,minutes\n1,Säge,10\n2,Mill,20\n", encoding="cp1252")
    assert read_orders("week.csv", ReadOptions()).shops[0].machines == ("Mill", "Säge")


def test_the_summary_names_each_role_before_its_heading():
    layout = read("Job,machine,time,Deadline,Status\nA,a,1,5,open").layout
    assert layout == "Columns: order ('Job'), machine, time, due ('Deadline'), status."


@pytest.mark.parametrize(("limit", "plain"), [("MAX_ORDERS", True), ("MAX_BOOK_ORDERS", False)])
def test_too_many_orders_are_refused_before_any_cell_is_converted(monkeypatch, limit, plain):
    monkeypatch.setattr(f"camac_dra.tables.shop_limits.{limit}", 1)
    assert "2 orders, but the limit is 1" in refusal("Job,Machine,Time\nA,a,1\nB,a,soon", plain=plain)


@pytest.mark.parametrize(
    "text",
    [
        "Job,Machine,Run time,Run Time Unit of Meas. Code,Setup,Setup unit\nA,a,12,MINUTES,0.5,H",
        "Auftrag,Maschine,te [min],Menge,tr [h]\nA,a,3,4,0.5",
    ],
)
def test_a_setup_has_its_own_unit(text):
    np.testing.assert_equal([(shop := read(text).shops[0]).time, shop.setup], [[12], [30]])


@pytest.mark.parametrize(
    ("text", "causes"),
    [
        ("Ticket,Resource group,Shop hours,Qty\nA,a,2,5", ["=Ticket,machine='Res", "='Shop", "=Qty"]),
        ("Job,Machine,Time,Ship by\nA,a,1,2027-03-12", ["due='Ship by'", "--time_unit", "--now"]),
        ("Job,Machine,Hours,Prep\nA,a,1,30", ["setup=Prep", "setup='Prep (min)'"]),
        ("Job,Machine,Time,Phase\nA,a,1,Done\nA,b,1,On hold", ["status=Phase", "status='Phase!'"]),
        ("Job,Op,Machine,Time,Qty\nA,1,a,1,5\nA,,b,?,5", ["step=", "time must", "quantity=Qty"]),
        ("Job,Machine,Time,Due,Needs\nA,a,1,5,\nA,b,1,6,B", ["must be the same", "predecessors="]),
        ("Job,Machine,Time,Qty\nA,,1,5", ["machine must not be empty", "quantity=Qty"]),
        ("Job,Machine,Hours,Due\nA,a,1,01/02/2024", ["--now", "day or the month"]),
    ],
)
def test_no_cause_hides_another(text, causes):
    message = refusal(text)
    assert [cause for cause in causes if cause not in message] == []


def test_one_refusal_lists_every_doubt():
    text = (
        "Job,Op,Machine,Run hours,Qty,Setup,Weight,Capacity,Predecessor,Due,Due date\n"
        "A,10,oven,1,4,30,900,3,,2024-03-05,\nA,10,mill,1,4,30,,3,,,\nB,10,oven,1,2,45,12,3,A,2024-03-06,"
    ).replace("Due,", "Due by,")
    message = refusal(text)
    assert "--now" in message
    flags = {flag.partition("=")[0]: flag for flag in reversed(offered_flags(message))}
    assert flags.keys() == {"step", "quantity", "setup", "weight", "places", "predecessors", "due"}
    assert work(read(text, flags.values(), now="2024-03-04")) == pytest.approx(10 + 105 / 3600)


@pytest.mark.parametrize(
    ("text", "pattern"),
    [
        ("Job,Machine,Hours\nA,a,1\nA,b,0\nB,a,0", "line 3: a 0 in 'Hours' may stand for a missing value"),
        ("Job,Machine,Time\nA,a,1\nA,b,1\nA,c,1\nA,a|b,0|1", "line 5: a 0 in"),
        ("Job,Machine,Cycle time,Qty\nA,a,1,2\nB,a,1,0", "a 0 in 'Cycle time' or 'Qty'"),
        ("Job,Machine,Minutes per piece\nA,a,1", "has no quantity"),
        ("Job,Machine,Time,Weight,Due\nA,a,1,900,9\nB,a,1,12,9", "'Weight' may be a mass"),
        ("order,machine,time,weight,due\nA,a,1,12.5,9\nB,a,1,8,9", "may be a mass"),
        ("Job,Machine,Time,Ship by\nA,a,1,2027-03-12", "(?s)'Ship by' may be the due date.*--now"),
        ("Job,Machine,Time,Fällig\nA,a,1,12.03.2027", "--columns due='Fällig'"),
        ("Job,Machine,Time,Material available\nA,a,1,3/12/27", "--columns release='Material available'"),
        ("Job,Machine,Time,Start after\nA,a,1,5", "may be the earliest start"),
        ("Job,Machine,Time,Needs\n1,a,1,\n2,a,1,1", "'Needs' has '1'"),
        ("Job,Machine,Time,Op status,Order status\nA,a,1,Open,On hold", "'Order status' suggests"),
        ("Job,Machine,Time\nA,Saw #01,1\nB,saw-1,1", "'Saw #01', 'saw-1' may be one machine"),
        ("Job,Machine,Time,Setup,Family\nA,a,1,1,steel\nB,a,1,1,steel.", "'steel.' may be one family"),
        ("Job,Machine,Time,Not before\nA,a,1,5", "may be the earliest start"),
        ("Job,Machine,Time,Oven positions\nA,a,1,3", "--columns places='Oven positions'"),
        ("Job,Machine,Time,Capacity\nA,a,6,7\nB,a,6,7", "'Capacity' may be the number of orders"),
        ("order,machine,time,Qty done\nA,a,1,50", "'Qty done' suggests that work has been done"),
        ("order,machine,time,Status\nA,a,1,Done", "marks every row as finished"),
        ("order,machine,time,Status\nA,a,1,On hold", "'On hold' in 'Status'"),
        ("order,step,machine,time,Status\nA,1,a,1,Done\nA,1,b,1,", "only one of this step's rows"),
        ("order,machine,time,Unit code\nA,a,1,MIN", "'Unit code' may be the unit"),
        ("Job,Machine,Time,Unit\nA,a,1,H\nA,b,1,PC", "must be a unit of time"),
        ("Job,Machine,Time,Weight,Due\nA,a,1,9 kg,9", "must be a finite number"),
        ("Job,Machine,Time,System status\nA,a,1,REL PCNF", "'REL PCNF' in 'System status'"),
        ("order,machine,time,Predecessors\nA,a,1,\nB,b,1,A", "line 3: 'Predecessors' has 'A'"),
        ("order,machine,time,Needs\nframe,a,1,\nbike,b,1,frame", "'Needs' has 'frame'"),
        ("Job,Machine,Duration\nA,a,45:30", r"time='Duration \(mm:ss\)'"),
        ('Job,Machines,Time\nA,"M1,M2","3,5"', "may be a route"),
        ("Job,Machine,Time\nA,saw,1\nB,saw/drill,1", "may be several machines"),
        ("order,machine,time\na1,saw,1\nA1,saw,1", "'a1' and 'A1'"),
        ("Job,Machine,Time\nA,a,1\nA,c,1\n,b,2", "line 4: this row has no order"),
        ("order,machine,time,unavailable_until\nA,saw,1,\n,swa,,4", "'swa' is stopped.*Did you mean 'saw'"),
    ],
)
def test_a_doubt_is_refused_until_its_option_settles_it(text, pattern):
    message = refusal(text)
    assert re.search(pattern, message)
    assert read(text, offered_flags(message.partition("To read")[0])[-1:], lenient=True).doubts == ()


@pytest.mark.parametrize(
    ("text", "flag", "pattern"),
    [
        ('Job,Where,Time\nA,"M1,M2",3', "machine=Where", "may be a route"),
        ("Job,Machine,Span\nA,a,1\nB,a,0", "time=Span", "missing value"),
        ("Job,Machine,Span\nA,a,1\nB,a,0", "time=Span (h)", "missing value"),
        ("Job,Machine,Time,Zustand\nA,a,1,On hold\nA,b,1,Done", "status=Zustand", "'On hold'"),
        ("Job,Machine,Time,Nr\nA,saw,1,1\nA,oven,9,1", "step=Nr", "separate operations"),
    ],
)
def test_naming_an_unknown_heading_does_not_confirm_its_cells(text, flag, pattern):
    message = refusal(text, [flag])
    assert pattern in message
    assert f"{flag}!" in offered_flags(message)
    assert read(text, [f"{flag}!"], lenient=True).doubts == ()


@pytest.mark.parametrize(
    ("text", "options", "flag"),
    [
        ("order,machine,time,Slots\nA,a,1,am\nB,a,2,pm", {}, "places="),
        ("order,machine,time,places\nA,a|b,1,2\nB,a,2,", {}, "places="),
        ("order,machine,time per piece,Qty,Base qty\nA,a,3,1,1 PC", {}, "base_quantity="),
        ("order,machine,hours,Ship date\nA,a,1,TBD\nB,a,2,2024-03-09", {"now": "2024-03-04"}, "due="),
        ("order,machine,cycle time,qty\nA,a,1,\nB,a,2,7", {"plain": True}, "quantity="),
    ],
)
def test_an_unreadable_guessed_column_can_be_left_out(text, options, flag):
    assert offered_flags(refusal(text, **options).partition("To read")[0])[-1] == flag
    assert work(read(text, [flag], **options)) == work(read(text, legacy=True, **options)) == 3


@pytest.mark.parametrize(
    ("text", "plain", "route"),
    [
        ("order,machine,cycle time,qty\nA,a,1,10\nA,b,3,20", True, [{"a": 1}, {"b": 3}]),
        ("order,machine,time,Status\nA,Saw,1,Done\nA,saw,3,", False, [{"Saw": 1}, {"saw": 3}]),
        ("order,machine,time,Capacity\nA,oven,1,2\nB,oven,1,2", False, [{"oven #1": 1, "oven #2": 1}]),
        ("order,machine,time,Slots\nA,oven,1,8\nB,oven,1,8", False, [{"oven": 1}]),
        ("order,machine,time,AVO\nA,a,1,20\nA,b,2,10", False, [{"a": 1}, {"b": 2}]),
        ("order,machine,time,Run time unit\nA,a,1,H\nA,b,2,MIN", False, [{"a": 1}, {"b": 2}]),
        ("order,machine,time,unit\nA,a,1,STD", False, [{"a": 1}]),
        ("order,machine,Minutes,Minutes per 100,Qty,Base qty\nA,a,2,9,10,5", False, [{"a": 20}]),
    ],
)
def test_a_stored_run_keeps_the_reading_of_its_release(text, plain, route):
    assert routes(read(text, legacy=True, plain=plain).shops[0])["A"] == route


def test_only_case_and_spaces_within_an_instance_merge_names():
    rows = ["1,A,CNC-1", "1,A,CNC1", "1,A,cnc 1", "1,A,1 11", "1,A,11 1", "2,a,Cnc1"]
    text = "instance,order,machine,time\n" + "\n".join(f"{row},1" for row in rows)
    one, other = read(text, ["machine=machine"]).shops
    assert (one.machines, other.machines) == (("1 11", "11 1", "CNC-1", "CNC1"), ("Cnc1",))


def test_equal_headings_are_not_offered_as_a_choice():
    message = refusal("order,machine,time,Due,Due\nA,a,1,2,3")
    assert "due exactly once. Remove or rename one." in message


@pytest.mark.parametrize("heading", ["Qty", "Setup", "Release", "Places"])
def test_a_plain_job_shop_refuses_what_it_would_ignore(heading):
    text = f"order,machine,time,{heading}\nA,a,2,3"
    assert work(read(text, offered_flags(refusal(text, plain=True))[-1:], plain=True)) == 2


@pytest.mark.parametrize("plain", [False, True])
@pytest.mark.parametrize(
    ("text", "total"),
    [
        ("Job,Machine,Minutes per piece,Qty\nA,a,6,100", 600),
        ("Job,Machine,Minutes per 100,Qty\nA,a,60,100", 60),
        ("Job,Machine,Hours/1000 pcs,Qty\nA,a,60,100", 6),
        ("Job,Machine,Time,OpComplete\nA,a,1,TRUE\nB,b,2,FALSE", 2),
        ("Job,Machine,Time,Systemstatus\nA,a,1,FREI RÜCK\nA,b,2,FREI DRUC", 2),
        ("Job,Machine,Vorgabezeit,Zeiteinheit\nA,a,1,STD\nA,b,2,MIN", 62),
        ("Job,Machine,Minutes,Standard\nA,a,5,DIN 933", 5),
        ("Job,Machine,Time,Done?\nA,a,1,TRUE\nA,b,2,FALSE", 2),
        ("Job,Machine,Time,Order status\nA,a,1,Closed\nA,b,2,\nB,a,4,Open", 4),
    ],
)
def test_a_plain_meaning_is_read(text, total, plain):
    assert work(read(text, plain=plain)) == total


@pytest.mark.parametrize(
    "text", ['Job,Machine,Unit time,Qty\nA,a,1.5,"1,400"', "Job;Machine;Unit time;Qty\nA;a;1,5;1.400"]
)
def test_a_quantity_may_have_thousands(text):
    Path("week.csv").write_text(text)
    assert work(read_orders("week.csv", ReadOptions())) == 2100


@pytest.mark.parametrize("seed", range(10))
def test_finished_rows_and_spellings_change_nothing_else(seed):
    rng = random.Random(seed)
    book = random_routes(rng)
    done = {order: rng.randrange(len(route)) for order, route in book.items()}
    rows = ["Job,Machine,Time,Due,Status"]
    for order, route in book.items():
        for step, times in enumerate(route):
            names = "|".join(rng.choice(["M", "m", "M ", "m\xa0"]) + name[1:] for name in times)
            status = rng.choice(["Done", "COMPLETED"] if step < done[order] else ["", "Open", "not started"])
            rows.append(f"{order},{names},{'|'.join(map(str, times.values()))},{'' if step else 77},{status}")
    (shop,) = read("\n".join(rows)).shops
    spelt = replace(shop, machines=tuple("M" + re.sub(r"\D", "", name) for name in shop.machines))
    assert len(set(spelt.machines)) == len(shop.machines)
    assert routes(spelt) == {order: route[done[order] :] for order, route in book.items()}
    assert set(shop.due) == {77}
    assert len(read("\n".join(rows), history=True).shops[0].first_option) == len(rows) - 1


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
        "Job,Op,Machine,Time\nA,10,Mill 1,3\nA,10,Mill 2,4\nB,10,saw,3",
        "Job,Op,Machine,Time\n1,1,M1,3\n1,1,M2,4\n1,2,M2,2\n1,2,M3,5\n2,1,M1,3\n2,1,M3,3",
        "Job,Op,Machine,Time,Predecessor\nA,10,a,1,\nA,20,b,1,10\n10,10,a,1,",
        "Job,Op,Machine,Time,Predecessor,Status\nA,1,a,1,,Done\nA,2,b,1,1,Firm\nA,3,b,1,A-2,",
        "Job,Machine,Time,Sales amount,Setup sheet,Min thickness,Print date,Drawing\nA,a,1,9,9,9,1/2/24,Done",
        "Job,Machine,Time,Unit,Setup,Setup unit\nA,a,1,MIN,15,MIN",
        "Job,Machine,Time,Description\nA,a,1,Rough\nA,b,1,Finished",
        "Job,Machine,Time,Part,Order date,State,Finished good,Capacity kg\nA,a,1,100-200-30,1/2/24,TX,F1,90",
        "Job,Machine,Duration\nA,a,1:30\n,b,0:20\n,c,0:00\nB,a,2:00",
        "Job,Machine,Time,Due,Weight\nA,a,1,9,4\nB,a,1,9,2",
        "Job,Machine,Time,Workers,Price\nA,a,1,2,90\nA,b,1,1,30\nA,c,1,2,50",
        "Job,Op,Machine,Time,Line\nA,20,a,1,20\nA,10,b,1,10",
        "Job,Machine,Time,UoM,Einheit\nA,a,1,EA,ST",
        "Job,Machine,Time,running\nA,a,0,yes",
    ],
)
def test_a_clear_table_is_not_refused(text):
    assert read(text, lenient=True).doubts == ()


def test_only_other_sheets_of_orders_need_a_choice():
    rows = [["order", "machine", "time"], ["A", "saw", 1]]
    Path("book.xlsx").write_bytes(a_workbook({"Week 1": rows, "Help": [["Read me"]], "Week 2": rows}))
    with pytest.raises(TraceError, match=r"'Week 1', 'Week 2' all hold orders.*--sheet"):
        read_orders("book.xlsx", ReadOptions())
    assert work(read_orders("book.xlsx", ReadOptions(sheet="Week 1"))) == 1
    Path("book.xlsx").write_bytes(a_workbook({"Week 1": rows, "Help": [["Read me"]]}))
    assert work(read_orders("book.xlsx", ReadOptions())) == 1


def test_the_notes_of_a_stored_run_end_with_its_doubts():
    refusal("Job,Machine,Run time,Planned Qty,Customer\nA,a,3,400,x")
    assert (
        OrderFile(orders="week.csv", reading_version=1)
        .notes()[-1]
        .startswith("Warning: week.csv: 'Planned Qty' may be")
    )


@pytest.mark.parametrize(
    ("hours", "by_day"),
    [
        ("Mon-Fri 9:00-5:00", ["09:00-17:00"]),
        ("Mon-Fri 08:30-04:30, Sat 08:30-04:30", ["08:30-16:30"]),
        ("8-12 1-5", ["13:00-17:00"]),
        ("12:30-5:00", ["12:30-17:00"]),
        ("Mon-Fri 22:00-06:00", []),
        ("06:00-02:00", []),
        ("04:00-11:00 14:00-00:30", []),
        ("6:00-14:00 14:00-0:00", []),
    ],
)
def test_hours_on_a_12_hour_clock_are_a_doubt(hours, by_day):
    warnings = read("order,machine,hours\nA,a,1", now="2024-03-04", hours=hours, lenient=True).doubts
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
    assert routes(once.shops[0]) == book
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
        ("order,machine,time\nA,a,1\n,Total,1", {}, "line 3: time must not be a total"),
        ("Order,Product,Quantity,Due\nA,P1,5,9", {}, "second table, join .*Routes in a second table"),
        ("Product,Step,Machine,Time\nP1,1,a,5", {}, "second table"),
        ("order,machine,Unit/hour,Qty\nA,a,50,100", {}, "must contain time"),
        ("order,machine,L,W,H\nA,a,5,4,3", {}, "must contain time"),
        ("order,machine,Span\nA,a,5", {}, r"time=HEADING\.$"),
    ],
)
def test_a_refusal_names_its_cause(text, options, message):
    with pytest.raises(TraceError, match=message):
        read(text, **options)


def test_the_manuals_recipe_joins_orders_and_routes():
    manual = (ROOT / "docs" / "apps" / "orders.md").read_text()
    recipe = re.search(r"### Routes in a second table.*?```python\n(.*?)```", manual, re.DOTALL)[1]
    orders = "order,product,quantity,due\n007,01,10,90\n007,02,5,90\n007,02,1,99\n8,01,1,60\n"
    Path("orders.csv").write_text(orders)
    Path("routes.csv").write_text("product,step,machine,minutes per piece\n01,2,b,3\n01,1,a,2\n02,1,b,4\n")
    exec(recipe, {})
    joined = read_orders("operations.csv", ReadOptions())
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
    orders = read("Job,Machine,Time,Slots\nA,saw,1,\nA,oven,8,2\nB,oven,7,\nB,oven,6,\nC,oven|saw,5,")
    assert routes(orders.shops[0]) == {
        "A": [{"saw": 1}, {"oven #1": 8, "oven #2": 8}],
        "B": [{"oven #1": 7, "oven #2": 7}, {"oven #1": 6, "oven #2": 6}],
        "C": [{"oven #1": 5, "oven #2": 5, "saw": 5}],
    }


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
    with pytest.raises(TraceError, match="line 5: running must mark only one operation of a machine"):
        read(text + "D,oven,1,yes,2,")


@pytest.mark.parametrize("cells", ["8 8", "2 3", "1.5 1.5", "0 0", "large large"])
def test_a_capacity_is_read_only_as_a_number_of_places(cells):
    text = "Job,Machine,Time,Capacity\nA,oven,1,{}\nB,oven,1,{}".format(*cells.split())
    assert read(text, ["places="]).shops[0].machines == ("oven",)
    if cells == "8 8":
        assert read(text, ["places=Capacity"]).shops[0].machines == ("oven #1", "oven #2")
    else:
        assert "places ('Capacity') must be" in refusal(text, ["places=Capacity"])


def test_places_never_merge_with_other_machines_or_pass_the_limit():
    with pytest.raises(TraceError, match="line 4: machine must not be named like a place"):
        read("order,machine,time,places\nA,oven,1,2\nB,oven,1,\nC,oven #2,1,")
    with pytest.raises(TraceError, match="250,000 operations, counting each alternative"):
        read("order,machine,time,places\n" + "\n".join(f"{order},yard,1,1e9" for order in range(500)))


@pytest.mark.parametrize(
    ("row", "fault"),
    [
        ("A,M1/M2,3/4/5,", "must be one value, or one for each machine"),
        ("A,M1|2|3,3,", "must give each name in full"),
        ("A,M1|M1,3,", "must be listed only once"),
        ("Total,,3,", "must not be a total"),
    ],
)
def test_a_malformed_row_hides_no_later_doubt(row, fault):
    text = f"Job,Machine,Minutes,Weight,Due\nB,M1,5,900,60\nC,M2,7,12,90\nA,M2,1,,\n{row},"
    first, second = refusal(text).splitlines()
    assert fault in first
    assert "may be a mass" in second


def test_a_missing_time_column_hides_no_later_doubt():
    text = "Job,Machine,Weight,Due\nA,a,900,2025-03-04\nB,b,12,2025-03-05"
    header, start, weight = refusal(text).splitlines()
    assert "the header must contain time" in header
    assert "--now" in start
    assert "may be a mass" in weight


def test_mixed_date_formats_hide_no_later_doubt():
    text = "Job,Machine,Minutes,Weight,Due\nA,a,1,900,25/03/2025\nB,b,2,12,03/26/2025"
    dates, weight = refusal(text, now="2025-03-03").splitlines()
    assert "day and month in the same sequence" in dates
    assert "may be a mass" in weight
