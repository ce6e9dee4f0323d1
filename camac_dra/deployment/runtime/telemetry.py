"""Deployment metrics and the final summary."""

from __future__ import annotations

import math
from collections import Counter, defaultdict, deque
from collections.abc import Collection, Sequence
from dataclasses import asdict, dataclass, replace
from typing import Any

import numpy as np

from camac_dra.coordination.plant import Effect
from camac_dra.deployment.runtime.decision import LATE, Decision
from camac_dra.deployment.runtime.ledger import SHADOW_ONLY, Shortfall
from camac_dra.environment.rewards.metrics import jain_index

_KEPT = 100_000  # latencies and episodes kept for the summary, since a deployment may run indefinitely
_COSTS = ("rounds", "messages", "message_bytes", "learned_messages", "learned_bytes", "missed_messages")


@dataclass(frozen=True)
class Summary:
    """Aggregate metrics of a deployment. Times are in seconds."""

    shadow: bool  # whether the agents' decisions were only recorded, not applied
    decisions: int
    seconds: float
    latency_p50: float  # from the observation to the allocation, over the last 100,000 decisions
    latency_p99: float
    longest_step: float  # from one decision to the next, the plant's part included
    reward: float  # sum over agents and decisions
    jain: float  # index of the agents' service ratios over the whole time
    conflict_rate: float  # share of decisions in which requests exceeded the capacity
    over_capacity: int  # decisions whose grants exceeded a capacity: must be 0
    fallbacks: dict[str, int]  # agent-decisions that fell back, by reason
    rounds: float  # per decision
    messages: float  # per decision, of the protocol
    message_bytes: float  # per decision
    learned_messages: float  # per decision, one for each agent that listens
    learned_bytes: float  # per decision
    missed_messages: float  # learned messages per decision that did not arrive in time
    deaths: int
    restarts: int
    recovery_p50: float  # from process loss to recovery; 0 without any recovery
    recovery_p99: float
    granted: dict[str, float]  # units of each resource per decision, as the agents decided
    applied: dict[str, float]  # as applied by the plant; differs from ``granted`` only in shadow mode
    granted_to: dict[str, dict[str, float]]  # by resource and agent, as the agents decided
    applied_to: dict[str, dict[str, float]]  # by resource and agent, as applied by the plant
    waiting: dict[str, dict[str, float]]  # unserved demand after a decision, by resource and agent
    shadow_gain: float  # mean one-step reward gain had the agents' grants been applied
    bus: dict[str, Any]  # statistics of the message bus
    episodes: list[dict[str, float]]  # metrics of finished episodes; empty on a real plant
    late_decisions: int  # decisions in which an answer came too late
    got_least: Sequence[Shortfall]
    on_time: float | None = (
        None  # share of the served or overdue work that met its deadline; None: no deadlines
    )


