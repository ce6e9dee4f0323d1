"""Interfaces to the *plant*: the simulated or real system whose capacity the agents allocate.

Axes: N agents, R resources, K capacity groups, F future steps, H steps that forecasts cover.
"""

import math
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any, ClassVar, cast

import numpy as np

from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.coordination.live_price import LivePrice, PriceSchedule, PriceSource
from camac_dra.coordination.measured_queues import MeasuredQueues
from camac_dra.coordination.plant_history import PlantHistory
from camac_dra.coordination.plant_state import PlantState, check_amounts
from camac_dra.coordination.training_clock import TrainingClock
from camac_dra.environment.allocation.deadlines import deferrable_backlog
from camac_dra.environment.dynamics import make_dynamics
from camac_dra.environment.dynamics.queues import Draw
from camac_dra.environment.settings import environment_section
from camac_dra.environment.state import EnvironmentState
from camac_dra.environment.vector_environment import MakeDynamics, VectorEnvironment
from camac_dra.utils.errors import ConfigurationError, PlantError

_ROUNDING = 1e-9


@dataclass(frozen=True, slots=True)
class Effect:
    """The outcome of one step of a plant."""

    rewards: np.ndarray  # (N,) per-agent rewards, before credit assignment
    grants: np.ndarray  # (N, R) amounts granted
    served: np.ndarray  # (N, R)
    demand: np.ndarray  # (N, R) pending demand
    load: np.ndarray  # (K, R) total requests as a fraction of the capacity
    episodes: list[dict[str, float]] = field(default_factory=list)  # metrics of any episode that ended
    used: np.ndarray | None = None  # (N, R) amounts used or held, if measured
    limits: np.ndarray | None = None  # (N, R) limits actually set, if they can differ from the grants
    over_capacity: bool = False  # whether the agents were measured to hold more than a capacity
    # Only with deadlines: (N, R) each, in `Constraints.unit` so that resources add up. No work counts twice.
    on_time: np.ndarray | None = None  # work served by its deadline
    late: np.ndarray | None = None  # work whose deadline passed in this step, or that was dropped
    # Only in scenarios without plain queues: (N,) each, summed over resources in `Constraints.unit`. There, a
    # maximum request is no demand: it may be one of several alternatives, or a supplier's whole stock.
    arrived: np.ndarray | None = None  # new demand
    met: np.ndarray | None = None  # demand served, new or old

    @property
    def conflict(self) -> bool:
        """Whether the total request of any group of agents exceeded that group's shared capacity."""
        return bool((self.load > 1.0 + _ROUNDING).any())


