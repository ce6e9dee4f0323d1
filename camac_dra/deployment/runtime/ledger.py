"""Per-agent records of every decision: a CSV log, Ray metrics and a summary of unmet demand.

Axes: N agents, R resources, K capacity groups.
"""

from __future__ import annotations

import csv
import io
import math
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path

import numpy as np
from ray.util import metrics

from camac_dra.coordination.plant import Effect, PlantState
from camac_dra.deployment.runtime.decision import ABSENT, FALLBACKS, Decision
from camac_dra.deployment.runtime.gauges import Gauges
from camac_dra.environment.allocation.groups import Groups
from camac_dra.utils.file_handler import output_errors
from camac_dra.utils.reporting.reports import as_cell

FILE = "decisions.csv"
COLUMNS = "time step agent resource wanted asked granted limit used decided_by price seconds".split()  # noqa: SIM905
MAX_FILE_BYTES = 64 * 2**20  # size at which the file is rotated to decisions.1.csv, and so on
MAX_ROTATED_FILES = 7
CAPACITY_EXHAUSTED = "the capacity was used up"
REQUESTED_LESS = "it asked for less, though there was room"
GRANT_UNUSABLE = "the plant could not use all of its grant, as with pods that do not fit"
SHADOW_ONLY = "the plant did not run it in time; the agents only watched"
_FULL = 1.0 - 1e-6
_NEGLIGIBLE = 1e-6  # fair shares of work: rounding errors stay far below


@dataclass(frozen=True, slots=True)
class DecisionRecord:
    """The record of one decision."""

    state: PlantState
    decided: Decision
    grants: np.ndarray  # (N, R)
    seconds: float  # decision latency
    used: np.ndarray | None = None  # (N, R), see `Effect`
    limits: np.ndarray | None = None  # (N, R), see `Effect`
    time: datetime = field(default_factory=lambda: datetime.now(UTC))
    effect: Effect | None = None  # None: the plant failed

    @property
    def wanted(self) -> np.ndarray:
        """Each agent's maximum request (N, R)."""
        return self.state.askable * self.state.present[:, None]

    @property
    def got(self) -> np.ndarray:
        """The amounts (N, R) available to each agent: its grant, as adjusted by the plant."""
        if self.limits is None:
            return self.grants
        return self.limits if self.used is None else np.maximum(self.limits, self.used)

    def columns(self) -> dict[str, np.ndarray]:
        """Return all amounts (N, R) by name; missing values are NaN."""
        used, limits = (np.nan if amounts is None else amounts for amounts in (self.used, self.limits))
        found = {"wanted": self.wanted, "asked": self.decided.requests, "granted": self.grants}
        more = {"limit": limits, "used": used, "price": self.decided.prices}
        return found | {name: np.broadcast_to(amounts, self.grants.shape) for name, amounts in more.items()}


@dataclass(frozen=True)
class Shortfall:
    """An agent with unmet demand or, if work has deadlines, with late work."""

    agent: str
    resource: str  # the resource with the largest shortfall
    share: float  # mean fraction of its demand that was met; with deadlines, the fraction on time
    why: str  # the main cause


class Shortfalls:
    """Accumulates each agent's unmet demand by cause. With deadlines, only late work counts."""

    def __init__(self, agents: Sequence[str], resources: Sequence[str], groups: Groups) -> None:
        self._agents = agents
        self._resources = resources
        self._groups = groups
        self._wants = np.zeros((len(agents), len(resources)))  # decisions with demand; or work due
        self._scarce = np.zeros_like(self._wants)  # decisions in which the resource was scarce
        self._missed: defaultdict[str, np.ndarray] = defaultdict(
            lambda: np.zeros_like(self._wants)
        )  # by reason
        self._has_deadlines = False

    def add(self, entry: DecisionRecord) -> None:
        """Count a decision."""
        effect = entry.effect
        if effect is not None and effect.on_time is not None and effect.late is not None:
            self._has_deadlines = True
            self._add_late_work(entry, effect.on_time, effect.late)
        elif not self._has_deadlines:
            self._add_unmet_demand(entry)

    def _add_unmet_demand(self, entry: DecisionRecord) -> None:
        """Count the share of its demand that each agent did not get."""
        wanted = entry.wanted

        def lacking(amounts: np.ndarray) -> np.ndarray:
            return (1.0 - np.divide(amounts, wanted, out=np.ones(wanted.shape), where=wanted > 0.0)).clip(0.0)

        missed = lacking(entry.got)
        self._wants += wanted > 0.0
        self._attribute(entry, missed, np.minimum(missed, lacking(entry.grants)))

    def _add_late_work(self, entry: DecisionRecord, on_time: np.ndarray, late: np.ndarray) -> None:
        """Count late work (N, R), and blame the decision at its deadline."""
        self._wants += on_time + late
        if late.any():
            got = entry.got if entry.used is None else np.minimum(entry.got, entry.used)
            self._attribute(entry, late, late * (got >= _FULL * entry.grants))

    def _attribute(self, entry: DecisionRecord, missed: np.ndarray, denied: np.ndarray) -> None:
        """Attribute ``missed`` (N, R): the ``denied`` part to the decision, the rest to the plant."""
        sources = entry.decided.sources
        full = self._groups.load(entry.grants[None]) >= _FULL * entry.state.capacity  # (1, K, R)
        scarce = (self._groups.sum_over_groups(full.astype(float))[0] > 0.0) | (
            entry.grants < _FULL * entry.decided.requests
        )  # (N, R)
        self._scarce += scarce
        for who in set(sources.tolist()) - {ABSENT}:
            own = denied * (sources == who)[:, None]
            if who in FALLBACKS:
                self._missed[f"it was held to its fair share, since {FALLBACKS[who]}"] += own
            else:
                self._missed[CAPACITY_EXHAUSTED] += own * scarce
                self._missed[REQUESTED_LESS] += own * ~scarce
        if (missed > denied).any():
            self._missed[self._why_withheld(entry)] += missed - denied

    def _why_withheld(self, entry: DecisionRecord) -> str:
        """Return why the plant gave less than was granted."""
        if entry.used is not None and (excess := entry.used * _FULL - entry.grants).max() > 0.0:
            shares = excess / np.maximum(entry.used.sum(axis=0), 1e-12)
            return f"{self._agents[shares.max(axis=1).argmax()]} held more than its own grant"
        return GRANT_UNUSABLE

    def worst(self, count: int = 3) -> list[Shortfall]:
        """Return up to ``count`` agents with unmet demand, the worst served first."""
        if not self._missed:
            return []
        reasons, missed = list(self._missed), np.array(list(self._missed.values()))  # (reasons, N, R)
        shares = 1.0 - missed.sum(axis=0) / np.maximum(self._wants, _NEGLIGIBLE)  # (N, R)
        lacked = np.lexsort((-self._scarce, shares.round(6)))[:, 0]  # (N,) ties go to the scarcest
        agents = np.argsort(shares.min(axis=1), kind="stable")[:count]
        return [
            Shortfall(
                self._agents[n], self._resources[r], float(shares[n, r]), reasons[missed[:, n, r].argmax()]
            )
            for n, r in zip(agents, lacked[agents], strict=True)
            if shares[n, r] < _FULL
        ]


