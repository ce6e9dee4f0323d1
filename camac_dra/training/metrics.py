"""Training metrics: `MetricsTracker`, `Counters`, and the `TrainingHistory` stored in ``metrics.json``."""

import logging
import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import numpy as np

from camac_dra.migrations.stored_state import complete_metrics
from camac_dra.reporting.reports import MetricsExporter, flatten_metrics
from camac_dra.training.episode_means import mean_episode_metrics
from camac_dra.utils.errors import CheckpointError, ConfigurationError
from camac_dra.utils.files import StrPath

_log = logging.getLogger(__name__)
RECENT_EPISODES = 100  # number of episodes averaged in training.success_rate


class MetricsTracker:
    """Records named series of numbers, in order.

    A name may start with a section and a slash, as in ``training/episode_rewards``. `record` appends a number
    to a series. `set_value` stores a single value instead of a series.
    """

    def __init__(self) -> None:
        self._series: dict[str, list[float]] = {}
        self._values: dict[str, float] = {}

    def record(self, metric_name: str, value: float) -> None:
        """Append a number to a series.

        Raises:
            ConfigurationError: the value is not a number, or the name is already used for a single value.
        """
        self._check(metric_name, self._values)
        self._series.setdefault(metric_name, []).append(_to_float(metric_name, value))

    def set_value(self, metric_name: str, value: float) -> None:
        """Set a single value, such as an overall success rate, replacing any previous one.

        Raises:
            ConfigurationError: the value is not a number, or the name is already used for a series.
        """
        self._check(metric_name, self._series)
        self._values[metric_name] = _to_float(metric_name, value)

    def _check(self, name: str, others: Mapping[str, Any]) -> None:
        if not name or name in others or name.startswith("/") or name.endswith("/") or name.count("/") > 1:
            raise ConfigurationError(
                f"metric_name {name!r} cannot be used. It must be NAME or SECTION/NAME. The same name "
                "cannot be used for both a series (record) and a single value (set_value)"
            )

    def series(self, metric_name: str) -> list[float]:
        """Return a copy of a series, or an empty list if nothing was recorded under that name."""
        return list(self._series.get(metric_name, ()))

    def get_summary(self) -> dict[str, float]:
        """Return summary statistics of every series, together with the single values.

        Each series gives ``NAME/mean``, ``std``, ``min``, ``max``, ``last`` and ``count``. Non-finite numbers
        are ignored, except in ``last`` and ``count``.
        """
        return MetricsExporter().generate_summary_statistics(self.to_dict())

    def reset(self) -> None:
        """Remove all series and values."""
        self._series.clear()
        self._values.clear()

    def export(self, path: StrPath) -> None:
        """Write all metrics to a JSON file, or to a ``.csv`` table of name, index and value.

        In JSON, sections are objects, series are lists, and non-finite numbers are null. The write is atomic,
        and missing folders are created.

        Raises:
            OutputError: the path is not writable, or the disk is full.
            ConfigurationError: the suffix is neither ``.json`` nor ``.csv``.
        """
        suffix = Path(path).suffix.lower()
        if suffix not in (".json", ".csv"):
            raise ConfigurationError(f"the metrics path must end in .json or .csv, got {str(path)!r}")
        MetricsExporter(suffix.removeprefix(".")).export(self.to_dict(), path)

    def to_dict(self) -> dict[str, Any]:
        """Return all metrics as plain values, nested by section and name.

        A section that has the name of a metric is not nested: ``loss`` and ``loss/actor`` are both top-level.
        """
        nested: dict[str, Any] = {}
        everything: dict[str, Any] = {name: list(values) for name, values in self._series.items()}
        everything |= self._values
        for name, value in everything.items():
            section, _, rest = name.rpartition("/")
            if section and section not in everything:
                nested.setdefault(section, {})[rest] = value
            else:
                nested[name] = value
        return nested

    def load_dict(self, content: Mapping[str, Any]) -> None:
        """Replace all metrics with saved ones, as returned by `to_dict` or written to JSON by `export`.

        Raises:
            CheckpointError: the saved metrics are malformed. The tracker is left unchanged.
        """
        loaded = MetricsTracker()
        try:
            for name, value in flatten_metrics(content):
                if isinstance(value, Sequence) and not isinstance(value, str):
                    loaded._check(name, loaded._values)
                    loaded._series[name] = [_to_float(name, math.nan if v is None else v) for v in value]
                else:
                    loaded.set_value(name, math.nan if value is None else value)
        except (AttributeError, ConfigurationError) as error:
            raise CheckpointError(f"metrics must map names to numbers or lists of numbers: {error}") from None
        self._series = loaded._series
        self._values = loaded._values


