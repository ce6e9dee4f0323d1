"""Settings of the environment's dynamics: synthetic demand, replayed traces, and jobs with deadlines."""

import math
import re
from collections.abc import Iterator
from contextlib import suppress
from datetime import date
from typing import Annotated, Any, Literal
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from pydantic import AfterValidator, BeforeValidator, Field

from camac_dra.config.schema.base import (
    DOTTED,
    KEEPS_CODE,
    Count,
    File,
    NonNegative,
    Positive,
    Probability,
    Section,
    Text,
    setting,
)
from camac_dra.config.schema.conditions import If
from camac_dra.config.schema.scenarios import CURRENT_READING, KINDS, READING, ScenarioTraits, declared_traits
from camac_dra.migrations.settings import pin_reading_version
from camac_dra.utils.errors import did_you_mean

_DAY_MINUTES = 1440
_OWN_SECTION = ("synthetic", "replay", "sessions")
ALWAYS = "always"  # the value of ``price_published`` for a repeating tariff
DAY_AHEAD = "13:00"  # a typical ``price_published`` for a day-ahead market

Order = Literal["random", "sequential"]
Stay = Annotated[float, Field(gt=0, le=1)]


def _check_day(text: str) -> str:
    with suppress(ValueError):
        if date.fromisoformat(text).isoformat() == text:
            return text
    raise ValueError(f"must be a date in the form YYYY-MM-DD, got {text!r}")


def _check_timezone(name: str) -> str:
    try:
        ZoneInfo(name)
    except ZoneInfoNotFoundError, ValueError, OSError:
        raise ValueError(f"must be a time zone such as Europe/Berlin or UTC, got {name!r}") from None
    return name


def _check_schedule(value: Any) -> str:
    if isinstance(value, str) and re.fullmatch(f"{ALWAYS}|([01]?[0-9]|2[0-3]):[0-5][0-9]", value):
        return value
    # YAML 1.1 parsers, such as PyYAML, read an unquoted 13:00 as the number 780.
    raise ValueError(f'must be a time of day in quotes, such as "13:00", or "{ALWAYS}", got {value!r}')


def _check_range(bounds: list[float]) -> list[float]:
    if bounds[0] > bounds[1]:
        raise ValueError(f"must be [low, high] with low <= high, got {bounds}")
    return bounds


def _parse_hour(hour: Any) -> Any:
    """Convert an hour given as a string to an int, since JSON keys are always strings."""
    return int(hour) if isinstance(hour, str) and re.fullmatch("[0-9]{1,2}", hour) else hour


Hour = Annotated[int, Field(ge=0, le=23), BeforeValidator(_parse_hour)]
Day = Annotated[str, AfterValidator(_check_day)]
Timezone = Annotated[str, AfterValidator(_check_timezone)]
PublicationSchedule = Annotated[str, BeforeValidator(_check_schedule)]
Range = Annotated[list[Positive], Field(min_length=2, max_length=2), AfterValidator(_check_range)]


class SyntheticConfig(Section):
    """Settings for synthetic dynamics.

    Demand has a daily cycle, noise and bursts. Prices vary with the time of day. Resources can have outages,
    and agents can be absent.

    The demand that arrives for each agent and resource is
    ``load * capacity / N * base * day * noise * burst / E[burst]``.
    """

    load: NonNegative = setting(0.85, "Set the mean demand as a fraction of capacity.")
    base_concentration: Positive | None = setting(
        3.0,
        "Set the concentration of the Dirichlet distribution from which the agents' shares of demand are "
        "drawn, per episode and resource. If null, the shares are equal.",
    )
    day_length: Positive = setting(50.0, "Set the number of steps in the daily cycle of demand and price.")
    day_amplitude: Probability = setting(
        0.6, "Set the amplitude of the daily demand cycle, relative to the mean."
    )
    phase_spread: NonNegative = setting(
        0.6, "Set the standard deviation of the agents' phases in the daily cycle, in radians."
    )
    noise: Annotated[float, Field(ge=0, le=10)] = setting(
        0.4,
        "Set the sigma of the lognormal noise (with mean 1) that multiplies each agent's demand in each "
        "step.",
    )
    burst_probability: Probability = setting(
        0.03, "Set the probability of a demand burst per agent and step."
    )
    burst_size: NonNegative = setting(4.0, "Demand is multiplied by this factor during a burst.")
    price_base: NonNegative = setting(1.0, "Set the mean price of one fair share.")
    price_amplitude: NonNegative = setting(0.9, "Set the amplitude of the daily price cycle.")
    outage_probability: Probability = setting(
        0.0, "Set the probability of an outage per group, resource and step."
    )
    outage_fraction: Probability = setting(0.5, "An outage removes this fraction of the capacity.")
    outage_duration: Count = setting(10, "An outage lasts this many steps.")
    leave_probability: Probability = setting(0.0, "Set the probability per step that an active agent leaves.")
    join_probability: Probability = setting(0.1, "Set the probability per step that an absent agent rejoins.")
    yield_low: Annotated[float, Field(gt=0, le=1)] = setting(
        1.0, "The service yield is drawn from [yield_low, 1] per episode, agent and resource."
    )