class Plant(ABC):
    """Base class for a system whose capacity is divided among N agents in each step.

    In each step the runtime calls `observe`, `allocate` and `apply`, in that order and from a single
    background thread. A call that raises is retried, so `apply` must be safe to call twice with the same
    grants. To connect a real system, subclass `MeasuredPlant`.

    Attributes:
        env: a simulation that mirrors the plant, in the form of a `VectorEnvironment` with one environment.
            It holds the agent and resource names, capacity groups, topology, queues and observations.
        interval: the length of a step in seconds. `apply` waits until the step has ended.
    """

    interval = 0.0

    def __init__(
        self,
        config: EnvironmentConfig | Mapping[str, Any],
        dynamics: MakeDynamics = make_dynamics,
        *,
        endless: bool = False,
    ) -> None:
        """Build ``env``, the simulation that mirrors the plant.

        Args:
            config: the `environment` section, or a full configuration.
            dynamics: a function that creates the simulation's dynamics, such as its work queues.
            endless: if True, the plant runs continuously, without episodes.

        Raises:
            ConfigurationError: the configuration is invalid.
        """
        # Requests arrive already agreed, and credit assignment is costly and only needed in training.
        section = environment_section(config).model_copy(update={"credit": "individual", "agreement": None})
        self.env = VectorEnvironment(section, num_envs=1, dynamics=dynamics, endless=endless)
        self._step = 0
        self._allocated: tuple[np.ndarray, np.ndarray] | None = None  # the last requests and grants (N, R)

    def observe(self) -> PlantState:
        """Return the plant's current state: observations, request limits, capacities and weights."""
        env = self.env
        state = env.state
        shape = (env.num_agents, env.num_resources)
        return PlantState(
            step=self._step,
            observations=env.observations[0].copy(),
            present=env.present[0].copy(),
            askable=env.state.offer.most[0].copy(),
            fair_share=np.broadcast_to(state.fair_share[0], shape).copy(),
            capacity=state.capacity[0].copy(),
            weights=state.weights[0].copy(),
            menu=None if (menu := env.state.offer.menu) is None else menu[0],
            pending=state.pending[0].copy(),
        )

    def allocate(self, requests: np.ndarray) -> np.ndarray:
        """Compute the grants for the agents' requests, using the configured allocation mechanism.

        The plant itself is not changed until `apply` is called.

        Args:
            requests: (N, R) the requested amounts.

        Returns:
            (N, R) the grants, which never exceed a request or a capacity.

        Raises:
            ActionError: a request is negative or NaN, or the shape is wrong.
        """
        self._allocated = requests.copy(), self.env.grants_of(requests[None])[0]
        return self._allocated[1].copy()

    @abstractmethod
    def apply(self, grants: np.ndarray) -> Effect:
        """Apply the grants (N, R), wait for the end of the step, and return the step's outcome.

        The runtime retries this call if it raises, so it must be safe to repeat with the same grants.
        """

    def watch(self) -> Effect:
        """Wait for the end of the step without changing the plant, and return the observed outcome.

        The runtime calls this method instead of `apply` in shadow mode, in which the agents' decisions are
        computed but not applied.

        Raises:
            ConfigurationError: the subclass does not override this method.
        """
        raise ConfigurationError(
            f"--shadow: {type(self).__name__} must define watch() to support shadow mode. This method must "
            "wait until the step ends and return the measurements as an Effect. It must not change the system"
        )

    def check_writable(self) -> None:  # noqa: B027 - most plants have nothing to check
        """Check that grants can be applied to the plant, without changing anything.

        The runtime skips this check in shadow mode, in which grants are never applied.

        Raises:
            PlantError: the plant cannot be written to. The default implementation never raises.
        """

    def incidents(self) -> dict[str, int]:
        """Return how often each kind of problem, such as a missing price, has occurred. Thread-safe.

        The counts appear in the deployment's final summary.
        """
        return {}

    def close(self) -> None:
        """Release the plant's resources."""
        self.env.close()

    def _advance(self, grants: np.ndarray) -> Effect:
        """Advance the simulation of the plant (``env``) by one step, and return the step's outcome.

        The simulation takes requests as its input, not grants. Normally, ``grants`` is the result of the last
        `allocate` call, and the simulation is given the requests from that call. This lets it detect requests
        that exceeded the capacity. If ``grants`` has any other value, it is used as the requests.
        """
        last_requests, last_grants = self._allocated or (grants, grants)
        requests = last_requests if np.array_equal(grants, last_grants) else grants
        self._allocated = None
        before = self.env.state
        result = self.env.step_requests(requests[None])
        self._step += 1
        info = result.info
        on_time, late = self._timeliness(before, info)
        effect = Effect(
            rewards=info["values"][0].copy(),
            grants=info["grants"][0].copy(),
            served=info["served"][0].copy(),
            demand=info["pending"][0].copy(),
            load=info["load"][0].copy(),
            episodes=result.episodes,
            on_time=on_time,
            late=late,
        )
        if self.env.dynamics.has_patience:  # plain queues
            return effect
        if before.offer.pending is None:
            effect = replace(effect, demand=(info["served"] + info["backlog"] + info["lost"])[0])
        per_unit = 1.0 / self.env.constraints.unit
        return replace(effect, arrived=info["demanded"][0] @ per_unit, met=effect.served @ per_unit)

    def _timeliness(
        self, before: EnvironmentState, info: Mapping[str, np.ndarray]
    ) -> tuple[np.ndarray, np.ndarray] | tuple[None, None]:
        """Return two amounts for a step: the work served on time, and the work that missed its deadline.

        Each amount is an (N, R) array, measured in `Constraints.unit` so that different resources can be
        added up. Both values are None if work has no deadlines.
        """
        patience = getattr(self.env.dynamics, "patience", None)
        if patience is None or before.offer.recent is None:
            return None, None
        overdue = np.maximum(before.pending - deferrable_backlog(before.offer.recent, patience + 1), 0.0)
        unit = self.env.constraints.unit
        return np.maximum(info["served"] - overdue, 0.0)[0] / unit, info["lost"][0] / unit


