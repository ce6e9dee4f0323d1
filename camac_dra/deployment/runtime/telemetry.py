"""The metrics and the final summary of a deployment on the allocation problem."""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

import numpy as np

from camac_dra.coordination.plant import Effect
from camac_dra.deployment.runtime.decision import Decision
from camac_dra.deployment.runtime.ledger import SHADOW_ONLY, Shortfall
from camac_dra.deployment.runtime.runtime_telemetry import RuntimeSummary, RuntimeTelemetry, runtime_lines
from camac_dra.environment.rewards.metrics import jain_index

_RESIDUE = 1e-9  # of an agent's mean grant; rounding leaves smaller amounts in an emptied queue


@dataclass(frozen=True)
class Summary(RuntimeSummary):
    """Aggregate metrics of a deployment on the allocation problem."""

    shadow: bool  # whether the agents' decisions were only recorded, not applied
    reward: float  # sum over agents and decisions
    jain: float  # Jain's index of the agents' service ratios over the whole deployment
    conflict_rate: float  # share of decisions in which requests exceeded the capacity
    over_capacity: int  # decisions whose grants, or the pods then running, exceeded a capacity
    rounds: float  # per decision
    messages: float  # agreement protocol messages per decision
    message_bytes: float  # per decision
    granted: dict[str, float]  # units of each resource per decision, as the agents decided
    applied: dict[str, float]  # as applied by the plant; differs from ``granted`` only in shadow mode
    granted_to: dict[str, dict[str, float]]  # by resource and agent, as the agents decided
    applied_to: dict[str, dict[str, float]]  # by resource and agent, as applied by the plant
    waiting: dict[str, dict[str, float]]  # unserved demand after a decision, by resource and agent
    shadow_gain: float  # mean one-step reward gain had the agents' grants been applied
    got_least: Sequence[Shortfall]
    on_time: float | None = None  # share of served or overdue work that was on time; None: no deadlines
    requested_by: dict[str, dict[str, float]] | None = None  # like ``granted_to``; None with plain queues


class Telemetry(RuntimeTelemetry):
    """Collects the metrics of allocations, one decision at a time."""

    def __init__(self, resources: Sequence[str], agents: Sequence[str], *, shadow: bool = False) -> None:
        """Set up counters for these resources and agents; ``shadow`` means grants are not applied."""
        super().__init__()
        self._shadow = shadow
        self._resources = list(resources)
        self._agents = list(agents)
        # Sums over all decisions, (N, R) each.
        cells = (len(agents), len(resources))
        self._requested, self._granted, self._applied, self._waiting = np.zeros((4, *cells))
        self._has_queues = True  # if not, the next two sum `Effect.met` and `Effect.arrived`
        self._served = np.zeros(len(agents))  # (N,) served fractions of demand, summed over steps
        self._wanted = np.zeros(len(agents))  # (N,) count of (step, resource) pairs with demand
        self._on_time_work = 0.0
        self._late_work: float | None = None  # None: work has no deadlines

    def add(
        self,
        decision: Decision,
        grants: np.ndarray,
        outcome: Effect,
        latency: float,
        duration: float,
        over_capacity: bool,
        shadow_gain: float = 0.0,
    ) -> dict[str, float]:
        """Record a decision and its grants (N, R); return the decision's metrics, keyed by TensorBoard tag.

        In shadow mode, the grants are not applied. ``shadow_gain`` is then the additional reward that the
        grants would have earned, compared with the plant's own allocation.
        """
        runtime = self.count(decision.fallbacks, decision.cost, outcome.episodes, latency, duration)
        self._add_service(outcome)
        self._requested += decision.requests
        self._granted += grants
        self._applied += outcome.grants
        self._waiting += np.maximum(outcome.demand - outcome.served, 0.0)
        metrics = {
            "allocation/reward": float(outcome.rewards.sum()),
            "allocation/conflict": float(outcome.conflict),
            "allocation/over_capacity": float(over_capacity),
            "allocation/shadow_gain": shadow_gain,
            **self._by_name("granted/", grants),
            **self._by_name("applied/", outcome.grants),
        }
        for name, value in metrics.items():
            self._sums[name] += value
        if outcome.on_time is not None and outcome.late is not None:
            self._on_time_work += float(outcome.on_time.sum())
            self._late_work = (self._late_work or 0.0) + float(outcome.late.sum())
        if (on_time := self.on_time()) is not None:
            metrics["allocation/on_time"] = on_time
        return {**runtime, **metrics, "allocation/jain": self.jain()}

    def _add_service(self, outcome: Effect) -> None:
        """Add one step to each agent's ratio of served to total demand."""
        if outcome.arrived is not None and outcome.met is not None:
            self._has_queues = False
            self._served += outcome.met
            self._wanted += outcome.arrived
            return
        has_demand = outcome.demand > _RESIDUE * self._applied / self.decisions  # (N, R)
        served = np.divide(outcome.served, outcome.demand, out=np.zeros(has_demand.shape), where=has_demand)
        self._served += served.sum(axis=1)
        self._wanted += has_demand.sum(axis=1)

    def on_time(self) -> float | None:
        """Return the fraction of work that has met its deadline so far, or None if work has no deadlines."""
        if self._late_work is None:
            return None
        due = self._on_time_work + self._late_work
        return round(self._on_time_work / due, 9) if due > 0.0 else 1.0  # sums leave rounding errors

    def jain(self) -> float:
        """Return Jain's fairness index, computed from each agent's ratio of served to total demand."""
        has_demand = self._wanted > 0.0  # (N,)
        ratios = np.divide(self._served, self._wanted, out=np.ones(has_demand.shape), where=has_demand)
        return float(jain_index(ratios[None], has_demand[None])[0])

    def summary(self, runtime: RuntimeSummary, got_least: Sequence[Shortfall] = ()) -> Summary:
        """Return a summary of all decisions so far."""
        sums = self._sums
        num_decisions = max(self.decisions, 1)
        if self._shadow and (self._late_work is not None or not self._has_queues):
            got_least = [replace(shortfall, why=SHADOW_ONLY) for shortfall in got_least]
        return Summary(
            **vars(runtime),
            shadow=self._shadow,
            reward=sums["allocation/reward"],
            jain=self.jain(),
            conflict_rate=sums["allocation/conflict"] / num_decisions,
            over_capacity=int(sums["allocation/over_capacity"]),
            rounds=sums["decision/rounds"] / num_decisions,
            messages=sums["decision/messages"] / num_decisions,
            message_bytes=sums["decision/message_bytes"] / num_decisions,
            granted={name: sums[f"granted/{name}"] / num_decisions for name in self._resources},
            shadow_gain=sums["allocation/shadow_gain"] / num_decisions,
            applied={name: sums[f"applied/{name}"] / num_decisions for name in self._resources},
            granted_to=self._by_agent(self._granted / num_decisions),
            applied_to=self._by_agent(self._applied / num_decisions),
            waiting=self._by_agent(self._waiting / num_decisions),
            got_least=got_least,
            on_time=self.on_time(),
            requested_by=None if self._has_queues else self._by_agent(self._requested / num_decisions),
        )

    def _by_agent(self, amounts: np.ndarray) -> dict[str, dict[str, float]]:
        """Convert amounts (N, R) to a nested dict, keyed by resource and then by agent."""
        columns = zip(self._resources, amounts.T.tolist(), strict=True)
        return {name: dict(zip(self._agents, column, strict=True)) for name, column in columns}

    def _by_name(self, prefix: str, grants: np.ndarray) -> dict[str, float]:
        """Return each resource's total of ``grants`` (N, R), keyed by ``prefix`` and the resource's name."""
        totals = grants.sum(axis=0).tolist()
        return {prefix + name: total for name, total in zip(self._resources, totals, strict=True)}


