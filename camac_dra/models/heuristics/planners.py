"""Central planners for queues: a myopic planner and a forecast-based receding-horizon planner.

Axes, always in this order: H steps ahead or T periods, B parallel environments, N agents, R resources,
K capacity groups.
"""

from collections.abc import Iterator

import numpy as np

from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.environment.allocation.deadlines import add_arrivals, deferrable_backlog
from camac_dra.environment.dynamics import dynamics_class
from camac_dra.environment.dynamics.queue_plan import CALL_CELLS, Outlook, Planner, independent_parts
from camac_dra.environment.dynamics.queues import Queues
from camac_dra.environment.dynamics.synthetic import SyntheticDynamics
from camac_dra.environment.heuristic import Heuristic
from camac_dra.environment.vector_environment import VectorEnvironment

# Ridge penalty on the sine and cosine terms, in steps: early on, the mean is trusted more than the amplitude.
_RIDGE_PENALTY = np.diag([0.0, 2.0, 2.0])
_DECAY = 1.0 - 1.0 / 200.0  # decay per step, for an effective window of about 200 steps


# Forecasts for planners without perfect foresight


class DailyCurve:
    """Forecasts each agent's demand as a function of the time of day, using the current episode's demand.

    The forecast is a weighted sum of a constant and the sine and cosine of the time of day. The coefficients
    are fitted by ridge regression, in which older steps count less. If the scenario has no daily cycle, the
    fit reduces to exponential smoothing.
    """

    def __init__(self) -> None:
        """Initialize the fit with no demand data."""
        self._products: np.ndarray | float = 0.0  # (B, 3, 3) sums over the steps so far
        self._demands: np.ndarray | float = 0.0  # (B, 3, N * R)

    def expect(self, env: VectorEnvironment, steps: int) -> np.ndarray:
        """Add this step's demand to the fit, and return a forecast (H, B, N, R) that starts at this step."""
        arrivals = env.state.draw.arrivals
        now = env.state.time
        features = np.stack([_time_of_day(env, now + step) for step in range(steps)])  # (H, B, 3)
        self._products = _DECAY * self._products + features[0, :, :, None] * features[0, :, None]
        weighted_demand = features[0, :, :, None] * arrivals.reshape(env.num_envs, 1, -1)
        self._demands = _DECAY * self._demands + weighted_demand
        curves = np.linalg.solve(self._products + _RIDGE_PENALTY, self._demands)  # (B, 3, N * R)
        return np.maximum(features[:, :, None] @ curves, 0.0).reshape(steps, *arrivals.shape)


def _time_of_day(env: VectorEnvironment, time: int) -> np.ndarray:
    """Return the regression features (B, 3): a constant, and the sine and cosine of the time of day."""
    row = np.ones((env.num_envs, 3))
    row[:, 1:2], row[:, 2:] = env.dynamics.clock(time)
    return row


def tariff_or_persistence(env: VectorEnvironment, steps: int) -> np.ndarray:
    """Return a price forecast (H, B or 1, R) for the next ``steps`` steps.

    In the synthetic scenario, the price is a known function of the time of day, so the forecast is exact. In
    all other scenarios, the forecast assumes that the current price stays the same.
    """
    if not isinstance(env.dynamics, SyntheticDynamics):
        return np.repeat(env.state.draw.price[None], steps, axis=0)
    price = env.dynamics.tariff(env.state.time + np.arange(steps))  # (H,)
    return np.broadcast_to(price[:, None, None], (steps, 1, env.num_resources))


