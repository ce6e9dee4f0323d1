"""What happened in a training: `MetricsTracker`, `Counters`, and the `History` in ``metrics.json``."""

from __future__ import annotations

import logging
import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import numpy as np

from camac_dra.utils.errors import CheckpointError, ConfigurationError
from camac_dra.utils.file_handler import StrPath
from camac_dra.utils.reporting.reports import MetricsExporter, flat

_log = logging.getLogger(__name__)
RECENT_EPISODES = 100  # episodes that training.success_rate is the mean of


class MetricsTracker:
    """Series of numbers by name, in the order in which they came.

    A name with a slash belongs to a section: ``training/episode_rewards``. ``record`` adds to a series;
    ``set_value`` replaces a single number.
    """

    def __init__(self) -> None:
        self._series: dict[str, list[float]] = {}
        self._values: dict[str, float] = {}

    def record(self, metric_name: str, value: float) -> None:
        """Add a number to a series.

        Raises:
            ConfigurationError: it is no number, or the name is that of a single value.
        """
        self._check(metric_name, self._values)
        self._series.setdefault(metric_name, []).append(_number(metric_name, value))

    def set_value(self, metric_name: str, value: float) -> None:
        """Set a single number, such as a success rate over everything, in place of the one before.

        Raises:
            ConfigurationError: it is no number, or the name is that of a series.
        """
        self._check(metric_name, self._series)
        self._values[metric_name] = _number(metric_name, value)

    def _check(self, name: str, others: Mapping[str, Any]) -> None:
        if not name or name in others or name.startswith("/") or name.endswith("/") or name.count("/") > 1:
            raise ConfigurationError(
                "metric_name must be NAME or SECTION/NAME, and either a series or a single value, "
                f"got {name!r}"
            )

    def series(self, metric_name: str) -> list[float]:
        """Return a copy of what was recorded under a name; empty where nothing was."""
        return list(self._series.get(metric_name, ()))

    def get_summary(self) -> dict[str, float]:
        """Return ``NAME/mean``, ``std``, ``min``, ``max``, ``last`` and ``count`` of every series, and the
        single values by their names.

        Numbers that are not finite are left out of all but ``last`` and ``count``.
        """
        return MetricsExporter().generate_summary_statistics(self.to_dict())

    def reset(self) -> None:
        """Forget everything."""
        self._series.clear()
        self._values.clear()

    def export(self, path: StrPath) -> None:
        """Write everything into a file: JSON, or by the suffix ``.csv`` a table of name, index and value.

        In JSON sections are objects, series lists, and what is not finite is null. The file is there whole,
        or all is as it was; missing folders are made.

        Raises:
            OutputError: it cannot be written there, or the disk is full.
            ConfigurationError: the suffix is another one.
        """
        suffix = Path(path).suffix.lower()
        if suffix not in (".json", ".csv"):
            raise ConfigurationError(f"path of metrics must end in .json or .csv, got {str(path)!r}")
        MetricsExporter(suffix.removeprefix(".")).export(self.to_dict(), path)

    def to_dict(self) -> dict[str, Any]:
        """Return everything as plain values by section and name."""
        nested: dict[str, Any] = {}
        everything: dict[str, Any] = {name: list(values) for name, values in self._series.items()}
        for name, value in {**everything, **self._values}.items():
            section, _, rest = name.rpartition("/")
            (nested.setdefault(section, {}) if section else nested)[rest] = value
        return nested

    def load_dict(self, content: Mapping[str, Any]) -> None:
        """Hold what `to_dict` returned, or what a JSON file of `export` has, and nothing else.

        Raises:
            CheckpointError: it is something else; then nothing has changed.
        """
        loaded = MetricsTracker()
        try:
            for name, value in flat(content):
                if isinstance(value, Sequence) and not isinstance(value, str):
                    loaded._check(name, loaded._values)
                    loaded._series[name] = [_number(name, math.nan if v is None else v) for v in value]
                else:
                    loaded.set_value(name, math.nan if value is None else value)
        except (AttributeError, ConfigurationError) as error:
            raise CheckpointError(f"metrics must be numbers and lists of them by name: {error}") from None
        self._series = loaded._series
        self._values = loaded._values


def _number(name: str, value: Any) -> float:
    try:
        if not isinstance(value, (bool, str)) and np.ndim(value) == 0:
            return float(value)
    except (TypeError, ValueError):
        pass
    raise ConfigurationError(f"value of the metric {name!r} must be a number, got {value!r}")


LAG = "off_policy_lag"  # updates between the weights that sampled and those that learned, on average
LEARNER_METRICS = (  # what learners say of an update, and becomes a curve
    *("loss", "policy_loss", "value_loss", "entropy", "explained_variance", "kl_from_sampling"),
    *("gradient_norm", "q_value", "td_error", "epsilon", "temperature", "learning_rate"),
    *("value_of_waiting", "value_of_winning"),
)
SCHEDULED = ("epsilon", "learning_rate")  # of these: the same for all policies
MAX_ROWS = 1000  # of the curves, and of the evaluations
MAX_EPISODES = 10_000  # whose rewards and losses are kept
MAX_BREAKDOWN_SIZE = 20  # policies or agents that are written down each by itself; of more, the extremes are
Row = dict[str, float]
Breakdown = dict[str, Row]  # by quantity, and by policy or agent