def _to_float(name: str, value: Any) -> float:
    try:
        if not isinstance(value, (bool, str)) and np.ndim(value) == 0:
            return float(value)
    except TypeError, ValueError:
        pass
    raise ConfigurationError(f"metric {name!r} must be a number, got {value!r}")


CONFLICTS = "conflicts"  # key of an iteration's result: the metrics of RLlib's `ConflictResolution`
_CONFLICT_SOURCES = {"rate": "conflict_rate", "fairness": "jain", "gave_way": "granted"}
LAG = "off_policy_lag"  # mean lag of the sampling weights, in updates
LEARNER_METRICS = (  # the update metrics that are logged as curves
    *("loss", "policy_loss", "value_loss", "entropy", "explained_variance", "kl_from_sampling"),
    *("gradient_norm", "q_value", "td_error", "epsilon", "temperature", "learning_rate"),
    *("value_of_waiting", "value_of_winning"),
)
SCHEDULED = ("epsilon", "learning_rate")  # learner metrics that are the same for all policies
MAX_ROWS = 1000  # limit for the curves, and for the evaluations
MAX_EPISODES = 10_000  # number of episodes whose rewards and losses are kept
MAX_BREAKDOWN_SIZE = 20  # with more policies or agents than this, only the extremes are logged
Row = dict[str, float]
Breakdown = dict[str, Row]  # by metric, then by policy or agent


@dataclass
class Counters:
    """The progress counters of a run."""

    iterations: int = 0
    env_steps: int = 0
    agent_steps: int = 0
    episodes: int = 0