class SimulatedPlant(Plant):
    """A plant backed by the simulated environment, which runs one episode after another.

    The first episode is the same as in a one-episode `evaluate` run with the same seed.
    """

    def __init__(self, config: EnvironmentConfig | Mapping[str, Any], seed: int) -> None:
        """Create the environment and reset it.

        Args:
            config: the `environment` section, or a full configuration.
            seed: the seed that determines the sequence of episodes.
        """
        super().__init__(config)
        self.env.reset(seed)

    def apply(self, grants: np.ndarray) -> Effect:
        """Step the environment with the grants (N, R).

        If the requests that led to these grants exceeded the capacity, the agents are affected in the same
        way as in training: the environment applies the loss set by its ``contention`` setting.
        """
        return self._advance(grants)

    def watch(self) -> Effect:
        """Advance the simulated environment by one step, giving each agent at most its fair share.

        This is the default allocation, which applies when the agents' decisions are not used.
        """
        self._allocated = None
        effect = self._advance(np.minimum(self.env.state.offer.most[0], self.env.state.fair_share[0]))
        return replace(effect, used=effect.grants)


@dataclass(frozen=True, slots=True)
class Measurement:
    """A measurement of a real plant at the start of a step.

    Only ``demand`` is required. By default, the configured capacities apply and all agents are present.
    """

    demand: np.ndarray  # (N, R) pending demand, in the resources' units
    # (N, R) usage since the previous measurement. If None, shadow mode uses the decrease in demand.
    used: np.ndarray | None = None
    capacity: np.ndarray | None = None  # (K, R)
    price: np.ndarray | None = None  # (R,) in the same unit as the prices in training; may be negative
    present: np.ndarray | None = None  # (N,) bool
    # (F, R) the prices, or price forecasts, of any number of steps after this one; NaN where unknown
    future_prices: np.ndarray | None = None


