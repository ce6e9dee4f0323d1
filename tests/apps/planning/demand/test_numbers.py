"""Decimal separators and units in cells, including tables whose headings are times."""

from pathlib import Path

import numpy as np
import pandas as pd
import pyarrow as pa
import pytest

from camac_dra.apps.planning.demand.reading import read_demand
from camac_dra.apps.planning.demand.series import Demand
from camac_dra.tables.cells.numbers import read_numbers
from camac_dra.tables.options import Columns
from camac_dra.utils.errors import TraceError

HOURS = pd.date_range("2024-03-01", periods=48, freq="h")
DAYS = pd.date_range("2024-03-01", periods=30)


def demand_of(folder: Path, table: dict[str, object], **columns: str) -> Demand:
    pd.DataFrame(table).to_csv(folder / "table.csv", sep=";", index=False)
    return read_demand(folder / "table.csv", Columns(**columns))


@pytest.mark.parametrize(("decimal", "unclear"), [(".", [1234, 1.234]), (",", [1.234, 1234])])
def test_decimal_separator_only_affects_ambiguous_numbers(decimal: str, unclear: list[float]) -> None:
    clear = {"2,25": 2.25, "2.25": 2.25, "0,125": 0.125, "0.125": 0.125, "1.234,5": 1234.5, "1,234.5": 1234.5}
    clear |= {"1,234,567": 1234567, "1.234.567": 1234567, "1 234,567": 1234.567, "1'234": 1234, ",5": 0.5}
    found = read_numbers(pa.array([*clear, "1,234", "1.234"]), decimal)
    assert found is not None
    assert found[0].tolist() == [*clear.values(), *unclear]


def test_columns_may_use_different_decimal_separators(tmp_path: Path) -> None:
    used = ["1,5", "2,25", "0,75", "1,125"] * 12
    places = {"lat": 48 + np.arange(48) / 97, "lon": 11 + np.arange(48) / 91}
    demand = demand_of(tmp_path, {"time": HOURS, "kWh": used, **places})
    assert demand.amounts.ravel().tolist() == [1.5, 2.25, 0.75, 1.125] * 12


def test_invalid_decimal_separator_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(TraceError, match=r"--decimal must be ',' or '\.', got 'comma'"):
        demand_of(tmp_path, {"time": HOURS, "kWh": "1,5"}, decimal="comma")


@pytest.mark.parametrize("order", [1, -1])
@pytest.mark.parametrize(("cpu", "meant"), [("250m", 0.25), ("40%", 40.0)])
def test_cpu_and_memory_values_in_one_column_keep_their_own_units(
    tmp_path: Path, cpu: str, meant: float, order: int
) -> None:
    cells = {"resource": ["cpu", "memory"][::order] * 48, "value": [cpu, "345Mi"][::order] * 48}
    demand = demand_of(tmp_path, {"time": HOURS.repeat(2), "pod": "web", **cells})
    assert demand.amounts[0, 0].tolist() == [meant, 345 * 2**20]


@pytest.mark.parametrize(("unit", "odd"), [("kg", "offline"), ("kWh", "2 kwh")])
def test_unparsable_cell_among_numbers_with_units_is_left_out(tmp_path: Path, unit: str, odd: str) -> None:
    demand = demand_of(tmp_path, {"time": HOURS, "used": [*(f"{n * 7 % 50} {unit}" for n in range(47)), odd]})
    assert demand.amounts.ravel().tolist() == [n * 7 % 50 for n in range(47)]
    assert f"1 of 48 rows has no number in 'used', such as line 49 ({odd!r}): left out." in demand.notes


def hour_columns(first: object, others: object) -> dict[str, object]:
    """Return a row per day and a column per hour; the first hour has different cells."""
    return {"date": DAYS, **{f"{hour:02d}:00": others if hour else first for hour in range(24)}}


@pytest.mark.slow
def test_hour_columns_are_converted_to_one_unit(tmp_path: Path) -> None:
    assert demand_of(tmp_path, hour_columns("500 Wh", "1.5 kWh")).amounts[:2].ravel().tolist() == [0.5, 1.5]


@pytest.mark.slow
def test_ambiguous_decimals_in_hour_columns_are_rejected(tmp_path: Path) -> None:
    with pytest.raises(
        TraceError, match=r"line 2: '1\.500' in amount is ambiguous: .* thousands or decimals"
    ):
        demand_of(tmp_path, hour_columns("1.500", "2.500"))
    assert demand_of(tmp_path, hour_columns("1.500", "2.500"), decimal=",").amounts[0, 0, 0] == 1500


@pytest.mark.slow
def test_text_cell_in_hour_columns_is_reported(tmp_path: Path) -> None:
    notes = demand_of(tmp_path, hour_columns([2, "broken", *[2] * 28], 3)).notes
    assert "1 of 720 rows has no number in 'amount', such as line 3 ('broken'): left out." in notes


def test_ambiguous_date_headings_are_rejected(tmp_path: Path) -> None:
    days = [f"{day:02d}/{month:02d}/2024" for month in (1, 2, 3) for day in (1, 2, 4, 5, 8, 9, 11)]
    table = {"team": ["a", "b"], **{day: [n % 5 + 1, 2] for n, day in enumerate(days)}}
    with pytest.raises(TraceError, match=r"'02/01/2024' .* Pass --time dmy:headings or --time mdy:headings"):
        demand_of(tmp_path, table)
    assert demand_of(tmp_path, table, time="dmy:headings").times[-1] == "2024-03-11T00:00:00"
