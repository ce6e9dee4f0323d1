"""The names of the episode metrics, and the one by which policies are ranked."""

import math
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Literal

from camac_dra.config.schema import EnvironmentConfig
from camac_dra.config.schema.third_party import INFO
from camac_dra.utils.errors import ConfigurationError

SHARED_METRICS = (  # of an episode in any scenario: those of `compute_episode_metrics`, and ``earned``
    *("reward", "earned", "efficiency", "success_rate", "jain", "utilisation", "conflict_rate", "waited"),
    *("demanded", "served", "granted", "lost", "served_share", "lost_share", "waiting_share", "cost"),
    *("objective_service", "objective_cost", "objective_fairness"),
)
METRIC_SCORE = (
    "metric_score"  # the deciding metric among an evaluation's metrics, signed so that more is better
)


@dataclass(frozen=True)
class ScoreMetric:
    """An episode metric that ranks policies, and whether its ``max`` or its ``min`` is best.

    A score is the metric times ``scale``, negated for ``min``, so a higher score is always better.
    """

    key: str
    mode: Literal["max", "min"]
    scale: float = 1.0

    def __post_init__(self) -> None:
        if self.mode not in ("max", "min"):
            raise ConfigurationError(f"ScoreMetric.mode: must be 'max' or 'min', got {self.mode!r}")
        if not self.scale > 0.0:
            raise ConfigurationError(f"ScoreMetric.scale: must be positive, got {self.scale!r}")

    @classmethod
    def of(cls, problem: EnvironmentConfig) -> ScoreMetric | None:
        """Return the metric of the setting ``environment.score_metric``, or None if that is not set."""
        if problem.score_metric is None or problem.score_mode is None:
            return None
        is_gap = problem.factory is None and problem.score_metric == GAP.key
        return cls(problem.score_metric, problem.score_mode, GAP.scale if is_gap else 1.0)

    @property
    def sign(self) -> float:
        """The sign of the `factor`."""
        return -1.0 if self.mode == "min" else 1.0

    @property
    def factor(self) -> float:
        """The factor that turns the metric into a score."""
        return self.sign * self.scale

    @property
    def label(self) -> str:
        """The key in words."""
        return self.key.replace("_", " ")

    @property
    def direction(self) -> str:
        """The mode in words."""
        return f"{'lower' if self.mode == 'min' else 'higher'} is better"


EFFICIENCY = ScoreMetric("efficiency", "max")  # the only metric for which an optimum is computed
REWARD = ScoreMetric("reward", "max")
GAP = ScoreMetric("gap", "min", scale=100.0)  # of a makespan; its score is in points
TARDINESS = ScoreMetric("tardiness", "min")


def team_score(team_return: float, return_per_agent: float, num_agents: int) -> float:
    """Return the score of a mean return in a third-party environment with ``num_agents`` possible agents.

    The divisor is constant, because a policy may decide how many agents take part. If all of them do, the
    score is ``return_per_agent``, to the last digit.
    """
    score = team_return / num_agents
    return return_per_agent if math.isclose(score, return_per_agent, rel_tol=1e-12) else score


def with_metric_score(metrics: Mapping[str, float], problem: EnvironmentConfig) -> dict[str, float]:
    """Return an evaluation's mean ``metrics``, with `METRIC_SCORE` if one of them decides."""
    metric = ScoreMetric.of(problem)
    return {**metrics, **({METRIC_SCORE: metric.sign * metrics[INFO + metric.key]} if metric else {})}
