"""The metrics that all deployments have: latency, fallbacks, messages, restarts and finished episodes."""

from collections import Counter, defaultdict, deque
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, fields
from typing import Any

import numpy as np

from camac_dra.coordination.agreement import CommunicationCost
from camac_dra.deployment.runtime.decision import LATE

_MAX_HISTORY = 100_000  # latencies and episodes kept for the summary, since a deployment may run indefinitely
_COSTS = ("learned_messages", "learned_bytes", "missed_messages")


@dataclass(frozen=True)
class MessageCounts:
    """The messages of a user's agents. Each one that was sent is delivered, dead or waiting."""

    sent: int
    delivered: int
    dead: int
    waiting: int  # for the next decision, or for a process that is dead or busy
    late: int  # those that were due in a decision, but were not there


@dataclass(frozen=True)
class RuntimeSummary:
    """The aggregate metrics that every deployment has. Times are in seconds."""

    decisions: int
    seconds: float
    latency_p50: float  # from the observation to the decision, over the last 100,000 decisions
    latency_p99: float
    longest_step: float  # from one decision to the next, including the plant's own time
    fallbacks: dict[str, int]  # agent-decisions that fell back, by reason
    late_decisions: int  # decisions in which an answer came too late
    learned_messages: float  # between processes per decision, counted once per receiver
    learned_bytes: float  # per decision
    missed_messages: float  # learned messages per decision that did not arrive in time
    deaths: int
    restarts: int
    recovery_p50: float  # from process loss to recovery; 0 without any recovery
    recovery_p99: float
    bus: dict[str, Any]  # statistics of the message bus
    episodes: list[dict[str, float]]  # metrics of finished episodes, if the plant has episodes
    agent_messages: MessageCounts | None  # None without a user's agents


class RuntimeTelemetry:
    """Collects the metrics of a `RuntimeSummary`, one decision at a time.

    Attributes:
        decisions: the number of decisions so far.
        latencies: latencies of the most recent decisions, in seconds.
        fallbacks: how many times an agent's decision was replaced by a fallback, by reason.
    """

    def __init__(self) -> None:
        self.decisions = 0
        self.latencies: deque[float] = deque(maxlen=_MAX_HISTORY)
        self.fallbacks: Counter[str] = Counter()
        self._longest = 0.0
        self._late = 0
        self._episodes: deque[dict[str, float]] = deque(maxlen=_MAX_HISTORY)
        self._sums: defaultdict[str, float] = defaultdict(float)  # metric totals over all decisions

    def count(
        self,
        fallbacks: Counter[str],
        cost: CommunicationCost,
        episodes: Iterable[dict[str, float]],
        latency: float,
        duration: float,
    ) -> dict[str, float]:
        """Record a decision and the ``episodes`` that it ended; return its metrics by TensorBoard tag."""
        self.decisions += 1
        self.latencies.append(latency)
        self.fallbacks += fallbacks
        self._late += LATE in fallbacks
        self._longest = max(self._longest, duration)
        self._episodes += episodes
        metrics = {
            "decision/latency": latency,
            "decision/step_seconds": duration,
            **{f"decision/{cost_field.name}": getattr(cost, cost_field.name) for cost_field in fields(cost)},
            **{f"fallback/{reason}": count for reason, count in fallbacks.items()},
        }
        for name, value in metrics.items():
            self._sums[name] += value
        return metrics

    def runtime_summary(
        self,
        seconds: float,
        deaths: int,
        recoveries: list[float],
        bus: dict[str, Any],
        agent_messages: MessageCounts | None = None,
    ) -> RuntimeSummary:
        """Return a summary of all decisions so far."""
        return RuntimeSummary(
            decisions=self.decisions,
            seconds=seconds,
            latency_p50=_percentile(self.latencies, 50),
            latency_p99=_percentile(self.latencies, 99),
            longest_step=self._longest,
            fallbacks=dict(self.fallbacks),
            late_decisions=self._late,
            **{name: self._sums[f"decision/{name}"] / max(self.decisions, 1) for name in _COSTS},
            deaths=deaths,
            restarts=len(recoveries),
            recovery_p50=_percentile(recoveries, 50),
            recovery_p99=_percentile(recoveries, 99),
            bus=bus,
            episodes=list(self._episodes),
            agent_messages=agent_messages,
        )


def runtime_lines(summary: RuntimeSummary, results: Mapping[str, str]) -> dict[str, str]:
    """Return a summary's lines by label, around the problem's ``results``."""
    fallbacks = ", ".join(f"{count} {reason}" for reason, count in sorted(summary.fallbacks.items()))
    recovery = f", back after {summary.recovery_p50:.1f} s (p50) and {summary.recovery_p99:.1f} s (p99)"
    lines = {
        "Decisions": f"{summary.decisions} in {summary.seconds:.1f} s",
        "Latency": f"{summary.latency_p50 * 1e3:.1f} ms (p50), {summary.latency_p99 * 1e3:.1f} ms (p99); "
        f"longest step {summary.longest_step:.2f} s",
        **results,
        "Fallbacks": fallbacks or "none",
        "Processes": f"{summary.deaths} deaths, {summary.restarts} restarts"
        + recovery * (summary.restarts > 0),
    }
    if summary.learned_messages:
        lines["Exchanged"] = format_traffic(summary)
    if (counts := summary.agent_messages) is not None and (counts.sent or not summary.learned_messages):
        lines["Messages"] = (
            f"{counts.sent:,} sent, {counts.delivered:,} delivered, {counts.dead:,} dead, "
            f"{counts.waiting:,} waiting at the end; {counts.late:,} late"
        )
    return lines


def format_traffic(summary: RuntimeSummary) -> str:
    """Return a summary's learned messages as a phrase."""
    return (
        f"{summary.learned_messages:.1f} learned messages, {summary.learned_bytes / 1024:.1f} KiB "
        f"per decision; {summary.missed_messages:.2f} late or lost"
    )


def _percentile(values: Collection[float], percent: float) -> float:
    return float(np.percentile(list(values), percent)) if values else 0.0
