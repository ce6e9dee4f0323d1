"""Baseline policies for charging stations and other jobs with deadlines.

`FirstCome`, `EqualShare`, `EarliestDeadline` and `LeastLaxity` are standard baselines. See Z. Lee et al.,
"Adaptive Charging Networks: A Framework for Smart Electric Vehicle Charging", IEEE Transactions on Smart Grid
12, 2021.

All policies except `OwnPlan` are centralised: they see every station's queue, and their requests never exceed
the capacity.

A session is one vehicle's stay at a station. The policies know the departure time that was announced for each
session. If that time has passed or was never announced, they assume that the vehicle is about to leave.

Axes, always in this order: B parallel environments, N agents, R resources, K capacity groups; J sessions.
"""

from typing import ClassVar

import numpy as np
from scipy import sparse

from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.environment.allocation import get_mechanism
from camac_dra.environment.heuristic import Heuristic
from camac_dra.environment.linear_programme import Solver
from camac_dra.environment.vector_environment import VectorEnvironment

STAY = 0.994
"""Probability that a session stays another 5 minutes, estimated from Caltech's data of summer 2019."""
_STAY_MINUTES = 5.0


class FirstCome(Heuristic):
    """Charges vehicles in order of arrival, each at its maximum rate.

    Vehicles that arrived at the same time share the available capacity.
    """

    name = "first_come"
    description = "the session that arrived first goes first"
    central = True
    order: ClassVar[str] = "arrival"  # see `SessionsDynamics.order`

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Return requests (B, N, R) that fit the capacity of every group."""
        sessions = self.field(env)
        state = env.state
        order = sessions.order(self.order, state.draw, sessions.need(state.pending))
        return get_mechanism("first_come")(
            state.offer.most, state.capacity, env.constraints.groups, order=order
        )


class EarliestDeadline(FirstCome):
    """Gives charging priority to the vehicle with the earliest announced departure time."""

    name = "earliest_deadline"
    description = "the session with the earliest announced departure goes first"
    order = "deadline"


class LeastLaxity(FirstCome):
    """Gives charging priority to the vehicle with the least time to spare (laxity).

    Laxity is the time until the announced departure, minus the time needed to finish charging at full rate.
    """

    name = "least_laxity"
    description = "the session with the least slack before its announced departure goes first"
    order = "laxity"


class ExperiencedLaxity(FirstCome):
    """Charges the vehicle with the least time to spare first, allowing for inaccurate departure times.

    The time to spare (laxity) is the time until departure, minus the time needed to finish charging. To
    predict the departure, the announced length of the stay is multiplied by a correction factor. The factor
    is estimated by comparing actual with announced stays over the previous two weeks.
    """

    name = "experienced_laxity"
    description = "least laxity, with announced stays corrected by how long earlier sessions stayed"
    order = "experience"


class EqualShare(Heuristic):
    """Charges all vehicles at the same rate, except that no vehicle gets more than it needs."""

    name = "equal_share"
    description = "all sessions charge at the same rate, except those that need less"
    central = True

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Return requests (B, N, R) that fit the capacity of every group."""
        self.field(env)
        return get_mechanism("max_min")(env.state.offer.most, env.state.capacity, env.constraints.groups)


class _Planner(Heuristic):
    """A policy that weighs a lower price later against the risk that the vehicle leaves first."""

    def __init__(self, stay: float | None = None) -> None:
        """Store ``stay``, which overrides the probability that a vehicle stays for one more step."""
        self._stay = stay

    def _stay_and_value(self, env: VectorEnvironment) -> tuple[float, float]:
        """Return the probability of staying for another step, and a served unit's value at the mean weight.

        These are the agents' own values if ``sessions.plan`` is set. Otherwise, a served unit earns its
        weight, and avoids the loss cost and the holding cost of the expected remaining stay.
        """
        settings = self.field(env).settings
        plan = settings.plan
        stay = self._stay
        if stay is None:
            stay = STAY ** (settings.slot_minutes / _STAY_MINUTES) if plan is None else plan.stay
        if plan is not None:
            return stay, plan.worth
        problem = env.config
        steps_left = stay / max(1.0 - stay, 1.0 / env.episode_length)
        return stay, problem.mean_weight * (1.0 + problem.loss_cost + problem.holding_cost * steps_left)


