"""The flags that describe a table of orders, and the notes on the screen and in the reports."""

import json
import re
from datetime import date
from pathlib import Path

import pytest

from camac_dra.cli.data import with_data
from camac_dra.environment.dynamics_api import dynamics_class
from camac_dra.environment.scenarios.job_shop.dynamics import JobShop
from camac_dra.environment.scenarios.job_shop.order_file import OrderFile
from camac_dra.run import main
from camac_dra.training.evaluation.tasks import task_for
from camac_dra.utils.config.config_loader import build_config
from camac_dra.utils.errors import TraceError

DATA = ["--config", "job_shop", "--data", "orders.csv", "--columns", "order=Part,time=Span, net"]


class FirstShopOnly(JobShop):
    @classmethod
    def data_options(cls, path):
        return {"orders": path, "instances": ["plain"]}, 1


class DatedShop(JobShop):
    class Settings(JobShop.Settings):
        plain = False

    @classmethod
    def select_data(cls, problem, path, *, trains):
        return {"orders": path, "evaluation": {"sigma": 0.5}}, None


@pytest.fixture(autouse=True)
def _orders(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("orders.csv").write_text('Part,machine,"Span, net",due,<b>[/x]\nA,saw,5,9,\nB,saw,3,9,\n')
    Path("plain.csv").write_text("order,machine,time\nA,saw,5\n")


def config_of(scenario):
    return build_config("job_shop", {"environment.dynamics.kind": f"{__name__}.{scenario.__name__}"})


def assert_notes_are_shown_once(capsys):
    screen = " ".join("".join(capsys.readouterr()).split())
    (report,) = Path().rglob("report.html")
    for text, heading in ((screen, "<b>[/x]"), (report.read_text(), "&lt;b&gt;[/x]")):
        assert [
            text.count(phrase) for phrase in ("Read 2 orders", "This scenario reads no due dates", heading)
        ] == [
            1,
            1,
            1,
        ]


def test_evaluate_shows_the_notes(capsys):
    assert main(["evaluate", *DATA, "--policy", "spt", "--heuristics", "none", "--json", "out.json"]) == 0
    assert_notes_are_shown_once(capsys)
    assert "'Part' as order" in json.loads(Path("out.json").read_text())["data_notes"][1]


def test_deploy_shows_the_notes(ray_session, capsys):
    assert main(["deploy", *DATA, "--policy", "spt", "--agents_per_actor", "2"]) == 0
    assert_notes_are_shown_once(capsys)


@pytest.mark.filterwarnings("ignore::DeprecationWarning")  # RLlib's own
def test_training_shows_the_notes(ray_session, capsys):
    assert main([*DATA, "--training.num_episodes", "8", "--training.total_envs", "8"]) == 0
    assert_notes_are_shown_once(capsys)


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("job_shop --sheet A", "--sheet: .*needs --data"),
        ("manufacturing --data plain.csv --time_unit h", "--time_unit: would have no effect"),
        ("job_shop --data plain.csv --time_unit h", "--time_unit: would have no effect"),
        ("job_shop --data plain.csv --time_unit shifts", "--time_unit: must be s, min, h or d"),
        ("job_shop --data plain.csv --now 2024-03-01", "--now: would have no effect.*own_shop"),
        ("job_shop --data plain.csv --hours 06:00-22:00", "--hours: would have no effect.*own_shop"),
        ("order_book --data plain.csv --holidays 2024-05-01", "--holidays: would have no effect.*--now"),
        ("order_book --data plain.csv --time_zone Berlin", "--time_zone: must be a name"),
        ("job_shop --data plain.csv --sheet A", "not an Excel workbook"),
        ("job_shop --data plain.csv --columns due=time", "--columns: due would have no effect"),
        ("job_shop --data plain.csv --columns order", "--columns: must name each column once"),
        ("job_shop --data plain.csv --columns order=", "--columns: order is required"),
        ("job_shop --data plain.csv --columns mashine=x", "Did you mean 'machine'"),
        ("job_shop --data plain.csv --columns time=tim", "line 1: .*Did you mean 'time'"),
    ],
)
def test_invalid_and_needless_flags_are_refused(words, message, capsys):
    assert main(["validate", *words.split()]) == 2
    assert re.search(message, capsys.readouterr().err)


