"""The part of the ``plan`` command that matches prices to a job log, and estimates the saving."""

import re
from collections.abc import Collection, Mapping
from dataclasses import replace
from datetime import tzinfo
from typing import Any
from zoneinfo import ZoneInfo

import numpy as np
import pandas as pd

from camac_dra.apps.holding.estimate import estimate_savings
from camac_dra.apps.holding.plan import HoldingPlan
from camac_dra.apps.holding.policy import WAIT_COST, check_wait_cost
from camac_dra.apps.holding.prices import HISTORY, HourlyPrices
from camac_dra.apps.planning.cli.prices import (
    check_price_options,
    publication_schedule,
    read_price_table,
    reading_options,
)
from camac_dra.apps.planning.demand.prices import align_prices
from camac_dra.apps.planning.demand.series import Demand
from camac_dra.apps.planning.demand.time_zones import demand_zone
from camac_dra.apps.planning.inputs import resolve_example
from camac_dra.apps.planning.phrases import as_arguments
from camac_dra.apps.planning.price_summary import describe_prices
from camac_dra.apps.planning.progress import Screen
from camac_dra.apps.planning.report import CapacityPlan, parse_options, read_table
from camac_dra.cli.output import format_command
from camac_dra.environment.dynamics.publication import Publication
from camac_dra.tables.cells.texts import abridge
from camac_dra.tables.cells.timestamps import DAY, HOUR
from camac_dra.tables.prices.alignment import MAX_MISSING
from camac_dra.tables.prices.series import PriceTable, spread_of
from camac_dra.tables.prices.time_zones import dates_of, unix_times, wall_clock
from camac_dra.utils import shell
from camac_dra.utils.errors import ConfigurationError, TraceError

_SPIKE_SPREADS = 100.0  # from the median
_UNIT_NAMES = {"gpu": "gpu", "cpu": "cpu|core|proc|slot"}  # patterns by the value of --unit, best first
_NO_JOBS = (
    "--price needs a job log, with a row for each job that gives its submission time, its size, and its end "
    "or runtime. For work that can pause, pass the same table and prices to the 'init' command"
)
_NO_DATES = (
    "--price needs the date of each submission, but the log's times are plain numbers. Export dates or Unix "
    "times, or select their column with --time COLUMN"
)


def plan_holding(options: Mapping[str, Any], screen: Screen) -> HoldingPlan:
    """Compute the capacity plan and the saving from holding. All input is checked before any simulation.

    Raises:
        TraceError: a table cannot be read, the demand is not a dated job log, or the prices do not cover it.
        ConfigurationError: an option is invalid.
    """
    source, question = parse_options(options)
    check_price_options(options, resolve_example(source))
    wait_cost = WAIT_COST if options["wait_cost"] is None else options["wait_cost"]
    check_wait_cost(wait_cost)
    if (capacity := options["capacity"]) is not None and not 0.0 < capacity < np.inf:
        raise ConfigurationError(f"--capacity: must be a positive number, got {capacity:g}")
    demand = read_table(source, screen)
    if (log := demand.jobs) is None:
        raise TraceError(f"{source.file}: {_NO_JOBS}")
    if not demand.dated:
        raise TraceError(f"{source.file}: {_NO_DATES}")

    table, demand, zone = read_price_table(demand, options, options["timezone"])
    clock = demand_zone(demand, None) or _local_zone(table, zone)
    submit, _ = unix_times(log.submit, clock)
    priced = _without_early_jobs(submit, table, demand.notes)
    prices = _hourly_prices(table, demand, priced, zone, options["price_published"])
    if capacity is not None and len(prices) > 1:
        raise ConfigurationError(
            f"--capacity: needs a single resource, but the log has {abridge(prices)}. Choose one, as in "
            f"--amount {shell.quote(next(iter(prices)))}, or pass --quotas instead"
        )
    unit = _deploy_unit(prices, demand.notes)
    plan = CapacityPlan.of_demand(demand, source, question, screen)
    estimates = estimate_savings(plan, prices, clock, wait_cost, capacity, screen)
    command = _deploy_command(options, zone if table.zone_source is None else None, unit)
    return HoldingPlan(**vars(plan), estimates=estimates, deploy_command=command)


