"""How good a policy is: on held-out episodes during training, and beside heuristics and the optimum at the
end of a run, as a table that fits a terminal of 80 columns.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from rich.table import Table

from camac_dra.environment.dynamics.queue_heuristics import PATIENCE_HEURISTICS
from camac_dra.environment.foreign import ForeignFactory
from camac_dra.environment.heuristic import RequestPolicy
from camac_dra.models.acting import JointPolicy, mode_notes
from camac_dra.models.heuristics import HEURISTICS, PRICE_HEURISTICS, heuristics_of
from camac_dra.training.evaluation.episodes import (
    EvaluationResult,
    Reference,
    Row,
    evaluate,
    reference_points,
    summarise,
)
from camac_dra.training.evaluation.foreign import judge_foreign, play_policy
from camac_dra.training.evaluation.result import ComparisonResult
from camac_dra.training.evaluation.rivals import Rivals, play_rivals, usual_rivals
from camac_dra.training.evaluation.savings import LEARNING, Savings
from camac_dra.training.evaluation.savings_text import savings_table
from camac_dra.training.online_learning import LearningPolicy, learns_online
from camac_dra.utils import shell
from camac_dra.utils.config.requirements import refuse_excess, to_judge
from camac_dra.utils.errors import ConfigurationError, OutOfTimeError, did_you_mean
from camac_dra.utils.schema import Config, EnvironmentConfig
from camac_dra.utils.time_limit import duration, refuse_late, time_limit

_WAITED = 0.05  # steps; less is nothing to speak of
_SERVED = 0.9  # of agents' episodes; below, something was short
_AS_GOOD = 0.005  # of the optimum between two policies that say the same
_LARGEST_SILENT_GAP = 0.001  # below this, a table need not say that the optimum is not quite known
_SHORT = {"together": "agreed", "centrally": "central"}
_OPTIMUM = "Optimum: what a planner would earn that knows everything in advance."
_INTERVAL = "The share is of all episodes together; its interval is of a typical one (interquartile mean)."
WORDS = (
    "Served, lost (or late), and left waiting at the end: shares of what was asked for. Waits: steps that a "
    "unit waits (mean). Fair: 1 where all got the same share (Jain's index)."
)


@dataclass(frozen=True)
class Comparison(ComparisonResult):
    """Methods side by side on the same episodes; the first one is the one that it is about."""

    rows: dict[str, Row]  # by name, in the order in which they were given
    reference: Reference
    num_episodes: int
    seed: int
    left_out: dict[str, str] = field(default_factory=dict)  # methods that there was no time for, and why
    run: str = "RUN"  # folder of the run whose policy the first one is
    savings: Savings | None = None  # on a price trace
    action_mode: str | None = None  # of the trained agents

    def evaluation(self) -> dict[str, Any]:
        """Return the ``evaluation`` part of ``metrics.json``, as specified and with the shares of the
        optimum.
        """
        first = next(iter(self.rows.values()))
        return {
            **{name: first.measures[name] for name in ("avg_reward", "std_reward", "success_rate")},
            "share_of_oracle": first.share_of_oracle,
            "episodes": self.num_episodes,
            "seed": self.seed,
        }

    def to_dict(self) -> dict[str, Any]:
        """Return the comparison as plain values, for JSON."""
        optimum = self.reference.optimum
        return {
            "num_episodes": self.num_episodes,
            "seed": self.seed,
            "optimum": None if optimum is None else float(optimum.mean()),
            "optimum_gap": self.reference.gap,
            "optimum_unknown_because": self.reference.unknown_because,
            "left_out": self.left_out,
            "action_mode": self.action_mode,
            "rows": [row.to_dict() for row in self.rows.values()],
            **({} if self.savings is None else {"savings": self.savings.to_dict()}),
        }

    def table(self) -> Table:
        """Return the comparison for people.

        Where it is about trained agents, it is said how they compare with the best simple rule, and what
        follows. On a price trace it is the table of savings.
        """
        if self.savings is not None:
            unknown = [] if self.reference.optimum is not None else [_about_the_optimum(self.reference)]
            return savings_table(self.savings, self.run, self.seed, [*unknown, *remarks(self)])
        return super().table()

    def caption(self) -> str:
        """Return the text below the table: the conclusion about trained agents, then the notes."""
        return "\n".join([*_conclusion(self), notes(self)])

    def cells(self) -> tuple[list[str], list[list[str]]]:
        """Return headings, and a row of cells for each policy.

        What the field itself judges episodes by takes the place of what all fields have.
        """
        figures = next(iter(self.rows.values())).figures
        earned = "earned" if self.reference.optimum is None else "of optimum [95 %]"
        headings = ["policy", "decides", earned]
        headings += [name.replace("_", " ") for name in figures] or [
            "served",
            "lost",
            "left",
            "waits",
            "fair",
        ]
        return headings, [_row(row) for row in self.rows.values()]


def compare(
    policies: Sequence[RequestPolicy],
    config: EnvironmentConfig | Config | Mapping[str, Any],
    num_episodes: int,
    seed: int,
    reference: Reference | None = None,
) -> Comparison:
    """Evaluate all policies on the same episodes.

    Policies of the same name are runs of one method (trained with several seeds) and share a row.

    Args:
        policies: at least one.
        config: the problem; of a whole configuration, its ``coordination`` acts too.
        num_episodes: episodes per policy.
        seed: of the episodes.
        reference: from `reference_points` with the same three arguments; None: computed here.

    Raises:
        ConfigurationError: there are no policies, a setting is wrong, or ``num_episodes`` is below 1.
    """
    if not policies:
        raise ConfigurationError("policies must be at least one, got none")
    known = reference_points(config, num_episodes, seed) if reference is None else reference
    by_name: dict[str, list[EvaluationResult]] = {}
    for policy in policies:
        by_name.setdefault(policy.name, []).append(evaluate(policy, config, num_episodes, seed))
    rows = {name: summarise(runs, known) for name, runs in by_name.items()}
    return Comparison(rows, known, num_episodes, seed)


def judge(
    policy: RequestPolicy,
    config: Config,
    heuristics: Sequence[str],
    run: object = "RUN",
    *,
    learning: RequestPolicy | None = None,
    rivals: Rivals | None = None,
) -> ComparisonResult:
    """Play the held-out episodes of a configuration with the policy and with what it is compared with.

    In the allocation problem these are the ``heuristics`` and the optimum, in somebody else's environment
    random actions and ``environment.baselines``. The optimum gets half of ``evaluation_time_limit`` at most,
    heuristics what is left, in their order; who does not get done is left out. Commands that follow from it
    name the folder of the ``run``.

    Agents that can learn online also play while they learn, within the same time limit and before the rivals.
    ``learning`` plays that row in their place. ``rivals`` from `play_rivals` replace the ``heuristics``.

    Raises:
        ConfigurationError: so many episodes need more memory or time than there is.
    """
    refuse_excess(config, to_judge)
    held_out = config.held_out()
    training = config.training
    problem = held_out.environment
    episodes = training.evaluation_episodes
    seed = training.evaluation_seed
    if problem.factory is not None:
        assert isinstance(policy, JointPolicy)  # simple rules know the allocation problem only
        return judge_foreign(policy, problem, episodes, seed)
    results = [evaluate(policy, held_out, episodes, seed)]
    left_out = {}
    if learning is None and isinstance(policy, JointPolicy) and learns_online(policy):
        learning = LearningPolicy(policy)
    seconds = training.evaluation_time_limit
    with time_limit(seconds):
        if learning is not None:
            try:
                with time_limit(seconds / 2 if rivals is None else seconds):
                    refuse_late()
                    results.append(replace(evaluate(learning, held_out, episodes, seed), name=LEARNING))
            except OutOfTimeError as error:
                left_out[LEARNING] = str(error)
        rivals = rivals or play_rivals(config, heuristics)
    results += [result for result in rivals.results if result.name != policy.name]
    rows = {result.name: summarise([result], rivals.reference) for result in results}
    savings = None if rivals.at_once is None else Savings.of(results, rivals.at_once, rivals.reference)
    mode = policy.action_mode if isinstance(policy, JointPolicy) else None
    return Comparison(
        rows, rivals.reference, episodes, seed, left_out | rivals.left_out, str(run), savings, mode
    )


def heuristics_for(config: Config, names: str | None = None) -> list[str]:
    """Return the heuristics of these names, separated by commas, or ``none``; without names, as for ``all``,
    those that can decide on the held-out problem. In somebody else's environment there are none. On a price
    trace, only ``all`` includes the general ones, which ignore the price.

    Raises:
        ConfigurationError: one of them cannot.
    """
    known = {} if config.environment.factory else heuristics_of(config.environment.held_out())
    if names is None and known and config.environment.dynamics.has_price_trace:
        return usual_rivals(config.environment.held_out())
    if names is None or names in ("all", "none"):
        return [] if names == "none" else list(known)
    chosen = list(dict.fromkeys(name.strip() for name in names.split(",")))
    for name in chosen:
        if name not in known:
            can = ", ".join(known) or "none: environment.baselines are compared with"
            kind = HEURISTICS.get(name) or PRICE_HEURISTICS.get(name)
            lack = None if kind is None else kind().lacks(config.environment.held_out())
            raise ConfigurationError(
                f"--heuristics: must be all, none, or some of those that can decide on this problem ({can}), "
                f"got {name!r}{f', which {lack}' if lack else ''}.{did_you_mean(name, known)}"
            )
    return chosen


def evaluate_and_score(
    policy: RequestPolicy, config: Config, num_episodes: int, seed: int
) -> tuple[dict[str, float], float]:
    """Return a policy's mean metrics in any environment, and the metric that training maximises."""
    if config.environment.factory is None:
        metrics = evaluate(policy, config, num_episodes, seed).means()
        return metrics, metrics[objective(config)]
    assert isinstance(policy, JointPolicy)  # heuristics support only the allocation problem
    metrics = play_policy(policy, ForeignFactory.of(config.environment), num_episodes, seed).means()
    return metrics, metrics["return_per_agent"]


