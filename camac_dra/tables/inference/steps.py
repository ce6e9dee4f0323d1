"""Find an evenly spaced grid of time steps for a table, and classify its rows (as readings or events, say).

Monthly steps are shown to the user as dates, but are numbered from 0 in the demand trace.

Shapes: J rows, T steps.
"""

from dataclasses import dataclass
from enum import Enum

import numpy as np
import pandas as pd

from camac_dra.tables.cells.timestamps import DAY, HOUR, SECONDS_PER_UNIT
from camac_dra.tables.inference.evidence import gaps_within, usual_gap

STEP_LENGTHS = (DAY, HOUR, 900.0, 300.0, 60.0, 10.0, 1.0)  # seconds of the steps in which events are added up
_READING_INTERVALS = (
    1.0,
    5.0,
    10.0,
    30.0,
    60.0,
    120.0,
    300.0,
    600.0,
    900.0,
    1800.0,
    *(n * HOUR for n in (1, 2, 3, 6, 12, 24)),
)
MIN_STEPS = 20  # a trace needs at least this many steps
_TARGET_STEPS = 300  # events are aggregated into at least this many steps, if possible
_MIN_OCCUPIED_SHARE = 0.3  # share of the steps that must have a row; with fewer, the rows are events
_MIN_ALIGNED_SHARE = 0.99  # share of the rows that must lie on the grid
_ROUNDING = 1e-3  # of a step
_MIN_REGULAR_SHARE = 0.8  # readings are on a grid if this share of their gaps is one step
_MONTH = 30.44  # days
_LOW_DEMAND_SHARE = 0.4  # if demand is usually below this share of the mean, a missing row may mean zero
_MIN_PERIODS = 3  # days or weeks needed to detect a daily or weekly pattern


class Form(Enum):
    """The kind of record that each row of a table is.

    A row may be one time step (``STEPS``), a measurement at an irregular time (``LEVELS``) or a single event
    (``EVENTS``). It may also be a job that occupies resources from start to end (``JOBS``), or an amount
    consumed over a period (``SPREAD``).

    Each member's value is a format string, used to describe the amounts in the summary shown to the user.
    """

    STEPS = "{mean} each {step} on average"
    LEVELS = "{mean} on average, the mean of each {step}"
    EVENTS = "{mean} on average, sums of each {step}"
    JOBS = "{mean} on average, held from start to end"
    SPREAD = "{mean} each {step} on average, spread from start to end"


LASTING = (Form.JOBS, Form.SPREAD)  # forms whose rows have a duration


def format_step(seconds: float | None) -> str:
    """Format a step length in words, such as "hour" or "15 minutes"."""
    if seconds is None:
        return "step"
    name, unit = next((one for one in SECONDS_PER_UNIT.items() if seconds % one[1] == 0), ("second", 1.0))
    return name if seconds == unit else f"{seconds / unit:g} {name}s"


@dataclass
class Grid:
    """A grid of evenly spaced time steps."""

    form: Form
    start: float  # in the unit of the rows' times
    step: float
    dates: bool
    seconds: float | None  # length of a step; None if unknown
    first_month: np.datetime64 | None = None  # set if times count months from this one

    own_seconds: float | None = None  # the step that the rows alone suggest, before deadlines shortened it
    readings: bool = False  # whether each row stands for the time since the last, which steps cannot divide

    def divide(self, parts: int) -> None:
        """Split each step into ``parts`` equal steps."""
        self.step /= parts
        self.seconds = None if self.seconds is None else self.seconds / parts

    def places(self, times: np.ndarray) -> np.ndarray:
        """Convert times (J,) to positions on the grid; for example, 2.5 is halfway through step 2."""
        return (times - self.start) / self.step + _ROUNDING * (self.form is Form.STEPS)

    def times(self, count: int) -> list[str]:
        """Return the timestamps of the first ``count`` steps, formatted for a trace."""
        grid = self.start + self.step * np.arange(count)
        if not self.dates:
            return [f"{time:.15g}" for time in grid]
        stamps = np.rint(grid * 1e3).astype("int64").astype("datetime64[ms]")
        return np.datetime_as_string(stamps, "s" if (grid == np.rint(grid)).all() else "us").tolist()

    def gaps(self, empty: np.ndarray, total: np.ndarray) -> np.ndarray:
        """Return a mask (T,) of the steps whose demand is unknown because data is missing.

        ``empty`` (T,) marks the steps that have no rows, and ``total`` (T,) is the demand in each step. An
        empty step counts as missing data, except in these cases, where its demand is taken to be zero:

        - The table is a log of events or jobs.
        - The same time of day or week usually has no rows, as may happen at night or on Sundays.
        - Demand is usually low at that time of day or week, and the table never records a total of 0.
        """
        unknown = empty & (self.form in (Form.STEPS, Form.LEVELS))
        low = 0.0 if (total[~empty] == 0.0).any() else _LOW_DEMAND_SHARE * total.mean()
        for period in (DAY, 7 * DAY):
            steps = round(period / self.seconds) if self.seconds else 0
            if 1 < steps <= len(empty) / _MIN_PERIODS:
                place = np.arange(len(empty)) % steps
                number = np.bincount(place)
                busy = (np.bincount(place, empty) <= 0.5 * number) & (
                    np.bincount(place, total) >= low * number
                )
                unknown &= busy[place]
        return unknown


