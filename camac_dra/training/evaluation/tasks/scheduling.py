"""The job shop, where policies are judged by their schedules."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from itertools import pairwise
from typing import TYPE_CHECKING, Any

import numpy as np

from camac_dra.config.schema import Config, EnvironmentConfig
from camac_dra.config.schema.algorithms import AUCTION_PPO
from camac_dra.environment.dynamics import dynamics_class
from camac_dra.environment.dynamics_api import fit_to_data
from camac_dra.environment.observations.board_rows import OWN_ROUTE
from camac_dra.environment.score_metric import GAP, TARDINESS, ScoreMetric
from camac_dra.environment.vector_api import VectorMultiAgentEnvironment
from camac_dra.models.heuristics import RequestPolicy
from camac_dra.training.evaluation.background.baseline_jobs import OPTIMUM, BaselineJob
from camac_dra.training.evaluation.background.spare_process import plan_in_child
from camac_dra.training.evaluation.episodes import EvaluationResult, evaluate, is_plain_bidder
from camac_dra.training.evaluation.tasks.allocation import AllocationTask
from camac_dra.training.evaluation.tasks.baseline_results import BaselineResults
from camac_dra.training.evaluation.tasks.task import BaselineKind
from camac_dra.training.evaluation.workers.spreading import Planned, can_send, current_queue
from camac_dra.utils.errors import ConfigurationError, counted
from camac_dra.utils.machine import available_cores

if TYPE_CHECKING:
    from camac_dra.training.evaluation.allocation.allocation_result import Comparison
    from camac_dra.training.evaluation.third_party.competition import Champion

_MIN_CHILD_OPERATIONS = 100_000  # shops times those of the largest; fewer do not repay loading torch


class SchedulingTask(AllocationTask):
    """Orders bid for machines. Best known makespans, or lower bounds, take the place of the optimum."""

    def plan_score(
        self, policy: RequestPolicy, num_episodes: int, seed: int, champion: Champion | None
    ) -> Planned[tuple[dict[str, float], float]]:
        """Give each worker a part of the shops, unless a result could depend on the division."""
        from camac_dra.environment.scenarios.job_shop.scenario import is_unmodified_shop  # loads pandas

        problem = self.config.environment
        scenario = dynamics_class(problem)
        is_divisible = _is_built_in_bidder(policy) and is_unmodified_shop(problem, scenario)
        job = partial(_evaluate_part, policy, self.config, num_episodes, seed)
        queue = current_queue()
        if queue is None or not (is_divisible and can_send(job)):
            return super().plan_score(policy, num_episodes, seed, champion)
        count = sum(size for _, size in scenario.evaluation_batches(problem, num_episodes))
        bounds = sorted({count * worker // queue.num_workers for worker in range(queue.num_workers + 1)})
        parts = queue.submit(job, list(pairwise(bounds)))
        return lambda: self._scored(_joined(parts()))

    def _plan_control[T](self, policy: RequestPolicy, job: Callable[[], T]) -> Planned[T]:
        """Without workers, begin a long row of untrained talking agents on a spare core."""
        from camac_dra.environment.scenarios.job_shop.scenario import is_unmodified_shop  # loads pandas

        problem = self.config.environment.held_out()
        is_built_in = _is_built_in_bidder(policy) and is_unmodified_shop(problem, dynamics_class(problem))
        is_talking = is_built_in and getattr(policy, "has_boards", False)
        size = self._num_test_shops() * fit_to_data(problem).max_episode_length if is_talking else 0
        is_long = size >= _MIN_CHILD_OPERATIONS
        if is_long and current_queue() is None and available_cores() > 1 and can_send(job):
            return plan_in_child(job)
        return super()._plan_control(policy, job)

    def _num_test_shops(self) -> int:
        problem, limit = self.config.environment.held_out(), self.config.training.evaluation_episodes
        return sum(size for _, size in dynamics_class(problem).evaluation_batches(problem, limit))

    def describe_progress(self, reward: float | None, validation: Mapping[str, Any] | None) -> str:
        """Return the latest validation's result. On random shops, a gap refers to a lower bound."""
        if validation is None:
            return ""
        if (metric := self.scenario_metric()) and metric.key != GAP.key:
            return f"validation {metric.label} {validation[metric.key]:,.5g}"
        return f"validation {self._gap_label()} {100.0 * validation['gap']:.1f} %"

    def score_axis(self) -> ScoreMetric | None:
        """Show a gap in per cent, and name its reference."""
        metric = super().score_axis()
        return ScoreMetric(f"{self._gap_label()} (%)", "min") if metric == GAP else metric

    def _gap_label(self) -> str:
        return "gap" + " to a lower bound" * (_options(self.config.environment).orders is None)

    def describe_episodes(self) -> str:
        """Omit the length, which depends on the bids."""
        return f"{self.config.training.num_episodes} episodes"

    def check_env(self, env: VectorMultiAgentEnvironment) -> None:
        """Refuse a network that cannot read routes of any length."""
        from camac_dra.models.factory import has_boards

        observation = getattr(_options(self.config.environment), "observation", None)
        if observation == OWN_ROUTE and not has_boards(self.config.model):
            raise ConfigurationError(
                "model.type: must be timelines, boards or a BoardModel if the orders observe their "
                f"{OWN_ROUTE}, got {self.config.model.type!r}. Start from --config talking_shop"
            )
        super().check_env(env)

    def baseline_kind(self, name: str) -> BaselineKind:
        """Call a central planner a search, as the table does."""
        heuristic = self.heuristics().get(name)
        return "search" if heuristic is not None and heuristic.central else "rule"

    def describe_comparison(self, heuristics: Sequence[str]) -> str:
        """Return the numbers of baselines and shops."""
        count = self._num_test_shops()
        return f"Comparing with {len(heuristics)} baselines on {counted(count, 'shop')}"

    def describe_deployment(self) -> str | None:
        """Name the deployed shop, if the file has others."""
        shops = _options(self.config.environment.held_out()).read()
        if len(shops) < 2:
            return None
        return f"Deploying on {shops[0].name}, the first of {len(shops)} shops; the evaluate command runs all"

    def baseline_jobs(self, heuristics: Sequence[str]) -> list[BaselineJob]:
        """Return only the heuristics."""
        return [job for job in super().baseline_jobs(heuristics) if job != OPTIMUM]

    def _comparison_factory(
        self, results: Sequence[EvaluationResult], baselines: BaselineResults
    ) -> Callable[..., Comparison]:
        from camac_dra.training.evaluation.allocation.schedule_result import ScheduleComparison
        from camac_dra.training.evaluation.allocation.tardiness_result import TardinessComparison

        problem = self.config.environment.held_out()
        options = _options(problem)
        has_due_dates = results[0].score_metric == TARDINESS and "on_time" in results[0].figures
        return partial(
            TardinessComparison if has_due_dates else ScheduleComparison,
            is_history=options.orders is not None and not options.replays_file,
            schedules={result.name: result.schedules for result in results},
            num_available=len(options.read() if options.replays_file else results[0].schedules),
            sigma=options.sigma,
            data_notes=dynamics_class(problem).data_notes(problem),
        )


