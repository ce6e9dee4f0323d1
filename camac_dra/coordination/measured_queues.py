"""A model of a real system's work queues.

The queue sizes are measured. The time that work has spent waiting is inferred from changes in those sizes.

Axes: N agents, R resources, T past steps. Arrays have a leading environment axis of size 1.
"""

import math
from dataclasses import fields, replace
from datetime import datetime

import numpy as np

from camac_dra.config.schema.base import SECONDS
from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.config.schema.traces import DynamicsConfig
from camac_dra.coordination.live_price import PriceSchedule
from camac_dra.coordination.plant_history import PlantHistory
from camac_dra.coordination.training_clock import TrainingClock
from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.allocation.deadlines import add_arrivals, deferrable_backlog
from camac_dra.environment.dynamics import Offer, Outcome, World
from camac_dra.environment.dynamics.queues import Draw, Queues
from camac_dra.environment.state import Past


class MeasuredQueues(Queues):
    """Work queues that follow the measurements of a real system.

    The real system reports only its total pending demand. This class infers the new arrivals by subtracting
    the backlog left from the previous step. For example, a backlog of 3 and a measured demand of 5 mean that
    2 units arrived. If the measured demand is below the backlog, the newest work is assumed to have been
    withdrawn.

    If the `patience` setting is given, work has a deadline, and may wait only that many steps. Waiting times
    are then inferred as well, and are never underestimated. Overdue work is reported as ``lost`` once, in the
    step in which its deadline passes. It is not removed, however, and stays at the head of its queue.

    Attributes:
        interval: seconds between measurements.
        measured: the last measurement. Its ``arrivals`` field holds the total pending demand.
        timestamp: the Unix time of that measurement.
        served: (1, N, R) the measured amount of work done in the current step. If None, the agents are
            assumed to have used the capacity that they were granted.
        continued: (1, N, R) the part of that work done by jobs that were already running.
        schedule: the source of past prices, if any.
        history: the saved record of this plant's steps, if any.
    """

    def __init__(
        self,
        training: TrainingClock,
        interval: float,
        problem: EnvironmentConfig,
        constraints: Constraints,
        num_envs: int,
    ) -> None:
        """Create the queues.

        ``training`` describes how time was measured in training. It supplies the number of steps per day and
        the time zone.

        Deadlines are converted to steps of ``interval`` seconds. For agents that observe slack, the step
        length from training is used instead, if it is known.
        """
        # The options of the problem's configured dynamics do not apply to this class.
        super().__init__(problem.with_value("dynamics", DynamicsConfig()), constraints, num_envs)
        vars(self)["problem"] = problem  # an assignment would warn, as if a user had made it
        self.interval = interval
        trained_step = training.step_seconds if problem.observes_slack else None
        self.step_seconds = trained_step or interval or None
        self.steps_per_day = training.steps_per_day
        if self.steps_per_day is None and training.error is not None and interval:
            self.steps_per_day = SECONDS["d"] / interval
        self.timezone = training.timezone
        self.measured: Draw
        self.timestamp = 0.0
        self.served: np.ndarray | None = None
        self.continued: np.ndarray = np.zeros(self.cells)
        self.schedule: PriceSchedule | None = None
        self.history: PlantHistory | None = None
        self._training = training
        self._time = 0
        self._start = 0.0  # Unix time of step 0

    @property
    def spacing(self) -> float:
        """The seconds between steps, for looking up past and future data; never zero."""
        return self.interval or self._training.step_seconds or SECONDS["h"]

    def begin(self, rng: np.random.Generator, episode: int) -> World:
        """Start with empty queues at the time of the last measurement."""
        self._start = self.timestamp
        return super().begin(rng, episode)

    def start_time(self) -> datetime:
        """Return the local time of the first measurement."""
        return datetime.fromtimestamp(self._start, self.timezone)

    def past(self) -> Past | None:
        """Return the steps before the first measurement, or None if nothing is known about them.

        Each value comes from the saved history, or else from the price schedule, or else from the trace.
        """
        sources = []
        if math.isclose(self.spacing, self._training.step_seconds or 0.0):
            sources.append(self._training.trace_before(self._start))
        if self.schedule is not None:
            sources.append(self._scheduled_past(self.schedule))
        if self.history is not None:
            sources.append(self.history.before(self._start))
        return _overlay([source for source in sources if source is not None])

    def _scheduled_past(self, schedule: PriceSchedule) -> Past:
        price, published = schedule(self._start + self.spacing * np.arange(-self.history_length, 0))
        coming = self.measured.published
        if coming is None or np.isnan(coming).all():  # this source does not publish in advance
            published = np.full_like(price, np.nan)
        return Past(price[None], published[None], np.broadcast_to(np.nan, (1, len(price), *self.cells[1:])))

    def draw(self, rng: np.random.Generator, time: int) -> Draw:
        """Return the latest measurement of the real system, in place of randomly drawn events."""
        self._time = time
        return self.measured

    def offer(self, world: World, draw: Draw) -> Offer:
        """Return the most that each agent may request in this step, which is based on its measured demand."""
        return super().offer(*_reconcile(world, draw))

    def settle(self, world: World, draw: Draw, grants: np.ndarray) -> tuple[World, Outcome]:
        """Remove this step's work from the queues, oldest first; return their new state and the outcome."""
        pending = draw.arrivals
        world, draw = _reconcile(world, draw)
        if self.patience is None:
            return super().settle(world, draw, grants)
        served = self._served(pending, grants if self.served is None else self.served, None)
        waiting = np.maximum(pending - served, 0.0)
        # A running job arrives anew in each step, and its usage does nothing for the older work that waits.
        recent = _without_newest(add_arrivals(world["recent"], draw.arrivals), self.continued)
        overdue = np.maximum(waiting - deferrable_backlog(recent, self.patience), 0.0)
        # Work that was already reported as lost in an earlier step.
        already_counted = np.maximum(waiting - deferrable_backlog(recent, self.patience + 1), 0.0)
        outcome = Outcome(draw.arrivals, served, waiting, overdue - already_counted)
        return {"waiting": waiting, "recent": recent}, outcome

    def clock(self, time: int) -> tuple[float, float]:
        """Return the sine and cosine of the time of day, in the time zone used in training."""
        timestamp = self.timestamp + (time - self._time) * self.interval
        angle = 2.0 * math.pi * self._training.day_fraction(timestamp)
        return math.sin(angle), math.cos(angle)


