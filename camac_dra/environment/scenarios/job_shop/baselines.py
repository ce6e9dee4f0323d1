"""The job shop's strongest dispatching rule and its central planner.

Axes: B environments, N orders, L operations per order, M machines.
"""

import numpy as np

from camac_dra.environment.dynamics import World
from camac_dra.environment.heuristic import Heuristic
from camac_dra.environment.scenarios.dispatching import DispatchingRule
from camac_dra.environment.scenarios.job_shop.disjunctive_graph import Operations
from camac_dra.environment.scenarios.job_shop.tabu_search import shift_left, tabu_search
from camac_dra.environment.scenarios.shop_floor import entries
from camac_dra.environment.vector_environment import VectorEnvironment


class FlowDueDate(DispatchingRule):
    """The rule FDD/MWKR: the least work up to and including the next operation, per remaining work."""

    name = "fdd_mwkr"
    description = "the order with the lowest ratio of flow due date to remaining work first"

    @staticmethod
    def priority(floor: World) -> np.ndarray:
        """Return 1 / (1 + ratio), which is finite for any times."""
        total = floor["work"][..., 0] + floor["time"]
        return np.divide(floor["left"], total, out=np.zeros_like(total), where=total > 0.0)


class TabuPlanner(Heuristic):
    """Plans every machine's sequence by tabu search, with the agents' information, and follows that plan.

    Under uncertain times, the search continues from its plan whenever an operation ends. With exact times,
    operations move into idle gaps, since the search ignores waits off the critical path.
    """

    name = "tabu"
    description = "a central tabu search over whole schedules"
    central = True

    def begin(self, env: VectorEnvironment) -> None:
        """Plan the shops, and have every operation auctioned."""
        dynamics = self.field(env)
        dynamics.auction_lone_orders()
        self._settings = dynamics.settings
        floor = env.state.world
        self._ranks = np.zeros(floor["route"].shape, np.int64)  # (B, N, L + 1) positions in the plan
        for index in range(env.num_envs):
            self._plan(floor, index, step=0)

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Bid (B, N, M) for the waiting orders that are next in their machine's sequence."""
        floor = env.state.world
        if self._settings.sigma and env.state.time:
            for index in range(env.num_envs):
                self._plan(floor, index, env.state.time)
        is_open = _is_open(floor["begun"], floor["length"], floor["route"].shape[2])
        first = np.full(floor["free"].shape, self._ranks.size)  # (B, M) the rank of the next operation
        cells = floor["route"] + env.num_resources * np.arange(env.num_envs)[:, None, None]
        np.minimum.at(first.ravel(), cells[is_open], self._ranks[is_open])
        is_next = entries(self._ranks, floor["begun"]) == entries(first, floor["machine"])
        return env.state.offer.most * (is_next & ~floor["running"])[..., None]

    def _plan(self, floor: World, index: int, step: int) -> None:
        """Rank the open operations of one shop."""
        ranks = self._ranks[index]
        is_open = _is_open(floor["begun"][index], floor["length"][index], ranks.shape[1])
        order = np.nonzero(is_open)[0]
        machine, time = floor["route"][index][is_open], floor["times"][index][is_open]
        shop = Operations(order, machine, time, floor["ready"][index], floor["free"][index])
        sequence = tabu_search(
            shop,
            sequence=np.argsort(ranks[is_open]) if step else None,
            moves=self._settings.replanning_moves if step else self._settings.tabu_moves,
            seed=step,
        )
        if self._settings.sigma:  # the gaps are only expected, so filling one may delay the critical path
            ranks[is_open] = np.argsort(sequence)
        else:
            ranks[is_open], _ = shift_left(shop, sequence)


def _is_open(begun: np.ndarray, length: np.ndarray, width: int) -> np.ndarray:
    """Return the mask (..., N, width) of the operations that have yet to start."""
    steps = np.arange(width)
    return (begun[..., None] <= steps) & (steps < length[..., None])
