"""A model of a real system's work queues.

The queue sizes are measured. The time that work has spent waiting is inferred from changes in those sizes.

Axes: N agents, R resources, P steps until the deadline. Arrays have a leading environment axis of size 1.
"""

from __future__ import annotations

import math
from dataclasses import replace

import numpy as np

from camac_dra.coordination.training_clock import TrainingClock
from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.allocation.deadlines import add_arrivals, deferrable_backlog
from camac_dra.environment.dynamics import Offer, Outcome, World
from camac_dra.environment.dynamics.queues import Draw, Queues
from camac_dra.utils.schema.base import SECONDS
from camac_dra.utils.schema.environment import EnvironmentConfig
from camac_dra.utils.schema.traces import DynamicsConfig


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

        Deadlines are converted to numbers of steps, which requires the length of a step in seconds. Normally,
        this length is ``interval``, the time between measurements. The exception is the observation type
        ``slack``, in which agents observe the time left until a deadline. For that type, the step length from
        training is used if it is known.
        """
        # The options of the problem's configured dynamics do not apply to this class.
        super().__init__(problem.with_value("dynamics", DynamicsConfig()), constraints, num_envs)
        self.problem = problem
        self.interval = interval
        trained_step = training.step_seconds if problem.observation_type == "slack" else None
        self.step_seconds = trained_step or interval or None
        self.steps_per_day = training.steps_per_day
        if self.steps_per_day is None and training.error is not None and interval:
            self.steps_per_day = SECONDS["d"] / interval
        self.timezone = training.timezone
        self.measured: Draw
        self.timestamp = 0.0
        self.served: np.ndarray | None = None
        self._training = training
        self._time = 0

    def draw(self, rng: np.random.Generator, time: int) -> Draw:
        """Return the latest measurement of the real system, in place of randomly drawn events."""
        self._time = time
        return self.measured

    def offer(self, world: World, draw: Draw) -> Offer:
        """Return the most that each agent may request in this step, which is based on its measured demand."""
        return super().offer(*_reconcile(world, draw))

    def settle(self, world: World, draw: Draw, grants: np.ndarray) -> tuple[World, Outcome]:
        """Remove the work done in this step from the queues, oldest work first.

        Returns the new state of the queues and the outcome of the step.
        """
        pending = draw.arrivals
        world, draw = _reconcile(world, draw)
        if self.patience is None:
            return super().settle(world, draw, grants)
        served = self._served(pending, grants if self.served is None else self.served, None)
        waiting = np.maximum(pending - served, 0.0)
        recent = add_arrivals(world["recent"], draw.arrivals)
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


def _reconcile(world: World, draw: Draw) -> tuple[World, Draw]:
    """Work out how much work arrived or was withdrawn, by comparing a measurement with the modelled queues.

    If the measured demand is below the modelled backlog, the difference counts as withdrawn work.

    Args:
        world: the state of the modelled queues, which includes the backlog.
        draw: the measurement. Its ``arrivals`` field holds the total pending demand.

    Returns:
        Updated versions of ``world`` and ``draw``. In ``world``, any withdrawn work is removed from the
            record of recent arrivals. In ``draw``, ``arrivals`` now holds the measured demand minus the
            backlog, which is negative if work was withdrawn.
    """
    arrivals = draw.arrivals - world["waiting"]
    if "recent" in world:
        withdrawn = np.maximum(-arrivals, 0.0)
        world = {**world, "recent": np.maximum(world["recent"] - withdrawn[..., None], 0.0)}
    return world, replace(draw, arrivals=arrivals)
