"""Validation during training, and the final comparison with heuristics and the optimum.

The comparison table fits an 80-column terminal.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Any

import numpy as np
from rich.table import Table

from camac_dra.environment.dynamics.queue_heuristics import PATIENCE_HEURISTICS
from camac_dra.environment.foreign import ForeignFactory
from camac_dra.environment.heuristic import RequestPolicy
from camac_dra.models.acting import JointPolicy, action_mode_notes
from camac_dra.training.evaluation.baseline_process import BaselineProcess
from camac_dra.training.evaluation.baselines import run_baselines
from camac_dra.training.evaluation.competition import Champion, compare_sides, competitive_metrics, find_sides
from camac_dra.training.evaluation.episodes import (
    EvaluationResult,
    Reference,
    Row,
    best_simple_rule,
    evaluate,
    reference_points,
    selection_seed,
    summarise,
    validation_episodes,
)
from camac_dra.training.evaluation.foreign import compare_foreign, run_policy
from camac_dra.training.evaluation.result import ComparisonResult
from camac_dra.training.evaluation.savings import AGENTS, LEARNING, UNTRAINED, Savings
from camac_dra.training.evaluation.savings_text import savings_table
from camac_dra.training.evaluation.verdict import NEGLIGIBLE_SHARE, Verdict
from camac_dra.training.online_learning import LearningPolicy, learns_online, untrained_policy
from camac_dra.training.rollout.monitors import mean_without_outlier
from camac_dra.utils.config.requirements import check_requirements, estimate_evaluation
from camac_dra.utils.errors import ConfigurationError, OutOfTimeError
from camac_dra.utils.schema import Config, EnvironmentConfig
from camac_dra.utils.time_limit import check_time_left, duration, time_limit

_MIN_WAIT = 0.05  # in steps; shorter waits are negligible
_MIN_SUCCESS_RATE = 0.9  # a lower success rate indicates scarce capacity
_MAX_UNREPORTED_GAP = 0.001  # the table does not mention a smaller optimality gap
_DECISION_LABELS = {"together": "agreed", "centrally": "central"}
_OPTIMUM_NOTE = "Optimum: the result of a planner with perfect foresight."
_INTERVAL_NOTE = (
    "The share of the optimum is computed over all episodes together. The confidence interval is for the "
    "interquartile mean of the per-episode shares."
)
COLUMN_NOTES = (
    "The demand is split into the shares that were served, lost (or late), and left waiting at the end. "
    "Waits: mean number of steps that a unit of work waited. Fair: Jain's index, which is 1 if all agents "
    "got the same share."
)


@dataclass(frozen=True)
class Comparison(ComparisonResult):
    """The results of several policies on the same episodes of the resource allocation problem.

    The first row belongs to the policy under evaluation, and the other rows to those it is compared with.
    """

    rows: dict[str, Row]  # by name, in input order
    reference: Reference
    num_episodes: int
    seed: int
    left_out: dict[str, str] = field(default_factory=dict)  # the reason for each method that timed out
    run: str = "RUN"  # run directory of the evaluated policy
    savings: Savings | None = None  # on a price trace
    action_mode: str | None = None  # of the trained agents

    @property
    def simple_rule(self) -> Row | None:
        """The row of the `best_simple_rule` among the baselines, or None if there are no baselines."""
        _, *others = self.rows.values()
        rules = [row for row in others if row.name not in AGENTS]
        return best_simple_rule(rules) if rules else None

    @cached_property
    def verdict(self) -> Verdict | None:
        """The verdict against the best simple rule or, on a price trace, the best rule or planner."""
        first = next(iter(self.rows.values()))
        run = self.run if is_trained(first) else None
        left_out = [name for name in self.left_out if name not in AGENTS]
        if self.savings is not None:
            return self.savings.verdict(left_out, run)
        if (rival := self.simple_rule) is None:
            return None
        leads = np.subtract(first.scores, rival.scores)
        optimum = 0.0 if self.reference.optimum is None else float(self.reference.optimum.mean())
        return Verdict.of(first.name, rival.name, leads, optimum=optimum, left_out=left_out, run=run)

    def evaluation(self) -> dict[str, Any]:
        """Return the ``evaluation`` section of ``metrics.json``.

        The section includes the evaluated policy's result as a fraction of the optimum.
        """
        first = next(iter(self.rows.values()))
        return {
            **{name: first.measures[name] for name in ("avg_reward", "std_reward", "success_rate")},
            "share_of_oracle": first.share_of_oracle,
            "episodes": self.num_episodes,
            "seed": self.seed,
        }

    def to_dict(self) -> dict[str, Any]:
        """Return the comparison as JSON-serialisable values."""
        optimum = self.reference.optimum
        return {
            "num_episodes": self.num_episodes,
            "seed": self.seed,
            "optimum": None if optimum is None else float(optimum.mean()),
            "optimum_gap": self.reference.gap,
            "optimum_unknown_because": self.reference.unknown_because,
            "left_out": self.left_out,
            "action_mode": self.action_mode,
            "verdict": None if self.verdict is None else self.verdict.to_dict(),
            "rows": [row.to_dict() for row in self.rows.values()],
            **({} if self.savings is None else {"savings": self.savings.to_dict()}),
        }

    def table(self) -> Table:
        """Return the comparison as a table for the terminal.

        If the problem has a price trace, the table shows the cost savings.
        """
        if self.savings is not None:
            unknown = [] if self.reference.optimum is not None else [_describe_optimum(self.reference)]
            return savings_table(self.savings, self.verdict, self.seed, [*unknown, *remarks(self)])
        return super().table()

    def caption(self) -> str:
        """Return the text below the table: the verdict, followed by the footnotes."""
        conclusion = [] if self.verdict is None else [answer(self), *advice(self), ""]
        return "\n".join([*conclusion, notes(self)])

    def cells(self) -> tuple[list[str], list[list[str]]]:
        """Return the comparison table's column headings, and one row of cells per policy.

        By default, the last columns show general queue metrics, such as the shares of work served and lost.
        If the scenario defines its own metrics, those are shown instead.
        """
        scenario_metrics = next(iter(self.rows.values())).figures
        result_heading = "earned" if self.reference.optimum is None else "of optimum [95 %]"
        headings = ["policy", "decides", result_heading]
        headings += [name.replace("_", " ") for name in scenario_metrics] or [
            "served",
            "lost",
            "left",
            "waits",
            "fair",
        ]
        return headings, [_format_row(row) for row in self.rows.values()]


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
    rows = {name: summarise(runs, reference) for name, runs in by_name.items()}
    return Comparison(rows, reference, num_episodes, seed)


def evaluate_against_baselines(
    policy: RequestPolicy,
    config: Config,
    heuristics: Sequence[str],
    run: object = "RUN",
    *,
    learning: RequestPolicy | None = None,
    background: BaselineProcess | None = None,
) -> ComparisonResult:
    """Evaluate a policy and its baselines on the configuration's held-out episodes.

    On the allocation problem, the baselines are the ``heuristics`` and the optimum. In a third-party
    environment, the baselines are random actions and ``environment.baselines``.

    The policy is evaluated first. The following steps then run in order, and share ``evaluation_time_limit``:

    1. If the agents support online learning, evaluate them a second time with learning enabled.
    2. Compute the optimum, using at most half of the time limit.
    3. Evaluate the heuristics. A heuristic that runs out of time is left out of the results.
    4. If the agents forecast, evaluate them with their starting weights.

    Args:
        policy: the policy to evaluate.
        config: the full configuration.
        heuristics: the names of the heuristics to run, in order.
        run: the policy's run directory. It appears in the commands that the results suggest to the user.
        learning: the policy to evaluate with online learning. By default, it is built from ``policy``.
        background: the process that `baselines_in_background` started for this configuration, if any.

    Raises:
        ConfigurationError: the episodes need more memory or time than is available.
    """
    check_requirements(config, estimate_evaluation)
    held_out = config.held_out()
    training = config.training
    problem = held_out.environment
    episodes = training.evaluation_episodes
    seed = training.evaluation_seed
    if problem.factory is not None:
        return _foreign_comparison(policy, problem, episodes, seed)
    results = [evaluate(policy, held_out, episodes, seed)]
    left_out = {}
    if learning is None and isinstance(policy, JointPolicy) and learns_online(policy):
        learning = LearningPolicy(policy)
    seconds = training.evaluation_time_limit

    def add_variant(name: str, variant: RequestPolicy) -> None:
        try:
            with time_limit(seconds / 2):
                check_time_left()
                results.append(replace(evaluate(variant, held_out, episodes, seed), name=name))
        except OutOfTimeError as error:
            left_out[name] = str(error)

    with time_limit(seconds):
        if learning is not None:
            add_variant(LEARNING, learning)
        baselines = run_baselines(config, heuristics, background)
        if (untrained := untrained_policy(policy)) is not None:
            add_variant(UNTRAINED, untrained)
    results += [result for result in baselines.results if result.name != policy.name]
    rows = {result.name: summarise([result], baselines.reference) for result in results}
    savings = (
        None if baselines.at_once is None else Savings.of(results, baselines.at_once, baselines.reference)
    )
    mode = policy.action_mode if isinstance(policy, JointPolicy) else None
    return Comparison(
        rows, baselines.reference, episodes, seed, left_out | baselines.left_out, str(run), savings, mode
    )


def _foreign_comparison(
    policy: RequestPolicy, problem: EnvironmentConfig, episodes: int, seed: int
) -> ComparisonResult:
    if not isinstance(policy, JointPolicy):
        raise ConfigurationError(
            f"--policy: {policy.name} cannot be used with environment.factory. Evaluate a --checkpoint "
            "instead; its table includes random actions"
        )
    comparison = compare_foreign(policy, problem, episodes, seed)
    return compare_sides(policy, comparison, problem) if find_sides(problem) else comparison


def evaluate_and_score(
    policy: RequestPolicy,
    config: Config,
    num_episodes: int,
    seed: int,
    champion: Champion | None = None,
    *,
    isolated: bool = False,
) -> tuple[dict[str, float], float]:
    """Evaluate a policy in a built-in or third-party environment, and return its mean metrics and score.

    The score is the value of the metric that training maximises. In a competitive game, it is that of
    `competitive_metrics`, with ``champion`` as the previous best. ``isolated`` is that of `run_policy`.
    """
    if config.environment.factory is None:
        result = evaluate(policy, config, num_episodes, seed)
        return result.means(), score_of(result, config)
    assert isinstance(policy, JointPolicy)  # heuristics support only the allocation problem
    factory = ForeignFactory.of(config.environment)
    episodes = run_policy(policy, factory, num_episodes, seed, isolated=isolated)
    metrics = episodes.means()
    if not find_sides(config.environment):
        return metrics, mean_without_outlier(episodes.per_agent)
    metrics |= competitive_metrics(policy, champion, config.environment, num_episodes, seed)
    score = metrics.pop("score")
    return metrics, score


def held_out_measures(
    config: Config, policy: RequestPolicy, champion: Champion | None = None
) -> dict[str, Any]:
    """Evaluate a policy on the validation episodes, and return its metrics.

    The metrics are ``avg_reward``, ``std_reward``, ``score`` and the mean of each episode metric.

    The validation episodes are generated from the training data, with a seed of their own. The held-out data
    is reserved for the final comparison with the baselines. That comparison needs fresh data: the best
    checkpoint is chosen by its validation score, so that score overestimates its performance.
    """
    metrics, score = evaluate_and_score(
        policy, config, validation_episodes(config), selection_seed(config), champion
    )
    return {**metrics, "score": score}


def validate(config: Config, policy: JointPolicy, champion: Champion | None = None) -> dict[str, Any]:
    """Evaluate a policy on the validation episodes in each action mode, and report the better mode.

    In one action mode, the agents take their most likely actions. In the other, they sample their actions.
    The result holds the name and metrics of the mode with the higher score, along with the score of each
    mode. In a tie, the mode with the most likely actions wins.

    Sampling usually lowers the score, but some agents need it to break a symmetry. For example, identical
    senders that share one channel all make the same choice, and earn no reward, unless they sample.
    """
    by_mode = {
        mode: held_out_measures(
            config, JointPolicy(policy.actors, policy.team, policy.config, mode), champion
        )
        for mode in policy.action_modes
    }
    best = max(by_mode, key=lambda mode: by_mode[mode]["score"])
    scores = {f"score_{mode}": measures["score"] for mode, measures in by_mode.items()}
    return {**by_mode[best], "action_mode": best, **(scores if len(scores) > 1 else {})}


def score_of(result: EvaluationResult, config: Config) -> float:
    """Return the score by which checkpoints are ranked.

    Agents that forecast are ranked by the ledger, whose ranking does not depend on the price's offset.
    """
    if config.model.bidding == "forecast" and result.ledger is not None:
        return result.ledger.score
    return result.means()[objective(config)]


def objective(config: Config) -> str:
    """Return the name of the metric that training maximises.

    The name is ``"efficiency"`` with the built-in efficiency reward function, and ``"reward"`` otherwise.
    """
    environment = config.environment
    rewards_efficiency = environment.reward_function == "efficiency" and environment.reward_fn is None
    return "efficiency" if rewards_efficiency else "reward"


def describe_baselines(config: Config, heuristics: Sequence[str]) -> str:
    """Return a phrase that lists the baselines of the final comparison."""
    if config.environment.factory is None:
        seconds = config.training.evaluation_time_limit
        return f"{len(heuristics)} heuristics and the optimum, within {duration(seconds)},"
    return " and ".join(["random actions", *config.environment.baselines])


# Tables


def format_result(row: Row) -> str:
    """Format a policy's share of the optimum or, if that is unknown, its efficiency."""
    share = row.share_of_oracle
    return f"{row.measures['efficiency']:.4g}" if share is None else f"{100 * share:.1f} %"


