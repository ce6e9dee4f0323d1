"""The order book as a scenario: orders bid for machines to minimise their weighted tardiness.

A step is one round of one machine's auction, so the only resource is the machine on offer. Each agent bids
for one of the orders in that round. A step's cost therefore follows the open orders, and not the history.

Axes: B environments, N agents.
"""

from collections.abc import Sequence
from typing import Any, ClassVar

import numpy as np

from camac_dra.config.schema.base import Section
from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.environment.dynamics import Outcome, World
from camac_dra.environment.dynamics_api import Records
from camac_dra.environment.scenarios.dispatching import FULL_GRANT
from camac_dra.environment.scenarios.job_shop.events import Floor
from camac_dra.environment.scenarios.job_shop.order_book import auctions, baselines
from camac_dra.environment.scenarios.job_shop.order_book.features import FEATURES, describe_round
from camac_dra.environment.scenarios.job_shop.order_book.metrics import objective, order_metrics
from camac_dra.environment.scenarios.job_shop.order_book.settings import Settings
from camac_dra.environment.scenarios.job_shop.order_book.survey import Book
from camac_dra.environment.scenarios.job_shop.scenario import BiddingShop, BidList
from camac_dra.environment.score_metric import GAP, TARDINESS, ScoreMetric
from camac_dra.environment.state import EnvironmentState
from camac_dra.utils.shop import Shop

MAX_TEST_SAMPLES = 20
_MIN_AGENTS = 16
_MAX_AGENTS = 256
_MAX_TRAINING_AGENTS = 32  # in a large batch, spare agents cost more than further rounds
_CHANCE_MATCHES = 2  # consecutive orders that two files may have in common by chance


