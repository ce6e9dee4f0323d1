"""What came of a comparison as a page that can be shown to others.

T steps, N agents, R resources.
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
    WORDS,
    Comparison,
    Row,
    advice,
    answer,
    as_good,
    best_rule,
    is_trained,
    remarks,
)
from camac_dra.training.evaluation.episodes import evaluate
from camac_dra.training.evaluation.foreign import ForeignVerdict, mean_interval
from camac_dra.training.evaluation.result import ComparisonResult
from camac_dra.training.evaluation.savings import Savings
from camac_dra.training.evaluation.savings_text import cautions, is_agents, span
from camac_dra.utils.config.config_loader import as_yaml
from camac_dra.utils.reporting.page import (
    MOST_RESOURCES,
    Curves,
    Finding,
    Line,
    Page,
    Section,
    Table,
    brief,
    by_name,
    dot,
)
from camac_dra.utils.reporting.reports import as_cell
from camac_dra.utils.schema import Config, EnvironmentConfig

MOST_CELLS = 5_000_000  # steps times agents times resources of an episode that is shown
MOST_ROWS = 200_000  # of these that are also written as a table
EPISODE = "episode.csv"
_LEARNED = 0.95  # of all that was gained in training: the rest is little
_DIFFERENT = 0.05  # between two amounts, from which on it is said which one is more
_BEST = (
    "100 % is what somebody would reach who knows everything in advance. The line, and the figures in "
    "brackets, say where the true value lies with 95 % certainty."
)
_ONE = "This is one training: another one may come out a little better or worse."


@dataclass(frozen=True, slots=True)
class Played:
    """Some steps under one policy."""

    name: str
    granted: np.ndarray  # (T, N, R)
    waiting: np.ndarray  # (T, N, R) at the end of each step
    demanded: np.ndarray  # (T, N, R) new in each step
    capacity: np.ndarray  # (T, R) for all together


def play_once(policy: RequestPolicy, config: EnvironmentConfig | Config, seed: int) -> Played:
    """Play the first episode that `evaluate` plays and return all of it."""
    pools = environment_section(config).constraints.num_groups  # the first groups divide everything
    steps: list[tuple[np.ndarray, ...]] = []

    def keep(before: EnvironmentState, result: StepResult, after: EnvironmentState) -> None:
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

    evaluate(policy, config, 1, seed, watch=keep)
    return Played(policy.name, *(np.stack(column) for column in zip(*steps, strict=True)))


def page_of(
    config: Config,
    policy: RequestPolicy,
    verdict: ComparisonResult,
    title: str,
    scores: Sequence[tuple[int, float]] = (),
    again: Sequence[str] = (),
    caveats: Sequence[str] = (),
) -> Page:
    """Return the page of a comparison; where the field has queues, one episode is shown too.

    A comparison with savings has kept all that is shown; otherwise that episode is played again.

    Args:
        config: that the comparison was made with.
        policy: that it is about.
        verdict: everybody on the same episodes.
        title: name of the run.
        scores: of the evaluations while it was trained, by episodes played.
        again: commands that make all this anew.
        caveats: about the policy, shown before the comparison's own cautions.
    """
    commands = {"Make this page again:": again}
    settings = as_yaml(config, changed_only=True)
    if isinstance(verdict, ForeignVerdict):
        return Page([_foreign(verdict, title, [*_learning(scores)])], (), commands, settings)
    assert isinstance(verdict, Comparison)
    problem = config.environment.held_out()
    row = verdict.rows[policy.name]
    rival = best_rule(verdict)
    if (savings := verdict.savings) is not None:
        finding = _saved(verdict, savings, problem, title, scores)
        finding = replace(finding, cautions=[*caveats, *finding.cautions])
        assumed = savings.at_once.ledger.assumptions
        tables = savings_report.tables(savings, problem)
        if problem.observation_type != "slack":  # programs written for these agents read this table
            tables |= _episode(config, policy, verdict)[1]
        return Page([finding], assumed, commands, settings, tables)
    sections, tables = _episode(config, policy, verdict)
    unseen = ", which training never saw" if is_trained(row) else ""
    finding = Finding(
        f"{title}: {_subject(problem)}, in {verdict.num_episodes} test runs of "
        f"{problem.max_episode_length} steps{unseen}",
        _title(row, rival),
        answer(row, rival),
        [*caveats, *advice(row, rival, verdict.run), *([_ONE] if is_trained(row) and row.runs == 1 else [])],
        [*_facts(row)],
        [_ranking(verdict, row), *sections, *_learning(scores)],
    )
    return Page([finding], (), commands, settings, tables)


def _saved(
    verdict: Comparison,
    savings: Savings,
    problem: EnvironmentConfig,
    title: str,
    scores: Sequence[tuple[int, float]],
) -> Finding:
    """Return the finding of a comparison on a price trace."""
    unknown = verdict.reference.unknown_because
    notes = [*([f"The optimum is not known: {unknown}"] if unknown else []), *remarks(verdict)]
    return Finding(
        f"{title}: {_subject(problem)}, in {span(savings)}",
        savings_report.headline(savings),
        savings_report.lead(savings),
        [*cautions(savings, verdict.run), *([_ONE] if is_agents(savings.subject) else [])],
        [*savings_report.facts(savings)],
        [*savings_report.sections(savings, problem, notes), *_learning(scores)],
    )


def _episode(
    config: Config, policy: RequestPolicy, verdict: Comparison
) -> tuple[list[Section], dict[str, str]]:
    """Return the sections and the table of one episode of queues, under the policy and the best rule."""
    problem = config.environment.held_out()
    rival = best_rule(verdict)
    cells = problem.max_episode_length * problem.num_agents * problem.num_resources
    if cells > MOST_CELLS or rival.name == policy.name or not issubclass(dynamics_class(problem), Queues):
        return [], {}
    rule = make_heuristic(rival.name, config)
    before, after = (play_once(one, config.held_out(), verdict.seed) for one in (rule, policy))
    sections = [_shared(before, after, problem, one) for one in _scarcest(before)]
    return sections, {EPISODE: _table(problem, before, after)} if cells <= MOST_ROWS else {}


def _subject(problem: EnvironmentConfig) -> str:
    """Return who shares what."""
    names = problem.resource_ids
    alone = problem.num_agents == 1
    what = f"{len(names)} resources"
    if len(names) <= 3:
        what = " and ".join(filter(None, [", ".join(names[:-1]), names[-1]]))
    return f"one agent uses {what}" if alone else f"{problem.num_agents} agents share {what}"


def _title(row: Row, rival: Row) -> list[str]:
    """Return who does better; with figures where it is known what is possible."""
    who, does, reaches = (
        ("Trained agents", "do", "reach") if is_trained(row) else (row.name, "does", "reaches")
    )
    rule = "simple rule" if is_trained(row) else "other rule"
    ahead = row.measures["efficiency"] >= rival.measures["efficiency"]
    if row.share_of_oracle is None or rival.share_of_oracle is None:
        if row is rival:
            return [f"{who} earned {row.measures['efficiency']:.4g} in a test run."]
        return [
            f"{who} {does} better than any {rule}." if ahead else f"A {rule} does better than {who.lower()}."
        ]
    shares = [100.0 * row.share_of_oracle, 100.0 * rival.share_of_oracle]
    digits = int(round(shares[0]) == round(shares[1]))
    mine, theirs = (f"{share:.{digits}f} %" for share in shares)
    if row is rival:
        return [f"{who} {reaches} {mine}."]
    if as_good(row, rival):
        return [f"{who} {reaches} {mine}.", f"A {rule} does as well."]
    lines = [f"{who} {reaches} {mine}.", f"{'The best' if ahead else 'A'} {rule} reaches {theirs}."]
    return lines if ahead else lines[::-1]


def _facts(row: Row) -> Iterator[tuple[str, str]]:
    """Return the figures of the field itself, or else who got what."""
    measures = row.measures
    if row.figures:
        yield from ((f"{measures[name]:.4g}", name.replace("_", " ")) for name in row.figures[:3])
        return
    for name, said in (
        ("served_share", "of what was asked for was served"),
        ("lost_share", "was lost, or late"),
        ("waiting_share", "still waited at the end"),
    ):
        yield f"{100 * measures[name]:.0f} %", said


def _ranking(verdict: Comparison, ours: Row) -> Section:
    """Return everybody on the same episodes, the best first."""
    headings, cells = verdict.cells()
    rows = sorted(
        zip(verdict.rows.values(), cells, strict=True), key=lambda pair: -pair[0].measures["efficiency"]
    )
    better = [row.name for row, _ in rows].index(ours.name)
    unknown = verdict.reference.unknown_because
    words = [f"Nobody knows the best possible: {unknown}" if unknown else _BEST]
    return Section(
        f"{better} of {len(rows) - 1} other ways do better" if better else "No other way does better",
        [*words, *([] if ours.figures else [WORDS]), *remarks(verdict)],
        table=Table(
            "Who decides, and how well",
            ["who decides", headings[2].replace("of optimum", "reached"), *headings[3:]],
            [[row.name, *own[2:]] for row, own in rows],
            ours.name,
            {row.name: row.description or "what they have learned" for row, _ in rows},
            [
                dot(
                    row.measures["efficiency"] if row.share_of_oracle is None else row.share_of_oracle,
                    () if row.interval is None else (row.interval.low, row.interval.high),
                    ours=row is ours,
                )
                for row, _ in rows
            ],
        ),
    )


def _learning(scores: Sequence[tuple[int, float]]) -> Iterator[Section]:
    """Yield how the agents learned, if that is known."""
    if len(scores) < 2:
        return
    episodes, earned = np.array(scores, np.float64).T
    gained = np.maximum.accumulate(earned) - earned[0]
    enough = int(np.argmax(gained >= _LEARNED * gained[-1]))
    if gained[-1] <= 0.0:
        heading = "Training brought nothing"
        words = "The agents were best at its beginning."
    elif enough == len(scores) - 1:
        heading = "They were still learning"
        words = "Longer training (training.num_episodes) may bring more."
    else:
        heading = f"{episodes[enough]:,.0f} practice runs were enough"
        words = f"They brought nearly all of what was gained in {episodes[-1]:,.0f}."
    said = "What the agents earned in a test run, by practice runs so far."
    yield Section(heading, [words], Curves("learning", said, [Line("earned", earned, episodes)]))


def _foreign(verdict: ForeignVerdict, title: str, sections: Sequence[Section]) -> Finding:
    """Return what is found in somebody else's environment."""
    trained, *others = verdict.rows
    best = max(others, key=lambda row: row.per_agent.mean())
    mine = trained.per_agent.mean()
    theirs = best.per_agent.mean()
    headings, rows = verdict.cells()
    intervals = enumerate(map(mean_interval, verdict.rows))
    dots = [dot(one.estimate, (one.low, one.high), ours=place == 0) for place, one in intervals]
    table = Table("Earned in a test run", headings, rows, trained.name, dots=dots)
    more = "more, " if theirs > mine else ""
    return Finding(
        f"{title}: {verdict.num_episodes} test runs, which training never saw",
        [f"Trained agents earn {mine:.4g}.", f"With {best.name} it is {more}{theirs:.4g}."],
        f"The trained agents earn {mine:.4g} each per episode, with {best.name} it is {theirs:.4g}.",
        [_ONE],
        sections=[
            Section("Who decides, and how well", verdict.caption().splitlines(), table=table),
            *sections,
        ],
    )