@dataclass
class Counters:
    """How far a training has come."""

    iterations: int = 0
    env_steps: int = 0
    agent_steps: int = 0
    episodes: int = 0


@dataclass
class History:
    """What happened so far, within bounds, as it is written again and again; TensorBoard's events have all.

    ``curves`` has a list per quantity, with a row for every iteration; in a long training for every second,
    fourth and so on, at most 1,000. None stands where a quantity had no value (measures of episodes, in
    iterations in which none ended). Of ``evaluations`` there are as many: in a long training the best one,
    the latest ones, and others from all of it. Everything but ``seconds`` is the same whenever the seed is
    the same.
    """

    iterations: int = 0
    episode_rewards: list[float] = field(default_factory=list)  # `team_reward`, latest 10,000 episodes
    # Loss of the iteration in which it ended
    episode_losses: list[float | None] = field(default_factory=list)
    successes: list[float] = field(default_factory=list)  # success rates of the recent episodes
    curves: dict[str, list[float | None]] = field(default_factory=dict)
    evaluations: list[dict[str, Any]] = field(default_factory=list)
    by_policy: Breakdown = field(default_factory=dict)  # latest figures, where there are several policies
    by_agent: Breakdown = field(default_factory=dict)  # the same, where there are several agents
    seconds: float = 0.0  # of training, over all sessions

    def add_iteration(self, row: Row, episodes: Sequence[Mapping[str, float]]) -> None:
        """Add what `iteration_row` made of an iteration, and the episodes that ended in it."""
        if _interval(self.iterations + 1) > _interval(self.iterations):
            self.curves = {name: column[::2] for name, column in self.curves.items()}
        if self.iterations % _interval(self.iterations + 1) == 0:
            rows = len(next(iter(self.curves.values()), ()))
            for name in dict.fromkeys([*self.curves, *row]):
                self.curves.setdefault(name, [None] * rows).append(row.get(name))
        self.iterations += 1
        self.episode_rewards.extend(map(team_reward, episodes))
        self.episode_losses.extend([row.get("loss")] * len(episodes))
        self.successes.extend(
            float(episode["success_rate"]) for episode in episodes if "success_rate" in episode
        )
        del self.successes[:-RECENT_EPISODES]
        del self.episode_rewards[:-MAX_EPISODES], self.episode_losses[:-MAX_EPISODES]

    def add_evaluation(self, evaluation: dict[str, Any]) -> None:
        """Add an evaluation: its ``iteration``, its ``score``, and more."""
        self.evaluations.append(evaluation)
        if len(self.evaluations) > MAX_ROWS:
            self.evaluations = _downsample(self.evaluations)

    def to_metrics(self) -> dict[str, Any]:
        """Return the content of ``metrics.json``: ``training`` and ``evaluation`` as specified, and more."""
        last = self.evaluations[-1] if self.evaluations else {}
        return {
            "training": {
                "episode_rewards": self.episode_rewards,
                "episode_losses": self.episode_losses,
                "success_rate": float(np.mean(self.successes)) if self.successes else None,
                "recent_successes": self.successes,
            },
            "evaluation": {name: last.get(name) for name in ("avg_reward", "std_reward", "success_rate")},
            "iterations": self.iterations,
            "curves": self.curves,
            "evaluations": self.evaluations,
            "by_policy": {name: extremes(values) for name, values in self.by_policy.items()},
            "by_agent": {name: extremes(values) for name, values in self.by_agent.items()},
            "timing": {"seconds": self.seconds},
        }

    @classmethod
    def from_metrics(cls, metrics: Mapping[str, Any]) -> History:
        """Return the history that `to_metrics` described.

        Raises:
            CheckpointError: something is missing.
        """
        try:
            training = metrics["training"]
            timing = metrics["timing"]
            return cls(
                iterations=int(metrics.get("iterations", len(metrics["curves"].get("iteration", ())))),
                episode_rewards=list(training["episode_rewards"]),
                episode_losses=list(training["episode_losses"]),
                successes=list(training["recent_successes"]),
                curves={name: list(column) for name, column in metrics["curves"].items()},
                evaluations=list(metrics["evaluations"]),
                by_policy=dict(metrics.get("by_policy", {})),
                by_agent=dict(metrics.get("by_agent", {})),
                seconds=float(timing["seconds"]),
            )
        except (KeyError, TypeError, AttributeError) as error:
            raise CheckpointError(f"metrics.json of the checkpoint is damaged: {error!r}") from None


def team_reward(episode: Mapping[str, float]) -> float:
    """Return what a team earned in an episode, as evaluations say it: before that is credited to agents."""
    return float(episode.get("earned", episode["reward"]))  # others' environments credit nothing


