"""Human-readable formatting of numbers, amounts, waiting times, tables and command-line options."""

import math
from collections.abc import Iterator, Sequence

from camac_dra.apps.planning.demand.inference.units import UNITS, Measure
from camac_dra.apps.planning.inputs import Case
from camac_dra.tables.cells.timestamps import DAY, HOUR
from camac_dra.tables.inference.steps import format_step
from camac_dra.tables.options import ROWS

_LARGE = ((1e12, "trillion"), (1e9, "billion"), (1e6, "million"))
_PERIODS = {7 * DAY: "a week", DAY: "a day", HOUR: "an hour", 60.0: "a minute", 1.0: "a second"}


def format_number(value: float | None) -> str:
    """Format a number for the report. None, a target that no capacity meets, becomes "never"."""
    if value is None:
        return "never"
    for size, name in _LARGE:
        if abs(value) >= size:
            return f"{value / size:.4g} {name}"
    return f"{value:,.0f}" if abs(value) >= 100.0 or value == round(value) else f"{value:.3g}"


def format_money(value: float) -> str:
    """Format a sum of money. A sum written in millions or a larger unit has at most one decimal place."""
    size = next((size for size, _ in _LARGE if abs(value) >= size), None)
    return format_number(value if size is None else size * round(value / size, 1))


def format_capacity(units: float | None) -> str:
    """Format a required capacity; a value of 100 or more is rounded up to an integer."""
    return format_number(units if units is None or units < 100.0 else math.ceil(units - 1e-6))


def format_period(case: Case) -> str:
    """Return the step length as a phrase to follow an amount, such as "a day" or "per 15 minutes"."""
    if case.monthly:
        return "a month"
    return _PERIODS.get(case.step_seconds or 0.0, f"per {format_step(case.step_seconds)}")


def unit_name(case: Case, resource: str) -> str:
    """Return a resource's unit, such as "gpus", with a period if it is consumable: "kWh a day"."""
    unit = case.units[resource]
    return unit.name if unit.measure is Measure.HELD or unit.period else f"{unit.name} {format_period(case)}"


def format_amount(case: Case, resource: str, units: float) -> str:
    """Format an amount with its unit, period and equivalent rate: "48 kWh a day (2 kW on average)"."""
    unit = case.units[resource]
    name = unit_name(case, resource)
    if units == 1.0 and unit.name in (UNITS, ROWS):  # other names come from the user's table
        name = name.replace("s", "", 1)
    return f"{format_number(units)} {name}{format_rate(case, resource, units)}"


def format_rate(case: Case, resource: str, units: float) -> str:
    """Format an amount per step as a rate, " (2 kW)" for 2 kWh an hour; "" if the unit has no rate."""
    unit = case.units[resource]
    seconds = unit.period or case.step_seconds
    if not unit.level or seconds is None:
        return ""
    rate = format_number(units * unit.level_seconds / seconds)
    return f" ({rate} {unit.level}{' on average' * ((case.step_seconds or math.inf) > HOUR)})"


def format_wait(steps: float, case: Case) -> str:
    """Format a waiting time given in steps."""
    if case.step_seconds is None:
        return f"{steps:.2f} {'months' if case.monthly else 'steps'}"
    return format_hours(steps * case.step_seconds / HOUR)


def format_hours(hours: float) -> str:
    """Format a waiting time, or a change in one, in minutes or hours."""
    minutes = round(60.0 * hours)
    return "none" if minutes == 0 else f"{minutes} min" if abs(minutes) < 60 else f"{hours:.1f} h"


def align_columns(table: Sequence[Sequence[str]]) -> Iterator[str]:
    """Yield the console lines of a table whose first column has names, and whose others have numbers."""
    widths = [max(map(len, column)) for column in zip(*table, strict=True)]
    for first, *others in table:
        cells = [cell.rjust(width) for cell, width in zip(others, widths[1:], strict=True)]
        yield "   ".join([f"  {first.ljust(widths[0])}", *cells]).rstrip()


def as_arguments(**options: object) -> list[str]:
    """Return the command-line arguments for those ``options`` that are not None."""
    pairs = ((f"--{name}", str(value)) for name, value in options.items() if value is not None)
    return [word for pair in pairs for word in pair]
