"""Live prices for a real system. Each price reading is validated, and a bad reading never stops a deployment.

Axes: R resources, T times, F future steps.
"""

import logging
from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum

import numpy as np

from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.config.schema.observations import observer_spec
from camac_dra.coordination.training_clock import TrainingClock

MAX_PRICE = 100.0  # multiples of the mean weight; a higher price is treated as a unit error or a glitch
_MAX_SPIKE = 500.0  # multiples of the usual price; power markets cap their prices at about 300
_PLACEHOLDER = 1e8  # a larger number is no price in any unit
_TINY = 0.02  # a fraction of the usual price in training; only a wrong unit stays below it for a day
_MOST_OF_A_DAY = 20  # hours
_RECENT = 168  # valid readings that define the usual price
_MAX_LATE_SHARE = 0.9  # price cap for agents with deadlines, as a fraction of the lowest lateness cost

_log = logging.getLogger(__name__)


class Fault(Enum):
    """The ways in which a price reading can fail. The values are keys of `Plant.incidents`."""

    MISSING = "the price was missing"
    UNREADABLE = "the price was unreadable"
    STALE = "the price was out of date"
    ABSURD = "the price was implausibly large"
    TINY = "the price was implausibly small"
    CAPPED = "the price was capped, so that due work still ran"
    FUTURE = "a future price was invalid"


@dataclass(frozen=True, slots=True)
class NoPrice:
    """A failed price reading."""

    fault: Fault
    message: str  # names the source, the problem and the remedy


PriceSource = Callable[[float], np.ndarray | NoPrice]
"""A function from a Unix time to the price (R,) at that time. It must not raise."""

PriceSchedule = Callable[[np.ndarray], tuple[np.ndarray, np.ndarray]]
"""A function from past or future Unix times (T,) to the prices and the published prices, both (T, R).

The two differ if a forecast is published instead of the price. Unknown values are NaN. It must not raise.
"""

_NOT_REPORTED = NoPrice(
    Fault.MISSING, "The plant reported no price. Add a price to its measurements, or use --price FILE"
)


def base_price(problem: EnvironmentConfig) -> float:
    """Return the constant price that training used for resources without recorded ones; 0 without replay."""
    replay = problem.dynamics.replay
    return 0.0 if replay is None else replay.price_base


