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

    The newly arrived work in each step is the measured demand minus the backlog that the model already
    holds. If the measured demand is below that backlog, the newest work is assumed to have been withdrawn.

    Work may have a deadline: the `patience` setting gives the number of steps that it may wait. In that
    case, the model never underestimates how long work has waited. Overdue work stays at the head of its
    queue. It is reported as ``lost`` only once, in the step in which its deadline passes.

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
        """Create the queues. The ``training`` clock supplies the number of steps per day and the time zone.

        Converting a deadline to a number of steps requires a step length. If the observation type is
        ``slack`` (time left until a deadline), the step length from training is used. For all other
        observation types, the step length is ``interval``.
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
        """Return the last measurement."""
        self._time = time
        return self.measured

    def offer(self, world: World, draw: Draw) -> Offer:
        """Return the step's request limits: each agent may request up to its measured demand."""
        return super().offer(*_reconcile(world, draw))

    def settle(self, world: World, draw: Draw, grants: np.ndarray) -> tuple[World, Outcome]:
        """Serve the measured demand, oldest work first. Return the new queue state and the outcome."""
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
    """Reconcile the modelled queues with the measured demand.

    If the measured demand is below the modelled backlog, the shortfall counts as withdrawn work.

    Returns:
        Two values. The first is the queue state, with any withdrawn work removed from its record of recent
            arrivals. The second is a copy of ``draw`` whose ``arrivals`` field holds the measured demand
            minus the modelled backlog. This difference is negative if work was withdrawn.
    """
    arrivals = draw.arrivals - world["waiting"]
    if "recent" in world:
        withdrawn = np.maximum(-arrivals, 0.0)
        world = {**world, "recent": np.maximum(world["recent"] - withdrawn[..., None], 0.0)}
    return world, replace(draw, arrivals=arrivals)
