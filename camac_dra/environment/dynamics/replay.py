"""Replay of recorded demand, optionally with recorded prices and capacities.

Axes, always in this order: B parallel environments, N agents, R resources, K capacity groups; S timestamps
in the selected period, A timestamps in the whole demand trace, T past steps.
"""

from collections.abc import Callable, Sequence
from datetime import datetime
from typing import Any
from zoneinfo import ZoneInfo

import numpy as np
import pandas as pd

from camac_dra.config.schema.base import SECONDS
from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.config.schema.traces import ALWAYS, ReplayConfig
from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.dynamics import World
from camac_dra.environment.dynamics.publication import Publication
from camac_dra.environment.dynamics.queues import CostUnit, Draw, Queues
from camac_dra.environment.dynamics_api import Records, take_rows
from camac_dra.environment.state import Past
from camac_dra.tables.strict_csv import Trace
from camac_dra.tables.trace_cache import read_cached
from camac_dra.utils.errors import TraceError, format_some_names

_DEMAND_COLUMNS = ("timestamp", "agent_id", "resource_type", "amount")
_RESOURCES = "environment.num_resources and resource_limits"
_SAVING_ASSUMPTIONS = (
    "Assumed: work can be divided and paused, and idle units cost nothing. Whole jobs save less."
)
_MIN_SHARED_STEPS = 8  # unrelated traces may agree on fewer consecutive steps
_ROUNDING = 1e-6  # as a fraction of a step
_OFF_GRID = 0.01  # steps by which a past row may miss its step, since rounding adds up over many rows


