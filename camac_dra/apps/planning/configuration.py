"""Generate a training configuration and its trace files from a demand table."""

import gzip
import os
from collections.abc import Mapping
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from camac_dra.apps.planning.demand.prices import Prices
from camac_dra.apps.planning.demand.series import Demand
from camac_dra.config.schema.yaml_format import inline_yaml
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.files import atomic_write_bytes, atomic_write_text
from camac_dra.utils.job_paths import persistent_output_path

CORRECTIONS = """\
Is that right? If not: --time COLUMN --agent COLUMN --resource COLUMN --amount COLUMN --kind COLUMN
--amount mean:COLUMN averages readings, --amount sum:COLUMN adds up events, --amount rows counts rows.
--agent none treats all rows as one agent. If there are several amount columns, each becomes an agent."""
_EQUAL_WEIGHTS = """\
  # All agents count equally. To favour some, set `weights: [2, 1, ...]`, with one weight per agent.
"""
_GUESSED = """\
  # GUESSED: the 90th percentile of total demand. Replace it with the real capacity per step.
"""
_NO_DEADLINE = """\
  # ASSUMED: unserved demand waits, and is lost only once an agent's backlog exceeds this many fair shares.
  backlog_limit: 8.0
  holding_cost: 0.05  # ASSUMED: share of a unit's value that each step of waiting costs
"""
_PATIENCE = """\
  # Late work is lost. Work done in time keeps its full value, however long it waited.
  holding_cost: 0.0
"""
_COSTS = """\
  # A weight is the value of a unit of work: the agent's relative --worth multiplied by {spread:g}.
  # That factor is the spread of the price in the training period, without its spikes.
  weights: {weights}
  # ASSUMED: late work loses its value, and costs a penalty of this many times its weight.
  # Together, that is at least twice the highest price in the training period.
  loss_cost: {loss_cost}
"""


@dataclass(frozen=True)
class Schedule:
    """Training settings for a generated configuration: the run length and the model."""

    episode_length: int  # steps
    num_episodes: int
    hidden_sizes: list[int] | None  # None: the default, as for the two optional settings below
    learning_rate: float
    bidding: str | None = None
    evaluation_interval: int | None = None


@dataclass(frozen=True)
class Costs:
    """The value of completed work and the cost of late work, in the same unit as the prices."""

    weights: list[float]  # by agent
    loss_cost: int
    spread: float  # of the price in the training period


@dataclass(frozen=True)
class Derived:
    """Optional inputs to a generated configuration, derived from deadlines, prices and the time zone."""

    schedule: Schedule | None = None  # None: the default for work without deadlines
    prices: Prices | None = None
    costs: Costs | None = None
    timezone: str | None = None
    price_settings: Mapping[str, Any] = field(default_factory=dict)  # of `replay`, such as price_unit


@dataclass(frozen=True)
class NewFiles:
    """The output paths of a configuration and its traces."""

    path: Path
    trace: Path

    @property
    def price_trace(self) -> Path:
        """The path of the price trace, which is written only if there are prices."""
        return self.path.with_suffix(".price.csv.gz")

    @classmethod
    def of(cls, source: Path, output: str | None, *, priced: bool = False) -> NewFiles:
        """Return the output paths for a table. If ``output`` is None, the files are named after the table.

        Raises:
            ConfigurationError: ``output`` is not a YAML file, or one of the files already exists.
        """
        path = Path(output or persistent_output_path(f"{Path(source.name.removesuffix('.gz')).stem}.yaml"))
        if path.suffix not in (".yaml", ".yml"):
            raise ConfigurationError(f"--output: must end in .yaml, got {str(path)!r}")
        new = cls(path, path.with_suffix(".trace.csv.gz"))
        if taken := [
            file for file in [new.path, new.trace] + [new.price_trace] * priced if os.path.exists(file)
        ]:
            raise ConfigurationError(f"--output: {taken[0]} already exists. Move it, or choose another name")
        return new

    def write(self, demand: Demand, source: Path, known: Mapping[str, Any], derived: Derived) -> None:
        """Write the YAML configuration and its trace files, keeping none of them if any write fails.

        ``known`` and ``derived`` are as in `configuration`.
        """
        traces = {self.trace: demand.trace()}
        price = None
        if derived.prices is not None:
            traces[self.price_trace] = derived.prices.trace(demand.times)
            price = f"./{self.price_trace.name}"
        name = " ".join(source.name.split())
        text = configuration(demand, name, f"./{self.trace.name}", known, derived, price)
        with ExitStack() as undo:  # the disk may be full
            for path, rows in traces.items():
                atomic_write_bytes(path, gzip.compress(rows.to_csv(index=False).encode(), 6, mtime=0))
                undo.callback(path.unlink)
            atomic_write_text(self.path, text)
            undo.pop_all()


