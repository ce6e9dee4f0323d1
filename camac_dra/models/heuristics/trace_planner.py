"""A central planner that applies model predictive control to problems with a price trace.

It has the agents' forecasters and information. It plans for one forecast with a reserve, not for scenarios.

Axes: H steps ahead, T periods, B parallel environments, N agents, C classes of agents, R resources,
K capacity groups.
"""

from __future__ import annotations

import copy
from typing import TYPE_CHECKING

import numpy as np
import scipy

from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.config.schema.model import FORECAST_LEARNING_RATE
from camac_dra.environment.allocation.groups import SMALLEST
from camac_dra.environment.dynamics.pooling import AgentClasses
from camac_dra.environment.heuristic import Heuristic
from camac_dra.environment.observations.timeline import Series, Timeline
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.forecasting.pool import RESERVE, forecast_hours
from camac_dra.models.forecasting.ties import QUIET_SHARE, tie_margin
from camac_dra.models.heuristics.history import History
from camac_dra.models.heuristics.price_rules import NEEDS_PRICE
from camac_dra.models.heuristics.urgent_first import UrgentFirst, split_by_slack
from camac_dra.utils.compilation import dense
from camac_dra.utils.time_limit import check_time_left

if TYPE_CHECKING:
    from camac_dra.models.forecasting.network import ForecastNetwork

_TRAINING_DAYS = 100  # the regressions would have forgotten earlier ones
# Costs are in spreads of the price, so that the plan does not depend on its unit or offset.
_MAX_COST = 100.0
_LATE_COST = 10.0 * _MAX_COST  # of the least valuable work: no spike makes dropping it pay
_DELAY_COST = 1e-4  # per period, so that ties go to the earlier step