class MeasuredPlant(Plant):
    """Base class for adapters to real plants. Subclasses implement `measure` and `actuate`.

    Each step applies the grants, waits until ``interval`` seconds have passed since the previous
    measurement, and then takes a new one. If that time has already passed, the step does not wait. In shadow
    mode, the agents' decisions are computed but not applied, so `actuate` is never called.

    Queues, observations and request limits are computed in the same way as in training. However, there are
    no episodes, so the waiting time of queued work is never reset.

    A measured amount that is negative, not finite or of the wrong shape raises `PlantError`. As exceptions,
    a capacity may be infinite and a price may be negative.

    An invalid price raises `PlantError` only in the first measurement. In later measurements, it sets
    `PlantState.price_known` to False and is counted in `incidents`. Invalid future prices are counted and
    ignored.

    Attributes:
        training_clock: the step length and time zone used in training.
        demand_includes_usage: True if the measured demand includes running work (as with Kubernetes pods),
            False if it counts only queued work.
    """

    demand_includes_usage: ClassVar[bool] = False

    def __init__(
        self,
        config: EnvironmentConfig | Mapping[str, Any],
        interval: float,
        *,
        clock: Callable[[], float] = time.monotonic,
        sleep: Callable[[float], None] = time.sleep,
        wall_clock: Callable[[], float] = time.time,
    ) -> None:
        """Build the model of the plant and take the first measurement.

        This constructor calls `measure`, so a subclass must finish its own set-up before it calls
        ``super().__init__``.

        Args:
            config: the configuration, which supplies the names, default capacities, groups and topology. Its
                `dynamics` section is used only to determine the step length and time zone of training.
            interval: seconds per step, zero or more.
            clock: returns monotonic time in seconds.
            sleep: waits for a number of seconds.
            wall_clock: returns the Unix time, which determines the time of day and the price.

        Raises:
            PlantError: ``interval`` is negative or not finite, or the first measurement is invalid.
        """
        if not 0.0 <= interval < math.inf:
            raise PlantError(f"interval must be a finite, non-negative number of seconds, got {interval}")
        section = environment_section(config)
        self.interval = interval
        self.training_clock = TrainingClock.of(section)
        queues = partial(MeasuredQueues, self.training_clock, interval)
        # A request to a real plant consumes nothing, so there is no contention loss.
        super().__init__(section.with_value("contention", 0.0), queues, endless=True)
        self._measured_queues = cast(MeasuredQueues, self.env.dynamics)
        self._clock = clock
        self._sleep = sleep
        self._wall_clock = wall_clock
        self._price_source: PriceSource | None = None
        self._price_schedule: PriceSchedule | None = None
        self._measurement = self._previous_measurement = self._measure_and_validate(first=True)
        self._reset_model()
        self._next = clock() + interval

    @property
    def reports_price(self) -> bool:
        """Whether the plant's most recent measurement included a price."""
        return self._measurement.price is not None

    def set_price_source(self, source: PriceSource, schedule: PriceSchedule | None = None) -> None:
        """Read prices from ``source``, instead of using the prices in the plant's own measurements.

        ``schedule`` supplies past and future prices. Call this method before the first step.
        """
        self._price_source = source
        self._price_schedule = schedule
        self._measured_queues.schedule = (
            None if schedule is None else partial(self._plausible_prices, schedule)
        )
        self._reset_model()

    def keep_history(self, path: Path, earlier: Iterable[Path] = ()) -> None:
        """Save each step's price and arrivals in ``path``, so that forecasts survive a restart.

        The agents start with the steps that ``path`` and the ``earlier`` files already hold. Call this method
        after `set_interval` and `set_price_source`, and before the first step.
        """
        queues = self._measured_queues
        queues.history = PlantHistory(path, self.env.config, queues.spacing, queues.history_length)
        for file in dict.fromkeys(file.resolve() for file in (path, *earlier)):
            queues.history.load(file)
        self.env.reset(0)
        self._record_step(previous=None)

    def set_interval(self, seconds: float) -> None:
        """Set the step length in seconds. Call this before the first step.

        Deadlines keep the same length in steps, so their length in seconds changes. For example, a deadline
        of 5 steps is 50 seconds with 10-second steps, and 100 seconds with 20-second steps.
        """
        self._next += seconds - self.interval
        self.interval = self._measured_queues.interval = seconds

    def observe(self) -> PlantState:
        """Return the plant's current state, including whether the last price reading was valid."""
        return replace(super().observe(), price_known=self._live_price.known)

    def incidents(self) -> dict[str, int]:
        """Return how often each kind of fault, such as a missing or outdated price, has occurred."""
        history = self._measured_queues.history
        return {**self._live_price.incidents, **({} if history is None else history.incidents)}

    @abstractmethod
    def measure(self) -> Measurement:
        """Measure the plant's pending demand.

        The measurement may also include the usage, the capacity, the price, and which agents are present.
        This method is called once by the constructor and then once per step. If it raises an exception, the
        runtime retries the step.
        """

    @abstractmethod
    def actuate(self, grants: np.ndarray) -> None:
        """Enforce the grants (N, R) on the real plant. They stay in force until this method is called again.

        This method must be idempotent, because the runtime passes the same grants when it retries a step.
        """

    def apply(self, grants: np.ndarray) -> Effect:
        """Enforce the grants (N, R), wait for the end of the step, and return the measured outcome.

        Raises:
            PlantError: the measurement is invalid. The model does not advance, so the call can be retried.
        """
        self.actuate(grants)
        self._wait_and_measure()
        self._measured_queues.served = self._work_done(grants)
        return replace(self._advance(grants), used=self._measurement.used)

    def watch(self) -> Effect:
        """Wait for the end of the step without changing the plant, and return the measured outcome.

        No grants are applied, so the outcome's ``grants`` field holds the measured usage instead.

        Raises:
            PlantError: the measurement is invalid. The model does not advance, so the call can be retried.
        """
        self._wait_and_measure()
        used = self._measurement.used
        if used is None:
            used = np.maximum(self._previous_measurement.demand - self._measurement.demand, 0.0)
        self._allocated = None
        return replace(self._advance(used), grants=used, used=used)

    def _advance(self, grants: np.ndarray) -> Effect:
        queues = self._measured_queues
        previous = self.env.state.draw
        queues.continued = self._continued_work(grants[None] if queues.served is None else queues.served)
        try:
            effect = super()._advance(grants)
        finally:
            queues.served = None
            queues.continued = np.zeros(queues.cells)
        self._record_step(previous)
        return effect

    def _continued_work(self, served: np.ndarray) -> np.ndarray:
        """Return the part of the last step's work (1, N, R) that was done by jobs that were already running.

        Amounts do not show one job replacing another, so a job is taken to run on unless the queue shrinks.
        """
        before = self._previous_measurement
        if not self.demand_includes_usage or before.used is None:
            return np.zeros_like(served)
        started = np.maximum(self._waiting(before) - self._waiting(self._measurement), 0.0)
        return np.clip(served - started, 0.0, before.used)

    def _waiting(self, measurement: Measurement) -> np.ndarray:
        """Return the measured demand (N, R) that is not running."""
        if self.demand_includes_usage and measurement.used is not None:
            return np.maximum(measurement.demand - measurement.used, 0.0)
        return measurement.demand

    def _timeliness(
        self, before: EnvironmentState, info: Mapping[str, np.ndarray]
    ) -> tuple[np.ndarray, np.ndarray] | tuple[None, None]:
        """Count a job as on time only in the step in which it starts."""
        started = info["served"] - self._measured_queues.continued
        return super()._timeliness(before, {"served": started, "lost": info["lost"]})

    def _record_step(self, previous: Draw | None) -> None:
        """Add the step that has just begun to the history, if one is kept."""
        queues = self._measured_queues
        if queues.history is None:
            return
        state = self.env.state
        unknown = np.full(self.env.num_resources, np.nan)
        price = self._live_price.value if self._live_price.known else unknown
        published = unknown if previous is None or previous.published is None else previous.published[0, 0]
        arrivals = np.maximum(state.pending - state.backlog, 0.0)[0]
        if previous is None:  # work that is pending at startup arrived at unknown times
            arrivals[:] = np.nan
        queues.history.add(queues.timestamp, price, published, arrivals)

    def _wait_and_measure(self) -> None:
        """Wait for the end of the step, and measure. Before `_advance`, a failure can be retried."""
        self._sleep(max(0.0, self._next - self._clock()))
        self._previous_measurement = self._measurement
        self._measurement = self._measure_and_validate()
        self._next = max(self._next, self._clock()) + self.interval
        self._publish_measurement()

    def _work_done(self, grants: np.ndarray) -> np.ndarray | None:
        """Estimate the work (1, N, R) done in the last step, capped by the backlog; None without usage."""
        used = self._measurement.used
        if used is None:
            return None
        waiting = self._waiting(self._measurement)
        return np.minimum(np.maximum(used, grants - waiting), self.env.state.pending)

    def _reset_model(self) -> None:
        """Reset the simulation of the plant (``env``), so that it starts from the last measurement."""
        self._live_price = LivePrice(
            self.env.config, self.training_clock, self._wall_clock(), self._price_schedule
        )
        self._publish_measurement(first=True)
        self.env.reset(0)

    def _publish_measurement(self, *, first: bool = False) -> None:
        """Pass the last measurement, the price and the current time to the simulation of the plant."""
        measured = self._measurement
        now = self._wall_clock()
        reading = measured.price if self._price_source is None else self._price_source(now)
        if reading is not None or not first or not self._live_price.expected:  # a source may yet be set
            self._live_price.update(reading)
        demand = measured.demand[None]  # (1, N, R)
        present = None
        if measured.present is not None:
            present = measured.present[None].astype(bool)  # (1, N)
            demand = demand * present[..., None]
        capacity = None if measured.capacity is None else measured.capacity[None]
        self._measured_queues.measured = Draw(
            arrivals=demand,
            price=self._live_price.value[None],
            capacity=capacity,
            present=present,
            published=self._published_prices(now),
            price_known=self._live_price.known,
        )
        self._measured_queues.timestamp = now

    def _published_prices(self, now: float) -> np.ndarray | None:
        """Return the prices (1, H, R) that are published for the steps after ``now``, or None."""
        queues = self._measured_queues
        if self._price_schedule is not None:
            _, future = self._price_schedule(now + queues.spacing * np.arange(1, queues.horizon + 1))
        elif self._price_source is None and self._measurement.future_prices is not None:
            future = self._measurement.future_prices[: queues.horizon]
        else:
            return None
        published = np.full((1, queues.horizon, self.env.num_resources), np.nan)
        published[0, : len(future)] = self._live_price.check_future(future)
        return published

    def _plausible_prices(self, schedule: PriceSchedule, times: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        price, published = schedule(times)
        return self._live_price.plausible(price), self._live_price.plausible(published)

    def _measure_and_validate(self, *, first: bool = False) -> Measurement:
        """Take and validate a measurement. An invalid price raises `PlantError` if ``first``, else is NaN."""
        measurement = self.measure()
        groups = self.env.constraints.capacity.shape
        cells = (self.env.num_agents, self.env.num_resources)
        shapes = {"used": cells, "capacity": groups, "present": cells[:1]}
        provided = {name: value for name in shapes if (value := getattr(measurement, name)) is not None}
        checked = {
            name: check_amounts(f"measured {name}", value, shapes[name]) for name, value in provided.items()
        }
        if measurement.price is not None:
            try:
                checked["price"] = check_amounts("measured price", measurement.price, groups[1:])
            except PlantError:
                if first:
                    raise
                checked["price"] = np.full(groups[1:], np.nan)
        if measurement.future_prices is not None:
            checked["future_prices"] = _as_future_prices(measurement.future_prices, self.env.num_resources)
        return Measurement(check_amounts("measured demand", measurement.demand, cells), **checked)


def _as_future_prices(value: Any, num_resources: int) -> np.ndarray:
    """Convert prices (F, R) or (F,) to an array (F, R). Anything else becomes one invalid, infinite row."""
    with suppress(OverflowError, TypeError, ValueError):
        prices = np.array(value, float)
        return np.broadcast_to(prices[:, None] if prices.ndim == 1 else prices, (len(prices), num_resources))
    return np.full((1, num_resources), np.inf)