class LivePrice:
    """Tracks the last valid price and counts the failed readings.

    Attributes:
        value: the last valid price of each resource, shape (R,). Before the first reading, it is set to
            the configuration's ``mean_weight``, which is how much one unit of work is worth on average.
        known: whether the most recent reading was valid.
        expected: whether every step must supply a price. If true, a missing price counts as a fault.
        incidents: the number of bad readings for each kind of fault.
    """

    def __init__(
        self, problem: EnvironmentConfig, training: TrainingClock, now: float, schedule: PriceSchedule | None
    ) -> None:
        """Start at the Unix time ``now``. The price counts as unknown until the first valid reading."""
        self.value = np.full(problem.num_resources, problem.mean_weight)
        self.known = False
        self.incidents: Counter[str] = Counter()
        traced = problem.dynamics.has_price_trace
        self._mean = problem.mean_weight
        # If prices may have any unit and offset, the weights say nothing about them.
        self._on_weight_scale = traced and not observer_spec(problem.observation_type).scales_prices
        self._trained = training.price_level() if traced else 0.0
        past = training.trace_before(now)
        continues_trace = past is not None and np.isfinite(past.price).any()
        self._needs_training_unit = self._on_weight_scale or continues_trace
        self._recent = deque([self._trained] if continues_trace else [], _RECENT)  # absolute prices
        self._day = training.steps_per_day or np.inf
        self._tiny_steps = 0.0  # since the price was last above `_TINY`
        if schedule is not None:  # a table shows at once what readings show only after a day
            hourly = np.abs(schedule(now + 3600.0 * np.arange(-24, 25))[0]).max(axis=1)
            if np.isfinite(hourly).sum() >= _MOST_OF_A_DAY and np.nanmax(hourly) < _TINY * self._trained:
                self._tiny_steps = np.inf
        self._traced = traced
        # Only agents that observe slack need a price from the start; all others see 0 without a source.
        self.expected = traced and problem.observes_slack
        lowest_weight = min(problem.weights) if isinstance(problem.weights, list) else self._mean
        late_cost = lowest_weight * (1.0 + problem.loss_cost)
        self._cap = _MAX_LATE_SHARE * late_cost if self.expected and self._on_weight_scale else np.inf

    def update(self, reading: np.ndarray | NoPrice | None) -> None:
        """Record the price reading for one step. ``reading`` is None if the plant reported no price.

        A warning is logged the first time that each kind of fault occurs.
        """
        if reading is None and not self.expected:
            self.value = np.zeros_like(self.value)
            self.known = True
            return
        self.expected = self._traced
        price = _NOT_REPORTED if reading is None else self._validate(reading)
        self.known = not isinstance(price, NoPrice)
        if not isinstance(price, NoPrice):
            self._recent.append(np.abs(price).max())
            self.value = np.minimum(price, self._cap)
            if price.max() > self._cap:
                self._record_fault(
                    Fault.CAPPED,
                    f"The price {price.max():g} was capped at {self._cap:g}, because at a higher price it "
                    "would be cheaper to miss deadlines than to run the work. Check that the price has the "
                    "same unit as the prices used in training",
                )
            return
        self._record_fault(price.fault, f"{price.message}. Decisions continue without a current price")

    def plausible(self, prices: np.ndarray) -> np.ndarray:
        """Apply the current price's limits to other prices, and replace the implausible ones by NaN."""
        return np.where(np.abs(prices) <= self._limit, np.minimum(prices, self._cap), np.nan)

    def check_future(self, prices: np.ndarray) -> np.ndarray:
        """Return the `plausible` future prices (F, R), and count a fault if any had to be removed."""
        if (np.abs(prices) > self._limit).any():
            self._record_fault(
                Fault.FUTURE,
                f"Future prices must be a list with one entry per step, and each entry must have a number "
                f"within ±{self._limit:g} for each resource. Decisions continue without the invalid entries",
            )
        return self.plausible(prices)

    @property
    def _limit(self) -> float:
        """The largest plausible absolute price."""
        if self._on_weight_scale:
            return MAX_PRICE * self._mean
        if not (self._trained and self._recent):  # the unit is unknown
            return _PLACEHOLDER
        return min(_MAX_SPIKE * max(self._trained, float(np.median(self._recent))), _PLACEHOLDER)

    def _record_fault(self, fault: Fault, message: str) -> None:
        if fault.value not in self.incidents:
            _log.warning("%s", message)
        self.incidents[fault.value] += 1

    def _validate(self, reading: np.ndarray | NoPrice) -> np.ndarray | NoPrice:
        """Return the reading (R,) if it is a plausible price, and a `NoPrice` otherwise."""
        if isinstance(reading, NoPrice):
            return reading
        if not np.isfinite(reading).all():
            return NoPrice(
                Fault.UNREADABLE,
                f"The price must be a finite number for each resource, got {reading.tolist()}. "
                "Check the price source",
            )
        if np.abs(reading).max() > self._limit:
            advice = "Use the same unit as the prices in training"
            if self._on_weight_scale:
                advice += f", where one unit of work has a value of {self._mean:g}"
            return NoPrice(
                Fault.ABSURD, f"The price must be within ±{self._limit:g}, got {reading.tolist()}. {advice}"
            )
        is_tiny = np.abs(reading).max() < _TINY * self._trained
        self._tiny_steps = self._tiny_steps + 1 if is_tiny else 0
        if self._needs_training_unit and self._tiny_steps > self._day and reading.max() > 0.0:
            return NoPrice(
                Fault.TINY,
                f"The price {reading.max():g} is far below those in training, which average "
                f"{self._trained:g}. Use the same unit",
            )
        return reading
