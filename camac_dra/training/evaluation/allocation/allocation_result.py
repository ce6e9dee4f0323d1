"""The result of a comparison on the allocation problem, with its table and its part of the report.

The table fits an 80-column terminal.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Any, ClassVar

import numpy as np

from camac_dra.config.schema import Config, EnvironmentConfig
from camac_dra.environment.dynamics.queue_heuristics import PATIENCE_HEURISTICS
from camac_dra.environment.heuristic import RequestPolicy
from camac_dra.environment.score_metric import EFFICIENCY, ScoreMetric
from camac_dra.models.acting import JointPolicy, action_mode_notes
from camac_dra.reporting.page import Finding, Page, PageSection, PageTable, make_dot_entry
from camac_dra.training.evaluation.allocation.savings import AGENTS, Savings
from camac_dra.training.evaluation.cut_off import CUT_OFF, MIN_CUT_OFF
from camac_dra.training.evaluation.episodes import Reference, Row, best_simple_rule
from camac_dra.training.evaluation.held_out import DataAudit
from camac_dra.training.evaluation.result import SINGLE_RUN_NOTE, ComparisonResult
from camac_dra.training.evaluation.verdict import (
    NEGLIGIBLE_SHARE,
    NO_MESSAGES,
    PRETRAINED,
    UNTRAINED,
    UNTRAINED_HEADLINE,
    Verdict,
    deploy_advice,
    ranking_heading,
    score_scale,
)

_MIN_WAIT = 0.05  # in steps; shorter waits are negligible
_MIN_SUCCESS_RATE = 0.9  # a lower success rate indicates scarce capacity
_MAX_UNREPORTED_GAP = 0.001  # the table does not mention a smaller optimality gap
_DECISION_LABELS = {"together": "jointly", "centrally": "central"}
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
_CHART_NOTE = (
    "100 % is the result of a planner with perfect foresight. The lines and the numbers in brackets "
    "show 95 % confidence intervals."
)


@dataclass(frozen=True)
class Comparison(ComparisonResult):
    """The results of several policies on the same episodes of the resource allocation problem.

    The first row belongs to the policy under evaluation, and the other rows to those it is compared with.
    """

    deploys_rival: ClassVar[bool] = True  # whether a verdict offers the command for that

    rows: dict[str, Row]  # by name, in input order
    reference: Reference
    num_episodes: int
    seed: int
    left_out: dict[str, str] = field(default_factory=dict)  # the reason for each missing row
    run: str = "RUN"  # run directory of the evaluated policy
    savings: Savings | None = field(default=None, init=False)  # see `PricedComparison`
    action_mode: str | None = None  # of the trained agents
    audit: DataAudit = field(default_factory=DataAudit)
    has_plain_queues: bool = True  # advice on capacities, weights and queue limits fits no other scenario
    needs_trust: bool = False  # see `Verdict`
    problem_caveats: Sequence[str] = field(default=(), kw_only=True)  # settings that limit the verdict

    @property
    def subject(self) -> Row:
        """The row of the evaluated policy."""
        return next(iter(self.rows.values()))

    @property
    def simple_rule(self) -> Row | None:
        """The row of the `best_simple_rule` among the baselines, or None if there are no baselines."""
        _, *others = self.rows.values()
        rules = [row for row in others if row.name not in AGENTS]
        return best_simple_rule(rules) if rules else None

    @property
    def score_metric(self) -> ScoreMetric | None:
        """The metric that decides in place of the objective, if any. The optimum says nothing about it."""
        metric = self.subject.score_metric
        return None if metric == EFFICIENCY else metric

    @property
    def has_shares(self) -> bool:
        """Whether results are shown as shares of the optimum, which must be known and positive for that."""
        return _shown_share(self.subject) is not None

    @property
    def has_intervals(self) -> bool:
        """Whether the shares have confidence intervals, which takes more than one sample."""
        return self.has_shares and any(row.interval is not None for row in self.rows.values())

    @cached_property
    def verdict(self) -> Verdict | None:
        """The verdict against the best simple rule and the untrained agents; None without baselines."""
        if (verdict := self._decide()) is None:
            return None
        can_deploy = self.deploys_rival and is_trained(self.subject)
        return replace(self._qualified(verdict), run=self.run if can_deploy else None)

    def _qualified(self, verdict: Verdict) -> Verdict:
        """Return a verdict that knows the limits of its episodes and rivals, and if it needs trust."""
        timed_out = tuple(name for name in self.left_out if name not in AGENTS)
        left_out = tuple(dict.fromkeys([*timed_out, *verdict.left_out]))
        verdict = replace(verdict, cut_off=bool(self._cut_off_shares), timed_out=timed_out, left_out=left_out)
        if verdict.subject not in AGENTS:
            return verdict
        return replace(verdict, held_out=self.audit.held_out, needs_trust=self.needs_trust)

    @property
    def _cut_off_shares(self) -> dict[str, float]:
        """The mean share of unplayed data, for each policy whose episodes were cut off."""
        shares = {name: row.measures.get(CUT_OFF, 0.0) for name, row in self.rows.items()}
        return {name: share for name, share in shares.items() if share >= MIN_CUT_OFF}

    def data_caveats(self) -> list[str]:
        """Return the sentences on test data that were cut off, replayed or trained on, and on settings."""
        caveats = list(self.audit.caveats(trained=is_trained(self.subject)))
        if shares := self._cut_off_shares:
            affected = "every policy" if len(shares) == len(self.rows) else ", ".join(shares)
            caveats.append(
                f"Cut off: the episodes of {affected} end with up to {100 * max(shares.values()):.1f} % of "
                "their data unplayed. Raise environment.max_episode_length."
            )
        return [*caveats, *self.problem_caveats]

    def _decide(self) -> Verdict | None:
        if (rival := self.simple_rule) is None:
            return None
        return self._against(rival).controlled_by(self.untrained_verdict)

    @property
    def untrained_verdict(self) -> Verdict | None:
        """The verdict against the starting weights, or None if there is no such row."""
        return self._against(self.rows[UNTRAINED]) if UNTRAINED in self.rows else None

    def messages_finding(self) -> list[str]:
        """Return the sentence on whether talking has paid, if the agents talk."""
        return [self._against(self.rows[NO_MESSAGES]).messages_text()] if NO_MESSAGES in self.rows else []

    def _leads(self, rival: Row) -> np.ndarray:
        """Return the evaluated policy's lead in each distinct episode, in the deciding metric's unit."""
        return np.subtract(self.subject.scores, rival.scores) / self.subject.score_metric.scale

    def _scale(self, rival: Row) -> float:
        """Return the `score_scale`, in the deciding metric's unit."""
        of_all = [row.scores for row in self.rows.values()]
        return score_scale([self.subject.scores, rival.scores], of_all) / self.subject.score_metric.scale

    def _against(self, rival: Row) -> Verdict:
        leads = self._leads(rival)
        scale = self._scale(rival)
        if metric := self.score_metric:
            verdict = Verdict.of(self.subject.name, rival.name, leads, scale=scale)
            return replace(verdict, unit=f"in {metric.key}")
        optimum = 0.0 if self.reference.optimum is None else float(self.reference.optimum.mean())
        return Verdict.of(self.subject.name, rival.name, leads, optimum=optimum, scale=scale)

    def evaluation(self) -> dict[str, Any]:
        """Return the ``evaluation`` section of ``metrics.json``, with the policy's share of the optimum."""
        first = self.subject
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
            **self.audit.to_dict(),
            "optimum": None if optimum is None else float(optimum.mean()),
            "optimum_gap": self.reference.gap,
            "optimum_unknown_because": self.reference.unknown_because,
            "left_out": self.left_out,
            "action_mode": self.action_mode,
            "score_metric": self.score_metric and self.score_metric.key,
            "score_mode": self.score_metric and self.score_metric.mode,
            "verdict": None if self.verdict is None else self.verdict.to_dict(),
            "rows": [row.to_dict() for row in self.rows.values()],
        }

    def caption(self) -> str:
        """Return the text below the table: the verdict, followed by the footnotes."""
        conclusion = self.data_caveats()
        if self.verdict is not None:
            conclusion = [answer(self), *conclusion, *advice(self), ""]
        return "\n".join([*conclusion, notes(self)])

    def cells(self) -> tuple[list[str], list[list[str]]]:
        """Return the comparison table's column headings, and one row of cells per policy.

        By default, the last columns show general queue metrics, such as the shares of work served and lost.
        If the scenario defines its own metrics, those are shown instead.
        """
        first = self.subject
        objective = "of optimum" + " [95 %]" * self.has_intervals if self.has_shares else "earned"
        headings = ["policy", "decides", self.score_metric.label if self.score_metric else objective]
        if first.figures:
            headings += [name.replace("_", " ") for name in _other_figures(first)]
        else:
            headings += ["served", "lost", "left", "waits", "fair"]
        return headings, [_format_row(row) for row in self.rows.values()]

    def report(self, config: Config, policy: RequestPolicy, title: str) -> Page:
        """Rank the policies. If the scenario has queues, one episode is run again as an example."""
        from camac_dra.training.evaluation.allocation.episode_report import episode_sections  # loads pandas

        problem = config.environment.held_out()
        row = self.rows[policy.name]
        rule = self.simple_rule
        sections, tables = episode_sections(config, policy, rule.name, self.seed) if rule else ([], {})
        unseen = ", not seen in training" if is_trained(row) and self.audit.held_out else ""
        finding = Finding(
            f"{title}: {describe_problem(problem)}, in {self.num_episodes} test episodes of "
            f"{problem.max_episode_length} steps{unseen}",
            _headline(self, row),
            answer(self),
            [
                *self.data_caveats(),
                *deploy_advice(self.verdict),
                *advice(self),
                *([SINGLE_RUN_NOTE] if is_trained(row) and row.runs == 1 else []),
            ],
            [*_key_metrics(row)],
            [_ranking_section(self, row), *sections],
        )
        return Page([finding], tables=tables)


