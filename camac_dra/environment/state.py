"""Data shared by scenarios, observers and policies: offers, outcomes, and the state between two steps.

Axes, always in this order: B environments, N agents, R resources, K capacity groups.
"""

from __future__ import annotations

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

    Amounts are in resource units.

    An array's environment axis (B) or agent axis (N) may have size 1 if the values do not vary along it.
    """

    most: np.ndarray  # (B, N, R) each agent's maximum request, such as its queue or a machine-hour
    pending: np.ndarray | None = None  # (B, N, R) pending demand that other agents see; None: `most`
    capacity: np.ndarray | None = None  # (B, K, R) infinite where a group does not bind; None: nominal
    price: np.ndarray | None = None  # (B, N, R) per `Constraints.unit` granted; None: free
    present: np.ndarray | None = None  # (B, N) bool, the active agents; None: all
    order: np.ndarray | None = None  # (B, N) lowest first, for mechanisms that serve one by one; None: index
    # (B, N, L, R) each action's request, or (B, N, L) the resource of which it requests `most`. If None,
    # actions are amounts.
    menu: np.ndarray | None = None
    features: np.ndarray | None = None  # (B, N, X) or (B, N, L, X) extra observations, scaled to about 1
    # (B, N, R, P + 1) arrivals in the last 0, 1, ... P steps, including this one; only with deadlines
    recent: np.ndarray | None = None


@dataclass(slots=True)
class Outcome:
    """The amounts of demand that were served, left waiting and lost in one step.

    Amounts are arrays (B, N, R), in resource units.
    """

    demanded: np.ndarray  # new demand in this step
    served: np.ndarray  # each unit earns the agent's weight
    waiting: np.ndarray  # each unit costs `holding_cost` times the weight
    lost: np.ndarray  # each unit costs `loss_cost` times the weight
    # (B, N) bool, the agent terminated: its past actions have no further effect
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
