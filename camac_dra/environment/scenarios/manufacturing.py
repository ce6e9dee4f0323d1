"""Job shop: every order bids for the next machine on its route, and a machine processes one order at a time.

Steps are not evenly spaced in time. A step occurs whenever a machine is free and an order is waiting for it.
Each parallel environment therefore has its own clock.

An order may bid for its next machine while it is still being processed on another machine. If such an order
wins, it cannot start yet, so the machine that it won stays idle until the next step. In this way, bids can
keep a machine free for an order that is about to arrive.

Any operations that have not started by the episode's last step are assumed to run one at a time, after all
other operations have finished.

Axes, always in this order: B parallel environments, N orders, L operations per order, M machines, X features.
"""

from collections.abc import Iterator, Sequence
from typing import Any, ClassVar, Literal

import numpy as np
from pydantic import Field

from camac_dra.config.schema.base import Place, Positive, Section, Text
from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.config.schema.scenarios import CURRENT_READING, READING
from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.dynamics import Dynamics, Offer, Outcome, Plan, World
from camac_dra.environment.dynamics_api import Records
from camac_dra.environment.rewards.objective import Objective
from camac_dra.environment.scenarios import shop_floor
from camac_dra.environment.scenarios.dispatching import (
    FULL_GRANT,
    LOOK_AHEAD,
    MAX_DURATION,
    EarliestDue,
    FirstInFirstOut,
    MostWork,
    ShortestTime,
    TardinessCost,
    order_slack,
)
from camac_dra.environment.scenarios.job_shop.order_file import ReadingVersion
from camac_dra.environment.scenarios.shop_floor import at_next_machine, entries
from camac_dra.tables.orders import read_shops, select_shops
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.logger import warn_once
from camac_dra.utils.shop import Shop

PROXIMITY_SCALE = (
    2.0  # distance, in mean operation times, over which a machine's proximity decays by a factor of e
)
FAILURE_HORIZON = 5.0  # failures are sampled up to this multiple of the best makespan


class Settings(Section):
    """The options of the job shop: its orders, its objective and its machine failures."""

    orders: Place | None = Field(
        None,
        description="Read the orders from this CSV file or builtin:NAME, with the columns instance, order, "
        "machine and time, and one row per operation in route order. If null, routes and times are sampled.",
    )
    instances: list[Text] | None = Field(
        None, description="Run these instances from the file, in this order. If null, all instances are run."
    )
    minimise: Literal["makespan", "tardiness"] = Field(
        "makespan", description="Choose the objective to minimise."
    )
    due: Positive = Field(
        1.5, description="Set each order's due date, as a multiple of its total processing time."
    )
    time_between_failures: Positive | None = Field(
        None, description="Set a machine's mean time between failures. If null, machines never fail."
    )
    time_to_repair: Positive = Field(50.0, description="Set the mean time to repair a failed machine.")
    reading_version: ReadingVersion = CURRENT_READING

    def contradictions(self) -> Iterator[tuple[str, str]]:
        """Report duplicate instance names."""
        names = self.instances or []
        if duplicates := [name for name in names if names.count(name) > 1]:
            yield "instances", f"contains {duplicates[0]!r} {names.count(duplicates[0])} times. List it once"

    def read(self) -> tuple[Shop, ...]:
        """Return the selected shops of the file, or none without a file."""
        if self.orders is None:
            return ()
        shops = read_shops(self.orders, limited=False, legacy=self.reading_version == 1)
        return select_shops(shops, self.instances, self.orders)

    def num_failures(self, makespan: float) -> int:
        """Return how many failures to sample for each machine, given the best ``makespan``."""
        if self.time_between_failures is None:
            return 0
        return int(FAILURE_HORIZON * makespan / self.time_between_failures) + 1