class RecedingHorizon(Heuristic):
    """A central planner that solves a linear programme in every step, and applies only the plan's first step.

    It plans with `DailyCurve`, `tariff_or_persistence`, the current capacity and yield, and the announced
    departures.

    The plan never extends past the end of the episode. Distant steps are merged into longer periods, so that
    40 steps become 9 periods. This is several times faster, and changes the result by less than 1 %. Each
    step's programme is warm-started from the solution of the previous step.
    """

    name = "receding_horizon"
    description = "centrally replans the next 40 steps at every step, using the daily demand seen so far"
    central = True
    periods = np.array([1, 1, 2, 4, 4, 4, 8, 8, 8])  # period lengths in steps; the first must be 1

    @classmethod
    def lacks(cls, problem: EnvironmentConfig) -> str | None:
        """Return None if the problem has queues, or else a message that this baseline needs queues."""
        if issubclass(dynamics_class(problem), Queues):
            return None
        return f"needs queues, but environment.dynamics.kind {problem.dynamics.kind!r} has none"

    def begin(self, env: VectorEnvironment) -> None:
        """Reset the demand forecast and the planning periods."""
        self._demand = DailyCurve()
        self._lengths = np.zeros(0, int)

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Plan the steps ahead, and return the plan's first step as requests (B, N, R) that fit capacity."""
        state = env.state
        self._update_periods(env)
        expected = self._demand.expect(env, int(self._lengths.sum()))  # (H, B, N, R)
        arrivals = np.add.reduceat(expected, self._starts)  # (T, B, N, R)
        arrivals[0] = state.pending
        price = self._mean_prices(env)  # (T, B, R)
        leaving = self._departures(env)
        max_backlog = self._max_backlog(env, expected)
        requests = np.zeros_like(state.pending)
        for first, planner in self._planners:
            envs = np.arange(first, first + planner.copies)
            outlook = self._make_outlook(env, planner, envs, arrivals, price, leaving, max_backlog)
            grants = planner.solve(outlook)[0][0]  # (envs * N, R)
            rows = np.ix_(envs, planner.agents, planner.resources)
            requests[rows] = grants.reshape(len(envs), len(planner.agents), -1)
        return requests

    def _update_periods(self, env: VectorEnvironment) -> None:
        """Divide the episode's next steps into T periods, and rebuild the planners if T has changed."""
        starts = np.cumsum(self.periods) - self.periods
        lengths = np.minimum(self.periods, env.episode_length - env.state.time - starts)
        lengths = lengths[lengths > 0]
        if len(lengths) != len(self._lengths):
            self._planners = list(self._make_planners(env, len(lengths)))
        self._lengths = lengths
        self._starts = starts[: len(lengths)]

    def _make_planners(self, env: VectorEnvironment, num_periods: int) -> Iterator[tuple[int, Planner]]:
        """Yield a `Planner` for each independent subproblem, after the index of its first environment.

        Together, the subproblems cover all environments, agents and resources.
        """
        config = env.config
        constraints = env.constraints
        binds = np.isfinite(constraints.capacity)  # (K, R)
        for agents, resources in independent_parts(config, constraints, binds, num_periods, env.num_envs):
            envs_per_call = max(1, CALL_CELLS // (num_periods * len(agents) * len(resources)))
            for first in range(0, env.num_envs, envs_per_call):
                batch_size = min(envs_per_call, env.num_envs - first)
                yield first, Planner(config, constraints, agents, resources, num_periods, batch_size)

    def _make_outlook(
        self,
        env: VectorEnvironment,
        planner: Planner,
        envs: np.ndarray,
        arrivals: np.ndarray,
        price: np.ndarray,
        leaving: np.ndarray | None,
        max_backlog: np.ndarray | None,
    ) -> Outlook:
        """Return the forecasts for the ``planner``'s agents and resources in the environments ``envs``."""
        draw = env.state.draw
        periods = len(self._lengths)
        resources = len(planner.resources)
        capacity = np.broadcast_to(env.state.capacity, (env.num_envs, *env.state.capacity.shape[1:]))
        capacity = capacity[np.ix_(envs, planner.groups, planner.resources)].reshape(-1, resources)
        rows = np.ix_(envs, planner.agents, planner.resources)
        service_yield = None
        if draw.service_yield is not None:
            service_yield = np.tile(draw.service_yield[rows].reshape(-1, resources), (periods, 1, 1))
        max_waiting = None
        if max_backlog is not None:
            max_waiting = np.stack([period[rows].reshape(-1, resources) for period in max_backlog])
        departures = None if leaving is None else leaving[:, envs][:, :, planner.agents].reshape(periods, -1)
        return Outlook(
            lengths=self._lengths,
            arrivals=np.stack([period[rows].reshape(-1, resources) for period in arrivals]),
            capacity=capacity * self._lengths[:, None, None],
            price=np.repeat(price[:, envs][:, :, planner.resources], len(planner.agents), axis=1),
            weights=env.state.weights[np.ix_(envs, planner.agents)].ravel(),
            leaving=departures,
            service_yield=service_yield,
            max_waiting=max_waiting,
        )

    def _max_backlog(self, env: VectorEnvironment, expected: np.ndarray) -> np.ndarray | None:
        """Return the largest backlog (T, B, N, R) that the deadlines, if any, allow after each period."""
        recent = env.state.offer.recent
        patience = env.dynamics.patience  # type: ignore[attr-defined]  # the dynamics are queues
        if recent is None:
            return None
        backlogs = [deferrable_backlog(recent, patience)]
        for arrivals in expected[1:]:
            recent = add_arrivals(recent, arrivals)
            backlogs.append(deferrable_backlog(recent, patience))
        return np.stack(backlogs)[self._starts + self._lengths - 1]

    def _mean_prices(self, env: VectorEnvironment) -> np.ndarray:
        """Return the mean price (T, B, R) expected in each period."""
        price = tariff_or_persistence(env, int(self._lengths.sum()))  # (H, B or 1, R)
        mean = np.add.reduceat(price, self._starts) / self._lengths[:, None, None]
        return np.broadcast_to(mean, (len(mean), env.num_envs, env.num_resources))

    def _departures(self, env: VectorEnvironment) -> np.ndarray | None:
        """Return a mask (T, B, N) of the period of each announced departure; None if agents never leave."""
        announced = env.state.draw.announced
        if announced is None:
            return None
        ends = np.cumsum(self._lengths)[:, None, None]  # (T, 1, 1)
        steps_left = np.maximum(announced, 1.0)  # an overdue agent may leave at any time
        return (steps_left <= ends) & (steps_left > ends - self._lengths[:, None, None])


class CentralMyopic(RecedingHorizon):
    """A central planner that maximizes the objective of the current step only.

    The objective is the value of the work served, minus the price paid, the holding cost and the cost of
    lost work. The planner knows which agents will leave in this step and lose their queues. The agents
    themselves do not have this information.
    """

    name = "myopic"
    description = "centrally optimises the grants for the current step only"
    told = "which agents leave in the current step"
    periods = np.array([1])

    def _mean_prices(self, env: VectorEnvironment) -> np.ndarray:
        """Return the current prices (1, B, R), since this planner looks only at the current step."""
        return np.broadcast_to(env.state.draw.price, (1, env.num_envs, env.num_resources))

    def _departures(self, env: VectorEnvironment) -> np.ndarray | None:
        """Return the mask (1, B, N) of agents that leave in this step, or None if agents never leave."""
        leaving = env.state.draw.leaving
        return None if leaving is None else leaving[None]
