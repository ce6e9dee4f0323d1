"""A central planner that applies model predictive control to problems with a price trace.

Its forecast for each time of day is the mean of the values seen at that time during the last week.

Axes: H steps ahead, T periods, B parallel environments, N agents, C classes of agents, R resources,
K capacity groups, D steps of a day.
"""

from __future__ import annotations

import math

import numpy as np
from scipy import sparse

from camac_dra.environment.allocation.groups import SMALLEST
from camac_dra.environment.dynamics.pooling import AgentClasses
from camac_dra.environment.heuristic import Heuristic
from camac_dra.environment.rewards.objective import Objective
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.heuristics.history import DEFAULT_STEPS_PER_DAY, History, slot_of_day, steps_per_day
from camac_dra.models.heuristics.price_rules import NEEDS_PRICE
from camac_dra.models.heuristics.urgent_first import UrgentFirst, split_by_slack
from camac_dra.utils.errors import OracleError
from camac_dra.utils.schema.environment import EnvironmentConfig
from camac_dra.utils.time_limit import check_time_left, seconds_left

_DAYS = 7  # days averaged in the profile
_HORIZON_FACTOR = 3  # horizon as a multiple of the longest deadline
_MAX_PERIODS = 36
_DELAY_PENALTY = 1e-5  # cost of waiting a period, relative to the largest gain: ties go to the earlier step


class DailyProfile:
    """A forecaster that predicts a quantity by its mean at the same time of day over the last week."""

    def __init__(self, day: int, num_envs: int, shape: tuple[int, ...]) -> None:
        """Create a profile with no data yet; ``day`` is the number of steps per day."""
        self._values = np.zeros((num_envs, day, _DAYS, *shape))
        self._counts = np.zeros((num_envs, day), int)
        self._envs = np.arange(num_envs)

    def add(self, slots: np.ndarray, values: np.ndarray) -> None:
        """Record ``values`` (B or 1, ...) observed at the time-of-day indices ``slots`` (B or 1,)."""
        self._values[self._envs, slots, self._counts[self._envs, slots] % _DAYS] = values
        self._counts[self._envs, slots] += 1

    def forecast(self, slots: np.ndarray, steps: int) -> np.ndarray:
        """Return the forecast (H, B, ...), starting at the time-of-day indices ``slots``.

        For a time of day that has no data yet, the forecast is the mean of all the data.
        """
        sums = self._values.sum(axis=2)  # (B, D, ...)
        counts = np.minimum(self._counts, _DAYS).reshape(*self._counts.shape, *(1,) * (sums.ndim - 2))
        overall = sums.sum(axis=1, keepdims=True) / np.maximum(counts.sum(axis=1, keepdims=True), 1)
        means = np.where(counts > 0, sums / np.maximum(counts, 1), overall)
        return means[self._envs, (slots + np.arange(steps)[:, None]) % self._counts.shape[1]]


