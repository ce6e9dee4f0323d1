"""The allocation problem on a price trace, where policies are judged by their savings."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING

from camac_dra.config.schema import EnvironmentConfig
from camac_dra.config.schema.algorithms import bidding_spec
from camac_dra.environment.dynamics.queue_heuristics import FixedQuotas, LeastSlack, QuotasLent, WorthFirst
from camac_dra.environment.score_metric import ScoreMetric
from camac_dra.models.heuristics import PRICE_HEURISTICS, Heuristic
from camac_dra.models.heuristics.rules import GreedyAgreed
from camac_dra.training.evaluation.background.baseline_jobs import BaselineJob
from camac_dra.training.evaluation.episodes import EvaluationResult
from camac_dra.training.evaluation.tasks.allocation import AllocationTask
from camac_dra.training.evaluation.tasks.baseline_results import BaselineResults

if TYPE_CHECKING:
    from camac_dra.training.evaluation.allocation.allocation_result import Comparison


class PricedTask(AllocationTask):
    """Agents postpone work to cheaper steps. Savings are measured against the `at_once_rule`."""

    def default_heuristics(self) -> list[str]:
        """Return the heuristics that suit prices, the fastest first. The general ones ignore the price."""
        if not self.config.environment.dynamics.has_price_trace:  # only the held-out data has prices
            return super().default_heuristics()
        problem = self.config.environment.held_out()
        names = [at_once_rule(problem).name, FixedQuotas.name, QuotasLent.name]
        if len(set(problem.weights or ())) > 1:
            names.append(WorthFirst.name)
        supported = self.heuristics()
        return [name for name in (*names, *PRICE_HEURISTICS) if name in supported]

    def baseline_jobs(self, heuristics: Sequence[str]) -> list[BaselineJob]:
        """Put the `at_once_rule` first, even if it is not among the ``heuristics``."""
        at_once = BaselineJob(at_once_rule(self.config.environment.held_out()).name)
        return [at_once, *(job for job in super().baseline_jobs(heuristics) if job != at_once)]

    @property
    def _is_ranked_by_ledger(self) -> bool:
        """Whether the agents learn from the ledger in place of rewards, and no other metric is set."""
        config = self.config
        return bidding_spec(config.model.bidding).ranked_by_ledger and config.environment.score_metric is None

    def _checkpoint_score(self, result: EvaluationResult) -> float:
        """Return the ledger's score if the way of bidding asks for it."""
        if self._is_ranked_by_ledger and result.ledger is not None:
            return result.ledger.score
        return super()._checkpoint_score(result)

    def _checkpoint_metric(self) -> ScoreMetric | None:
        return None if self._is_ranked_by_ledger else super()._checkpoint_metric()

    def _comparison_factory(
        self, results: Sequence[EvaluationResult], baselines: BaselineResults
    ) -> Callable[..., Comparison]:
        from camac_dra.training.evaluation.allocation.priced_result import (
            ComparisonWithSavings,
            PricedComparison,
        )
        from camac_dra.training.evaluation.allocation.savings import Savings

        at_once = baselines.by_name.get(at_once_rule(self.config.environment.held_out()).name)
        if at_once is None:  # it ran out of time
            return super()._comparison_factory(results, baselines)
        savings_decide = self._is_ranked_by_ledger or self.scenario_metric() is None
        kind = PricedComparison if savings_decide else ComparisonWithSavings
        return partial(kind, savings=Savings.of(results, at_once, baselines.reference))


def at_once_rule(problem: EnvironmentConfig) -> type[Heuristic]:
    """Return the baseline heuristic that runs all work as soon as capacity allows."""
    return GreedyAgreed if problem.patience is None else LeastSlack
