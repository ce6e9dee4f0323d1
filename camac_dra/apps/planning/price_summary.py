"""Describe how a price table was read, so that the user can spot a wrong unit, zone or hour."""

import re
from datetime import UTC
from pathlib import Path
from zoneinfo import ZoneInfo

import numpy as np
import pandas as pd

from camac_dra.apps.planning.demand.prices import Prices
from camac_dra.apps.planning.demand.series import Demand
from camac_dra.apps.planning.demand.time_zones import local_times
from camac_dra.config.schema.traces import ALWAYS
from camac_dra.tables.cells.headings import words
from camac_dra.tables.cells.timestamps import DAY, HOUR
from camac_dra.tables.prices.series import PriceTable
from camac_dra.tables.prices.time_zones import wall_clock

_NOT_DAY_AHEAD = re.compile(r"\b(carbon|co2?|emissions?|intensity|moer|rt|real ?time|imbalance|rrp)\b")
_MARKET_PERIODS = (900.0, 1800.0, HOUR)  # seconds


def describe_prices(
    table: PriceTable, prices: Prices, demand: Demand, zone: str | None, published: str | None
) -> list[str]:
    """Return labelled lines about the prices. ``zone`` and ``published`` are the trace's settings."""
    sections = {
        "price": [*prices.summaries, *prices.notes],
        "unit": [table.unit or "not stated. To name it in reports, put it in the heading: 'price (EUR/MWh)'"],
        "zone": _describe_zone(table, zone) if demand.dated else [],
        "hours": _describe_hours(prices, demand, zone),
        "known": _describe_publication(table, zone, published),
    }
    return [
        f"{'' if number else label:10}{line}"
        for label, lines in sections.items()
        for number, line in enumerate(lines)
    ]


def _describe_zone(table: PriceTable, zone: str | None) -> list[str]:
    if table.zone_source is None:
        own = "the demand's" if zone is None else table.zone
        return [f"not stated, so {own} is assumed. If that is wrong, add --price_timezone ZONE."]
    converted = f"; times are converted to {zone}" if _clocks_differ(table, zone) else ""
    return [f"{table.zone}, from {table.zone_source}{converted}"]


def _clocks_differ(table: PriceTable, zone: str | None) -> bool:
    if zone is None or not table.dated:
        return False
    times = table.series[0].starts
    return bool((wall_clock(times, table.zone) != wall_clock(times, ZoneInfo(zone))).any())


def _describe_hours(prices: Prices, demand: Demand, zone: str | None) -> list[str]:
    """Name the hours of the day with the lowest and the highest mean price."""
    if not demand.dated:
        return []
    hours = (local_times(demand, zone) % DAY // HOUR).astype(int)
    means = pd.Series(prices.values.mean(axis=1)).groupby(hours).mean()
    if means.min() == means.max():
        return []
    return [
        f"cheapest at {means.idxmin():02}:00 ({means.min():.4g} on average), dearest at "
        f"{means.idxmax():02}:00 ({means.max():.4g}), in {zone or 'the local time of the demand'}"
    ]


def _describe_publication(table: PriceTable, zone: str | None, published: str | None) -> list[str]:
    subject = f"forecasts in {table.forecasts[0].name!r}" if table.forecasts else "prices"
    if published == ALWAYS:
        return [f"all {subject}, in advance"]
    if published is None:
        lines = ["no price before its step"]
        if _may_be_day_ahead(table):
            lines.append(
                "If these are day-ahead prices, the agents can plan with them: add --price_published 13:00, "
                "with the time at which tomorrow's prices appear."
            )
        return lines
    lines = [
        f"each day's {subject}, from {published} on the day before, in "
        f"{zone or 'the local time of the demand'}. --price_published HH:MM changes the time."
    ]
    if table.zone is not UTC and _clocks_differ(table, zone):
        lines.append(
            f"Days also begin at midnight in {zone}. If the market's days follow {table.zone}, the hours "
            "between the two midnights are revealed a day early or late."
        )
    elif zone == "UTC":
        lines.append(
            "Days also begin at midnight in UTC. If the market's days do not, some hours are revealed a day "
            "early or late: add --timezone ZONE, with the market's zone."
        )
    return lines


def _may_be_day_ahead(table: PriceTable) -> bool:
    """Return whether prices have a market's period, and are not named as carbon or real-time prices."""
    series = table.series[0]
    names = " ".join(words(f"{series.name} {table.unit} {Path(table.name).name}"))
    periodic = table.dated and np.median(series.ends - series.starts) in _MARKET_PERIODS
    return periodic and not _NOT_DAY_AHEAD.search(names)
