"""The time settings that agents were trained with: step length, steps per day and time zone."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import UTC, datetime, tzinfo
from typing import TYPE_CHECKING
from zoneinfo import ZoneInfo

import numpy as np

from camac_dra.config.schema.base import SECONDS
from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.dynamics import dynamics_class
from camac_dra.environment.dynamics.queues import Queues
from camac_dra.environment.state import Past

if TYPE_CHECKING:  # it loads pandas, which agents' processes do not need
    from camac_dra.environment.dynamics.replay import ReplayDynamics


@dataclass(frozen=True, slots=True)
class TrainingClock:
    """The step length, steps per day and time zone of the training simulation.

    A deployment on a real system reuses these settings, so that the agents observe time as in training.
    """

    step_seconds: float | None = None  # None if unknown
    steps_per_day: float | None = None  # None if unknown or if there is no daily cycle
    timezone: tzinfo | None = UTC  # None means this machine's local time zone
    error: str | None = None  # set if the training data could not be read
    trace: ReplayDynamics | None = field(default=None, compare=False, repr=False)  # the replayed data, if any

    @classmethod
    def of(cls, problem: EnvironmentConfig) -> TrainingClock:
        """Return the clock used in training, from its data or, if that is unavailable, its configuration."""
        from camac_dra.environment.dynamics.replay import ReplayDynamics

        try:
            kind = dynamics_class(problem)
            if not issubclass(kind, Queues):
                return cls()
            queues = kind(problem, Constraints.from_config(problem), 1)
        except Exception as error:  # noqa: BLE001 - user-defined dynamics may raise anything
            replay = problem.dynamics.replay
            if replay is None:
                return cls(error=str(error))
            zone = UTC if replay.timezone is None else ZoneInfo(replay.timezone)
            return cls(None, replay.day_length, zone, str(error))
        trace = queues if isinstance(queues, ReplayDynamics) else None
        return cls(queues.step_seconds, queues.steps_per_day, _training_timezone(queues, trace), trace=trace)

    @property
    def zone_name(self) -> str:
        """The name of the time zone, as it should be shown to the user."""
        if self.timezone is None:
            return f"this machine's time zone ({datetime.now().astimezone().tzname()})"
        return str(self.timezone)

    def day_fraction(self, timestamp: float) -> float:
        """Return a Unix timestamp's time of day in this clock's zone, as a fraction: 06:00 gives 0.25."""
        local = datetime.fromtimestamp(timestamp, self.timezone)
        midnight = local.replace(hour=0, minute=0, second=0, microsecond=0)
        return (local - midnight).total_seconds() / SECONDS["d"]

    def price_level(self) -> float:
        """Return the mean absolute price of the dearest resource in the last days of training, or 0."""
        past = self.trace and self.trace.recorded_before(np.array([len(self.trace.times)]))
        return float(np.nanmean(np.abs(past.price), axis=(0, 1)).max()) if past else 0.0

    def trace_before(self, timestamp: float) -> Past | None:
        """Return the trace's data for the steps before a Unix time, or None if it has no earlier dates."""
        if self.trace is None or self.step_seconds is None:
            return None
        start = self.trace.times[0]
        now = datetime.fromtimestamp(timestamp, self.timezone)
        if start.tzinfo is None:
            now = now.replace(tzinfo=None)
        step = round((now - start).total_seconds() / self.step_seconds)
        return self.trace.recorded_before(np.array([step]))


def _training_timezone(queues: Queues, trace: ReplayDynamics | None) -> tzinfo | None:
    """Return training's time zone: None, the local one, for naive timestamps, and UTC without timestamps."""
    if queues.trace_length is None or queues.step_seconds is None:
        return queues.timezone or UTC
    if trace is not None and trace.settings.timezone is None:
        return trace.times[0].tzinfo
    return queues.timezone
