"""Per-agent records of every decision: a CSV log and a summary of unmet demand.

Axes: N agents, R resources, K capacity groups.
"""

import csv
import io
import math
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from itertools import pairwise, product
from pathlib import Path

import numpy as np

from camac_dra.coordination.plant import Effect, PlantState
from camac_dra.deployment.runtime.decision import ABSENT, FALLBACKS, Decision
from camac_dra.environment.allocation.groups import Groups
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.reporting.reports import escape_csv_cell
from camac_dra.utils.files import output_errors

FILE = "decisions.csv"
COLUMNS = "time step agent resource wanted asked granted limit used decided_by price seconds".split()  # noqa: SIM905
MAX_FILE_BYTES = 64 * 2**20  # size at which the file is rotated to decisions.1.csv, and so on
MAX_ROTATED_FILES = 7
CAPACITY_EXHAUSTED = "the capacity was exhausted"
REQUESTED_LESS = "it requested less, although capacity was available"
OWN_LIMIT_REACHED = "it got all that it was allowed to request"
REQUESTS_FELL_SHORT = "it requested too little or too late"
GRANT_UNUSABLE = "the plant could not use the whole grant, for example because pods did not fit"
SHADOW_ONLY = "the plant did not run the work in time (in shadow mode, the agents have no control)"
_FULL = 1.0 - 1e-6
_NEGLIGIBLE = 1e-6  # in fair shares of work; well above any rounding error


@dataclass(frozen=True, slots=True)
class DecisionRecord:
    """The record of one decision."""

    state: PlantState
    decision: Decision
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
    def available(self) -> np.ndarray:
        """The amounts (N, R) that each agent can actually use.

        An amount is normally the limit that the plant has set, which can differ from the agent's grant. If
        the agent already uses more than that limit, the amount is its usage. If the plant reports no limits,
        the amount is the grant.
        """
        if self.limits is None:
            return self.grants
        return self.limits if self.used is None else np.maximum(self.limits, self.used)

    def columns(self) -> np.ndarray:
        """Return the amounts (6, N, R) wanted, asked, granted, limit, used and price; NaN where missing."""
        decision = self.decision
        columns = self.wanted, decision.requests, self.grants, self.limits, self.used, decision.prices
        table = np.empty((len(columns), *self.grants.shape))
        for row, amounts in zip(table, columns, strict=True):
            row[:] = np.nan if amounts is None else amounts
        return table

    def rows(self, agents: Sequence[str], resources: Sequence[str]) -> Iterator[tuple[object, ...]]:
        """Yield the log's `COLUMNS` for each agent and resource."""
        now = self.time.isoformat(timespec="milliseconds")
        *amounts, prices = (
            [f"{value:.6g}" if math.isfinite(value) else "" for value in column.ravel().tolist()]
            for column in self.columns()
        )
        labels = product(map(escape_csv_cell, agents), map(escape_csv_cell, resources))
        sources = self.decision.sources.repeat(len(resources)).tolist()
        seconds = f"{self.seconds:.4f}"
        for names, *rest in zip(labels, *amounts, sources, prices, strict=True):
            yield now, self.state.step, *names, *rest, seconds


@dataclass(frozen=True)
class Shortfall:
    """A summary of one agent's unmet demand, with the main reason why the demand was not met.

    If work has deadlines, only work that misses its deadline counts as unmet demand.
    """

    agent: str
    resource: str | None  # the resource with the largest shortfall; None: all resources together
    share: float  # mean fraction of its demand that was met; with deadlines, the fraction on time
    why: str  # the main cause


