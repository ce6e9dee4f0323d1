"""Opening and closing the plant that ``--plant`` names."""

from __future__ import annotations

import logging

from camac_dra.coordination.plant import Plant, SimulatedPlant
from camac_dra.deployment.plants import PLANTS
from camac_dra.deployment.runtime.plant_thread import PlantThread
from camac_dra.utils.config_loader import import_callable
from camac_dra.utils.errors import ConfigurationError, PlantError
from camac_dra.utils.schema.environment import EnvironmentConfig

_CLOSING = 25.0  # seconds that a plant has to release what it holds: longer than two requests that time out
_log = logging.getLogger(__name__)


def open_plant(
    path: str | None, environment: EnvironmentConfig, seed: int, interval: float, *, shadow: bool
) -> Plant:
    """Return the simulated plant, a known kind of real one, or the user's own."""
    if path is None:
        return SimulatedPlant(environment, seed)
    kind, colon, where = path.partition(":")
    if colon:
        if kind not in PLANTS:
            known = ", ".join(f"{name}:..." for name in PLANTS)
            raise ConfigurationError(f"--plant: must be {known}, or a dotted path, got {path!r}")
        try:
            real = PLANTS[kind](where, environment, interval)
            if not shadow:
                real.check_writable()
            return real
        except PlantError as error:
            raise ConfigurationError(f"--plant: {error}") from None
    make, call = import_callable(path, "--plant"), f"--plant: {path}(environment, seed)"
    try:
        plant = make(environment, seed)
    except Exception as error:  # whatever somebody else's plant raises
        raise ConfigurationError(f"{call} must return a plant, it raised {_shown(error)}") from error
    if not isinstance(plant, Plant):
        raise ConfigurationError(f"{call} must return a Plant, such as a MeasuredPlant, got {plant!r}")
    if plant.env.agent_ids != environment.agent_ids:
        agents = f"{environment.num_agents} agents of its environment"
        raise ConfigurationError(f"{call} must have the {agents}, got {plant.env.num_agents}, or other names")
    return plant


def close_plant(plant: Plant, unclosed: list[PlantError]) -> None:
    """Have a plant release what it holds; one that hangs or fails in that is added to ``unclosed``."""
    thread = PlantThread()
    try:
        thread.call(plant.close, _CLOSING)
    except Exception as error:  # noqa: BLE001 - whatever somebody else's plant raises
        _log.warning("The plant was not closed: %s", _shown(error))
        unclosed.append(PlantError("the plant was not closed, see above: its limits may still be set"))
    thread.close()


def _shown(error: Exception) -> str:
    return f"{type(error).__name__}: {error}"


def describe_plant(plant: Plant, path: str | None, interval: float, *, shadow: bool) -> str:
    """Return a sentence on the pace of decisions and their effect on the plant."""
    if path is None:
        meanwhile = ", where everybody gets a fair share" if shadow else ""
        return f"Without --plant, this plays held-out episodes{meanwhile}: nothing real is changed"
    seconds = max(plant.interval, interval)
    pace = f"One decision every {seconds:g} s" if seconds else "No pause between decisions"
    return f"{pace} (--interval SECONDS)" + "; in the shadow, nothing is written" * shadow