def _scarcest(played: Played) -> list[int]:
    """Return the resources whose capacity is used most, at most a few."""
    used = played.granted.sum(axis=(0, 1)) / np.maximum(played.capacity.sum(axis=0), 1e-12)
    return np.argsort(-used, kind="stable")[:MOST_RESOURCES].tolist()


def _shared(before: Played, after: Played, problem: EnvironmentConfig, resource: int) -> Section:
    """Return who gets a resource and who waits for it, in one episode under two policies."""
    name = problem.resource_ids[resource]
    both = {"○": before, "●": after}
    got = {f"gets {sign}": played.granted[..., resource] for sign, played in both.items()}  # (T, N) each
    waits = {f"waits {sign}": played.waiting[..., resource] for sign, played in both.items()}
    theirs, ours = (float(one.sum(axis=1).mean()) for one in waits.values())
    used = [
        100.0 * one.sum() / max(played.capacity[:, resource].sum(), 1e-12)
        for one, played in zip(got.values(), both.values(), strict=True)
    ]
    more = (ours - theirs) / max(ours, theirs, 1e-12)
    heading = f"{'More' if more > 0.0 else 'Less'} work waits for {name} than with {before.name}"
    if abs(more) <= _DIFFERENT:
        heading = f"As much work waits for {name} as with {before.name}"
    drawn, what = (waits, "Work waiting for") if ours or theirs else (got, "Use of")
    first, last = drawn.values()
    return Section(
        heading if ours or theirs else f"No work waits for {name}",
        [
            f"In one test run, {brief(ours, 3)} units wait at a time, with {before.name} {brief(theirs, 3)}. "
            f"Of all {name}, {used[1]:.0f} % is used, with {before.name} {used[0]:.0f} %."
        ],
        Curves(
            f"use_{resource}",
            f"{what} {name}, step by step.",
            [Line(after.name, last.sum(axis=1)), Line(before.name, first.sum(axis=1))],
        ),
        by_name(
            f"Units of {name} that each gets in a step, and that wait: ○ {before.name}, ● {after.name}",
            problem.agent_ids,
            {heading: amounts.mean(axis=0) for heading, amounts in (got | waits).items()},
            tuple(drawn),
        ),
    )


def _table(problem: EnvironmentConfig, *both: Played) -> str:
    """Return the episode as a CSV: a row for each policy, step, agent and resource."""
    parts = []
    agents = [*map(as_cell, problem.agent_ids)]
    resources = [*map(as_cell, problem.resource_ids)]
    for played in both:
        cells = pd.MultiIndex.from_product(
            [[played.name], range(len(played.granted)), agents, resources],
            names=["policy", "step", "agent", "resource"],
        )
        amounts = {"asked": played.demanded, "got": played.granted, "waits": played.waiting}
        parts.append(pd.DataFrame({name: x.ravel() for name, x in amounts.items()}, cells))
    return pd.concat(parts).to_csv(float_format="%.6g")