@dataclass
class TrainingHistory:
    """The metrics of a training run.

    The history is written to disk often, so its size is limited. TensorBoard has the full record.

    ``curves`` has one list per metric, with one entry per iteration. To stay within 1,000 entries, a long run
    keeps only every second iteration, then every fourth, and so on. None marks a missing value: for example,
    episode metrics are missing if no episode ended in that iteration.

    ``evaluations`` is also limited to 1,000 entries. It keeps the best evaluation, the latest evaluation, and
    a sample spread over the whole run.

    Every field except ``seconds`` is reproducible from the seed.
    """

    iterations: int = 0
    episode_rewards: list[float] = field(default_factory=list)  # `team_reward`, latest 10,000 episodes
    # The loss of the iteration in which each episode ended
    episode_losses: list[float | None] = field(default_factory=list)
    successes: list[float] = field(default_factory=list)  # success rates of the recent episodes
    curves: dict[str, list[float | None]] = field(default_factory=dict)
    evaluations: list[dict[str, Any]] = field(default_factory=list)
    by_policy: Breakdown = field(default_factory=dict)  # latest metrics, if there are several policies
    by_agent: Breakdown = field(default_factory=dict)  # latest metrics, if there are several agents
    seconds: float = 0.0  # total training time, across resumes

    def add_iteration(self, row: Row, episodes: Sequence[Mapping[str, float]]) -> None:
        """Add an iteration's `iteration_row`, and the metrics of each episode that ended during it."""
        if _curve_stride(self.iterations + 1) > _curve_stride(self.iterations):
            self.curves = {name: column[::2] for name, column in self.curves.items()}
        if self.iterations % _curve_stride(self.iterations + 1) == 0:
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
        """Add an evaluation result, which must include ``iteration`` and ``score``."""
        self.evaluations.append(evaluation)
        if len(self.evaluations) > MAX_ROWS:
            self.evaluations = _downsample(self.evaluations)

    def to_metrics(self) -> dict[str, Any]:
        """Return the content of ``metrics.json``, which later iterations and evaluations do not change."""
        last = self.evaluations[-1] if self.evaluations else {}
        return {
            "training": {
                "episode_rewards": list(self.episode_rewards),
                "episode_losses": list(self.episode_losses),
                "success_rate": float(np.mean(self.successes)) if self.successes else None,
                "recent_successes": list(self.successes),
            },
            "evaluation": {name: last.get(name) for name in ("avg_reward", "std_reward", "success_rate")},
            "iterations": self.iterations,
            "curves": {name: list(column) for name, column in self.curves.items()},
            "evaluations": list(self.evaluations),
            "by_policy": {name: extremes(values) for name, values in self.by_policy.items()},
            "by_agent": {name: extremes(values) for name, values in self.by_agent.items()},
            "timing": {"seconds": self.seconds},
        }

    @classmethod
    def from_metrics(cls, metrics: Mapping[str, Any]) -> TrainingHistory:
        """Rebuild a history from the result of `to_metrics`.

        Raises:
            CheckpointError: an entry is missing.
        """
        try:
            metrics = complete_metrics(metrics)
            training = metrics["training"]
            timing = metrics["timing"]
            return cls(
                iterations=int(metrics["iterations"]),
                episode_rewards=list(training["episode_rewards"]),
                episode_losses=list(training["episode_losses"]),
                successes=list(training["recent_successes"]),
                curves={name: list(column) for name, column in metrics["curves"].items()},
                evaluations=list(metrics["evaluations"]),
                by_policy=dict(metrics["by_policy"]),
                by_agent=dict(metrics["by_agent"]),
                seconds=float(timing["seconds"]),
            )
        except (KeyError, TypeError, AttributeError) as error:
            raise CheckpointError(f"the checkpoint's metrics.json is damaged: {error!r}") from None


def team_reward(episode: Mapping[str, float]) -> float:
    """Return the team's total reward in an episode, before credit assignment adjusts the agents' rewards.

    Evaluations report the same quantity.
    """
    return float(episode.get("earned", episode["reward"]))  # third-party environments assign no credit


