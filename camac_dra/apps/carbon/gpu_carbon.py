"""Recorded GPU demand of several teams, priced at the hourly marginal carbon emission rate.

The demand trace (three weeks of May 2020) is shorter than the carbon trace (May to August). Each episode
therefore samples whole days of demand at random, but replays the carbon trace in its recorded order. Training
samples the even-numbered days of demand, and evaluation samples the odd-numbered days.

Axes: B parallel environments, N agents, R resources (one), D days, T past hours.
"""

import math
from datetime import datetime
from functools import cache
from pathlib import Path
from typing import Annotated, Literal
from zoneinfo import ZoneInfo

import numpy as np
import pandas as pd
from pydantic import Field

from camac_dra.config.schema.base import Count, Positive, Section, setting
from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.config.schema.traces import PublicationSchedule
from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.dynamics import World
from camac_dra.environment.dynamics.publication import Publication
from camac_dra.environment.dynamics.queues import CostUnit, Draw, Queues
from camac_dra.environment.dynamics_api import Records, take_rows
from camac_dra.environment.state import Past
from camac_dra.utils.errors import ConfigurationError, check_one_of, counted

_DATA = Path(__file__).parents[2] / "environment" / "data"
_HOURS = 24
_DAYS = 123  # from 1 May to 31 August
_TONNES_PER_WATT_HOUR = 1e-6  # at 1 kg of CO2 per kWh


class GpuCarbonSettings(Section):
    """The options of the GPU carbon scenario: the period of carbon data and the demand days to use."""

    year: Literal[2019, 2021] = setting(2021, "Choose the year of the carbon trace.")
    first_day: Annotated[int, Field(ge=0, lt=_DAYS)] = setting(
        0, "Start the period of carbon data this many days after 1 May."
    )
    days: Annotated[int, Field(ge=1, le=_DAYS)] = setting(
        31, "Set the length of the period of carbon data, in days."
    )
    demand_days: Literal["even", "odd"] = setting(
        "even", "Sample demand from the even or the odd days of the trace."
    )
    price_published: PublicationSchedule | None = setting(
        None,
        "Assume that the next day's carbon is known from this local time, such as '13:00', or 'always'. If "
        "null, it is not known in advance, as in reality.",
    )
    watts: Positive = setting(400.0, "Set the power draw of a busy GPU in watts. Only reports use it.")
    episode_length: Count | None = setting(
        None,
        "Set the number of steps in a held-out episode. Set this option only in the `evaluation` section of "
        "the configuration.",
    )


@cache
def demand_by_day() -> tuple[list[str], np.ndarray]:
    """Return the agents' names and their hourly GPU demand (D, 24, N).

    The names have the form "team / jobs", as in a configuration that the ``init`` command writes.
    """
    rows = pd.read_csv(_DATA / "gpu_teams" / "demand.csv", parse_dates=["time"])
    rows["agent"] = rows["team"] + " / " + rows["jobs"]
    table = rows.pivot_table("gpus", "time", "agent").asfreq("h").fillna(0.0)
    days = table.to_numpy().reshape(-1, _HOURS, table.shape[1])
    return table.columns.tolist(), days[days.any(axis=(1, 2))]  # one day is missing in the source


@cache
def hourly_carbon(year: int) -> np.ndarray:
    """Return the hourly marginal emission rates in kg of CO2 per kWh, starting at local midnight on 1 May."""
    rows = pd.read_csv(_DATA / "ev_acn" / f"emissions_{year}.csv.gz", parse_dates=["time"], index_col="time")
    return rows["price"].resample("h").mean().to_numpy()[: _DAYS * _HOURS]