# Tables


def _shown_share(row: Row) -> float | None:
    """Return a policy's share of the optimum, if that is known and the objective decides."""
    return row.share_of_oracle if row.score_metric == EFFICIENCY else None


def format_result(row: Row) -> str:
    """Format a policy's share of the optimum or, without one, its deciding metric."""
    share = _shown_share(row)
    return f"{row.result:.4g}" if share is None else f"{100 * share:.1f} %"


def _describe_result(row: Row) -> str:
    """Return a phrase such as ``93.0 %``, ``12.5 per episode`` or ``a mean profit of 12.5``."""
    if row.score_metric != EFFICIENCY:
        return f"a mean {row.score_metric.label} of {format_result(row)}"
    return format_result(row) + " per episode" * (row.share_of_oracle is None)


def describe_ranking(metric: ScoreMetric) -> str:
    """Return a sentence that names the deciding metric and its direction."""
    return f"Policies are ranked by {metric.label}; {metric.direction}."


def _other_figures(row: Row) -> list[str]:
    return [name for name in row.figures if name != row.score_metric.key]


def _format_row(row: Row) -> list[str]:
    measures = row.measures
    result = format_result(row)
    if _shown_share(row) is not None and row.interval is not None:
        result += f" [{100 * row.interval.low:.0f}, {100 * row.interval.high:.0f}]"
    label = row.name if row.runs == 1 else f"{row.name} ({row.runs} runs)"
    first = [label, _DECISION_LABELS.get(row.decides, row.decides), result]
    if row.figures:
        return first + [f"{measures[name]:.4g}" for name in _other_figures(row)]
    _, lost, waiting = (round(100 * share) for share in _demand_shares(measures))
    shares = [f"{share} %" for share in (100 - lost - waiting, lost, waiting)]  # they add up to 100
    return [*first, *shares, f"{measures['waited']:.1f}", f"{measures['jain']:.2f}"]


