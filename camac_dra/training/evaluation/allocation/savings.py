"""Savings relative to running all work immediately, in total and per period.

Axes: T steps, E episodes, W periods (weeks, days or steps).
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any

import numpy as np

from camac_dra.models.acting import JointPolicy
from camac_dra.models.heuristics import PRICE_HEURISTICS
from camac_dra.models.run_status import STARTING_WEIGHTS
from camac_dra.training.evaluation.episodes import EvaluationResult, Reference, merge_replays
from camac_dra.training.evaluation.ledger import Ledger, strongest
from camac_dra.training.evaluation.verdict import NO_MESSAGES, PRETRAINED, UNTRAINED, Verdict, score_scale

TRAINED = JointPolicy.name
LEARNING = "learning"
AGENTS = (STARTING_WEIGHTS, UNTRAINED, PRETRAINED, NO_MESSAGES, TRAINED, LEARNING)  # never baselines
OPTIMUM = "optimum"
_MIN_WEEKS = 3  # for a breakdown by week
_MIN_DAYS = 2  # for a breakdown by day
_DEFAULT_PERIODS = 12  # for shorter episodes, and for data without timestamps
_LABELS = {
    STARTING_WEIGHTS: "starting weights",
    UNTRAINED: "agents before training",
    PRETRAINED: "agents before adapting",
    TRAINED: "agents, frozen",
    LEARNING: "agents that keep learning",
    OPTIMUM: "perfect foresight",
    "cheap_hours": "tuned threshold",
    "price_rank": "tuned price rank",
    "receding_horizon": "central planner",
    "fixed_quotas": "fixed quotas",
    "quotas_lent": "quotas, idle ones lent",
    "worth_first": "valuable work first",
}


@dataclass(frozen=True)
class Saving:
    """The amount that one policy saves per episode, compared with running all work immediately.

    A field that is a ratio is NaN if its denominator is not positive. A cost reduction is also NaN if the
    remaining cost is negative, since a percentage would then mislead.
    """

    name: str
    label: str  # in plain words
    description: str
    ledger: Ledger
    gain: float  # in the objective
    share: float  # of the optimum's gain
    cost: float  # in the ledger's unit
    saved: float  # cost reduction, in the ledger's unit
    less: float  # cost reduction, as a fraction of the baseline's cost
    share_by_period: np.ndarray  # (W,)
    cost_by_period: np.ndarray  # (W,)
    less_by_period: np.ndarray  # (W,)

    @classmethod
    def of(
        cls, name: str, description: str, ledger: Ledger, at_once: Ledger, optimum: Ledger | None
    ) -> Saving:
        """Compare a policy's ``ledger`` with those of running at once and of the optimum, if it is known."""
        starts = np.arange(0, len(at_once.cost), _choose_period(at_once)[1])

        def by_period(values: np.ndarray) -> np.ndarray:
            return np.add.reduceat(values.mean(axis=1), starts)

        gain = by_period(ledger.objective - at_once.objective)
        possible = by_period((optimum or at_once).objective - at_once.objective)
        cost = by_period(ledger.cost)
        baseline_cost = by_period(at_once.cost)
        return cls(
            name=name,
            label=_LABELS.get(name, name),
            description=description,
            ledger=ledger,
            gain=float(gain.sum()),
            share=float(_ratio(gain.sum(), possible.sum(), at_once.tolerance)),
            cost=float(cost.sum()),
            saved=float((baseline_cost - cost).sum()),
            less=float(_reduction(baseline_cost.sum(), cost.sum())),
            share_by_period=_ratio(gain, possible, at_once.tolerance),
            cost_by_period=cost,
            less_by_period=_reduction(baseline_cost, cost),
        )

    def to_dict(self) -> dict[str, Any]:
        """Return the metrics as plain values, with None for NaN."""
        periods = {"share": self.share_by_period, "cost": self.cost_by_period, "less": self.less_by_period}
        return {
            "name": self.name,
            "label": self.label,
            "gain": self.gain,
            "share": _nan_to_none(self.share),
            "cost": self.cost,
            "saved": self.saved,
            "less": _nan_to_none(self.less),
            "on_time": self.ledger.on_time,
            "by_period": {name: [*map(_nan_to_none, values)] for name, values in periods.items()},
        }


