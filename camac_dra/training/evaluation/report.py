"""The HTML report of a comparison.

Axes: T steps, N agents, R resources.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

import numpy as np
import pandas as pd

from camac_dra.environment.dynamics import dynamics_class
from camac_dra.environment.dynamics.queues import Queues
from camac_dra.environment.heuristic import RequestPolicy
from camac_dra.environment.settings import environment_section
from camac_dra.environment.state import EnvironmentState
from camac_dra.environment.vector_api import StepResult
from camac_dra.models.heuristics import make_heuristic
from camac_dra.training.evaluation import savings_report
from camac_dra.training.evaluation.comparison import (
    COLUMN_NOTES,
    Comparison,
    Row,
    advice,
    answer,
    format_result,
    is_trained,
    remarks,
)
from camac_dra.training.evaluation.competition import CompetitiveComparison
from camac_dra.training.evaluation.episodes import evaluate
from camac_dra.training.evaluation.foreign import ForeignComparison, mean_interval
from camac_dra.training.evaluation.result import ComparisonResult
from camac_dra.training.evaluation.savings import Savings
from camac_dra.training.evaluation.savings_text import cautions, is_agents, span
from camac_dra.training.evaluation.verdict import Verdict, ranking_heading
from camac_dra.utils.config.config_loader import as_yaml
from camac_dra.utils.reporting.page import (
    MAX_REPORT_RESOURCES,
    Curves,
    Finding,
    Line,
    Page,
    PageSection,
    PageTable,
    format_compact,
    make_agent_table,
    make_dot_entry,
)
from camac_dra.utils.reporting.reports import escape_csv_cell
from camac_dra.utils.schema import Config, EnvironmentConfig

MAX_CELLS = 5_000_000  # largest episode (steps * agents * resources) that is plotted
MAX_CSV_ROWS = 200_000  # largest episode, in cells, that is also written as CSV
EPISODE = "episode.csv"
_CONVERGED_SHARE = 0.95  # share of the total improvement at which training counts as converged
_MIN_DIFFERENCE = 0.05  # amounts within this relative difference are reported as equal
_OPTIMUM_NOTE = (
    "100 % is the result of a planner with perfect foresight. The lines and the numbers in brackets "
    "show 95 % confidence intervals."
)
_SINGLE_RUN_NOTE = "This is a single training run; another may do slightly better or worse."


@dataclass(frozen=True, slots=True)
class EpisodeTrace:
    """The per-step record of one episode under one policy."""

    name: str
    granted: np.ndarray  # (T, N, R)
    waiting: np.ndarray  # (T, N, R) at the end of each step
    demanded: np.ndarray  # (T, N, R) new in each step
    capacity: np.ndarray  # (T, R) total over all agents


def record_episode(policy: RequestPolicy, config: EnvironmentConfig | Config, seed: int) -> EpisodeTrace:
    """Run ``policy`` for one episode, and return a record of every step.

    The episode is the first one that `evaluate` would run with the same ``seed``.
    """
    pools = environment_section(config).constraints.num_groups  # these first groups partition the capacity
    steps: list[tuple[np.ndarray, ...]] = []

    def record(before: EnvironmentState, result: StepResult, after: EnvironmentState) -> None:
        info = result.info
        capacity = np.where(np.isfinite(before.capacity[0]), before.capacity[0], 0.0)
        steps.append(
            (
                info["grants"][0],
                info["backlog"][0],
                (before.pending - before.backlog)[0],
                np.maximum(capacity[:pools].sum(axis=0), capacity.max(axis=0)),
            )
        )

    evaluate(policy, config, 1, seed, watch=record)
    return EpisodeTrace(policy.name, *(np.stack(column) for column in zip(*steps, strict=True)))


def build_comparison_page(
    config: Config,
    policy: RequestPolicy,
    comparison: ComparisonResult,
    title: str,
    scores: Sequence[tuple[int, float]] = (),
    again: Sequence[str] = (),
    caveats: Sequence[str] = (),
) -> Page:
    """Build the HTML report page that compares a policy with its baselines.

    If the problem has a price trace, the charts show data that is already stored in ``comparison``.
    Otherwise, if the scenario has queues, one episode is run again and charted as an example.

    Args:
        config: the configuration used for the comparison.
        policy: the evaluated policy.
        comparison: the results of all policies on the same episodes.
        title: name of the run.
        scores: the points of the learning curve, as (training episodes so far, validation score) pairs.
        again: commands that reproduce the report.
        caveats: warnings to the reader about the policy. They are shown before the warnings that are
            derived from ``comparison``.
    """
    commands = {"To reproduce this page:": again}
    settings = as_yaml(config, changed_only=True)
    if isinstance(comparison, ForeignComparison):
        describe = _competitive_finding if isinstance(comparison, CompetitiveComparison) else _foreign_finding
        return Page([describe(comparison, title, [*_learning_sections(scores)])], (), commands, settings)
    assert isinstance(comparison, Comparison)
    problem = config.environment.held_out()
    row = comparison.rows[policy.name]
    if (savings := comparison.savings) is not None:
        finding = _savings_finding(comparison, savings, problem, title, scores)
        finding = replace(finding, cautions=[*caveats, *finding.cautions])
        assumed = savings.at_once.ledger.assumptions
        tables = savings_report.tables(savings, problem)
        if not problem.observes_slack:  # existing scripts for these agents read this table
            tables |= _episode_sections(config, policy, comparison)[1]
        return Page([finding], assumed, commands, settings, tables)
    sections, tables = _episode_sections(config, policy, comparison)
    unseen = ", not seen in training" if is_trained(row) else ""
    finding = Finding(
        f"{title}: {_describe_problem(problem)}, in {comparison.num_episodes} test episodes of "
        f"{problem.max_episode_length} steps{unseen}",
        _headline(comparison, row),
        answer(comparison),
        [
            *caveats,
            *_deploy_advice(comparison.verdict),
            *advice(comparison),
            *([_SINGLE_RUN_NOTE] if is_trained(row) and row.runs == 1 else []),
        ],
        [*_key_metrics(row)],
        [_ranking_section(comparison, row), *sections, *_learning_sections(scores)],
    )
    return Page([finding], (), commands, settings, tables)


def _savings_finding(
    comparison: Comparison,
    savings: Savings,
    problem: EnvironmentConfig,
    title: str,
    scores: Sequence[tuple[int, float]],
) -> Finding:
    """Return the report's content on cost savings, for a problem that uses recorded prices."""
    unknown = comparison.reference.unknown_because
    notes = [*([f"The optimum is not known: {unknown}"] if unknown else []), *remarks(comparison)]
    verdict = comparison.verdict
    return Finding(
        f"{title}: {_describe_problem(problem)}, in {span(savings)}",
        savings_report.headline(savings, verdict),
        savings_report.lead(savings, verdict),
        [
            *cautions(savings),
            *_deploy_advice(verdict),
            *([_SINGLE_RUN_NOTE] if is_agents(savings.subject) else []),
        ],
        [*savings_report.facts(savings)],
        [*savings_report.sections(savings, verdict, problem, notes), *_learning_sections(scores)],
    )


