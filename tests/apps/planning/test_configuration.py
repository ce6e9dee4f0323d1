"""If a column's role is ambiguous, the user is prompted or is shown the option that resolves it."""

from pathlib import Path

import pytest

from camac_dra.apps.planning import make_plan
from camac_dra.apps.planning.configuration import configuration, describe_ambiguities, read_interactively
from camac_dra.run import main
from camac_dra.tables import Columns, read_demand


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


@pytest.mark.parametrize(("answer", "first"), [("2", 3.0), ("", 2.0)])
def test_user_is_prompted_to_choose_between_ambiguous_columns(
    ambiguous_table: Path, answer: str, first: float
) -> None:
    asked = []

    def ask(question: str) -> str:
        asked.append(question)
        return answer

    assert read_interactively(ambiguous_table, Columns(), ask).amounts[0, 0, 0] == first
    assert asked == ["Which value is right for --amount? 1: 'running', 2: 'pending' [1] "]


def test_best_guess_column_is_used_if_the_prompt_gets_eof(ambiguous_table: Path) -> None:
    def ask(_: str) -> str:
        raise EOFError

    assert read_interactively(ambiguous_table, Columns(), ask).amounts[0, 0, 0] == 2.0


def test_non_interactive_init_prints_a_command_for_each_candidate_column(
    ambiguous_table: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(ambiguous_table.parent)
    assert main(["init", "demand.csv", "--agent", "team"]) == 0
    output = capsys.readouterr().out
    assert "init demand.csv --agent team --output FILE.yaml --amount running" in output
    assert "init demand.csv --agent team --output FILE.yaml --amount pending" in output
    assert (
        "The amount column could be 'running' or 'pending'. Choose one with --amount."
        in make_plan("demand.csv").case.notes[-1]
    )


def test_suggested_command_does_not_repeat_an_option(ambiguous_table: Path) -> None:
    demand = read_demand(ambiguous_table)
    demand.close = {"amount": ("mean:running", "sum:running")}
    _, *commands = describe_ambiguities(demand, ambiguous_table, Columns(amount="running"))
    assert [command.count("--amount") for command in commands] == [1, 1]


def test_capacities_given_by_the_user_are_not_rounded(ambiguous_table: Path) -> None:
    known = {"resource_limits": {"memory": 16.0 * 2**30}}
    assert "memory: 17179869184\n" in configuration(read_demand(ambiguous_table), "a.csv", "a.csv.gz", known)
