"""The ``init`` command: from tables of demand and prices to a configuration and its traces."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import fields
from pathlib import Path
from typing import Any

from camac_dra.planning.derived_settings import costs_for, schedule_for
from camac_dra.planning.inputs import (
    EXAMPLE_ZONES,
    Known,
    Source,
    columns_of,
    deadlines_of,
    example_or_file,
    known_of,
    settings_of,
)
from camac_dra.tables import Columns, Demand, read_demand
from camac_dra.tables.configuration import CORRECTIONS, Derived, NewFiles, close_calls, read_and_ask
from camac_dra.tables.inference.steps import spoken
from camac_dra.tables.prices.alignment import align_prices
from camac_dra.tables.prices.reading import PriceOptions, read_prices
from camac_dra.tables.prices.time_zones import check_zone, fixed_zone, in_zone
from camac_dra.utils.command_line import module_command
from camac_dra.utils.errors import ConfigurationError

_PRICE_OPTIONS = ("price", "price_column", "price_time")
_NO_PATIENCE = (
    "--price: needs --patience, because only work that may wait can move to a cheaper time. Say how long it "
    "may wait, as in --patience 4h, or by team or kind: --kind jobs --patience large=12h,small=1h"
)


def init(options: Mapping[str, Any], ask: Callable[[str], str] | None = None) -> list[str]:
    """Write a configuration and its traces, all or none, and return the lines to print.

    Args:
        options: those of the command line, by name.
        ask: shows a question about a close call and returns the answer; None: the first choice is taken.

    Raises:
        TraceError: a table cannot be read, or the tables do not fit each other.
        ConfigurationError: the options make no sense together, or an output file exists.
    """
    columns = Columns(**{one.name: options.get(one.name) for one in fields(Columns)})
    given = Source(options["file"], columns, options["quotas"], options["patience"], options["worth"])
    source = example_or_file(given)
    _check_options(options, source)
    new = NewFiles.of(Path(given.file), options["output"], priced=options["price"] is not None)
    path = Path(source.file)
    if ask is None:
        demand = read_demand(path, columns_of(source), deadlines=deadlines_of(source))
    else:
        demand = read_and_ask(path, columns_of(source), ask, deadlines_of(source))
    zone = options["timezone"]
    if zone is None and source is not given:
        zone = EXAMPLE_ZONES[given.file]
        demand.notes.append(f"The example's times are assumed to be in {zone}; --timezone ZONE changes that.")
    if zone is not None:
        demand = in_zone(demand, zone)
    known = known_of(demand, source)
    settings = settings_of(demand, source, known)
    derived = _derive(demand, source, known, options, zone)
    new.write(demand, path, settings, derived)
    words = source.said()
    for name in (*_PRICE_OPTIONS, "timezone"):
        words += [] if options[name] is None else [f"--{name}", options[name]]
    lines = [*demand.notes, *known.notes]
    lines += [*close_calls(demand, path, source.columns, words), CORRECTIONS]
    if derived.prices is not None:
        lines += derived.prices.notes
    if "resource_limits" not in settings:
        lines.append(
            f"Capacities in {new.path} are guessed: put what there really is. Then train and compare:"
        )
    else:
        periods = [f" per {spoken(demand.step_seconds)}" * unit.adds_up for unit in demand.units]
        totals = zip(settings["resource_limits"].items(), periods, strict=True)
        limits = ", ".join(f"{units:g} {name}{period}" for (name, units), period in totals)
        lines.append(f"Wrote {new.path}. The quotas add up to a capacity of {limits}. Train and compare:")
    lines.append(module_command("camac_dra.run", "--config", new.path))
    if source.patience is not None:
        lines.append(
            "Then let the agents work and keep learning; runs/NAME is the folder that training prints:"
        )
        lines.append(module_command("camac_dra.run", "deploy", "--checkpoint", "runs/NAME", "--learn"))
    return lines


def _check_options(options: Mapping[str, Any], source: Source) -> None:
    """Refuse options that do not go together, before any table is read."""
    if options["timezone"] is not None:
        check_zone(options["timezone"])
    for name in _PRICE_OPTIONS[1:]:
        if options[name] is not None and options["price"] is None:
            raise ConfigurationError(f"--{name}: needs --price FILE, the table that has this column")
    if options["price"] is not None and source.patience is None:
        raise ConfigurationError(_NO_PATIENCE)


def _derive(
    demand: Demand, source: Source, known: Known, options: Mapping[str, Any], zone: str | None
) -> Derived:
    """Return the prices and the settings that follow from the options."""
    if source.patience is None:
        return Derived(timezone=zone)
    patience = int(known.patience.max())
    schedule = schedule_for(demand, patience)
    trace_zone = zone or fixed_zone(demand.utc_offset)  # the trace itself has no offsets
    if options["price"] is None:
        return Derived(schedule, timezone=trace_zone)
    if patience <= 1:
        step = (
            ""
            if demand.step_seconds is None
            else f" (the demand has one every {spoken(demand.step_seconds)})"
        )
        raise ConfigurationError(
            f"--patience: must let some work wait longer than one step{step}, or none can move to a cheaper "
            f"time, got {source.patience!r}: allow two steps or more, or use a table with shorter steps"
        )
    reading = PriceOptions(
        options["price"], options["price_column"], options["price_time"], options["decimal"]
    )
    prices = align_prices(read_prices(reading, demand.resources), demand, zone)
    return Derived(schedule, prices, costs_for(demand, prices, known.worth), trace_zone)
