"""Infer each resource's unit, and whether it is reusable (GPUs) or consumable (kWh, GPU-hours, money)."""

import math
import re
from collections.abc import Sequence
from dataclasses import dataclass, replace
from enum import Enum
from functools import partial

from camac_dra.apps.planning.demand.inference.roles import Roles
from camac_dra.tables.cells.headings import has_topic, rate, unit_time, words
from camac_dra.tables.cells.timestamps import HOUR
from camac_dra.tables.columns import Column
from camac_dra.tables.inference.steps import Form
from camac_dra.tables.options import ROWS

_KILOWATT_HOURS = {"k": 1.0, "m": 1e3, "g": 1e6}  # by the prefix of Wh
_PREFIXED_ENERGY = re.compile(
    r"(?i)[kmg]wh|(?<![a-z])[kmg]w[ _·*-]h(?![a-z])|(?:kilo|mega|giga)watt[ _-]?hour"
)
# In addition to the vocabulary's "consumed" topic
_USED_UP = {"energy", "hours", "hrs", "minutes", "requests", "credits", "su", "sus"}
POWER = "kW"
UNITS = "units"  # the resource of a table whose columns are agents


class Measure(Enum):
    """Whether an amount is a level, such as GPUs in use, or a total per step, such as kWh or money."""

    HELD = "held"  # a level, whatever the length of a step
    USED_UP = "used up"  # a sum over a step
    MONEY = "money"  # likewise, but nothing queues for it
    UNKNOWN = "unknown"  # treated as held


@dataclass(frozen=True)
class Unit:
    """The unit of a resource's amounts.

    Some units measure a level that is sustained for a period. For example, 1 kWh is a level of 1 kW for an
    hour, and 1 GPU-hour is 1 GPU for an hour. For such units, ``level`` names the unit of the level ("kW"),
    and ``level_seconds`` is the length of the period (3600).
    """

    name: str
    measure: Measure = Measure.UNKNOWN
    level: str = ""  # the corresponding level, such as kW or GPUs, if any
    level_seconds: float = 0.0  # how long a level of 1 takes to consume an amount of 1
    period: float | None = None  # seconds, if the heading names its own, as "kWh per day" does

    @property
    def is_consumed(self) -> bool:
        """Whether each amount is a total consumed during a period, such as the kWh used or the money spent.

        The period is one step, unless the heading names another period, as in "kWh per day".
        """
        return self.measure in (Measure.USED_UP, Measure.MONEY)

    @property
    def adds_up(self) -> bool:
        """Whether amounts are summed, rather than averaged, when steps are merged into a longer step."""
        return self.is_consumed and self.period is None


def units_of(resources: Sequence[str], roles: Roles, form: Form, *, metered: bool) -> list[Unit]:
    """Return the unit of each resource.

    ``metered`` is true if the amounts were computed as the increases of a cumulative counter.
    """
    headings = [_with_cell_unit(one) for one in roles.amounts]
    measure = Measure.UNKNOWN
    if form in (Form.JOBS, Form.LEVELS):
        measure = Measure.HELD
    elif form is not Form.STEPS or metered or roles.counts_rows or roles.how == "sum":
        measure = Measure.USED_UP
    unit = partial(_infer_unit, measure=measure)
    if roles.resource is not None:
        return [unit(name, [*headings, name]) for name in resources]
    if roles.counts_rows and measure is Measure.USED_UP:
        return [Unit(ROWS, measure)]
    if len(headings) > 1 and list(resources) == [UNITS]:  # an agent called "Sales" says nothing of the others
        units = {unit(UNITS, [heading]) for heading in headings}
        return [units.pop() if len(units) == 1 else Unit(UNITS, measure)]
    names = headings if len(headings) == len(resources) == 1 else resources
    if form is Form.JOBS:  # GPU-hours were divided by the runtime
        return [Unit((unit_time(name) or (name,))[0], measure) for name in names]
    return [unit(name, [name]) for name in names]


def adds_up(heading: str) -> bool:
    """Return whether a heading names an amount that can be summed over time, such as energy or money."""
    return _unit_from_heading(heading, heading).adds_up


def is_energy(column: Column) -> bool:
    """Return whether a column's heading or cells name a unit of energy, such as kWh."""
    heading = _with_cell_unit(column)
    return rate(heading) is None and _unit_from_quantity(heading, heading).level == POWER


def _with_cell_unit(column: Column) -> str:
    """Return a column's heading. If every cell has the same energy unit, such as kWh, append that unit."""
    if column.unit is None or _kilowatt_hours(column.name):
        return column.name
    units = {re.sub(r"[^a-zA-Z]", "", text) for text in column.texts.to_pylist()}
    unit = units.pop()
    return f"{column.name} ({unit})" if not units and _kilowatt_hours(unit) else column.name


def _infer_unit(name: str, headings: Sequence[str], measure: Measure) -> Unit:
    """Return the unit of the resource ``name``, taken from the first of ``headings`` that implies a unit.

    The caller may already know whether the amounts are a level (GPUs in use) or a total per step (kWh). It
    passes this as ``measure``, which takes precedence over the headings. Unless the heading's unit is
    compatible with ``measure``, the result is a plain ``Unit(name, measure)``.
    """
    named = (_unit_from_heading(name, heading) for heading in headings)
    unit = next((one for one in named if one.measure is not Measure.UNKNOWN), Unit(name))
    agrees = unit.adds_up if measure is Measure.USED_UP else unit.period is not None
    if measure is Measure.UNKNOWN or agrees:
        return unit
    return Unit(name, measure)


def _unit_from_heading(name: str, heading: str) -> Unit:
    """Return the unit that a column heading names.

    A throughput, such as tokens per second, is treated like the number of GPUs in use. It measures usage at
    one moment, rather than a total that is consumed.
    """
    if (per := rate(heading)) is None:
        return _unit_from_quantity(name, heading)
    quantity, seconds = per
    unit = _unit_from_quantity(name, quantity)
    if unit.measure is Measure.HELD or (
        seconds < HOUR and not unit.level and unit.measure is not Measure.MONEY
    ):
        return Unit(name, Measure.HELD)
    measure = Measure.USED_UP if unit.measure is Measure.UNKNOWN else unit.measure
    return replace(unit, measure=measure, period=None if math.isnan(seconds) else seconds)


def _unit_from_quantity(name: str, heading: str) -> Unit:
    """Return the unit that a heading such as "kWh" or "GPU hours" implies.

    The caller must first remove any phrase such as "per day" from the heading.
    """
    if has_topic(re.sub(r"(?i)bill(ed|ing|able)", "", heading), "money"):  # billed kWh are not money
        return Unit(name, Measure.MONEY)
    if energy := _kilowatt_hours(heading):
        return Unit(name, Measure.USED_UP, POWER, energy * HOUR)
    if (held := unit_time(heading)) is not None:
        return Unit(name, Measure.USED_UP, *held)
    if has_topic(heading, "held") or has_topic(heading, "gauge"):
        return Unit(name, Measure.HELD)
    if has_topic(heading, "money"):
        return Unit(name, Measure.MONEY)
    used_up = has_topic(heading, "consumed") or not _USED_UP.isdisjoint(words(heading))
    return Unit(name, Measure.USED_UP if used_up else Measure.UNKNOWN)


def _kilowatt_hours(heading: str) -> float:
    """Return the size in kWh of the energy unit in a heading, or 0 if it has no such unit."""
    if found := _PREFIXED_ENERGY.search(heading):
        return _KILOWATT_HOURS[found[0][0].lower()]
    return 1e-3 * ("wh" in words(heading))