class ReplayEvaluation(Section):
    """The trace used for evaluation. Settings that are not listed here are the same as in training."""

    demand: File | None = setting(
        None, "Give the path of the demand trace. If null, the training trace is used."
    )
    price: File | None = setting(
        None, "Give the path of the price trace. If null, the price trace from training is used."
    )
    capacity: File | None = setting(
        None, "Give the path of the capacity trace. If null, the capacity trace from training is used."
    )
    start: float | Text | None = setting(
        None, "Set the first timestamp to use. If null, the trace is used from its beginning."
    )
    end: float | Text | None = setting(
        None, "Set the last timestamp to use. If null, the trace is used to its end."
    )
    order: Order = setting(
        "sequential",
        "Choose whether episodes start at random points or cover consecutive parts of the trace.",
    )
    episode_length: Count | None = setting(
        None,
        "Set the number of steps per evaluation episode. If null, environment.max_episode_length is used.",
    )


class PriceTableConfig(Section):
    """The layout of a price file, as in the options ``--price_column`` and so on of `init`."""

    column: Text | None = setting(None, "Name the column of prices. If null, it is detected.")
    time: Text | None = setting(None, "Name the column of times. If null, it is detected.")
    forecast: Text | None = setting(None, "Name the column of price forecasts, if there is one.")
    timezone: Text | None = setting(
        None, "Give the time zone of times that have no UTC offset. If null, it is detected."
    )
    node: Text | None = setting(None, "Name the node to use, if the file has prices for several.")
    stamps: Literal["start", "end"] | None = setting(
        None, "Choose whether a time marks the start or the end of its interval. If null, this is detected."
    )


class ReplayConfig(Section):
    """Settings for replaying a recorded demand trace.

    The trace is a CSV file with the columns timestamp, agent_id, resource_type and amount. Any other columns
    are ignored.

    A missing row means no demand. Timestamps are evenly spaced numbers or ISO 8601 dates. Prices are per fair
    share (capacity divided by the number of agents), on the same scale as the agents' weights.
    """

    demand: File = Field(
        description="Give the path of the demand trace, a .csv or .csv.gz file with the columns timestamp, "
        "agent_id, resource_type and amount."
    )
    price: File | None = setting(
        None,
        "Give the path of a price trace with the columns timestamp, resource_type and price. Its timestamps "
        "must match those of the demand trace. Prices may be negative.",
    )
    price_published: PublicationSchedule | None = setting(
        None,
        "Give the local time, such as '13:00', from which the next day's prices are known, or 'always' for "
        "a repeating tariff. If null, a price is not known before its step.",
    )
    price_forecast: bool = setting(
        False,
        "Publish the price trace's column `forecast` in advance, instead of the price. An empty cell means "
        "that there is no forecast.",
    )
    price_unit: Text | None = setting(
        None, "Give the unit of the prices, such as EUR/MWh or gCO2eq/kWh. Only reports use it."
    )
    price_table: PriceTableConfig | None = setting(
        None, "This section tells `deploy --price` how to read its file. If null, the layout is detected."
    )
    capacity: File | None = setting(
        None,
        "Give the path of a trace of the pool's total capacity, with the columns timestamp, resource_type "
        "and amount.",
    )
    price_base: NonNegative = setting(0.0, "Resources that are missing from the price trace have this price.")
    start: float | Text | None = setting(
        None, "Set the first timestamp to use. If null, the trace is used from its beginning."
    )
    end: float | Text | None = setting(
        None, "Set the last timestamp to use. If null, the trace is used to its end."
    )
    order: Order = setting(
        "random",
        "Choose whether episodes start at random points or cover consecutive parts of the trace. In "
        "consecutive order, each parallel environment takes the next part, and workers draw parts at random.",
    )
    day_length: Positive | None = setting(
        None,
        "Set the length in steps of the cycle whose phase the agents observe. If null, the cycle is one day "
        "when timestamps are dates, and there is no cycle otherwise.",
    )
    timezone: Timezone | None = setting(
        None,
        "Give the time zone of the trace, such as Europe/Berlin. Agents deployed on a real plant read the "
        "time of day in this zone. If null, the UTC offset of the timestamps is used. If they have no "
        "offset, the zone of the machine that runs deploy is used.",
    )
    evaluation: ReplayEvaluation | None = setting(
        None, "This section selects the trace for evaluation. If null, the training trace is used."
    )

    def contradictions(self) -> Iterator[tuple[str, str]]:
        """Check that the settings which describe prices have prices to describe."""
        for name in ("price_published", "price_unit", "price_table"):
            if self.price is None and getattr(self, name) is not None:
                yield name, "needs a price trace. Set `price`, or remove this setting"
        if self.price_forecast and self.price_published is None:
            yield "price_forecast", 'needs the time of publication. Set `price_published`, such as "13:00"'

    def held_out(self) -> ReplayConfig:
        """Return these replay settings with the overrides from the ``evaluation`` subsection applied."""
        return _held_out(self, self.evaluation)


