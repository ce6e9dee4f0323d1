"""Reads the recorded sessions of the charging scenario.

A session is one stay at a station, such as a vehicle's visit to a charger. A slot is the time interval that
one environment step covers. The session file gives each session's station, the slots that it occupies and
its demand.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, tzinfo
from zoneinfo import ZoneInfo

import numpy as np
import pandas as pd

from camac_dra.config.schema.base import BUILTIN
from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.config.schema.traces import SessionsConfig, slots_per_day
from camac_dra.environment.scenarios.smart_grid.prices import SECTION, zone_of_prices
from camac_dra.tables.cells.timestamps import DAY
from camac_dra.tables.event_times import EventTimes
from camac_dra.tables.prices.time_zones import dates_of, named_zone, unix_times, wall_clock
from camac_dra.tables.strict_csv import Trace
from camac_dra.tables.trace_cache import read_cached
from camac_dra.utils.errors import TraceError, did_you_mean, format_some_names

_MAX_DAYS = 2  # of an episode whose length the data set
_NOTABLE_SHARE = 0.001  # of the demand
_NOTABLE_ROUNDING = 0.15  # of a stay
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
    # (D,) share of the demand that falls after the episode, if each session's is spread evenly over its stay
    cut_off: np.ndarray
    notes: list[str]  # for the user, on the demand that episodes do not represent faithfully

    def sum_by_slot(self, values: np.ndarray, num_slots: int) -> np.ndarray:
        """Return the sum (D, T) of the ``values`` (J,) of the sessions that are present in each slot."""
        changes = np.zeros((len(self.midnights), num_slots + 1))
        np.add.at(changes, (self.episode, self.first), values)
        np.subtract.at(changes, (self.episode, self.last), values)
        return changes.cumsum(axis=1)[:, :-1]

    def departure_hazard(self) -> float:
        """Return the probability per slot that a session ends before its announced departure.

        One further departure is assumed, so that a few punctual sessions do not make waiting look safe.
        """
        announced = np.isfinite(self.announced)
        num_early = np.count_nonzero(announced & (self.last < np.floor(self.announced)))
        slots_at_risk = (np.minimum(self.last, self.announced) - self.first).clip(min=0.0)[announced].sum()
        return float((num_early + 1.0) / (slots_at_risk + num_early + 2.0))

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


def read_whole_stays(problem: EnvironmentConfig) -> SessionTable:
    """Return the sessions of ``problem`` in episodes of two days, which hold overnight stays."""
    config = problem.dynamics.sessions
    assert config is not None
    arguments = config, problem.capacities, _MAX_DAYS * slots_per_day(config), problem.agent_names
    return read_cached([config.sessions, config.price], read_sessions, *arguments)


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
        TraceError: the file is malformed or ambiguous, a session is impossible, or none is usable.
        ConfigurationError: the time zone is unknown.
    """
    amounts = ["amount"] if len(capacities) == 1 else [f"amount_{name}" for name in capacities]
    trace = Trace(config.sessions, ("station_id", "arrival", "departure", *amounts), ["estimated_departure"])
    rows = _read_stays(trace, config)
    station = trace.identifiers("station_id")
    stations = stations or list(station.categories)
    _check_spelling(trace, station, stations)
    if not config.sessions.startswith(BUILTIN):  # the packaged site has idle stations, and others nearby
        _warn_of_unmatched(trace, station, stations)
    rows["agent"] = pd.Index(stations).get_indexer(station)
    rows["last"] = np.floor(rows["departure"]).clip(upper=episode_length).astype(int)
    days = (rows["departure"] - rows["arrival"]) * 60.0 * config.slot_minutes / DAY
    for name, capacity in zip(amounts, capacities.values(), strict=True):
        rows[name] = _requested_amounts(trace, name, capacity, days) * (60.0 / config.slot_minutes)
    day = rows["day"]
    rows = rows[(rows["agent"] >= 0) & day.between(config.start or day.min(), config.end or day.max())]
    played = _resolve_overlaps(rows)
    if played.empty:
        raise TraceError(
            f"{config.sessions}: has no usable charging sessions from {config.start or 'the first day'} to "
            f"{config.end or 'the last day'}. A session must span at least one full time slot "
            f"({config.slot_minutes:g} minutes). Check agent_names, start, end and slot_minutes"
        )
    episode, midnights = pd.factorize(played["midnight"])
    demand = (rows[amounts] / list(capacities.values())).sum(axis=1)
    late = demand * _share_after(rows, episode_length)
    cut_off = late.groupby(rows["midnight"]).sum() / demand.groupby(rows["midnight"]).sum()
    return SessionTable(
        episode,
        amount=played[amounts].to_numpy(),
        midnights=pd.DatetimeIndex(midnights),
        stations=stations,
        cut_off=cut_off[midnights].fillna(0.0).to_numpy(),
        notes=_describe_omissions(rows, played, demand, episode_length, slots_per_day(config)),
        **{name: played[name].to_numpy() for name in ("agent", "arrival", "first", "last", "announced")},
    )