def _format_row(row: Row) -> list[str]:
    measures = row.measures
    result = format_result(row)
    if row.share_of_oracle is not None and row.interval is not None:
        result += f" [{100 * row.interval.low:.0f}, {100 * row.interval.high:.0f}]"
    label = row.name if row.runs == 1 else f"{row.name} ({row.runs} runs)"
    first = [label, _DECISION_LABELS.get(row.decides, row.decides), result]
    if row.figures:
        return first + [f"{measures[name]:.4g}" for name in row.figures]
    return [*first, *_format_shares(measures), f"{measures['waited']:.1f}", f"{measures['jain']:.2f}"]


def _format_shares(measures: Mapping[str, float]) -> list[str]:
    """Format the percentages of the demand that were served, lost and left waiting.

    The three percentages are rounded so that they add up to 100.
    """
    lost, waiting = (round(100 * measures[name]) for name in ("lost_share", "waiting_share"))
    return [f"{share} %" for share in (100 - lost - waiting, lost, waiting)]


def notes(comparison: Comparison) -> str:
    """Return the footnotes of the comparison table as one text.

    The footnotes define the columns, and give the optimum's value or the reason why it is unknown. They end
    with the `remarks` on how the policies were evaluated.
    """
    lines = [_describe_optimum(comparison.reference)]
    definitions = [_OPTIMUM_NOTE] if comparison.reference.optimum is not None else []
    if any(row.interval is not None for row in comparison.rows.values()):
        definitions.append(_INTERVAL_NOTE)
    if not next(iter(comparison.rows.values())).figures:
        definitions.append(COLUMN_NOTES)
    lines = [" ".join(definitions), *lines] if definitions else lines
    return "\n".join([*lines, *remarks(comparison)])


