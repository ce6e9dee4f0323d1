"""The settings that turn a charging configuration into one for the user's own session file."""

import math
from collections.abc import Collection
from typing import Any

import numpy as np

from camac_dra.config.config_loader import build_config, is_within
from camac_dra.config.schema import Config
from camac_dra.config.schema.base import BUILTIN
from camac_dra.config.schema.traces import SessionsEvaluation, slots_per_day
from camac_dra.environment.scenarios.smart_grid.prices import SECTION
from camac_dra.environment.scenarios.smart_grid.session_table import SessionTable, read_whole_stays
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.logger import warn_once

_TEST = f"{SECTION}.evaluation"
_SITE_LIMIT = "environment.resource_limits"
_STATION_LIMIT = "environment.constraints.agent_limits"
_HELD_OUT_SHARE = 0.25  # of the days
# Replacements for the settings that describe Caltech's garage. As there, a kWh is worth a price of 4.
_NEUTRAL: dict[str, Any] = {
    "environment.agent_names": None,
    "environment.constraints.groups": None,
    "environment.holding_cost": 0.0,
    "environment.loss_cost": 3.0,
    f"{SECTION}.plan.worth": 4.0,
    f"{SECTION}.price": None,
    f"{SECTION}.price_scale": 1.0,
    f"{_TEST}.price": None,
    f"{_TEST}.capacity_range": None,
}


def with_sessions(config: Config, path: str, fixed: Collection[str], *, trains: bool, guess: bool) -> Config:
    """Return ``config`` for the sessions at ``path``, keeping the settings whose paths are ``fixed``.

    If it ``trains``, the last days are held out. Otherwise, all days are test data. With ``guess``, missing
    power limits are estimated, as earlier releases did for the runs that they stored.

    Raises:
        ConfigurationError: another setting contradicts the data, or a power limit is missing.
        TraceError: the file is malformed.
    """
    is_shipped_site = config.value_at(f"{SECTION}.sessions").startswith(BUILTIN)
    config = config.with_value(_TEST, config.value_at(_TEST) or SessionsEvaluation())
    target = f"{SECTION if trains else _TEST}.sessions"
    if target in fixed:
        raise ConfigurationError(
            f"--{target}: this setting and --data both select the sessions. Pass only one"
        )
    config = _with_values(config, {target: path, f"{_TEST}.sessions": path}, fixed)
    if not trains:
        config = _with_values(config, {f"{_TEST}.start": None, f"{_TEST}.end": None}, fixed)
    replaces_site = is_shipped_site and not path.startswith(BUILTIN)
    if replaces_site:
        config = _replace_shipped_site(config, fixed, trains=trains, guess=guess)
    if trains and config.value_at(f"{_TEST}.sessions") == path:
        config = _hold_out_last_days(config)
    if replaces_site:
        config = _fit_plans(config, fixed, trains=trains)
    for setting, rule in config.contradictions():
        raise ConfigurationError(f"{setting}: {rule}")
    table = read_whole_stays(config.environment.held_out())
    sizes = {"training.evaluation_episodes": len(table.midnights)}
    if not trains and (last := int(table.last.max())) > config.environment.max_episode_length:
        sizes["environment.max_episode_length"] = last
    return _with_values(config, sizes, fixed)


def _with_values(config: Config, values: dict[str, Any], fixed: Collection[str] = ()) -> Config:
    for path, value in values.items():
        if not any(is_within(setting, path) for setting in fixed):
            config = config.with_value(path, value)
    return config


def _replace_shipped_site(config: Config, fixed: Collection[str], *, trains: bool, guess: bool) -> Config:
    """Replace each setting that still describes Caltech's garage."""
    paths = [*_NEUTRAL, _SITE_LIMIT, _STATION_LIMIT, "environment.max_episode_length"]
    kept = [*fixed, *_changed_settings(config, paths)]
    config = _with_values(config, _NEUTRAL, kept)
    problem = config.environment if trains else config.environment.held_out()
    sessions = problem.dynamics.sessions
    assert sessions is not None
    table = read_whole_stays(problem)
    sizes: dict[str, Any] = {
        "environment.agent_names": table.stations,
        "environment.num_agents": len(table.stations),
        "environment.max_episode_length": max(slots_per_day(sessions), int(table.last.max())),
    }
    site, station = _peak_power(table)
    caltech = build_config("smart_grid")
    station = max(station, caltech.value_at(f"{_STATION_LIMIT}.power"))
    needed = {_SITE_LIMIT: math.ceil(max(site, station)), _STATION_LIMIT: math.ceil(station)}
    missing = {path: power for path, power in needed.items() if not any(is_within(one, path) for one in kept)}
    flags = " ".join(f"--{path}.power {power}" for path, power in missing.items())
    advice = f"Pass the real ones, in kW. These would charge every car evenly over its stay: {flags}"
    if missing and not guess:
        if not {*table.stations} <= {*caltech.environment.agent_ids}:
            raise ConfigurationError(f"--data: sessions do not give the power limits. {advice}")
        warn_once(f"--data: the power limits are estimated. {advice}")
    sizes |= {path: {"power": float(power)} for path, power in missing.items()}
    if sessions.price is None and not sessions.tariff:
        warn_once(f"--data: there are no prices, so waiting saves nothing. Add --{SECTION}.price FILE")
    if not trains:
        warn_once(
            "--data: rules work at any site, but agents that were trained on Caltech's garage expect its "
            "panels and emission forecasts. Train with --data to get agents for this site"
        )
    return _with_values(config, sizes, kept)


def _changed_settings(config: Config, paths: Collection[str]) -> list[str]:
    """Return the ``paths`` whose values describe neither of the sizes of Caltech's garage."""
    sizes = [build_config("smart_grid", {}, size) for size in (None, "full")]
    return [path for path in paths if all(config.value_at(path) != size.value_at(path) for size in sizes)]


def _fit_plans(config: Config, fixed: Collection[str], *, trains: bool) -> Config:
    """Replace the risk that Caltech's drivers leave early with this site's, without using held-out days."""
    table = read_whole_stays(config.environment if trains else config.environment.held_out())
    stay, choices = f"{SECTION}.plan.stay", f"{SECTION}.plan.choices"
    if not np.isfinite(table.announced).any() or _changed_settings(config, [stay, choices]):
        return config
    exponent = math.log1p(-table.departure_hazard()) / math.log(config.value_at(stay))
    fitted = {
        stay: config.value_at(stay) ** exponent,
        choices: [choice**exponent for choice in config.value_at(choices)],
    }
    return _with_values(config, fitted, fixed)


def _peak_power(table: SessionTable) -> tuple[float, float]:
    """Return the peak power of the site and of a station, if every car charges evenly over its stay."""
    rate = table.amount[:, 0] / (table.last - table.first)  # (J,)
    return float(table.sum_by_slot(rate, int(table.last.max())).max()), float(rate.max())


def _hold_out_last_days(config: Config) -> Config:
    """End the training days just before the test days, unless both dates are set."""
    end, start = (config.value_at(path) for path in (f"{SECTION}.end", f"{_TEST}.start"))
    if end is None and start is None:
        days = read_whole_stays(config.environment).midnights
        if len(days) < 2:
            return config
        start = str(days[-math.ceil(_HELD_OUT_SHARE * len(days))].date())
    one_day = np.timedelta64(1, "D")
    dates = {
        f"{SECTION}.end": end or str(np.datetime64(start) - one_day),
        f"{_TEST}.start": start or str(np.datetime64(end) + one_day),
    }
    return _with_values(config, dates)
