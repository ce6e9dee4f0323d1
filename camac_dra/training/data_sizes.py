"""Fits a configuration to its scenario's data, and refuses the overrides that the data would undo."""

from collections.abc import Collection, Iterator, Mapping
from contextlib import nullcontext, suppress
from typing import Any

from camac_dra.config.schema import Config
from camac_dra.config.schema.scenarios import OPTIONS, TEST_OPTIONS
from camac_dra.config.validation import plain
from camac_dra.environment.dynamics_api import dynamics_class, fit_run_to_data, make_room_for_data
from camac_dra.utils.errors import ConfigurationError, SizeError


def with_data_sizes(
    config: Config,
    overrides: Mapping[str, Any],
    selected: Config | None = None,
    *,
    trains: bool,
    is_stored: bool = False,
) -> Config:
    """Return ``config``, or its variant with ``selected`` data, with the sizes that the data need.

    A configuration that ``is_stored`` in a run keeps its sizes, unless it gets new data or settings.
    """
    scenario = dynamics_class(config.environment)
    settings = list(dotted_names(overrides))
    chosen = selected or config
    if not is_stored or selected is not None or any(name.startswith("environment") for name in settings):
        chosen = make_room_for_data(chosen, settings, trains=trains)
    if not trains and (not is_stored or selected is not None):  # training checks only a new run's data
        with suppress(SizeError) if is_stored else nullcontext():
            scenario.check_data(chosen.environment.held_out())
    played = chosen if trains else chosen.held_out()
    _refuse_unused_options(chosen, settings, trains=trains)
    if not scenario.data_sizes(played.environment):
        return chosen
    fitted = fit_run_to_data(played)
    for setting in settings:
        used = chosen if setting.startswith(TEST_OPTIONS) else fitted
        if plain(used.value_at(setting)) != plain(config.value_at(setting)):
            raise ConfigurationError(
                f"--{setting}: would have no effect, because the scenario's data decide it. Select the data "
                f"with --data, and filter the test data under {TEST_OPTIONS}"
            )
    return fitted if trains else chosen


def dotted_names(overrides: Mapping[str, Any]) -> Iterator[str]:
    """Yield the overrides' dotted names. A section that holds the scenario's options yields its entries."""
    for setting, value in overrides.items():
        if not f"{TEST_OPTIONS}.".startswith(f"{setting}."):
            yield setting
        elif isinstance(value, Mapping):
            yield from dotted_names({f"{setting}.{name}": entry for name, entry in value.items()})


def _refuse_unused_options(config: Config, settings: Collection[str], *, trains: bool) -> None:
    problem = config.environment
    dynamics = dynamics_class(problem)
    for name in dynamics.unused_options(problem.held_out()):
        is_trained_with = trains and name not in dynamics.unused_options(problem)
        for section in (TEST_OPTIONS,) if is_trained_with else (TEST_OPTIONS, OPTIONS):
            if f"{section}.{name}" in settings:
                raise ConfigurationError(
                    f"--{section}.{name}: would have no effect, because it describes generated data. Remove "
                    f"it, or the file that --data or {TEST_OPTIONS} selects"
                )