class Telemetry:
    """Collects a deployment's metrics, one decision at a time.

    Attributes:
        decisions: the number of decisions so far.
        latencies: latencies of the most recent decisions, in seconds.
        fallbacks: agent-decisions that fell back, by reason.
    """

    def __init__(self, resources: Sequence[str], agents: Sequence[str], *, shadow: bool = False) -> None:
        """Set up counters for these resources and agents; ``shadow`` means grants are not applied."""
        self._shadow = shadow
        self.decisions = 0
        self.latencies: deque[float] = deque(maxlen=_KEPT)
        self.fallbacks: Counter[str] = Counter()
        self._resources = list(resources)
        self._agents = list(agents)
        # Sums over all decisions, (N, R) each.
        self._granted, self._applied, self._waiting = np.zeros((3, len(agents), len(resources)))
        self._longest = 0.0
        self._late = 0
        self._episodes: deque[dict[str, float]] = deque(maxlen=_KEPT)
        self._sums: defaultdict[str, float] = defaultdict(float)  # metric totals over all decisions
        self._served: np.ndarray | float = 0.0  # (N,) served fractions of demand, summed over steps
        self._wanted: np.ndarray | float = 0.0  # (N,) count of (step, resource) pairs with demand
        self._on_time_work = 0.0
        self._late_work: float | None = None  # None: work has no deadlines

    def add(
        self,
        decided: Decision,
        grants: np.ndarray,
        outcome: Effect,
        latency: float,
        duration: float,
        over_capacity: bool,
        shadow_gain: float = 0.0,
    ) -> dict[str, float]:
        """Record a decision and its grants (N, R); return its metrics by TensorBoard tag.

        In shadow mode the grants are not applied, and ``shadow_gain`` is the extra reward they would earn.
        """
        self.decisions += 1
        self.latencies.append(latency)
        self.fallbacks += decided.fallbacks
        self._late += LATE in decided.fallbacks
        self._longest = max(self._longest, duration)
        self._episodes += outcome.episodes
        wants = outcome.demand > 0.0  # (N, R)
        self._granted += grants
        self._applied += outcome.grants
        self._waiting += np.maximum(outcome.demand - outcome.served, 0.0)
        served = np.divide(outcome.served, outcome.demand, out=np.zeros(wants.shape), where=wants)
        self._served, self._wanted = self._served + served.sum(axis=1), self._wanted + wants.sum(axis=1)
        figures = {
            "decision/latency": latency,
            "decision/step_seconds": duration,
            **{f"decision/{name}": figure for name, figure in asdict(decided.cost).items()},
            "allocation/reward": float(outcome.rewards.sum()),
            "allocation/conflict": float(outcome.conflict),
            "allocation/over_capacity": float(over_capacity),
            "allocation/shadow_gain": shadow_gain,
            **self._by_name("granted/", grants),
            **self._by_name("applied/", outcome.grants),
            **{f"fallback/{reason}": count for reason, count in decided.fallbacks.items()},
        }
        for name, figure in figures.items():
            self._sums[name] += figure
        if outcome.on_time is not None and outcome.late is not None:
            self._on_time_work += float(outcome.on_time.sum())
            self._late_work = (self._late_work or 0.0) + float(outcome.late.sum())
        if (on_time := self.on_time()) is not None:
            figures["allocation/on_time"] = on_time
        return {**figures, "allocation/jain": self.jain()}

    def on_time(self) -> float | None:
        """Return the share of work that has met its deadline so far; None without deadlines."""
        if self._late_work is None:
            return None
        due = self._on_time_work + self._late_work
        return round(self._on_time_work / due, 9) if due > 0.0 else 1.0  # sums leave rounding errors

    def jain(self) -> float:
        """Return Jain's index of the agents' service ratios so far."""
        wanted, served = np.atleast_1d(self._wanted), np.atleast_1d(self._served)  # (N,)
        ratios = np.divide(served, wanted, out=np.ones(wanted.shape), where=wanted > 0.0)
        return float(jain_index(ratios[None], wanted[None] > 0.0)[0])

    def summary(
        self,
        seconds: float,
        deaths: int,
        recoveries: list[float],
        bus: dict[str, Any],
        got_least: Sequence[Shortfall] = (),
    ) -> Summary:
        """Return a summary of all decisions so far."""
        sums = self._sums
        each = max(self.decisions, 1)
        if self._shadow and self._late_work is not None:
            got_least = [replace(one, why=SHADOW_ONLY) for one in got_least]
        return Summary(
            shadow=self._shadow,
            decisions=self.decisions,
            seconds=seconds,
            latency_p50=_percentile(self.latencies, 50),
            latency_p99=_percentile(self.latencies, 99),
            longest_step=self._longest,
            reward=sums["allocation/reward"],
            jain=self.jain(),
            conflict_rate=sums["allocation/conflict"] / each,
            over_capacity=int(sums["allocation/over_capacity"]),
            fallbacks=dict(self.fallbacks),
            **{name: sums[f"decision/{name}"] / each for name in _COSTS},
            deaths=deaths,
            restarts=len(recoveries),
            recovery_p50=_percentile(recoveries, 50),
            recovery_p99=_percentile(recoveries, 99),
            granted={name: sums[f"granted/{name}"] / each for name in self._resources},
            shadow_gain=sums["allocation/shadow_gain"] / each,
            applied={name: sums[f"applied/{name}"] / each for name in self._resources},
            granted_to=self._by_agent(self._granted / each),
            applied_to=self._by_agent(self._applied / each),
            waiting=self._by_agent(self._waiting / each),
            bus=bus,
            episodes=list(self._episodes),
            late_decisions=self._late,
            got_least=got_least,
            on_time=self.on_time(),
        )

    def _by_agent(self, amounts: np.ndarray) -> dict[str, dict[str, float]]:
        """Return amounts (N, R) by the names of resource and agent."""
        columns = zip(self._resources, amounts.T.tolist(), strict=True)
        return {name: dict(zip(self._agents, column, strict=True)) for name, column in columns}

    def _by_name(self, prefix: str, grants: np.ndarray) -> dict[str, float]:
        """Return the sums of grants (N, R) by the names of the resources."""
        totals = grants.sum(axis=0).tolist()
        return {prefix + name: total for name, total in zip(self._resources, totals, strict=True)}