def _deploy_advice(verdict: Verdict | None) -> Iterator[str]:
    if verdict is not None and (command := verdict.deploy_command()) is not None:
        yield f"To run {verdict.rival} instead: {command}"


def _episode_sections(
    config: Config, policy: RequestPolicy, comparison: Comparison
) -> tuple[list[PageSection], dict[str, str]]:
    """Return report sections and CSV data that compare the policy with the best heuristic in one episode.

    The episode is run twice, once with each of them. If the scenario has no queues, the sections and the CSV
    data are both empty.
    """
    problem = config.environment.held_out()
    baseline = comparison.simple_rule
    cells = problem.max_episode_length * problem.num_agents * problem.num_resources
    if cells > MAX_CELLS or baseline is None or not issubclass(dynamics_class(problem), Queues):
        return [], {}
    rule = make_heuristic(baseline.name, config)
    before, after = (record_episode(method, config.held_out(), comparison.seed) for method in (rule, policy))
    sections = [
        _resource_section(before, after, problem, resource) for resource in _scarcest_resources(before)
    ]
    return sections, {EPISODE: _episode_csv(problem, before, after)} if cells <= MAX_CSV_ROWS else {}


def _describe_problem(problem: EnvironmentConfig) -> str:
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
    result = f"{subject} {format_result(row)}{' per episode' if row.share_of_oracle is None else ''}."
    if verdict is None:
        return [result]
    if verdict.outcome == "tie":
        return [result, verdict.tie_headline("a simple rule")]
    rival_result = format_result(comparison.rows[verdict.rival])
    if verdict.outcome == "loss":
        return [f"A simple rule reaches {rival_result}.", result]
    rule = "simple rule" if is_trained(row) else "other rule"
    return [result, f"The best {rule}{'' if verdict.beats_all else ' tried here'} reaches {rival_result}."]


