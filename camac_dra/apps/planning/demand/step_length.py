"""Choose the length of a time step.

The user can give the length with ``--step``. With ``--step auto``, it is derived from the deadlines (how long
work may wait). If the rows are charging sessions of electric vehicles, their durations are considered too.

Shapes: J rows, T steps, N agents, R resources.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace

import numpy as np

from camac_dra.apps.planning.demand.inference.roles import Roles
from camac_dra.apps.planning.demand.inference.units import Measure
from camac_dra.apps.planning.demand.rows.selection import Rows
from camac_dra.apps.planning.demand.series import Demand
from camac_dra.config.schema.base import in_seconds
from camac_dra.tables.cells.timestamps import DAY
from camac_dra.tables.inference.steps import LASTING, MIN_STEPS, STEP_LENGTHS, Form, Grid, format_step
from camac_dra.utils.errors import TraceError

AUTO = "auto"  # for --step
_MAX_STEPS = 200_000  # limit for an automatic step, summed over all resources
_MAX_JOB_STEPS = 50_000  # fewer, since jobs are replayed at their own times
_MAX_CELLS = 12_000_000
_DEADLINE_STEPS = 4  # steps per job deadline; with fewer, the results depend on where steps begin
_SHORT = 0.1  # quantile of the sessions' lengths that spans two steps, so that it fills one


@dataclass(frozen=True)
class StepChoice:
    """The step length that the user requested with ``--step``, if any.

    Without that option, the step length is inferred from the table's rows alone.
    """

    seconds: float | None = None  # as the user gave it
    automatic: bool = False
    deadlines: Sequence[float] = ()  # seconds, which an automatic step divides

    @classmethod
    def of(cls, step: str | None, deadlines: Sequence[float] = ()) -> StepChoice:
        """Parse the value of ``--step``.

        Raises:
            TraceError: the value is neither ``auto`` nor a positive duration.
        """
        if step is None or step == AUTO:
            return cls(None, step == AUTO, deadlines)
        if not (seconds := in_seconds(step)):
            raise TraceError(
                f"--step: must be {AUTO}, or a positive duration such as 30s, 15min, 1h or 1d, got {step!r}"
            )
        return cls(seconds)

    @property
    def made(self) -> bool:
        """Whether the user set ``--step``, either to a duration or to ``auto``.

        This affects rows whose duration is much shorter than a step. With ``--step``, such rows are treated
        as jobs that occupy resources from start to end. Without it, their durations are ignored.
        """
        return self.automatic or self.seconds is not None


def set_step(grid: Grid, rows: Rows, choice: StepChoice, roles: Roles, notes: list[str]) -> None:
    """Apply the chosen step length to the grid of a table whose rows are unevenly spaced in time.

    If each row of the table is already one step, this function does nothing; use `with_step` instead.

    Args:
        grid: the grid to change in place; its form must be set already.
        rows: the table's usable rows.
        choice: the requested step.
        roles: the column roles.
        notes: receives a warning if the step is too coarse for the rows.

    Raises:
        TraceError: the step is finer than the table's dates or readings.
    """
    if grid.form is Form.STEPS or grid.seconds is None:
        return
    only_dates = grid.dates and grid.form not in LASTING and not (rows.times % DAY).any()
    seconds = choice.seconds
    if seconds is not None and only_dates and seconds % DAY:
        raise TraceError(
            f"--step: must be a whole number of days, got {_format_duration(seconds)}. The table has no "
            "times of day"
        )
    readings = grid.readings and grid.form not in LASTING
    if seconds is not None and readings and not _is_multiple(seconds, grid.seconds):
        raise TraceError(
            f"--step: must be a multiple of the time between readings ({_format_duration(grid.seconds)}), "
            f"got {_format_duration(seconds)}"
        )
    if seconds is not None and seconds > 2.0 * _session_step(grid, rows, roles.when.unit):
        notes.append("Steps are longer than many sessions, so peak power is understated.")
    if choice.automatic and not (readings or only_dates):
        grid.own_seconds = grid.seconds
        seconds = _choose_step(grid, rows, choice.deadlines, roles, notes)
    if seconds is not None and seconds != grid.seconds:
        grid.seconds = seconds
        grid.step = seconds / roles.when.unit
        grid.start = np.floor(rows.times.min() / grid.step) * grid.step


def _choose_step(grid: Grid, rows: Rows, deadlines: Sequence[float], roles: Roles, notes: list[str]) -> float:
    """Return the step length, in seconds, to use for ``--step auto``.

    It prefers the longest step that divides every deadline, and is at most `_session_step`.
    """
    unit = roles.when.unit
    current = grid.step * unit
    longest = min(current, _session_step(grid, rows, unit))
    if grid.form is Form.JOBS and deadlines:
        longest = max(min(deadlines) / _DEADLINE_STEPS, STEP_LENGTHS[-1])
    finest = unit * np.ptp(rows.times) / _max_steps(grid.form, roles)
    steps = [current, *(one for one in STEP_LENGTHS if finest <= one < current)]
    resolving = [one for one in steps if one <= longest]
    if not resolving:
        affected = "results for pausable jobs" if grid.form is Form.JOBS else "peaks"
        notes.append(
            f"The number of steps is capped, so {affected} are approximate. Set the step length with --step."
        )
        return steps[-1]
    dividing = (one for one in resolving if all(_is_multiple(deadline, one) for deadline in deadlines))
    within = (one for one in resolving if one <= min(deadlines, default=one))
    return next(dividing, None) or next(within, resolving[-1])


def _session_step(grid: Grid, rows: Rows, unit: float) -> float:
    """Return the longest step, in seconds, that suits a table of electric vehicle charging sessions.

    90 % of the sessions last at least two steps, but a step is at least a minute. Other rows give infinity.
    """
    if grid.form is not Form.SPREAD or not rows.sessions or rows.durations is None:
        return math.inf
    durations = rows.durations[np.isfinite(rows.durations) & (rows.durations > 0.0)]
    return max(unit * float(np.quantile(durations, _SHORT)) / 2.0, 60.0)


def _max_steps(form: Form, roles: Roles) -> float:
    """Return the maximum number of steps for which planning is still fast."""
    resources = roles.resource.distinct if roles.resource else len(roles.amounts) if roles.agent else 1
    series = math.prod(one.distinct for one in (roles.agent, roles.resource) if one) * len(roles.amounts)
    steps = _MAX_JOB_STEPS if form is Form.JOBS else _MAX_STEPS
    return min(steps / resources, _MAX_CELLS / series)


def with_step(demand: Demand, seconds: float, notes: list[str]) -> Demand:
    """Return the demand with its steps merged into longer steps that each last ``seconds``.

    If the demand's step length is unknown, it is set to ``seconds`` and no steps are merged.

    Raises:
        TraceError: ``seconds`` is not a multiple of the table's step, or too few steps remain.
    """
    if demand.first_month is not None:
        raise TraceError(
            f"--step: cannot be set to {_format_duration(seconds)}, because the table has monthly steps. "
            "Omit the option"
        )
    if demand.step_seconds is None or demand.step_seconds == seconds:
        return replace(demand, step_seconds=seconds)
    if not _is_multiple(seconds, demand.step_seconds):
        own = _format_duration(demand.step_seconds)
        raise TraceError(
            f"--step: must be a multiple of the table's own step ({own}), got {_format_duration(seconds)}"
        )
    parts = round(seconds / demand.step_seconds)
    steps, rest = divmod(len(demand.times), parts)
    if steps < MIN_STEPS:
        raise TraceError(
            f"--step: resampling to {_format_duration(seconds)} leaves too few steps ({steps}); at least "
            f"{MIN_STEPS} are needed. Choose a shorter step"
        )
    if unknown := [unit.name for unit in demand.units if unit.measure is Measure.UNKNOWN]:
        raise TraceError(
            f"--step: cannot resample {unknown[0]!r} to a longer step, because its unit is unknown. Pass "
            "--amount sum:COLUMN to add the values up (as for kWh), or --amount mean:COLUMN to average "
            "them (as for GPUs in use)"
        )
    if rest:
        notes.append(
            f"The last {rest:,} of the table's own steps do not fill a whole step of "
            f"{_format_duration(seconds)}: left out."
        )
    gaps = demand.gaps & demand.has_gaps
    known = (~gaps[: steps * parts]).reshape(steps, parts).sum(axis=1)  # (T,)
    totals = demand.amounts[: steps * parts].reshape(steps, parts, *demand.amounts.shape[1:]).sum(axis=1)
    means = totals / np.maximum(known, 1)[:, None, None]
    amounts = means * np.array([parts if unit.adds_up else 1 for unit in demand.units])
    times = demand.times[: steps * parts : parts]
    return replace(
        demand,
        times=times,
        amounts=amounts,
        step_seconds=seconds,
        gaps=known == 0,
        own_step=demand.step_seconds,
    )


def _is_multiple(length: float, step: float) -> bool:
    return length >= step and bool(np.isclose(length / step, round(length / step), rtol=1e-9))


def _format_duration(seconds: float) -> str:
    """Format a duration as a number and a unit, such as "1 hour" or "15 minutes"."""
    length = format_step(seconds)
    return length if length[0].isdigit() else f"1 {length}"
