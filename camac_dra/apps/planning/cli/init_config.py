"""The file generation behind the ``init`` command.

It turns tables of demand and prices into a configuration file and the trace files, which hold the time series
that the environment replays. Training settings follow from deadlines and prices, so they need no editing.

Axes: N agents, R resources with a price.
"""

import math
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np

from camac_dra.apps.planning.cli.prices import (
    check_price_options,
    publication_schedule,
    read_price_table,
    reading_options,
)
from camac_dra.apps.planning.configuration import CORRECTIONS, Costs, Derived, NewFiles, Schedule
from camac_dra.apps.planning.demand.prices import Prices, align_prices
from camac_dra.apps.planning.demand.reading import read_demand
from camac_dra.apps.planning.demand.series import Demand
from camac_dra.apps.planning.demand.time_zones import demand_zone, in_zone, with_offsets
from camac_dra.apps.planning.inputs import (
    EXAMPLE_ZONES,
    Source,
    WorkloadOptions,
    column_selection,
    deadlines_in_seconds,
    describe_alternatives,
    environment_settings,
    parse_workload_options,
    resolve_example,
    restrict_to_quotas,
)
from camac_dra.apps.planning.price_summary import describe_prices
from camac_dra.config.command_line import module_command
from camac_dra.config.schema.model import FORECAST_LEARNING_RATE
from camac_dra.tables.inference.steps import format_step
from camac_dra.tables.prices.series import spread_of
from camac_dra.tables.prices.tariffs import WEEK
from camac_dra.tables.prices.time_zones import iana_name
from camac_dra.utils.errors import ConfigurationError

_MAX_EPISODE = 700  # steps, unless the deadlines need longer episodes
_MIN_DEADLINES = 4  # minimum episode length over the longest deadline, so truncation affects little work
_TRAINING_STEPS = 13_000
_MIN_EPISODES = 40
_LOSS_COST = 9  # in spreads of the price, so lateness costs far more than waiting usually saves
_MIN_LATE_COST_RATIO = 2.0  # minimum cost of late work, as a multiple of the highest price


def init(options: Mapping[str, Any], ask: Callable[[str], str] | None = None) -> list[str]:
    """Write a configuration file and its trace files, and return the lines to print.

    Either all of the files are written, or none of them.

    Args:
        options: the command-line options, by name.
        ask: a function that asks the user which column to use when several columns could match, and returns
            the answer. If None, a choice that changes the demand is refused.

    Raises:
        TraceError: a table cannot be read, or the tables are inconsistent.
        ConfigurationError: the options conflict, or an output file already exists.
    """
    requested = Source.of(options)
    source = resolve_example(requested)
    check_price_options(options, source)
    new_files = NewFiles.of(Path(requested.file), options["output"], priced=options["price"] is not None)
    path = Path(source.file)
    choose = ask and partial(_choose, ask)
    demand = read_demand(path, column_selection(source), deadlines=deadlines_in_seconds(source), ask=choose)
    demand = restrict_to_quotas(demand, source)
    zone = options["timezone"]
    if zone is None and source is not requested:
        zone = EXAMPLE_ZONES[requested.file]
        demand.notes.append(
            f"The example's times are assumed to be in {zone}. Pass --timezone ZONE to change this."
        )
    if zone is not None:
        demand = in_zone(demand, zone)
    known = parse_workload_options(demand, source)
    settings = environment_settings(demand, source, known)
    demand.notes += known.notes
    if options["price"] is None:
        derived = _derive(demand, source, known, zone)
    else:
        demand, derived = _add_prices(demand, source, known, options, zone)
    new_files.write(demand, path, settings, derived)
    lines = [*demand.notes, *describe_alternatives(demand), CORRECTIONS]
    if "resource_limits" not in settings:
        lines.append(
            f"Capacities in {new_files.path} are guesses. Enter the real ones, then train and compare:"
        )
    else:
        periods = [f" per {format_step(demand.step_seconds)}" * unit.adds_up for unit in demand.units]
        totals = zip(settings["resource_limits"].items(), periods, strict=True)
        limits = ", ".join(f"{units:g} {name}{period}" for (name, units), period in totals)
        lines.append(
            f"Wrote {new_files.path}. The quotas add up to a capacity of {limits}. Train and compare:"
        )
    lines.append(module_command("camac_dra.run", "--config", new_files.path))
    if source.patience is not None:
        lines.append(
            "Then deploy the agents and let them keep learning (replace runs/NAME with the folder that "
            "training prints):"
        )
        lines.append(module_command("camac_dra.run", "deploy", "--checkpoint", "runs/NAME", "--learn"))
    return lines


