"""Queueing dynamics: demand arrives, waits in a bounded backlog, and is served or lost.

Axes, always in this order: B parallel environments, N agents, R resources, K capacity groups.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import datetime, tzinfo
from functools import cached_property
from typing import ClassVar

import numpy as np

from camac_dra.config.schema.base import in_steps
from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.allocation.deadlines import add_arrivals, deferrable_backlog, max_waiting
from camac_dra.environment.dynamics import Dynamics, Offer, Outcome, Plan, World
from camac_dra.environment.dynamics.pooling import AgentClasses
from camac_dra.environment.dynamics.queue_heuristics import PATIENCE_HEURISTICS
from camac_dra.environment.dynamics_api import day_length
from camac_dra.environment.heuristic import Heuristic
from camac_dra.environment.state import HISTORY_DAYS, Draw, Past
from camac_dra.utils.errors import ConfigurationError

_HORIZON_DAYS = 2


@dataclass(frozen=True)
class CostUnit:
    """The unit in which reports show the cost of allocated resources, such as money or tonnes of CO2."""

    name: str = ""  # such as "t CO2"; empty: the unit of the price table
    subject: str = "cost"  # the quantity that is saved, such as "CO2"
    factor: float = 1.0  # turns price times granted units, summed over steps, into this unit
    price_unit: str = ""  # such as "kg/kWh"; empty: unknown

    @classmethod
    def for_prices(cls, price_unit: str, factor: float) -> CostUnit:
        """Return the unit for prices such as "EUR/MWh" (a cost) or "gCO2eq/kWh" (CO2)."""
        numerator = price_unit.partition("/")[0]
        subject = "CO2" if re.search("CO[2₂]", numerator, re.IGNORECASE) else "cost"
        return cls(subject=subject, factor=factor, price_unit=price_unit)


class Queues(Dynamics):
    """Queues of divisible demand. Subclasses define the arrivals, prices and agent presence.

    With ``leontief`` coupling, an agent is served the same fraction of its demand for every resource. The
    agent's scarcest resource determines that fraction. If ``environment.patience`` sets deadlines, queues are
    served oldest first, and demand that misses its deadline is lost.

    Attributes:
        step_seconds: duration of a step; None if unknown.
        steps_per_day: steps per cycle of `clock`; None if there is no cycle.
        timezone: time zone of `clock`; None if the data do not specify one.
        trace_length: length in steps of the trace that episodes are taken from; None without a trace.
        cost_unit: the unit in which costs are reported.
        assumptions: sentences that tell a report's reader which inputs are real data and which are assumed.
    """

    has_patience = True
    heuristics: ClassVar[tuple[type[Heuristic], ...]] = PATIENCE_HEURISTICS
    step_seconds: float | None = None
    steps_per_day: float | None = None
    timezone: tzinfo | None = None
    trace_length: int | None = None
    cost_unit = CostUnit()
    assumptions: tuple[str, ...] = ()

    def __init__(self, problem: EnvironmentConfig, constraints: Constraints, num_envs: int) -> None:
        """Precompute each agent's backlog limit and usage limit."""
        super().__init__(problem, constraints, num_envs)
        self._leontief = problem.coupling == "leontief"
        # Operations are faster if these arrays have the same number of axes as the per-step arrays.
        limit = problem.backlog_limit
        share = constraints.fair_share[None]
        self._waiting_limit = None if limit is None else limit * share  # (1, N, R)
        limited = np.isfinite(constraints.agent_limit).any()
        self._agent_limit = constraints.agent_limit[None] if limited else None  # (1, N, R)

    @cached_property
    def patience(self) -> np.ndarray | None:
        """The number of steps (N,) within which each agent's demand must be served; None without deadlines.

        The count includes the step of arrival, so 1 means that demand cannot wait.

        Raises:
            ConfigurationError: a deadline is shorter than one step, or cannot be converted to steps.
        """
        setting = self.problem.patience
        if setting is None:
            return None
        by_agent = setting if isinstance(setting, dict) else dict.fromkeys(self.problem.agent_ids, setting)
        try:
            return np.array([in_steps(by_agent[name], self.step_seconds) for name in self.problem.agent_ids])
        except ValueError as error:
            raise ConfigurationError(f"environment.patience: {error}") from None

    def begin(self, rng: np.random.Generator, episode: int) -> World:
        """Return the initial state of new episodes, in which all queues are empty."""
        world = {"waiting": np.zeros(self.cells)}
        if self.patience is not None:
            world["recent"] = np.zeros((*self.cells, int(self.patience.max()) + 1))
        return world

    @property
    def horizon(self) -> int:
        """The coming steps that forecasts cover: twice the longest deadline, and at least two days.

        Published prices add a third day, since the forecast then starts a day later.
        """
        days = _HORIZON_DAYS + self.problem.dynamics.publishes_prices
        longest = 0 if self.patience is None else int(self.patience.max())
        return max(days * day_length(self), 2 * longest)

    @property
    def history_length(self) -> int:
        """The number of steps in `HISTORY_DAYS`."""
        return HISTORY_DAYS * day_length(self)

    def past(self) -> Past | None:
        """Return up to `HISTORY_DAYS` of data from before the running episodes, or None if there are none."""
        return None

    def start_time(self) -> datetime | None:
        """Return the local time at which the first environment's episode began, or None without dates."""
        return None

    def offer(self, world: World, draw: Draw) -> Offer:
        """Return the limits on this step's requests, along with its capacities and prices.

        Each agent may request enough to serve its pending demand. If only a fraction of each grant is usable,
        the agent may request correspondingly more: twice its demand if the fraction is 0.5. An agent may
        never request more than its own usage limit.
        """
        pending = world["waiting"] + draw.arrivals
        max_request = pending if draw.service_yield is None else pending / draw.service_yield
        if self._agent_limit is not None:
            max_request = np.minimum(max_request, self._agent_limit)
        offer = Offer(max_request, pending, draw.capacity, draw.price[:, None], draw.present)
        if self.patience is not None:
            offer.recent = add_arrivals(world["recent"], draw.arrivals)
        return offer

    def settle(self, world: World, draw: Draw, grants: np.ndarray) -> tuple[World, Outcome]:
        """Serve pending demand, then drop the demand that cannot stay in the queues.

        Demand is dropped if it misses its deadline, exceeds the backlog limit, or belongs to an agent that
        is leaving.
        """
        pending = world["waiting"] + draw.arrivals
        served = self._served(pending, grants, draw.service_yield)
        rest = pending - served  # (B, N, R)
        waiting = rest if self._waiting_limit is None else np.minimum(rest, self._waiting_limit)
        after = {}
        if self.patience is not None:
            recent = after["recent"] = add_arrivals(world["recent"], draw.arrivals)
            waiting = np.minimum(waiting, deferrable_backlog(recent, self.patience))
            if draw.leaving is not None:
                recent[draw.leaving] = 0.0
        lost = rest - waiting
        if draw.leaving is not None and draw.leaving.any():
            lost = np.where(draw.leaving[..., None], rest, lost)
            waiting = rest - lost
        return {"waiting": waiting, **after}, Outcome(draw.arrivals, served, waiting, lost, draw.leaving)

    def useful(self, draw: Draw, requests: np.ndarray) -> np.ndarray | None:
        """Return the amount of demand that would be served if every request were granted in full.

        Return None if the coupling is ``leontief``, where the amount depends on the scarcest resource.
        """
        if self._leontief:
            return None
        return requests if draw.service_yield is None else requests * draw.service_yield

    def plan(
        self,
        weights: np.ndarray,
        draws: Sequence[Draw],
        leftover_price: np.ndarray | None = None,
        late_price: np.ndarray | None = None,
    ) -> Plan:
        """Compute the optimal plan by solving a sparse linear programme.

        If prices come from a trace, the programme is first made smaller: agents with equal deadlines, weights
        and constraints share one queue (see `AgentClasses`).

        If ``leftover_price`` (B, R) is given, demand that still waits after the last step counts as served at
        that price. If ``late_price`` (T, B, R) is given, lost demand is charged it on top of the loss cost.
        """
        from camac_dra.environment.dynamics.queue_plan import best_plan  # SciPy is slow to load

        if not self.problem.dynamics.has_price_trace:
            waits = _max_waiting(draws, self.patience)
            return best_plan(
                self.problem, self.constraints, weights, draws, waits, leftover_price, late_price
            )
        classes = AgentClasses.of(self.problem, self.constraints, self.patience, weights)
        pooled = [replace(draw, arrivals=classes.pooled(draw.arrivals)) for draw in draws]
        waits = _max_waiting(pooled, classes.patience)
        plan = best_plan(
            self.problem, classes.constraints, classes.weights, pooled, waits, leftover_price, late_price
        )
        if len(classes.members) == self.num_agents:
            return Plan(plan.grants[:, :, classes.index], plan.bound)
        return Plan(classes.split(plan.grants, np.stack([draw.arrivals for draw in draws])), plan.bound)

    def _served(
        self, pending: np.ndarray, grants: np.ndarray, service_yield: np.ndarray | None
    ) -> np.ndarray:
        """Return the demand served by the grants, at most ``pending``. All arrays are (B, N, R)."""
        useful = grants if service_yield is None else grants * service_yield
        if self._leontief:
            share = np.divide(useful, pending, out=np.full_like(pending, np.inf), where=pending > 0.0)
            return np.minimum(share.min(axis=2, keepdims=True), 1.0) * pending
        if service_yield is None and not self.problem.whole_units:
            return grants  # requests are already capped at the pending demand
        return np.minimum(useful, pending)


def _max_waiting(draws: Sequence[Draw], patience: np.ndarray | None) -> np.ndarray | None:
    """Return the largest backlog (T, B, N, R) after each step that is on time; None without deadlines."""
    if patience is None:
        return None
    return max_waiting([draw.arrivals for draw in draws], patience, [draw.leaving for draw in draws])
