"""The common part of the scenarios that run on the floor of `events`.

Axes: B environments, N agents, R resources, Q bids, L operations per order, O options.
"""

from abc import abstractmethod
from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from camac_dra.config.schema.constraints import ConstraintsConfig
from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.dynamics import Dynamics, Offer, Outcome, World
from camac_dra.environment.scenarios.job_shop import events
from camac_dra.environment.scenarios.job_shop.instances import batches_of
from camac_dra.environment.score_metric import GAP, ScoreMetric
from camac_dra.utils.customisation import is_customised
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.shop import Schedule, Shop, gap

_ROUNDING = 1e-9  # relative to the clock


class ShopScenario(Dynamics):
    """Orders bid for machines, in shops that a subclass of `ShopSettings` selects.

    Attributes:
        shops: those of the running episodes.
        num_skipped_episodes: the episodes before these, if they are a part of a larger batch.
    """

    num_skipped_episodes = 0
    makes_schedules = True
    shared_metrics = ("utilisation", "waited", "conflict_rate")

    @classmethod
    def score_metric(cls, problem: EnvironmentConfig) -> ScoreMetric:
        """Rank policies by their makespans' gap."""
        return GAP

    @classmethod
    def evaluation_batches(
        cls, problem: EnvironmentConfig, num_episodes: int
    ) -> list[tuple[EnvironmentConfig, int]]:
        """Play each of a file's first ``num_episodes`` shops once, unless episodes are drawn."""
        settings = cls.options_of(problem)
        if not settings.replays_file:
            return super().evaluation_batches(problem, num_episodes)
        batches = []
        for shops in batches_of(settings.read()[:num_episodes]):
            options = {**problem.dynamics.options, "instances": [shop.name for shop in shops]}
            batches.append((problem.with_value("dynamics.options", options), len(shops)))
        return batches or super().evaluation_batches(problem, num_episodes)

    @classmethod
    def data_notes(cls, problem: EnvironmentConfig) -> tuple[str, ...]:
        """Return the `OrderFile.notes`."""
        return cls.options_of(problem).notes()

    def __init__(self, problem: EnvironmentConfig, constraints: Constraints, num_envs: int) -> None:
        """Read the orders, if a file is given; see `OrderFile.read`."""
        super().__init__(problem, constraints, num_envs)
        problem.must_have("in a job shop", holding_cost=0.0)
        problem.must_have_auctions("in a job shop")
        if problem.constraints != ConstraintsConfig():
            raise ConfigurationError(
                "environment.constraints: must be empty in a job shop, where all orders share every machine"
            )
        self._file = self.settings.read()
        self.shops: list[Shop] = []
        self._is_planned = False

    def begin(self, rng: np.random.Generator, episode: int) -> World:
        """Start shops of the file, or draw new ones."""
        self._is_planned = False
        numbers = episode * self.num_envs + np.arange(self.num_envs)
        if self.settings.replays_file:
            numbers = self.choose_instances(len(self._file), rng, episode)
        self.settings.draw(self._file, range(self.num_skipped_episodes), rng)  # advances the generator
        self.shops, world = self._open((numbers + self.num_skipped_episodes).tolist(), rng)
        return world | {
            "best": np.array([shop.reference for shop in self.shops]),
            "gap_origin": np.array([shop.gap_origin for shop in self.shops]),
            "num_machines": np.array([len(shop.machines) for shop in self.shops]),
        }

    @abstractmethod
    def _open(self, numbers: Sequence[int], rng: np.random.Generator) -> tuple[list[Shop], World]:
        """Return the shops of `ShopSettings.draw`, and their initial state."""

    def auction_lone_orders(self) -> None:
        """Until the next reset, make an order without a rival bid too, so that a planner can hold it back."""
        self._is_planned = True

    def draw(self, rng: np.random.Generator, time: int) -> None:
        """Return None: the real times are drawn at reset."""

    def figures(self, world: World) -> dict[str, np.ndarray]:
        """Return the makespan, and its relative excess over `Shop.reference`."""
        return {"makespan": world["clock"], "gap": gap(world["clock"], world["best"], world["gap_origin"])}

    def redefined_metrics(self, world: World) -> dict[str, np.ndarray]:
        """Return the `_floor_metrics`."""
        return _floor_metrics(world)

    def schedules(self, world: World) -> tuple[Schedule, ...]:
        """Return the machine and the real start and end of every operation."""
        return tuple(events.schedule_of(world, env, shop) for env, shop in enumerate(self.shops))