@dataclass(frozen=True)
class Savings:
    """The savings of all compared policies, for a problem that has a price trace."""

    # In order: baseline, untrained and frozen agents, rules, learning agents, optimum
    rows: dict[str, Saving]
    subject: Saving  # the agents that keep learning, or else the evaluated policy
    period: str  # "week", "day" or "period"
    period_steps: int  # the last period may be shorter
    tolerance: float  # gains that differ by less are equal
    instances: tuple[int, ...] = ()  # see `DataAudit`

    @classmethod
    def of(
        cls, results: Sequence[EvaluationResult], at_once: EvaluationResult, reference: Reference
    ) -> Savings:
        """Compute each policy's savings from ``results``, whose first entry must be the evaluated policy."""
        baseline = at_once.ledger
        optimum = reference.ledger
        assert baseline is not None  # on a price trace
        ordered = sorted(results, key=lambda result: (result.name != UNTRAINED, result.name == LEARNING))
        rows = {
            result.name: Saving.of(result.name, result.description, result.ledger, baseline, optimum)
            for result in (at_once, *ordered)
            if result.ledger is not None
        }
        rows[at_once.name] = replace(rows[at_once.name], label="everything at once")
        if optimum is not None:
            rows[OPTIMUM] = Saving.of(
                OPTIMUM, "knows all demand and prices in advance", optimum, baseline, optimum
            )
        period, steps = _choose_period(baseline)
        return cls(rows, rows.get(LEARNING, rows[results[0].name]), period, steps, baseline.tolerance)

    @property
    def at_once(self) -> Saving:
        """The result of running all work immediately, against which all savings are measured."""
        return next(iter(self.rows.values()))

    @property
    def best_baseline(self) -> Saving | None:
        """The result of the heuristic or planner that saves the most, or None if there is none.

        Trained agents, the optimum and the policy under evaluation are not candidates. If several candidates
        are tied, the one that comes first in ``rows`` is returned.
        """
        excluded = (*AGENTS, OPTIMUM, self.subject.name)
        ledgers = {name: row.ledger for name, row in self.rows.items() if name not in excluded}
        return self.rows[strongest(ledgers)] if ledgers else None

    def verdict(self) -> Verdict | None:
        """Return the verdict on the subject against `best_baseline`, or None if there is no baseline."""
        rival = self.best_baseline
        if rival is None:
            return None
        missing = tuple(name for name in PRICE_HEURISTICS if name not in self.rows)
        control = self._against(self.rows[UNTRAINED]) if UNTRAINED in self.rows else None
        return replace(self._against(rival).controlled_by(control), left_out=missing)

    def _against(self, rival: Saving) -> Verdict:
        return Verdict.of(
            self.subject.name,
            rival.name,
            *self._sample_leads(rival),
            optimum=self.rows[OPTIMUM].gain if OPTIMUM in self.rows else 0.0,
            scale=score_scale([self.subject.gain, rival.gain], [row.gain for row in self.rows.values()]),
            tolerance=self.tolerance,
        )

    def _sample_leads(self, rival: Saving) -> tuple[np.ndarray, str]:
        """Return estimates of the subject's lead from separate stretches of time, and a stretch's name.

        The stretches have equal length, and cover at least a day and the longest deadline, so that work
        crosses at most one boundary. Episodes may share their prices, so they count as samples only if they
        are too short to split.
        """
        ledger = self.subject.ledger
        leads = ledger.objective - rival.ledger.objective  # (T, E)
        length = max(self.period_steps, ledger.deadline, round(ledger.steps_per_day or 1))
        count = len(leads) // length
        if count < 2:
            return merge_replays(leads.sum(axis=0), self.instances), "episode"
        totals = np.array([part.sum() for part in np.array_split(leads.mean(axis=1), count)])
        return count * totals, self.period if length == self.period_steps else "period"

    @property
    def nothing_to_save(self) -> bool:
        """Whether even the optimum does no better than running all work at once; False if it is unknown."""
        return OPTIMUM in self.rows and self.rows[OPTIMUM].gain <= self.tolerance

    def to_dict(self) -> dict[str, Any]:
        """Return the ``savings`` section of ``comparison.json``."""
        unit = self.at_once.ledger.unit
        best = self.best_baseline
        return {
            "unit": unit.name,
            "quantity": unit.subject,
            "baseline": self.at_once.name,
            "best_rival": None if best is None else best.name,
            "period": self.period,
            "period_steps": self.period_steps,
            "rows": [row.to_dict() for row in self.rows.values()],
        }


def _choose_period(ledger: Ledger) -> tuple[str, int]:
    """Choose the reporting period, such as a week or a day, and return its name and its length in steps."""
    steps = len(ledger.cost)
    day = ledger.steps_per_day
    if day is not None and steps >= _MIN_WEEKS * 7 * day and 7 * day >= 1.0:
        return "week", round(7 * day)
    if day is not None and steps >= _MIN_DAYS * day and day >= 1.0:
        return "day", round(day)
    return "period", math.ceil(steps / _DEFAULT_PERIODS)


def _ratio(part: np.ndarray, whole: np.ndarray, minimum: float = 0.0) -> np.ndarray:
    """Return ``part / whole``, or NaN where ``whole`` does not exceed ``minimum``."""
    return np.divide(part, whole, out=np.full(np.shape(part), np.nan), where=whole > minimum)


def _reduction(baseline_cost: np.ndarray, cost: np.ndarray) -> np.ndarray:
    return np.where(cost >= 0.0, _ratio(baseline_cost - cost, baseline_cost), np.nan)


def _nan_to_none(value: float) -> float | None:
    return None if np.isnan(value) else float(value)
