"""What the agents allocate: a simulated environment, or something real behind an adapter.

Axes: N agents, R resources, K capacity groups.
"""

from __future__ import annotations

import math
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, ClassVar, cast

import numpy as np

from camac_dra.coordination.live_price import LivePrice, PriceSource
from camac_dra.coordination.measured_queues import MeasuredQueues
from camac_dra.coordination.training_clock import TrainingClock
from camac_dra.environment.allocation.deadlines import young
from camac_dra.environment.dynamics import make_dynamics
from camac_dra.environment.dynamics.queues import Draw
from camac_dra.environment.settings import environment_section
from camac_dra.environment.state import EnvironmentState
from camac_dra.environment.vector_environment import MakeDynamics, VectorEnvironment
from camac_dra.utils.errors import ConfigurationError, PlantError, check_array, check_each
from camac_dra.utils.schema.environment import EnvironmentConfig

_ROUNDING = 1e-9
_MAX_AMOUNT = 1e15  # units that anybody needs: more is an error of measurement


@dataclass(frozen=True, slots=True)
class PlantState:
    """What can be known before a decision."""

    step: int  # decisions so far
    observations: np.ndarray  # (N, *shape) float32, what each agent sees
    present: np.ndarray  # (N,) bool
    askable: np.ndarray  # (N, R) the most that each agent may ask for now
    fair_share: np.ndarray  # (N, R) the unit of requests
    capacity: np.ndarray  # (K, R) of each group, infinite where it does not bind
    weights: np.ndarray  # (N,) value of a served unit
    menu: np.ndarray | None = None  # (N, L, R) what each level asks for, where levels choose among plans
    pending: np.ndarray | None = None  # (N, R) what waits to be served; None: as ``askable``
    price_known: bool = True  # False: the price shown is an old one, and no reason to hold work back

    def __post_init__(self) -> None:
        """Raise `PlantError` where an amount is NaN or negative. An observation that is costs its agent."""
        for name in ("askable", "fair_share", "weights", "capacity"):
            _check_amounts(f"observed {name}", getattr(self, name), getattr(self, name).shape)

    def of(self, agents: np.ndarray) -> PlantState:
        """Return what the agents with these numbers (n,) are told of it."""
        rows = ("observations", "present", "askable", "fair_share", "weights", "menu", "pending")
        subset = {name: value[agents] for name in rows if (value := getattr(self, name)) is not None}
        subset["observations"] = np.nan_to_num(subset["observations"], posinf=0.0, neginf=0.0)
        return replace(self, **subset)


@dataclass(frozen=True, slots=True)
class Effect:
    """What became of a decision."""

    rewards: np.ndarray  # (N,) of each agent, before any credit assignment
    grants: np.ndarray  # (N, R) what each got
    served: np.ndarray  # (N, R)
    demand: np.ndarray  # (N, R) what was pending
    load: np.ndarray  # (K, R) what was asked for, as a share of the capacity
    episodes: list[dict[str, float]] = field(default_factory=list)  # measures, where an episode ended
    used: np.ndarray | None = None  # (N, R) what each used or held, where that is measured
    limits: np.ndarray | None = None  # (N, R) that were set, where they may differ from the grants
    # With patience, (N, R) each, in `Constraints.unit`, so that resources add up. No work counts twice.
    on_time: np.ndarray | None = None  # work served by its deadline
    late: np.ndarray | None = None  # work whose deadline passed in this step, or that was dropped

    @property
    def conflict(self) -> bool:
        """Whether more was asked for than there was, in any group."""
        return bool((self.load > 1.0 + _ROUNDING).any())


