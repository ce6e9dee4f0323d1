"""The handling of ``--price`` and its options that ``init`` and ``plan`` share."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import replace
from datetime import UTC
from functools import reduce
from typing import Any
from zoneinfo import ZoneInfo

from pydantic import TypeAdapter, ValidationError

from camac_dra.apps.planning.demand.prices import Prices
from camac_dra.apps.planning.demand.reading import guess_demand
from camac_dra.apps.planning.demand.series import Demand
from camac_dra.apps.planning.demand.time_zones import demand_zone
from camac_dra.apps.planning.inputs import (
    EXAMPLE_ZONES,
    Source,
    column_selection,
    resolve_example,
    restrict_to_quotas,
)
from camac_dra.config.schema.traces import ALWAYS, DAY_AHEAD, PriceTableConfig, PublicationSchedule
from camac_dra.tables.cells.zones import zones_in
from camac_dra.tables.prices.options import PriceOptions
from camac_dra.tables.prices.reading import read_prices
from camac_dra.tables.prices.series import PriceTable, join_tables
from camac_dra.tables.prices.time_zones import iana_name, named_zone, price_zone
from camac_dra.utils.errors import ConfigurationError, TraceError, refuse_doubts

_READING = tuple(PriceTableConfig.model_fields)  # each has the option --price_NAME
_OPTIONS = tuple(f"price_{name}" for name in (*_READING, "published"))
_NO_PATIENCE = (
    "--price: needs --patience, because only work that can wait can move to a cheaper time. Set how long "
    "work can wait, as in --patience 4h. You can also set a time for each team or kind of work, as in "
    "--kind jobs --patience large=12h,small=1h"
)


def check_price_options(options: Mapping[str, Any], source: Source) -> None:
    """Raise `ConfigurationError` if the price options are invalid, before any table is read."""
    if options["timezone"] is not None:
        named_zone(options["timezone"])
    for name in _OPTIONS:
        if options[name] is not None and options["price"] is None:
            raise ConfigurationError(f"--{name}: describes the price table, so it requires --price FILE")
    if options["price"] is not None and source.patience is None:
        raise ConfigurationError(_NO_PATIENCE)
    if options["price_timezone"] is not None:
        price_zone(options["price_timezone"])
    if (published := options["price_published"]) is not None:
        try:
            TypeAdapter(PublicationSchedule).validate_python(published)
        except ValidationError:
            raise ConfigurationError(
                f"--price_published: must be a time of day such as 13:00, or {ALWAYS}, got {published!r}"
            ) from None


def reading_options(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the given options on how to read the price table, by their names in `PriceOptions`."""
    return {name: value for name in _READING if (value := options[f"price_{name}"]) is not None}


def read_price_table(
    demand: Demand, options: Mapping[str, Any], zone: str | None
) -> tuple[PriceTable, Demand, str | None]:
    """Return the joined price files, the demand with any UTC offset from its heading, and the local zone."""
    demand, zone = _apply_heading_zone(demand, zone)
    reading = reading_options(options)
    own = demand_zone(demand, zone)
    reading["needs_region"] = demand.dated and own is None
    files = [PriceOptions(file, decimal=options["decimal"], **reading) for file in options["price"]]
    table = reduce(join_tables, (read_prices(file, demand.resources, own or UTC) for file in files))
    # A region that the prices name comes before the demand's offset, since it has the market's days.
    is_region = table.zone_source is not None and isinstance(table.zone, ZoneInfo)
    return table, demand, zone or iana_name(table.zone if is_region else own)


@contextmanager
def with_price_doubts(options: Mapping[str, Any]) -> Iterator[None]:
    """Add the doubts of each price file to a `TraceError`, if the demand has a likely reading."""
    try:
        yield
    except TraceError as error:
        doubts = str(error).splitlines()
        source = resolve_example(Source.of(options))
        zone = options["timezone"] or EXAMPLE_ZONES.get(options["file"])
        for file in options["price"] or ():
            with suppress(TraceError):
                demand = restrict_to_quotas(guess_demand(source.file, column_selection(source)), source)
                try:
                    read_price_table(demand, {**options, "price": [file]}, zone)
                except TraceError as later:
                    doubts += str(later).splitlines()
        refuse_doubts(doubts)


def _apply_heading_zone(demand: Demand, zone: str | None) -> tuple[Demand, str | None]:
    """Use the zone in the demand's time heading: an offset like one in the cells, a region as a default."""
    named = zones_in(" ".join(demand.time_columns))
    if not named or not demand.dated or demand.utc_offset is not None:
        return demand, zone
    offset = named[0].utcoffset(None)
    if offset is not None and len(named) == 1:
        demand = replace(demand, utc_offset=offset.total_seconds())
    elif zone is None:
        zone = iana_name(named[0])
    else:
        return demand, zone
    demand.notes.append(f"The times of the demand are read in {named[0]}, as their heading says.")
    return demand, zone


def publication_schedule(requested: str | None, prices: Prices, demand: Demand) -> str | None:
    """Return the setting ``price_published``."""
    published = requested
    if published is None and prices.forecasts is not None:
        published = DAY_AHEAD
    elif published is None and prices.repeats:
        published = ALWAYS
    if published not in (None, ALWAYS) and not demand.dated:
        raise ConfigurationError(
            f"--price_published: {published} is a time of day, but the demand table has no dates. Add "
            f"dates, or pass --price_published {ALWAYS}"
        )
    return published