class TracePlanner(Heuristic):
    """The ``receding_horizon`` baseline for problems that replay recorded prices.

    At every step it solves a linear programme over `Queues.horizon`, and carries out the first step. For each
    period and each class of interchangeable agents, the programme decides how much work is served and how
    much is left waiting. Its forecasters learn once a day.
    """

    name = "receding_horizon"
    description = "centrally replans at every step, with learned forecasts and any published prices"
    central = True
    _trained: ForecastNetwork | None = None
    _day: int | None = None

    @classmethod
    def lacks(cls, problem: EnvironmentConfig) -> str | None:
        """Return None if the problem has a price trace, or else a message that this baseline needs one."""
        return None if problem.dynamics.has_price_trace else NEEDS_PRICE

    def tune(self, training: EnvironmentConfig) -> None:
        """Train the forecasters on the training period, day by day."""
        history = History.of(training)
        self._day = history.day
        self._trained = _untrained_network(training.num_resources)
        timeline = Timeline(history.dynamics, 1, self._day)
        rng = np.random.default_rng(0)
        length = history.dynamics.episode_length
        for step in range(length):
            check_time_left()
            draw = history.dynamics.draw(rng, step)
            timeline.add(draw, draw.arrivals)
            days_left, steps_left = divmod(length - 1 - step, self._day)
            if steps_left == 0 and days_left < _TRAINING_DAYS:
                self._trained.learn(timeline.series(), FORECAST_LEARNING_RATE)

    def begin(self, env: VectorEnvironment) -> None:
        """Give each environment its own copy of the forecasters, and set up the linear programme."""
        from camac_dra.environment.linear_programme import Solver  # slow to load

        problem = env.config
        patience = getattr(env.dynamics, "patience", None)
        uncoupled = problem.with_value("coupling", "additive")  # coupled resources are planned one by one
        self._classes = AgentClasses.of(uncoupled, env.constraints, patience, env.state.weights)
        self._service = UrgentFirst(problem, env.constraints, patience)
        self._holding_cost = problem.holding_cost
        trained = self._trained or _untrained_network(env.num_resources)
        self._networks = [copy.deepcopy(trained) for _ in range(env.num_envs)]
        self._timeline = Timeline(env.dynamics, env.num_envs, self._day)
        self._ends = self._timeline.horizon.edges  # (T,) the first period is the current step
        self._lengths = np.diff(self._ends, prepend=-1)[:, None, None, None]
        self._starts = self._ends + 1 - self._lengths.ravel()
        self._solver = Solver(scale=False)
        self._matrix = self._constraint_matrix(env)

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Plan the steps ahead, and return the plan's first step as requests (B, N, R) that fit capacity."""
        state = env.state
        classes = self._classes
        self._timeline.observe(state)
        series = self._timeline.series()
        if (state.time + 1) % series.horizon.day == 0:
            for index, network in enumerate(self._networks):
                network.learn(series.of_env(index), FORECAST_LEARNING_RATE)
        price, spread = self._forecast_prices(series)
        arrivals = classes.pooled(np.concatenate([state.pending[None], self._forecast_arrivals(series)]))
        due = self._service.due(state.pending, state.offer.recent)
        margin = self._tie_margins(price, series.published)
        served = self._solve(price + margin, spread, arrivals, due, state.capacity)
        if margin.any():
            if_quiet = self._solve(price - margin, spread, self._quiet(arrivals), due, state.capacity)
            served = np.maximum(served, if_quiet * (margin[0] > 0.0))
        wanted = split_by_slack(due, served, classes.members)
        if env.config.coupling == "leontief":  # a bundle follows its most urgent resource
            wanted = state.pending * (wanted / np.maximum(state.pending, SMALLEST)).max(axis=2, keepdims=True)
        return self._service.grants(due, wanted, state.capacity)

    def _forecast_prices(self, series: Series) -> tuple[np.ndarray, np.ndarray]:
        """Return each period's price above the current one (T, B, 1, R), in spreads, and those (B, 1, R)."""
        forecasts = [network.prices(series.of_env(index)) for index, network in enumerate(self._networks)]
        change = np.concatenate([forecast.change for forecast in forecasts]).transpose(3, 0, 1, 2)
        spread = np.concatenate([forecast.spread[..., 0] for forecast in forecasts])
        spread = np.where(spread > 0.0, spread, np.abs(change).max(axis=0) + 1e-100)
        current = np.zeros((1, *spread.shape))
        return np.concatenate([current, change / spread]).clip(-_MAX_COST, _MAX_COST), spread

    def _tie_margins(self, price: np.ndarray, published: np.ndarray) -> np.ndarray:
        """Return a surcharge on ``price`` (T, B, 1, R): the `tie_margin` in the current step, and 0 later."""
        margins = np.zeros_like(price)
        for env, resource in np.ndindex(published.shape[:2]):
            cost = dense(price[1:, env, 0, resource])
            margins[0, env, 0, resource] = tie_margin(cost, dense(published[env, resource]))
        return margins

    def _quiet(self, arrivals: np.ndarray) -> np.ndarray:
        """Return ``arrivals`` (H, B, C, R) with only `QUIET_SHARE` of the future work that can wait."""
        patience = self._classes.patience
        quiet = arrivals.copy()
        quiet[1:] *= QUIET_SHARE if patience is None else np.where(patience > 1, QUIET_SHARE, 1.0)[:, None]
        return quiet

    def _forecast_arrivals(self, series: Series) -> np.ndarray:
        """Return the arrivals (H, B, N, R) of the coming steps."""
        hourly = [
            network.arrivals(series.of_env(index).arrivals) for index, network in enumerate(self._networks)
        ]
        return np.concatenate(hourly)[..., forecast_hours(series.horizon)].transpose(3, 0, 1, 2)

    def _constraint_matrix(self, env: VectorEnvironment) -> scipy.sparse.csc_array:
        """Return the constraint matrix of the linear programme.

        The rows express two constraints for each period: ``served + waiting - previous waiting <= arrivals``
        and ``load <= capacity``.
        """
        membership = self._classes.constraints.membership  # (K, C)
        queues = env.num_envs * membership.shape[1] * env.num_resources
        identity = scipy.sparse.eye_array(len(self._starts) * queues)
        previous = scipy.sparse.eye_array(len(self._starts) * queues, k=-queues)
        load = scipy.sparse.kron(membership, scipy.sparse.eye_array(env.num_resources))
        loads = scipy.sparse.kron(scipy.sparse.eye_array(len(self._starts) * env.num_envs), load)
        return scipy.sparse.csc_array(
            scipy.sparse.block_array([[identity, identity - previous], [loads, None]])
        )

    def _max_waiting(self, arrivals: np.ndarray, due: np.ndarray) -> np.ndarray:
        """Return the largest backlog (T, B, C, R) that deadlines and queue limits allow after a period."""
        classes = self._classes
        limit = self._service.backlog_limit[classes.members.argmax(axis=1)]  # (C, R) finite only if unpooled
        ends = self._ends
        cumulative = arrivals.cumsum(axis=0)  # (H, B, C, R)
        if classes.patience is None:
            return np.minimum(cumulative[ends], limit)
        expired = classes.pooled(due.transpose(3, 0, 1, 2))[np.minimum(ends, due.shape[3] - 1)]
        oldest = (ends[:, None] + 1 - classes.patience)[:, None, :, None]  # step whose arrivals are due
        later = np.take_along_axis(cumulative, np.maximum(oldest, 0), axis=0)
        return np.clip(cumulative[ends] - np.where(oldest > 0, later, expired), 0.0, limit)

    def _solve(
        self,
        price: np.ndarray,
        spread: np.ndarray,
        arrivals: np.ndarray,
        due: np.ndarray,
        capacity: np.ndarray,
    ) -> np.ndarray:
        """Solve the linear programme and return the amounts (B, C, R) to serve in the first step.

        Work that is still waiting at the end of the horizon is treated as served at the mean price.

        Raises:
            OutOfTimeError: the active time limit has expired.
            OracleError: the solver found no plan.
        """
        lengths = self._lengths
        weights = self._classes.weights[..., None]  # (B, C, 1)
        late_cost = _LATE_COST * weights / weights.min()
        serving = late_cost - price  # (T, B, C, R) value of serving a unit instead of losing it
        waiting = -np.minimum(weights * self._holding_cost / spread, _MAX_COST) * lengths - _DELAY_COST
        waiting[-1] += late_cost - price.mean(axis=0)
        max_served = np.broadcast_to(self._classes.constraints.agent_limit * lengths, serving.shape)
        period_capacity = np.broadcast_to(capacity, (serving.shape[1], *capacity.shape[1:])) * lengths
        period_capacity[1:] *= 1.0 - RESERVE
        unit = self._classes.constraints.unit  # the solver's tolerances are absolute
        limits = np.concatenate(
            [np.add.reduceat(arrivals, self._starts) / unit, period_capacity / unit], axis=None
        )
        upper = np.concatenate([max_served / unit, self._max_waiting(arrivals, due) / unit], axis=None)
        gains = np.concatenate([serving, waiting], axis=None)
        plan = self._solver.maximise(gains, self._matrix, limits, upper).x
        return unit * np.maximum(plan[: serving[0].size], 0.0).reshape(serving.shape[1:])


def _untrained_network(num_resources: int) -> ForecastNetwork:
    from camac_dra.models.forecasting.network import ForecastNetwork  # the other baselines need no torch

    return ForecastNetwork(num_resources)