def summary_lines(summary: Summary) -> dict[str, str]:
    """Return the summary as readable lines, keyed by label."""
    fallbacks = ", ".join(f"{count} {reason}" for reason, count in sorted(summary.fallbacks.items()))
    back = f", back after {summary.recovery_p50:.1f} s (p50) and {summary.recovery_p99:.1f} s (p99)"
    lines = {
        "Decisions": f"{summary.decisions} in {summary.seconds:.1f} s",
        "Latency": f"{summary.latency_p50 * 1e3:.1f} ms (p50), {summary.latency_p99 * 1e3:.1f} ms (p99); "
        f"longest step {summary.longest_step:.2f} s",
        "Reward": f"{summary.reward:.1f}, {summary.reward / max(summary.decisions, 1):.3f} per decision",
        "Fairness": f"Jain's index {summary.jain:.3f}",
        "Conflicts": f"in {summary.conflict_rate:.1%} of the decisions; "
        f"over capacity {summary.over_capacity} times",
        "Agreement": f"{summary.rounds:.1f} rounds, {summary.messages:.1f} messages, "
        f"{summary.message_bytes / 1024:.1f} KiB per decision",
        "Fallbacks": fallbacks or "none",
        "Processes": f"{summary.deaths} deaths, {summary.restarts} restarts" + back * (summary.restarts > 0),
    }
    if summary.shadow:
        both = ((name, amount, summary.applied[name]) for name, amount in summary.granted.items())
        amounts = ", ".join(f"{name} {amount:.4g} (in fact {applied:.4g})" for name, amount, applied in both)
        lines["Granted"] = f"per decision, had the agents been in charge: {amounts}"
        more = "more" if summary.shadow_gain >= 0.0 else "less"
        lines["Estimate"] = (
            f"the agents' grants would have earned {abs(summary.shadow_gain):.3g} {more} per decision. "
            "That is an overestimate, since waiting work is counted again in every step"
        )
    if summary.learned_messages:
        lines["Learned"] = (
            f"{summary.learned_messages:.1f} messages, {summary.learned_bytes / 1024:.1f} KiB per decision; "
            f"{summary.missed_messages:.2f} not in time"
        )
    if summary.episodes:
        efficiency = np.mean([episode["efficiency"] for episode in summary.episodes])
        lines["Episodes"] = f"{len(summary.episodes)}, mean efficiency {efficiency:.1f}"
    if summary.on_time is not None:
        whose = ", as the plant ran it" * summary.shadow
        lines["On time"] = f"{_share_on_time(summary.on_time)} of the work{whose}"
    if summary.got_least:
        has_deadlines = summary.on_time is not None
        lines["Got least"] = "\n".join(_shortfall(one, has_deadlines) for one in summary.got_least)
    return lines


def _shortfall(one: Shortfall, has_deadlines: bool) -> str:
    """Return an agent's line under "Got least"."""
    if has_deadlines:
        share = _share_on_time(one.share)
        return f"{one.agent}: {share} of its {one.resource} work on time; late mostly because {one.why}"
    return f"{one.agent}: {one.share:.0%} of the {one.resource} it wanted, mostly because {one.why}"


def _share_on_time(share: float) -> str:
    """Return a percentage, rounded down so that late work never reads as 100%."""
    return f"{math.floor(1000.0 * share + 1e-3) / 10.0:g}%"


def format_summary(summary: Summary) -> str:
    """Return the summary as text."""
    return "\n".join(
        f"{name + ':':12} {text}".replace("\n", "\n" + " " * 13) for name, text in summary_lines(summary).items()
    )


def _percentile(values: Collection[float], percent: float) -> float:
    return float(np.percentile(list(values), percent)) if values else 0.0