class DecisionLog:
    """Appends a row per decision, agent and resource to ``decisions.csv`` in a folder.

    The newest ``OLDER_FILES + 1`` files are kept. Writes are unbuffered, but not synced.
    """

    def __init__(self, folder: Path, agents: Sequence[str], resources: Sequence[str]) -> None:
        self.path = folder / FILE
        self._cells = [(as_cell(agent), as_cell(resource)) for agent in agents for resource in resources]

    def add(self, entry: DecisionRecord) -> None:
        """Write a decision; raise `OutputError` if that fails, and leave no part of it in the file."""
        now = entry.time.isoformat(timespec="milliseconds")
        *amounts, paid = (
            [f"{value:.6g}" if math.isfinite(value) else "" for value in column.ravel().tolist()]
            for column in entry.columns().values()
        )
        sources = entry.decided.sources.repeat(entry.grants.shape[1]).tolist()
        text = io.StringIO()
        csv.writer(text, lineterminator="\n").writerows(
            (now, entry.state.step, *who, *rest, f"{entry.seconds:.4f}")
            for who, *rest in zip(self._cells, *amounts, sources, paid, strict=True)
        )
        with output_errors(self.path):
            self._append(text.getvalue())

    def _append(self, rows: str) -> None:
        if self.path.exists() and self.path.stat().st_size >= MAX_FILE_BYTES:
            files = [self.path, *(self.path.with_suffix(f".{n + 1}.csv") for n in range(MAX_ROTATED_FILES))]
            for newer, older in reversed(list(zip(files, files[1:], strict=False))):  # noqa: RUF007
                if newer.exists():
                    newer.replace(older)
        with self.path.open("ab", buffering=0) as file:
            size = file.tell()
            data = memoryview((rows if size else f"{','.join(COLUMNS)}\n{rows}").encode())
            try:
                while data:
                    data = data[file.write(data) :]
            except OSError:
                file.truncate(size)
                raise


class DecisionMetrics:
    """Exports each decision as Ray metrics, which Prometheus reads as ``ray_camac_dra_*``.

    The gauges show the latest decision until `close`.
    """

    def __init__(self, agents: Sequence[str], resources: Sequence[str]) -> None:
        self._agents = agents
        summary_lines = {
            "wanted": "Units that an agent could ask for",
            "asked": "Units that it asked for, after agreement",
            "granted": "Units that it was granted",
            "limit": "Limit that the plant set, where it may differ from the grant",
            "used": "Units that it used or held",
            "price": "Price over the tariff, where agents trade",
        }
        self._gauges = Gauges(summary_lines, agents, resources)
        self._fallbacks = metrics.Counter(
            "camac_dra_fallbacks", "Decisions in which an agent fell back", tag_keys=("agent", "reason")
        )
        self._seconds = metrics.Histogram(
            "camac_dra_decision_seconds", "From observation to grants", [0.01, 0.03, 0.1, 0.3, 1, 3, 10]
        )

    def add(self, entry: DecisionRecord) -> None:
        """Record a decision and update the gauges."""
        self._seconds.observe(entry.seconds)
        for agent, who in zip(self._agents, entry.decided.sources.tolist(), strict=True):
            if who in FALLBACKS:
                self._fallbacks.inc(tags={"agent": agent, "reason": who})
        self._gauges.show(np.array(list(entry.columns().values())))

    def close(self) -> None:
        """Stop refreshing the gauges, which Ray then drops."""
        self._gauges.close()
