"""The rule that decides which future prices of a trace are already published.

Axes: B parallel environments, S steps in the trace, H coming steps, R resources.
"""

import numpy as np
import pandas as pd

from camac_dra.config.schema.traces import ALWAYS

_DAY = pd.Timedelta(days=1)
_INSTANT = pd.Timedelta(microseconds=1)


class Publication:
    """A series of prices, or of price forecasts, that is revealed ahead of time."""

    def __init__(self, values: np.ndarray, times: pd.Index, schedule: str) -> None:
        """Work out how far the series is known at each step.

        Args:
            values: (S, R) the series. Nothing is ever known beyond its end.
            times: (S,) the evenly spaced start times of the steps, naive or in the local time zone.
            schedule: "always", or the local time "HH:MM" from which the next day's values are known.
        """
        self._values = values
        if schedule == ALWAYS:
            self._num_known = np.full(len(values), len(values))  # (S,)
        else:
            self._num_known = _count_known(pd.DatetimeIndex(times), pd.Timedelta(f"{schedule}:00"))

    def after(self, steps: np.ndarray, horizon: int) -> np.ndarray:
        """Return the values (B, H, R) that follow ``steps`` (B,), with NaN for those not yet published."""
        coming = steps[:, None] + np.arange(1, horizon + 1)  # (B, H)
        values = self._values.take(coming, axis=0, mode="clip")
        values[coming >= self._num_known.take(steps, mode="clip")[:, None]] = np.nan
        return values


def _count_known(starts: pd.DatetimeIndex, time_of_day: pd.Timedelta) -> np.ndarray:
    """Return the number of leading steps (S,) that are published when each step starts."""
    # A step that spans midnight averages the prices of both days, so it is published with the later one.
    last_instants = starts + (starts[1] - starts[0] - _INSTANT)
    releases = _wall_clock(last_instants).normalize() - _DAY + time_of_day
    return np.searchsorted(releases.to_numpy(), _wall_clock(starts).to_numpy(), side="right")


def _wall_clock(times: pd.DatetimeIndex) -> pd.DatetimeIndex:
    """Return naive local times that pause, instead of repeating an hour, when the clocks go back."""
    return pd.DatetimeIndex(np.maximum.accumulate(times.tz_localize(None).to_numpy()))
