"""Console output of ``plan``: the table summary comes first, and long stages show a progress bar."""

import io
import threading

import numpy as np
import pandas as pd
import pytest

from camac_dra.apps.planning import progress, report
from camac_dra.apps.planning.answer import count_stages
from camac_dra.apps.planning.progress import Screen, StageProgress
from camac_dra.run import main

DAYS = pd.date_range("2025-03-03", periods=40)


@pytest.fixture
def products(tmp_path, monkeypatch):
    """Write a demand table in which one column is a remainder rather than a product."""
    monkeypatch.chdir(tmp_path)
    noise = np.random.default_rng(0).integers(-1, 2, (3, len(DAYS)))
    columns = {"date": DAYS, "X1": 5 + noise[0], "X2": 10 + noise[1], "Leftover": 85 + noise[2]}
    pd.DataFrame(columns).to_csv("demand.csv", index=False)
    return "demand.csv"


def test_table_summary_is_printed_before_the_simulation_starts(products, monkeypatch, capsys):
    def out_of_memory(*_):
        raise MemoryError

    monkeypatch.setattr(report, "plan_resource", out_of_memory)
    assert main(["plan", products]) != 0
    screen = capsys.readouterr()
    lines = screen.out.splitlines()
    assert lines[1].endswith("Leftover 85 %, X2 10 %, X1 5 %")
    assert "--amount COLUMN,COLUMN" in lines[2]
    assert "not enough memory" in screen.err
    assert "Traceback" not in screen.err


def test_table_summary_is_printed_once_whether_the_plan_succeeds_or_fails(products, capsys):
    assert main(["plan", products]) == 0
    assert capsys.readouterr().out.count("Leftover 85 %") == 1
    pd.DataFrame({"team": ["X1", "X2"], "units": 9}).to_csv("quotas.csv", index=False)
    assert main(["plan", products, "--quotas", "quotas.csv"]) != 0
    assert "Leftover 85 %" in capsys.readouterr().out


def test_summary_lists_the_largest_teams_and_aggregates_the_rest(tmp_path, capsys):
    rows = [(day, f"t{team}", team) for day in DAYS for team in range(1, 21)]
    pd.DataFrame(rows, columns=["date", "team", "gpus"]).to_csv(tmp_path / "demand.csv", index=False)
    main(["plan", str(tmp_path / "demand.csv"), "--output", str(tmp_path)])
    lines = capsys.readouterr().out.splitlines()
    assert lines[1].endswith("t20 10 %, t19 9 %, t18 9 %, t17 8 %, t16 8 %, t15 7 %, and 14 more with 50 %")
    assert "--agent none" in lines[2]


def test_error_for_a_table_without_a_time_column_suggests_adding_row_numbers(tmp_path, capsys):
    table = pd.DataFrame({"week": np.arange(60) // 5 % 4 + 1, "orders": 50 + np.arange(60) * 7 % 13})
    table.to_csv(tmp_path / "demand.csv", index=False)
    assert main(["plan", str(tmp_path / "demand.csv")]) != 0
    assert "add a column of row numbers" in " ".join(capsys.readouterr().err.split())


@pytest.mark.parametrize("terminal", [False, True])
def test_a_long_stage_shows_a_progress_bar(monkeypatch, terminal):
    drawn = threading.Event()

    class Stream(io.StringIO):
        def isatty(self):
            return terminal

        def write(self, text):
            if "second" in text:
                drawn.set()
            return super().write(text)

    for name in ("_DELAY", "_REDRAW", "_NEW_LINE"):
        monkeypatch.setattr(progress, name, 0.001)
    stream = Stream()
    with Screen(progress=stream).working(4) as bar:
        bar.begin("first")
        bar.begin("second")
        assert drawn.wait(60)
    assert "[#####---------------]  25 %" in stream.getvalue()
    assert stream.getvalue().endswith("\r\x1b[K" if terminal else "second\n")


@pytest.mark.parametrize("patience", [None, "2d"])
def test_predicted_number_of_progress_stages_equals_the_number_that_run(products, monkeypatch, patience):
    titles = []
    monkeypatch.setattr(StageProgress, "begin", lambda _, title: titles.append(title))
    plan = report.make_plan(products, patience=patience)
    assert len(titles[1:]) == count_stages(plan.case, patience is not None)
