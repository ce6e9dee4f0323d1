"""The dispatching rules and constants that the shop scenarios share. `shop_floor` describes the state.

Axes: B environments, N orders, M machines.
"""

from collections.abc import Callable

import numpy as np

from camac_dra.environment.dynamics import World
from camac_dra.environment.heuristic import Heuristic
from camac_dra.environment.vector_environment import VectorEnvironment

MAX_DURATION = 99  # maximum duration of a sampled operation; the minimum is 1 (Taillard 1993)
LOOK_AHEAD = 3.0  # slack, in mean operation times, over which urgency decays by a factor of e
FULL_GRANT = 1.0 - 1e-9  # share of a machine that an order needs in order to start


class DispatchingRule(Heuristic):
    """Base class for dispatching rules: each free machine starts its highest-priority waiting order.

    Ties go to the lowest index. A machine never waits for an order that has not arrived yet.
    """

    priority: Callable[[World], np.ndarray]  # maps the floor to priorities (B, N) on any scale

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Return bids (B, N, M)."""
        self.field(env)
        floor = env.state.world
        priority = self.priority(floor)
        low = priority.min(axis=1, keepdims=True)
        spread = np.ptp(priority, axis=1, keepdims=True)
        bids = 0.1 + 0.9 * (priority - low) / np.maximum(spread, 1e-9)  # (B, N)
        arrived = floor["ready"] <= floor["clock"][:, None]
        return env.state.offer.most * (bids * arrived)[..., None]


class ShortestTime(DispatchingRule):
    """The shortest processing time (SPT) rule: the order with the shortest next operation goes first."""

    name = "spt"
    description = "the shortest operation first"
    priority = staticmethod(lambda floor: -floor["time"])


class MostWork(DispatchingRule):
    """The most work remaining (MWKR) rule: the order with the most processing time left goes first."""

    name = "mwkr"
    description = "the order with the most work remaining first"
    priority = staticmethod(lambda floor: floor["left"])


class FirstInFirstOut(DispatchingRule):
    """The first in, first out (FIFO) rule: the order that reached the machine earliest goes first."""

    name = "fifo"
    description = "the order that reached the machine first"
    priority = staticmethod(lambda floor: -floor["ready"])


class EarliestDue(DispatchingRule):
    """The earliest due date (EDD) rule: the order that is due soonest goes first."""

    name = "edd"
    description = "the order that is due first"
    priority = staticmethod(lambda floor: -floor["due"])


class TardinessCost(DispatchingRule):
    """The apparent tardiness cost (ATC) rule, which favours short operations and orders with little slack.

    The rule is from Vepsalainen and Morton (1987). The priority used here is the logarithm of their index.
    """

    name = "atc"
    description = "the shortest operation first, with lower priority for orders that have more slack"

    @staticmethod
    def priority(floor: World) -> np.ndarray:
        """Return the orders' priorities (B, N)."""
        slack = order_slack(floor) / (LOOK_AHEAD * floor["mean"][:, None])
        return -np.log(np.maximum(floor["time"], 1e-9)) - slack


def order_slack(floor: World) -> np.ndarray:
    """Return the total time (B, N) that each order can still wait without being late."""
    return np.maximum(floor["due"] - floor["clock"][:, None] - floor["left"], 0.0)