def numbered_months(times: np.ndarray, series: np.ndarray) -> np.ndarray | None:
    """Convert dates (J,) to months since 1970, provided that they are roughly whole months apart.

    Return None for all other dates.

    ``series`` (J,) identifies the time series that each row belongs to, such as one per agent. Each date is
    compared only with the previous date in its own series. The intervals need not be exact, because monthly
    bills, for example, do not always fall on the same day of the month.
    """
    gaps = gaps_within(times, series) / DAY
    gaps = gaps[gaps > 1]
    if len(gaps) < 2 or len(gaps) < 0.5 * (len(np.unique(times)) - 1) or (gaps % 7 == 0).all():
        return None
    months = gaps / _MONTH
    if ((months > 0.8) & (np.abs(months - months.round()) < 0.2)).mean() < 0.9:
        return None
    dates = pd.to_datetime(times + 0.5 * DAY, unit="s")  # midnight in UTC may be the evening before
    number = dates.to_numpy().astype("datetime64[M]").astype(float)
    return number if np.ptp(number) >= MIN_STEPS - 1 or len(np.unique(times)) < MIN_STEPS else None


def find_grid(times: np.ndarray, series: np.ndarray, *, dates: bool, unit: float, readings: bool) -> Grid:
    """Return a grid of evenly spaced time steps that suits the rows' ``times`` (J,).

    The times are either dates or plain numbers. ``unit`` is the length of one unit of time, in seconds.
    ``series`` (J,) identifies each row's agent and resource.

    If the times are already evenly spaced, that spacing is the step length. Otherwise, ``readings`` tells
    whether the rows are repeated measurements or events. For measurements, a step is about as long as the
    typical interval between them. For events, the step length is chosen to give a few hundred steps.
    """
    seen, rows = np.unique(times, return_counts=True)
    usual, share = usual_gap(seen)
    phase = pd.Series(((seen - seen[0]) % usual).round(3)).mode()[0]
    places = (seen - seen[0] - phase) / usual
    on = np.abs(places - places.round()) < _ROUNDING
    span = np.ptp(seen)
    even = rows[on].sum() / len(times) >= _MIN_ALIGNED_SHARE
    if even and (
        len(seen) >= _MIN_OCCUPIED_SHARE * span / usual or (readings and share > _MIN_REGULAR_SHARE)
    ):
        start = seen[on].min()
        start -= usual * np.floor((start - seen[0]) / usual)  # a row between steps may be long before
        return Grid(Form.STEPS, start, usual, dates, usual if dates else None)
    if readings and len(gaps := gaps_within(times, series)):
        usual = min(float(np.median(gaps)), span / (2 * MIN_STEPS)) * unit
        least = max(0.8 * usual, 60.0 * (span * unit >= 60.0 * MIN_STEPS))
        form = Form.LEVELS
        seconds = min((one for one in _READING_INTERVALS if one >= least), default=round(usual / DAY) * DAY)
    else:
        least = min(_TARGET_STEPS, max(MIN_STEPS, len(times)))
        finest = DAY if dates and not (seen % DAY).any() else 1.0
        candidates = [one for one in STEP_LENGTHS if one >= finest]
        enough = [one for one in candidates if span * unit / one >= (least if one > 60 else MIN_STEPS)]
        form = Form.EVENTS
        seconds = [*enough, candidates[-1]][0]
    step = seconds / unit
    return Grid(form, np.floor(seen[0] / step) * step, step, dates, seconds)