class Manufacturing(Dynamics):
    """A job shop with N orders and M machines.

    The docstring of this module describes the dynamics, and the module `shop_floor` describes the state.
    """

    Settings: ClassVar[type[Section]] = Settings
    heuristics = (ShortestTime, MostWork, FirstInFirstOut, EarliestDue, TardinessCost)
    fallback_rules = (MostWork,)
    num_features = 10
    shared_metrics = ()  # they count steps, which are events here
    closing_advice = (
        "To minimise the makespan without machine failures, the job shop does better",
        "--config job_shop",
    )

    @classmethod
    def data_options(cls, path: str) -> tuple[dict[str, Any], int]:
        """Select all shops of a file."""
        return {"orders": path, "instances": None}, len(Settings(orders=path).read())

    @classmethod
    def select_data(
        cls, problem: EnvironmentConfig, path: str, *, trains: bool
    ) -> tuple[dict[str, Any], int]:
        """Select all shops of a file, which a stored run may read by earlier rules."""
        if problem.held_out().dynamics.options.get(READING) != 1:
            return cls.data_options(path)
        return {"orders": path, "instances": None}, len(Settings(orders=path, reading_version=1).read())

    @classmethod
    def room_for_data(cls, problems: Sequence[EnvironmentConfig]) -> dict[str, Any]:
        """Add agents for the largest shop. Shops with other machines replace the agents and resources."""
        problem = problems[0]
        shops = [shop for each in problems for shop in cls.options_of(each).read()]
        orders = max((len(shop.orders) for shop in shops), default=0)
        machines = {name: 1.0 for shop in shops for name in shop.machines}
        if machines.keys() <= set(problem.resource_ids):
            return {"num_agents": max(orders, problem.num_agents)}
        return {"num_agents": orders, "num_resources": len(machines), "resource_limits": machines}

    @classmethod
    def steps_needed(cls, problem: EnvironmentConfig) -> int:
        """Allow a step for each operation of the largest shop, and for each failure."""
        settings = cls.options_of(problem)
        orders, machines = problem.num_agents, problem.num_resources
        operations, makespan = orders * machines, (orders + machines) * MAX_DURATION / 2.0
        if shops := settings.read():
            operations = max(len(shop.time) for shop in shops)
            makespan = max(shop.reference for shop in shops)
        return operations + machines * settings.num_failures(makespan)

    def __init__(self, problem: EnvironmentConfig, constraints: Constraints, num_envs: int) -> None:
        """Read the orders, if a file is given.

        Raises:
            ConfigurationError: a machine's capacity is not 1, a requested instance is not in the file, or an
                instance has more orders than there are agents.
            TraceError: the file is malformed, or names an unknown machine.
        """
        super().__init__(problem, constraints, num_envs)
        if (constraints.capacity != 1.0).any():
            limits = ", ".join(f"{name}: {limit:g}" for name, limit in problem.capacities.items())
            raise ConfigurationError(
                f"environment.resource_limits: must be 1 for every machine, got {limits}. A machine works on "
                "one order at a time; set num_resources to the number of machines"
            )
        self.num_features += self.settings.minimise == "tardiness"
        path = self.settings.orders
        names = self.settings.instances
        if path is None and names:
            warn_once("environment.dynamics.options.instances: has no effect unless orders is set")
        legacy = self.settings.reading_version == 1
        self._orders = None if path is None else shop_floor.read_orders(path, names, problem, legacy=legacy)
        self._best_known = np.array([shop.best_known or 0.0 for shop in self.settings.read()])  # 0: unknown
        self._chosen = np.zeros(num_envs, int)  # (B,) the file's instances in the running episodes
        self._initial_floor: World  # the initial floor
        self._starts: np.ndarray | None = None  # (B, N, L + 1) start times in an optimal schedule

    def begin(self, rng: np.random.Generator, episode: int) -> World:
        """Start episodes with problem instances of the file, or with random instances.

        A random instance has random durations, and each order's route visits every machine.
        """
        settings = self.settings
        if self._orders is None:
            times = rng.integers(1, MAX_DURATION + 1, self.cells).astype(float)  # (B, N, M)
            floor = self.initial_floor(times, np.argsort(rng.random(self.cells), axis=2))
        else:
            self._chosen = self.choose_instances(len(self._orders["times"]), rng, episode)
            times, route, *starts = (table[self._chosen] for table in self._orders.values())
            floor = self.initial_floor(times, route)
            floor["best_known"] = self._best_known[self._chosen]
            if starts:
                floor["best"] = (starts[0] + times).max(axis=(1, 2))
                self._starts = shop_floor.pad_operations(starts[0])
        if settings.time_between_failures is not None:
            size = (*floor["free"].shape, settings.num_failures(floor["best"].max()))
            floor["failures"] = rng.exponential(settings.time_between_failures, size).cumsum(axis=2)
            floor["repairs"] = rng.exponential(settings.time_to_repair, size)
        self._initial_floor = floor
        return floor

    def initial_floor(self, times: np.ndarray, route: np.ndarray) -> World:
        """Return the initial state of the shop.

        ``times`` and ``route`` (B, N, L) hold each operation's duration and machine. Orders with fewer than L
        operations are padded with zeros. The state has the entries described in `shop_floor`, and also:

        - ``due`` (B, N): each order's due date;
        - ``best`` (B,): a lower bound on the makespan;
        - ``mean`` (B,): the mean duration of an operation;
        - ``rate`` (B, N): the factor with which `settle` converts a delay into lost demand;
        - ``near`` (B, N, M): how soon an order will need each machine, where larger values mean sooner. The
          machine of the order's next operation is left out.
        """
        floor = shop_floor.initial_floor(times, route, self.num_resources)
        num_operations = (times > 0.0).sum(axis=2)  # (B, N)
        total_work = floor["left"]  # (B, N)
        total = num_operations.sum(axis=1)  # (B,)
        exists = num_operations > 0  # (B, N)
        mean = times.sum(axis=(1, 2)) / total  # (B,)
        best = shop_floor.remaining_time_bound(floor)  # (B,)
        share = exists / exists.sum(axis=1, keepdims=True)
        near = np.zeros(at_next_machine(floor, exists).shape)
        env_index, order, operation = np.nonzero(times[..., 1:])
        work_before = total_work[env_index, order] - floor["work"][env_index, order, operation + 1]
        near[env_index, order, route[env_index, order, operation + 1]] = np.exp(
            -work_before / (PROXIMITY_SCALE * mean[env_index])
        )
        rate = share * (total / (best * self.num_resources))[:, None]
        return floor | {
            "due": self.settings.due * total_work,
            "best": best,
            "mean": mean,
            "rate": rate,
            "near": near,
        }

    def draw(self, rng: np.random.Generator, time: int) -> None:
        """Return None: all random events are sampled at reset."""

    def offer(self, world: World, draw: None) -> Offer:
        """Let each order request its next machine if that machine is free.

        Orders that are already waiting at a machine take priority over orders that are still on their way.
        """
        clock = world["clock"][:, None]
        left = world["left"] > 0.0
        idle = entries(world["free"], world["machine"]) <= clock  # (B, N)
        arrived = world["ready"] <= clock
        return Offer(
            most=at_next_machine(world, left & idle),
            pending=at_next_machine(world, left & arrived),
            order=~arrived * 1.0,
            features=self._features(world, left, arrived),
        )

    def settle(self, world: World, draw: None, grants: np.ndarray) -> tuple[World, Outcome]:
        """Start the operations of the waiting orders that won a machine, and advance to the next event.

        The outcome measures demand in operations. No operation is ever dropped, so lost demand is used to
        penalise delay instead. A step's decisions may make some additional delay unavoidable. The step's loss
        is the number of operations that the shop could have run in that time.

        The definition of delay depends on the objective. Below, ``best`` is a lower bound on the makespan.

        - Makespan: delay is the makespan minus ``best``. The share of an episode's demand that is lost then
          equals ``(makespan - best) / best``.
        - Tardiness: delay is the time by which each order misses its due date. The share of an episode's
          demand that is lost then equals the mean tardiness divided by ``best``.
        """
        clock = world["clock"][:, None]
        arrived = (world["left"] > 0.0) & (world["ready"] <= clock)  # (B, N)
        begins = arrived & (entries(grants, world["machine"]) > FULL_GRANT)
        after = shop_floor.start_operations(world, begins)
        env_index, order = np.nonzero(begins)
        after["near"] = world["near"].copy()
        after["near"][env_index, order, after["machine"][env_index, order]] = 0.0
        lost = (self._delay(after) - self._delay(world)) * world["rate"]  # (B, N)
        return after, Outcome(
            demanded=at_next_machine(world, arrived & (world["ready"] > world["before"][:, None])),
            served=at_next_machine(world, begins),
            waiting=at_next_machine(world, arrived & ~begins),
            lost=np.broadcast_to(lost[..., None], grants.shape),
        )

    def plan(self, weights: np.ndarray, draws: Sequence[None]) -> Plan | None:
        """Return a plan that replays the optimal schedule given in the orders file.

        Returns None if no such schedule was read, if the objective is tardiness, or if machines can fail.
        """
        if self._starts is None or self.settings.minimise == "tardiness" or "failures" in self._initial_floor:
            return None
        objective = Objective.of(weights, self.constraints, self.problem)
        floor = self._initial_floor
        grants = []
        earned = np.zeros(len(weights))
        for draw in draws:
            begins = entries(self._starts, floor["begun"]) == floor["clock"][:, None]  # (B, N)
            grants.append(at_next_machine(floor, begins & (floor["left"] > 0.0)))
            floor, outcome = self.settle(floor, draw, grants[-1])
            earned += objective.values(np.zeros(1), grants[-1], outcome).sum(axis=1)
        return Plan(np.stack(grants), earned)

    def figures(self, world: World) -> dict[str, np.ndarray]:
        """Return the makespan, its relative gap, and the orders' mean tardiness.

        The gap is measured from the file's optimal or best known makespan, or else from a lower bound.
        """
        left = world["left"]
        exists = world["rate"] > 0.0
        end = world["ready"].max(axis=1) + left.sum(axis=1)  # (B,)
        done = np.where(left > 0.0, end[:, None], world["ready"])
        late = np.maximum(done - world["due"], 0.0) * exists
        tardiness = late.sum(axis=1) / exists.sum(axis=1)
        reference = np.maximum(world["best"], world.get("best_known", 0.0))
        return {"makespan": end, "gap": end / reference - 1.0, "tardiness": tardiness}

    def cut_off_share(self, world: World) -> np.ndarray:
        """Return the share of the operations that have not started."""
        return 1.0 - world["begun"].sum(axis=1) / np.count_nonzero(world["times"], axis=(1, 2))

    def data_records(self) -> Records | None:
        """Return the shops of the file."""
        if not (shops := self.settings.read()):
            return None
        played = np.isin(np.arange(len(shops)), self._chosen)
        return Records("shops", self.settings.orders, [shop.fingerprint for shop in shops], played)

    def _delay(self, world: World) -> np.ndarray:
        """Return a lower bound on the final makespan or tardiness, given the decisions made so far.

        If the objective is tardiness, the result (B, N) has one bound per order. If the objective is the
        makespan, the result is (B, 1). Until all operations have started, the makespan bound is at least
        ``world["best"]``. A policy that ends sooner thus exceeds the `plan`, which disproves it.
        """
        clock = world["clock"]
        left = world["left"]
        ready = world["ready"]
        if self.settings.minimise == "makespan":
            end = np.maximum(ready.max(axis=1), clock + shop_floor.remaining_time_bound(world))
            return np.where((left > 0.0).any(axis=1), np.maximum(end, world["best"]), end)[:, None]
        begins = np.where(left > 0.0, np.maximum(ready, clock[:, None]), ready)
        return np.maximum(begins + left - world["due"], 0.0)

    def _features(self, world: World, left: np.ndarray, arrived: np.ndarray) -> np.ndarray:
        """Return the order features (B, N, X).

        Times are divided by the mean duration of an operation. A machine's load is the work that it has yet
        to start, divided by `shop_floor.remaining_time_bound`. The features are, in order:

        - the duration of the next operation;
        - the time until the order reaches its next machine, and whether it is still on its way;
        - the time at which the order could finish on that machine, minus the earliest such time among all
          orders that need that machine next;
        - the order's remaining work, minus the mean remaining work of all orders;
        - the queued work and the load of the machine that the order needs after its next one;
        - three measures of how soon the order will reach a bottleneck. They weight each machine by
          ``load**4``, by ``load**8``, and by ``load**4`` times a factor that grows as it runs out of work;
        - when minimising tardiness, the order's urgency. It is 1 if any further wait makes the order late.
        """
        clock = world["clock"][:, None]
        mean = world["mean"][:, None]
        time = world["time"]
        floor = world["free"].shape
        work = world["left"]
        size = world["free"].size
        cells = world["machine"] + np.arange(0, size, floor[1])[:, None]  # (B, N) of (B, M)
        until = np.maximum(world["ready"] - clock, 0.0)  # (B, N)
        done = until + time
        has_next = work > time
        first = np.full(size, np.inf)
        np.minimum.at(first, cells[left], done[left])
        queue = np.bincount(cells.ravel(), (time * arrived).ravel(), size).reshape(floor)  # (B, M)
        load = world["load"] / np.maximum(shop_floor.remaining_time_bound(world), 1.0)[:, None]  # (B, M)
        idle = np.exp(-(np.maximum(world["free"] - clock, 0.0) + queue) / (PROXIMITY_SCALE * mean))
        needs = np.stack([load**4, load**8, load**4 * idle], axis=2)  # (B, M, 3)
        out = np.empty((*time.shape, self.num_features))
        out[..., 0] = time / mean
        out[..., 1] = until / mean
        out[..., 2] = ~arrived
        out[..., 3] = (done - first[cells]) / mean
        out[..., 4] = (work - (work.sum(axis=1) / np.maximum(left.sum(axis=1), 1))[:, None]) / mean
        out[..., 5] = entries(queue, world["after"]) * has_next / mean
        out[..., 6] = entries(load, world["after"]) * has_next
        # ``near`` was computed at reset
        passed = np.exp((world["work"][..., 0] - work) / (PROXIMITY_SCALE * mean))
        out[..., 7:10] = world["near"] @ needs * passed[..., None]
        if self.settings.minimise == "tardiness":
            out[..., 10] = np.exp(-order_slack(world) / (LOOK_AHEAD * mean))
        out[~left] = 0.0
        return out
