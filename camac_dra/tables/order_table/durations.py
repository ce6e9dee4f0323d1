"""Convert the durations of an order table to one unit.

A cell's unit is the first that is stated by the cell itself, its heading, its row, the time column, or
``--time_unit``. So that option never changes the meaning of a table that can be read without it.

Shapes: O rows. Units are given by their length in seconds, and are NaN if unknown.
"""

from collections.abc import Mapping

import numpy as np
import pandas as pd
import pyarrow as pa

from camac_dra.config.schema.base import SECONDS, shown
from camac_dra.tables.cells.timestamps import SPELT_LENGTH, parse_durations
from camac_dra.tables.order_table.headings import is_per_piece, seconds_in, unit_in
from camac_dra.tables.order_table.table import OrderTable
from camac_dra.tables.text.header import folded
from camac_dra.utils.errors import TraceError

PASS_TIME_UNIT = "pass --time_unit s, min, h or d"
_NAMES = {1e-3: "milliseconds", 1: "seconds", 60: "minutes", 3_600: "hours", 86_400: "days", 604_800: "weeks"}
_SHORT_CLOCK = r"\d+:\d\d"
_CLOCK = r"(?:\d+(?:-| days?,? ))?\d+:\d\d(?::[0-5]\d(?:[.,]\d+)?)?"  # neither 1:30 PM nor 8:00-9:30
_SPELT_DAYS = r"(?i)-?[\d.,]+ ?d[^:]*"
_GERMAN_HOURS = r"(?i)^(std\.?|stunde)$"  # in a heading, "Std" means standard
_USUAL_SETUP = (240, 14_400)  # seconds; outside these, bare set-ups may have another unit than the times
_LONG_OPERATION = 28_800  # seconds; times that are usually longer may be minutes and seconds
_DAYS_RULE = "must be in s, min or h beside --hours, because a day may mean 24 hours or one working day"


def read_durations(tables: Mapping[str, OrderTable], has_dates: bool) -> tuple[dict[str, np.ndarray], float]:
    """Return a column (O,) for each role of ``tables``, with NaN for empty cells, and their common unit.

    Raises:
        TraceError: a cell is not a duration, or a unit is needed but unknown.
    """
    table = tables["time"]
    row_units = dict.fromkeys(("time", "setup"), _row_units(table, "unit", "time"))
    if "setup_unit" in table:
        row_units["setup"] = _row_units(table, "setup_unit", "setup")
    parsed = {role: _parse(tables[role], role, row_units.get(role, np.nan)) for role in tables}
    stated = [role for role, (_, units, _) in parsed.items() if np.isfinite(units).any()]
    given = seconds_in(table.options.time_unit or "")
    if not stated and not has_dates and table.options.now is None:
        table.options.refuse_needless(["time_unit"], f"no dates or units are read from {table.path}")
        return {role: values for role, (values, _, _) in parsed.items()}, np.nan
    _, time_units, is_number = parsed["time"]
    of_numbers = np.unique(time_units[is_number])
    of_times = unit_in(table.headings["time"]) or (of_numbers[0] if len(of_numbers) == 1 else np.nan)
    default = given if given and np.isnan(of_times) else of_times
    smallest = min(of_numbers[np.isfinite(of_numbers)], default=SECONDS["min"])
    unit = given or (default if np.isfinite(default) else smallest)
    if table.options.hours is not None and given and given >= SECONDS["d"]:
        raise TraceError(f"--time_unit: {_DAYS_RULE}")
    table.note(f"All times are counted in {_NAMES[unit]}.")
    if "setup" in parsed and np.isfinite(of_times):
        _check_setups(table, parsed["setup"][0], parsed["setup"][1], of_times)
    columns = {}
    for role, (values, units, is_number) in parsed.items():
        is_bare = np.isnan(units) & (np.abs(values) > 0.0)
        if np.isnan(default):
            reason = f"{shown(table.headings[stated[0]])} has units" if stated else "there are dates"
            tables[role].fault(is_bare, role, f"needs a unit, because {reason} ({PASS_TIME_UNIT})")
        used = np.nan_to_num(units, nan=default if np.isfinite(default) else unit)
        if table.options.hours is not None:
            in_days = (used >= SECONDS["d"]) | tables[role].cells[role].str.fullmatch(_SPELT_DAYS)
            tables[role].fault(in_days & (np.abs(values) > 0.0), role, _DAYS_RULE)
        if (used[is_number] != unit).any() or (is_bare.any() and stated):
            names = " and ".join(_NAMES[each] for each in np.unique(used[is_number]))
            table.note(f"The numbers in {shown(table.headings[role])} are read as {names}.")
        columns[role] = np.where(used == unit, values, values * used / unit)
    return columns, unit


def _check_setups(table: OrderTable, values: np.ndarray, units: np.ndarray, of_times: float) -> None:
    """Doubt set-ups (O,) without ``units`` (O,) if they are unusual in the unit of the times."""
    is_bare = np.isnan(units) & (values > 0.0)
    if is_bare.any() and not _USUAL_SETUP[0] <= np.median(values[is_bare]) * of_times <= _USUAL_SETUP[1]:
        _ask_unit(table, "setup", is_bare, {"s": "seconds", "min": "minutes", "h": "hours"})


