"""The ``schedule`` command: its screen, its files and its imports."""

import subprocess
import sys
from html import unescape
from pathlib import Path

import numpy as np
import pytest

from camac_dra.apps.shop.scheduling import Plan, schedule_orders
from camac_dra.run import main
from camac_dra.training.evaluation.allocation.schedules import check_schedule_path, gantt_chart
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.shop import Schedule, Shop
from tests.recipes import Recipe
from tests.test_job_shop import command

ORDERS = 'order,machine,time,due\n=A1,saw,0.1,5\n=A1,mill,0.2,5\n"b;<i>",mill,15.7,9\n'


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("orders.csv").write_text(ORDERS)


@pytest.mark.slow
def test_the_plan_has_round_numbers_and_names_stay_text():
    screen = command("schedule", "orders.csv", "--output", "new/plan.csv", "--effort", 0.1)
    assert Path("new/plan.csv").read_text().splitlines() == [
        "order,step,machine,start,end",
        '"\'=A1","1","saw",0,0.1',
        '"\'=A1","2","mill",0.1,0.3',
        '"b;<i>","1","mill",0.3,16',
    ]
    assert "1 of 2 orders will be late: b;<i> by 7." in screen
    assert "tardiness is 7, which is 60.2 % less than the 17.6 of dispatching by earliest due date" in screen
    page = Path("new/plan.html").read_text("utf-8")
    assert "60.2" in page
    assert "<i>" not in page.replace("<i></i>", "")


@pytest.mark.parametrize(
    ("agents", "rule", "verdict"),
    [
        (8, 10, "contributed: the search ended 20.0 % lower from their plan"),
        (10, 9, "did not contribute: the search ended 10.0 % lower from a rule's"),
        (10, 10 + 1e-12, "made no difference"),
    ],
)
def test_the_summary_says_whether_the_agents_contributed(agents, rule, verdict):
    shop = Shop("shop", ("a",), ("saw",), np.zeros(1, int), np.zeros(1, int), np.ones(1))
    textbook, from_rule, from_agents = (
        Schedule(shop, np.array([[end - 1.0, end]])) for end in (20, rule, agents)
    )
    plan = Plan({"mwkr": textbook}, from_rule, from_agents)
    assert verdict in plan.summary()[1]
    assert plan.lateness() == f"All orders are done at {min(agents, rule)}."


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("--output orders.csv", "--output: orders.csv is also an input file"),
        ("--output plan.xlsx", "--output: the file name must end in .csv"),
        ("--output plan.csv --checkpoint runs/none", "runs/none: no such run"),
        ("--output plan.csv --training.seed 1", "does not accept settings"),
        ("--output plan.csv --hours always", "--hours"),
    ],
)
def test_bad_options_write_nothing(words, message, capsys):
    assert main(["schedule", "orders.csv", *words.split()]) == 2
    assert message in capsys.readouterr().err
    assert [(file.name, file.read_text()) for file in Path().iterdir()] == [("orders.csv", ORDERS)]


def test_only_a_plans_page_is_replaced(capsys):
    words = ["schedule", "orders.csv", "--output", "plan.csv", "--effort", "0"]
    Path("plan.html").write_text("<h1>Holiday plan</h1>")
    assert main(words) == 2
    assert "would replace plan.html, an unrelated file" in capsys.readouterr().err
    assert (Path("plan.html").read_text(), Path("plan.csv").exists()) == ("<h1>Holiday plan</h1>", False)
    Path("plan.html").unlink()
    assert [main(words), main(words)] == [0, 0]


def test_only_a_gantt_chart_is_replaced():
    shop = Shop("shop", ("a",), ("saw",), np.zeros(1, int), np.zeros(1, int), np.ones(1))
    Path("plan.svg").write_text(gantt_chart({"edd": Schedule(shop, np.array([[0.0, 1.0]]))}).svg(), "utf-8")
    check_schedule_path("plan.csv")
    Path("plan.svg").write_text("<svg/>")
    with pytest.raises(ConfigurationError, match=r"would replace plan\.svg"):
        check_schedule_path("plan.csv")


def test_the_manuals_examples_run():
    recipe = Recipe("docs/apps/orders.md", "One plan for your orders")
    Path("orders.csv").write_text(recipe.block("csv"))
    _, mid_shift = recipe.commands
    screen = command(*mid_shift)
    assert " ".join(recipe.block("text").split()) in screen
    exec(recipe.block("python"), {})
    assert Path("from_python.csv").read_text() == Path("plan.csv").read_text()


@pytest.mark.slow
def test_a_bad_header_is_refused_without_torch_and_a_plan_needs_no_ray():
    Path("bad.csv").write_text("job;where\n1;saw\n")
    program = (
        "import sys; from camac_dra.run import main\n"
        "assert main('schedule bad.csv --output plan.csv --checkpoint builtin:order_book'.split()) == 2\n"
        "assert 'torch' not in sys.modules\n"
        "assert main('schedule orders.csv --output plan.csv'.split()) == 0\n"
        "assert 'torch' in sys.modules and 'ray' not in sys.modules"
    )
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=250)
    assert done.returncode == 0, done.stderr
    assert "the header must contain" in done.stderr


def test_a_warning_is_shown_once_and_beside_the_verdict():
    Path("orders.csv").write_text("order,machine,time,due\na,saw,5,1\n")
    screen = command("schedule", "orders.csv", "--output", "plan.csv", "--effort", 0)
    plan = schedule_orders("orders.csv", effort=0)
    (warning,) = plan.warnings
    assert warning in plan.summary()
    page = unescape(Path("plan.html").read_text("utf-8"))
    assert screen.count(warning) == page.count(warning) == 1
    assert screen.index("Result:") < screen.index(f"WARNING: {warning}")
    assert page.index("</h1>") < page.index(f"Warning:</strong> {warning}") < page.index("</header>")


def test_the_screen_lists_the_busiest_machines_and_the_page_all():
    rows = "".join(f"o{number},m{number},{30 * number}\n" for number in range(1, 71))
    Path("orders.csv").write_text(f"order,machine,minutes\n{rows}")
    screen = command("schedule", "orders.csv", "--output", "plan.csv", "--effort", 0)
    assert "Machines: The work totals 1,242.50 h. 35.00 h m70 34.50 h m69" in screen
    assert "25.50 h m51 These are the busiest of 70 machines." in screen
    assert Path("plan.html").read_text("utf-8").count("<bdi>") == 70


def test_columns_that_cannot_be_followed_are_explained(capsys):
    Path("orders.csv").write_text("order,machine,time,Status\na,saw,1,Completed\n")
    assert main(["schedule", "orders.csv", "--output", "a.csv"]) == 2
    assert "'Status' marks every row as finished" in capsys.readouterr().err
    Path("orders.csv").write_text("order,machine,time,Down from,Down until\na,saw,1,,\n,saw,,50,60\n")
    assert main(["schedule", "orders.csv", "--output", "b.csv"]) == 2
    assert "'Down from' is not supported" in capsys.readouterr().err
