"""The flags that describe a table of orders, and the notes on the screen and in the reports."""

import json
import pickle
import re
from datetime import date
from pathlib import Path

import pytest
from pydantic import BaseModel

from camac_dra.cli.data import with_data
from camac_dra.config.config_loader import as_yaml, build_config
from camac_dra.config.schema.traces import DynamicsConfig
from camac_dra.environment.dynamics_api import dynamics_class
from camac_dra.environment.scenarios.job_shop.dynamics import JobShop
from camac_dra.environment.scenarios.job_shop.order_file import OrderFile
from camac_dra.models.policy_loading import saved_config
from camac_dra.run import main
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


def times(problem):
    return dynamics_class(problem).options_of(problem).read()[0].time.tolist()


def reopened(text):
    return saved_config(text, "config.yaml", {})


def without_version(text):
    """Return a run's settings as releases up to 0.5.0 stored them."""
    return re.sub(r" *reading_version: \d\n", "", text)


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
    assert "order ('Part')" in json.loads(Path("out.json").read_text())["data_notes"][1]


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


def test_stored_columns_that_give_equal_shops_need_not_be_given_again():
    Path("two.csv").write_text("order,machine,time,Lot\nA,A,5,A\n")
    stored = with_data(build_config("job_shop"), "two.csv", {}, {"columns": {"order": "Lot"}}, trains=True)
    assert times(with_data(stored, "two.csv", {}, trains=False, is_stored=True).environment.held_out()) == [5]


def test_stored_columns_that_would_change_new_data_must_be_given_again():
    Path("two.csv").write_text("order,machine,time,Span\nA,saw,5,7\n")
    flags = {"columns": {"time": "Span"}}
    stored = with_data(build_config("job_shop"), "two.csv", {}, flags, trains=True)
    with pytest.raises(TraceError, match=r"trained with --columns time=Span.*holds now$"):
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
        times(config.environment)
    with pytest.raises(TraceError, match="Lots of pieces"):
        times(reopened(as_yaml(config)).environment)
    old = reopened(without_version(as_yaml(config)))
    assert times(with_data(old, None, {}, trains=False, is_stored=True).environment) == [5]
    assert times(reopened(as_yaml(old)).environment) == [5]
    with pytest.raises(TraceError, match="Lots of pieces"):
        with_data(old, "lots.csv", {}, trains=False, is_stored=True)


def test_an_old_run_reads_only_its_own_table_as_before():
    Path("done.csv").write_text("order,machine,time,Status\nA,saw,5,Done\nA,mill,3,\n")
    old = reopened(without_version(as_yaml(with_data(build_config("job_shop"), "done.csv", {}, trains=True))))
    problem = with_data(old, "done.csv", {}, trains=False, is_stored=True).environment
    assert (times(old.environment.held_out()), times(problem), times(problem.held_out())) == (
        [5, 3],
        [5, 3],
        [3],
    )


@pytest.mark.parametrize("scenario", ["job_shop", "manufacturing"])
def test_storage_finds_an_old_run_before_its_table_is_refused(scenario, monkeypatch, capsys):
    Path("lots.csv").write_text("order,machine,time,Qty,Status\nA,saw,5,7,Done\nB,saw,3,7,\n")
    command = ["--config", scenario, "--data", "lots.csv", "--storage", "kept"]

    def store(config, *_):
        folder = Path("kept", config.training.name)
        folder.mkdir(parents=True, exist_ok=True)
        (folder / "config.yaml").write_text(without_version(as_yaml(config)))
        raise TraceError(f"begins with {times(config.environment)}")

    monkeypatch.setattr("camac_dra.training.experiment.Experiment.begin_or_resume", store)
    for words, message in (
        ([], "'Qty' may be"),
        (["--environment.dynamics.options.reading_version", "1"], "begins with [5.0, 3.0]"),
        ([], "begins with [5.0, 3.0]"),
    ):
        assert main([*command, *words]) == 2
        assert message in capsys.readouterr().err
    assert len(list(Path("kept").iterdir())) == 1


def test_a_pickled_problem_keeps_its_reading(monkeypatch):
    Path("lots.csv").write_text("order,machine,time,Status\nA,saw,5,Done\nB,saw,3,\n")
    problem = with_data(build_config("job_shop"), "lots.csv", {}, trains=True).environment
    assert times(pickle.loads(pickle.dumps(problem))) == [3.0]
    with monkeypatch.context() as released:
        released.setattr(DynamicsConfig, "__getstate__", BaseModel.__getstate__)
        stored = pickle.dumps(problem)
    assert times(pickle.loads(stored)) == [5.0, 3.0]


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
    page = (root / "docs/apps/orders.md").read_text().split("## The table of orders\n")[1]
    Path("example.csv").write_text(page.split("```")[1].removeprefix("csv\n"))
    (shop,) = OrderFile(orders="example.csv", now="2024-03-04T06:00").read()
    assert (shop.time.tolist(), shop.due.tolist()) == ([60, 240, 300, 100], [42 * 60, 8 * 60])
    Path("state.csv").write_text(page.split("```csv\n")[2].split("```")[0])
    (shop,) = OrderFile(orders="state.csv", now="2024-03-04T10:00").read()
    assert (shop.running.sum(), shop.available.tolist()) == (1, [0, 30, 0])