def configuration(
    demand: Demand, source: str, trace: str, known: Mapping[str, Any], derived: Derived, price: str | None
) -> str:
    """Return the text of a YAML configuration, with comments, for training on the given demand.

    Args:
        demand: the demand in the trace.
        source: the name of the original table, for the comment in the first line.
        trace: the path of the demand trace, as written in the configuration.
        known: settings of ``environment`` that need not be guessed: ``resource_limits``, ``patience``,
            ``weights``, ``constraints``.
        derived: settings derived from deadlines and prices. Weights in ``derived`` override the weights in
            ``known``.
        price: the path of the price trace, if any, as written in the configuration.
    """
    episodes = max(40, round(160_000 / demand.episode_length))
    schedule = derived.schedule or Schedule(demand.episode_length, episodes, [64, 64], 0.002)
    first = demand.first_held_out
    ends = [time if demand.dated else float(time) for time in demand.times[first - 1 : first + 1]]
    last, held_out = map(inline_yaml, ends)
    capacities = known.get("resource_limits", demand.usual_peak())
    limits = "".join(f"    {inline_yaml(name)}: {units:.15g}\n" for name, units in capacities.items())
    guessed = "" if "resource_limits" in known else _GUESSED
    waiting = (
        f"  patience: {inline_yaml(known['patience'])}\n{_PATIENCE}" if "patience" in known else _NO_DEADLINE
    )
    weights = _format_weights(known, derived.costs)
    equal_weights_hint = "" if weights else _EQUAL_WEIGHTS
    constraints = _format_settings("  ", constraints=known.get("constraints"))
    replay = _format_settings("      ", price=price, **derived.price_settings, timezone=derived.timezone)
    return f"""\
# Made from {source}. Other settings have their defaults: docs/settings.md.

environment:
  agent_names: {inline_yaml(demand.agents)}
  num_resources: {len(demand.resources)}
{guessed}\
  resource_limits:
{limits}\
  whole_units: {inline_yaml(demand.counted())}  # resources that cannot be divided
{waiting}{weights}{constraints}\
  # ASSUMED: each resource is useful on its own. If jobs need all of them at once: `coupling: leontief`, and
  # `type: actor_critic` below.
  max_episode_length: {schedule.episode_length}  # steps per episode
  dynamics:
    kind: replay
    replay:
      demand: {inline_yaml(trace)}
{replay}\
      end: {last}
      # The held-out end of the trace runs as one episode, so that no backlog is dropped between episodes.
      evaluation: {{start: {held_out}, episode_length: {len(demand.times) - first}}}
{equal_weights_hint}  contention: 0.0  # above 0 if overload makes part of the capacity unusable

{_format_schedule(schedule)}"""


def _format_schedule(schedule: Schedule) -> str:
    """Return the sections ``model`` and ``training``."""
    design = _format_settings("  ", bidding=schedule.bidding, hidden_sizes=schedule.hidden_sizes)
    learned = "to forecast" if schedule.bidding == "forecast" else "the value of waiting"
    evaluation = _format_settings("  ", evaluation_interval=schedule.evaluation_interval)
    return f"""\
model:
  type: market  # agents learn {learned} and trade with each other; see docs/algorithms.md
{design}\
  learning_rate: {schedule.learning_rate}

training:
  num_episodes: {schedule.num_episodes}
{evaluation}\
  time_limit: 180  # seconds
  evaluation_episodes: 1
"""


def _format_weights(known: Mapping[str, Any], costs: Costs | None) -> str:
    """Return the YAML lines for the agents' weights, from ``costs`` if given, or else from ``known``."""
    if costs is None:
        return _format_settings("  ", weights=known.get("weights"))
    weights = inline_yaml(costs.weights)
    return _COSTS.format(spread=costs.spread, weights=weights, loss_cost=costs.loss_cost)


def _format_settings(indent: str, **settings: Any) -> str:
    """Return a line of YAML for each setting that is not None."""
    return "".join(
        f"{indent}{name}: {inline_yaml(value)}\n" for name, value in settings.items() if value is not None
    )