class GpuCarbon(Queues):
    """A scenario that replays hourly GPU demand, in which the cost of using a GPU is its carbon emissions.

    The price in each hour is California's marginal emission rate. Episodes start at midnight.
    """

    settings: GpuCarbonSettings

    Settings = GpuCarbonSettings
    has_price_trace = True
    length_option = "episode_length"
    step_seconds = 3600.0
    steps_per_day = _HOURS
    timezone = ZoneInfo("America/Los_Angeles")

    def __init__(self, problem: EnvironmentConfig, constraints: Constraints, num_envs: int) -> None:
        """Load the data.

        Raises:
            ConfigurationError: an agent is not in the data, or the period is too short for an episode.
        """
        super().__init__(problem, constraints, num_envs)
        settings = self.settings
        problem.must_have("with dynamics.kind 'gpu_carbon'", num_resources=1)
        names, days = demand_by_day()
        for name in problem.agent_ids:
            check_one_of("environment.agent_names: each name", name, names, ConfigurationError)
        columns = [names.index(name) for name in problem.agent_ids]
        self._days = days[int(settings.demand_days == "odd") :: 2, :, columns]  # (D, 24, N)
        self._training_days = days[::2, :, columns]  # (D, 24, N)
        self._carbon = hourly_carbon(settings.year)[settings.first_day * _HOURS :][: settings.days * _HOURS]
        self.trace_length = len(self._carbon)
        if self.episode_length > self.trace_length:
            raise ConfigurationError(
                "environment.dynamics.options: the period set by 'first_day' and 'days' covers only "
                f"{self.trace_length} hours, but an episode needs {self.episode_length} hours. Lower "
                "'first_day' or raise 'days'. The carbon intensity data end on 31 August"
            )
        first_day = pd.Timestamp(settings.year, 5, 1) + pd.Timedelta(days=settings.first_day)
        self._times = pd.date_range(first_day, periods=self.trace_length, freq="h", tz=self.timezone)
        self._publication = None
        if settings.price_published is not None:
            self._publication = Publication(self._carbon[:, None], self._times, settings.price_published)
        self.cost_unit = CostUnit("t CO2", "CO2", settings.watts * _TONNES_PER_WATT_HOUR, "kg/kWh")
        self.assumptions = (self._describe_data(), self._describe_assumptions())
        self._starts = np.zeros(num_envs, int)  # (B,) hours into the period
        self._sampled_days = np.zeros((num_envs, math.ceil(self.episode_length / _HOURS) + 1), int)  # (B, D)

    def begin(self, rng: np.random.Generator, episode: int) -> World:
        """Choose the recorded data for new episodes.

        Each episode replays the carbon trace from a random starting day. For each day of the episode, a day
        of recorded demand is sampled independently.
        """
        spare_days = (len(self._carbon) - self.episode_length) // _HOURS
        self._starts = _HOURS * rng.integers(spare_days + 1, size=self.num_envs)
        self._sampled_days = rng.integers(len(self._days), size=self._sampled_days.shape)
        return super().begin(rng, episode)

    def draw(self, rng: np.random.Generator, time: int) -> Draw:
        """Return the arrivals and the emission rate in hour ``time``."""
        day, hour = divmod(time, _HOURS)
        step = self._starts + time  # (B,)
        return Draw(
            arrivals=self._days[self._sampled_days[:, day], hour, :, None],
            price=self._carbon.take(step, mode="clip")[:, None],
            published=None if self._publication is None else self._publication.after(step, self.horizon),
        )

    def data_records(self) -> Records:
        """Return the hours of the selected period."""
        path = f"builtin:ev_acn/emissions_{self.settings.year}.csv.gz"
        return Records("hours of carbon data", path, self._times.tolist())

    def past(self) -> Past | None:
        """Return the earlier carbon, back to 1 May at most, with demand from the training days."""
        starts = self.settings.first_day * _HOURS + self._starts  # (B,) hours since 1 May
        length = min(self.history_length, int(starts.max()))
        if length == 0:
            return None
        hours = starts[:, None] + np.arange(-length, 0)  # (B, T)
        # A fixed sample: all episodes share one past, and asking for it does not affect their random stream.
        demand = np.random.default_rng(0).choice(self._training_days, _DAYS)  # (D, 24, N)
        carbon = take_rows(hourly_carbon(self.settings.year)[:, None], hours)
        return Past(
            price=carbon,
            published=np.full_like(carbon, np.nan) if self._publication is None else carbon.copy(),
            arrivals=take_rows(demand.reshape(-1, self.num_agents, 1), hours),
        )

    def start_time(self) -> datetime:
        """Return the midnight in the carbon trace at which the first environment's episode began."""
        return self._times[int(self._starts[0])].to_pydatetime()

    def clock(self, time: int) -> tuple[float, float]:
        """Return sine and cosine of the local time of day."""
        angle = 2.0 * math.pi * time / _HOURS
        return math.sin(angle), math.cos(angle)

    def _describe_data(self) -> str:
        """Return a sentence that tells the reader of a report which inputs are real, recorded data."""
        teams = len({name.partition(" / ")[0] for name in self.problem.agent_ids})
        weeks, rest = divmod(self.episode_length, 7 * _HOURS)
        span = f"{self.episode_length}-hour" if rest else f"{weeks}-week"
        days = "held-out" if self.settings.demand_days == "odd" else "training"
        return (
            f"Real: the GPU demand of {counted(teams, 'team')} and California's marginal carbon in "
            f"{self.settings.year}, from separate sources; {span} episodes sample {days} days of demand."
        )

    def _describe_assumptions(self) -> str:
        """Return a sentence that tells the reader of a report which inputs are assumed, not measured."""
        deadlines = "jobs have no deadlines"
        if self.patience is not None:
            sizes = np.array([name.partition(" / ")[2] for name in self.problem.agent_ids])
            within = (
                f"{size} jobs {_format_deadlines(self.patience[sizes == size])}" for size in np.unique(sizes)
            )
            deadlines = " and ".join(within).replace("jobs", "jobs must run", 1)
        assumed = [deadlines, f"a busy GPU draws {self.settings.watts:g} W", "work can be paused"]
        if self._publication is not None:
            assumed.append("the next day's carbon is known in advance")
        return f"Assumed: {'; '.join(assumed)}."


def _format_deadlines(hours: np.ndarray) -> str:
    """Format the range of the given deadlines as text."""
    if hours.max() == 1:
        return "at once"
    return f"within {' to '.join(map(str, sorted({hours.min(), hours.max()})))} hours"