class ReplayDynamics(Queues):
    """Replays a recorded trace, using one window of consecutive steps for each episode.

    All agents are always present.

    With ``order: random``, an episode starts at any step that leaves room for a full episode. With
    ``sequential``, the windows are consecutive and do not overlap: episode e of environment b uses window
    ``e * B + b``. The sequence of windows restarts after seeding and when the windows run out.

    An episode's final observation may fall one step past the end of the trace. That step has no arrivals, and
    repeats the last recorded prices and capacities.

    Attributes:
        starts: (B,) trace steps at which the running episodes began.
        times: (S,) the timestamps of the steps. Dates are local, and naive if the trace has no UTC offsets.
    """

    settings: ReplayConfig

    Settings = ReplayConfig

    def __init__(self, problem: EnvironmentConfig, constraints: Constraints, num_envs: int) -> None:
        """Load the demand, price and capacity traces.

        Raises:
            TraceError: a file is missing, malformed or too short, has gaps, or names an unknown agent or
                resource.
        """
        super().__init__(problem, constraints, num_envs)
        config = self.settings
        pool = slice(problem.constraints.num_groups)  # the groups that share the pool
        times, table, aware = read_cached(
            [config.demand],
            _read_demand,
            config.demand,
            problem.agent_ids,
            problem.resource_ids,
            constraints.access,
        )
        all_demand = pd.DataFrame(table, times, copy=False)  # (A, N * R)
        demand = self._select_period(all_demand)  # (S, N * R)
        self._all_times = all_demand.index  # (A,)
        first = self._all_times.get_indexer(demand.index[:1])[0]
        self._period = slice(first, first + len(demand))
        self._all_demand = all_demand.to_numpy().reshape(-1, *self.cells[1:])  # (A, N, R)
        self._demand = self._all_demand[self._period]  # (S, N, R)
        base = np.full(self.num_resources, config.price_base)
        self._all_prices = self._load_resource_trace(config.price, "price", base, least=-np.inf)  # (A, R)
        self._prices = self._all_prices[self._period]  # (S, R)
        self._capacity = None  # (S, K, R)
        if config.capacity is not None:
            nominal = constraints.capacity  # (K, R)
            whole = nominal[pool].sum(axis=0)  # (R,)
            recorded = self._load_resource_trace(config.capacity, "amount", whole)[self._period]  # (S, R)
            self._capacity = np.repeat(nominal[None], len(recorded), axis=0)
            self._capacity[:, pool] *= (recorded / whole)[:, None]
        if isinstance(demand.index, pd.DatetimeIndex) and len(demand) > 1:
            self.step_seconds = (demand.index[1] - demand.index[0]).total_seconds()
            self.steps_per_day = SECONDS["d"] / self.step_seconds
            self.timezone = demand.index.tz
        hours = 1.0 if self.step_seconds is None else self.step_seconds / SECONDS["h"]
        self.cost_unit = CostUnit.for_prices(config.price_unit or "", hours)  # prices are per unit-hour
        if config.price is not None:
            self.assumptions = (_SAVING_ASSUMPTIONS,)
        if config.day_length is not None:
            self.steps_per_day = config.day_length
        if config.timezone is not None:
            self.timezone = ZoneInfo(config.timezone)
        self.times = demand.index
        if isinstance(self.times, pd.DatetimeIndex):
            self.times = self.times.tz_convert(self.timezone) if aware else self.times.tz_localize(None)
        self._all_published = self._load_published(base)  # (A, R)
        self._publication = self._make_publication()
        self.trace_length = len(demand)
        self._phase = _phase(demand.index, config.day_length)  # (S + 1, 2)
        self._last_start = len(demand) - self.episode_length
        self.starts = np.zeros(num_envs, np.int64)  # (B,)

    def begin(self, rng: np.random.Generator, episode: int) -> World:
        """Choose the part of the trace that each environment replays in its new episode."""
        if self.settings.order == "random":
            self.starts = rng.integers(self._last_start + 1, size=self.num_envs)
        else:
            num_windows = self._last_start // self.episode_length + 1
            self.starts = self.choose_instances(num_windows, rng, episode) * self.episode_length
        return super().begin(rng, episode)

    def draw(self, rng: np.random.Generator, time: int) -> Draw:
        """Return the recorded arrivals, capacities and prices for step ``time``."""
        step = self.starts + time  # (B,)
        row = np.minimum(step, len(self._demand) - 1)
        arrivals = self._demand[row]
        arrivals[step == len(self._demand)] = 0.0
        return Draw(
            arrivals=arrivals,
            capacity=None if self._capacity is None else self._capacity[row],
            price=self._prices[row],
            published=None if self._publication is None else self._publication.after(step, self.horizon),
        )

    def data_records(self) -> Records:
        """Return the steps that have demand, each identified by its time and its total demand."""
        totals = self._demand.sum(axis=(1, 2)).astype(np.float32)  # (S,) rounded, for any order of agents
        played = np.zeros(len(totals), bool)
        played[self.starts[:, None] + np.arange(self.episode_length)] = True
        busy = totals > 0.0
        keys = list(zip(self._all_times[self._period][busy], totals[busy].tolist(), strict=True))
        return Records("steps with demand", self.settings.demand, keys, played[busy], _MIN_SHARED_STEPS)

    def past(self) -> Past | None:
        """Return the trace before each running episode, including the rows before the setting ``start``."""
        return self.recorded_before(self.starts)

    def recorded_before(self, steps: np.ndarray) -> Past | None:
        """Return up to `history_length` steps of the trace before each of ``steps`` (B,), or None if empty.

        Steps count from the setting ``start``, and may lie outside the selected period. Gaps are NaN.
        """
        if len(self.times) < 2:
            return None
        elapsed = self._all_times - self._all_times[self._period.start]
        positions = pd.Index(elapsed / elapsed[self._period.start + 1])  # (A,) in steps
        length = min(self.history_length, int(steps.max()) - round(positions[0]))
        if length <= 0:
            return None
        wanted = steps[:, None] + np.arange(-length, 0.0)  # (B, T)
        found = positions.get_indexer(pd.Index(wanted.ravel()), method="nearest", tolerance=_OFF_GRID)
        rows = found.reshape(wanted.shape)
        return Past(
            price=take_rows(self._all_prices, rows),
            published=take_rows(self._all_published, rows),
            arrivals=take_rows(self._all_demand, rows),
        )

    def start_time(self) -> datetime | None:
        """Return the first environment's start time, which is naive if the trace has no UTC offsets."""
        if not isinstance(self.times, pd.DatetimeIndex):
            return None
        return self.times[int(self.starts[0])].to_pydatetime()

    def clock(self, time: int) -> tuple[np.ndarray, np.ndarray]:
        """Return the sine and cosine (B, 1) of the time of day in each environment."""
        phase = self._phase[self.starts + time]  # (B, 2)
        return phase[:, :1], phase[:, 1:]

    def _load_published(self, base: np.ndarray) -> np.ndarray:
        """Return the prices or forecasts (A, R) that are published in advance, with NaN for none."""
        config = self.settings
        if config.price_published is None:
            return np.broadcast_to(np.nan, self._all_prices.shape)
        if config.price_forecast:
            return self._load_resource_trace(config.price, "forecast", base, least=-np.inf, optional=True)
        return self._all_prices

    def _make_publication(self) -> Publication | None:
        """Return the publication of the selected period, so that no later price is ever revealed."""
        config = self.settings
        if config.price_published is None:
            return None
        if config.price_published != ALWAYS and self.step_seconds is None:
            raise TraceError(
                f"environment.dynamics.replay.price_published: {config.price_published!r} is a time of day, "
                f"so the timestamps in {config.demand} must be dates, and there must be at least two"
            )
        return Publication(self._all_published[self._period], self.times, config.price_published)

    def _select_period(self, demand: pd.DataFrame) -> pd.DataFrame:
        """Return the rows of ``demand`` whose timestamps lie between the settings ``start`` and ``end``.

        Raises:
            TraceError: the selected rows have a gap or are too few for one episode, or ``start`` or ``end``
                is not in the format of the timestamps.
        """
        config = self.settings
        dates = isinstance(demand.index, pd.DatetimeIndex)
        try:
            if any(
                isinstance(bound, str) != dates for bound in (config.start, config.end) if bound is not None
            ):
                raise TypeError("cannot compare dates with numbers")  # pandas would not reject the mismatch
            demand = demand.loc[config.start : config.end]
        except (TypeError, ValueError, KeyError) as error:
            raise TraceError(
                f"environment.dynamics.replay: start and end must have the same format as the timestamps in "
                f"{config.demand} (dates or numbers). Got start={config.start!r} and end={config.end!r}"
            ) from error
        if len(demand) < self.episode_length:
            raise TraceError(
                f"{config.demand}: has only {len(demand)} timestamps between start and end, but an episode "
                f"needs {self.episode_length} (environment.max_episode_length)"
            )
        intervals = demand.index.to_series().diff().iloc[1:]
        step: Any = intervals.mode()[0] if len(intervals) else None
        gaps = np.flatnonzero(np.abs(intervals / step - 1.0) > _ROUNDING) if len(intervals) else intervals
        if len(gaps):
            before, after = demand.index[gaps[0] : gaps[0] + 2]
            rule = f"must be exactly one step ({step}) after the previous timestamp ({before})"
            for part in Trace(config.demand, _DEMAND_COLUMNS).parts():
                part.refuse(part.moments("timestamp") == after, "timestamp", rule)
        return demand

    def _load_resource_trace(
        self, path: str | None, column: str, default: np.ndarray, least: float = 0.0, optional: bool = False
    ) -> np.ndarray:
        """Load each resource's price, forecast or capacity at the demand's timestamps, as a table (A, R).

        Resources without rows get their ``default`` (R,). Missing values are NaN. Within the selected period,
        they are allowed only if the column is ``optional``.

        Raises:
            TraceError: the file is malformed, names an unknown resource, has a duplicate entry or a value
                below ``least``, or lacks a timestamp for one of its resources.
        """
        out = np.tile(default, (len(self._all_times), 1))
        if path is None:
            return out
        names = self.problem.resource_ids
        times, table, listed = read_cached([path], _read_by_resource, path, column, names, least, optional)
        out[:, listed] = pd.DataFrame(table[:, listed], times).reindex(self._all_times)
        missing = np.argwhere(np.isnan(out[self._period]))
        if len(missing) and not optional:
            step, resource = missing[0]
            raise TraceError(
                f"{path}: has no {column} for {names[resource]} at {self._all_times[self._period][step]}. "
                "The file must cover every timestamp of the demand trace"
            )
        return out


