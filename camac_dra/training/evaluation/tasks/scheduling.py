"""The job shop, where policies are judged by their schedules."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from camac_dra.environment.dynamics import dynamics_class
from camac_dra.environment.score_metric import GAP
from camac_dra.training.evaluation.background.baseline_jobs import OPTIMUM, BaselineJob
from camac_dra.training.evaluation.episodes import EvaluationResult
from camac_dra.training.evaluation.tasks.allocation import AllocationTask
from camac_dra.training.evaluation.tasks.baseline_results import BaselineResults
from camac_dra.utils.schema import EnvironmentConfig

if TYPE_CHECKING:
    from camac_dra.training.evaluation.allocation.allocation_result import Comparison
    from camac_dra.utils.shop import Shop


class SchedulingTask(AllocationTask):
    """Orders bid for machines. Best known makespans, or lower bounds, take the place of the optimum."""

    def describe_progress(self, reward: float | None, validation: Mapping[str, Any] | None) -> str:
        """Return the latest validation's result. On random shops, a gap refers to a lower bound."""
        if validation is None:
            return ""
        if (metric := self.scenario_metric()) and metric.key != GAP.key:
            return f"validation {metric.label} {validation[metric.key]:.4g}"
        reference = " to a lower bound" * (_options(self.config.environment).orders is None)
        return f"validation gap{reference} {100.0 * validation['gap']:.1f} %"

    def describe_comparison(self, heuristics: Sequence[str]) -> str:
        """Return the numbers of baselines and shops."""
        limit = self.config.training.evaluation_episodes
        count = len(_shops_in(self.config.environment.held_out())[:limit]) or limit
        return f"Comparing with {len(heuristics)} baselines on {count} shop{'s' * (count > 1)}"

    def describe_deployment(self) -> str | None:
        """Name the deployed shop, if the file has others."""
        shops = _shops_in(self.config.environment.held_out())
        if len(shops) < 2:
            return None
        return f"Deploying on {shops[0].name}, the first of {len(shops)} shops; evaluate schedules them all"

    def baseline_jobs(self, heuristics: Sequence[str]) -> list[BaselineJob]:
        """Return only the heuristics."""
        return [job for job in super().baseline_jobs(heuristics) if job != OPTIMUM]

    def _comparison_factory(
        self, results: Sequence[EvaluationResult], baselines: BaselineResults
    ) -> Callable[..., Comparison]:
        from camac_dra.training.evaluation.allocation.schedule_result import ScheduleComparison

        return partial(
            ScheduleComparison,
            schedules={result.name: result.schedules for result in results},
            num_available=len(_shops_in(self.config.environment.held_out())) or len(results[0].schedules),
            sigma=_options(self.config.environment.held_out()).sigma,
            data_notes=_options(self.config.environment.held_out()).notes(),
        )


def _options(problem: EnvironmentConfig) -> Any:
    return dynamics_class(problem).options_of(problem)


def _shops_in(problem: EnvironmentConfig) -> Sequence[Shop]:
    return _options(problem).read()
