"""The price of a real plant: checked at every step, and never a reason to stop.

Axes: R resources.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum

import numpy as np

from camac_dra.utils.schema.environment import EnvironmentConfig

MAX_PRICE = 100.0  # in mean weights: beyond that, a price is taken for a wrong unit or a glitch
_MAX_LATE_SHARE = 0.9  # of the lowest cost of lateness: the highest price that agents with deadlines see

_log = logging.getLogger(__name__)


class Fault(Enum):
    """Kinds of trouble with a price; the values are those of `Plant.incidents`."""

    MISSING = "the price was missing"
    UNREADABLE = "the price was unreadable"
    STALE = "the price was out of date"
    ABSURD = "the price was implausibly large"
    CAPPED = "the price was capped, so that due work still ran"


@dataclass(frozen=True, slots=True)
class NoPrice:
    """A reading that gave no price."""

    fault: Fault
    message: str  # the source, the trouble and the remedy


PriceSource = Callable[[float], np.ndarray | NoPrice]
"""Takes a Unix time and returns the price (R,) at that time; it does not raise."""

_NOT_REPORTED = NoPrice(Fault.MISSING, "The plant reported no price: have it report one, or use --price FILE")


def base_price(problem: EnvironmentConfig) -> float:
    """Return the training's price of resources that have none of their own."""
    replay = problem.dynamics.replay
    return 0.0 if replay is None else replay.price_base


class LivePrice:
    """The last good price, and a count of the readings that gave none.

    Attributes:
        value: (R,) the last good price; before the first one, the problem's mean weight.
        known: whether the last reading was good.
        expected: whether a plant that reports no price is at fault.
        incidents: bad readings by kind.
    """

    def __init__(self, problem: EnvironmentConfig) -> None:
        """Start without a price."""
        self.value = np.full(problem.num_resources, problem.mean_weight)
        self.known = False
        self.incidents: Counter[str] = Counter()
        traced = problem.dynamics.has_price_trace
        self._mean = problem.mean_weight
        self._limit = MAX_PRICE * self._mean if traced else 1e15
        self._traced = traced
        # Only agents that bid by slack need a price from the start; all others see 0 without a source.
        self.expected = traced and problem.observation_type == "slack"
        late_cost = min(problem.weights or [self._mean]) * (1.0 + problem.loss_cost)
        self._cap = _MAX_LATE_SHARE * late_cost if self.expected else np.inf

    def update(self, reading: np.ndarray | NoPrice | None) -> None:
        """Take a step's reading; None: the plant reported no price. Warns once per kind of fault."""
        if reading is None and not self.expected:
            self.value = np.zeros_like(self.value)
            self.known = True
            return
        self.expected = self._traced
        price = _NOT_REPORTED if reading is None else self._validate(reading)
        self.known = not isinstance(price, NoPrice)
        if not isinstance(price, NoPrice):
            self.value = np.minimum(price, self._cap)
            if price.max() > self._cap:
                self._record_fault(
                    Fault.CAPPED,
                    f"The price {price.max():g} would make it cheaper to miss deadlines, so it counts as "
                    f"{self._cap:g}. Check that it is in the unit of the training's prices",
                )
            return
        self._record_fault(price.fault, f"{price.message}. Decisions continue without a current price")

    def _record_fault(self, fault: Fault, message: str) -> None:
        if fault.value not in self.incidents:
            _log.warning("%s", message)
        self.incidents[fault.value] += 1

    def _validate(self, reading: np.ndarray | NoPrice) -> np.ndarray | NoPrice:
        """Return a plausible price (R,), or its fault."""
        if isinstance(reading, NoPrice):
            return reading
        if not np.isfinite(reading).all():
            rule = f"must be a finite number for each resource, got {reading.tolist()}: check its source"
            return NoPrice(Fault.UNREADABLE, f"The price {rule}")
        if np.abs(reading).max() > self._limit:
            return NoPrice(
                Fault.ABSURD,
                f"The price must be within ±{self._limit:g}, got {reading.tolist()}: give it in the unit of "
                f"the training's prices, in which a unit of work is worth {self._mean:g}",
            )
        return reading