def test_new_data_do_not_inherit_the_stored_flags():
    Path("dated.csv").write_text("order,machine,hours,release\nA,saw,5,2024-03-02\n")
    stored = with_data(config_of(DatedShop), "dated.csv", {}, {"now": "2024-03-01"}, trains=True)
    for path, release in ((None, 24), ("dated.csv", 0)):
        problem = with_data(stored, path, {}, trains=False, is_stored=True).environment
        training, test = map(DatedShop.options_of, (problem, problem.held_out()))
        assert (training.read()[0].release[0], test.read()[0].release[0]) == (24, release)
        assert (training.sigma, test.sigma) == (0.0, 0.5)


def test_stored_columns_that_would_change_new_data_must_be_given_again():
    Path("two.csv").write_text("order,machine,time,Span\nA,saw,5,7\n")
    flags = {"columns": {"time": "Span"}}
    stored = with_data(build_config("job_shop"), "two.csv", {}, flags, trains=True)
    with pytest.raises(TraceError, match="trained with --columns time=Span"):
        with_data(stored, "two.csv", {}, trains=False, is_stored=True)
    for path, given, time in (("two.csv", flags, 7), ("plain.csv", {}, 5)):
        problem = with_data(stored, path, {}, given, trains=False, is_stored=True).environment
        assert JobShop.options_of(problem.held_out()).read()[0].time.tolist() == [time]


@pytest.mark.parametrize("scenario", ["job_shop", "manufacturing", "order_book"])
def test_only_a_stored_run_opens_with_a_doubtful_table(scenario):
    Path("lots.csv").write_text("order,machine,time,Lots of pieces\nA,machine_0,5,7\n")
    with pytest.raises(TraceError, match="'Lots of pieces' may be a number of pieces"):
        with_data(build_config(scenario), "lots.csv", {}, trains=False, is_stored=True)
    config = build_config(scenario).with_value("environment.dynamics.options", {"orders": "lots.csv"})
    with pytest.raises(TraceError, match="Lots of pieces"):
        task_for(config, probe=False).check_new_run()
    problem = with_data(config, None, {}, trains=False, is_stored=True).environment
    assert dynamics_class(problem).options_of(problem).read()[0].time.tolist() == [5]


def test_the_calendar_holds_for_training_and_test():
    Path("dated.csv").write_text("order,machine,hours,release\nA,saw,5,2024-04-02\n")
    flags = {"now": "2024-03-30", "hours": "00:00-06:00", "holidays": "2024-04-01", "time_zone": "CET"}
    problem = with_data(config_of(DatedShop), "dated.csv", {}, flags, trains=True).environment
    assert [DatedShop.options_of(each).read()[0].release[0] for each in (problem, problem.held_out())] == [
        11,
        11,
    ]


def test_holidays_may_be_the_dates_of_a_yaml_list():
    file = OrderFile(orders="plain.csv", holidays=[date(2024, 5, 1), "2024-12-24..2024-12-31"])
    assert file.holidays == "2024-05-01,2024-12-24..2024-12-31"


def test_a_subclass_still_selects_its_data_with_data_options():
    config = with_data(config_of(FirstShopOnly), "plain.csv", {}, trains=True)
    assert config.environment.dynamics.options["instances"] == ["plain"]


@pytest.mark.slow
def test_the_example_of_the_manual_is_read(root):
    page = (root / "docs" / "orders.md").read_text()
    Path("example.csv").write_text(page.split("```")[1].removeprefix("csv\n"))
    (shop,) = OrderFile(orders="example.csv", now="2024-03-04T06:00").read()
    assert (shop.time.tolist(), shop.due.tolist()) == ([60, 240, 300, 100], [42 * 60, 8 * 60])
    Path("state.csv").write_text(page.split("```csv\n")[2].split("```")[0])
    (shop,) = OrderFile(orders="state.csv", now="2024-03-04T10:00").read()
    assert (shop.running.sum(), shop.available.tolist()) == (1, [0, 30, 0])
