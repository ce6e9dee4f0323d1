"""The built-in resource allocation problem, whose baselines are heuristics and the optimum."""

from __future__ import annotations

import copy
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any

from camac_dra.config.code_settings import find_code_settings
from camac_dra.config.requirements import check_requirements, estimate_evaluation
from camac_dra.config.schema.algorithms import AUCTION_PPO, bidding_spec
from camac_dra.coordination.agreement import make_agreement
from camac_dra.environment.dynamics_api import dynamics_class
from camac_dra.environment.mailbox import MESSAGES_PER_DECISION
from camac_dra.environment.score_metric import EFFICIENCY, REWARD, ScoreMetric
from camac_dra.environment.topology import Topology
from camac_dra.environment.vector_api import VectorMultiAgentEnvironment
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.heuristics import CUSTOM_AUCTION_CAVEAT, Heuristic, RequestPolicy, heuristics_of
from camac_dra.training.evaluation.background.baseline_jobs import OPTIMUM, BaselineJob, is_wanted
from camac_dra.training.evaluation.curve_selection import BUILT_IN_BUDGET, CurveSelection
from camac_dra.training.evaluation.episodes import (
    EvaluationResult,
    deciding_metric,
    evaluate,
    evaluate_held_out,
    summarise,
)
from camac_dra.training.evaluation.held_out import DataAudit, audit_comparison
from camac_dra.training.evaluation.progress import begin_stage, expect_stages
from camac_dra.training.evaluation.tasks.baseline_results import (
    BaselineResults,
    baseline_result,
    plan_baselines,
)
from camac_dra.training.evaluation.tasks.task import Task
from camac_dra.training.evaluation.verdict import (
    NO_MESSAGES,
    PRETRAINED,
    PRETRAINED_DESCRIPTION,
    UNTRAINED,
    UNTRAINED_DESCRIPTION,
)
from camac_dra.training.evaluation.workers.spreading import Planned, dispatch, offload
from camac_dra.training.starting_weights import has_starting_weights, with_starting_weights
from camac_dra.utils.errors import CamacError, OutOfTimeError, counted
from camac_dra.utils.time_limit import check_time_left, duration, time_limit

if TYPE_CHECKING:
    from camac_dra.training.evaluation.allocation.allocation_result import Comparison
    from camac_dra.training.evaluation.third_party.competition import Champion


