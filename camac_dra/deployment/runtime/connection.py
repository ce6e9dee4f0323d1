"""Opens and closes the plant selected by ``--plant``."""

import logging
import math
from contextlib import ExitStack

from camac_dra.config.config_loader import import_callable
from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.coordination.live_price import PriceSchedule, PriceSource
from camac_dra.coordination.plant import MeasuredPlant, Plant, SimulatedPlant
from camac_dra.coordination.training_clock import TrainingClock
from camac_dra.deployment.runtime.plant_thread import CLOSE_TIMEOUT, PlantThread
from camac_dra.utils.entry_points import load_entry_point
from camac_dra.utils.errors import CamacError, ConfigurationError, PlantError

_log = logging.getLogger(__name__)

_Prices = tuple[PriceSource, PriceSchedule]
SCHEDULER_PREFIXES = ("slurm", "kubernetes-jobs")
"""The ``--plant`` prefixes of batch schedulers, whose adapters are in ``apps/holding/schedulers/``."""


def is_scheduler(plant: str | None) -> bool:
    """Return whether a value of ``--plant`` names a batch scheduler."""
    return plant is not None and plant.partition(":")[0] in SCHEDULER_PREFIXES


def open_plant(
    path: str | None,
    environment: EnvironmentConfig,
    seed: int,
    interval: float,
    *,
    shadow: bool,
    price_file: str | None = None,
    reads_price: bool = True,
    evict: bool = False,
) -> Plant:
    """Return the simulated plant, a built-in real plant, or a user-defined one.

    Args:
        interval: seconds per step. Agents that observe the time left until their deadlines need the step
            length used in training, which an interval of 0 selects for them.
        price_file: the path of a `PriceFile`, which replaces the plant's own price.
        reads_price: whether the policy needs a price if the problem has a price trace.
        evict: whether to evict new pods that Kubernetes admits above their quota.

    Raises:
        ConfigurationError: the plant cannot be opened, its price is wrong or missing, or ``interval``
            would change the deadlines.
    """
    if evict:
        _check_eviction(path, shadow)
    prices = None if price_file is None else _open_prices(price_file, path, environment)
    if path is None:
        simulated = SimulatedPlant(environment, seed)
        simulated.env.whole_episodes = True
        return simulated
    is_builtin = ":" in path
    plant = (
        _open_builtin_plant(path, environment, interval, evict)
        if is_builtin
        else _open_custom_plant(path, environment, seed)
    )
    with ExitStack() as on_error:
        on_error.callback(close_plant, plant, [])
        if isinstance(plant, MeasuredPlant):
            _connect_price(plant, prices, reads_price)
            if environment.observes_slack:
                _match_training_step(plant, interval)
        elif prices is not None:
            raise ConfigurationError(
                f"--price: needs a MeasuredPlant, but --plant {path} returned a plant of type "
                f"{type(plant).__name__}. Return a MeasuredPlant, or omit --price"
            )
        if is_builtin and not shadow:
            try:
                plant.check_writable()
            except PlantError as error:
                raise ConfigurationError(f"--plant: {error}") from None
        on_error.pop_all()
    return plant


def _check_eviction(plant: str | None, shadow: bool) -> None:
    """Raise `ConfigurationError` if ``--evict`` would have no effect."""
    if not (plant or "").startswith("kubernetes:"):
        raise ConfigurationError(
            "--evict: needs --plant kubernetes:CONTEXT, because only Kubernetes has pods to evict"
        )
    if shadow:
        raise ConfigurationError(
            "--evict: has no effect with --shadow, which never writes to the plant. Remove one of the two "
            "options"
        )


def _open_prices(price_file: str, plant: str | None, environment: EnvironmentConfig) -> _Prices:
    """Open ``--price`` as a `PriceFile`; raise `ConfigurationError` if it is unreadable or unused."""
    if plant is None:
        raise ConfigurationError(
            "--price: needs --plant. Without --plant, deploy runs a simulation on the held-out data and uses "
            "the prices recorded in that data. Add --plant, or omit --price"
        )
    if not environment.dynamics.has_price_trace:
        raise ConfigurationError(
            "--price: the agents were trained with no price trace, so they cannot respond to prices. "
            "Omit --price, or retrain with a configuration created by `init --price FILE`"
        )
    file = load_entry_point("PriceFile")(price_file, environment, TrainingClock.of(environment))
    return file.read, file.schedule