class SessionsEvaluation(Section):
    """The days used for evaluation. Settings that are not listed here are the same as in training."""

    sessions: File | None = setting(
        None, "Give the path of the sessions file, or builtin:NAME. If null, the training file is used."
    )
    price: File | None = setting(
        None, "Give the path of the price file, or builtin:NAME. If null, the training file is used."
    )
    start: Day | None = setting(
        None, "Set the first day to use, as YYYY-MM-DD. If null, the trace is used from its first day."
    )
    end: Day | None = setting(
        None, "Set the last day to use, as YYYY-MM-DD. If null, the trace is used to its last day."
    )
    order: Order = setting("sequential", "Choose whether episodes cover random or consecutive days.")
    capacity_range: Range | None = setting(
        None, "Set the range [low, high] of the capacity multiplier. If null, the training range is used."
    )

    def contradictions(self) -> Iterator[tuple[str, str]]:
        """Check that ``end`` is not before ``start``."""
        yield from _check_day_order(self.start, self.end)


class SessionPlan(Section):
    """The schedule that a session, such as a vehicle's charging visit, would follow without coordination.

    The schedule uses the most profitable steps before the session's departure. The profit of a unit served h
    steps from now is ``stay^h * (worth - price_h)``, where ``price_h`` is the current price forecast for that
    step. A session is served at once if its announced departure has passed, or if it announced no departure.
    """

    stay: Stay = setting(
        0.994,
        "Set the probability that a session stays for one more step, regardless of its announced departure.",
    )
    worth: Positive = setting(16.0, "Set the value of one served unit, in the same unit as the price.")
    choices: list[Stay] | None = setting(
        None,
        "List one `stay` probability for each action level. An agent's action selects the probability "
        "used to compute its schedule. The agent then requests the scheduled amount, regardless of "
        "max_multiple. If null, each action level stands for an amount to request.",
        min_length=2,
    )


