"""Rank a numeric column by how likely it is to hold demand.

The heading gives the initial rank. The values can then rule the column out or lower its rank.

Shapes: J rows.
"""

from typing import NamedTuple

import numpy as np

from camac_dra.tables.cells.headings import is_about, is_calendar, is_code, is_count, unit_of_time, words
from camac_dra.tables.cells.timestamps import DAY, HOUR
from camac_dra.tables.columns import Column, Kind
from camac_dra.tables.inference.evidence import (
    MAX_AMOUNT,
    MAX_COMPARED,
    Sample,
    determines,
    is_determined_by,
    rises,
)
from camac_dra.tables.inference.time_columns import number_as_date

DOUBT_PENALTY = 1.25  # penalty for values that do not look like demand
_MAX_NEGATIVE_SHARE = 0.2  # largest share of negative amounts
_FEW_VALUES = 8  # different values that may agree by chance
_MAX_STATES = 30  # distinct values in a status column


class Rank(NamedTuple):
    """A score for how likely a column is to hold demand.

    ``why`` is the explanation shown to the user if the column is not chosen.
    """

    points: float
    why: str = "less likely"


HELD = Rank(3.5)  # CPUs and the like, in a log of jobs
QUANTITY = Rank(3.0)
VALUE = Rank(2.7)  # "value", "total", "y"
SECONDARY = Rank(2.4)  # a forecast, a stock, a rate
MONEY = Rank(2.2)
UNKNOWN = Rank(2.0)
LIKELY = 1.0  # minimum score for the amount of an event
SPARE = Rank(0.9, "free units")
CAPACITY = Rank(0.6, "a limit")
WORKED = Rank(0.55, "a length of time")  # hours or nights
CONTEXT = Rank(0.5, "context only")  # minimum score for the amount of a reading
DURATION = Rank(0.4, WORKED.why)
CALENDAR = Rank(0.1, "depends on the date")
CODE = Rank(0.1, "a code")
ROW_NUMBER = Rank(0.05, "a row number")
TOTAL = Rank(0.0, "a total of the others")
ZERO = Rank(0.0, "always 0")
NEGATIVE = Rank(0.0, "often negative")


def rank_of(column: Column, sample: Sample, agent: Column | None, *, readings: bool) -> Rank:
    """Score how likely a column is to hold demand.

    ``agent`` is the column that names the agents, if any. ``readings`` is true if the rows are repeated
    measurements rather than events.
    """
    if (excluded := _rank_if_excluded(column, sample, agent, readings=readings)) is not None:
        return excluded
    rank = by_heading(column)
    if rank.why == DURATION.why and rises(column.rows()):
        return Rank(0.1, "a counter")
    if rank == WORKED and unit_of_time(column.name) == HOUR and not (sample.times % DAY).any():
        return Rank(VALUE.points - DOUBT_PENALTY, rank.why)  # a timesheet
    held = rank == QUANTITY and column.has_topic("held") and "per" not in words(column.name)
    if held and (sample.has_durations or not readings):
        return HELD if sample.has_durations and not readings else rank  # jobs may all be of one size
    if rank.points < UNKNOWN.points or (readings and len(sample.columns) > MAX_COMPARED):
        return rank
    why = _penalty_reason(column, sample, agent, readings=readings, named=rank != UNKNOWN)
    why = why or (_unrecognized_penalty_reason(column, sample, readings=readings) if rank == UNKNOWN else "")
    return Rank(rank.points - DOUBT_PENALTY, why) if why else rank


def by_heading(column: Column) -> Rank:
    """Return the rank that a column's heading suggests."""
    has_topic = column.has_topic
    own = {*words(column.name)}
    quantity = has_topic("quantity") or is_count(column.name)
    if is_code(column.name) and own & {"id", "no", "code"}:  # a payment ID is not an amount of money
        return CODE
    if has_topic("money") and not own & {"per", "unit"} and ("total" in own or not has_topic("context")):
        return MONEY
    if has_topic("context") or has_topic("money") or (has_topic("share") and not quantity):
        return CONTEXT
    if is_code(column.name):
        return CODE
    if has_topic("length"):
        return DURATION
    if (has_topic("spare") or has_topic("limit")) and not has_topic("taken"):
        return SPARE if has_topic("spare") else CAPACITY
    if not quantity and (other := _rank_time_or_status(column)) is not None:
        return other
    if not (quantity or has_topic("value")):
        return UNKNOWN
    ratio = "rate" in own or (has_topic("share") and not (has_topic("held") or has_topic("gauge")))
    if ratio or has_topic("secondary") or has_topic("limit"):
        return SECONDARY
    return QUANTITY if quantity else VALUE