def _demand_shares(measures: Mapping[str, float]) -> tuple[float, float, float]:
    """Return the served, lost and waiting shares of the total demand of all episodes."""
    return measures["served_share"], measures["lost_share"], measures["waiting_share"]


def notes(comparison: Comparison) -> str:
    """Return the comparison table's footnotes as one text: on its columns, the optimum, and `remarks`."""
    metric = comparison.score_metric
    lines = [describe_ranking(metric) if metric else describe_optimum(comparison.reference)]
    definitions = [_OPTIMUM_NOTE] if metric is None and comparison.reference.optimum is not None else []
    if comparison.has_intervals:
        definitions.append(_INTERVAL_NOTE)
    if not comparison.subject.figures:
        definitions.append(COLUMN_NOTES)
    lines = [" ".join(definitions), *lines] if definitions else lines
    return "\n".join([*lines, *remarks(comparison)])


def remarks(comparison: Comparison) -> list[str]:
    """Return footnotes on sampled actions, baselines with extra information, and baselines left out."""
    extra_information = {row.name: row.told for row in comparison.rows.values() if row.told is not None}
    return [
        *action_mode_notes(comparison.action_mode),
        *(
            f"{name} knows {information}; the agents do not."
            for name, information in extra_information.items()
        ),
        *(
            f"{name} is left out: {reason}{' (training.evaluation_time_limit)' * (name != PRETRAINED)}."
            for name, reason in comparison.left_out.items()
        ),
    ]