def held_out_measures(config: Config, policy: RequestPolicy) -> dict[str, Any]:
    """Return ``avg_reward`` and ``std_reward`` over episodes, ``score``, and means of all measures.

    The best policy is chosen by the score, so neither seed nor data are those of the comparison at the end:
    the highest of many scores on one set of episodes is too high for them. The days or traces are the
    training's own; the comparison has those that were kept apart.
    """
    metrics, score = evaluate_and_score(policy, config, validation_episodes(config), selection_seed(config))
    return {**metrics, "score": score}


def validate(config: Config, policy: JointPolicy) -> dict[str, Any]:
    """Return the `held_out_measures` of the better ``action_mode``, its name, and each mode's score.

    Agents that must break a symmetry, such as equal senders on one channel, earn nothing with their most
    likely actions; most others earn less with sampled ones. A tie goes to the most likely actions.
    """
    by_mode = {
        mode: held_out_measures(config, JointPolicy(policy.actors, policy.team, policy.config, mode))
        for mode in policy.action_modes
    }
    best = max(by_mode, key=lambda mode: by_mode[mode]["score"])
    scores = {f"score_{mode}": measures["score"] for mode, measures in by_mode.items()}
    return {**by_mode[best], "action_mode": best, **(scores if len(scores) > 1 else {})}