class SessionsConfig(Section):
    """Settings for sessions: jobs that arrive at a station and need a given amount by a deadline.

    Examples are vehicle charging sessions, batch jobs and bookings.

    ``environment.agent_names`` selects the stations. By default, all stations in the sessions file are used,
    sorted by name.

    An episode starts at local midnight on a day with sessions. Demand that is still unserved when its
    session or the episode ends is lost.
    """

    sessions: File = Field(
        description="Give the path of a CSV or Excel file, or builtin:NAME. Its columns are station_id, "
        "arrival, departure, amount and, optionally, estimated_departure. Amounts are in unit-hours (kWh "
        "for a resource in kW); with several resources, use one amount_RESOURCE column for each."
    )
    price: File | None = setting(
        None,
        "Give the path of any table that `init --price` reads, or builtin:NAME. Columns such as "
        "forecast_60min are forecasts. Prices may be negative. If null, only price_base is used.",
    )
    price_table: PriceTableConfig | None = setting(
        None, "This section says how to read the price file. If null, the layout is detected."
    )
    start: Day | None = setting(
        None, "Set the first day to use, as YYYY-MM-DD. If null, the trace is used from its first day."
    )
    end: Day | None = setting(
        None, "Set the last day to use, as YYYY-MM-DD. If null, the trace is used to its last day."
    )
    order: Order = setting(
        "random",
        "Choose whether episodes cover random days or consecutive days. Consecutive days begin with the "
        "first day, and each parallel environment takes the next day. Workers draw days at random.",
    )
    timezone: Text | None = setting(
        None,
        "Give the site's time zone, such as America/Los_Angeles. Days begin in it, and it applies to times "
        "without a UTC offset. If null, the offsets of the sessions are used, or else the prices' zone.",
    )
    slot_minutes: Annotated[float, Field(gt=0, le=1440)] = setting(
        5.0, "Set the length of a step in minutes."
    )
    plan: SessionPlan | None = setting(
        None,
        "Compute a plan for each agent, which is the schedule that the agent would follow without "
        "coordination. The agent observes the amount planned for the current step. If null, no plan is "
        "computed.",
    )
    shuffle_prices: bool = setting(
        False,
        "Give each training episode the prices of a random day. Evaluation uses each day's own prices.",
    )
    service_order: Literal["index", "arrival", "deadline", "laxity", "experience"] = setting(
        "index",
        "Choose which sessions are served first: those with the lowest index, the earliest arrival, the "
        "earliest announced departure (deadline) or the least slack (laxity). The experience option also "
        "uses slack, but first corrects the announced departure times based on the sessions of the last "
        "two weeks.",
        If.FIRST_COME,
    )
    tariff: dict[Hour, NonNegative] = setting(
        dict,
        "Add a time-of-use tariff to the price. Map each starting hour to its rate, for example {0: 0.13, "
        "16: 0.5, 21: 0.13}.",
    )
    price_scale: NonNegative = setting(1.0, "Multiply the price, including the tariff, by this factor.")
    price_base: NonNegative = setting(0.0, "Add this constant to the price.")
    capacity_range: Range = setting(
        lambda: [1.0, 1.0],
        "Multiply the capacity by a factor that is drawn from [low, high] in each episode.",
    )
    evaluation: SessionsEvaluation | None = setting(
        None, "This section selects the days for evaluation. If null, the training days are used."
    )

    def contradictions(self) -> Iterator[tuple[str, str]]:
        """Check the order of the days, and that no forecast is selected by name."""
        yield from _check_day_order(self.start, self.end)
        if self.price_table is not None and self.price_table.forecast is not None:
            yield "price_table.forecast", "must be null for sessions. Name the column like forecast_60min"

    def held_out(self) -> SessionsConfig:
        """Return these settings with the overrides from the ``evaluation`` subsection applied."""
        return _held_out(self.model_copy(update={"shuffle_prices": False}), self.evaluation)


def slots_per_day(sessions: SessionsConfig) -> int:
    """Return the number of steps that cover 24 hours."""
    return math.ceil(_DAY_MINUTES / sessions.slot_minutes)


