"""If a column's role is ambiguous, the user is prompted or is shown the option that resolves it."""

from collections.abc import Callable
from pathlib import Path

import pytest

from camac_dra.apps.planning import make_plan
from camac_dra.apps.planning.cli.init import OPTIONS
from camac_dra.apps.planning.cli.init_config import init
from camac_dra.apps.planning.configuration import Derived, configuration
from camac_dra.apps.planning.demand.reading import read_demand
from camac_dra.run import main
from camac_dra.tables.options import Columns
from camac_dra.utils.errors import TraceError


@pytest.fixture
def ambiguous_table(tmp_path: Path) -> Path:
    """Return a table with two equally plausible amount columns."""
    rows = [
        f"2024-03-{day:02d},{team},{kind},{day % 5 + 1},{day % 3 + 2}"
        for day in range(1, 31)
        for team in ("maps", "search")
        for kind in ("large", "small")
    ]
    (tmp_path / "demand.csv").write_text("\n".join(["time,team,jobs,running,pending", *rows]))
    return tmp_path / "demand.csv"


def amount_line(table: Path, ask: Callable[[str], str]) -> str:
    options = dict.fromkeys(name.removeprefix("--") for name in OPTIONS)
    lines = init(options | {"file": str(table), "output": str(table.with_name("new.yaml"))}, ask)
    return next(line for line in lines if line.startswith("how much"))


@pytest.mark.parametrize(("answer", "column"), [("2", "pending"), ("", "running")])
def test_user_is_prompted_to_choose_between_ambiguous_columns(
    ambiguous_table: Path, answer: str, column: str
) -> None:
    asked = []

    def ask(question: str) -> str:
        asked.append(question)
        return answer

    assert amount_line(ambiguous_table, ask).split()[2] == column
    assert asked == ["Which value is right for --amount? 1: 'running', 2: 'pending' [1] "]


def test_best_guess_column_is_used_if_the_prompt_gets_eof(ambiguous_table: Path) -> None:
    def ask(_: str) -> str:
        raise EOFError

    assert amount_line(ambiguous_table, ask).split()[2] == "running"


def test_without_a_terminal_a_close_call_is_refused(
    ambiguous_table: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(ambiguous_table.parent)
    assert main(["init", "demand.csv"]) == 2
    assert "Pass --amount running or --amount pending" in capsys.readouterr().err
    assert not Path("demand.yaml").exists()
    with pytest.raises(TraceError, match="the amount is ambiguous"):
        make_plan("demand.csv")
    assert main(["init", "demand.csv", "--amount", "pending", "--max_dropped", "5"]) == 0


def test_capacities_given_by_the_user_are_not_rounded(ambiguous_table: Path) -> None:
    known = {"resource_limits": {"memory": 16.0 * 2**30}}
    demand = read_demand(ambiguous_table, Columns(amount="running"))
    assert "memory: 17179869184\n" in configuration(demand, "a.csv", "a.csv.gz", known, Derived(), None)
