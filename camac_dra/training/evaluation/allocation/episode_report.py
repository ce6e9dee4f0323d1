"""The report's example episode of the allocation problem, under a policy and under a heuristic.

Axes: T steps, N agents, R resources.
"""

from dataclasses import dataclass

import numpy as np
import pandas as pd

from camac_dra.config.schema import Config, EnvironmentConfig
from camac_dra.environment.dynamics import dynamics_class
from camac_dra.environment.dynamics.queues import Queues
from camac_dra.environment.heuristic import RequestPolicy
from camac_dra.environment.settings import environment_section
from camac_dra.environment.state import EnvironmentState
from camac_dra.environment.vector_api import StepResult
from camac_dra.models.heuristics import make_heuristic
from camac_dra.reporting.page import (
    MAX_REPORT_RESOURCES,
    Curves,
    Line,
    PageSection,
    format_compact,
    make_agent_table,
)
from camac_dra.reporting.reports import escape_csv_cell
from camac_dra.training.evaluation.episodes import evaluate

MAX_CELLS = 5_000_000  # largest episode (steps * agents * resources) that is plotted
MAX_CSV_ROWS = 200_000  # largest episode, in cells, that is also written as CSV
EPISODE = "episode.csv"
_MIN_DIFFERENCE = 0.05  # amounts within this relative difference are reported as equal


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
        demanded = (before.pending - before.backlog)[0]
        by_group = np.where(np.isfinite(before.capacity[0]), before.capacity[0], 0.0)
        capacity = np.maximum(by_group[:pools].sum(axis=0), by_group.max(axis=0))
        steps.append((result.info["grants"][0], result.info["backlog"][0], demanded, capacity))

    evaluate(policy, config, 1, seed, watch=record)
    return EpisodeTrace(policy.name, *(np.stack(column) for column in zip(*steps, strict=True)))


def episode_sections(
    config: Config, policy: RequestPolicy, heuristic: str, seed: int
) -> tuple[list[PageSection], dict[str, str]]:
    """Return report sections and CSV data that compare a policy with a heuristic in one held-out episode.

    Both are empty if the scenario has no queues, or if the episode is too large to plot.
    """
    problem = config.environment.held_out()
    cells = problem.max_episode_length * problem.num_agents * problem.num_resources
    if cells > MAX_CELLS or not issubclass(dynamics_class(problem), Queues):
        return [], {}
    rule = make_heuristic(heuristic, config)
    before, after = (record_episode(method, config.held_out(), seed) for method in (rule, policy))
    sections = [
        _resource_section(before, after, problem, resource) for resource in _scarcest_resources(before)
    ]
    return sections, {EPISODE: _episode_csv(problem, before, after)} if cells <= MAX_CSV_ROWS else {}


def _scarcest_resources(trace: EpisodeTrace) -> list[int]:
    """Return the indices of the few resources with the highest utilisation."""
    used = trace.granted.sum(axis=(0, 1)) / np.maximum(trace.capacity.sum(axis=0), 1e-12)
    return np.argsort(-used, kind="stable")[:MAX_REPORT_RESOURCES].tolist()


def _resource_section(
    before: EpisodeTrace, after: EpisodeTrace, problem: EnvironmentConfig, resource: int
) -> PageSection:
    """Return a section that compares two policies' grants and backlogs of one resource in one episode."""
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