class BidList(NamedTuple):
    """The bids of one step, (Q,) each, sorted by environment and agent."""

    env: np.ndarray
    agent: np.ndarray
    resource: np.ndarray


class BiddingShop(ShopScenario):
    """A shop whose step is also available as a list of bids; see `listed_auctions`."""

    @abstractmethod
    def list_bids(self, world: World) -> BidList:
        """Return the bids that are due. A shop that is done has none."""

    @abstractmethod
    def award_machines(self, world: World, winners: np.ndarray) -> None:
        """Hand the machines to the ``winners`` (B, N), and advance ``world`` to the next bids, in place."""

    @abstractmethod
    def final_outcome(self, world: World, finished: np.ndarray) -> Outcome:
        """Return the outcome of the step that ends the shops with the indices ``finished``."""

    def tie_order(self, world: World) -> np.ndarray | None:
        """Return the `Offer.order`. By default, the first agent wins a tie."""
        return None

    def offer(self, world: World, draw: None) -> Offer:
        """Let each bidder request its machine."""
        bids = self.list_bids(world)
        most = np.zeros((len(world["clock"]), self.num_agents, self.num_resources))
        most[bids.env, bids.agent, bids.resource] = 1.0
        return Offer(most, order=self.tie_order(world))


def is_unmodified_shop(problem: EnvironmentConfig, scenario: type[Dynamics]) -> bool:
    """Return whether a built-in shop runs with its own observations, resolver and reward.

    An episode then depends on nothing but its shop and the bids. A user's subclass may change any of that.
    """
    return (
        issubclass(scenario, BiddingShop)
        and not is_customised(scenario)
        and problem.observation_type == "field"
        and problem.mechanism == "highest_bid"
        and problem.agreement is None
        and problem.reward_function == "efficiency"
        and problem.reward_fn is None
    )


def _floor_metrics(world: World) -> dict[str, np.ndarray]:
    """Return these metrics, (B,) each, of the operations that have started, measured on the clock.

    - ``utilisation``: the share of the machines' time, since the first release, spent on work and set-ups.
    - ``waited``: the mean time from an order's being ready for an operation to its start, in the shop's unit.
    - ``conflict_rate``: the share of the operations that had to wait.

    They replace the metrics that all scenarios share, which count steps: a shop's steps are auctions that
    take no time. These depend neither on the number of steps nor on the padding of a batch.
    """
    clock = world["clock"]
    durations = _durations(world)
    starts = world["starts"][..., :-1]
    ends = starts + durations
    has_started = np.arange(starts.shape[2]) < world["begun"][..., None]  # (B, N, L)
    ready = np.concatenate([world["release"][..., None], ends[..., :-1]], axis=2)
    waits = np.where(has_started, starts - ready, 0.0)
    has_waited = waits > _ROUNDING * clock[:, None, None]
    num_started = np.maximum(world["begun"].sum(axis=1), 1)
    busy = (durations - (ends - clock[:, None, None]).clip(0.0)).sum(axis=(1, 2))
    machine_time = world["num_machines"] * (clock - world["release"].min(axis=1))
    return {
        "utilisation": np.divide(busy, machine_time, out=np.zeros(len(clock)), where=machine_time > 0.0),
        "waited": waits.sum(axis=(1, 2), where=has_waited) / num_started,
        "conflict_rate": has_waited.sum(axis=(1, 2)) / num_started,
    }


def _durations(world: World) -> np.ndarray:
    """Return each operation's real time (B, N, L) with its set-up, or 0 if it has not started."""
    by_option = world["chosen"] * (world["real_times"] + world["options"]["setup"] * world["paid_setup"])
    before_option = np.pad(by_option.cumsum(axis=1), [(0, 0), (1, 0)])  # (B, O + 1)
    envs = np.arange(len(by_option))[:, None, None]
    return np.diff(before_option[envs, world["first_option"]], axis=2)
