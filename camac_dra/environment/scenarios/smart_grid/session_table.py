"""Reads the input files of the charging scenario: the recorded sessions and the prices.

A session is one stay at a station, such as a vehicle's visit to a charger. A slot is the time interval that
one environment step covers. The session file gives each session's station, the slots that it occupies and
its demand. The price file gives the price in each slot.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

import numpy as np
import pandas as pd

from camac_dra.tables.strict_csv import Trace
from camac_dra.tables.trace_cache import read_cached
from camac_dra.utils.errors import ConfigurationError, TraceError, did_you_mean, format_some_names
from camac_dra.utils.schema.base import BUILTIN
from camac_dra.utils.schema.traces import SessionsConfig

_FORECAST = re.compile(r"forecast_(0|[1-9]\d*)min")
_EXAMPLE = "forecast_60min"
_RECENT = np.timedelta64(14, "D")
_MIN_SESSIONS = 30  # minimum number of recent sessions for an estimate
_STAY_QUANTILE = 0.3  # the quantile that 7 of 10 sessions reach


@dataclass(frozen=True, slots=True)
class SessionTable:
    """A table of J charging sessions on D days, sorted by day, station and arrival time.

    Each day is one episode, which starts at local midnight and is divided into time slots of equal length.

    A session occupies only the slots that lie entirely between its arrival and its departure. These run from
    ``first`` (inclusive) to ``last`` (exclusive), and are cut off at the end of the episode. A session that
    arrives at an occupied station waits until the previous session leaves.
    """

    episode: np.ndarray  # (J,) index into ``midnights``
    agent: np.ndarray  # (J,) index into ``stations``
    arrival: np.ndarray  # (J,) arrival time in fractional slots
    first: np.ndarray  # (J,)
    last: np.ndarray  # (J,)
    amount: np.ndarray  # (J, R) in unit-slots, such as kW-slots: unit-hours over the hours of a slot
    # (J,) announced departure time in fractional slots; infinite if none was announced
    announced: np.ndarray
    midnights: pd.DatetimeIndex  # (D,)
    stations: list[str]  # one per agent

    def kept(self) -> np.ndarray:
        """Return an estimate for each day (D,) of the ratio of a session's actual stay to its announced stay.

        A day's estimate is the 30th percentile of this ratio over the sessions of the previous two weeks. For
        example, 0.8 means that 70 % of those sessions stayed for at least 80 % of their announced time. If
        those two weeks have too few sessions, the estimate is 1.
        """
        has_estimate = np.isfinite(self.announced) & (self.announced > self.arrival)  # (J,)
        share = (self.last - self.arrival)[has_estimate] / (self.announced - self.arrival)[has_estimate]
        # (D,) in UTC. NumPy compares times far faster than pandas.
        midnights = self.midnights.tz_convert(None).to_numpy()
        day = midnights[self.episode[has_estimate]]
        kept = np.ones(len(midnights))
        for index, midnight in enumerate(midnights):
            recent = share[(day < midnight) & (day >= midnight - _RECENT)]
            if len(recent) >= _MIN_SESSIONS:
                kept[index] = np.quantile(recent, _STAY_QUANTILE)
        return kept


def read_sessions(
    config: SessionsConfig,
    capacities: Mapping[str, float],
    episode_length: int,
    stations: list[str] | None = None,
) -> SessionTable:
    """Read the session file, and return the charging sessions on the days that ``config`` selects.

    Args:
        config: the scenario's settings, including the path of the file.
        capacities: the site's total capacity for each resource. It is used to detect requested amounts
            that are too large to be in the right unit.
        episode_length: the number of time slots in an episode. Longer stays are cut off at its end.
        stations: the names of the stations to read. If None, all stations are read, in sorted order.

    Raises:
        TraceError: the file has one of these problems:

            - a column is missing, or a cell is empty, malformed, negative or not finite;
            - a session leaves before it arrives, or requests more than could ever be served;
            - the timestamps have different UTC offsets, and no time zone is set;
            - a name in ``stations`` appears in the file only with different capitalisation;
            - the selected days and stations have no usable session.
        ConfigurationError: the time zone is unknown.
    """
    _check_timezone(config.timezone)
    amounts = ["amount"] if len(capacities) == 1 else [f"amount_{name}" for name in capacities]
    trace = Trace(config.sessions, ("station_id", "arrival", "departure", *amounts), ["estimated_departure"])
    arrival, departure = (trace.times(name, config.timezone) for name in ("arrival", "departure"))
    trace.refuse(departure < arrival, "departure", "must not be before arrival")
    station = trace.text("station_id")
    stations = stations or list(station.categories)
    _check_spelling(trace, station, stations)
    if not config.sessions.startswith(BUILTIN):  # the packaged site has idle stations, and others nearby
        _warn_of_unmatched(trace, station, stations)
    # If a clock change skips midnight, the day starts after the gap. If midnight repeats, use the first.
    day = arrival.dt.tz_localize(None).dt.normalize()
    midnight = day.dt.tz_localize(
        arrival.dt.tz, ambiguous=np.ones(len(arrival), bool), nonexistent="shift_forward"
    )
    slot = pd.Timedelta(minutes=config.slot_minutes)
    rows = pd.DataFrame({"midnight": midnight, "agent": pd.Index(stations).get_indexer(station)})
    rows["arrival"] = (arrival - midnight) / slot
    rows["last"] = ((departure - midnight) // slot).clip(upper=episode_length)
    rows["announced"] = np.inf
    if "estimated_departure" in trace.columns:
        announced = trace.times("estimated_departure", config.timezone, optional=True)
        rows["announced"] = ((announced - midnight) / slot).fillna(np.inf)
    for name, capacity in zip(amounts, capacities.values(), strict=True):
        rows[name] = _requested_amounts(trace, name, capacity, departure - arrival) * (
            60.0 / config.slot_minutes
        )
    first = pd.Timestamp(config.start or day.min())
    last = pd.Timestamp(config.end or day.max())
    rows = rows[(rows["agent"] >= 0) & (day >= first) & (day <= last)]
    rows = _resolve_overlaps(rows)
    if rows.empty:
        raise TraceError(
            f"{config.sessions}: has no usable charging sessions from {config.start or 'the first day'} to "
            f"{config.end or 'the last day'}. A session must span at least one full time slot "
            f"({config.slot_minutes:g} minutes). Check the settings start, end and slot_minutes"
        )
    episode, midnights = pd.factorize(rows["midnight"])
    arrays = {name: rows[name].to_numpy() for name in ("agent", "arrival", "first", "last", "announced")}
    return SessionTable(
        episode,
        amount=rows[amounts].to_numpy(),
        midnights=pd.DatetimeIndex(midnights),
        stations=stations,
        **arrays,
    )


def _check_spelling(trace: Trace, station: pd.CategoricalIndex, selected: list[str]) -> None:
    """Raise an error if the file spells a station in ``selected`` only with different capitalisation.

    For example, the user selected ``north``, but the file contains only ``North``.
    """
    idle = {name.casefold(): name for name in selected if name not in station.categories}
    miscased = [name for name in station.categories if name.casefold() in idle and name not in selected]
    rule = "must be spelt as in environment.agent_names"
    trace.refuse(station.isin(miscased), "station_id", rule, list(idle.values()))


def _warn_of_unmatched(trace: Trace, station: pd.CategoricalIndex, selected: list[str]) -> None:
    """Warn if the ``selected`` stations differ from the stations in the session file.

    One warning lists the selected stations that have no sessions. Another counts the sessions that are
    left out because their stations were not selected.
    """
    idle = [name for name in selected if name not in station.categories]
    others = [name for name in station.categories if name not in selected]
    if idle:
        hint = did_you_mean(idle[0], others)
        trace.warn(
            f"environment.agent_names lists stations without sessions: {format_some_names(idle)}.{hint}"
        )
    if others:
        left_out = station.isin(others)
        count = f"{left_out.sum():,} of {len(station):,} sessions"
        trace.warn(
            f"environment.agent_names leaves out {count}, those at {format_some_names(others)}.", left_out
        )


def _requested_amounts(trace: Trace, column: str, capacity: float, stays: pd.Series) -> np.ndarray:
    """Return a column in unit-hours, refusing amounts that the whole site could not serve."""
    requested = trace.numbers(column)
    days = np.maximum(stays.dt.total_seconds() / 86_400.0, 1.0)
    rule = f"must be in unit-hours (such as kWh) and within the site's daily capacity of {24.0 * capacity:g}"
    trace.refuse(requested > 24.0 * capacity * days, column, rule)
    return requested


def _check_timezone(timezone: str | None) -> None:
    try:
        ZoneInfo(timezone or "UTC")
    except (ZoneInfoNotFoundError, ValueError, OSError) as error:
        raise ConfigurationError(
            "environment.dynamics.sessions.timezone: must be an installed IANA time zone, such as "
            f"America/Los_Angeles, got {timezone!r}"
        ) from error


def _resolve_overlaps(rows: pd.DataFrame) -> pd.DataFrame:
    """Delay the start of each charging session until the previous session at its station has left.

    ``rows`` has one row per session. The result has a new column, ``first``, with the time slot in which
    each session starts. It is sorted by day, station and arrival time. A session is dropped if it leaves
    before it has had the station for one whole slot.
    """
    rows = rows.sort_values(["midnight", "agent", "arrival", "last"])
    station = [rows["midnight"], rows["agent"]]
    taken = rows["last"].groupby(station).cummax().groupby(station).shift(fill_value=0)  # up to that slot
    rows["first"] = np.maximum(np.ceil(rows["arrival"]).astype(int), taken)
    return rows[rows["first"] < rows["last"]]


def read_prices(
    config: SessionsConfig, midnights: pd.DatetimeIndex, episode_length: int
) -> tuple[np.ndarray, np.ndarray]:
    """Read the price file, and return the prices and price forecasts together with the forecasts' lead times.

    The first array is (D, T, 1 + F), for D days of T time slots. For each slot, it holds the latest price
    known at the start of the slot, followed by F forecasts. The second array (F,) says how many minutes ahead
    each forecast looks, in ascending order.

    Raises:
        TraceError: a column is missing, a cell is malformed, a forecast or price is negative, times are out
            of order, or a slot has no price.
    """
    if config.price is None:
        return np.zeros((len(midnights), episode_length, 1)), np.zeros(0)
    prices, leads = read_cached([config.price], _read_price_file, config.price, config.timezone)
    times = prices.index.to_series()
    slot = pd.Timedelta(minutes=config.slot_minutes)
    begins = midnights.repeat(episode_length) + np.tile(np.arange(episode_length), len(midnights)) * slot
    interval = times.diff().min() if len(times) > 1 else slot
    newest = prices.reindex(begins, method="ffill", tolerance=interval - pd.Timedelta(1, "us"))
    if newest["price"].isna().any():
        raise TraceError(
            f"{config.price}: there is no price for {begins[newest['price'].isna()][0].isoformat()}. Prices "
            "must cover every slot of every simulated day"
        )
    return newest.to_numpy().reshape(len(midnights), episode_length, -1), np.array(leads, float)


def _read_price_file(path: str, timezone: str | None) -> tuple[pd.DataFrame, list[int]]:
    """Return the prices and forecasts by time, and the forecasts' lead times in minutes."""
    trace = Trace(path, ("time", "price"))
    leads = sorted(int(match[1]) for name in trace.columns if (match := _FORECAST.fullmatch(name)))
    columns = ["price", *(f"forecast_{lead}min" for lead in leads)]
    if ignored := [name for name in trace.columns if name not in columns and did_you_mean(name, [_EXAMPLE])]:
        trace.warn(f"{format_some_names(ignored)} must be named like {_EXAMPLE} to be read as a forecast.")
    times = trace.times("time", timezone)
    trace.refuse(times.diff() <= pd.Timedelta(0), "time", "must be later than the time in the previous line")
    return pd.DataFrame({name: trace.numbers(name) for name in columns}, pd.DatetimeIndex(times)), leads
