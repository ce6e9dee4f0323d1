"""Settings of the dynamics: synthetic demand, replay of a trace, sessions with deadlines at stations."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import suppress
from datetime import date
from typing import Annotated, Any, Literal, TypeVar
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from pydantic import AfterValidator, BeforeValidator, Field

from camac_dra.utils.errors import did_you_mean
from camac_dra.utils.schema.base import (
    DOTTED,
    Count,
    File,
    NonNegative,
    Positive,
    Probability,
    Section,
    Text,
    setting,
)
from camac_dra.utils.schema.conditions import If

# What ``dynamics.kind`` knows by name. A new field is a class in environment/scenarios/ and a line here.
KINDS: dict[str, str] = {
    "synthetic": "camac_dra.environment.dynamics.synthetic.SyntheticDynamics",
    "replay": "camac_dra.environment.dynamics.replay.ReplayDynamics",
    "sessions": "camac_dra.environment.scenarios.smart_grid.sessions.SessionsDynamics",
    "cloud": "camac_dra.environment.scenarios.cloud.Cloud",
    "manufacturing": "camac_dra.environment.scenarios.manufacturing.Manufacturing",
    "supply_chain": "camac_dra.environment.scenarios.supply_chain.SupplyChain",
    "edge": "camac_dra.environment.scenarios.edge.Edge",
    "iot": "camac_dra.environment.scenarios.iot.Iot",
    "gpu_carbon": "camac_dra.environment.scenarios.gpu_carbon.GpuCarbon",
}
_OWN_SECTION = ("synthetic", "replay", "sessions")

Order = Literal["random", "sequential"]
_Traced = TypeVar("_Traced", "ReplayConfig", "SessionsConfig")
Stay = Annotated[float, Field(gt=0, le=1)]


def _day(text: str) -> str:
    with suppress(ValueError):
        if date.fromisoformat(text).isoformat() == text:
            return text
    raise ValueError(f"must be a day as YYYY-MM-DD, got {text!r}")


def _timezone(name: str) -> str:
    try:
        ZoneInfo(name)
    except (ZoneInfoNotFoundError, ValueError, OSError):
        raise ValueError(f"must be a time zone such as Europe/Berlin or UTC, got {name!r}") from None
    return name


def _rising(given: list[float]) -> list[float]:
    if given[0] > given[1]:
        raise ValueError(f"must be [low, high] with low <= high, got {given}")
    return given


def _number(hour: Any) -> Any:
    """Take an hour written as a name, as JSON has them."""
    return int(hour) if isinstance(hour, str) and re.fullmatch("[0-9]{1,2}", hour) else hour


Hour = Annotated[int, Field(ge=0, le=23), BeforeValidator(_number)]
Day = Annotated[str, AfterValidator(_day)]
Timezone = Annotated[str, AfterValidator(_timezone)]
Range = Annotated[list[Positive], Field(min_length=2, max_length=2), AfterValidator(_rising)]


class SyntheticConfig(Section):
    """Arrivals with a daily cycle, noise and bursts; time-of-use prices, outages and absences.

    Arrivals of agent i and resource r: ``load * capacity / N * base * day * noise * burst / E[burst]``.
    """

    load: NonNegative = setting(0.85, "mean demand as a share of capacity")
    base_concentration: Positive | None = setting(
        3.0,
        "Dirichlet concentration of the agents' shares, drawn per episode and resource; null: equal shares",
    )
    day_length: Positive = setting(50.0, "steps in the daily cycle of demand and price")
    day_amplitude: Probability = setting(0.6, "swing of demand around its mean")
    phase_spread: NonNegative = setting(0.6, "standard deviation of the agents' phases in radians")
    noise: Annotated[float, Field(ge=0, le=10)] = setting(
        0.4, "sigma of the lognormal noise per agent and step (its mean is 1)"
    )
    burst_probability: Probability = setting(0.03, "probability of a burst per agent and step")
    burst_size: NonNegative = setting(4.0, "demand multiplier during a burst")
    price_base: NonNegative = setting(1.0, "mean price of one fair share")
    price_amplitude: NonNegative = setting(0.9, "swing of the price over the day")
    outage_probability: Probability = setting(0.0, "probability of an outage per group, resource and step")
    outage_fraction: Probability = setting(0.5, "share of capacity lost in an outage")
    outage_duration: Count = setting(10, "length of an outage in steps")
    leave_probability: Probability = setting(0.0, "probability per step that a present agent leaves")
    join_probability: Probability = setting(0.1, "probability per step that an absent agent rejoins")
    yield_low: Annotated[float, Field(gt=0, le=1)] = setting(
        1.0, "service yield is drawn per episode, agent and resource from [yield_low, 1]"
    )


class ReplayEvaluation(Section):
    """The trace to evaluate on; other settings are the same as in training."""

    demand: File | None = setting(None, "path of the demand trace; null: as in training")
    price: File | None = setting(None, "path of the price trace; null: as in training")
    capacity: File | None = setting(None, "path of the capacity trace; null: as in training")
    start: float | Text | None = setting(None, "first timestamp; null: the trace's first")
    end: float | Text | None = setting(None, "last timestamp; null: the trace's last")
    order: Order = setting("sequential", "random starts, or consecutive stretches")
    episode_length: Count | None = setting(None, "steps per episode; null: environment.max_episode_length")


class ReplayConfig(Section):
    """Replay of a trace: CSV with the columns timestamp, agent_id, resource_type, amount (others ignored).

    A missing row means no demand. Timestamps are evenly spaced numbers or ISO 8601 dates. Prices are per fair
    share (capacity divided by the number of agents), on the same scale as the agents' weights.
    """

    demand: File = Field(
        description="path of the demand trace (.csv or .csv.gz): timestamp, agent_id, resource_type, amount"
    )
    price: File | None = setting(
        None, "path of a price trace with the demand's timestamps: timestamp, resource_type, price"
    )
    capacity: File | None = setting(
        None, "path of a trace of the whole pool's capacity: timestamp, resource_type, amount"
    )
    price_base: NonNegative = setting(0.0, "price of resources missing from the price trace")
    start: float | Text | None = setting(None, "first timestamp used; null: the trace's first")
    end: float | Text | None = setting(None, "last timestamp used; null: the trace's last")
    order: Order = setting("random", "random starts, or consecutive stretches, one per environment copy")
    day_length: Positive | None = setting(
        None, "steps in the cycle whose phase agents see; null: a day if timestamps are dates, otherwise none"
    )
    timezone: Timezone | None = setting(
        None,
        "time zone of the trace's clock, such as Europe/Berlin, in which agents on a real plant read the "
        "time of day; null: the timestamps' offset, or else the zone of the machine that runs deploy",
    )
    evaluation: ReplayEvaluation | None = setting(None, "trace to evaluate on; null: as in training")

    def held_out(self) -> ReplayConfig:
        """Return the settings for evaluation."""
        return _held_out(self, self.evaluation)


class SessionsEvaluation(Section):
    """The days to evaluate on; other settings are the same as in training."""

    sessions: File | None = setting(None, "path of the sessions, or builtin:NAME; null: as in training")
    price: File | None = setting(None, "path of the prices, or builtin:NAME; null: as in training")
    start: Day | None = setting(None, "first day used, YYYY-MM-DD; null: the trace's first")
    end: Day | None = setting(None, "last day used, YYYY-MM-DD; null: the trace's last")
    order: Order = setting("sequential", "random or consecutive days")
    capacity_range: Range | None = setting(
        None, "range [low, high] of the capacity factor; null: as in training"
    )

    def contradictions(self) -> Iterator[tuple[str, str]]:
        """Days must not be upside down."""
        yield from _upside_down(self.start, self.end)


class SessionPlan(Section):
    """The plan a session would follow on its own: use the most profitable steps before its departure.

    By the current forecasts, a unit served h steps later gains ``stay^h * (worth - price_h)``. Sessions that
    are overdue or announced no departure are served at once.
    """

    stay: Stay = setting(0.994, "probability that a session stays one more step, ignoring its announced end")
    worth: Positive = setting(16.0, "value of a served unit, in the unit of the price")
    choices: list[Stay] | None = setting(
        None,
        "one value of stay per action level: an agent picks one and requests what that plan would, "
        "regardless of max_multiple; null: levels are amounts",
        min_length=2,
    )


class SessionsConfig(Section):
    """Jobs that arrive at stations with an amount and a deadline: charging sessions, batch jobs, bookings.

    ``environment.agent_names`` selects the stations; the default is all in the file, sorted by name.

    An episode starts at local midnight on a day with sessions. Demand that is still unserved when its
    session or the episode ends is lost.
    """

    sessions: File = Field(
        description="path of a CSV or .csv.gz, or builtin:NAME: station_id, arrival, departure, amount in "
        "unit-hours (kWh for a resource in kW; amount_RESOURCE with several), estimated_departure (optional)"
    )
    price: File | None = setting(
        None,
        "path of a CSV or .csv.gz, or builtin:NAME: time, price, forecast_XXmin (optional); null: price_base "
        "alone",
    )
    start: Day | None = setting(None, "first day used, YYYY-MM-DD; null: the trace's first")
    end: Day | None = setting(None, "last day used, YYYY-MM-DD; null: the trace's last")
    order: Order = setting("random", "random days, or consecutive days from the first, one per env copy")
    timezone: Text | None = setting(
        None, "time zone of the days, such as America/Los_Angeles; null: the timestamps' own offset"
    )
    slot_minutes: Annotated[float, Field(gt=0, le=1440)] = setting(5.0, "length of a step in minutes")
    plan: SessionPlan | None = setting(None, "show agents their own plan for this step; null: off")
    shuffle_prices: bool = setting(
        False, "give each training episode the prices of a random day; evaluation uses the real ones"
    )
    service_order: Literal["index", "arrival", "deadline", "laxity", "experience"] = setting(
        "index",
        "serve by lowest index, earliest arrival, earliest announced departure or least slack; experience: "
        "least slack, with announced stays corrected by those of the last two weeks",
        If.FIRST_COME,
    )
    tariff: dict[Hour, NonNegative] = setting(
        dict, "time-of-use tariff added to the price, as rates by starting hour: {0: 0.13, 16: 0.5, 21: 0.13}"
    )
    price_scale: NonNegative = setting(1.0, "price multiplier, which also applies to the tariff")
    price_base: NonNegative = setting(0.0, "constant added to the price")
    capacity_range: Range = setting(
        lambda: [1.0, 1.0], "capacity multiplier, drawn per episode from [low, high]"
    )
    evaluation: SessionsEvaluation | None = setting(None, "days to evaluate on; null: as in training")

    def contradictions(self) -> Iterator[tuple[str, str]]:
        """Days must not be upside down."""
        yield from _upside_down(self.start, self.end)

    def held_out(self) -> SessionsConfig:
        """Return the settings for evaluation."""
        return _held_out(self.model_copy(update={"shuffle_prices": False}), self.evaluation)


class DynamicsConfig(Section):
    """The scenario: what agents may request in each step, and what happens to the grants."""

    kind: str = setting(
        "synthetic", f"one of {', '.join(KINDS)}, or the dotted path of a Dynamics of your own"
    )
    options: dict[str, Any] = setting(
        dict,
        "the scenario's own settings; those under `evaluation` override the others during evaluation",
        If.SCENARIO,
    )
    synthetic: SyntheticConfig = setting(SyntheticConfig, "generated demand", If.SYNTHETIC)
    replay: ReplayConfig | None = setting(None, "demand from a trace", If.TRACE)
    sessions: SessionsConfig | None = setting(None, "sessions with deadlines", If.SESSIONS)

    def contradictions(self) -> Iterator[tuple[str, str]]:
        """The kind must be known or a path, and some need settings of their own."""
        if self.kind not in KINDS and not re.fullmatch(DOTTED, self.kind):
            rule = f"must be one of {', '.join(KINDS)}, or the dotted path of a Dynamics, got {self.kind!r}"
            yield "kind", f"{rule}.{did_you_mean(self.kind, KINDS)}"
        if self.kind in _OWN_SECTION and getattr(self, self.kind) is None:
            yield self.kind, f"is needed with dynamics.kind {self.kind!r}"
        if not isinstance(self.options.get("evaluation", {}), dict):
            yield "options.evaluation", f"must be a mapping of options, got {self.options['evaluation']!r}"

    def held_out(self) -> DynamicsConfig:
        """Return the dynamics that evaluation plays on: other days or traces where the section has them."""
        replay = self.replay and self.replay.held_out()
        sessions = self.sessions and self.sessions.held_out()
        options = {**self.training_options, **self.options.get("evaluation", {})}
        return self.model_copy(update={"replay": replay, "sessions": sessions, "options": options})

    @property
    def evaluation_length(self) -> int | None:
        """Steps of a held-out episode; None: as in training."""
        if self.kind == "gpu_carbon":
            length = self.options.get("evaluation", {}).get("episode_length")
            return length if isinstance(length, int) and length > 0 else None  # the scenario checks it
        evaluation = self.replay.evaluation if self.kind == "replay" and self.replay else None
        return None if evaluation is None else evaluation.episode_length

    @property
    def has_price_trace(self) -> bool:
        """Whether queued work pays a recorded price."""
        replayed = self.kind == "replay" and self.replay is not None and self.replay.price is not None
        return replayed or self.kind == "gpu_carbon"

    @property
    def training_options(self) -> dict[str, Any]:
        """``options`` without those for evaluation."""
        return {name: value for name, value in self.options.items() if name != "evaluation"}


def _held_out(training: _Traced, evaluation: ReplayEvaluation | SessionsEvaluation | None) -> _Traced:
    """Return the training's settings with those of evaluation in their place; a range is never inherited."""
    if evaluation is None:
        return training
    own = evaluation.model_dump(exclude={"episode_length"})  # which is the environment's
    changed = {name: value for name, value in own.items() if value is not None or name in ("start", "end")}
    return training.model_copy(update={**changed, "evaluation": None})


def _upside_down(start: str | None, end: str | None) -> Iterator[tuple[str, str]]:
    if start is not None and end is not None and start > end:
        yield "end", f"must not be before start ({start}), got {end!r}"
