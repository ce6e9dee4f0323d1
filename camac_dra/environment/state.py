"""Data shared by scenarios, observers and policies: offers, outcomes, and the state between two steps.

Axes, always in this order: B environments, N agents, R resources, K capacity groups.
"""

from dataclasses import dataclass, fields, is_dataclass
from typing import Any

import numpy as np

from camac_dra.environment.allocation.contention import Resolution

HISTORY_DAYS = 17  # length of the history from which forecasts are made and learned

World = dict[str, np.ndarray]
"""A scenario's state between steps, as named arrays (B, ...)."""


@dataclass(slots=True)
class Offer:
    """The request limits and prices that the agents face in one step, as set by the scenario.

    The axes are B environments, N agents, R resources, K capacity groups, L actions and X features. B or N
    may have size 1 if the values do not vary along it. Amounts are in the units of
    ``environment.resource_limits``.

    Attributes:
        most: (B, N, R) each agent's maximum request, such as its queue or one machine hour. The winner of an
            auction is granted all of it, and an agent with only zeros does not bid.
        pending: (B, N, R) the open demand that the agent and the others observe. By default, ``most``.
        capacity: (B, K, R) each group's capacity in this step; infinite where a group does not limit a
            resource. Without groups, K is 1. By default, the configured capacities.
        price: (B, N, R) the cost of being granted one fair share, on the scale of the agents' weights. If
            the fair shares differ, the largest counts. By default, grants are free.
        present: (B, N) booleans, true for the agents that act in this step. By default, all do.
        order: (B, N) each agent's place in line, lowest first, for resolvers that serve agents one by one
            and for equal bids. By default, the agent's index.
        menu: (B, N, L, R) the request that each action makes, or (B, N, L) the index of the resource of
            which it requests ``most``. By default, actions are amounts or bids.
        features: (B, N, X) extra observations, or (B, N, L, X) with a row per action, scaled to about 1.
            X is `Dynamics.num_features`, and L is `Dynamics.num_choices`.
        recent: (B, N, R, P + 1) the demand that arrived in the last 0, 1, ... P steps, counting this one.
            Only scenarios with deadlines (``environment.patience``) set it.
    """

    most: np.ndarray
    pending: np.ndarray | None = None
    capacity: np.ndarray | None = None
    price: np.ndarray | None = None
    present: np.ndarray | None = None
    order: np.ndarray | None = None
    menu: np.ndarray | None = None
    features: np.ndarray | None = None
    recent: np.ndarray | None = None


@dataclass(slots=True)
class Outcome:
    """The amounts of demand that were served, left waiting and lost in one step.

    The axes are B environments, N agents and R resources. Amounts are in the units of
    ``environment.resource_limits``. The objective counts them in fair shares, as `Offer.price` does, and
    averages over the resources.

    Attributes:
        demanded: (B, N, R) the demand that is new in this step. The service ratios refer to its sum.
        served: (B, N, R) the demand that the grants met. Each fair share earns the agent's weight.
        waiting: (B, N, R) the demand that pays for waiting in this step. Each fair share costs
            ``environment.holding_cost`` times the agent's weight.
        lost: (B, N, R) the demand that will never be served. Each fair share costs
            ``environment.loss_cost`` times the agent's weight.
        ended: (B, N) booleans, true for the agents that terminate, so that their past actions get no credit
            for later rewards. By default, none does.
    """

    demanded: np.ndarray
    served: np.ndarray
    waiting: np.ndarray
    lost: np.ndarray
    ended: np.ndarray | None = None


@dataclass(slots=True)
class Draw:
    """The events of one step that do not depend on the agents' actions, such as new demand and prices.

    Scenarios in which demand waits in queues use this class. Amounts are in resource units.
    """

    arrivals: np.ndarray  # (B, N, R) new demand, zero for absent agents
    price: np.ndarray  # (B or 1, R) per `Constraints.unit` granted
    capacity: np.ndarray | None = None  # (B, K, R) infinite where a group does not bind; None: nominal
    present: np.ndarray | None = None  # (B, N) bool; None: all agents
    leaving: np.ndarray | None = None  # (B, N) bool, the agents that leave at the end of this step, if any
    announced: np.ndarray | None = None  # (B, N) steps until the announced departure; infinite if unannounced
    service_yield: np.ndarray | None = None  # (B, N, R) served per granted unit, in (0, 1]; None: 1
    # (B or 1, H, R) the prices, or price forecasts, published so far for the next H steps; NaN if unpublished
    published: np.ndarray | None = None
    price_known: bool = True  # if False, `price` repeats the last valid reading