def _local_zone(table: PriceTable, zone: str | None) -> tzinfo | None:
    return table.zone if zone is None else ZoneInfo(zone)


def _without_early_jobs(submit: np.ndarray, table: PriceTable, notes: list[str]) -> np.ndarray:
    """Drop a few submissions before the first price: an export includes the jobs that were under way."""
    is_early = submit < table.series[0].starts[0]
    if not (table.dated and 0.0 < is_early.mean() <= MAX_MISSING):
        return submit
    notes.append(f"Jobs submitted in hours without a price (up to {is_early.sum():,}) are not held.")
    return submit[~is_early]


def _hourly_prices(
    table: PriceTable, demand: Demand, submit: np.ndarray, zone: str | None, published: str | None
) -> dict[str, HourlyPrices]:
    """Return the prices by resource, and add notes about them to the demand.

    The table must cover the Unix times ``submit``, and at least a day. Up to `HISTORY` hours before and
    after are used too.
    """
    local = _local_zone(table, zone)
    end = max(submit.max(), submit.min() + DAY)
    hours = HOUR * np.arange(submit.min() // HOUR, end // HOUR + 1)
    offset = float(wall_clock(hours[:1], local)[0] - hours[0])
    labels = list(dates_of(hours + offset).strftime("%Y-%m-%dT%H:%M:%S"))
    hourly = replace(demand, times=labels, step_seconds=HOUR, utc_offset=offset)
    aligned = align_prices(table, hourly, zone)
    schedule = publication_schedule(published, aligned, hourly)
    priced = replace(hourly, times=labels[aligned.first_step :])
    demand.notes += describe_prices(table, aligned, priced, zone, schedule)

    deviations = np.abs(aligned.values - np.median(aligned.values, axis=0)).max(axis=1)
    if deviations.max() > _SPIKE_SPREADS * spread_of(aligned.values.ravel()):
        spike = priced.times[deviations.argmax()]
        demand.notes.append(f"Check the extreme price at {spike}: one such hour can decide the saving.")

    start = float(hours[0] - HISTORY * HOUR)
    prices = dict[str, HourlyPrices]()
    for series in table.series:
        values, forecasts = aligned.with_margin(series.resources[0], HISTORY)
        publication = None
        if schedule is not None:
            times = pd.date_range(pd.Timestamp(start, unit="s", tz=local), periods=len(values), freq="h")
            publication = Publication((values if forecasts is None else forecasts)[:, None], times, schedule)
        prices |= dict.fromkeys(series.resources, HourlyPrices(start, values, publication))
    return prices


def _deploy_unit(resources: Collection[str], notes: list[str]) -> str | None:
    """Return the ``--unit`` with which ``deploy`` weighs jobs as the plan does, and note any difference."""
    for unit, pattern in _UNIT_NAMES.items():
        if names := [name for name in resources if re.search(pattern, name, re.IGNORECASE)]:
            if len(names) > 1:
                notes.append(
                    f"deploy counts all {unit.upper()}s as one pool, so its saving may differ from those "
                    f"for the separate pools {abridge(names)}."
                )
            elif len(resources) > 1:
                notes.append(f"deploy weighs jobs by one unit, so expect the saving for {abridge(names)}.")
            return unit
    notes.append(
        f"deploy weighs jobs by CPUs or GPUs. Pass it the --unit that is closest to {abridge(resources)}."
    )
    return None


def _deploy_command(options: Mapping[str, Any], assumed_zone: str | None, unit: str | None) -> str:
    """Return the command that holds jobs, and reads the last price file as this plan did."""
    reading = {f"price_{name}": value for name, value in reading_options(options).items()}
    wait_cost = None if options["wait_cost"] is None else f"{options['wait_cost']:g}"
    arguments = as_arguments(plant="slurm:", price=options["price"][-1], **reading)
    arguments += as_arguments(price_timezone=assumed_zone, wait_cost=wait_cost, unit=unit)
    return format_command("deploy", *arguments)
