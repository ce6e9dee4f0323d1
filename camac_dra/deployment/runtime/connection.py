"""Opens and closes the plant selected by ``--plant``."""

from __future__ import annotations

import logging
import math
from contextlib import ExitStack

from camac_dra.coordination.plant import MeasuredPlant, Plant, SimulatedPlant
from camac_dra.coordination.training_clock import TrainingClock
from camac_dra.deployment.plants import PLANTS, KubernetesPlant
from camac_dra.deployment.plants.price_file import PriceFile
from camac_dra.deployment.runtime.plant_thread import PlantThread
from camac_dra.utils.config.config_loader import import_callable
from camac_dra.utils.errors import CamacError, ConfigurationError, PlantError
from camac_dra.utils.schema.environment import EnvironmentConfig

_CLOSING = 25.0  # seconds allowed for closing a plant; longer than two request timeouts
_log = logging.getLogger(__name__)


def open_plant(
    path: str | None,
    environment: EnvironmentConfig,
    seed: int,
    interval: float,
    *,
    shadow: bool,
    price_file: str | None = None,
    baseline: bool = False,
    evict: bool = False,
) -> Plant:
    """Return the simulated plant, a built-in real plant, or a user-defined one.

    Args:
        interval: seconds per step; for agents that bid by slack, 0 means the training's step.
        price_file: the path of a `PriceFile`, which replaces the plant's own price.
        baseline: whether the policy is a baseline, for which a missing price is only a warning.
        evict: see `KubernetesPlant`.

    Raises:
        ConfigurationError: the plant cannot be opened, or its price is wrong or missing.
    """
    if evict:
        _check_eviction(path, shadow)
    prices = None if price_file is None else _open_prices(price_file, path, environment)
    if path is None:
        return SimulatedPlant(environment, seed)
    named = ":" in path
    plant = _named_plant(path, environment, interval, evict) if named else _own_plant(path, environment, seed)
    with ExitStack() as on_error:
        on_error.callback(close_plant, plant, [])
        if isinstance(plant, MeasuredPlant):
            _connect_price(plant, prices, baseline)
            if environment.observation_type == "slack":
                _match_training_step(plant, interval)
        elif prices is not None:
            raise ConfigurationError(
                f"--price: needs a MeasuredPlant, got {type(plant).__name__} from {path}"
            )
        if named and not shadow:
            try:
                plant.check_writable()
            except PlantError as error:
                raise ConfigurationError(f"--plant: {error}") from None
        on_error.pop_all()
    return plant


def _check_eviction(plant: str | None, shadow: bool) -> None:
    """Raise `ConfigurationError` if ``--evict`` would have no effect."""
    if not (plant or "").startswith("kubernetes:"):
        raise ConfigurationError("--evict: needs --plant kubernetes:CONTEXT, the only plant that has pods")
    if shadow:
        raise ConfigurationError("--evict: has no effect with --shadow, which only reads: leave one out")


def _open_prices(price_file: str, plant: str | None, environment: EnvironmentConfig) -> PriceFile:
    """Open the ``--price`` file; raise `ConfigurationError` if it is unreadable or would be unused."""
    if plant is None:
        raise ConfigurationError(
            "--price: needs --plant. Without a plant, deploy plays held-out time at its recorded prices"
        )
    if not environment.dynamics.has_price_trace:
        raise ConfigurationError(
            "--price: this problem has no price trace, so its agents have not learned to follow one: "
            "leave --price out, or train on a problem made by `init --price FILE`"
        )
    return PriceFile(price_file, environment, TrainingClock.of(environment))


def _connect_price(plant: MeasuredPlant, prices: PriceFile | None, baseline: bool) -> None:
    """Attach the price file, or check that the plant reports a price if the agents need one."""
    environment = plant.env.config
    if prices is not None:
        plant.set_price_source(prices.read)
    elif environment.dynamics.has_price_trace and not plant.reports_price:
        remedy = 'add --price FILE, or have the plant report one ("price" in the answer of an HTTP plant)'
        if environment.observation_type == "slack" and not baseline:
            raise ConfigurationError(
                f"--plant: reports no price, and these agents were trained to follow one: {remedy}"
            )
        _log.warning("This problem has a price trace, but the plant reports no price: %s", remedy)