class TracePlanner(Heuristic):
    """The ``receding_horizon`` baseline for problems that replay recorded prices.

    It solves a linear programme at every step, using the current capacity. The price and demand at each time
    of day are forecast by their means over the last week.

    The plan looks ahead three times as far as the longest deadline, or three days if there are no deadlines.
    This horizon is split into at most 36 periods. Interchangeable agents are pooled into classes. For each
    class and period, the programme decides how much work is served and how much is left waiting.
    """

    name = "receding_horizon"
    description = "centrally replans at every step, using last week's daily profile of price and demand"
    central = True
    _history: History | None = None

    @classmethod
    def lacks(cls, problem: EnvironmentConfig) -> str | None:
        """Return None if the problem has a price trace, or else a message that this baseline needs one."""
        return None if problem.dynamics.has_price_trace else NEEDS_PRICE

    def tune(self, training: EnvironmentConfig) -> None:
        """Store the data of the training period, whose last week is used to initialise the forecasts."""
        self._history = History.of(training)

    def begin(self, env: VectorEnvironment) -> None:
        """Initialise the forecasts from the last week of training data, and set up the linear programme."""
        import scipy.optimize  # noqa: F401  # slow import; keep it out of the decision latency

        history = self._history
        problem = env.config
        patience = getattr(env.dynamics, "patience", None)
        self._day = history.day if history else steps_per_day(env.dynamics) or DEFAULT_STEPS_PER_DAY
        uncoupled = problem.with_value("coupling", "additive")  # coupled resources are planned one by one
        self._classes = classes = AgentClasses.of(uncoupled, env.constraints, patience, env.state.weights)
        self._service = UrgentFirst(problem, env.constraints, patience)
        self._objective = Objective.of(classes.weights, classes.constraints, problem)
        self._prices = DailyProfile(self._day, env.num_envs, (1, env.num_resources))
        self._demand = DailyProfile(self._day, env.num_envs, (len(classes.members), env.num_resources))
        if history is not None:
            for step in range(len(history.slots))[-_DAYS * self._day :]:
                self._prices.add(history.slots[step], history.price[step])
                self._demand.add(history.slots[step], classes.pooled(history.arrivals[step]))
        self._steps = _HORIZON_FACTOR * (self._day if patience is None else int(patience.max()))
        stride = math.ceil((self._steps - 1) / (_MAX_PERIODS - 1))
        self._starts = np.array([0, *range(1, self._steps, stride)])  # (T,)
        self._lengths = np.diff(self._starts, append=self._steps)[:, None, None, None]
        self._matrix = self._constraint_matrix(env)

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Plan the steps ahead, and return the plan's first step as requests (B, N, R) that fit capacity."""
        state = env.state
        classes = self._classes
        slots = slot_of_day(env.dynamics, state.time, self._day)
        price, arrivals = (profile.forecast(slots, self._steps) for profile in (self._prices, self._demand))
        self._prices.add(slots, state.price[:, :1])
        self._demand.add(slots, classes.pooled(np.maximum(state.pending - state.backlog, 0.0)))
        price[0] = state.price[:, :1]
        arrivals[0] = classes.pooled(state.pending)
        due = self._service.due(state.pending, state.offer.recent)
        served = self._solve(price, arrivals, self._max_waiting(arrivals, due), state.capacity)
        wanted = split_by_slack(due, served, classes.members)
        if env.config.coupling == "leontief":  # a bundle follows its most urgent resource
            wanted = state.pending * (wanted / np.maximum(state.pending, SMALLEST)).max(axis=2, keepdims=True)
        return self._service.grants(due, wanted, state.capacity)

    def _constraint_matrix(self, env: VectorEnvironment) -> sparse.csc_array:
        """Return the constraint matrix of the linear programme.

        The rows express two constraints for each period: ``served + waiting - previous waiting <= arrivals``
        and ``load <= capacity``.
        """
        membership = self._classes.constraints.membership  # (K, C)
        queues = env.num_envs * membership.shape[1] * env.num_resources
        identity = sparse.eye_array(len(self._starts) * queues)
        previous = sparse.eye_array(len(self._starts) * queues, k=-queues)
        load = sparse.kron(membership, sparse.eye_array(env.num_resources))
        loads = sparse.kron(sparse.eye_array(len(self._starts) * env.num_envs), load)
        return sparse.csc_array(sparse.block_array([[identity, identity - previous], [loads, None]]))

    def _max_waiting(self, arrivals: np.ndarray, due: np.ndarray) -> np.ndarray:
        """Return the largest backlog (T, B, C, R) that each class of agents may have after each period.

        The backlog is limited by the deadlines and by the maximum queue length.
        """
        classes = self._classes
        limit = self._service.backlog_limit[classes.members.argmax(axis=1)]  # (C, R) finite only if unpooled
        ends = self._starts + self._lengths.ravel() - 1  # (T,)
        cumulative = arrivals.cumsum(axis=0)  # (H, B, C, R)
        if classes.patience is None:
            return np.minimum(cumulative[ends], limit)
        expired = classes.pooled(np.moveaxis(due, 3, 0))[np.minimum(ends, due.shape[3] - 1)]
        oldest = (ends[:, None] + 1 - classes.patience)[:, None, :, None]  # step whose arrivals are due
        later = np.take_along_axis(cumulative, np.maximum(oldest, 0), axis=0)
        return np.clip(cumulative[ends] - np.where(oldest > 0, later, expired), 0.0, limit)

    def _solve(
        self, price: np.ndarray, arrivals: np.ndarray, max_waiting: np.ndarray, capacity: np.ndarray
    ) -> np.ndarray:
        """Solve the linear programme and return the amounts (B, C, R) to serve in the first step.

        Work that is still waiting at the end of the horizon is treated as served at the mean price.

        Raises:
            OutOfTimeError: the active time limit has expired.
            OracleError: the solver found no plan.
        """
        from scipy.optimize import Bounds, LinearConstraint, milp  # half the overhead of `linprog`

        objective = self._objective
        lengths = self._lengths
        saved = objective.served + objective.lost  # value of serving a unit instead of losing it
        serving = saved - objective.price * np.add.reduceat(price, self._starts) / lengths  # (T, B, C, R)
        scale = max(float(np.abs(serving).max()), 1e-12)
        waiting = -objective.waiting * lengths - _DELAY_PENALTY * scale
        waiting[-1] += saved - objective.price * price.mean(axis=0)
        max_served = np.broadcast_to(self._classes.constraints.agent_limit * lengths, serving.shape)
        period_capacity = np.broadcast_to(capacity, (serving.shape[1], *capacity.shape[1:])) * lengths
        limits = np.concatenate([np.add.reduceat(arrivals, self._starts).ravel(), period_capacity.ravel()])
        result = milp(
            np.concatenate([serving.ravel(), waiting.ravel()]) / -scale,
            constraints=LinearConstraint(self._matrix, ub=limits),
            bounds=Bounds(0.0, np.concatenate([max_served.ravel(), max_waiting.ravel()])),
            options={"presolve": False, "time_limit": min(max(seconds_left(), 0.0), 1e9)},
        )
        check_time_left()
        if result.x is None:
            raise OracleError(f"{self.name}: the LP solver found no solution: {result.message}")
        return np.maximum(result.x[: serving[0].size], 0.0).reshape(serving.shape[1:])
