"""`read_demand`, `Trace` and `load_csv` split cells and choose the decimal separator in the same way."""

import csv
import io
import random
from collections.abc import Callable, Sequence
from pathlib import Path

import pandas as pd
import pytest

from camac_dra.apps.planning.demand.reading import read_demand
from camac_dra.tables.options import Columns
from camac_dra.tables.strict_csv import Trace
from camac_dra.tables.table import read_table
from camac_dra.utils import DataLoader
from camac_dra.utils.errors import TraceError
from tests.tables.test_workbook import a_workbook

HOURS = [f"2025-03-03 {hour:02}:00" for hour in range(24)]
EIGHTHS = ["1.125", "2", "3.375", "4", "1.625", "3"]
COUNTS = ["1.125", "980", "3.375", "4", "1.625", "3"]


def write(path: Path, separator: str, cells: Sequence[str], other: Sequence[str] = ("x",)) -> Path:
    """Write a day of hourly rows, repeating the ``cells`` of the column gpus and of an ``other`` column."""
    text = io.StringIO()
    rows = [[time, other[row % len(other)], cells[row % len(cells)]] for row, time in enumerate(HOURS)]
    csv.writer(text, delimiter=separator).writerows([["time", "other", "gpus"], *rows])
    path.write_text(text.getvalue(), newline="")
    return path


def readings(path: Path, caplog: pytest.LogCaptureFixture) -> list[tuple[list[float], bool] | None]:
    """Return each reader's column gpus and whether it had doubts, or None if it found the column ambiguous.

    `load_csv` is left out if it keeps the column as text, as pandas does in a comma-separated file.
    """
    notes = list[str]()

    def demand() -> pd.Series:
        found = read_demand(path, Columns(time="time", agent="none", resource="none", amount="gpus"))
        notes.extend(found.notes)
        return pd.Series(found.amounts.ravel())

    readers: list[Callable[[], pd.Series]] = [
        demand,
        lambda: pd.Series(Trace(str(path), ["gpus"]).numbers("gpus")),
        lambda: DataLoader(path.parent).load_csv(path.name)["gpus"],
    ]
    results: list[tuple[list[float], bool] | None] = []
    for reader in readers:
        notes.clear()
        caplog.clear()
        try:
            values = reader()
        except TraceError as error:
            assert "ambiguous" in str(error)
            results.append(None)
            continue
        if pd.api.types.is_numeric_dtype(values):
            doubts = [note for note in notes + caplog.messages if "could mean" in note and "gpus" in note]
            results.append((values.tolist(), bool(doubts)))
    return results


@pytest.mark.slow
@pytest.mark.parametrize(
    ("separator", "cells", "other", "first", "noted"),
    [
        (",", EIGHTHS, "x", 1.125, False),
        (",", ["1.125"], "x", 1.125, False),
        (",", COUNTS, "x", 1.125, True),
        (",", EIGHTHS, "2,5", 1.125, True),
        (",", ["1.125", "1.125.000"], "x", 1125, True),
        (",", ["1,125", "2"], "x", 1125, True),
        (",", ["1,125", "2"], "2.5", 1125, False),
        (",", ["1,125", "2,5"], "x", 1.125, False),
        (";", EIGHTHS, "x", None, False),
        (";", ["1,125"], "192.168.100.200", None, False),
        ("\t", EIGHTHS, "x", None, False),
        ("\t", EIGHTHS, "2.5", 1.125, False),
        (";", COUNTS, "x", 1125, True),
        (";", COUNTS, "2,5", 1125, False),
        (";", ["1,125"], "48.1372", 1125, True),
        (";", ["1,125", "2,5"], "48.1372", 1.125, False),
        (";", ["1.125", "1.125.000", "2.250.000"], "x", 1125, False),
        (";", ["1,125", "2,5", "3,5", "4.5"], "x", 1.125, True),
        (";", ["1,125E+03"], "x", 1125, False),
    ],
)
def test_ambiguous_number_follows_the_strongest_clue(
    tmp_path: Path,
    caplog: pytest.LogCaptureFixture,
    separator: str,
    cells: list[str],
    other: str,
    first: float | None,
    noted: bool,
) -> None:
    found = readings(write(tmp_path / "table.csv", separator, cells, [other]), caplog)
    assert [one and one[0][0] for one in found] == [first] * len(found)
    with_notes = found[:2] if separator == "," else found  # pandas reads plain files for `load_csv`
    assert [bool(one and one[1]) for one in with_notes] == [noted] * len(with_notes)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(30))
def test_readers_agree_and_misread_no_number_silently(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    rng = random.Random(seed)
    separator = ",;\t|"[seed % 4]
    point, group = rng.choice([".,", ",."]) if separator != "," else ".,"
    pools = [[2, 3, 40], [980, 125], [1.125, 3.375, 1.625], [1125, 2500, 40_000], [2.5], [1_125_000.5]]
    values = rng.choices([value for pool in rng.sample(pools, 2) for value in pool], k=len(HOURS))
    signs = str.maketrans({".": point, ",": rng.choice([group, group, "", " "])})
    cells = [f"{value:,}".translate(signs) for value in values]
    other = rng.sample(["x", "", f"a{separator}b", "two\nlines", '5" disk', f"0{point}5"], 2)
    for module in ("tables.text.text", "tables.io.files"):  # the first chunk must hold the first rows
        monkeypatch.setattr(f"camac_dra.{module}._CHUNK", rng.randrange(200, 900))

    found = readings(write(tmp_path / "table.csv", separator, cells, other), caplog)

    assert found[0] == found[1]
    assert all((one and one[0]) == (found[0] and found[0][0]) for one in found)
    if found[0] is not None:
        read, noted = found[0]
        assert read == values or (noted and separator != ",")


def test_note_gives_both_readings_and_the_option_that_settles_it(tmp_path: Path) -> None:
    path = write(tmp_path / "table.csv", ",", COUNTS)
    note = "'1.125' in 'gpus' (line 2) is read as 1.125, but could mean 1125. If it does, pass --decimal ','."
    assert note in read_demand(path).notes
    for decimal, first in ((",", 1125), (".", 1.125)):
        table = read_table(path, decimal)
        assert (table.column("gpus").rows()[0], table.notes) == (first, [])


@pytest.mark.parametrize("decimal", [None, ","])
def test_numeric_cells_of_a_workbook_are_never_ambiguous(tmp_path: Path, decimal: str | None) -> None:
    cells = [1.125, "2,5", "3,5", "1,125"] * 6
    rows = [["time", "gpus"], *map(list, zip(HOURS, cells, strict=True))]
    (path := tmp_path / "book.xlsx").write_bytes(a_workbook({"A": rows}))
    assert read_table(path, decimal).column("gpus").rows()[:4].tolist() == [1.125, 2.5, 3.5, 1.125]
    assert Trace(str(path), ["gpus"]).numbers("gpus")[:4].tolist() == [1.125, 2.5, 3.5, 1.125]