def _ask_unit(table: OrderTable, role: str, rows: np.ndarray, units: Mapping[str, str]) -> None:
    heading = table.headings[role]
    readings = {f"{heading} ({unit})": f"for {name}" for unit, name in units.items()}
    table.require_choice(
        role, f"{table.example(role, rows)} in {shown(heading)} needs a unit", readings, rows
    )


def _row_units(table: OrderTable, role: str, of_role: str) -> np.ndarray:
    """Return the units (O,) in the column with ``role``. It is ignored if it has others, such as pieces."""
    unknown = np.full(len(table.cells), np.nan)
    if role not in table:
        return unknown
    cells = table.cells[role]
    units = _units_of(cells if table.options.legacy else cells.replace(_GERMAN_HOURS, "h", regex=True))
    wrong = np.isnan(units) & (cells != "")
    has_no_clear_unit = np.isnan(units[cells.str.lower() != "m"]).all()
    if wrong.any() and (table.options.plain or has_no_clear_unit):
        table.ignore(role, f"{table.example(role, wrong)} is not a unit of time")
        return unknown
    if has_no_clear_unit and folded(table.headings[role]) == "unit":
        table.ignore(role, "'m' may mean metres (for minutes, write min)")
        return unknown
    with table.deferring(role):
        table.refuse(wrong, role, "must be a unit of time, such as s, min, h or d")
        if of_heading := unit_in(table.headings[of_role]):
            rule = f"must agree with the heading {shown(table.headings[of_role])}"
            table.refuse(np.isfinite(units) & (units != of_heading), role, rule)
        elif role == "setup_unit":  # or a set-up would get the unit of the times
            table.refuse(np.isnan(units) & (table.numbers_or_nan("setup") > 0.0), role, "must not be empty")
    return np.full(len(units), np.nanmin(units)) if np.nanmin(units) == np.nanmax(units) else units


def _units_of(cells: pd.Series) -> np.ndarray:
    return cells.map({cell: seconds_in(cell) or np.nan for cell in cells.unique()}).to_numpy(float)


def _parse(table: OrderTable, role: str, row_units: np.ndarray | float) -> tuple[np.ndarray, ...]:
    """Return a column's values (O,), their stated units (O,), and a mask (O,) of the plain numbers."""
    values = table.numbers_or_nan(role)
    is_number = np.isfinite(values)
    units = np.full(len(values), unit_in(table.headings[role]) or row_units)
    if role == "unavailable_until" and "unit" in table.cells:
        of_machines = table.cells["unit"].where(table.cells["order"] == "", "")
        units = np.where(np.isnan(units), _units_of(of_machines), units)
    if not (is_number | (table.cells[role] == "")).all():
        values = np.where(is_number, values, _in_seconds(table, role, units))
        units = np.where(is_number | np.isnan(values), units, 1.0)
    is_signed = role in ("due", "unavailable_until")
    is_valid = np.isfinite(values) & ((values >= 0.0) | is_signed)
    is_omitted = (table.cells[role] == "") & (role != "time")
    number = "a finite number" if is_signed else "a finite number, zero or more,"
    other = "a duration such as 1:30" if role in ("time", "setup") else "a date such as 2024-03-01"
    table.fault(~(is_valid | is_omitted), role, f"must be {number} or {other}")
    return values, units, is_number


def _in_seconds(table: OrderTable, role: str, units: np.ndarray) -> np.ndarray:
    """Return the durations (O,) of cells such as 1:30 and "90 min", and NaN for the others."""
    signs = np.where(table.cells[role].str.startswith("-"), -1.0, 1.0)
    cells = table.cells[role].str.removeprefix("-")
    seconds = np.full(len(cells), np.nan)
    is_short = cells.str.fullmatch(_SHORT_CLOCK).to_numpy()
    if (is_clock := cells.str.fullmatch(_CLOCK).to_numpy()).any():
        complete = cells.mask(is_short, cells + ":00")  # or the parser would guess which part is missing
        seconds[is_clock] = parse_durations(pa.array(complete[is_clock].tolist()))
    in_minutes = is_short & (units <= SECONDS["min"])
    seconds[in_minutes] /= 60.0
    for rows, meaning in ((in_minutes, "minutes and seconds"), (is_short & ~in_minutes, "hours and minutes")):
        if rows.any():
            table.note(f"{table.example(role, rows)} in {shown(table.headings[role])} is read as {meaning}.")
    if role in ("time", "setup") and (is_bare := is_short & np.isnan(units)).any():
        is_of_piece = role == "time" and ("quantity" in table or is_per_piece(table.headings[role]))
        if is_of_piece or np.median(seconds[is_bare]) > _LONG_OPERATION:
            _ask_unit(table, role, is_bare, {"hh:mm": "hours and minutes", "mm:ss": "minutes and seconds"})
    spelt = cells.str.replace(r",(\d\d?\D)", r".\1", regex=True)  # 1,5 h
    if (is_spelt := (spelt.str.count(SPELT_LENGTH).gt(0) & (cells != "")).to_numpy()).any():
        seconds[is_spelt] = parse_durations(pa.array(spelt[is_spelt].tolist()), spelt=True)
    return signs * seconds