def _rank_time_or_status(column: Column) -> Rank | None:
    """Return a rank if a column holds a time or a status, such as a month or a status code; else None."""
    low = np.nanmin(column.values)
    high = np.nanmax(column.values)
    if is_calendar(column.name) and (
        low >= 1900 or high <= 60 or (low <= 1 and column.distinct > 0.9 * high)
    ):
        return CALENDAR
    if column.has_topic("unit of time"):
        return WORKED
    if column.has_topic("time") and not column.has_topic("value"):
        return Rank(0.1, "another time")
    if column.has_topic("about") and column.distinct <= _MAX_STATES:
        return Rank(0.1, "a status or attribute")
    return None


def _rank_if_excluded(column: Column, sample: Sample, agent: Column | None, *, readings: bool) -> Rank | None:
    """Return a low rank if a column's values cannot be demand, or else None."""
    values = column.rows()
    alone = len(sample.columns) == 1
    if (values < 0).sum() > _MAX_NEGATIVE_SHARE * np.isfinite(values).sum():
        return NEGATIVE
    if not (values > 0).any() and not alone:
        return ZERO
    if column.filled < 0.05 and not readings and len(sample.columns) < MAX_COMPARED:
        return Rank(0.0, "mostly empty")
    if column.unit is not None:
        return None
    named = column.has_topic("quantity") or column.has_topic("value")
    serial = column.distinct == 1 and column.values[0] > 1e6 and not (named or column.has_topic("length"))
    if column.padded or serial or np.nanmin(values) > MAX_AMOUNT:
        return Rank(0.0, "a code")
    if not (named or alone) and sample.is_part_of_date(column):
        return CALENDAR
    if not named and not (alone and readings) and _is_row_number(column):
        return ROW_NUMBER
    if not named and (agent is not None or not readings) and _is_serial_number(column):
        return Rank(ROW_NUMBER.points, "a serial number")
    other = number_as_date(column) if sample.dates else None
    if other and abs(np.nanmedian(other.times) - np.median(sample.times)) < 30 * DAY:
        return Rank(0.0, "another time")
    return Rank(0.0, DURATION.why) if _are_durations(values, sample.durations) else None


def _is_row_number(column: Column) -> bool:
    """Return whether a column merely numbers the rows, using distinct and mostly consecutive integers."""
    if not column.whole or column.distinct < max(2, len(column.codes)):
        return False
    return bool((np.diff(np.sort(column.values)) == 1).mean() >= (1.0 if column.distinct < 100 else 0.9))


def _is_serial_number(column: Column) -> bool:
    """Return whether a column's integers go up by 1 whenever they change, as receipt numbers do."""
    if not column.whole or column.distinct <= _MAX_STATES:
        return False
    steps = np.diff(column.rows())
    changes = steps[steps != 0]
    return bool(len(changes) and (changes == 1).mean() >= 0.9)


def _are_durations(values: np.ndarray, durations: np.ndarray | None) -> bool:
    """Return whether ``values`` (J,) repeat the ``durations`` (J,) in seconds, minutes, hours or days."""
    if durations is None:
        return False
    known = np.isfinite(durations) & (durations > 0) & (values > 0)
    own = values[known]
    durations = durations[known]
    return len(np.unique(own)) > _FEW_VALUES and any(
        (np.abs(own * unit - durations) <= 1.0 + 0.01 * durations).mean() > 0.9
        for unit in (1.0, 60.0, HOUR, DAY)
    )


def _penalty_reason(
    column: Column, sample: Sample, agent: Column | None, *, readings: bool, named: bool
) -> str:
    """Return the reason why a column's values do not look like demand, or "" if there is no such reason."""
    values = column.rows()
    if column.distinct == 1:
        return "the same everywhere"
    if agent is not None and determines(agent, column) and (column.unit is None or column.has_topic("total")):
        return "a code" if column.whole and not named else "the same in all rows of one agent"
    if agent is not None and is_determined_by(column.codes, sample.instants):
        return "the same for all agents at each time"
    if not readings:
        return "mostly empty or 0" if (values > 0).mean() < 0.5 else ""
    if sample.is_daily(column):
        return CALENDAR.why
    return "sometimes negative" if (values < 0).mean() > 0.02 else ""


def _unrecognized_penalty_reason(column: Column, sample: Sample, *, readings: bool) -> str:
    """Return a short reason to doubt that the values under an unrecognized heading are demand, or ""."""
    if {*column.values} <= {0.0, 1.0}:
        return "yes or no"
    if sample.is_calendar(column):
        return CALENDAR.why
    for names in (one for one in sample.columns[:MAX_COMPARED] if one.kind is Kind.NAME):
        if determines(names, column) or (
            column.whole and names.distinct > _FEW_VALUES and determines(column, names)
        ):
            return "a code"
    if readings:
        return ""
    low, high = np.nanquantile(column.rows(), [0.01, 0.99])  # requests are mostly small, unlike codes
    is_name = column.whole and is_about(column.name, "who")
    return "a code" if is_name or low > max(0.5 * high, 10) else "sometimes negative" * bool(low < 0)