def _choose(ask: Callable[[str], str], role: str, best: str, other: str) -> str:
    """Prompt for one of two values of an option. Any answer but "2" selects the first."""
    try:
        answer = ask(f"Which value is right for --{role}? 1: {best!r}, 2: {other!r} [1] ")
    except EOFError:  # Ctrl-D
        answer = ""
    return other if answer.strip() == "2" else best


def _derive(demand: Demand, source: Source, known: WorkloadOptions, zone: str | None) -> Derived:
    """Derive the training schedule and the time zone of a problem without prices."""
    if source.patience is None:
        return Derived(timezone=zone)
    schedule = derive_schedule(demand, int(known.patience.max()))
    return Derived(schedule, timezone=iana_name(demand_zone(demand, zone)))  # the trace has no offsets


def _add_prices(
    demand: Demand, source: Source, known: WorkloadOptions, options: Mapping[str, Any], zone: str | None
) -> tuple[Demand, Derived]:
    """Read the prices, and return the demand to write, with notes about them, and the derived settings.

    Raises:
        TraceError: a price table cannot be read, or does not match the demand.
        ConfigurationError: an option does not suit the demand.
    """
    patience = int(known.patience.max())
    _check_patience(patience, demand, source)
    table, demand, zone = read_price_table(demand, options, zone)
    if zone is not None:
        demand = in_zone(demand, zone)

    prices = align_prices(table, demand, zone)
    priced = slice(prices.first_step, None)
    demand = replace(
        demand, times=demand.times[priced], amounts=demand.amounts[priced], gaps=demand.gaps[priced]
    )
    published = publication_schedule(options["price_published"], prices, demand)
    demand.notes += describe_prices(table, prices, demand, zone, published)
    settings = {
        "price_published": published,
        "price_forecast": True if table.forecasts else None,
        "price_unit": table.unit,
        "price_table": reading_options(options) or None,
    }
    schedule = derive_schedule(demand, patience, priced=True)
    costs = derive_costs(demand, prices, known.worth)
    return with_offsets(demand, zone), Derived(schedule, prices, costs, zone, settings)


def _check_patience(patience: int, demand: Demand, source: Source) -> None:
    """Raise `ConfigurationError` unless some work can wait; ``patience`` is the longest, in steps."""
    if patience <= 1:
        seconds = demand.step_seconds
        step = "" if seconds is None else f" (the table has one step every {format_step(seconds)})"
        raise ConfigurationError(
            f"--patience: {source.patience!r} is too short to postpone work until prices are lower. No work "
            f"may wait longer than one step{step}. Set --patience to at least two steps, or use a table "
            "with shorter steps"
        )


def derive_schedule(demand: Demand, patience: int, *, priced: bool = False) -> Schedule:
    """Return the training schedule for a demand table; ``patience`` is the longest deadline, in steps."""
    training = demand.first_held_out
    length = demand.episode_length
    if demand.step_seconds is not None and training * demand.step_seconds >= 2 * WEEK:
        length = round(WEEK / demand.step_seconds)
    length = min(max(min(length, _MAX_EPISODE), _MIN_DEADLINES * patience), training)
    if priced:
        return Schedule(
            length,
            num_episodes=10,
            hidden_sizes=None,
            learning_rate=FORECAST_LEARNING_RATE,
            bidding="forecast",
            evaluation_interval=1,
        )
    return Schedule(length, max(_MIN_EPISODES, round(_TRAINING_STEPS / length)), [32], 0.003)


def derive_costs(demand: Demand, prices: Prices, worth: np.ndarray) -> Costs:
    """Return the cost of late work and the agents' weights (N,), which are the values of a unit of work.

    The smallest weight is the spread of the price in the training period, or 1 if the price is constant.
    Late work costs at least twice that period's highest price, so the reward never favours dropping work.
    """
    training = prices.values[: demand.first_held_out]  # (steps, R)
    spread = float(f"{max(map(spread_of, training.T)):.4g}") or 1.0
    weights = [float(f"{weight:.6g}") for weight in spread * worth / worth.min()]
    needed = math.ceil(_MIN_LATE_COST_RATIO * training.max() / spread - 1.0)  # late work also loses its value
    return Costs(weights, max(_LOSS_COST, needed), spread)