def _match_training_step(plant: MeasuredPlant, interval: float) -> None:
    """Default the plant's interval to the training step length; warn if the two differ."""
    training = plant.training_clock
    seconds = max(plant.interval, interval)
    if training.step_seconds is None:
        if training.error is not None:
            _log.warning(
                "The training's step length and time zone are unknown (%s). Deadlines count in decisions: "
                "set --interval to the training's step",
                training.error,
            )
    elif seconds == 0.0:
        plant.set_interval(training.step_seconds)
    elif not math.isclose(seconds, training.step_seconds):
        _log.warning(
            "--interval: a step lasts %g s here and %g s in training. Deadlines count in decisions, so they "
            "are %.3g times as long as in training: leave --interval out to keep them",
            seconds,
            training.step_seconds,
            seconds / training.step_seconds,
        )


def _named_plant(path: str, environment: EnvironmentConfig, interval: float, evict: bool) -> Plant:
    """Return one of `PLANTS`."""
    kind, _, where = path.partition(":")
    if kind not in PLANTS:
        known = ", ".join(f"{name}:..." for name in PLANTS)
        raise ConfigurationError(f"--plant: must be {known}, or a dotted path, got {path!r}")
    if interval == 0.0 and environment.observation_type == "slack":  # the cgroup plant rejects 0
        interval = TrainingClock.of(environment).step_seconds or 0.0
    try:
        if evict:
            return KubernetesPlant(where, environment, interval, evict=True)
        return PLANTS[kind](where, environment, interval)
    except PlantError as error:
        raise ConfigurationError(f"--plant: {error}") from None


def _own_plant(path: str, environment: EnvironmentConfig, seed: int) -> Plant:
    """Build a user-defined plant by calling the factory at a dotted path."""
    make = import_callable(path, "--plant")
    call = f"--plant: {path}(environment, seed)"
    try:
        plant = make(environment, seed)
    except Exception as error:  # a user-defined plant may raise anything
        raise ConfigurationError(f"{call} must return a plant, it raised {_shown(error)}") from error
    if not isinstance(plant, Plant):
        raise ConfigurationError(f"{call} must return a Plant, such as a MeasuredPlant, got {plant!r}")
    if plant.env.agent_ids != environment.agent_ids:
        agents = f"{environment.num_agents} agents of its environment"
        raise ConfigurationError(f"{call} must have the {agents}, got {plant.env.num_agents}, or other names")
    return plant


def close_plant(plant: Plant, unclosed: list[CamacError]) -> None:
    """Close a plant; if that hangs or fails, add an error to ``unclosed``."""
    thread = PlantThread()
    try:
        thread.call(plant.close, _CLOSING)
    except Exception as error:  # noqa: BLE001 - a user-defined plant may raise anything
        _log.warning("The plant was not closed: %s", _shown(error))
        unclosed.append(PlantError("the plant was not closed, see above: its limits may still be set"))
    thread.close()


def _shown(error: Exception) -> str:
    return f"{type(error).__name__}: {error}"


def describe_plant(plant: Plant, path: str | None, interval: float, *, shadow: bool) -> str:
    """Describe the decision interval, the time zone and whether the plant is written to."""
    if path is None:
        meanwhile = ", where everybody gets a fair share" if shadow else ""
        return f"Without --plant, this plays held-out episodes{meanwhile}: nothing real is changed"
    seconds = max(plant.interval, interval)
    pace = f"One decision every {seconds:g} s" if seconds else "No pause between decisions"
    zone = (
        f"; the time of day is in {plant.training_clock.zone_name}"
        if isinstance(plant, MeasuredPlant)
        else ""
    )
    return f"{pace} (--interval SECONDS){zone}" + "; in the shadow, nothing is written" * shadow