def _read_stays(trace: Trace, config: SessionsConfig) -> pd.DataFrame:
    """Return each session's day and midnight, and its times in fractional slots since that midnight."""
    written = EventTimes.read(trace, ["arrival", "departure"], ["estimated_departure"])
    zone = site_zone(config, written)
    times = written.unix(zone)
    trace.refuse(times["departure"] < times["arrival"], "departure", "must not be before arrival")
    day = wall_clock(times["arrival"], zone) // DAY * DAY
    # If a clock change skips midnight, the day starts after the gap. If midnight repeats, use the first.
    midnight, _ = unix_times(day, zone)
    rows = pd.DataFrame(
        {name: (own - midnight) / (60.0 * config.slot_minutes) for name, own in times.items()}
    )
    rows["announced"] = (
        rows["estimated_departure"].fillna(np.inf) if "estimated_departure" in rows else np.inf
    )
    return rows.assign(day=dates_of(day), midnight=dates_of(midnight).tz_localize(UTC).tz_convert(zone))


def site_zone(config: SessionsConfig, times: EventTimes) -> tzinfo:
    """Return the time zone from the settings, or else from the sessions, or else from the prices.

    Local times beside UTC are a `Trace.doubt`, since neither reveals the site's zone.
    """
    if config.timezone is not None:
        return named_zone(config.timezone, f"{SECTION}.timezone")
    of_prices = zone_of_prices(config)
    remedy = f"Set {SECTION}.timezone to the site's time zone, such as Europe/Berlin or UTC."
    if times.local:
        if of_prices is not None and not isinstance(of_prices, ZoneInfo):
            times.trace.doubt(f"times have no zone, but the prices are in {of_prices}. {remedy}")
        return of_prices or UTC
    if (zone := times.stated_zone()) == UTC and (config.tariff or (config.price and of_prices is None)):
        times.trace.doubt(f"times are in UTC, but the prices have no zone. {remedy}")
    return zone


def _share_after(rows: pd.DataFrame, slot: int) -> pd.Series:
    """Return the share of each stay that lies in whole slots from ``slot`` on."""
    end = rows["departure"] // 1.0
    return ((end - slot) / (end - rows["arrival"]).clip(lower=1.0)).clip(0.0, 1.0)


def _describe_omissions(
    rows: pd.DataFrame, played: pd.DataFrame, demand: pd.Series, episode_length: int, day_length: int
) -> list[str]:
    """Describe the sessions that are shortened, left out, or played apart from those that they overlap."""
    is_cut = _share_after(rows, episode_length) > 0.0
    next_arrival = (rows["day"] + np.timedelta64(1, "D")).map(played.groupby("day")["first"].min())
    whole_slots = np.floor(rows["departure"]) - np.ceil(rows["arrival"])
    is_shortened = whole_slots.between(1, (1.0 - _NOTABLE_ROUNDING) * (rows["departure"] - rows["arrival"]))
    cases = {
        f"lose at least {_NOTABLE_ROUNDING:.0%} of their stay, because only whole time slots count. Lower "
        "environment.dynamics.sessions.slot_minutes": is_shortened,
        f"are cut off when the episode ends after {episode_length} steps: what they still need counts as "
        "lost, and later arrivals are left out. To play every stay to its end, set "
        f"environment.max_episode_length to {int(rows['departure'].max())}": is_cut,
        "are left out, because they never have their station for a whole time slot. If a station has several "
        "plugs, give each its own station_id": ~is_cut & ~rows.index.isin(played.index),
        "stay until the next day's first arrival. Each day's arrivals are a separate episode, so they do not "
        "compete with that day's for power": rows["last"] > day_length + next_arrival,
    }
    return [
        f"{mask.sum():,} of {len(rows):,} sessions, with {demand[mask].sum() / demand.sum():.1%} of the "
        f"demand, {fate}."
        for fate, mask in cases.items()
        if demand[mask].sum() > _NOTABLE_SHARE * demand.sum()
    ]


def _check_spelling(trace: Trace, station: pd.CategoricalIndex, selected: list[str]) -> None:
    """Reject a file that spells a ``selected`` station only in another case: ``North`` for ``north``."""
    idle = {name.casefold(): name for name in selected if name not in station.categories}
    miscased = [name for name in station.categories if name.casefold() in idle and name not in selected]
    rule = "must be spelt as in environment.agent_names"
    trace.refuse(station.isin(miscased), "station_id", rule, list(idle.values()))


def _warn_of_unmatched(trace: Trace, station: pd.CategoricalIndex, selected: list[str]) -> None:
    """Warn of ``selected`` stations without sessions, and of sessions at unselected stations."""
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


def _requested_amounts(trace: Trace, column: str, capacity: float, days: pd.Series) -> np.ndarray:
    """Return a column in unit-hours, refusing amounts that the whole site could not serve."""
    requested = trace.numbers(column)
    rule = f"must be in unit-hours (such as kWh) and within the site's daily capacity of {24.0 * capacity:g}"
    trace.refuse(requested > 24.0 * capacity * np.maximum(days, 1.0), column, rule)
    return requested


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