def validation_episodes(config: Config) -> int:
    """Return the number of training-length episodes that have as many steps as the final comparison."""
    longer = config.environment.held_out().max_episode_length / config.environment.max_episode_length
    return round(config.training.evaluation_episodes * max(longer, 1.0))


def selection_seed(config: Config) -> int:
    """Return the seed of the episodes on which the best policy is chosen."""
    return (config.training.evaluation_seed + 1) % 2**32


def objective(config: Config) -> str:
    """Return the measure that training is to raise: the efficiency, or the reward where that is another."""
    environment = config.environment
    plain = environment.reward_function == "efficiency" and environment.reward_fn is None
    return "efficiency" if plain else "reward"


def rivals_of(config: Config, heuristics: Sequence[str]) -> str:
    """Say what a policy is compared with."""
    if config.environment.factory is None:
        seconds = config.training.evaluation_time_limit
        return f"{len(heuristics)} heuristics and the optimum, within {duration(seconds)},"
    return " and ".join(["random actions", *config.environment.baselines])


# Tables


def _row(row: Row) -> list[str]:
    measures = row.measures
    earned = f"{measures['efficiency']:.4g}"
    if row.share_of_oracle is not None:
        earned = f"{100 * row.share_of_oracle:.1f} %"
        if row.interval is not None:
            earned += f" [{100 * row.interval.low:.0f}, {100 * row.interval.high:.0f}]"
    label = row.name if row.runs == 1 else f"{row.name} ({row.runs} runs)"
    first = [label, _SHORT.get(row.decides, row.decides), earned]
    if row.figures:
        return first + [f"{measures[name]:.4g}" for name in row.figures]
    return [*first, *_shares(measures), f"{measures['waited']:.1f}", f"{measures['jain']:.2f}"]


def _shares(measures: Mapping[str, float]) -> list[str]:
    """Return in per cent what was served, lost and left waiting, rounded so that they add up to 100."""
    lost, waiting = (round(100 * measures[name]) for name in ("lost_share", "waiting_share"))
    return [f"{share} %" for share in (100 - lost - waiting, lost, waiting)]


def notes(comparison: Comparison) -> str:
    """Return what has to be said about words, the optimum, and planners that are told more than others."""
    lines = [_about_the_optimum(comparison.reference)]
    words = [_OPTIMUM] if comparison.reference.optimum is not None else []
    if any(row.interval is not None for row in comparison.rows.values()):
        words.append(_INTERVAL)
    if not next(iter(comparison.rows.values())).figures:
        words.append(WORDS)
    lines = [" ".join(words), *lines] if words else lines
    return "\n".join([*lines, *remarks(comparison)])


def remarks(comparison: Comparison) -> list[str]:
    """Return notes on the action mode, on rules with extra information, and on omitted rules."""
    told = {row.name: row.told for row in comparison.rows.values() if row.told is not None}
    return [
        *mode_notes(comparison.action_mode),
        *(f"{name} is told {what}; the agents are not." for name, what in told.items()),
        *(
            f"{name} is left out: {reason} (training.evaluation_time_limit)."
            for name, reason in comparison.left_out.items()
        ),
    ]