def _read_demand(
    path: str, agent_ids: Sequence[str], resource_ids: Sequence[str], access: np.ndarray | None
) -> tuple[pd.Index, np.ndarray, bool]:
    """Return the A timestamps of a demand trace, its table (A, N * R), and whether it has UTC offsets."""

    def cell_of(part: Trace) -> np.ndarray:
        agent = part.places("agent_id", agent_ids, "environment.agent_prefix or agent_names")
        resource = part.places("resource_type", resource_ids, _RESOURCES)
        if access is not None:
            forbidden = (access[agent, resource] == 0.0) & (part.numbers("amount") > 0.0)
            rule = "must be 0, because environment.constraints deny this agent access to this resource"
            part.refuse(forbidden, "amount", rule)
        return agent * len(resource_ids) + resource

    trace = Trace(path, _DEMAND_COLUMNS)
    width = len(agent_ids) * len(resource_ids)
    times, table = _pivot(trace, lambda part: part.numbers("amount"), cell_of, width)
    absent = np.isnan(table)
    never_listed = absent.all(axis=0).reshape(len(agent_ids), -1)  # (N, R)
    missing = never_listed.all(axis=0)  # (R,)
    if missing.any():
        names = ", ".join(np.array(resource_ids)[missing])
        raise TraceError(
            f"{path}: has no rows for these resources: {names}. Add rows with amount 0, or "
            "remove the resources from environment.num_resources and resource_limits"
        )
    idle = never_listed.all(axis=1)  # (N,)
    if idle.any():
        names = format_some_names(np.array(agent_ids)[idle])
        trace.warn(f"there are no rows for {names}, so their demand is 0.")
    table[absent] = 0.0
    return times, table, isinstance(times, pd.DatetimeIndex) and trace.has_utc_offset("timestamp")


