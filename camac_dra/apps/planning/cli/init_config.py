"""The file generation behind the ``init`` command.

It turns tables of demand and prices into a configuration file and the trace files that the configuration
refers to. A trace file holds a time series that the environment replays.
"""

from collections.abc import Callable, Mapping
from dataclasses import fields
from pathlib import Path
from typing import Any

from camac_dra.apps.planning.cli.init_prices import add_prices
from camac_dra.apps.planning.cli.prices import check_price_options, price_arguments
from camac_dra.apps.planning.configuration import (
    CORRECTIONS,
    Derived,
    NewFiles,
    describe_ambiguities,
    read_interactively,
)
from camac_dra.apps.planning.derived_settings import derive_schedule
from camac_dra.apps.planning.inputs import (
    EXAMPLE_ZONES,
    Source,
    WorkloadOptions,
    column_selection,
    deadlines_in_seconds,
    environment_settings,
    parse_workload_options,
    resolve_example,
    restrict_to_quotas,
)
from camac_dra.tables import Columns, Demand, read_demand
from camac_dra.tables.inference.steps import format_step
from camac_dra.tables.prices.time_zones import demand_zone, iana_name, in_zone
from camac_dra.utils.command_line import module_command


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
    check_price_options(options, source)
    new_files = NewFiles.of(Path(requested.file), options["output"], priced=options["price"] is not None)
    path = Path(source.file)
    if ask is None:
        demand = read_demand(path, column_selection(source), deadlines=deadlines_in_seconds(source))
    else:
        demand = read_interactively(path, column_selection(source), ask, deadlines_in_seconds(source))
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
        demand, derived = add_prices(demand, source, known, options, zone)
    new_files.write(demand, path, settings, derived)
    arguments = [*source.to_arguments(), *price_arguments(options)]
    if options["timezone"] is not None:
        arguments += ["--timezone", options["timezone"]]
    lines = [*demand.notes, *describe_ambiguities(demand, path, source.columns, arguments), CORRECTIONS]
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


def _derive(demand: Demand, source: Source, known: WorkloadOptions, zone: str | None) -> Derived:
    """Derive the training schedule and the time zone of a problem without prices."""
    if source.patience is None:
        return Derived(timezone=zone)
    schedule = derive_schedule(demand, int(known.patience.max()))
    return Derived(schedule, timezone=iana_name(demand_zone(demand, zone)))  # the trace has no offsets