def summary_lines(summary: Summary) -> dict[str, str]:
    """Return the summary as readable lines, keyed by label."""
    allocation = {
        "Reward": f"{summary.reward:.1f}, {summary.reward / max(summary.decisions, 1):.3f} per decision",
        "Fairness": f"Jain's index {summary.jain:.3f}",
        "Conflicts": f"in {summary.conflict_rate:.1%} of the decisions; "
        f"over capacity {summary.over_capacity} times",
    }
    if summary.rounds:
        allocation["Agreement"] = (
            f"{summary.rounds:.1f} rounds, {summary.messages:.1f} messages, "
            f"{summary.message_bytes / 1024:.1f} KiB per decision"
        )
    lines = runtime_lines(summary, allocation)
    if summary.shadow:
        rows = ((name, amount, summary.applied[name]) for name, amount in summary.granted.items())
        amounts = ", ".join(f"{name} {amount:.4g} (actual {applied:.4g})" for name, amount, applied in rows)
        lines["Granted"] = f"proposed by the agents, per decision: {amounts}"
        more = "more" if summary.shadow_gain >= 0.0 else "less"
        lines["Estimate"] = (
            f"the agents' grants would have earned {abs(summary.shadow_gain):.3g} {more} per decision. This "
            "is an overestimate, because waiting work is counted again in every step"
        )
    if summary.episodes:
        efficiency = np.mean([episode["efficiency"] for episode in summary.episodes])
        lines["Episodes"] = f"{len(summary.episodes)}, mean efficiency {efficiency:.1f}"
    if summary.on_time is not None:
        shadow_note = ", under the plant's own allocation" * summary.shadow
        lines["On time"] = f"{_format_share(summary.on_time)} of the work{shadow_note}"
    if summary.got_least:
        has_deadlines = summary.on_time is not None
        lines["Got least"] = "\n".join(
            _format_shortfall(shortfall, has_deadlines) for shortfall in summary.got_least
        )
    return lines


def _format_shortfall(shortfall: Shortfall, has_deadlines: bool) -> str:
    """Return a line of text that says how much of an agent's demand was met, and why the rest was not."""
    if shortfall.resource is None:
        result = f"{_format_share(shortfall.share)} of its demand served,"
    elif has_deadlines:
        result = f"{_format_share(shortfall.share)} of its {shortfall.resource} work on time; late"
    else:
        result = f"{shortfall.share:.0%} of the {shortfall.resource} it wanted,"
    return f"{shortfall.agent}: {result} mostly because {shortfall.why}"


def _format_share(share: float) -> str:
    """Format a share of work as a percentage, rounded down so that any late work keeps it below 100%."""
    return f"{math.floor(1000.0 * share + 1e-3) / 10.0:g}%"


def format_lines(lines: Mapping[str, str]) -> str:
    """Return texts beside their labels, in two columns."""
    return "\n".join(f"{name + ':':12} {text}".replace("\n", "\n" + " " * 13) for name, text in lines.items())