def remarks(comparison: Comparison) -> list[str]:
    """Return the table's footnotes about how the policies were evaluated.

    The footnotes say whether actions were sampled, which baselines had information that the agents lacked,
    and which baselines were left out for lack of time.
    """
    extra_information = {row.name: row.told for row in comparison.rows.values() if row.told is not None}
    return [
        *action_mode_notes(comparison.action_mode),
        *(
            f"{name} knows {information}; the agents do not."
            for name, information in extra_information.items()
        ),
        *(
            f"{name} is left out: {reason} (training.evaluation_time_limit)."
            for name, reason in comparison.left_out.items()
        ),
    ]


def _describe_optimum(reference: Reference) -> str:
    if reference.optimum is None:
        return f"No optimum: {reference.unknown_because}"
    optimum = f"The optimum is {reference.optimum.mean():.4g} per episode"
    if reference.gap > _MAX_UNREPORTED_GAP:
        return f"{optimum}, an upper bound that is at most {100 * reference.gap:.1f} % too high."
    return f"{optimum}."


def answer(comparison: Comparison) -> str:
    """Return the evaluated policy's result, its rival's result and the verdict, without a price trace."""
    row = next(iter(comparison.rows.values()))
    subject = "The trained agents reach" if is_trained(row) else f"{row.name} reaches"
    scale = "per episode" if row.share_of_oracle is None else "of the best possible result"
    result = f"{subject} {format_result(row)} {scale}"
    if comparison.verdict is None:
        return f"{result}."
    rival = comparison.rows[comparison.verdict.rival]
    rule = f"the best {'simple' if is_trained(row) else 'other'} rule ({rival.name}: {rival.description})"
    return f"{result}, against {format_result(rival)} for {rule}. {comparison.verdict.text()}"