class OrderBook(BiddingShop):
    """A shop with releases, due dates, a choice of machines and set-ups."""

    Settings: ClassVar[type[Section]] = Settings
    heuristics = (
        baselines.EarliestDueDate,
        baselines.TardinessCostWithSetups,
        baselines.Expert,
        baselines.MostWorkRemaining,
        baselines.LocalSearch,
    )
    fallback_rules = (baselines.Expert, baselines.MostWorkRemaining)
    num_features = len(FEATURES)
    has_uneven_returns = True
    closing_advice = (
        "Next, schedule your own orders (order,machine,time,due)",
        "schedule orders.csv --checkpoint RUN --output plan.csv",
    )

    @classmethod
    def score_metric(cls, problem: EnvironmentConfig) -> ScoreMetric:
        """Rank policies by their weighted tardiness, or by their makespans' gap if there are no due dates."""
        return TARDINESS if cls.options_of(problem).has_due_dates() else GAP

    @classmethod
    def data_sizes(cls, problem: EnvironmentConfig) -> dict[str, Any]:
        """Provide an agent for each of the orders that are released together, within limits."""
        settings = cls.options_of(problem)
        shops = settings.read()
        limit = _MAX_TRAINING_AGENTS if settings.half == "earlier" else _MAX_AGENTS
        num_agents = int(np.clip(max(map(_largest_release, shops), default=0), _MIN_AGENTS, limit))
        is_sized = not shops or settings.half == "earlier"
        return {
            "num_agents": num_agents,
            "agent_names": None,
            "weights": [1.0] * num_agents,
            "num_resources": 1,
            "resource_limits": {"machine": 1.0},
            "max_episode_length": max(
                settings.sizes if is_sized else [len(shop.first_option) for shop in shops]
            ),
        }

    @classmethod
    def evaluation_batches(
        cls, problem: EnvironmentConfig, num_episodes: int
    ) -> list[tuple[EnvironmentConfig, int]]:
        """Limit the samples of a later half: further ones would repeat its orders, and only cost time."""
        settings = cls.options_of(problem)
        if settings.half == "later":
            num_episodes = min(num_episodes, max(MAX_TEST_SAMPLES, len(settings.read())))
        return super().evaluation_batches(problem, num_episodes)

    @classmethod
    def select_data(
        cls, problem: EnvironmentConfig, path: str, *, trains: bool
    ) -> tuple[dict[str, Any], int | None]:
        """Train on a file's earlier half and test on its later one. Without training, play all its shops."""
        file = {"orders": path, "instances": None, "half": None}
        if trains:
            return file | {"half": "earlier", "evaluation": {"half": "later"}}, None
        return file, len(Settings.for_data(problem, path).read())

    @classmethod
    def unused_options(cls, problem: EnvironmentConfig) -> tuple[str, ...]:
        """Return the options of random shops, if a file replaces them."""
        settings = cls.options_of(problem)
        if settings.orders is None:
            return ()
        return ("makespan_share",) if settings.half == "earlier" else ("makespan_share", "sizes")

    def _open(self, numbers: Sequence[int], rng: np.random.Generator) -> tuple[list[Shop], World]:
        shops, real_times = self.settings.draw(self._file, numbers, rng)
        world = auctions.open_book(shops, real_times, self.settings.sigma)
        return shops, world | {"num_operations": (world["length"] - world["begun"]).sum(axis=1).clip(1)}

    def list_bids(self, world: World) -> BidList:
        """Return the round's bids for the machine. Ties go to the earliest due date, by index."""
        remaining = world["auction"]["num_bids"] - world["auction"]["first"]  # (B,)
        is_seated = np.arange(self.num_agents) < remaining[:, None]
        env, agent = np.divmod(np.flatnonzero(is_seated), self.num_agents)
        return BidList(env, agent, resource=np.zeros_like(env))

    def features(self, state: EnvironmentState) -> np.ndarray:
        """Return the `FEATURES`. They are not part of the offer, because the baselines do not need them."""
        return describe_round(state.world, self.num_agents)

    def settle(self, world: World, draw: None, grants: np.ndarray) -> tuple[World, Outcome]:
        """Return the result of `settle_in_place` on a copy."""
        return self.settle_in_place(auctions.copied(world), draw, grants)

    def settle_in_place(self, world: World, draw: None, grants: np.ndarray) -> tuple[World, Outcome]:
        """Return the result of `award_machines`, and its `final_outcome`."""
        was_open = world["auction"]["num_bids"] > 0
        self.award_machines(world, grants[..., 0] > FULL_GRANT)
        return world, self.final_outcome(
            world, np.flatnonzero(was_open & (world["auction"]["num_bids"] == 0))
        )

    def award_machines(self, world: World, winners: np.ndarray) -> None:
        """Hand the machine to the winner, and advance to the next round."""
        auctions.settle_rounds(Floor.of(world), Book.of(world), winners, self._is_planned)

    def final_outcome(self, world: World, finished: np.ndarray) -> Outcome:
        """Give the team its only reward: minus the objective per order, in mean operation times."""
        nothing, lost = np.zeros((2, len(world["clock"]), self.num_agents, self.num_resources))
        if len(finished):
            cost = objective(world, finished) / world["num_released"][finished] / world["mean"][finished]
            lost[finished] = cost[:, None, None] * self.constraints.unit / self.num_agents
        return Outcome(nothing, nothing, nothing, lost)

    def elapsed(self, world: World, time: int) -> int:
        """Count the operations that have started, since the number of auctions depends on the bids."""
        return int(
            self.episode_length * world["auction"]["num_started"].sum() // world["num_operations"].sum()
        )

    def is_finished(self, world: World) -> bool:
        """Return whether every shop is done."""
        return not world["auction"]["num_bids"].any()

    def figures(self, world: World) -> dict[str, np.ndarray]:
        """Add the `order_metrics`."""
        return order_metrics(world) | super().figures(world)

    def data_records(self) -> Records | None:
        """Return the orders of the file, each known by its name and its times."""
        if not self._file:
            return None
        keys = [key for shop in self._file for key in _order_keys(shop)]
        return Records("orders", self.settings.orders, keys, min_run=_CHANCE_MATCHES + 1)


def _largest_release(shop: Shop) -> int:
    if shop.release is None:
        return len(shop.orders)
    return int(np.unique(shop.release, return_counts=True)[1].max())


def _order_keys(shop: Shop) -> list[tuple[str, bytes]]:
    times = np.split(shop.time, np.flatnonzero(np.diff(shop.order)) + 1)
    return [(name, np.sort(own).tobytes()) for name, own in zip(shop.orders, times, strict=True)]