def training_score(row: Row) -> float | None:
    """Return an iteration's mean return on the scale of the validation score; None if no episode ended."""
    return row.get("return_per_agent", row.get("earned"))


def _interval(iterations: int) -> int:
    """Return how many iterations there are from one row of the curves to the next: 1, 2, 4, ..."""
    return 1 << (max(iterations - 1, 0) // MAX_ROWS).bit_length()


def _downsample(evaluations: Sequence[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return the best evaluations, the last one, and the first one in each of at most half as many equal
    parts of the training as there are `MAX_ROWS`.

    Among equally good ones, early stopping counts from the earliest, and the best checkpoint is the latest.
    """
    last = evaluations[-1]
    top = max(evaluation["score"] for evaluation in evaluations)
    best = [evaluation["iteration"] for evaluation in evaluations if evaluation["score"] == top]
    length = 1 << (2 * last["iteration"] // MAX_ROWS).bit_length()  # parts later merge two by two
    firsts = {
        evaluation["iteration"] // length: evaluation["iteration"] for evaluation in reversed(evaluations)
    }
    kept = {*firsts.values(), best[0], best[-1], last["iteration"]}
    return [evaluation for evaluation in evaluations if evaluation["iteration"] in kept]


def mean_episode_metrics(episodes: Iterable[Mapping[str, float]]) -> dict[str, float]:
    """Return the mean of each measure over the episodes that have it; empty where there are none."""
    columns: dict[str, list[float]] = {}
    for episode in episodes:
        for name, value in episode.items():
            columns.setdefault(name, []).append(value)
    return {name: float(np.mean(column)) for name, column in columns.items()}


def iteration_row(
    result: Mapping[str, Any], counters: Mapping[str, int], episodes: Sequence[Mapping[str, float]]
) -> Row:
    """Return the numbers of one iteration: counters, losses (mean over policies), measures."""
    row: Row = {
        "iteration": counters["iterations"],
        **{k: v for k, v in counters.items() if k != "iterations"},
    }
    for name, values in learner_metrics_by_policy(result).items():
        numbers = list(values.values())
        if np.isfinite(numbers).all():
            row[name] = float(np.mean(numbers))
    if result.get(LAG):  # where sampling does not overlap with learning there is none
        row[LAG] = float(result[LAG])
    row |= mean_episode_metrics(episodes)
    _log.debug("Iteration: %s", row)
    return row


# One policy or agent beside the others


def learner_metrics_by_policy(result: Mapping[str, Any]) -> Breakdown:
    """Return what learners said of an iteration: a number for each policy that learned, by quantity."""
    policies = result.get("learners", {})
    found = {
        name: {policy: float(metrics[name]) for policy, metrics in policies.items() if name in metrics}
        for name in LEARNER_METRICS
    }
    return {name: values for name, values in found.items() if values}


def policies_apart(result: Mapping[str, Any]) -> Breakdown:
    """Return what tells policies apart: all of `learner_metrics_by_policy` that is finite and not scheduled."""
    learned = learner_metrics_by_policy(result).items()
    finite = {
        name: {agents: value for agents, value in values.items() if math.isfinite(value)}
        for name, values in learned
    }
    return {name: values for name, values in finite.items() if values and name not in SCHEDULED}


def agents_apart(agent_ids: Sequence[str], returns: np.ndarray) -> Breakdown:
    """Return the mean ``returns`` (episodes, N) of each agent; nothing where no episode is known whole."""
    known = returns[np.isfinite(returns).all(axis=1)]
    return {"reward": dict(zip(agent_ids, known.mean(axis=0).tolist(), strict=True))} if len(known) else {}


def extremes(values: Row) -> Row:
    """Return all values, of more than `MAX_BREAKDOWN_SIZE` half as many of the least and of the most, in order."""
    if len(values) <= MAX_BREAKDOWN_SIZE:
        return values
    ranked = sorted(values.items(), key=lambda item: item[1])
    half = MAX_BREAKDOWN_SIZE // 2
    return dict([*ranked[:half], *ranked[-half:]])


def curves_apart(kind: str, names: Sequence[str], metrics: Breakdown) -> Row:
    """Return a point for the curve of each policy or agent (``kind``), such as ``loss_by_policy/agent_3``.

    Of more than `MAX_BREAKDOWN_SIZE` there are the ``least`` and the ``most`` instead, and ``least_of`` and
    ``most_of`` say whose they are, by the place in ``names``, from 0: one that diverges has ``most_of`` to
    itself.
    """
    row: Row = {}
    for quantity, values in metrics.items():
        points = values
        if len(values) > MAX_BREAKDOWN_SIZE:
            least = min(values, key=values.__getitem__)
            most = max(values, key=values.__getitem__)
            points = {"least": values[least], "most": values[most]}
            points |= {"least_of": names.index(least), "most_of": names.index(most)}
        row |= {f"{quantity}_by_{kind}/{name}": value for name, value in points.items()}
    return row
