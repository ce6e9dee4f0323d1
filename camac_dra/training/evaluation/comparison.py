"""Validation during training, and the final comparison with the baselines, for any kind of problem."""

from collections.abc import Mapping, Sequence
from typing import Any

from camac_dra.config.requirements import check_requirements, estimate_evaluation
from camac_dra.config.schema import Config, EnvironmentConfig
from camac_dra.config.schema.algorithms import bidding_spec
from camac_dra.config.schema.model import MOST_LIKELY, SAMPLED
from camac_dra.environment.heuristic import RequestPolicy
from camac_dra.environment.settings import environment_section
from camac_dra.models.acting import JointPolicy
from camac_dra.reporting.progress import Display
from camac_dra.training.evaluation.allocation.allocation_result import Comparison
from camac_dra.training.evaluation.episodes import (
    EvaluationResult,
    Reference,
    evaluate,
    reference_points,
    selection_seed,
    summarise,
    validation_episodes,
)
from camac_dra.training.evaluation.held_out import audit_episodes, training_config
from camac_dra.training.evaluation.progress import begin_stage, comparison_progress, expect_stages
from camac_dra.training.evaluation.result import ComparisonResult
from camac_dra.training.evaluation.tasks import task_for
from camac_dra.training.evaluation.tasks.baselines import baselines_in_background
from camac_dra.training.evaluation.third_party.competition import Champion, comparable_score
from camac_dra.training.evaluation.workers.spreading import Planned, evaluation_workers
from camac_dra.training.starting_weights import with_starting_weights
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.run_scope import run_scope

# Shares of the gain over untrained agents, for `is_still_improving`. Steady learning at a linearly decaying
# rate has 0.25 of both.
MIN_CHANGE = 0.1
MIN_RISE = 0.05


def compare(
    policies: Sequence[RequestPolicy],
    config: EnvironmentConfig | Config | Mapping[str, Any],
    num_episodes: int,
    seed: int,
    reference: Reference | None = None,
) -> Comparison:
    """Evaluate all policies on the same episodes.

    Policies with the same name count as runs of one method (trained with different seeds) and share a row.

    Args:
        policies: the policies to compare; at least one.
        config: the ``environment`` section, or a full configuration. With a full configuration, the
            ``coordination`` section also applies.
        num_episodes: episodes per policy.
        seed: random seed of the episodes.
        reference: the result of `reference_points` for the same ``config``, ``num_episodes`` and ``seed``.
            If None, it is computed here.

    Raises:
        ConfigurationError: there are no policies, a setting is invalid, or ``num_episodes`` is below 1.
    """
    if not policies:
        raise ConfigurationError("policies is empty. Pass at least one policy to compare")
    if reference is None:
        reference = reference_points(config, num_episodes, seed)
    by_name: dict[str, list[EvaluationResult]] = {}
    for policy in policies:
        by_name.setdefault(policy.name, []).append(evaluate(policy, config, num_episodes, seed))
    reference = reference.checked_against([run for runs in by_name.values() for run in runs])
    audit = audit_episodes(environment_section(config), num_episodes, seed, training_config(policies[0]))
    rows = {name: summarise(runs, reference, audit.instances) for name, runs in by_name.items()}
    return Comparison(rows, reference, num_episodes, seed, audit=audit)


@run_scope()
def evaluate_against_baselines(
    policy: RequestPolicy,
    config: Config,
    heuristics: Sequence[str],
    run: object = "RUN",
    *,
    learning: RequestPolicy | None = None,
) -> ComparisonResult:
    """Evaluate a policy and its baselines on the configuration's held-out episodes.

    On the allocation problem, the baselines are the ``heuristics`` and the optimum. In a third-party
    environment, the baselines are random actions and ``environment.baselines``.

    Args:
        policy: the policy to evaluate.
        config: the full configuration.
        heuristics: the names of the heuristics to run, in order.
        run: the policy's run directory. It appears in the commands that the results suggest to the user.
        learning: the policy to evaluate with online learning. By default, it is built from ``policy``.

    Raises:
        ConfigurationError: the episodes need more memory or time than is available.
    """
    check_requirements(config, estimate_evaluation)
    return task_for(config).compare(policy, heuristics, str(run), learning)