def _overlay(sources: list[Past]) -> Past | None:
    """Merge pasts that end at the same step, from the first known value on. Later sources take precedence."""
    length = max(map(_known_length, sources), default=0)
    if length == 0:
        return None
    merged = {}
    for field in fields(Past):
        layers = [getattr(source, field.name)[:, -length:] for source in sources]
        values = merged[field.name] = np.full((1, length, *layers[0].shape[2:]), np.nan)
        for layer in layers:
            np.copyto(values[:, -layer.shape[1] :], layer, where=~np.isnan(layer))
    return Past(**merged)


def _known_length(past: Past) -> int:
    """Return the number of steps since the first known price or arrival."""
    known = np.isfinite(past.price).any(axis=(0, 2)) | np.isfinite(past.arrivals).any(axis=(0, 2, 3))  # (T,)
    return int(np.logical_or.accumulate(known).sum())


def _without_newest(recent: np.ndarray, amount: np.ndarray) -> np.ndarray:
    """Remove an amount (1, N, R) of the newest work from the running totals of recent arrivals."""
    return np.maximum(recent - amount[..., None], 0.0)


def _reconcile(world: World, draw: Draw) -> tuple[World, Draw]:
    """Compare the measured demand in ``draw.arrivals`` with the modelled backlog in ``world``.

    In the returned draw, ``arrivals`` is their difference. Where that is negative, work was withdrawn, and is
    removed from the returned world's recent arrivals.
    """
    arrivals = draw.arrivals - world["waiting"]
    if "recent" in world:
        withdrawn = np.maximum(-arrivals, 0.0)
        world = {**world, "recent": _without_newest(world["recent"], withdrawn)}
    return world, replace(draw, arrivals=arrivals)