class Shortfalls:
    """Accumulates each agent's unmet demand by cause."""

    def __init__(self, agents: Sequence[str], resources: Sequence[str], groups: Groups) -> None:
        self._agents = agents
        self._resources = resources
        self._groups = groups
        self._demand = np.zeros((len(agents), len(resources)))  # decisions with demand, or work due
        self._scarce = np.zeros_like(self._demand)  # decisions in which the resource was scarce
        # Unmet demand by cause.
        self._missed: defaultdict[str, np.ndarray] = defaultdict(lambda: np.zeros_like(self._demand))
        self._has_deadlines = False

    def add(self, record: DecisionRecord) -> None:
        """Add the demand that one decision left unmet to each agent's running total.

        If work has deadlines, only the work that has just missed its deadline is added.
        """
        effect = record.effect
        if effect is not None and effect.on_time is not None and effect.late is not None:
            self._has_deadlines = True
            self._add_late_work(record, effect.on_time, effect.late)
        elif not self._has_deadlines:
            self._add_unmet_demand(record)

    def _add_unmet_demand(self, record: DecisionRecord) -> None:
        """Accumulate the fraction of each agent's demand that was not met."""
        wanted = record.wanted

        def unmet_share(amounts: np.ndarray) -> np.ndarray:
            return (1.0 - np.divide(amounts, wanted, out=np.ones(wanted.shape), where=wanted > 0.0)).clip(0.0)

        missed = unmet_share(record.available)
        self._demand += wanted > 0.0
        self._attribute(record, missed, np.minimum(missed, unmet_share(record.grants)))

    def _add_late_work(self, record: DecisionRecord, on_time: np.ndarray, late: np.ndarray) -> None:
        """Add the work that has just missed its deadline, ``late`` (N, R), to the totals of unmet demand.

        The work may have waited through several decisions, but only the current one, ``record``, is used to
        determine why it is late.
        """
        self._demand += on_time + late
        if late.any():
            available = record.available if record.used is None else np.minimum(record.available, record.used)
            self._attribute(record, late, late * (available >= _FULL * record.grants))

    def _attribute(self, record: DecisionRecord, missed: np.ndarray, denied: np.ndarray) -> None:
        """Add the unmet demand ``missed`` (N, R) to the totals by cause.

        ``denied`` (N, R) is the part that was never granted. The plant failed to deliver the rest.
        """
        sources = record.decision.sources
        scarce = _is_scarce(record, self._groups)
        self._scarce += scarce
        for source in set(sources.tolist()) - {ABSENT}:
            attributed = denied * (sources == source)[:, None]
            if source in FALLBACKS:
                self._missed[_explain_fallback(source)] += attributed
            else:
                self._missed[CAPACITY_EXHAUSTED] += attributed * scarce
                self._missed[REQUESTED_LESS] += attributed * ~scarce
        if (missed > denied).any():
            self._missed[self._explain_plant_shortfall(record)] += missed - denied

    def _explain_plant_shortfall(self, record: DecisionRecord) -> str:
        if record.used is not None and (excess := record.used * _FULL - record.grants).max() > 0.0:
            shares = excess / np.maximum(record.used.sum(axis=0), 1e-12)
            return f"{self._agents[shares.max(axis=1).argmax()]} held more than its own grant"
        return GRANT_UNUSABLE

    def worst(self, count: int = 3) -> list[Shortfall]:
        """Return the shortfalls of up to ``count`` agents, starting with the least served agent."""
        if not self._missed:
            return []
        reasons = list(self._missed)
        missed = np.array(list(self._missed.values()))  # (reasons, N, R)
        shares = 1.0 - missed.sum(axis=0) / np.maximum(self._demand, _NEGLIGIBLE)  # (N, R)
        worst_resource = np.lexsort((-self._scarce, shares.round(6)))[:, 0]  # (N,) ties go to the scarcest
        agents = np.argsort(shares.min(axis=1), kind="stable")[:count]
        return [
            Shortfall(
                self._agents[n], self._resources[r], float(shares[n, r]), reasons[missed[:, n, r].argmax()]
            )
            for n, r in zip(agents, worst_resource[agents], strict=True)
            if shares[n, r] < _FULL
        ]


