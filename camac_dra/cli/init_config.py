"""The file generation behind the ``init`` command.

It turns tables of demand and prices into a configuration file and the trace files that the configuration
refers to. A trace file holds a time series that the environment replays.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import fields
from pathlib import Path
from typing import Any

from camac_dra.planning.derived_settings import derive_costs, derive_schedule
from camac_dra.planning.inputs import (
    EXAMPLE_ZONES,
    Source,
    WorkloadOptions,
    column_selection,
    deadlines_in_seconds,
    environment_settings,
    parse_workload_options,
    resolve_example,
)
from camac_dra.tables import Columns, Demand, read_demand
from camac_dra.tables.configuration import (
    CORRECTIONS,
    Derived,
    NewFiles,
    describe_ambiguities,
    read_interactively,
)
from camac_dra.tables.inference.steps import format_step
from camac_dra.tables.prices.alignment import align_prices
from camac_dra.tables.prices.reading import PriceOptions, read_prices
from camac_dra.tables.prices.time_zones import check_zone, fixed_zone, in_zone
from camac_dra.utils.command_line import module_command
from camac_dra.utils.errors import ConfigurationError

_PRICE_OPTIONS = ("price", "price_column", "price_time")
_NO_PATIENCE = (
    "--price: needs --patience, because only work that can wait can move to a cheaper time. Set how long "
    "work can wait, as in --patience 4h. You can also set a time for each team or kind of work, as in "
    "--kind jobs --patience large=12h,small=1h"
)


def init(options: Mapping[str, Any], ask: Callable[[str], str] | None = None) -> list[str]:
    """Write a configuration file and its trace files, and return the lines to print.

    Either all of the files are written, or none of them.

    Args:
        options: the command-line options, by name.
        ask: a function that asks the user which column to use when several columns could match, and returns
            the answer. If None, the first candidate column is used.

    Raises:
        TraceError: a table cannot be read, or the tables are inconsistent.
        ConfigurationError: the options conflict, or an output file already exists.
    """
    columns = Columns(**{field.name: options.get(field.name) for field in fields(Columns)})
    requested = Source(options["file"], columns, options["quotas"], options["patience"], options["worth"])
    source = resolve_example(requested)
    _check_options(options, source)
    new_files = NewFiles.of(Path(requested.file), options["output"], priced=options["price"] is not None)
    path = Path(source.file)
    if ask is None:
        demand = read_demand(path, column_selection(source), deadlines=deadlines_in_seconds(source))
    else:
        demand = read_interactively(path, column_selection(source), ask, deadlines_in_seconds(source))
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
    derived = _derive(demand, source, known, options, zone)
    new_files.write(demand, path, settings, derived)
    arguments = source.to_arguments()
    for name in (*_PRICE_OPTIONS, "timezone"):
        arguments += [] if options[name] is None else [f"--{name}", options[name]]
    lines = [*demand.notes, *known.notes]
    lines += [*describe_ambiguities(demand, path, source.columns, arguments), CORRECTIONS]
    if derived.prices is not None:
        lines += derived.prices.notes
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


def _check_options(options: Mapping[str, Any], source: Source) -> None:
    """Reject conflicting options before any table is read."""
    if options["timezone"] is not None:
        check_zone(options["timezone"])
    for name in _PRICE_OPTIONS[1:]:
        if options[name] is not None and options["price"] is None:
            raise ConfigurationError(
                f"--{name}: selects a column of the price table, so it requires --price FILE"
            )
    if options["price"] is not None and source.patience is None:
        raise ConfigurationError(_NO_PATIENCE)


def _derive(
    demand: Demand, source: Source, known: WorkloadOptions, options: Mapping[str, Any], zone: str | None
) -> Derived:
    """Derive the training schedule and the time zone from the demand table and the command-line options.

    If ``--price`` is given, also align the prices with the time steps of the demand table.
    """
    if source.patience is None:
        return Derived(timezone=zone)
    patience = int(known.patience.max())
    schedule = derive_schedule(demand, patience)
    trace_zone = zone or fixed_zone(demand.utc_offset)  # the trace itself has no offsets
    if options["price"] is None:
        return Derived(schedule, timezone=trace_zone)
    if patience <= 1:
        step = (
            ""
            if demand.step_seconds is None
            else (f" (the table has one step every {format_step(demand.step_seconds)})")
        )
        raise ConfigurationError(
            f"--patience: {source.patience!r} is too short to postpone work until prices are lower. No work "
            f"may wait longer than one step{step}. Set --patience to at least two steps, or use a table "
            "with shorter steps"
        )
    reading = PriceOptions(
        options["price"], options["price_column"], options["price_time"], options["decimal"]
    )
    prices = align_prices(read_prices(reading, demand.resources), demand, zone)
    return Derived(schedule, prices, derive_costs(demand, prices, known.worth), trace_zone)