def describe_optimum(reference: Reference) -> str:
    """Return a sentence with the value of the optimum, or the reason why it is unknown."""
    if reference.optimum is None:
        return f"No optimum: {reference.unknown_because}"
    optimum = f"The optimum is {reference.optimum.mean():.4g} per episode"
    if reference.gap > _MAX_UNREPORTED_GAP:
        return f"{optimum}, an upper bound; the true one is at most {100 * reference.gap:.1f} % lower."
    return f"{optimum}."


def answer(comparison: Comparison) -> str:
    """Return the evaluated policy's result, its rival's result and the verdict."""
    row = comparison.subject
    subject = "The trained agents reach" if is_trained(row) else f"{row.name} reaches"
    result = f"{subject} {_describe_result(row)}" + " of the best possible result" * comparison.has_shares
    if comparison.verdict is None:
        return " ".join([f"{result}.", *comparison.messages_finding()])
    rival = comparison.rows[comparison.verdict.baseline]
    rule = f"the best {'simple' if is_trained(row) else 'other'} baseline ({rival.name}: {rival.description})"
    sentences = [f"{result}, against {format_result(rival)} for {rule}.", comparison.verdict.text()]
    return " ".join([*sentences, *comparison.messages_finding()])


def advice(comparison: Comparison) -> list[str]:
    """Return advice for the user if trained agents do not beat their rival."""
    row = comparison.subject
    verdict = comparison.verdict
    if verdict is None or verdict.measured == "win" or verdict.beaten or not is_trained(row):
        return []
    baseline = comparison.rows[verdict.rival]
    if (share := _shown_share(baseline)) is not None and share > 1.0 - NEGLIGIBLE_SHARE:
        finding = f"There is nothing to learn here: {baseline.name} does as well as perfect foresight."
        return [finding, _explain_optimal_rule(baseline)] if comparison.has_plain_queues else [finding]
    if verdict.outcome == "tie" and (control := comparison.untrained_verdict):
        effect = "has matched the baseline" if control.outcome == "win" else "is not shown to help"
        return [f"Training {effect}: untrained agents reach {format_result(comparison.rows[UNTRAINED])}."]
    agreement_tip = (
        "" if row.decides == "together" else (" enable an agreement protocol (coordination.protocol),")
    )
    return [
        f"To beat the baseline, train longer (training.num_episodes),{agreement_tip} try another "
        "model.type, or give agents more information (environment.observation_type).",
    ]