class Plant(ABC):
    """Something with capacity that N agents share, one decision at a time.

    The runtime calls `observe`, `allocate` and `apply` in turn, all from one thread, which is not the main
    one. What raises is called again, so `apply` must bear to be told the same grants twice.

    Attributes:
        env: the model of it, one copy: names, groups, topology, queues, observations.
        interval: seconds that `apply` takes on purpose.
    """

    interval = 0.0

    def __init__(
        self,
        config: EnvironmentConfig | Mapping[str, Any],
        dynamics: MakeDynamics = make_dynamics,
        *,
        endless: bool = False,
    ) -> None:
        """Model the problem ``config``, the `environment` section or a whole configuration.

        An ``endless`` plant has no episodes.
        """
        # Agents agree before they come here, and credit matters to training only, and costs time.
        section = environment_section(config).model_copy(update={"credit": "individual", "agreement": None})
        self.env = VectorEnvironment(section, num_envs=1, dynamics=dynamics, endless=endless)
        self._step = 0
        self._last_requests: np.ndarray | None = None  # (N, R) what `allocate` was last asked for
        self._last_grants: np.ndarray | None = None  # (N, R) what it answered

    def observe(self) -> PlantState:
        """Return what can be known now."""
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
        """Return what each agent may have (N, R) of what it asks for, by the mechanism in force.

        Never above a request, never above a capacity, whatever is asked for. Nothing changes by it.

        Raises:
            ActionError: a request is negative or NaN, or the shape is wrong.
        """
        self._last_requests = requests.copy()
        self._last_grants = self.env.grants_of(requests[None])[0]
        return self._last_grants.copy()

    @abstractmethod
    def apply(self, grants: np.ndarray) -> Effect:
        """Give every agent what it is granted (N, R), wait for the end of the step, and return what came of
        it.
        """

    def watch(self) -> Effect:
        """Wait for the end of the step without writing anything, and return what the plant did by itself.

        Raises `ConfigurationError` where this kind of plant does not say how.
        """
        raise ConfigurationError(
            f"--shadow: {type(self).__name__} must define watch(), which waits for the end of the step, "
            "writes nothing, and returns the Effect of what the plant did by itself"
        )

    def check_writable(self) -> None:  # noqa: B027 - most plants have nothing to check
        """Raise `PlantError` if grants could not be set. It changes nothing, and is skipped in the shadow."""

    def incidents(self) -> dict[str, int]:
        """Return what the final summary should mention, and how often it happened. Any thread may call it."""
        return {}

    def close(self) -> None:
        """Release what the plant holds."""
        self.env.close()

    def _advance(self, grants: np.ndarray) -> Effect:
        """Step the model.

        Where the grants are those of the last `allocate`, what was asked for then is asked for again, so that
        conflicts are seen; other grants are asked for as they are.
        """
        as_allocated = self._last_grants is not None and np.array_equal(grants, self._last_grants)
        requests = self._last_requests if as_allocated and self._last_requests is not None else grants
        self._last_requests = self._last_grants = None
        before = self.env.state
        result = self.env.step_requests(requests[None])
        self._step += 1
        info = result.info
        on_time, late = self._timeliness(before, info)
        return Effect(
            rewards=info["values"][0].copy(),
            grants=info["grants"][0].copy(),
            served=info["served"][0].copy(),
            demand=info["pending"][0].copy(),
            load=info["load"][0].copy(),
            episodes=result.episodes,
            on_time=on_time,
            late=late,
        )

    def _timeliness(
        self, before: EnvironmentState, info: Mapping[str, np.ndarray]
    ) -> tuple[np.ndarray, np.ndarray] | tuple[None, None]:
        """Return a step's `Effect.on_time` and `Effect.late`."""
        patience = getattr(self.env.dynamics, "patience", None)
        if patience is None or before.offer.recent is None:
            return None, None
        overdue = np.maximum(before.pending - young(before.offer.recent, patience + 1), 0.0)
        unit = self.env.constraints.unit
        return np.maximum(info["served"] - overdue, 0.0)[0] / unit, info["lost"][0] / unit


class SimulatedPlant(Plant):
    """The simulated environment: episode after episode, the first those of `evaluate` with one episode."""

    def __init__(self, config: EnvironmentConfig | Mapping[str, Any], seed: int) -> None:
        """Play the episodes that follow ``reset(seed)``."""
        super().__init__(config)
        self.env.reset(seed)

    def apply(self, grants: np.ndarray) -> Effect:
        """Step the environment; asking for too much costs what it costs there (contention)."""
        return self._advance(grants)

    def watch(self) -> Effect:
        """Step the environment; left to itself, it gives everybody the fair share."""
        self._last_grants = None
        effect = self._advance(np.minimum(self.env.state.offer.most[0], self.env.state.fair_share[0]))
        return replace(effect, used=effect.grants)


@dataclass(frozen=True, slots=True)
class Measurement:
    """What was measured of a real plant at the start of a step; None: as nominal, or everybody."""

    demand: np.ndarray  # (N, R) what is pending, in the resources' units
    used: np.ndarray | None = None  # (N, R) since the last one; for the shadow. None: what queues shrank by
    capacity: np.ndarray | None = None  # (K, R)
    price: np.ndarray | None = None  # (R,) in the unit of the training's prices; may be negative
    present: np.ndarray | None = None  # (N,) bool