def advice(comparison: Comparison) -> list[str]:
    """Return advice for the user if trained agents do not beat their rival, without a price trace."""
    row = next(iter(comparison.rows.values()))
    verdict = comparison.verdict
    if verdict is None or verdict.outcome == "win" or not is_trained(row):
        return []
    baseline = comparison.rows[verdict.rival]
    if baseline.share_of_oracle is not None and baseline.share_of_oracle > 1.0 - NEGLIGIBLE_SHARE:
        explanation = (
            "Perhaps capacity was never scarce in the held-out period, for example because it was a weekend."
            if baseline.measures.get("success_rate", 1.0) >= _MIN_SUCCESS_RATE
            else "Capacity was so scarce in the held-out period that no policy can do better."
        )
        explanation += (
            " If capacities were guessed, put the real ones into environment.resource_limits and train again."
        )
        waited = baseline.measures.get("waited", 0.0)
        if waited >= _MIN_WAIT and baseline.name in {rule.name for rule in PATIENCE_HEURISTICS}:
            explanation = (
                "Only the order of service matters here. Learning can pay off if the price varies: "
                "see init --price."
            )
        elif waited >= _MIN_WAIT:
            explanation = (
                f"Work waited {waited:.1f} steps on average, but the order of service did not matter. If "
                "all agents have equal weight and can wait indefinitely, any rule that leaves no capacity "
                "idle is optimal. If some agents matter more or cannot wait, set environment.weights and "
                "environment.backlog_limit."
            )
        return [
            f"There is nothing to learn here: {baseline.name} does as well as perfect foresight.",
            explanation,
        ]
    agreement_tip = (
        "" if row.decides == "together" else (" enable an agreement protocol (coordination.protocol),")
    )
    return [
        f"To beat the rule, train longer (training.num_episodes),{agreement_tip} try another "
        "model.type, or give agents more information (environment.observation_type).",
    ]


def is_trained(row: Row) -> bool:
    """Return whether a row of the comparison table describes trained agents rather than a heuristic."""
    return row.name == JointPolicy.name