def _explain_optimal_rule(rule: Row) -> str:
    """Return the likely reason why a simple rule is optimal for plain queues, and a remedy."""
    waited = rule.measures.get("waited", 0.0)
    if waited >= _MIN_WAIT and rule.name in {each.name for each in PATIENCE_HEURISTICS}:
        return (
            "Only the order of service matters here. Learning can pay off if the price varies: "
            "see init --price."
        )
    if waited >= _MIN_WAIT:
        return (
            f"Work waited {waited:.1f} steps on average, but the order of service did not matter. If "
            "all agents have equal weight and can wait indefinitely, any rule that leaves no capacity "
            "idle is optimal. If some agents matter more or cannot wait, set environment.weights and "
            "environment.backlog_limit."
        )
    cause = (
        "Perhaps capacity was never scarce in the test period, for example because it was a weekend."
        if rule.measures.get("success_rate", 1.0) >= _MIN_SUCCESS_RATE
        else "Capacity was so scarce in the test period that no policy can do better."
    )
    remedy = "If capacities were guessed, put the real ones into environment.resource_limits and train again."
    return f"{cause} {remedy}"


def is_trained(row: Row) -> bool:
    """Return whether a row of the comparison table describes trained agents rather than a heuristic."""
    return row.name == JointPolicy.name


# The report


def describe_problem(problem: EnvironmentConfig) -> str:
    """Return a phrase such as ``3 agents share cpu and memory``."""
    names = problem.resource_ids
    alone = problem.num_agents == 1
    resources = f"{len(names)} resources"
    if len(names) <= 3:
        resources = " and ".join(filter(None, [", ".join(names[:-1]), names[-1]]))
    return f"one agent uses {resources}" if alone else f"{problem.num_agents} agents share {resources}"


def _headline(comparison: Comparison, row: Row) -> list[str]:
    """Return the headline sentences on the evaluated policy and its rival, the winner first."""
    verdict = comparison.verdict
    subject = "Trained agents reach" if is_trained(row) else f"{row.name} reaches"
    result = f"{subject} {_describe_result(row)}."
    if verdict is None:
        return [result]
    if verdict.beaten and verdict.outcome != "undecided":
        return [result, UNTRAINED_HEADLINE]
    if verdict.outcome in ("tie", "undecided"):
        return [result, verdict.no_winner_headline("a simple baseline")]
    rival_result = format_result(comparison.rows[verdict.rival])
    if verdict.outcome == "loss":
        return [f"A simple baseline reaches {rival_result}.", result]
    rule = "simple baseline" if is_trained(row) else "other baseline"
    return [result, f"The best {rule}{'' if verdict.beats_all else ' tried here'} reaches {rival_result}."]


def _key_metrics(row: Row) -> Iterator[tuple[str, str]]:
    """Yield the report's (value, caption) pairs: the scenario's own metrics, or shares of the demand."""
    measures = row.measures
    if row.figures:
        yield from ((f"{measures[name]:.4g}", name.replace("_", " ")) for name in row.figures[:3])
        return
    captions = ("of the demand was served", "was lost or late", "was still waiting at the end")
    for share, caption in zip(_demand_shares(measures), captions, strict=True):
        yield f"{100 * share:.0f} %", caption


def _describe_scale(comparison: Comparison) -> str:
    if comparison.score_metric:
        return describe_ranking(comparison.score_metric)
    if unknown := comparison.reference.unknown_because:
        return f"The optimum is not known: {unknown}"
    return _CHART_NOTE if comparison.has_intervals else describe_optimum(comparison.reference)


def _ranking_section(comparison: Comparison, evaluated: Row) -> PageSection:
    """Return the section that ranks all policies, best first."""
    headings, cells = comparison.cells()
    rows = sorted(zip(comparison.rows.values(), cells, strict=True), key=lambda pair: -pair[0].score)
    return PageSection(
        ranking_heading(comparison.verdict),
        [_describe_scale(comparison), *([] if evaluated.figures else [COLUMN_NOTES]), *remarks(comparison)],
        table=PageTable(
            "Results by policy",
            ["policy", headings[2].replace("of optimum", "reached"), *headings[3:]],
            [[row.name, *row_cells[2:]] for row, row_cells in rows],
            evaluated.name,
            {row.name: row.description or "the learned policy" for row, _ in rows},
            [
                make_dot_entry(
                    row.result if (share := _shown_share(row)) is None else share,
                    (row.interval.low, row.interval.high) if row.interval and comparison.has_shares else (),
                    is_main_series=row is evaluated,
                )
                for row, _ in rows
            ],
        ),
    )