class OrderBookTask(SchedulingTask):
    """A shop in which one machine at a time is on offer, and agents bid for changing orders."""

    def describe(self) -> str:
        """Name the training shops."""
        is_random = _options(self.config.environment).orders is None
        return f"on {'random shops' if is_random else 'past orders'}"

    def check_env(self, env: VectorMultiAgentEnvironment) -> None:
        """Refuse other algorithms, which credit an agent's own history. Its order changes with every step."""
        if self.config.learns != AUCTION_PPO:
            raise ConfigurationError(
                f"training.algorithm: an order book needs {AUCTION_PPO} with training.trainer rllib, got "
                f"{self.config.learns}. Use --config order_book"
            )
        super().check_env(env)


def _is_built_in_bidder(policy: RequestPolicy) -> bool:
    """Return whether a plain bidder has none of a user's layers, whose output may depend on the batch."""
    if not is_plain_bidder(policy):
        return False
    layers = (layer for actor in policy.actors for layer in actor.modules())
    return all(type(layer).__module__.startswith(("camac_dra.", "torch.")) for layer in layers)


def _evaluate_part(
    policy: RequestPolicy, config: Config, num_episodes: int, seed: int, start: int, stop: int
) -> EvaluationResult:
    """Return the metrics of some of the episodes, without their bulky schedules."""
    return replace(evaluate(policy, config, num_episodes, seed, part=range(start, stop)), schedules=())


def _joined(parts: Sequence[EvaluationResult]) -> EvaluationResult:
    episodes = {name: np.concatenate([part.episodes[name] for part in parts]) for name in parts[0].episodes}
    return replace(parts[0], episodes=episodes)


def _options(problem: EnvironmentConfig) -> Any:
    return dynamics_class(problem).options_of(problem)
