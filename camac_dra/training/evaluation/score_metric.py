"""The simulator's own metric that decides in place of the return."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from camac_dra.utils.schema import EnvironmentConfig
from camac_dra.utils.schema.foreign import INFO

METRIC_SCORE = (
    "metric_score"  # the deciding metric among an evaluation's metrics, signed so that more is better
)


@dataclass(frozen=True)
class ScoreMetric:
    """The settings ``environment.score_metric`` and ``environment.score_mode``."""

    key: str
    mode: str

    @classmethod
    def of(cls, problem: EnvironmentConfig) -> ScoreMetric | None:
        """Return the configured metric, or None if the return decides."""
        if problem.score_metric is None or problem.score_mode is None:
            return None
        return cls(problem.score_metric, problem.score_mode)

    @property
    def sign(self) -> float:
        """The factor that turns the metric into a score, of which more is better."""
        return -1.0 if self.mode == "min" else 1.0

    @property
    def direction(self) -> str:
        """The mode in words."""
        return f"{'lower' if self.mode == 'min' else 'higher'} is better"


def with_metric_score(metrics: Mapping[str, float], problem: EnvironmentConfig) -> dict[str, float]:
    """Return an evaluation's mean ``metrics``, with `METRIC_SCORE` if one of them decides."""
    metric = ScoreMetric.of(problem)
    return {**metrics, **({METRIC_SCORE: metric.sign * metrics[INFO + metric.key]} if metric else {})}
