"""How charging stations are run today, and how they could be: policies for jobs with deadlines.

First come, equal share, earliest deadline and least laxity are the field's own: see Z. Lee et al., "Adaptive
Charging Networks: A Framework for Smart Electric Vehicle Charging", IEEE Transactions on Smart Grid 12, 2021.
All but `OwnPlan` are central: they see every station's queue and make requests that fit. They know when
sessions announced to leave; one that announced nothing, or is overdue, counts as about to leave.

Axes, always in this order: B parallel copies, N agents, R resources, K capacity groups; J sessions.
"""

from __future__ import annotations

from typing import ClassVar

import numpy as np
from scipy import sparse

from camac_dra.environment.allocation import get_mechanism
from camac_dra.environment.heuristic import Heuristic
from camac_dra.environment.linear_programme import solve_lp
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.utils.schema.environment import EnvironmentConfig

STAY = 0.994
"""How often Caltech's sessions of summer 2019 stayed for another 5 minutes."""


class FirstCome(Heuristic):
    """Serves one station after the other, each as much as it can take, until the capacity is used up; equals
    share.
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
    """Who announced to leave first is served first."""

    name = "earliest_deadline"
    description = "the session that announced to leave first goes first"
    order = "deadline"


class LeastLaxity(FirstCome):
    """Who can least afford to wait is served first: the time left less the time that the rest takes at full
    rate.
    """

    name = "least_laxity"
    description = "the session with the least slack before its announced departure goes first"
    order = "laxity"


class ExperiencedLaxity(FirstCome):
    """Least laxity that believes announcements as far as sessions of the last two weeks kept theirs."""

    name = "experienced_laxity"
    description = "least laxity, with announced stays corrected by how long earlier sessions stayed"
    order = "experience"


class EqualShare(Heuristic):
    """Everybody charges at the same rate, but for those who need less."""

    name = "equal_share"
    description = "the same rate for all, unless they need less"
    central = True

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Return requests (B, N, R) that fit the capacity of every group."""
        self.field(env)
        return get_mechanism("max_min")(env.state.offer.most, env.state.capacity, env.constraints.groups)


class OwnPlan(Heuristic):
    """Every station charges in the slots before its own announced departure that gain it the most.

    It plans as `RollingPlan` does, with the same forecasts and expectations, but for itself alone, thinking
    of no capacity and of nobody else (see `SessionsDynamics.waiting`); the environment's mechanism cuts what
    is too much.
    """

    name = "own_plan"
    description = "each station by itself charges in the slots that its own plan chooses, in every step anew"

    def __init__(self, stay: float = STAY) -> None:
        """Expect sessions to stay for another step with probability ``stay``."""
        self._stay = stay

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Return requests (B, N, R)."""
        sessions = self.field(env)
        # What is served gains a unit and saves the cost of its loss.
        better, _ = sessions.waiting(env.state.draw, [self._stay], 1.0 + env.config.loss_cost)  # (B, N, 1)
        share = np.clip(sessions.need(env.state.pending)[..., None] - better, 0.0, 1.0)
        return np.minimum(env.state.offer.most, share * sessions.full_rate)


class RollingPlan(Heuristic):
    """Plans anew in every step, with the forecasts made in that step, and does the plan's first step.

    It weighs energy and price as the environment's objective does: what is served gains the station's weight
    and saves the cost of its loss, and pays the price. A session is expected to be still there in each
    further step with probability ``stay``: with 1 it is trusted to stay as long as announced; the
    lower, the less is put off.
    """

    name = "rolling_plan"
    description = (
        "a linear programme over the announced departures and the price forecasts, in every step anew"
    )
    central = True

    def __init__(self, stay: float = STAY) -> None:
        """Expect sessions to stay for another step with probability ``stay``."""
        self._stay = stay

    @classmethod
    def lacks(cls, problem: EnvironmentConfig) -> str | None:
        """Say that there is more than one resource."""
        if problem.num_resources == 1:
            return None
        return f"plans one resource: environment.num_resources must be 1, got {problem.num_resources}"

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Return requests (B, N, 1) that fit the capacity of every group."""
        sessions = self.field(env)
        state = env.state
        requests = np.zeros_like(env.state.pending)
        copy, agent = np.nonzero(state.pending[..., 0])  # (J,)
        if not len(copy):
            return requests
        need = state.pending[copy, agent, 0]
        horizon = env.episode_length - state.time
        length = np.clip(np.floor(state.draw.left[copy, agent]), 1, horizon).astype(int)  # (J,)
        # A variable for each session and step before it leaves (V,): what it is served then.
        job = np.repeat(np.arange(len(copy)), length)
        step = np.arange(len(job)) - np.repeat(np.cumsum(length) - length, length)
        price = sessions.expected_prices(state.draw)[copy[job], step]
        worth = (1.0 + env.config.loss_cost) * state.weights[copy, agent][job]
        # No session gets more than it needs, and no group more than its capacity.
        rows = [_sums(job, np.ones(len(job)))]
        limits = [need]
        capacity = np.minimum(
            np.broadcast_to(state.capacity[..., 0], (env.num_envs, env.num_groups)), need.sum()
        )
        for members, limit in zip(env.constraints.groups.members, capacity.T, strict=True):
            rows.append(_sums(copy[job] * horizon + step, members[agent[job]]))
            limits.append(np.repeat(limit, horizon)[: rows[-1].shape[0]])
        gain = self._stay**step * (worth - price)
        most = np.minimum(sessions.full_rate[agent, 0], need)[job]
        plan = solve_lp(gain, sparse.vstack(rows, format="csr"), np.concatenate(limits), most).x
        requests[copy, agent, 0] = np.maximum(plan[step == 0], 0.0)
        return requests


def _sums(row: np.ndarray, part: np.ndarray) -> sparse.csr_array:
    """Return the matrix that adds up variables (V,), each by its ``part`` (V,) into its ``row`` (V,)."""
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
"""Those that know only what was announced."""