class ScenarioShortfalls:
    """Accumulates each agent's unmet demand as its scenario counts it, whichever resource serves it."""

    def __init__(self, agents: Sequence[str], groups: Groups) -> None:
        self._agents = agents
        self._groups = groups
        self._arrived, self._met = np.zeros((2, len(agents)))
        # The demand that decisions left waiting or lost, by cause.
        self._unserved: defaultdict[str, np.ndarray] = defaultdict(lambda: np.zeros(len(agents)))

    def add(self, record: DecisionRecord) -> None:
        """Add one decision, unless the plant failed."""
        effect = record.effect
        if effect is None or effect.arrived is None or effect.met is None:
            return
        self._arrived += effect.arrived
        self._met += effect.met
        unserved = (effect.demand - effect.served).sum(axis=1)  # (N,)
        sources = record.decision.sources
        for source in FALLBACKS.keys() & sources.tolist():
            self._unserved[_explain_fallback(source)] += unserved * (sources == source)
            unserved = unserved * (sources != source)
        denied = self._is_denied(record)
        wanted = record.wanted
        at_limit = wanted.any(axis=1) & (record.grants >= _FULL * wanted).all(axis=1) & ~denied
        self._unserved[REQUESTS_FELL_SHORT] += unserved * ~(denied | at_limit)
        self._unserved[OWN_LIMIT_REACHED] += unserved * at_limit
        self._unserved[CAPACITY_EXHAUSTED] += unserved * denied

    def _is_denied(self, record: DecisionRecord) -> np.ndarray:
        """Return which agents (N,) chose a scarce resource, or had only scarce ones to choose from."""
        scarce = _is_scarce(record, self._groups)
        offered = record.wanted > 0.0
        chose_scarce = (scarce & (record.decision.requests > 0.0)).any(axis=1)
        return np.logical_or(chose_scarce, offered.any(axis=1) & scarce.all(axis=1, where=offered))

    def worst(self, count: int = 3) -> list[Shortfall]:
        """Return the shortfalls of up to ``count`` agents, starting with the least served agent."""
        shares = np.divide(self._met, self._arrived, out=np.ones_like(self._met), where=self._arrived > 0.0)
        reasons = list(self._unserved)
        unserved = np.array(list(self._unserved.values()))  # (reasons, N)
        return [
            Shortfall(self._agents[n], None, float(shares[n]), reasons[unserved[:, n].argmax()])
            for n in np.argsort(shares, kind="stable")[:count]
            if shares[n] < _FULL
        ]


def shortfalls_for(env: VectorEnvironment) -> Shortfalls | ScenarioShortfalls | None:
    """Return the account of unmet demand that suits a scenario, or None if its agents only bid for turns."""
    if env.dynamics.has_patience:  # plain queues
        return Shortfalls(env.agent_ids, env.resource_ids, env.constraints.groups)
    if env.config.has_auctions:
        return None
    return ScenarioShortfalls(env.agent_ids, env.constraints.groups)


def _is_scarce(record: DecisionRecord, groups: Groups) -> np.ndarray:
    """Return where (N, R) a request was cut, or one of the agent's groups had no capacity left."""
    full = groups.load(record.grants[None]) >= _FULL * record.state.capacity  # (1, K, R)
    was_cut = record.grants < _FULL * record.decision.requests
    return np.logical_or(was_cut, groups.sum_over_groups(full.astype(float))[0] > 0.0)


def _explain_fallback(source: str) -> str:
    return f"it fell back to its fair share, since {FALLBACKS[source]}"


def log_rows(path: Path, columns: Sequence[str], rows: Iterable[Sequence[object]]) -> None:
    """Append all rows to a rotating CSV log, or none and raise `OutputError`. Writes are not synced."""
    text = io.StringIO()
    csv.writer(text, lineterminator="\n").writerows(rows)
    with output_errors(path):
        if path.exists() and path.stat().st_size >= MAX_FILE_BYTES:
            files = [path, *(path.with_suffix(f".{n + 1}.csv") for n in range(MAX_ROTATED_FILES))]
            for newer, older in reversed(list(pairwise(files))):
                if newer.exists():
                    newer.replace(older)
        with path.open("ab", buffering=0) as file:
            size = file.tell()
            heading = "" if size else f"{','.join(columns)}\n"
            data = memoryview((heading + text.getvalue()).encode())
            try:
                while data:
                    data = data[file.write(data) :]
            except OSError:
                file.truncate(size)
                raise
