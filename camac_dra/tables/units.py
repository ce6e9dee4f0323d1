"""The unit of a resource: held, such as GPUs, or used up, such as kWh, GPU-hours and money."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum

from camac_dra.tables.headings import is_rate, says, unit_time, words
from camac_dra.tables.moments import HOUR
from camac_dra.tables.options import ROWS
from camac_dra.tables.roles import Roles
from camac_dra.tables.steps import Form

_KILOWATT_HOURS = {"wh": 1e-3, "kwh": 1.0, "mwh": 1e3, "gwh": 1e6}
POWER = "kW"
UNITS = "units"  # the resource of a table whose columns are agents


class Measure(Enum):
    """How an amount relates to time."""

    HELD = "held"  # a level, whatever the length of a step
    USED_UP = "used up"  # a sum over a step
    MONEY = "money"  # likewise, but nothing queues for it
    UNKNOWN = "unknown"  # treated as held


@dataclass(frozen=True)
class Unit:
    """The unit of a resource's amounts.

    Some amounts are a level held for a time: 1 kWh is 1 kW for an hour, and 1 GPU-hour is 1 GPU for an hour.
    """

    name: str
    measure: Measure = Measure.UNKNOWN
    level: str = ""  # such as kW or GPUs; empty: there is none
    level_seconds: float = 0.0  # for which one of the level is held to use up an amount of 1

    @property
    def adds_up(self) -> bool:
        """Whether the amount of a long step is the sum of its parts, rather than their mean."""
        return self.measure in (Measure.USED_UP, Measure.MONEY)


def units_of(resources: Sequence[str], roles: Roles, form: Form, *, metered: bool) -> list[Unit]:
    """Return the unit of each resource; ``metered`` amounts are the increases of a counter."""
    headings = [one.name for one in roles.amounts]
    measure = Measure.UNKNOWN
    if form in (Form.JOBS, Form.LEVELS):
        measure = Measure.HELD
    elif form is not Form.STEPS or metered or roles.counts_rows or roles.how == "sum":
        measure = Measure.USED_UP
    if roles.counts_rows and measure is Measure.USED_UP and roles.what is None:
        return [Unit(ROWS, measure)]
    if roles.what is not None:
        return [_unit(name, [*headings, name], measure) for name in resources]
    if len(headings) > 1 and list(resources) == [UNITS]:  # an agent called "Sales" says nothing of the others
        units = {_unit(UNITS, [heading], measure) for heading in headings}
        return [units.pop() if len(units) == 1 else Unit(UNITS, measure)]
    names = headings if len(headings) == 1 else resources
    if form is Form.JOBS:  # GPU-hours were divided by the runtime
        return [Unit((unit_time(name) or (name,))[0], measure) for name in names]
    return [_unit(name, [name], measure) for name in names]


def _unit(name: str, headings: Sequence[str], measure: Measure) -> Unit:
    """Return the unit that the first telling heading names, unless the rows' form fixes the ``measure``."""
    named = (_by_heading(name, heading) for heading in headings)
    unit = next((one for one in named if one.measure is not Measure.UNKNOWN), Unit(name))
    if measure is Measure.UNKNOWN or (measure is Measure.USED_UP and unit.adds_up):
        return unit
    return Unit(name, measure)


def adds_up(heading: str) -> bool:
    """Whether a heading names an amount that is used up, or money."""
    return _by_heading(heading, heading).adds_up


def is_energy(heading: str) -> bool:
    """Whether a heading names a unit of energy, such as kWh."""
    return _by_heading(heading, heading).level == POWER


def _by_heading(name: str, heading: str) -> Unit:
    """Return the unit that a heading names."""
    if is_rate(heading):
        return Unit(name, Measure.HELD)
    if says(heading, "money"):
        return Unit(name, Measure.MONEY)
    if energy := next((_KILOWATT_HOURS[word] for word in words(heading) if word in _KILOWATT_HOURS), 0.0):
        return Unit(name, Measure.USED_UP, POWER, energy * HOUR)
    if (held := unit_time(heading)) is not None:
        return Unit(name, Measure.USED_UP, *held)
    if says(heading, "held") or says(heading, "gauge"):
        return Unit(name, Measure.HELD)
    if says(heading, "consumed") or says(heading, "energy") or "energy" in words(heading):
        return Unit(name, Measure.USED_UP)
    return Unit(name)
