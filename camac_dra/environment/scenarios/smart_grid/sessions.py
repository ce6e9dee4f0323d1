"""A scenario in which sessions occupy stations and must be served before a deadline.

A session can be a charging vehicle, a batch job or a machine booking. One episode is one day.

Axes, always in this order: B parallel environments, N agents (stations), R resources, K capacity groups;
D days, H steps of an episode, F forecasts.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any

import numpy as np

from camac_dra.config.schema.base import BUILTIN
from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.config.schema.traces import SessionsConfig
from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.dynamics import Offer, World
from camac_dra.environment.dynamics.queues import Draw, Queues
from camac_dra.environment.dynamics_api import Records
from camac_dra.environment.scenarios.smart_grid.heuristics import SESSION_HEURISTICS
from camac_dra.environment.scenarios.smart_grid.prices import SECTION, checked_prices, slot_prices
from camac_dra.environment.scenarios.smart_grid.session_table import (
    read_sessions,
    read_whole_stays,
    site_zone,
)
from camac_dra.tables.cells.timestamps import seconds_of
from camac_dra.tables.event_times import EventTimes
from camac_dra.tables.prices.time_zones import wall_clock
from camac_dra.tables.strict_csv import Trace
from camac_dra.tables.trace_cache import read_cached
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.logger import warn_once

_UNIT_HOURS = 4.0  # scales features in hours to order one
_MAX_UNPROFITABLE_SHARE = 0.2  # of the occupied slots; more suggests prices in another unit
_MAX_UNSERVABLE_SHARE = 0.05  # of the demand; more suggests the limit of another kind of station
_TIE_TOLERANCE = 1e-9  # tolerance for ties between gains; the earlier step wins


@dataclass(slots=True, kw_only=True)
class SessionsDraw(Draw):
    """The exogenous events of one step (see `Draw`), with extra fields for charging sessions.

    The extra fields hold information that is known in that step, such as arrival times and price forecasts.
    """

    time: int
    arrived: np.ndarray  # (B, N) arrival time of each session, in steps; infinite at empty stations
    forecasts: np.ndarray  # (B, F) of the price, see `SessionsDynamics.lead_steps`
    weekend: np.ndarray  # (B, 1) whether the day is a Saturday or Sunday
    kept: np.ndarray  # (B, 1) share of the announced stay that recent sessions reached

    @property
    def left(self) -> np.ndarray:
        """The number of steps (B, N) until each charging session's announced departure time.

        It is 0 if that time has passed, or if the session announced no departure time.
        """
        assert self.announced is not None
        return np.where(np.isfinite(self.announced), np.maximum(self.announced, 0.0), 0.0)

    @property
    def expected_steps_left(self) -> np.ndarray:
        """(B, N) the number of steps until each session is expected to leave its station.

        Sessions may not stay as long as they announce. The announced stay is therefore multiplied by
        ``kept``, the estimated ratio of actual to announced stays. For example, with an announced stay of
        10 steps and ``kept`` = 0.8, a session that arrived 3 steps ago has 5 steps left.
        """
        assert self.announced is not None
        known = np.isfinite(self.announced)
        stayed = np.where(known, self.time - self.arrived, 0.0)
        stay = stayed + np.where(known, self.announced, 0.0)
        return np.maximum(self.kept * stay - stayed, 0.0)


class SessionsDynamics(Queues):
    """A scenario that replays recorded charging sessions, one day per episode.

    A session is one stay at a station, such as a vehicle's visit to a charger. Each station is an agent,
    which is active only while a session occupies it. A slot is the time interval that one step covers.

    A session's whole demand arrives in its first slot. The session leaves at the end of its last slot, and
    any unserved demand is lost. The next session may start immediately afterwards. Agents observe a session's
    announced departure time, not its true departure time.

    With ``order: random``, days are sampled with replacement. Otherwise they are replayed in order: with B
    environments and D days, episode e of environment b replays day ``(e * B + b) mod D``. Reseeding the
    environment restarts this sequence from the first day.

    The price in a slot is the latest price known at the start of the slot, plus the tariff for that hour. It
    applies to all resources, and to all environments that replay the same day. Agents see the forecasts that
    were available at the start of the slot.

    With ``shuffle_prices``, the prices come from an independently sampled day. This augments a small data
    set, and keeps agents from memorising which prices go with which sessions.

    Attributes:
        table: the sessions.
        days: (B,) the days of the current episodes, as indices into ``table.midnights``.
        price_days: (B,) the days that supply the prices; equal to ``days`` unless prices are shuffled.
        lead_steps: (F,) lead time of each forecast, in steps.
        slot_hours: length of a step, in hours.
        full_rate: (N, R) the most that a station can use per step. This is the station's own limit, or the
            capacity of a group that it belongs to if that is smaller.
    """

    settings: SessionsConfig
    has_patience = False  # each session has its own deadline
    heuristics = SESSION_HEURISTICS

    Settings = SessionsConfig

    @classmethod
    def room_for_data(cls, problems: Sequence[EnvironmentConfig]) -> dict[str, Any]:
        """Return the stations, and an episode length that holds overnight stays, unless they are set."""
        problem = problems[0]
        sizes: dict[str, Any] = {}
        if problem.dynamics.sessions is None:  # a subclass, with its own options
            return sizes
        if not {"agent_names", "num_agents"} & problem.model_fields_set:
            stations = sorted({name for one in problems for name in read_whole_stays(one).stations})
            sizes |= {"agent_names": stations, "num_agents": len(stations)}
        if "max_episode_length" not in problem.model_fields_set:
            last = max(int(read_whole_stays(one).last.max()) for one in problems)
            sizes["max_episode_length"] = max(problem.max_episode_length, last)
        return sizes

    @classmethod
    def check_data(cls, problem: EnvironmentConfig) -> None:
        """Refuse doubtful files of the user's, and unscaled prices at which serving does not pay."""
        if (config := problem.dynamics.sessions) is None:
            return
        if not config.sessions.startswith(BUILTIN):
            trace = Trace(config.sessions, ["station_id", "arrival"], ["estimated_departure"], is_new=True)
            trace.identifiers("station_id")
            site_zone(config, EventTimes.read(trace, ["arrival"], ["departure"]))
        if config.price is not None and not config.price.startswith(BUILTIN):
            prices = checked_prices(config, read_whole_stays(problem).midnights.tz)
            if config.price_scale == 1.0 and (advice := _advice_on_high_prices(prices, problem)):
                raise ConfigurationError(advice)

    def __init__(self, problem: EnvironmentConfig, constraints: Constraints, num_envs: int) -> None:
        """Read the session and price files.

        Raises:
            TraceError: a file is missing or malformed, or prices do not cover the days.
            ConfigurationError: the numbers of agents and stations differ, or the time zone is unknown.
        """
        super().__init__(problem, constraints, num_envs)
        config = self.settings
        self.table = table = read_cached(
            [config.sessions, config.price],
            read_sessions,
            config,
            problem.capacities,
            self.episode_length,
            problem.agent_names,
        )
        if len(table.stations) != self.num_agents:
            raise ConfigurationError(
                f"environment.num_agents: must be {len(table.stations)}, the number of stations in "
                f"{config.sessions}, got {self.num_agents}. Set agent_names to select a subset of stations"
            )
        occupied = table.sum_by_slot(np.ones(len(table.agent)), self.episode_length) > 0.0  # (D, H)
        prices, leads = read_cached([config.price], slot_prices, config, table.midnights, occupied)
        # (D, H + 1, 1 + F), price and forecasts in each step; the last step is repeated
        self._prices = config.price_base + config.price_scale * np.concatenate(
            [prices, prices[:, -1:]], axis=1
        )
        self._weekend = table.midnights.day_of_week.to_numpy() >= 5  # (D,)
        self._kept = table.kept()  # (D,)
        self.slot_hours = config.slot_minutes / 60.0
        self.lead_steps = leads / config.slot_minutes
        steps = np.arange(self.episode_length)
        self._price_offsets = np.concatenate([[0.0], self.lead_steps])
        # (1 + F, H) interpolation weights of the price and forecasts for each future step
        self._interpolation = np.stack(
            [np.interp(steps, self._price_offsets, row) for row in np.eye(len(self._price_offsets))]
        )
        capacity = constraints.groups.min_over_groups(constraints.capacity[None])[0]  # (N or 1, R)
        self.full_rate = np.minimum(constraints.agent_limit, capacity)  # (N, R)
        self.num_features = 7 + len(leads) + (0 if config.plan is None else 3)
        self.days = self.price_days = np.zeros(num_envs, np.int64)  # (B,)
        if config.tariff:
            self._follow_clock_changes()
        if not config.sessions.startswith(BUILTIN):
            self._warn_of_distortions(occupied)

    def _follow_clock_changes(self) -> None:
        """Correct the prices of the days on which the time since midnight differs from the time of day."""
        midnights = self.table.midnights
        slot_seconds = 60.0 * self.settings.slot_minutes
        steps = np.add.outer(np.arange(self.episode_length + 1), self._price_offsets)  # (H + 1, 1 + F)
        utc = seconds_of(midnights.tz_convert(None))
        offsets = seconds_of(midnights.tz_localize(None).normalize()) - utc  # (D,)
        ends = utc + steps.max() * slot_seconds
        for day in np.flatnonzero(np.rint(wall_clock(ends, midnights.tz) - ends - offsets)):
            times = utc[day] + steps.ravel() * slot_seconds
            shift = np.rint(wall_clock(times, midnights.tz) - times - offsets[day]) / slot_seconds
            self._prices[day] += self.tariff(steps + shift.reshape(steps.shape)) - self.tariff(steps)

    def _warn_of_distortions(self, occupied: np.ndarray) -> None:
        """Warn of sessions that cannot be served in full, and of prices at which serving does not pay."""
        table = self.table
        for note in table.notes:
            warn_once(f"{self.settings.sessions}: {note}")
        servable = self.constraints.agent_limit[table.agent] * (table.last - table.first)[:, None]  # (J, R)
        excess = np.maximum(table.amount - servable, 0.0).sum()
        if excess > _MAX_UNSERVABLE_SHARE * table.amount.sum():
            warn_once(
                f"environment.constraints.agent_limits: {excess / table.amount.sum():.0%} of the demand in "
                f"{self.settings.sessions} is more than a station can deliver during the stay, so every "
                "policy loses it. Check that these are the stations' real limits"
            )
        prices = (self._prices[:, :-1, 0] + self.tariff(np.arange(self.episode_length)))[occupied]
        if advice := _advice_on_high_prices(prices, self.problem):
            warn_once(advice)

    def cut_off_share(self, world: World) -> np.ndarray:
        """Return the share (B,) of each day's demand that falls after the end of its episode."""
        return self.table.cut_off[self.days]

    def begin(self, rng: np.random.Generator, episode: int) -> World:
        """Start new episodes by choosing a recorded day to replay in each environment.

        If ``capacity_range`` is set, each episode's capacities are scaled by a random factor in that range.
        """
        num_days = len(self.table.midnights)
        if self.settings.order == "random":
            self.days = rng.integers(num_days, size=self.num_envs)
        else:
            self.days = self.choose_instances(num_days, rng, episode)
        self.price_days = self.days
        if self.settings.shuffle_prices:
            self.price_days = rng.integers(num_days, size=self.num_envs)
        low, high = self.settings.capacity_range
        self._capacity = None  # (B, K, R)
        if (low, high) != (1.0, 1.0):
            self._capacity = self.constraints.capacity * rng.uniform(low, high, (self.num_envs, 1, 1))
        # (H + 1, B, N) index of the session at each station in each step, or -1 if empty
        self._occupant = np.full((self.episode_length + 1, *self.cells[:2]), -1)
        for env_index, day in enumerate(self.days):
            for j in np.flatnonzero(self.table.episode == day):
                self._occupant[self.table.first[j] : self.table.last[j], env_index, self.table.agent[j]] = j
        return super().begin(rng, episode)

    def data_records(self) -> Records:
        """Return the sessions, each identified by its station and its arrival, in Unix or local time."""
        table = self.table
        stations = np.array(table.stations)[table.agent].tolist()
        midnights = np.array([midnight.timestamp() for midnight in table.midnights])
        unix = np.round(midnights[table.episode] + 3600.0 * self.slot_hours * table.arrival)
        local = np.round(wall_clock(unix, table.midnights.tz))
        keys, aliases = (list(zip(stations, times.tolist(), strict=True)) for times in (unix, local))
        played = np.isin(table.episode, self.days)
        return Records("sessions", self.settings.sessions, keys, played, aliases=aliases)

    def draw(self, rng: np.random.Generator, time: int) -> SessionsDraw:
        """Return the recorded events of step ``time``, such as arrivals, departures and prices."""
        session = self._occupant[time]  # (B, N)
        table = self.table
        present = session >= 0
        prices = self._prices[self.price_days, time] + self.tariff(time + self._price_offsets)  # (B, 1 + F)
        return SessionsDraw(
            arrivals=np.where(
                (present & (table.first[session] == time))[..., None], table.amount[session], 0.0
            ),
            capacity=self._capacity,
            price=np.repeat(prices[:, :1], self.num_resources, axis=1),  # (B, R)
            present=present,
            leaving=present & (table.last[session] == time + 1),
            announced=np.where(present, table.announced[session] - time, np.inf),
            time=time,
            arrived=np.where(present, table.arrival[session], np.inf),
            forecasts=prices[:, 1:],
            weekend=self._weekend[self.days, None],
            kept=self._kept[self.days, None],
        )

    def offer(self, world: World, draw: Draw) -> Offer:
        """Return this step's `Offer`, in which each station may request up to its remaining demand.

        If the option ``plan.choices`` is set, an agent picks one of several charging plans instead of an
        amount. The chosen plan then determines the agent's request.
        """
        assert isinstance(draw, SessionsDraw)
        offer = super().offer(world, draw)
        plan = self.settings.plan
        menu = None
        assert offer.pending is not None
        need = self.need(offer.pending)
        columns = self._features(draw, need)
        if plan is not None:
            stays = [plan.stay, *(plan.choices or ())]
            better, gained = self.waiting(draw, stays, plan.worth)  # (B, N, 1 + L)
            spare = np.where(need > 0.0, better[..., 0] - need, 0.0)  # (B, N) steps
            hours = spare * self.slot_hours / _UNIT_HOURS
            columns += [np.clip(-spare, 0.0, 1.0), hours, gained[..., 0]]
            if plan.choices is not None:
                share = np.clip(need[..., None] - better[..., 1:], 0.0, 1.0)  # (B, N, L)
                menu = share[..., None] * self.full_rate[:, None]  # (B, N, L, R)
        features = np.stack(np.broadcast_arrays(*columns), axis=2)  # (B, N, X)
        order = self.order(self.settings.service_order, draw, need)
        return replace(offer, order=order, menu=menu, features=features)

    def _features(self, draw: SessionsDraw, need: np.ndarray) -> list[np.ndarray]:
        """Return the observation features that describe each station's charging session and the prices.

        Agents observe these features in addition to their queues. Each is an array (B, N) or (B, 1).
        ``need`` (B, N) is the number of steps needed to serve the remaining demand. At empty stations, only
        the weekend and price features can be nonzero. Times are in units of 4 hours. The features are:

        - the time since the session arrived;
        - whether it announced a departure, and the time until that departure;
        - the time needed to serve the remaining demand at full rate;
        - the slack (time left minus time needed), and the ratio of time needed to time left, capped at 2;
        - whether it is a weekend;
        - each forecast minus the current price, which determines whether waiting pays.

        If the ``plan`` option is set, each session has a charging plan, which serves it in its most
        profitable steps. `offer` then appends three more features:

        - the rate at which that plan serves the session now, as a share of the full rate;
        - the spare time: the total duration of all later steps that are more profitable than the current
          one, minus the time needed to serve the remaining demand;
        - how much more a unit would earn in the best later step than it earns now.
        """
        assert draw.announced is not None
        hours = self.slot_hours / _UNIT_HOURS
        known = np.isfinite(draw.announced)  # (B, N)
        left = np.where(known, draw.announced, 0.0)
        return [
            np.where(np.isfinite(draw.arrived), draw.time - draw.arrived, 0.0) * hours,
            known,
            left * hours,
            need * hours,
            np.where(known, left - need, 0.0) * hours,
            np.where(known, np.minimum(need / np.maximum(left, 0.5), 2.0), 0.0),
            draw.weekend,
            *(forecast[:, None] - draw.price[:, :1] for forecast in draw.forecasts.T),
        ]

    def need(self, pending: np.ndarray) -> np.ndarray:
        """Return how many steps (B, N) each station needs to serve its ``pending`` demand (B, N, R).

        This assumes that the station is served at its maximum rate, ``full_rate``, in every step.
        """
        return (pending / self.full_rate).max(axis=2)

    def order(self, rule: str, draw: SessionsDraw, need: np.ndarray) -> np.ndarray | None:
        """Return sort keys (B, N) that determine the order in which the stations are served.

        The station with the lowest key is served first. ``rule`` is a value of the ``service_order`` setting.
        For the rule ``index``, the stations are served in index order, and the result is None.
        """
        if rule == "arrival":
            return draw.arrived
        if rule == "experience":
            return draw.expected_steps_left - need
        return {"index": None, "deadline": draw.left, "laxity": draw.left - need}[rule]

    def expected_prices(self, draw: SessionsDraw) -> np.ndarray:
        """Return the expected prices (B, H) from this step on.

        A price is the sum of the tariff, which is known exactly, and the market price. The market price is
        interpolated between the forecasts, and is held constant after the last forecast.
        """
        market_prices = np.column_stack([draw.price[:, 0], draw.forecasts]) - self.tariff(
            draw.time + self._price_offsets
        )
        return market_prices @ self._interpolation + self.tariff(draw.time + np.arange(self.episode_length))

    def tariff(self, steps: np.ndarray) -> np.ndarray:
        """Return the time-of-day tariff for each entry of ``steps``, multiplied by ``price_scale``.

        Each entry of ``steps`` is a time, given as the number of steps since midnight.
        """
        rates = sorted(self.settings.tariff.items())
        if not rates:
            return np.zeros(len(steps))
        begins, rate = np.array(rates, float).T
        # The previous day's last rate applies until the first listed hour.
        now = np.searchsorted(begins, steps * self.slot_hours % 24.0, side="right") - 1
        return self.settings.price_scale * rate[now]

    def waiting(
        self, draw: SessionsDraw, stays: Sequence[float], worth: float
    ) -> tuple[np.ndarray, np.ndarray]:
        """Compare the profit of serving each charging session now with the profit of serving it later.

        ``worth`` is the value of one served unit. Let p be the probability that a session stays for one more
        step. Serving a unit h steps from now then has an expected profit of ``p^h * (worth - price_h)``.
        ``stays`` lists L values of p, and the comparison is made once for each of them.

        If capacities are ignored, choosing when to serve is a fractional knapsack problem, which is solved by
        filling the most profitable steps first. A session that needs n steps at full rate should therefore be
        served now if fewer than n later steps are more profitable than the current step.

        Returns:
            Two arrays (B, N, L). The first counts the steps before the announced departure that are more
            profitable than the current step. The second is how much more a unit earns in the best later step
            than it earns now, or 0 if there is no later step.
        """
        prices = self.expected_prices(draw)  # (B, H)
        stay_probability = np.power.outer(stays, np.arange(self.episode_length))  # (L, H)
        gain = (stay_probability * (worth - prices[:, None])).transpose(0, 2, 1)  # (B, H, L)
        later = gain - gain[:, :1]
        # (B, N)
        last = np.clip(np.floor(draw.left), 1, max(self.episode_length - draw.time, 1)).astype(int) - 1
        cells = np.arange(len(last))[:, None], last
        better = np.cumsum(later > _TIE_TOLERANCE, axis=1)[cells]
        later[:, 0] = -np.inf
        return better, np.where(last[..., None] > 0, np.maximum.accumulate(later, axis=1)[cells], 0.0)

    def clock(self, time: int) -> tuple[float, float]:
        """Return sine and cosine of the time of day."""
        angle = 2.0 * math.pi * self.slot_hours / 24.0 * time
        return math.sin(angle), math.cos(angle)


def _advice_on_high_prices(prices: np.ndarray, problem: EnvironmentConfig) -> str | None:
    """Return a message if serving does not pay at many of the ``prices``."""
    value = problem.mean_weight * (1.0 + problem.loss_cost)
    if (share := np.mean(prices > value)) <= _MAX_UNPROFITABLE_SHARE:
        return None
    return (
        f"{SECTION}.price_scale: {share:.0%} of the prices exceed {value:g}, the value of a served unit, so "
        "the reward favours leaving cars uncharged. Set it to 0.001 for prices per MWh or 0.01 for cents, or "
        "raise environment.loss_cost"
    )
