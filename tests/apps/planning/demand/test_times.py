"""Time formats and multi-column times, the resulting steps, and untidy files."""

from pathlib import Path

import numpy as np
import pandas as pd
import pytest

from camac_dra.apps.planning.demand.reading import read_demand
from camac_dra.apps.planning.demand.series import Demand
from camac_dra.tables.table import read_table
from camac_dra.utils.errors import TraceError

HOURS = pd.date_range("2024-03-01", periods=96, freq="h")
DAYS = pd.date_range("2024-03-01", periods=96)
MONTHS = pd.date_range("2016-01-01", periods=96, freq="MS")
WEEKS = pd.date_range("2024-01-01", periods=96, freq="7D")
AMOUNTS = np.random.default_rng(0).integers(1, 900, 96)


def read_text(folder: Path, text: str, encoding: str = "utf-8") -> Demand:
    (folder / "table.csv").write_text(text, encoding=encoding)
    return read_demand(folder / "table.csv")


def demand_of(folder: Path, **columns: object) -> Demand:
    return read_text(folder, pd.DataFrame(columns).to_csv(index=False))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("times", "form"),
    [
        *((MONTHS, form) for form in ("%b-%y", "%YM%m", "%m/%Y", "%Y %b", "%Y年%m月")),
        *((HOURS, form) for form in ("%Y-%m-%d %H", "%Y%m%dT%H%M%S", "%d%b%Y:%H:%M", "%m/%d/%Y %I %p")),
        *((HOURS, form) for form in ("%d/%m/%Y %Hh%M", "%y/%m/%d %H:%M", "%Y-%m-%dt%H:%M:%S")),
        *((DAYS, form) for form in ("%y-%m-%d", "%d-%m-%y", "%m.%d.%Y")),
        (WEEKS, "%G-W%V"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_uncommon_time_formats_are_read(tmp_path: Path, times: pd.DatetimeIndex, form: str) -> None:
    demand = demand_of(tmp_path, x=times.strftime(form)[::-1], load=AMOUNTS[::-1])
    assert demand.amounts.ravel().tolist() == AMOUNTS.tolist()
    assert times is MONTHS or demand.times[1] == times[1].isoformat()


@pytest.mark.parametrize(
    ("clock", "seconds"),
    [
        ({"Time": (np.arange(96) % 24) / 24}, 3600),
        ({"Time": np.arange(96) % 24 * 100}, 3600),
        ({"Settlement period": np.arange(96) % 48 + 1}, 1800),
        ({"hour": np.arange(96) % 48 // 2, "minute": np.arange(96) % 2 * 30}, 1800),
    ],
    ids=["fractions of a day", "1530", "half hours", "hours and minutes"],
)
def test_numeric_times_of_day_are_read(tmp_path: Path, clock: dict[str, np.ndarray], seconds: int) -> None:
    days = pd.date_range("2024-03-01", periods=96, freq=f"{seconds}s").date
    demand = demand_of(tmp_path, date=days, **clock, load=AMOUNTS)
    assert (demand.step_seconds, demand.amounts.ravel().tolist()) == (seconds, AMOUNTS.tolist())


def test_year_and_week_columns_or_day_and_hour_columns_are_combined_into_times(tmp_path: Path) -> None:
    weeks = WEEKS.isocalendar().reset_index()
    demand = demand_of(tmp_path, year=weeks["year"], week=weeks["week"], beds=AMOUNTS)
    assert demand.times == [week.isoformat() for week in WEEKS]
    demand = demand_of(tmp_path, Day=np.arange(96) // 24, Hour=np.arange(96) % 24, load=AMOUNTS)
    assert demand.amounts.ravel().tolist() == AMOUNTS.tolist()


def test_table_with_a_column_per_month_and_a_row_per_year_becomes_a_monthly_series(tmp_path: Path) -> None:
    months = dict(zip(MONTHS.strftime("%b")[:12], AMOUNTS.reshape(8, 12).T, strict=True))
    assert demand_of(tmp_path, Year=range(2016, 2024), **months).amounts.ravel().tolist() == AMOUNTS.tolist()


def test_monthly_bills_on_varying_days_give_monthly_steps(tmp_path: Path) -> None:
    demand = demand_of(tmp_path, billed=MONTHS + pd.to_timedelta(20 + AMOUNTS % 5, unit="D"), kWh=AMOUNTS)
    assert demand.amounts.ravel().tolist() == AMOUNTS.tolist()


def test_subsecond_readings_get_one_second_steps(tmp_path: Path) -> None:
    demand = demand_of(tmp_path, timestamp=1.7e9 + np.arange(96) * 0.53 + AMOUNTS / 1e4, memory=500)
    assert (demand.step_seconds, {*demand.amounts.ravel()}) == (1.0, {500.0})


@pytest.mark.parametrize("every", ["YE", "ME"])
def test_last_number_of_a_date_such_as_31_12_01_is_read_as_the_year(tmp_path: Path, every: str) -> None:
    dates = pd.date_range("2001", "2025", freq=every).strftime("%d/%m/%y")
    demand = demand_of(tmp_path, date=dates, load=np.resize(AMOUNTS, len(dates)))
    assert (len(demand.times), demand.step_seconds) == (len(dates), None)


def test_time_with_99_minutes_is_left_out(tmp_path: Path) -> None:
    times = HOURS.strftime("%Y-%m-%d %H:%M").str.replace("01 04:00", "01 04:99")
    assert demand_of(tmp_path, time=times, load=AMOUNTS).amounts.ravel()[4:6].tolist() == [0, AMOUNTS[5]]


def test_elapsed_times_with_two_fields_are_read_as_minutes_and_seconds(tmp_path: Path) -> None:
    demand = demand_of(tmp_path, submit=HOURS, elapsed=["30:00", "1:30:00"] * 48, cpus=4)
    assert demand.amounts.sum() * (demand.step_seconds or 0) == pytest.approx(4 * 96 * 3600)


def test_irregularly_spaced_months_give_monthly_steps(tmp_path: Path) -> None:
    months = np.cumsum(np.resize([4, 5, 7], 30))
    demand = demand_of(tmp_path, date=[f"{2000 + n // 12}-{1 + n % 12:02d}-01" for n in months], sales=3)
    assert demand.step_seconds is None
    assert np.flatnonzero(demand.amounts).tolist() == (months - 4).tolist()


def test_unparsable_times_raise_an_error_instead_of_falling_back_to_row_numbers(tmp_path: Path) -> None:
    with pytest.raises(
        TraceError, match=r"'week' must contain times such as .* got 'no. 0 of 24'.* --time row"
    ):
        demand_of(tmp_path, row=range(96), week=[f"no. {n} of 24" for n in range(96)], load=AMOUNTS)


LINES = [f"{hour};{amount},5;{amount % 7}" for hour, amount in zip(HOURS, AMOUNTS, strict=True)]


@pytest.mark.parametrize(
    "lines",
    [
        [line for row in LINES for line in ("time;north;south", row)],
        ["time;north;south", *(line + ";" * (n % 3) for n, line in enumerate(LINES))],
        ["2024-03-05;export;", "time;north;south", *LINES],
        ["time;north;south", f"about;{'a long text ' * 9};{'and another ' * 9}", *LINES],
        ["page 1\fexport\u2028of March", "time;north;south", *LINES],
    ],
    ids=["headings again", "empty cells at the end", "a date in the title", "descriptions", "a form feed"],
)
def test_titles_repeated_headers_and_ragged_lines_are_tolerated(tmp_path: Path, lines: list[str]) -> None:
    demand = read_text(tmp_path, "\n".join(lines))
    assert (demand.agents, demand.amounts[:, 0, 0].tolist()) == (["north", "south"], (AMOUNTS + 0.5).tolist())


def test_headings_may_be_numbers(tmp_path: Path) -> None:
    assert read_text(tmp_path, "\n".join(["time;4711;815", *LINES])).agents == ["4711", "815"]


def test_decimal_comma_is_not_the_delimiter_in_a_two_column_file(tmp_path: Path) -> None:
    lines = ["Datum;Menge", *(line.rpartition(";")[0] for line in LINES)]
    assert read_text(tmp_path, "\n".join(lines)).amounts.sum() == AMOUNTS.sum() + 48


@pytest.mark.parametrize(
    ("encoding", "names"), [("cp932", "東京の店舗;大阪の店舗"), ("cp1251", "Москва;Казань")]
)
def test_japanese_and_cyrillic_windows_encodings_are_detected(
    tmp_path: Path, encoding: str, names: str
) -> None:
    assert read_text(tmp_path, "\n".join([f"time;{names}", *LINES]), encoding).agents == names.split(";")


@pytest.mark.parametrize(
    ("note", "open_"), [('x;"to do', True), ('x;5" disk', False), ('"a;";5" disk', False)]
)
def test_stray_quotation_mark_causes_no_rows_to_be_lost(tmp_path: Path, note: str, open_: bool) -> None:
    lines = [f"{line};{note if n == 60 else 'x;y'}" for n, line in enumerate(LINES)]
    demand = read_text(tmp_path, "\n".join(["time;north;south;comment;note", *lines]))
    assert demand.amounts[:, 0, 0].tolist() == (AMOUNTS + 0.5).tolist()
    assert ("A quotation mark in line 62 is never closed, so it is ignored." in demand.notes) == open_


def test_bad_row_after_a_very_long_cell_is_reported(tmp_path: Path) -> None:
    notes = ["x" * 200_000 * (n == 250) for n in range(300)]
    load = [3] * 299 + [-1]
    demand = demand_of(tmp_path, time=pd.date_range("2024", periods=300), load=load, note=notes)
    assert "1 of 300 rows has a negative 'load', such as line 301 ('-1'): left out." in demand.notes


def test_duplicate_heading_gets_a_unique_name(tmp_path: Path) -> None:
    (tmp_path / "table.csv").write_text("\n".join(["time;a;a (4);a", *(f"{line};1" for line in LINES)]))
    assert len({column.name for column in read_table(tmp_path / "table.csv").columns}) == 4