@run_scope()
def run_evaluation(
    policy: RequestPolicy,
    config: Config,
    heuristics: Sequence[str],
    run: object,
    display: Display,
    workers: int = 0,
    address: str | None = None,
) -> ComparisonResult:
    """Call `evaluate_against_baselines` outside a training run, with processes and progress of its own."""
    with (
        baselines_in_background(config, heuristics, 0 if address else workers),
        evaluation_workers(workers, config, address, display),
        comparison_progress(display, f"Evaluating {policy.name} and its baselines"),
    ):
        return evaluate_against_baselines(policy, config, heuristics, run)


def held_out_measures(
    config: Config, policy: RequestPolicy, champion: Champion | None = None
) -> dict[str, Any]:
    """Evaluate a policy on the validation episodes, and return its metrics.

    The metrics are ``avg_reward``, ``std_reward``, ``score`` and the mean of each episode metric.

    The validation episodes are generated from the training data or ``environment.validation_options``, with
    a seed of their own. The held-out data is reserved for the final comparison with the baselines. That
    comparison needs fresh data: the best checkpoint is chosen by its validation score, so that score
    overestimates its performance.
    """
    metrics, score = _plan_validation(config, policy, champion)()
    return {**metrics, "score": score}


def _plan_validation(
    config: Config, policy: RequestPolicy, champion: Champion | None
) -> Planned[tuple[dict[str, float], float]]:
    task = task_for(config).variant(config.for_validation())
    return task.plan_score(policy, validation_episodes(config), selection_seed(config), champion)


def validate(config: Config, policy: JointPolicy, champion: Champion | None = None) -> dict[str, Any]:
    """Evaluate a policy on the validation episodes in each action mode, and report the better mode.

    In one action mode, the agents take their most likely actions. In the other, they sample their actions.
    The result holds the name and metrics of the mode with the higher score, along with the score of each
    mode. In a tie, the mode with the most likely actions wins.

    Sampling usually lowers the score, but some agents need it to break a symmetry. For example, identical
    senders that share one channel all make the same choice, and earn no reward, unless they sample.
    """
    planned = {
        mode: _plan_validation(config, JointPolicy(policy.actors, policy.team, policy.config, mode), champion)
        for mode in policy.action_modes
    }
    expect_stages(len(planned))
    by_mode = {}
    for mode, result in planned.items():
        begin_stage(mode)
        metrics, score = result()
        by_mode[mode] = {**metrics, "score": score}
    best = max(by_mode, key=lambda mode: by_mode[mode]["score"])
    scores = {f"score_{mode}": measures["score"] for mode, measures in by_mode.items()}
    return {**by_mode[best], "action_mode": best, **(scores if len(scores) > 1 else {})}


def is_still_improving(
    config: Config, halfway: JointPolicy, final: JointPolicy, validation: Mapping[str, Any]
) -> bool:
    """Return whether the score changed much after ``halfway``, and for the better.

    The action mode of the ``final`` agents' ``validation`` gives the size of the change. Sampled actions give
    its direction where possible, because the most likely ones improve in jumps. The test plays the validation
    episodes up to four times.
    """
    if bidding_spec(config.model.bidding).pretrained:  # there are no untrained agents
        return False

    def score(policy: JointPolicy | None, mode: str) -> float:
        assert policy is not None
        policy.action_mode = mode
        return comparable_score(held_out_measures(config, policy))

    before, after = score(halfway, validation["action_mode"]), comparable_score(validation)
    mode = SAMPLED if SAMPLED in final.action_modes else MOST_LIKELY
    untrained = score(with_starting_weights(halfway), mode)
    if abs(after - before) <= MIN_CHANGE * (after - untrained):
        return False
    if mode != validation["action_mode"]:
        before, after = score(halfway, mode), score(final, mode)
    has_risen = after - before > MIN_RISE * (after - untrained)
    return has_risen and before >= untrained  # a rise after a fall may be chance
