"""From demand to a configuration that trains on it, and the traces that it plays."""

from __future__ import annotations

import gzip
import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from camac_dra.tables.demand import Demand
from camac_dra.tables.options import Columns
from camac_dra.tables.prices.alignment import Prices
from camac_dra.tables.reading import read_demand
from camac_dra.utils.command_line import module_command
from camac_dra.utils.config.config_file import inline_yaml
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.file_handler import atomic_write_bytes, atomic_write_text

CORRECTIONS = """\
Is that right? If not: --time COLUMN --agent COLUMN --resource COLUMN --amount COLUMN --kind COLUMN
--amount mean:COLUMN averages readings, --amount sum:COLUMN adds up events, --amount rows counts rows.
--agent none treats all rows as one agent, or each column of amounts as an agent."""
_ALIKE = """\
  # All agents count equally. To favour some: weights: [2, 1, ...], one for each agent.
"""
_GUESSED = """\
  # GUESSED: the 90th percentile of total demand. Replace it with the real capacity per step.
"""
_FOR_EVER = """\
  # ASSUMED: unserved demand waits, and is lost only once an agent's backlog exceeds this many fair shares.
  backlog_limit: 8.0
  holding_cost: 0.05  # ASSUMED: share of a unit's value that each step of waiting costs
"""
_PATIENCE = """\
  # Late work is lost. Work done in time keeps its full value, however long it waited.
  holding_cost: 0.0
"""
_COSTS = """\
  # A unit of work is worth the mean price of the training time, {mean:g}, times its relative --worth.
  weights: {weights}
  # ASSUMED: late work costs {times} times its worth, which is at least twice the highest price in training.
  loss_cost: {loss_cost}
"""


def read_and_ask(
    path: Path, columns: Columns, ask: Callable[[str], str], deadlines: Sequence[float] = ()
) -> Demand:
    """Return the demand in a table; where another column fits nearly as well, its owner chooses.

    ``ask`` shows a question and returns the answer. Anything but 2 keeps the column that fits best.
    """
    demand = read_demand(path, columns, deadlines=deadlines)
    while demand.close:
        role, (best, other) = next(iter(demand.close.items()))
        try:
            answer = ask(f"Which is right for --{role}? 1: {best!r}, 2: {other!r} [1] ")
        except EOFError:  # Ctrl-D
            answer = ""
        columns = replace(columns, **{role: other if answer.strip() == "2" else best})
        demand = read_demand(path, columns, deadlines=deadlines)
    return demand


def as_options(columns: Columns) -> list[str]:
    """Return the words of a command line that name these columns."""
    given = {f"--{role}": column for role, column in vars(columns).items() if column is not None}
    return [word for pair in given.items() for word in pair]


@dataclass(frozen=True)
class Schedule:
    """The length of the training, and the network that it trains."""

    episode_length: int  # steps
    num_episodes: int
    hidden_sizes: list[int]
    learning_rate: float


@dataclass(frozen=True)
class Costs:
    """The value of work and the cost of lateness, in the unit of the prices."""

    weights: list[float]  # by agent
    loss_cost: int
    mean_price: float  # in the training time


@dataclass(frozen=True)
class Derived:
    """The parts of a configuration that follow from patience, prices and the time zone."""

    schedule: Schedule | None = None  # None: that for work without deadlines
    prices: Prices | None = None
    costs: Costs | None = None
    timezone: str | None = None


@dataclass(frozen=True)
class NewFiles:
    """Where a configuration and its traces are written."""

    path: Path
    trace: Path

    @property
    def price_trace(self) -> Path:
        """The file of the prices, if there are any."""
        return self.path.with_suffix(".price.csv.gz")

    @classmethod
    def of(cls, source: Path, output: str | None, *, priced: bool = False) -> NewFiles:
        """Return the files that are made from a table; without ``output`` they are named after it.

        Raises:
            ConfigurationError: ``output`` is no YAML file, or one of the files is there already.
        """
        path = Path(output or f"{Path(source.name.removesuffix('.gz')).stem}.yaml")
        if path.suffix not in (".yaml", ".yml"):
            raise ConfigurationError(f"--output: must end in .yaml, got {str(path)!r}")
        new = cls(path, path.with_suffix(".trace.csv.gz"))
        if taken := [
            file for file in [new.path, new.trace] + [new.price_trace] * priced if os.path.exists(file)
        ]:
            raise ConfigurationError(
                f"--output: {taken[0]} is there already: move it away, or name another file"
            )
        return new

    def write(
        self,
        demand: Demand,
        source: Path,
        known: Mapping[str, Any] | None = None,
        derived: Derived | None = None,
    ) -> None:
        """Write all files, or none; ``known`` and ``derived`` are as `configuration` takes them."""
        traces = {self.trace: demand.trace()}
        price = None
        if derived is not None and derived.prices is not None:
            traces[self.price_trace] = derived.prices.trace()
            price = f"./{self.price_trace.name}"
        name = " ".join(source.name.split())
        text = configuration(demand, name, f"./{self.trace.name}", known or {}, derived, price)
        with ExitStack() as undo:  # the disk may be full
            for path, rows in traces.items():
                atomic_write_bytes(path, gzip.compress(rows.to_csv(index=False).encode(), 6, mtime=0))
                undo.callback(path.unlink)
            atomic_write_text(self.path, text)
            undo.pop_all()