class AllocationTask(Task):
    """Agents share resources in one of this package's scenarios."""

    curve_budget = BUILT_IN_BUDGET

    def make_env(self, num_envs: int, seed: int, alike: int = 1) -> VectorEnvironment:
        """Return the environment with the configured agreement protocol and training rewards.

        Each episode runs in ``alike`` environments, or once for each member of a population.
        """
        config = self.config
        training = config.training
        if training.population and not num_envs % training.population:
            alike = training.population
        env = VectorEnvironment(config.environment, num_envs, seed, make_agreement(config), alike=alike)
        env.set_deferral_price(training.deferral_price)
        env.switch_cost = training.switch_cost
        env.set_rewards_by_resource(bool(training.factored_credit))
        return env

    def check_new_run(self) -> None:
        """Reject doubtful data, and one-way links, over which these agents would hear each other."""
        problem = self.config.environment
        for each in (problem, problem.held_out()):
            dynamics_class(each).check_data(each)
        if problem.topology == "graphml":
            from camac_dra.environment.graphml import check_two_way  # loads NetworkX

            check_two_way(problem.topology_options.file, problem.agent_ids)

    @cached_property
    def fixed_scalars(self) -> dict[str, float]:
        """The number of links, if the agents read their neighbours' rows."""
        problem = self.config.environment
        if problem.observation_type != "graph":
            return {}
        degrees = Topology.generate(problem.topology, problem.agent_ids, problem.topology_options).degrees
        links = degrees.clip(max=problem.max_neighbors or problem.num_agents).sum()
        return {f"training/{MESSAGES_PER_DECISION}": float(links)}

    def plan_score(
        self, policy: RequestPolicy, num_episodes: int, seed: int, champion: Champion | None
    ) -> Planned[tuple[dict[str, float], float]]:
        """Score a policy by the `deciding_metric`, in one job, since the episodes run as one batch."""
        return _plan(policy, lambda: self._scored(evaluate(policy, self.config, num_episodes, seed)))

    def _scored(self, result: EvaluationResult) -> tuple[dict[str, float], float]:
        return result.means(), self._checkpoint_score(result)

    def _checkpoint_score(self, result: EvaluationResult) -> float:
        return result.score

    def _checkpoint_metric(self) -> ScoreMetric | None:
        return self.scenario_metric()

    def scenario_metric(self) -> ScoreMetric | None:
        """Return the `deciding_metric`, unless it is the objective."""
        metric = deciding_metric(self.config.environment)
        return None if metric == EFFICIENCY else metric

    def curves(self) -> CurveSelection:
        """Return the metrics that the scenario declares."""
        return CurveSelection(
            dynamics_class(self.config.environment).shared_metrics,
            self._checkpoint_metric(),
            has_critic=self.config.learns != AUCTION_PPO,
        )

    def score_axis(self) -> ScoreMetric | None:
        """Return the scenario's deciding metric, unless it is the objective or the reward."""
        metric = self._checkpoint_metric()
        return super().score_axis() if metric in (None, REWARD) else metric

    def check_env(self, env: VectorMultiAgentEnvironment) -> None:
        """Reject an unknown ``environment.score_metric``. Only a played episode shows the metrics."""
        if self.config.environment.score_metric is not None:
            evaluate(self.heuristics()["random"](), self.config, 1, self.config.training.seed)

    def describe(self) -> str:
        """Return the number of resources."""
        count = self.config.environment.num_resources
        return f"on {counted(count, 'resource')}"

    def compare(
        self, policy: RequestPolicy, heuristics: Sequence[str], run: str, learning: RequestPolicy | None
    ) -> Comparison:
        """Compare a policy with the ``heuristics`` and the optimum.

        The policy is evaluated first. Its online learning and the baselines share ``evaluation_time_limit``,
        and are left out if they exceed it. Its starting weights always follow, since a win depends on them.
        """
        from camac_dra.models.acting import JointPolicy
        from camac_dra.training.evaluation.allocation.savings import LEARNING
        from camac_dra.training.online_learning import LearningPolicy, learns_online

        seconds = self.config.training.evaluation_time_limit
        if learning is None and isinstance(policy, JointPolicy) and learns_online(policy):
            learning = LearningPolicy(policy)
        has_untrained = has_starting_weights(policy)
        pretrained, left_out = self._plan_pretrained(policy, run)
        unheard = self._plan_without_messages(policy)
        num_agent_rows = 1 + has_untrained + sum(row is not None for row in (learning, pretrained, unheard))
        expect_stages(num_agent_rows + len(self.baseline_jobs(heuristics)))
        begin_stage(policy.name)
        trained = _plan(policy, partial(evaluate_held_out, policy, self.config))
        untrained = self._plan_untrained(policy) if has_untrained else []
        results = [trained()]
        with time_limit(seconds):
            planned = plan_baselines(self, heuristics)
            if learning is not None:
                begin_stage(LEARNING)
                dispatch()
                try:
                    with time_limit(seconds / 2):
                        check_time_left()
                        results.append(replace(evaluate_held_out(learning, self.config), name=LEARNING))
                except OutOfTimeError as error:
                    left_out[LEARNING] = str(error)
            baselines = planned()
        num_variants = len(results)
        results += [result for result in baselines.results if result.name != policy.name]
        if has_untrained:
            begin_stage(UNTRAINED)
            # Programs may read the rows by position, and expect this one early only for pretrained agents.
            index = num_variants if bidding_spec(self.config.model.bidding).pretrained else len(results)
            is_adapted = pretrained is not None or PRETRAINED in left_out
            results.insert(index, _untrained_result(untrained, is_adapted=is_adapted))
        if pretrained is not None:
            begin_stage(PRETRAINED)
            results.append(replace(pretrained(), name=PRETRAINED, description=PRETRAINED_DESCRIPTION))
        if unheard is not None:
            begin_stage(NO_MESSAGES)
            results.append(unheard())
        return self._build_comparison(policy, run, results, baselines, left_out)

    def _build_comparison(
        self,
        policy: RequestPolicy,
        run: str,
        results: Sequence[EvaluationResult],
        baselines: BaselineResults,
        left_out: Mapping[str, str],
    ) -> Comparison:
        """Summarise the ``results``, the policy's first. ``left_out`` says why rows of agents are missing."""
        from camac_dra.models.acting import JointPolicy

        audit = audit_comparison(self.config, policy, run)
        reference = baselines.reference.checked_against(results)
        rows = {result.name: summarise([result], reference, audit.instances) for result in results}
        mode = policy.action_mode if isinstance(policy, JointPolicy) else None
        played = len(results[0].efficiency)
        return self._comparison_factory(results, baselines)(
            rows,
            reference,
            played,
            self.config.training.evaluation_seed,
            {**left_out, **baselines.left_out},
            run,
            action_mode=mode,
            audit=audit,
            has_plain_queues=dynamics_class(self.config.environment).has_patience,
            needs_trust=bool(find_code_settings(self.config)),
            problem_caveats=self._problem_caveats(),
        )

    def _problem_caveats(self) -> list[str]:
        problem = self.config.environment
        caveats = [CUSTOM_AUCTION_CAVEAT] * problem.has_custom_auction
        if problem.score_metric is not None:
            caveats.append(
                f"Only {problem.score_metric} decides here, whereas agents learn from the rewards. To make "
                "them pursue it, reward it."
            )
        return caveats

    def _plan_control[T](self, policy: RequestPolicy, job: Callable[[], T]) -> Planned[T]:
        """Plan the ``job`` of untrained agents, whose result is needed later than the trained agents'."""
        return _plan(policy, job)

    def _plan_untrained(self, policy: RequestPolicy) -> list[Planned[EvaluationResult]]:
        """Plan the evaluation of the agents with their starting weights, in each of their action modes."""
        untrained = with_starting_weights(policy)
        assert untrained is not None
        planned = []
        for mode in untrained.action_modes:
            agents = copy.copy(untrained)
            agents.action_mode = mode
            planned.append(self._plan_control(agents, partial(evaluate_held_out, agents, self.config)))
        return planned

    def _plan_without_messages(self, policy: RequestPolicy) -> Planned[EvaluationResult] | None:
        from camac_dra.training.evaluation.without_messages import WithoutMessages

        if (unheard := WithoutMessages.of(policy)) is None:
            return None
        return _plan(policy, partial(evaluate_held_out, unheard, self.config))

    def _plan_pretrained(
        self, policy: RequestPolicy, run: str
    ) -> tuple[Planned[EvaluationResult] | None, dict[str, str]]:
        """Plan the evaluation of the policy's initial agents, or return the reason to leave their row out."""
        from camac_dra.training.initial_agents import pretrained_policy

        try:
            agents = pretrained_policy(policy, run)
        except CamacError as error:
            return None, {PRETRAINED: str(error)}
        if agents is None:
            return None, {}
        return _plan(agents, partial(evaluate_held_out, agents, self.config)), {}

    def _comparison_factory(
        self, results: Sequence[EvaluationResult], baselines: BaselineResults
    ) -> Callable[..., Comparison]:
        """Return the constructor of the comparison, which takes the arguments of `Comparison`."""
        from camac_dra.training.evaluation.allocation.allocation_result import Comparison

        return Comparison

    def baselines(self) -> dict[str, Any]:
        """Compare random requests with the default heuristics and the optimum."""
        check_requirements(self.config, estimate_evaluation)
        random = self.heuristics()["random"]()
        others = [name for name in self.default_heuristics() if name != random.name]
        return self.compare(random, others, "RUN", learning=None).to_dict()

    def audit(self) -> DataAudit:
        """Compare the configuration's test data with its training data."""
        return audit_comparison(self.config)

    def describe_baselines(self, heuristics: Sequence[str]) -> str:
        """Return the number of heuristics and their time limit."""
        seconds = self.config.training.evaluation_time_limit
        return f"{len(heuristics)} heuristics and the optimum, within {duration(seconds)},"

    def heuristics(self) -> Mapping[str, type[Heuristic]]:
        """Return the heuristics that support the held-out episodes."""
        return heuristics_of(self.config.environment.held_out())

    def baseline_jobs(self, heuristics: Sequence[str]) -> list[BaselineJob]:
        """Return the optimum, followed by the heuristics."""
        return [OPTIMUM, *map(BaselineJob, dict.fromkeys(heuristics))]

    def rival_metrics(self, name: str) -> dict[str, float] | None:
        """Evaluate the heuristic called ``name`` on the validation episodes."""
        job = BaselineJob(name, validation=True)
        if not is_wanted(job, self.config):
            return None
        result = baseline_result(job, self.config)
        assert isinstance(result, EvaluationResult)
        return {**result.means(), "score": self._checkpoint_score(result)}


def _untrained_result(by_mode: Sequence[Planned[EvaluationResult]], *, is_adapted: bool) -> EvaluationResult:
    """Return the result of the starting weights in their best action mode."""
    best = max((result() for result in by_mode), key=lambda result: result.score)
    description = "the same network with random weights" if is_adapted else UNTRAINED_DESCRIPTION
    return replace(best, name=UNTRAINED, description=description)


def _plan[T](policy: RequestPolicy, job: Callable[[], T]) -> Planned[T]:
    """Offload the ``job`` of plain trained agents. Other policies may record or learn, so they stay here."""
    from camac_dra.models.acting import JointPolicy

    return offload(job) if type(policy) is JointPolicy else job