class OwnPlan(_Planner):
    """Lets each station independently charge its vehicle in the most profitable steps before departure.

    This policy uses the same forecasts and assumptions as `RollingPlan`, including the announced departure
    times. Unlike `RollingPlan`, it ignores capacities and other stations. If the requests exceed a capacity,
    the environment's allocation mechanism reduces them.

    `SessionsDynamics.waiting` computes the profit of charging in each step.
    """

    name = "own_plan"
    description = "each station replans independently in every step and charges in its most profitable slots"

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Return requests (B, N, R)."""
        sessions = self.field(env)
        stay, value = self._stay_and_value(env)
        better, _ = sessions.waiting(env.state.draw, [stay], value)  # (B, N, 1)
        share = np.clip(sessions.need(env.state.pending)[..., None] - better, 0.0, 1.0)
        return np.minimum(env.state.offer.most, share * sessions.full_rate)


class RollingPlan(_Planner):
    """Replans in every step with the latest forecasts, and executes the first step of the plan.

    Each unit served earns a value in proportion to the station's weight, but costs the current price.

    The plan assumes that a vehicle stays for each further step with probability ``stay``. With ``stay=1``, it
    trusts the announced departure time. With a lower ``stay``, it charges earlier.
    """

    name = "rolling_plan"
    description = (
        "a linear programme over the announced departures and the price forecasts, solved in every step"
    )
    central = True

    @classmethod
    def lacks(cls, problem: EnvironmentConfig) -> str | None:
        """Return an error message if the problem has more than one resource, else None."""
        if problem.num_resources == 1:
            return None
        return f"supports only one resource, but environment.num_resources is {problem.num_resources}"

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Return requests (B, N, 1) that fit the capacity of every group."""
        sessions = self.field(env)
        state = env.state
        requests = np.zeros_like(env.state.pending)
        env_index, agent = np.nonzero(state.pending[..., 0])  # (J,)
        if not len(env_index):
            return requests
        need = state.pending[env_index, agent, 0]
        horizon = env.episode_length - state.time
        length = np.clip(np.floor(state.draw.left[env_index, agent]), 1, horizon).astype(int)  # (J,)
        # Variables (V,): the amount served to each session in each step before it leaves.
        job = np.repeat(np.arange(len(env_index)), length)
        step = np.arange(len(job)) - np.repeat(np.cumsum(length) - length, length)
        price = sessions.expected_prices(state.draw)[env_index[job], step]
        stay, value = self._stay_and_value(env)
        unit_value = value / env.config.mean_weight * state.weights[env_index, agent][job]
        # No session gets more than it needs, and no group more than its capacity.
        rows = [_summing_matrix(job, np.ones(len(job)))]
        limits = [need]
        capacity = np.minimum(
            np.broadcast_to(state.capacity[..., 0], (env.num_envs, env.num_groups)), need.sum()
        )
        for members, limit in zip(env.constraints.groups.members, capacity.T, strict=True):
            rows.append(_summing_matrix(env_index[job] * horizon + step, members[agent[job]]))
            limits.append(np.repeat(limit, horizon)[: rows[-1].shape[0]])
        gain = stay**step * (unit_value - price)
        most = np.minimum(sessions.full_rate[agent, 0], need)[job]
        plan = Solver().maximise(gain, sparse.vstack(rows, format="csr"), np.concatenate(limits), most).x
        requests[env_index, agent, 0] = np.maximum(plan[step == 0], 0.0)
        return requests


def _summing_matrix(row: np.ndarray, part: np.ndarray) -> sparse.csr_array:
    """Return the sparse ``M`` for which ``M @ x`` adds each ``part[v] * x[v]`` to the entry ``row[v]``."""
    return sparse.csr_array((part, (row, np.arange(len(row)))))


SESSION_HEURISTICS: tuple[type[Heuristic], ...] = (
    FirstCome,
    EqualShare,
    EarliestDeadline,
    LeastLaxity,
    ExperiencedLaxity,
    OwnPlan,
    RollingPlan,
)
"""Baselines that use announced departure times, not the true ones."""
