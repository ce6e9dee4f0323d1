"""The demand of each agent in each step, and the training settings that follow from it.

Shapes: T steps, N agents, R resources.
"""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import compress

import numpy as np
import pandas as pd

from camac_dra.apps.planning.demand.inference.units import Unit
from camac_dra.apps.planning.demand.rows.jobs import JobLog
from camac_dra.tables.cells.timestamps import DAY

# Indivisible resources.
_INDIVISIBLE = re.compile(
    r"gpu|machine|server|node|vehicle|truck|licen[cs]e|seat|room|dock|slot", re.IGNORECASE
)
_MAX_GAP_SHARE = 0.1  # up to this share of empty steps is treated as missing data
_HELD_OUT = 0.2  # of the trace, for the evaluation


@dataclass
class Demand:
    """The demand of each agent for each resource, in evenly spaced steps."""

    times: list[str]  # (T,) numbers, or dates in ISO 8601
    amounts: np.ndarray  # (T, N, R)
    agents: list[str]
    resources: list[str]
    step_seconds: float | None  # length of a step; None if unknown
    notes: list[str] = field(default_factory=list)  # lines for the user about how the table was read
    parts: Mapping[str, tuple[str, str]] = field(default_factory=dict)  # by agent: its team and kind of work
    # Ambiguous roles: the chosen column and the runner-up.
    close: Mapping[str, tuple[str, str]] = field(default_factory=dict)
    gaps: np.ndarray = field(default_factory=lambda: np.zeros(0, bool))  # (T,) steps with unknown demand
    quotas: Mapping[str, Mapping[str, float]] = field(default_factory=dict)  # by team and resource
    first_month: np.datetime64 | None = None  # set if times count months from this one
    utc_offset: float | None = None  # seconds by which dates are ahead of UTC; None: the table does not say
    units: Sequence[Unit] = ()  # (R,)
    jobs: JobLog | None = None  # None: the rows are not jobs
    own_step: float | None = None  # seconds in the table's own step, if it was merged or shortened
    irregular: bool = False  # whether the rows come at any time, so that the steps are a choice
    sessions: bool = False  # whether the rows are sessions, whose energy is spread over their time
    time_columns: Sequence[str] = ()  # the headings of the columns that gave the times
    doubts: Sequence[str] = ()  # why this reading may be wrong, each with its remedy

    def __post_init__(self) -> None:
        """If no units were given, mark the unit of each resource as unknown."""
        self.units = self.units or [Unit(name) for name in self.resources]

    def only(self, resources: np.ndarray) -> Demand:
        """Return the demand for the resources that a mask (R,) selects."""
        return replace(
            self,
            amounts=self.amounts[:, :, resources],
            resources=list(compress(self.resources, resources)),
            units=list(compress(self.units, resources)),
            jobs=self.jobs and self.jobs.only(resources),
        )

    def trace(self) -> pd.DataFrame:
        """Return the demand as a trace table, with a row for each nonzero amount.

        A step without demand gets one row with the amount 0, so that no step is missing from the table.
        So does a resource without demand.
        """
        listed = self.amounts != 0.0
        listed[~self.amounts.any(axis=(1, 2)), 0, 0] = True
        listed[0, 0, ~self.amounts.any(axis=(0, 1))] = True
        step, agent, resource = np.nonzero(listed)
        return pd.DataFrame(
            {
                "timestamp": np.array(self.times, object)[step],
                "agent_id": np.array(self.agents, object)[agent],
                "resource_type": np.array(self.resources, object)[resource],
                "amount": self.amounts[step, agent, resource],
            }
        )

    @property
    def has_gaps(self) -> bool:
        """Whether a small share of the steps have no rows. Many such steps are idle time, not lost data."""
        return bool(self.gaps.any() and self.gaps.mean() <= _MAX_GAP_SHARE)

    @property
    def dated(self) -> bool:
        """Whether the steps are labelled with dates rather than plain numbers."""
        return "T" in self.times[0]

    @property
    def period(self) -> tuple[str, str]:
        """The time labels of the first and the last step. Months are labelled as in 2024-03."""
        first = self.times[0]
        last = self.times[-1]
        if self.first_month is None:
            return first, last
        months = self.first_month + np.array([float(first), float(last)], int).astype("timedelta64[M]")
        return str(months[0]), str(months[1])

    @property
    def episode_length(self) -> int:
        """The number of steps in an episode.

        If one day consists of 12 to 400 steps, an episode covers one day. Otherwise, an episode has 200
        steps. In both cases, an episode is at most a fifth as long as the whole trace.
        """
        length = 200
        if self.step_seconds is not None and 12 <= DAY / self.step_seconds <= 400:
            length = round(DAY / self.step_seconds)
        return max(1, min(length, int(len(self.times) * _HELD_OUT)))

    @property
    def first_held_out(self) -> int:
        """The index of the first step that is held out for evaluation.

        If the trace covers two weeks or more, at least one week is held out. A shorter evaluation period
        might cover only a weekend, when every baseline does well.
        """
        steps = max(self.episode_length, int(len(self.times) * _HELD_OUT))
        week = round(7 * DAY / self.step_seconds) if self.step_seconds is not None else 0
        return len(self.times) - (max(steps, week) if 2 * week <= len(self.times) else steps)

    def usual_peak(self) -> dict[str, float]:
        """Return the 90th percentile of the total demand in a step, by resource."""
        total = self.amounts.sum(axis=1)  # (T, R)
        peak = np.quantile(total, 0.9, axis=0)
        peak = np.where(peak > 0.0, peak, np.maximum(total.max(axis=0), 1.0))
        return {name: float(f"{value:.2g}") for name, value in zip(self.resources, peak, strict=True)}

    def counted(self) -> list[str]:
        """Return the indivisible resources, judging by their names and by all amounts being integers."""
        whole = (self.amounts == np.rint(self.amounts)).all(axis=(0, 1))  # (R,)
        return [
            name for name, one in zip(self.resources, whole, strict=True) if one and _INDIVISIBLE.search(name)
        ]