@dataclass(frozen=True, slots=True)
class Past:
    """The T steps that directly precede an episode, oldest first, with NaN for unknown values."""

    price: np.ndarray  # (B or 1, T, R)
    published: np.ndarray  # (B or 1, T, R) each step's price or price forecast, as published beforehand
    arrivals: np.ndarray  # (B or 1, T, N, R)


@dataclass(slots=True)
class EnvironmentState:
    """The state that agents, observers and heuristics may read before a decision.

    Each step creates a new instance that is never modified. You may keep it, and try other grants with
    ``env.dynamics.settle(state.world, state.draw, grants)``. For the exception, see
    `Dynamics.settle_in_place`.
    """

    time: int  # step within the episode, the same in all environments
    weights: np.ndarray  # (B, N) value of a served unit
    world: World  # the scenario's state
    draw: Any  # this step's exogenous events, see `Dynamics.draw`
    offer: Offer  # maximum requests, capacities and prices
    pending: np.ndarray  # (B, N, R) pending demand, including new arrivals
    backlog: np.ndarray  # (B, N, R) demand carried over from earlier steps
    capacity: np.ndarray  # (B or 1, K, R) of this step, infinite where a group does not bind
    price: np.ndarray  # (B or 1, N or 1, R or 1) per `Constraints.unit` granted
    fair_share: np.ndarray  # (B or 1, N or 1, R) minimum of capacity / present members over its groups
    last_request: np.ndarray  # (B, N, R) from the previous step; zeros at the start of an episode
    last_grant: np.ndarray  # (B, N, R)
    last_load: np.ndarray  # (B, K, R) total requests as a share of the capacity
    last_overload: np.ndarray  # (B, K, R) share by which the capacity was exceeded
    # (B or 1, N or 1, R or 1) premium per unit above the tariff, if agents bid; see `market`
    last_paid: np.ndarray


@dataclass(slots=True)
class StepOutcome:
    """The record of one step: the agents' requests, the resulting grants and their effect on the scenario."""

    intended: np.ndarray  # (B, N, R)
    requests: np.ndarray  # (B, N, R) after an agreement
    resolution: Resolution
    world: World
    outcome: Outcome
    paid: np.ndarray  # (B, N or 1, R) premium per unit above the tariff, if agents bid

    def arrays(self, state: EnvironmentState) -> dict[str, np.ndarray]:
        """Return this step's arrays for the ``info`` dict, which `VectorEnvironment.step` describes."""
        outcome = self.outcome
        resolution = self.resolution
        return {
            "requests": self.requests,
            "pending": state.pending,
            "capacity": state.capacity,
            "price": state.price,
            "load": resolution.load,
            "overload": resolution.overload,
            "grants": resolution.grants,
            "demanded": outcome.demanded,
            "served": outcome.served,
            "backlog": outcome.waiting,
            "lost": outcome.lost,
        }


def repeated(tree: Any, copies: int, num_envs: int) -> Any:
    """Repeat the data of ``num_envs`` environments ``copies`` times, along the first axis.

    ``tree`` is an array, or a dict or dataclass of arrays. An array of shape (num_envs, ...) becomes
    (copies * num_envs, ...). An array of shape (1, ...) that all the environments share through broadcasting
    is left unchanged.
    """
    if copies == 1:
        return tree
    if isinstance(tree, np.ndarray):
        broadcasts = tree.ndim == 0 or len(tree) < num_envs
        return tree if broadcasts else np.tile(tree, (copies, *(1,) * (tree.ndim - 1)))
    if isinstance(tree, dict):
        return {name: repeated(value, copies, num_envs) for name, value in tree.items()}
    if is_dataclass(tree) and not isinstance(tree, type):
        return type(tree)(**{f.name: repeated(getattr(tree, f.name), copies, num_envs) for f in fields(tree)})
    return tree