class MeasuredPlant(Plant):
    """Base of adapters to real plants: say how to measure and how to set, the rest is done here.

    Each step sets the grants, waits for the rest of ``interval``, and measures. Queues, observations and
    limits are those that policies were trained with. Times of measurement are regular: a step that took
    longer than the interval is followed by the next one at once. In the shadow nothing is ever set.
    There are no episodes: waiting work keeps its age for as long as the plant runs.

    Raises `PlantError` if a measurement is not finite, negative, or of the wrong shape. After the first
    measurement, a bad price raises nothing: see `PlantState.price_known` and `incidents`.

    Attributes:
        training_clock: the step length and time zone of the training.
        demand_includes_usage: whether demand includes running work, as with pods, or is a queue.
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
        """Model the plant by ``config`` and take its first measurement.

        Args:
            config: names, nominal capacities, groups, topology; `dynamics` gives only the clock.
            interval: seconds per step, 0 or more.
            clock, sleep: the time, in seconds.
            wall_clock: the Unix time, for the time of day and for prices.
        """
        if not 0.0 <= interval < math.inf:
            raise PlantError(f"interval must be a finite number of seconds, zero or more, got {interval}")
        section = environment_section(config)
        self.interval = interval
        self.training_clock = TrainingClock.of(section)
        queues = partial(MeasuredQueues, self.training_clock, interval)
        # What is asked for is a message; only what is granted is used.
        super().__init__(section.with_value("contention", 0.0), queues, endless=True)
        self._measured_queues = cast(MeasuredQueues, self.env.dynamics)
        self._clock = clock
        self._sleep = sleep
        self._wall_clock = wall_clock
        self._price_source: PriceSource | None = None
        self._measurement = self._measure_and_validate(first=True)
        self._reset_model()
        self._next = clock() + interval

    @property
    def reports_price(self) -> bool:
        """Whether the plant's own last measurement had a price."""
        return self._measurement.price is not None

    def set_price_source(self, source: PriceSource) -> None:
        """Take prices from ``source`` instead of the measurements; call it before the first step."""
        self._price_source = source
        self._reset_model()

    def set_interval(self, seconds: float) -> None:
        """Make steps this long; call it before the first step. Deadlines keep their number of steps."""
        self._next += seconds - self.interval
        self.interval = self._measured_queues.interval = seconds

    def observe(self) -> PlantState:
        """Return the state, and whether its price is current."""
        return replace(super().observe(), price_known=self._live_price.known)

    def incidents(self) -> dict[str, int]:
        """Return the number of measurements without a usable price, by kind of fault."""
        return dict(self._live_price.incidents)

    @abstractmethod
    def measure(self) -> Measurement:
        """Return what is pending now; called once per step, and again where it raised."""

    @abstractmethod
    def actuate(self, grants: np.ndarray) -> None:
        """Let every agent use what it is granted (N, R) until the next call."""

    def apply(self, grants: np.ndarray) -> Effect:
        """Set the grants, wait for the end of the step, measure."""
        self.actuate(grants)
        self._wait_and_measure()
        self._measured_queues.served = self._work_done(grants)
        try:
            return replace(self._advance(grants), used=self._measurement.used)
        finally:
            self._measured_queues.served = None

    def watch(self) -> Effect:
        """Wait for the end of the step and measure."""
        before = self._measurement.demand
        self._wait_and_measure()
        used = self._measurement.used
        if used is None:
            used = np.maximum(before - self._measurement.demand, 0.0)
        self._last_grants = None
        return replace(self._advance(used), grants=used, used=used)

    def _wait_and_measure(self) -> None:
        """Wait for the end of the step and measure. The model goes on only after that, since it may fail."""
        self._sleep(max(0.0, self._next - self._clock()))
        self._measurement = self._measure_and_validate()
        self._next = max(self._next, self._clock()) + self.interval
        self._publish_measurement()

    def _work_done(self, grants: np.ndarray) -> np.ndarray | None:
        """Return the work (1, N, R) done in the step just measured; None: usage is not measured.

        An unused grant serves nothing while the work is still reported, so that work keeps its age.
        """
        used = self._measurement.used
        if used is None:
            return None
        waiting = self._measurement.demand
        if self.demand_includes_usage:
            waiting = np.maximum(waiting - used, 0.0)
        return np.minimum(np.maximum(used, grants - waiting), self.env.state.pending)

    def _reset_model(self) -> None:
        """Start the model from the last measurement."""
        self._live_price = LivePrice(self.env.config)
        self._publish_measurement(first=True)
        self.env.reset(0)

    def _publish_measurement(self, *, first: bool = False) -> None:
        """Hand the last measurement to the model, with the price and the time."""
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
        self._measured_queues.measured = Draw(demand, self._live_price.value[None], capacity, present)
        self._measured_queues.timestamp = now

    def _measure_and_validate(self, *, first: bool = False) -> Measurement:
        """Measure, and check every amount; a bad price is NaN, or an error in the ``first`` measurement."""
        measurement = self.measure()
        groups = self.env.constraints.capacity.shape
        cells = (self.env.num_agents, self.env.num_resources)
        shapes = {"used": cells, "capacity": groups, "present": cells[:1]}
        provided = {name: value for name in shapes if (value := getattr(measurement, name)) is not None}
        checked = {
            name: _check_amounts(f"measured {name}", value, shapes[name]) for name, value in provided.items()
        }
        if measurement.price is not None:
            try:
                checked["price"] = _check_amounts("measured price", measurement.price, groups[1:])
            except PlantError:
                if first:
                    raise
                checked["price"] = np.full(groups[1:], np.nan)
        return Measurement(_check_amounts("measured demand", measurement.demand, cells), **checked)


def _check_amounts(name: str, value: Any, shape: tuple[int, ...]) -> np.ndarray:
    """Return an array of that shape, or say what is wrong: capacities may be infinite, prices negative."""
    values = check_array(name, value, PlantError, shape).copy()  # plants may measure into the same again
    if name.endswith("price"):
        check_each(name, values, np.isfinite(values), "finite", PlantError)
        return values
    valid = (values >= 0.0) & (np.isfinite(values) | name.endswith("capacity"))
    check_each(name, values, valid, "zero or more, and no NaN", PlantError)
    if name.endswith(("demand", "used")):
        check_each(name, values, values <= _MAX_AMOUNT, f"at most {_MAX_AMOUNT:g}", PlantError)
    return values