def close_calls(demand: Demand, source: Path, columns: Columns, said: Sequence[str] = ()) -> Iterator[str]:
    """Yield what to do where another column fits a role nearly as well; ``said`` are further options."""
    for role, names in demand.close.items():
        others = as_options(replace(columns, **{role: None}))
        given = ["init", source, *others, *said, "--output", "FILE.yaml", f"--{role}"]
        either = " or ".join(map(repr, names))
        yield f"A close call: {role} may be {either}. Say which, and write another file:"
        for name in names:
            yield module_command("camac_dra.run", *given, name)


def configuration(
    demand: Demand,
    source: str,
    trace: str,
    known: Mapping[str, Any],
    derived: Derived | None = None,
    price: str | None = None,
) -> str:
    """Return a commented configuration that trains on ``trace``, the path of ``demand.trace()``.

    Args:
        demand: what the trace holds.
        source: what it was made from, for the first line.
        trace: as the configuration names it.
        known: settings of ``environment`` that need not be guessed: ``resource_limits``, ``patience``,
            ``weights``, ``constraints``.
        derived: settings that follow from patience and prices; its weights replace the known ones.
        price: the path of the price trace, as the configuration names it.
    """
    derived = derived or Derived()
    episodes = max(40, round(160_000 / demand.episode_length))
    schedule = derived.schedule or Schedule(demand.episode_length, episodes, [64, 64], 0.002)
    first = demand.first_held_out
    ends = [time if demand.dated else float(time) for time in demand.times[first - 1 : first + 1]]
    last, held_out = map(inline_yaml, ends)
    capacities = known.get("resource_limits", demand.usual_peak())
    limits = "".join(f"    {inline_yaml(name)}: {units:.15g}\n" for name, units in capacities.items())
    guessed = "" if "resource_limits" in known else _GUESSED
    waiting = (
        f"  patience: {inline_yaml(known['patience'])}\n{_PATIENCE}" if "patience" in known else _FOR_EVER
    )
    weights = _weights(known, derived.costs)
    alike = "" if weights else _ALIKE
    constraints = _lines("  ", constraints=known.get("constraints"))
    replay = _lines("      ", price=price, timezone=derived.timezone)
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
  max_episode_length: {schedule.episode_length}  # steps of an episode
  dynamics:
    kind: replay
    replay:
      demand: {inline_yaml(trace)}
{replay}\
      end: {last}
      # The last part of the trace, which training never sees, in one piece: nothing that waits is forgotten.
      evaluation: {{start: {held_out}, episode_length: {len(demand.times) - first}}}
{alike}  contention: 0.0  # above 0 if overload makes part of the capacity unusable

model:
  type: market  # agents learn what waiting is worth to them, and trade: docs/market.md
  hidden_sizes: {inline_yaml(schedule.hidden_sizes)}
  learning_rate: {schedule.learning_rate}

training:
  num_episodes: {schedule.num_episodes}
  time_limit: 180  # seconds
  evaluation_episodes: 1
"""


def _weights(known: Mapping[str, Any], costs: Costs | None) -> str:
    """Return the YAML lines for the value of work: derived ``costs``, else the known weights, else none."""
    if costs is None:
        return _lines("  ", weights=known.get("weights"))
    weights = inline_yaml(costs.weights)
    return _COSTS.format(
        mean=costs.mean_price, weights=weights, times=costs.loss_cost + 1, loss_cost=costs.loss_cost
    )


def _lines(indent: str, **settings: Any) -> str:
    """Return a line of YAML for each setting that is not None."""
    return "".join(
        f"{indent}{name}: {inline_yaml(value)}\n" for name, value in settings.items() if value is not None
    )