def _curve_stride(iterations: int) -> int:
    """Return the number of iterations between entries of the training curves, a power of two."""
    return 1 << (max(iterations - 1, 0) // MAX_ROWS).bit_length()


def _downsample(evaluations: Sequence[dict[str, Any]]) -> list[dict[str, Any]]:
    """Keep at most ``MAX_ROWS / 2`` evaluations spread over the run, plus the latest and the best.

    Of those tied for best, early stopping needs the first, and the last produced the best checkpoint.
    """
    last = evaluations[-1]
    top = max(evaluation["score"] for evaluation in evaluations)
    best = [evaluation["iteration"] for evaluation in evaluations if evaluation["score"] == top]
    length = 1 << (2 * last["iteration"] // MAX_ROWS).bit_length()  # intervals later merge in pairs
    firsts = {
        evaluation["iteration"] // length: evaluation["iteration"] for evaluation in reversed(evaluations)
    }
    kept = {*firsts.values(), best[0], best[-1], last["iteration"]}
    return [evaluation for evaluation in evaluations if evaluation["iteration"] in kept]


def pop_by_agent(rows: Sequence[Row], prefix: str) -> Row:
    """Remove the metrics whose names are ``prefix`` and an agent's id, and return the latest values by id."""
    return {
        key.removeprefix(prefix): row.pop(key) for row in rows for key in list(row) if key.startswith(prefix)
    }


def iteration_row(
    result: Mapping[str, Any], counters: Mapping[str, int], episodes: Sequence[Mapping[str, float]]
) -> Row:
    """Return an iteration's counters and its metrics, averaged over policies or episodes, as a flat dict."""
    row: Row = {"iteration": counters["iterations"], **counters}
    del row["iterations"]
    for name, values in learner_metrics_by_policy(result).items():
        numbers = list(values.values())
        if np.isfinite(numbers).all():
            row[name] = float(np.mean(numbers))
    if result.get(LAG):  # there is no lag unless sampling overlaps with learning
        row[LAG] = float(result[LAG])
    row |= mean_episode_metrics(episodes)
    _log.debug("Iteration: %s", row)
    return row


def conflict_scalars(result: Mapping[str, Any], shows: Callable[[str], bool]) -> Row:
    """Return an iteration's `CONFLICTS` by TensorBoard tag, with ``gave_way`` averaged over the agents.

    Each is left out unless the run ``shows`` the episode metric that it comes from.
    """
    return {
        f"{CONFLICTS}/{name}": float(np.mean([*value.values()]) if isinstance(value, Mapping) else value)
        for name, value in result.get(CONFLICTS, {}).items()
        if shows(_CONFLICT_SOURCES.get(name, name))
    }


# Per-policy and per-agent breakdowns


def learner_metrics_by_policy(result: Mapping[str, Any]) -> Breakdown:
    """Return the learner's metrics for one training iteration, as ``{metric: {policy: value}}``."""
    policies = result.get("learners", {})
    by_metric = {
        name: {policy: float(metrics[name]) for policy, metrics in policies.items() if name in metrics}
        for name in LEARNER_METRICS
    }
    return {name: values for name, values in by_metric.items() if values}


def policy_breakdown(result: Mapping[str, Any]) -> Breakdown:
    """Return the per-policy metrics that have finite values.

    Scheduled hyperparameters are omitted, because they are the same for all policies.
    """
    learned = learner_metrics_by_policy(result).items()
    finite = {
        name: {policy: value for policy, value in values.items() if math.isfinite(value)}
        for name, values in learned
    }
    return {name: values for name, values in finite.items() if values and name not in SCHEDULED}


def agent_breakdown(agent_ids: Sequence[str], returns: np.ndarray) -> Breakdown:
    """Return each agent's mean of ``returns`` (episodes, N), over the episodes in which all are finite."""
    known = returns[np.isfinite(returns).all(axis=1)]
    return {"reward": dict(zip(agent_ids, known.mean(axis=0).tolist(), strict=True))} if len(known) else {}


def extremes(values: Row) -> Row:
    """Keep all ``values`` if at most `MAX_BREAKDOWN_SIZE`, else that many lowest and highest, ascending."""
    if len(values) <= MAX_BREAKDOWN_SIZE:
        return values
    ranked = sorted(values.items(), key=lambda item: item[1])
    half = MAX_BREAKDOWN_SIZE // 2
    return dict([*ranked[:half], *ranked[-half:]])


def breakdown_scalars(kind: str, names: Sequence[str], metrics: Breakdown) -> Row:
    """Convert metrics by ``"policy"`` or ``"agent"`` to scalars with tags such as ``loss_by_policy/agent_3``.

    A metric of more than `MAX_BREAKDOWN_SIZE` names gives only its extremes, ``least`` and ``most``, and
    their indices in ``names``, ``least_of`` and ``most_of``, which help to find a diverging policy.
    """
    row: Row = {}
    for quantity, values in metrics.items():
        points = values
        if len(values) > MAX_BREAKDOWN_SIZE:
            lowest = min(values, key=values.__getitem__)
            highest = max(values, key=values.__getitem__)
            points = {"least": values[lowest], "most": values[highest]}
            points |= {"least_of": names.index(lowest), "most_of": names.index(highest)}
        row |= {f"{quantity}_by_{kind}/{name}": value for name, value in points.items()}
    return row