def _about_the_optimum(reference: Reference) -> str:
    if reference.optimum is None:
        return f"No optimum: {reference.unknown_because}"
    optimum = f"The optimum is {reference.optimum.mean():.4g} per episode"
    if reference.gap > _LARGEST_SILENT_GAP:
        return f"{optimum}, an upper bound at most {100 * reference.gap:.1f} % too high."
    return f"{optimum}."


def _conclusion(comparison: Comparison) -> list[str]:
    row = next(iter(comparison.rows.values()))
    rival = best_rule(comparison)
    if not is_trained(row) or rival is row:
        return []
    # Lines that a terminal would break would be two commands when they are copied.
    command = "python -m camac_dra.run deploy"
    broken = f"\n  {command}" + shell.line_break("    ") + "--"
    follows = [line.replace(f" {command} --", broken) for line in advice(row, rival, comparison.run)]
    return [answer(row, rival), *follows, ""]


def best_rule(comparison: Comparison) -> Row:
    """Return the row of the best rule that needs neither training nor one planner for all.

    Without any, the best of the others stands for it, and without others the first row.
    """
    first, *others = comparison.rows.values()
    rules = [row for row in others if row.name != LEARNING]
    simple = [row for row in rules if row.decides != "centrally" and row.told is None] or rules or [first]
    return max(simple, key=lambda row: row.measures["efficiency"])


def answer(row: Row, rival: Row) -> str:
    """Return in a sentence how trained agents, or one rule, compare with the best simple rule."""
    who = "The trained agents reach" if is_trained(row) else f"{row.name} reaches"
    kind = "simple" if is_trained(row) else "other"
    rule = f"the best {kind} rule ({rival.name}: {rival.description})"
    if row.share_of_oracle is None or rival.share_of_oracle is None:
        mine, theirs = (f"{one.measures['efficiency']:.4g}" for one in (row, rival))
        return f"{who} {mine} per episode{'' if row is rival else f', {rule} {theirs}'}."
    reach = f"{who} {100 * row.share_of_oracle:.0f} % of the best possible result"
    ahead = 100 * (row.share_of_oracle - rival.share_of_oracle)
    if row is rival:
        return f"{reach}."
    if as_good(row, rival):
        return f"{reach}, as much as {rule}."
    return f"{reach}, {abs(ahead):.1f} percentage points {'more' if ahead > 0 else 'less'} than {rule}."


def advice(row: Row, rival: Row, run: str) -> list[str]:
    """Return what follows where a simple rule is as good as the trained agents of a run, or better."""
    equal = as_good(row, rival)
    if not is_trained(row) or row is rival:
        return []
    if not equal and row.measures["efficiency"] > rival.measures["efficiency"]:
        return []
    command = shell.join(["deploy", "--checkpoint", run, "--policy", rival.name])
    run_it = f"To run it: python -m camac_dra.run {command}"
    if rival.share_of_oracle is not None and rival.share_of_oracle > 1.0 - _AS_GOOD:
        why = (
            "Perhaps nothing was short in the held-out time: was that a weekend?"
            if rival.measures.get("success_rate", 1.0) >= _SERVED
            else "So little was there in the held-out time that nobody can share it better."
        )
        why += (
            " If capacities were guessed, put the real ones into environment.resource_limits and train again."
        )
        waited = rival.measures.get("waited", 0.0)
        if waited >= _WAITED and rival.name in {rule.name for rule in PATIENCE_HEURISTICS}:
            why = "Its order is all that matters here. Learning can pay if a price varies: see init --price."
        elif waited >= _WAITED:
            why = (
                f"A unit waited {waited:.1f} steps on average, but it did not matter whose it was: where all "
                "count the same and can wait for ever, any rule that leaves nothing unused is best. If some "
                "count more, or cannot wait, say so in environment.weights and environment.backlog_limit."
            )
        return [
            f"There is nothing to learn here: {rival.name} does as well as perfect foresight. {run_it}",
            why,
        ]
    together = "" if row.decides == "together" else " let agents agree (coordination.protocol),"
    return [
        f"The simple rule is {'as good' if equal else 'better'} here. {run_it}",
        f"To learn more than it knows: train longer (training.num_episodes),{together} try another "
        "model.type, or show agents more (environment.observation_type).",
    ]


def is_trained(row: Row) -> bool:
    """Return whether it is about trained agents, and not a rule."""
    return row.name == JointPolicy.name


def as_good(row: Row, rival: Row) -> bool:
    """Return whether the two are so near to each other that the difference says nothing."""
    mine = row.share_of_oracle
    theirs = rival.share_of_oracle
    return mine is not None and theirs is not None and abs(mine - theirs) < _AS_GOOD