class DynamicsConfig(Section):
    """The scenario, which determines the demand in each step and the effect of the grants."""

    kind: Annotated[str, KEEPS_CODE] = setting(
        "synthetic",
        f"Choose the scenario: one of {', '.join(KINDS)}, or the dotted path of a custom Dynamics class.",
    )
    options: dict[str, Any] = setting(
        dict,
        "This mapping holds the scenario's own settings. Those under `evaluation` override the others "
        "during evaluation.",
        If.SCENARIO,
    )
    synthetic: SyntheticConfig = setting(
        SyntheticConfig, "This section configures generated demand.", If.SYNTHETIC
    )
    replay: ReplayConfig | None = setting(
        None, "This section configures demand that is replayed from a trace.", If.TRACE
    )
    sessions: SessionsConfig | None = setting(
        None, "This section configures sessions with deadlines.", If.SESSIONS
    )
    traits: ScenarioTraits | None = setting(
        None,
        "Leave this section out. It is filled in from a custom Dynamics class, and stored with the run.",
        exclude_if=lambda traits: traits is None,
    )

    def settle(self) -> dict[str, str]:
        """Record the traits of a custom class, which imports it unless they are recorded already."""
        object.__setattr__(self, "traits", self.known_traits if re.fullmatch(DOTTED, self.kind) else None)
        return {}

    def __getstate__(self) -> dict[Any, Any]:
        return super().__getstate__() | {READING: CURRENT_READING}

    def __setstate__(self, state: dict[Any, Any]) -> None:
        """Restore a pickle, as in RLlib's checkpoints. One without the mark keeps its reading of orders."""
        super().__setstate__(state)
        if READING not in state:
            pin_reading_version({"environment": {"dynamics": {"options": self.options}}}, 1)

    @property
    def known_traits(self) -> ScenarioTraits | None:
        """The scenario's recorded traits, or else those of its class; None if that cannot be imported."""
        is_recorded = self.traits is not None and self.traits.kind == self.kind and self.kind not in KINDS
        return self.traits if is_recorded else declared_traits(self.kind)

    @property
    def family(self) -> str:
        """``kind``, or the built-in scenario whose section a subclass uses instead of ``options``."""
        base = self.value_at("traits.extends")
        has_section = base in ("replay", "sessions") and getattr(self, base) is not None
        return base if has_section and not self.options else self.kind

    @property
    def built_in_kind(self) -> str | None:
        """``kind`` if it is built in, or else the built-in scenario that it is known to extend."""
        return self.kind if self.kind in KINDS else self.value_at("known_traits.extends")

    def scenario_defaults(self) -> dict[str, Any]:
        """Return the environment's defaults in this scenario, or in the built-in one that it extends."""
        kind = self.built_in_kind
        defaults = dict(KINDS[kind].defaults) if kind in KINDS else {}
        if kind == "sessions" and self.sessions is not None:
            defaults["max_episode_length"] = slots_per_day(self.sessions)
        return defaults

    def contradictions(self) -> Iterator[tuple[str, str]]:
        """Check that ``kind`` is a built-in name or a dotted path, and that its settings are present.

        For example, ``kind: replay`` requires a ``replay`` subsection.
        """
        if self.kind not in KINDS and not re.fullmatch(DOTTED, self.kind):
            rule = (
                f"must be one of {', '.join(KINDS)}, or the dotted path of a Dynamics class, got "
                f"{self.kind!r}"
            )
            yield "kind", f"{rule}.{did_you_mean(self.kind, KINDS)}"
        if self.kind in _OWN_SECTION and getattr(self, self.kind) is None:
            yield self.kind, f"is required when dynamics.kind is {self.kind!r}"
        if not isinstance(self.options.get("evaluation", {}), dict):
            yield "options.evaluation", f"must be a mapping of options, got {self.options['evaluation']!r}"

    def held_out(self) -> DynamicsConfig:
        """Return the dynamics for evaluation, which use the held-out days or traces if there are any."""
        replay = self.replay and self.replay.held_out()
        sessions = self.sessions and self.sessions.held_out()
        options = {**self.training_options, **self.options.get("evaluation", {})}
        return self.model_copy(update={"replay": replay, "sessions": sessions, "options": options})

    @property
    def evaluation_length(self) -> int | None:
        """The number of steps in a held-out episode, or None if it is the same as in training."""
        if "evaluation" in self.options:
            length = self.options["evaluation"].get(self.value_at("known_traits.length_option"))
            return length if isinstance(length, int) and length > 0 else None  # the scenario checks it
        evaluation = self.replay.evaluation if self.family == "replay" and self.replay else None
        return None if evaluation is None else evaluation.episode_length

    @property
    def publishes_prices(self) -> bool:
        """Whether prices, or forecasts of them, are declared to be known ahead of time."""
        if self.family == "replay":
            return self.replay is not None and self.replay.price_published is not None
        return self.options.get("price_published") is not None

    @property
    def has_price_trace(self) -> bool:
        """Whether the dynamics replay a price trace."""
        traits = self.known_traits
        if traits is not None and traits.extends == "replay":
            return traits.has_price_trace or bool(self.value_at("replay.price") or self.options.get("price"))
        return traits is not None and traits.has_price_trace

    @property
    def training_options(self) -> dict[str, Any]:
        """The scenario's ``options`` for training, which are all its entries except ``evaluation``."""
        return {name: value for name, value in self.options.items() if name != "evaluation"}


def _held_out[Traced: ("ReplayConfig", "SessionsConfig")](
    training: Traced, evaluation: ReplayEvaluation | SessionsEvaluation | None
) -> Traced:
    """Return the ``training`` settings of a replay or sessions scenario, overridden by ``evaluation``.

    A field that is None in ``evaluation`` normally keeps its training value. The exceptions are ``start`` and
    ``end``, which are copied even if they are None. If there is no ``evaluation`` section, ``training`` is
    returned unchanged.
    """
    if evaluation is None:
        return training
    # The episode length belongs to the environment section.
    overrides = evaluation.model_dump(exclude={"episode_length"})
    changed = {
        name: value for name, value in overrides.items() if value is not None or name in ("start", "end")
    }
    return training.model_copy(update={**changed, "evaluation": None})


def _check_day_order(start: str | None, end: str | None) -> Iterator[tuple[str, str]]:
    if start is not None and end is not None and start > end:
        yield "end", f"must not be before start ({start}), got {end!r}"
