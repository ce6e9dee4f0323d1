"""Long tables are read in little memory, and messages still name the right line."""

import tracemalloc
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

from camac_dra.apps.planning.demand.reading import read_demand
from camac_dra.tables.io.files import read_cells


@pytest.mark.slow
def test_reading_a_long_table_uses_little_memory_per_row(tmp_path: Path) -> None:
    amounts = np.random.default_rng(0).integers(0, 30, (4_000, 100))
    times = pd.date_range("2025-01-01", periods=len(amounts), freq="5min", name="time")
    teams = pd.Index([f"t{team:02}" for team in range(100)], name="team")
    pd.DataFrame(amounts, times, teams).stack().rename("gpus").to_csv(tmp_path / "long.csv")
    tracemalloc.start()
    try:
        demand = read_demand(tmp_path / "long.csv")
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    np.testing.assert_array_equal(demand.amounts[:, :, 0], amounts)
    assert peak / amounts.size < 80  # bytes, so that ten million rows fit into a gigabyte


@pytest.mark.parametrize("above", ["", "Usage report\n\n"])
@pytest.mark.parametrize("between", ["", "\n", "a stray line\n"])
@pytest.mark.parametrize("end", ["", "\n", "\n\n"])
def test_rows_map_to_their_line_numbers(tmp_path: Path, above: str, between: str, end: str) -> None:
    rows = [f"2025-01-{day:02},a,{day}" for day in range(1, 29)]
    text = f"{above}time,team,gpus\n" + "\n".join(rows[:9]) + f"\n{between}" + "\n".join(rows[9:]) + end
    (tmp_path / "demand.csv").write_text(text)
    cells = read_cells(tmp_path / "demand.csv")
    lines = text.splitlines()
    assert [cells.place_of(row) for row in range(28)] == [f"line {lines.index(row) + 1}" for row in rows]


def test_byte_order_mark_inside_a_file_is_ordinary_text(tmp_path: Path) -> None:
    (tmp_path / "demand.csv").write_text('team,gpus\n\ufeff"a,1\nb,2\nc,3\n', encoding="utf-8")
    assert read_cells(tmp_path / "demand.csv").columns[1].to_pylist() == ["1", "2", "3"]


def test_line_numbers_are_known_after_a_very_long_cell(tmp_path: Path) -> None:
    rows = [f"2025-01-{day:02},{day},{'x' * 200_000 * (day == 20)}\n\n" for day in range(1, 29)]
    (tmp_path / "demand.csv").write_text("time,gpus,note\n" + "".join(rows))
    assert read_cells(tmp_path / "demand.csv").place_of(27) == "line 56"