def _key_metrics(row: Row) -> Iterator[tuple[str, str]]:
    """Yield the report's key metrics as (value, caption) pairs.

    If the scenario defines no metrics of its own, the key metrics are the shares of the demand that were
    served, lost and left waiting.
    """
    measures = row.measures
    if row.figures:
        yield from ((f"{measures[name]:.4g}", name.replace("_", " ")) for name in row.figures[:3])
        return
    for name, caption in (
        ("served_share", "of the demand was served"),
        ("lost_share", "was lost or late"),
        ("waiting_share", "was still waiting at the end"),
    ):
        yield f"{100 * measures[name]:.0f} %", caption


def _ranking_section(comparison: Comparison, evaluated: Row) -> PageSection:
    """Return the section that ranks all policies, best first."""
    headings, cells = comparison.cells()
    rows = sorted(
        zip(comparison.rows.values(), cells, strict=True), key=lambda pair: -pair[0].measures["efficiency"]
    )
    unknown = comparison.reference.unknown_because
    text = [f"The optimum is not known: {unknown}" if unknown else _OPTIMUM_NOTE]
    return PageSection(
        ranking_heading(comparison.verdict),
        [*text, *([] if evaluated.figures else [COLUMN_NOTES]), *remarks(comparison)],
        table=PageTable(
            "Results by policy",
            ["policy", headings[2].replace("of optimum", "reached"), *headings[3:]],
            [[row.name, *row_cells[2:]] for row, row_cells in rows],
            evaluated.name,
            {row.name: row.description or "the learned policy" for row, _ in rows},
            [
                make_dot_entry(
                    row.measures["efficiency"] if row.share_of_oracle is None else row.share_of_oracle,
                    () if row.interval is None else (row.interval.low, row.interval.high),
                    is_main_series=row is evaluated,
                )
                for row, _ in rows
            ],
        ),
    )


def _learning_sections(scores: Sequence[tuple[int, float]]) -> Iterator[PageSection]:
    """Yield a section with the learning curve, if there are at least two scores."""
    if len(scores) < 2:
        return
    episodes, values = np.array(scores, np.float64).T
    gained = np.maximum.accumulate(values) - values[0]
    enough = int(np.argmax(gained >= _CONVERGED_SHARE * gained[-1]))
    if gained[-1] <= 0.0:
        heading = "Further training did not improve the agents"
        text = "No evaluation scored higher than the first."
    elif enough == len(scores) - 1:
        heading = "The last evaluation scored highest"
        text = "Longer training (training.num_episodes) may improve the agents."
    else:
        heading = f"{episodes[enough]:,.0f} training episodes were enough"
        text = f"Training ran for {episodes[-1]:,.0f} episodes, but the extra episodes barely helped."
    caption = "Validation score by number of training episodes."
    yield PageSection(heading, [text], Curves("learning", caption, [Line("earned", values, episodes)]))


def _foreign_finding(comparison: ForeignComparison, title: str, sections: Sequence[PageSection]) -> Finding:
    """Return the report's content for a comparison in a third-party environment."""
    trained, *others = comparison.rows
    verdict = comparison.verdict
    best = next(row for row in others if row.name == verdict.rival)
    trained_return = trained.per_agent.mean()
    best_return = best.per_agent.mean()
    headings, rows = comparison.cells()
    intervals = enumerate(map(mean_interval, comparison.rows))
    dots = [
        make_dot_entry(interval.estimate, (interval.low, interval.high), is_main_series=index == 0)
        for index, interval in intervals
    ]
    table = PageTable("Return per test episode", headings, rows, trained.name, dots=dots)
    relation = {"win": "earns", "tie": "ties with", "loss": "earns more:"}[verdict.outcome]
    return Finding(
        f"{title}: {comparison.num_episodes} test episodes, not seen in training",
        [
            f"Trained agents earn {trained_return:.4g}.",
            f"The {best.name} baseline {relation} {best_return:.4g}.",
        ],
        f"The trained agents earn {trained_return:.4g} each per episode, "
        f"against {best_return:.4g} for {best.name}.",
        [_SINGLE_RUN_NOTE],
        sections=[
            PageSection("Results by policy", comparison.caption().splitlines(), table=table),
            *sections,
        ],
    )


