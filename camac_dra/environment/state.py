"""The data that fields, observers and policies share: offers, outcomes, and the state between two steps.

Axes, always in this order: B parallel copies, N agents, R resources, K capacity groups.
"""

from __future__ import annotations

from dataclasses import dataclass, fields, is_dataclass
from typing import Any

import numpy as np

from camac_dra.environment.allocation.contention import Resolution

World = dict[str, np.ndarray]
"""What a field keeps from one step to the next, by name; every array (B, ...)."""


@dataclass(slots=True)
class Offer:
    """What may be asked in a step, in the units of the resources; B and N may be 1 where all are alike."""

    most: np.ndarray  # (B, N, R) the most that each agent may ask for: a queue, a machine-hour
    pending: np.ndarray | None = None  # (B, N, R) what waits to be served, as others see it; None: `most`
    capacity: np.ndarray | None = None  # (B, K, R) infinite where a group does not bind; None: nominal
    price: np.ndarray | None = None  # (B, N, R) per `Constraints.unit` granted; None: nothing costs anything
    present: np.ndarray | None = None  # (B, N) bool, who takes part; None: everybody
    order: np.ndarray | None = None  # (B, N) lowest first, for mechanisms that serve one by one; None: index
    # (B, N, L, R) what each action asks for, or (B, N, L) of which resource it asks `most`; None: actions are
    # amounts.
    menu: np.ndarray | None = None
    features: np.ndarray | None = None  # (B, N, X) or (B, N, L, X) what agents see besides, of order one
    # (B, N, R, P + 1) what came in the last 0, 1, ... P steps, this one included, where patience ends
    recent: np.ndarray | None = None


@dataclass(slots=True)
class Outcome:
    """What became of a step, (B, N, R) each, in the units of the resources."""

    demanded: np.ndarray  # new in this step
    served: np.ndarray  # worth the agent's weight
    waiting: np.ndarray  # costs `holding_cost` of it
    lost: np.ndarray  # costs `loss_cost` of it
    ended: np.ndarray | None = None  # (B, N) bool, the agent's task is over: nothing it did reaches beyond


@dataclass(slots=True)
class Draw:
    """What happens to queues in one step, in the units of the resources."""

    arrivals: np.ndarray  # (B, N, R) new demand, zero for absent agents
    price: np.ndarray  # (B or 1, R) per `Constraints.unit` granted
    capacity: np.ndarray | None = None  # (B, K, R) infinite where a group does not bind; None: nominal
    present: np.ndarray | None = None  # (B, N) bool; None: everybody
    leaving: np.ndarray | None = None  # (B, N) bool, leaves at the end of this step; None: nobody
    announced: np.ndarray | None = None  # (B, N) steps until it leaves as it said, infinite: it did not
    service_yield: np.ndarray | None = None  # (B, N, R) served per granted unit, in (0, 1]; None: 1


@dataclass(slots=True)
class EnvironmentState:
    """Everything an agent, an observer or a heuristic may look at before it decides.

    Every step has one of its own, and nothing in it is ever changed: keep it for as long as you like, and try
    other grants with ``env.dynamics.settle(state.world, state.draw, grants)``.
    """

    time: int  # step within the episode, the same for all copies
    weights: np.ndarray  # (B, N) value of a served unit
    world: World  # what the dynamics keep from step to step
    draw: Any  # what happens in this step whatever agents do, see `Dynamics.draw`
    offer: Offer  # what may be asked
    pending: np.ndarray  # (B, N, R) what waits to be served, new demand included
    backlog: np.ndarray  # (B, N, R) what waits since earlier steps
    capacity: np.ndarray  # (B or 1, K, R) of this step, infinite where a group does not bind
    price: np.ndarray  # (B or 1, N or 1, R or 1) per `Constraints.unit` granted
    fair_share: np.ndarray  # (B or 1, N or 1, R) least capacity / present members over the agent's groups
    last_request: np.ndarray  # (B, N, R) of the step before; zeros at the start of an episode
    last_grant: np.ndarray  # (B, N, R)
    last_load: np.ndarray  # (B, K, R) share of the capacity that was asked for
    last_overload: np.ndarray  # (B, K, R) share by which it was exceeded
    # (B or 1, N or 1, R or 1) for a unit over its tariff, where agents bid: see `market`
    last_paid: np.ndarray


@dataclass(slots=True)
class Played:
    """Requests, and what became of them."""

    intended: np.ndarray  # (B, N, R)
    requests: np.ndarray  # (B, N, R) after an agreement
    resolution: Resolution
    world: World
    outcome: Outcome
    paid: np.ndarray  # (B, N or 1, R) for a unit over its tariff, where agents bid

    def arrays(self, before: EnvironmentState) -> dict[str, np.ndarray]:
        """Return the arrays of a step that `VectorEnvironment.step` describes."""
        outcome = self.outcome
        resolution = self.resolution
        return {
            "requests": self.requests,
            "pending": before.pending,
            "capacity": before.capacity,
            "price": before.price,
            "load": resolution.load,
            "overload": resolution.overload,
            "grants": resolution.grants,
            "served": outcome.served,
            "backlog": outcome.waiting,
            "lost": outcome.lost,
        }


def repeated(tree: Any, copies: int, num_envs: int) -> Any:
    """Return ``copies`` batches of an array, or of a dict or dataclass of arrays, one after the other.

    A batch has ``num_envs`` rows; what all of them share (a first axis of 1) stays as it is.
    """
    if copies == 1:
        return tree
    if isinstance(tree, np.ndarray):
        alike = tree.ndim == 0 or len(tree) < num_envs
        return tree if alike else np.tile(tree, (copies, *(1,) * (tree.ndim - 1)))
    if isinstance(tree, dict):
        return {name: repeated(value, copies, num_envs) for name, value in tree.items()}
    if is_dataclass(tree) and not isinstance(tree, type):
        return type(tree)(**{f.name: repeated(getattr(tree, f.name), copies, num_envs) for f in fields(tree)})
    return tree
