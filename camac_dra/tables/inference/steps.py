"""Find evenly spaced steps of time, and what kind of table it is.

J rows, T steps.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum

import numpy as np
import pandas as pd

from camac_dra.tables.cells.timestamps import DAY, HOUR, SECONDS_PER_UNIT
from camac_dra.tables.inference.evidence import gaps_within, usual_gap

USUAL = (DAY, HOUR, 900.0, 300.0, 60.0, 10.0, 1.0)  # seconds of the steps in which events are added up
_READ_EVERY = (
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
FEWEST = 20  # steps that make a trace
_MANY = 300  # steps that are enough to add events up
_SPARSE = 0.3  # of all steps that must occur in a table, which else holds events
_EVEN = 0.99  # of all rows that must lie on the steps
_ROUNDING = 1e-3  # of a step
_MOSTLY = 0.8  # of the gaps between readings that are one step, however long the others are
_MONTH = 30.44  # days
_LOW = 0.4  # of the mean, below which there may be none as well
_RECURS = 3  # days or weeks that show what is usual


class Form(Enum):
    """What the rows of a table are; the value says what is made of them."""

    STEPS = "{mean} each {step} on average"
    LEVELS = "{mean} on average, the mean of each {step}"
    EVENTS = "{mean} on average, sums of each {step}"
    JOBS = "{mean} on average, held from start to end"
    SPREAD = "{mean} each {step} on average, spread from start to end"


LASTING = (Form.JOBS, Form.SPREAD)  # forms whose rows have a duration


def spoken(seconds: float | None) -> str:
    """Return the length of a step in words."""
    if seconds is None:
        return "step"
    name, unit = next((one for one in SECONDS_PER_UNIT.items() if seconds % one[1] == 0), ("second", 1.0))
    return name if seconds == unit else f"{seconds / unit:g} {name}s"


@dataclass
class Grid:
    """Evenly spaced steps, and where in them rows lie."""

    form: Form
    start: float  # as the times of the rows
    step: float
    dates: bool
    seconds: float | None  # length of a step; None where nobody knows
    first_month: np.datetime64 | None = None  # where times are months since this one

    own_seconds: float | None = None  # of the step that suits the rows alone, if deadlines shortened it
    readings: bool = False  # whether each row stands for the time since the last, which steps cannot divide

    def divide(self, parts: int) -> None:
        """Make so many steps of each."""
        self.step /= parts
        self.seconds = None if self.seconds is None else self.seconds / parts

    def places(self, times: np.ndarray) -> np.ndarray:
        """Return where times (J,) are, in steps since the first one, with their fraction."""
        return (times - self.start) / self.step + _ROUNDING * (self.form is Form.STEPS)

    def times(self, count: int) -> list[str]:
        """Return the times of the first steps, as a trace has them."""
        grid = self.start + self.step * np.arange(count)
        if not self.dates:
            return [f"{time:.15g}" for time in grid]
        stamps = pd.to_datetime(np.rint(grid * 1e3).astype("int64"), unit="ms")
        form = "%Y-%m-%dT%H:%M:%S" if (grid == np.rint(grid)).all() else "%Y-%m-%dT%H:%M:%S.%f"
        return list(stamps.strftime(form))

    def gaps(self, empty: np.ndarray, total: np.ndarray) -> np.ndarray:
        """Return the steps of which a table says nothing, of those that have no row (T,).

        Where rows come as somebody asks, nobody does there. So it is at times of the day or week that mostly
        have no row: at night, or on Sundays. Where no row ever says 0, it is so as well at times at which
        little is asked for in ``total`` (T,).
        """
        found = empty & (self.form in (Form.STEPS, Form.LEVELS))
        low = 0.0 if (total[~empty] == 0.0).any() else _LOW * total.mean()
        for period in (DAY, 7 * DAY):
            steps = round(period / self.seconds) if self.seconds else 0
            if 1 < steps <= len(empty) / _RECURS:
                place = np.arange(len(empty)) % steps
                number = np.bincount(place)
                asked = (np.bincount(place, empty) <= 0.5 * number) & (
                    np.bincount(place, total) >= low * number
                )
                found &= asked[place]
        return found


def numbered_months(times: np.ndarray, series: np.ndarray) -> np.ndarray | None:
    """Return the months of dates (J,) counted from 1970, if each series (J,) is monthly or rarer.

    Bills come once a month, but not on the same day.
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
    return number if np.ptp(number) >= FEWEST - 1 or len(np.unique(times)) < FEWEST else None


def find_grid(times: np.ndarray, series: np.ndarray, *, dates: bool, unit: float, readings: bool) -> Grid:
    """Return the steps for times (J,), which are dates or numbers of a ``unit`` in seconds.

    Each agent and resource has its own ``series`` (J,). Uneven ``readings`` get a step about as long as the
    time between them; events get one that leaves a few hundred steps.
    """
    seen, rows = np.unique(times, return_counts=True)
    usual, share = usual_gap(seen)
    phase = pd.Series(((seen - seen[0]) % usual).round(3)).mode()[0]
    places = (seen - seen[0] - phase) / usual
    on = np.abs(places - places.round()) < _ROUNDING
    span = np.ptp(seen)
    even = rows[on].sum() / len(times) >= _EVEN
    if even and (len(seen) >= _SPARSE * span / usual or (readings and share > _MOSTLY)):
        start = seen[on].min()
        start -= usual * np.floor((start - seen[0]) / usual)  # a row between steps may be long before
        return Grid(Form.STEPS, start, usual, dates, usual if dates else None)
    if readings and len(gaps := gaps_within(times, series)):
        usual = min(float(np.median(gaps)), span / (2 * FEWEST)) * unit
        least = max(0.8 * usual, 60.0 * (span * unit >= 60.0 * FEWEST))
        form = Form.LEVELS
        seconds = min((one for one in _READ_EVERY if one >= least), default=round(usual / DAY) * DAY)
    else:
        least = min(_MANY, max(FEWEST, len(times)))
        finest = DAY if dates and not (seen % DAY).any() else 1.0
        able = [one for one in USUAL if one >= finest]
        enough = [one for one in able if span * unit / one >= (least if one > 60 else FEWEST)]
        form = Form.EVENTS
        seconds = [*enough, able[-1]][0]
    step = seconds / unit
    return Grid(form, np.floor(seen[0] / step) * step, step, dates, seconds)
