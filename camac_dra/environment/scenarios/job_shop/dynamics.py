"""A job shop of any size, in which orders bid for machines to minimise the makespan.

An idle machine is auctioned if orders compete for it; see `auctions`. `events` describes the state.

Axes: B environments, N orders, M machines.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any, ClassVar

import numpy as np

from camac_dra.config.schema.base import Section
from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.dynamics import Outcome, World
from camac_dra.environment.dynamics_api import Records
from camac_dra.environment.observations.board_rows import OWN_ROUTE
from camac_dra.environment.scenarios.dispatching import FULL_GRANT, FirstInFirstOut, MostWork, ShortestTime
from camac_dra.environment.scenarios.job_shop.auctions import open_shops, run_in_place, view_of
from camac_dra.environment.scenarios.job_shop.baselines import FlowDueDate, TabuPlanner
from camac_dra.environment.scenarios.job_shop.events import copied
from camac_dra.environment.scenarios.job_shop.features import FEATURES, describe_bidders
from camac_dra.environment.scenarios.job_shop.instances import Settings, machine_names
from camac_dra.environment.scenarios.job_shop.own_route import NUM_ROUTE_COLUMNS, describe_routes
from camac_dra.environment.scenarios.job_shop.scenario import BiddingShop, BidList
from camac_dra.environment.scenarios.shop_floor import entries
from camac_dra.environment.state import EnvironmentState
from camac_dra.utils.shop import Schedule, Shop


class JobShop(BiddingShop):
    """One agent per order and one resource per machine; the shops decide how many there are."""

    Settings: ClassVar[type[Section]] = Settings
    heuristics = (ShortestTime, FirstInFirstOut, MostWork, FlowDueDate, TabuPlanner)
    fallback_rules = (FlowDueDate,)
    num_features = len(FEATURES)
    closing_advice = (
        "Next, schedule your own orders (a table of order,machine,time)",
        "schedule routes.csv --checkpoint RUN --output plan.csv",
    )

    @classmethod
    def data_sizes(cls, problem: EnvironmentConfig) -> dict[str, Any]:
        """Make room for the largest shop. A single shop also names the agents and the resources."""
        settings = cls.options_of(problem)
        shops = settings.read()
        sizes = [(len(shop.orders), len(shop.machines), _max_steps(shop)) for shop in shops]
        sizes = sizes or [(orders, machines, orders * machines) for orders, machines in settings.shapes]
        orders, machines, steps = map(max, zip(*sizes, strict=True))
        is_named = len(shops) == 1
        return {
            "num_agents": orders,
            "agent_names": list(shops[0].orders) if is_named else None,
            "weights": [1.0] * orders,  # drawing them would make a shop's real times depend on its batch
            "num_resources": machines,
            "resource_limits": dict.fromkeys(shops[0].machines if is_named else machine_names(machines), 1.0),
            "max_episode_length": steps,
        }

    @classmethod
    def data_options(cls, path: str) -> tuple[dict[str, Any], int]:
        """Select all shops of a file."""
        return {"orders": path, "instances": None}, len(Settings(orders=path).read())

    @classmethod
    def select_data(
        cls, problem: EnvironmentConfig, path: str, *, trains: bool
    ) -> tuple[dict[str, Any], int]:
        """Select all shops of a file, which may need the problem's options to be read."""
        file = Settings.for_data(problem, path)
        if file == Settings(orders=path):
            return cls.data_options(path)
        return {"orders": path, "instances": None}, len(file.read())

    @classmethod
    def unused_options(cls, problem: EnvironmentConfig) -> tuple[str, ...]:
        """Return the options of random shops, if a file replaces them."""
        return () if cls.options_of(problem).orders is None else ("shapes", "bottleneck_share")

    def __init__(self, problem: EnvironmentConfig, constraints: Constraints, num_envs: int) -> None:
        """Give an order that observes its own route a row for each operation of the longest one."""
        super().__init__(problem, constraints, num_envs)
        if self.settings.observation == OWN_ROUTE:
            reason = "with own_route. To lose notes, use training.message_dropout or deploy --chaos"
            problem.must_have(reason, message_loss=0.0, message_delay=0, topology="fully_connected")
            lengths = [int(shop.position.max()) + 1 for shop in self._file]
            self.num_choices = max(lengths or [machines for _, machines in self.settings.shapes])
            self.num_features = NUM_ROUTE_COLUMNS

    def _open(self, numbers: Sequence[int], rng: np.random.Generator) -> tuple[list[Shop], World]:
        shops, real_times = self.settings.draw(self._file, numbers, rng)
        floor = open_shops(shops, real_times, self.settings.sigma, self.num_agents, self.num_resources)
        operation_counts = np.zeros((self.num_envs, self.num_agents, self.num_resources))
        for counts, shop in zip(operation_counts, shops, strict=True):
            np.add.at(counts, (shop.order, shop.machine), 1.0)
        return shops, floor | {"operation_counts": operation_counts}  # (B, N, M)

    def list_bids(self, world: World) -> BidList:
        """Return the bids for the orders' next machines."""
        orders = np.flatnonzero(world["bidding"])
        env, agent = np.divmod(orders, self.num_agents)
        return BidList(env, agent, resource=world["machine"].take(orders))

    def tie_order(self, world: World) -> np.ndarray:
        """Let waiting orders win ties against those that are still on their way."""
        return world["running"] * 1.0

    def features(self, state: EnvironmentState) -> np.ndarray:
        """Return the `FEATURES` or the routes. The offer has neither, since baselines do not need them."""
        shops, bidding = view_of(state.world), state.world["bidding"]
        if self.num_choices is None:
            return describe_bidders(shops, bidding)
        return describe_routes(shops, bidding, self.num_choices)

    def settle(self, world: World, draw: None, grants: np.ndarray) -> tuple[World, Outcome]:
        """Return the result of `award_machines` on a copy, and its `final_outcome`."""
        after = copied(world, "bidding")
        self.award_machines(after, world["bidding"] & (entries(grants, world["machine"]) > FULL_GRANT))
        finished = np.flatnonzero(world["bidding"].any(axis=1) & ~after["bidding"].any(axis=1))
        return after, self.final_outcome(after, finished)

    def award_machines(self, world: World, winners: np.ndarray) -> None:
        """Hand the machines to the winners, and advance to the next auction."""
        run_in_place(world, winners, min_bidders=1 if self._is_planned else 2)

    def final_outcome(self, world: World, finished: np.ndarray) -> Outcome:
        """Measure demand in operations, and lose a share of it that equals the gap.

        All of it is booked when the shop is done, so that every decision's return depends on the makespan
        alone.
        """
        nothing = np.zeros(world["operation_counts"].shape)
        if not len(finished):
            return Outcome(nothing, nothing, nothing, nothing)
        served, lost = np.zeros_like(nothing), np.zeros_like(nothing)
        served[finished] = world["operation_counts"][finished]
        lost[finished] = served[finished] * self.figures(world)["gap"][finished, None, None]
        return Outcome(demanded=served, served=served, waiting=nothing, lost=lost)

    def data_records(self) -> Records | None:
        """Return the shops of the file."""
        if not self._file:
            return None
        return Records("shops", self.settings.orders, [shop.fingerprint for shop in self._file])

    def is_finished(self, world: World) -> bool:
        """Return whether every shop is done."""
        return not world["bidding"].any()

    def schedules(self, world: World) -> tuple[Schedule, ...]:
        """Return the real start and end of every operation."""
        return tuple(replace(schedule, chosen=None) for schedule in super().schedules(world))


def _max_steps(shop: Shop) -> int:
    return len(shop.time) + (0 if shop.available is None else int(np.count_nonzero(shop.available)))
