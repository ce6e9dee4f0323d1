"""The part of the ``init`` command that turns prices into a trace and settings."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from camac_dra.apps.planning.cli.prices import publication_schedule, read_price_table, reading_options
from camac_dra.apps.planning.configuration import Derived
from camac_dra.apps.planning.derived_settings import derive_costs, derive_schedule
from camac_dra.apps.planning.inputs import Source, WorkloadOptions
from camac_dra.apps.planning.price_summary import describe_prices
from camac_dra.tables import Demand
from camac_dra.tables.inference.steps import format_step
from camac_dra.tables.prices.alignment import align_prices
from camac_dra.tables.prices.time_zones import in_zone, with_offsets
from camac_dra.utils.errors import ConfigurationError


def add_prices(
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