def _connect_price(plant: MeasuredPlant, prices: _Prices | None, reads_price: bool) -> None:
    """Make the plant read the user's price file, or else check that it reports any price that is needed."""
    if prices is not None:
        plant.set_price_source(*prices)
    elif reads_price and plant.env.config.dynamics.has_price_trace and not plant.reports_price:
        raise ConfigurationError(
            "--plant: reports no price, but this policy responds to prices. Add --price FILE, or have the "
            'plant report one (for HTTP, as "price" in the response)'
        )


def _match_training_step(plant: MeasuredPlant, interval: float) -> None:
    """Make the plant's steps as long as those in training, or raise `ConfigurationError`.

    ``interval`` is the user's choice in seconds, or 0 if there is none. It is trusted if the step length in
    training is unknown.
    """
    training = plant.training_clock
    seconds = max(plant.interval, interval)
    if training.step_seconds is None:
        if training.error is not None and seconds == 0.0:
            raise ConfigurationError(
                "--interval: is required, because the step length used in training is unknown "
                f"({training.error}). Pass that length in seconds"
            )
    elif seconds == 0.0:
        plant.set_interval(training.step_seconds)
    elif not math.isclose(seconds, training.step_seconds):
        raise ConfigurationError(
            f"--interval: a step lasts {seconds:g} s here, but lasted {training.step_seconds:g} s in "
            f"training, so all deadlines would be {seconds / training.step_seconds:.3g} times as long. Use "
            f"the step length of training, or train on data with steps of {seconds:g} s"
        )


def _open_builtin_plant(path: str, environment: EnvironmentConfig, interval: float, evict: bool) -> Plant:
    """Open a built-in plant. ``path`` has the form ``KIND:ADDRESS``, where KIND is a key of `PLANTS`."""
    kind, _, address = path.partition(":")
    plants = load_entry_point("PLANTS")
    if kind not in plants:
        prefixes = ", ".join(f"{name}:..." for name in (*plants, *SCHEDULER_PREFIXES))
        raise ConfigurationError(
            f"--plant: must be an address ({prefixes}) or the dotted path of a Python function that creates "
            f"a plant, got {kind}:"
        )
    if interval == 0.0 and environment.observes_slack:  # the cgroup plant rejects 0
        interval = TrainingClock.of(environment).step_seconds or 0.0
    try:
        if evict:
            return plants[kind](address, environment, interval, evict=True)
        return plants[kind](address, environment, interval)
    except PlantError as error:
        raise ConfigurationError(f"--plant: {error}") from None


def _open_custom_plant(path: str, environment: EnvironmentConfig, seed: int) -> Plant:
    """Build a user-defined plant by calling the factory at a dotted path."""
    factory = import_callable(path, "--plant")
    call = f"--plant: {path}(environment, seed)"
    try:
        plant = factory(environment, seed)
    except Exception as error:  # a user-defined plant may raise anything
        raise ConfigurationError(f"{call} raised {type(error).__name__}: {error}") from error
    if not isinstance(plant, Plant):
        raise ConfigurationError(f"{call} must return a Plant, such as a MeasuredPlant, got {plant!r}")
    if plant.env.agent_ids != environment.agent_ids:
        raise ConfigurationError(
            f"{call} returned a plant whose agents do not match the environment's. Both must list the same "
            f"agent names in the same order. The environment has {environment.num_agents} agents, and the "
            f"plant has {plant.env.num_agents} agents"
        )
    return plant


def close_plant(plant: Plant, failures: list[CamacError]) -> None:
    """Close a plant, and append an error to ``failures`` if closing fails or times out."""
    thread = PlantThread()
    try:
        thread.call(plant.close, CLOSE_TIMEOUT)
    except Exception as error:  # noqa: BLE001 - a user-defined plant may raise anything
        _log.warning("The plant could not be closed: %s: %s", type(error).__name__, error)
        problem = "the plant could not be closed (see the warning above), so its limits may still be set"
        failures.append(PlantError(problem))
    thread.close()


def describe_plant(plant: object, path: str | None, interval: float, *, shadow: bool) -> str:
    """Return a status message that describes how the deployment uses the plant."""
    if path is None:
        shadow_note = " in which every agent gets its fair share" if shadow else ""
        return f"Simulating test episodes{shadow_note}. Without --plant, no real system is changed"
    seconds = max(plant.interval, interval) if isinstance(plant, Plant) else interval
    pace = f"One decision every {seconds:g} s" if seconds else "No pause between decisions"
    zone = ""
    if isinstance(plant, MeasuredPlant):
        zone = f"; the time of day is in {plant.training_clock.zone_name}"
    return f"{pace} (--interval SECONDS){zone}" + "; shadow mode, so nothing is written to the plant" * shadow
