"""Replay of recorded demand, optionally with recorded prices and capacities.

Axes, always in this order: B parallel environments, N agents, R resources, K capacity groups; S timestamps
in the trace.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any
from zoneinfo import ZoneInfo

import numpy as np
import pandas as pd

from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.dynamics import World
from camac_dra.environment.dynamics.queues import CostUnit, Draw, Queues
from camac_dra.tables.strict_csv import Trace
from camac_dra.utils.errors import TraceError, format_some_names
from camac_dra.utils.schema.base import SECONDS
from camac_dra.utils.schema.environment import EnvironmentConfig
from camac_dra.utils.schema.traces import ReplayConfig

_RESOURCES = "environment.num_resources and resource_limits"
_ROUNDING = 1e-6  # as a fraction of a step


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
        demand = self._load_demand()  # (S, N * R)
        self._demand = demand.to_numpy().reshape(-1, *self.cells[1:])  # (S, N, R)
        price = np.full((1, self.num_resources), config.price_base)
        self._prices = self._load_resource_trace(config.price, "price", demand.index, price)  # (S + 1, R)
        self._capacity = None  # (S + 1, K, R)
        if config.capacity is not None:
            nominal = constraints.capacity  # (K, R)
            whole = nominal[pool].sum(axis=0)  # (R,)
            recorded = self._load_resource_trace(
                config.capacity, "amount", demand.index, whole[None]
            )  # (S + 1, R)
            self._capacity = np.repeat(nominal[None], len(recorded), axis=0)
            self._capacity[:, pool] *= (recorded / whole)[:, None]
        if isinstance(demand.index, pd.DatetimeIndex) and len(demand) > 1:
            self.step_seconds = (demand.index[1] - demand.index[0]).total_seconds()
            self.steps_per_day = SECONDS["d"] / self.step_seconds
            self.timezone = demand.index.tz
            self.cost_unit = CostUnit(factor=self.step_seconds / SECONDS["h"])  # prices are per unit-hour
        if config.day_length is not None:
            self.steps_per_day = config.day_length
        if config.timezone is not None:
            self.timezone = ZoneInfo(config.timezone)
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
            first = episode * self.num_envs
            self.starts = (first + np.arange(self.num_envs)) % num_windows * self.episode_length
        return super().begin(rng, episode)

    def draw(self, rng: np.random.Generator, time: int) -> Draw:
        """Return the recorded arrivals, capacities and prices for step ``time``."""
        step = self.starts + time  # (B,)
        arrivals = self._demand[np.minimum(step, len(self._demand) - 1)]
        arrivals[step == len(self._demand)] = 0.0
        return Draw(
            arrivals=arrivals,
            capacity=None if self._capacity is None else self._capacity[step],
            price=self._prices[step],
        )

    def clock(self, time: int) -> tuple[np.ndarray, np.ndarray]:
        """Return the sine and cosine (B, 1) of the time of day in each environment."""
        phase = self._phase[self.starts + time]  # (B, 2)
        return phase[:, :1], phase[:, 1:]

    def _load_demand(self) -> pd.DataFrame:
        """Return a demand table with one row per timestamp and one column per (agent, resource) pair."""
        config = self.settings
        problem = self.problem
        access = self.constraints.access
        trace = Trace(config.demand, ("timestamp", "agent_id", "resource_type", "amount"))

        def cell_of(part: Trace) -> np.ndarray:
            agent = part.places("agent_id", problem.agent_ids, "environment.agent_prefix or agent_names")
            resource = part.places("resource_type", problem.resource_ids, _RESOURCES)
            if access is not None:
                forbidden = (access[agent, resource] == 0.0) & (part.numbers("amount") > 0.0)
                rule = "must be 0, because environment.constraints deny this agent access to this resource"
                part.refuse(forbidden, "amount", rule)
            return agent * self.num_resources + resource

        times, table = _pivot(trace, "amount", cell_of, self.num_agents * self.num_resources)
        absent = np.isnan(table)
        missing = absent.reshape(-1, *self.cells[1:]).all(axis=(0, 1))  # (R,)
        if missing.any():
            names = ", ".join(np.array(problem.resource_ids)[missing])
            raise TraceError(
                f"{config.demand}: has no rows for these resources: {names}. Add rows with amount 0, or "
                "remove the resources from environment.num_resources and resource_limits"
            )
        idle = absent.reshape(-1, *self.cells[1:]).all(axis=(0, 2))  # (N,)
        if idle.any():
            names = format_some_names(np.array(problem.agent_ids)[idle])
            trace.warn(f"there are no rows for {names}, so their demand is 0.")
        table[absent] = 0.0
        return self._select_period(trace, pd.DataFrame(table, times, copy=False))

    def _select_period(self, trace: Trace, demand: pd.DataFrame) -> pd.DataFrame:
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
            for part in trace.parts():
                part.refuse(part.moments("timestamp") == after, "timestamp", rule)
        return demand

    def _load_resource_trace(
        self, path: str | None, column: str, times: pd.Index, default: np.ndarray
    ) -> np.ndarray:
        """Load a time series for each resource, such as its price or its capacity, as a table (S + 1, R).

        The file has the columns timestamp, resource_type and ``column``. The table has a row for each of the
        S timestamps in ``times``. Its last row is repeated once, for an episode's final observation.

        A resource that is missing from the file gets its value from ``default`` (1, R). If ``path`` is None,
        all resources do.

        Raises:
            TraceError: the file is malformed, names an unknown resource, has a duplicate entry, or lacks a
                timestamp for one of its resources.
        """
        out = np.repeat(default, len(times) + 1, axis=0)
        if path is not None:
            trace = Trace(path, ("timestamp", "resource_type", column))
            names = self.problem.resource_ids
            recorded = _pivot(
                trace, column, lambda part: part.places("resource_type", names, _RESOURCES), len(names)
            )
            table = pd.DataFrame(recorded[1], recorded[0]).dropna(axis=1, how="all").reindex(times)
            if table.isna().any(axis=None):
                time, position = np.argwhere(table.isna())[0]
                name = names[table.columns[position]]
                raise TraceError(
                    f"{path}: has no {column} for {name} at {times[time]}. The file must cover every "
                    "timestamp of the demand trace"
                )
            out[:-1, table.columns] = table
            out[-1] = out[-2]
        return out


def _pivot(
    trace: Trace, column: str, cell_of: Callable[[Trace], np.ndarray], width: int
) -> tuple[pd.Index, np.ndarray]:
    """Pivot a trace, which has one value per row, into a table with one row per timestamp.

    Returns the S sorted timestamps and the table (S, width). The values come from the trace's field named
    ``column``. Missing entries are NaN.

    The trace is read in chunks, so memory use depends only on the size of the table. ``cell_of`` takes a
    chunk of J trace rows and returns J indices: the table column for each row's value.
    """
    times = _timestamps(trace)
    table = np.full((len(times), width), np.nan)
    cells = table.reshape(-1)
    for part in trace.parts():
        flat_index = times.get_indexer(pd.Index(part.moments("timestamp"))) * width + cell_of(part)
        duplicate = pd.Series(flat_index).duplicated() | np.isfinite(cells[flat_index])
        part.refuse(duplicate, "timestamp", "must not repeat for the same agent and resource")
        cells[flat_index] = part.numbers(column)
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

    The time of day is determined by the first rule that applies:

    - If ``day_length`` is given, a day lasts that many steps and begins at the first timestamp.
    - If the timestamps are dates, their local time of day is used.
    - Otherwise there is no time of day, and the result is all zeros.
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