def _read_by_resource(
    path: str, column: str, names: Sequence[str], least: float, optional: bool
) -> tuple[pd.Index, np.ndarray, np.ndarray]:
    """Return a trace's timestamps, its ``column`` by time and resource, and the resources (R,) with rows."""
    listed = np.zeros(len(names), bool)

    def resource_of(part: Trace) -> np.ndarray:
        resources = part.places("resource_type", names, _RESOURCES)
        listed[resources] = True
        return resources

    trace = Trace(path, ("timestamp", "resource_type", column))
    times, table = _pivot(trace, lambda part: part.numbers(column, least, optional), resource_of, len(names))
    return times, table, listed


def _pivot(
    trace: Trace, value_of: Callable[[Trace], np.ndarray], cell_of: Callable[[Trace], np.ndarray], width: int
) -> tuple[pd.Index, np.ndarray]:
    """Pivot a trace, which has one value per row, into a table with one row per timestamp.

    Returns the A sorted timestamps and the table (A, width). Missing entries are NaN.

    The trace is read in chunks, so memory use depends only on the size of the table. For a chunk of J rows,
    ``value_of`` returns the J values, and ``cell_of`` returns their J table columns.
    """
    times = _timestamps(trace)
    table = np.full((len(times), width), np.nan)
    cells = table.reshape(-1)
    for part in trace.parts():
        flat_index = times.get_indexer(pd.Index(part.moments("timestamp"))) * width + cell_of(part)
        duplicate = pd.Series(flat_index).duplicated() | np.isfinite(cells[flat_index])
        part.refuse(duplicate, "timestamp", "must not repeat for the same agent and resource")
        cells[flat_index] = value_of(part)
    return times, table


def _timestamps(trace: Trace) -> pd.Index:
    """Return the sorted unique timestamps of a trace."""
    chunks: list[pd.Series] = []
    for part in trace.parts():
        chunks.append(part.moments("timestamp").drop_duplicates())
        if sum(map(len, chunks)) > 2 * len(chunks[0]):
            chunks = [pd.concat(chunks).drop_duplicates()]
    return pd.Index(pd.concat(chunks).drop_duplicates()).sort_values()


def _phase(times: pd.Index, day_length: float | None) -> np.ndarray:
    """Return the sine and cosine of the time of day (S + 1, 2) at the S timestamps and one step after them.

    A day is ``day_length`` steps from the first timestamp, or else the dates' local day. Without either, the
    result is zero.
    """
    steps = np.arange(len(times) + 1.0)
    if day_length is not None:
        days = steps / day_length
    elif isinstance(times, pd.DatetimeIndex) and len(times) > 1:
        time_of_day = times[0] - times[0].normalize()
        day = pd.Timedelta(days=1)
        days = steps * ((times[1] - times[0]) / day) + time_of_day / day
    else:
        return np.zeros((len(steps), 2))
    angle = 2.0 * np.pi * days
    return np.stack([np.sin(angle), np.cos(angle)], axis=1)