def _competitive_finding(
    comparison: ForeignComparison, title: str, sections: Sequence[PageSection]
) -> Finding:
    """Return the report's content for a competitive game."""
    assert isinstance(comparison, CompetitiveComparison)
    trained = comparison.rows[0].name
    won = {result.side: result.shares()["won"] for result in comparison.against_random[trained]}
    table = PageTable("Results against random play", *comparison.cells(), trained)
    by_side = ", ".join(f"{100 * share:.0f} % as {side}" for side, share in won.items())
    return Finding(
        f"{title}: {comparison.num_episodes} test episodes per side, not seen in training",
        [f"Trained agents win {100 * np.mean(list(won.values())):.0f} % of games against random play."],
        f"The trained agents win {by_side}.",
        [_SINGLE_RUN_NOTE],
        sections=[PageSection("Results by side", comparison.caption().splitlines(), table=table), *sections],
    )


def _scarcest_resources(trace: EpisodeTrace) -> list[int]:
    """Return the indices of the few resources with the highest utilisation."""
    used = trace.granted.sum(axis=(0, 1)) / np.maximum(trace.capacity.sum(axis=0), 1e-12)
    return np.argsort(-used, kind="stable")[:MAX_REPORT_RESOURCES].tolist()


def _resource_section(
    before: EpisodeTrace, after: EpisodeTrace, problem: EnvironmentConfig, resource: int
) -> PageSection:
    """Return a report section that compares two policies on one resource, in one episode.

    The section shows how much of the resource was granted, and how much work was waiting for it.
    """
    name = problem.resource_ids[resource]
    traces = {"○": before, "●": after}
    grants = {f"gets {sign}": trace.granted[..., resource] for sign, trace in traces.items()}  # (T, N) each
    waits = {f"waits {sign}": trace.waiting[..., resource] for sign, trace in traces.items()}
    baseline_backlog, backlog = (float(one.sum(axis=1).mean()) for one in waits.values())
    used = [
        100.0 * one.sum() / max(trace.capacity[:, resource].sum(), 1e-12)
        for one, trace in zip(grants.values(), traces.values(), strict=True)
    ]
    change = (backlog - baseline_backlog) / max(backlog, baseline_backlog, 1e-12)
    heading = f"{'More' if change > 0.0 else 'Less'} work waits for {name} than with {before.name}"
    if abs(change) <= _MIN_DIFFERENCE:
        heading = f"As much work waits for {name} as with {before.name}"
    drawn, quantity = (waits, "Work waiting for") if backlog or baseline_backlog else (grants, "Use of")
    first, last = drawn.values()
    return PageSection(
        heading if backlog or baseline_backlog else f"No work waits for {name}",
        [
            f"In one test episode, {format_compact(backlog, 3)} units are waiting on average, against "
            f"{format_compact(baseline_backlog, 3)} with {before.name}. "
            f"Utilisation of {name} is {used[1]:.0f} %, against {used[0]:.0f} %."
        ],
        Curves(
            f"use_{resource}",
            f"{quantity} {name}, step by step.",
            [Line(after.name, last.sum(axis=1)), Line(before.name, first.sum(axis=1))],
        ),
        make_agent_table(
            f"Units of {name} granted and waiting per step, by agent: ○ {before.name}, ● {after.name}",
            problem.agent_ids,
            {heading: amounts.mean(axis=0) for heading, amounts in (grants | waits).items()},
            tuple(drawn),
        ),
    )


def _episode_csv(problem: EnvironmentConfig, *traces: EpisodeTrace) -> str:
    """Return the episode as CSV, with one row per policy, step, agent and resource."""
    parts = []
    agents = [*map(escape_csv_cell, problem.agent_ids)]
    resources = [*map(escape_csv_cell, problem.resource_ids)]
    for trace in traces:
        cells = pd.MultiIndex.from_product(
            [[trace.name], range(len(trace.granted)), agents, resources],
            names=["policy", "step", "agent", "resource"],
        )
        amounts = {"asked": trace.demanded, "got": trace.granted, "waits": trace.waiting}
        parts.append(pd.DataFrame({name: x.ravel() for name, x in amounts.items()}, cells))
    return pd.concat(parts).to_csv(float_format="%.6g")
