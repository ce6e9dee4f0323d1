"""Savings relative to running all work immediately, in total and per period.

Axes: T steps, E episodes, W periods (weeks, days or steps).
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np

from camac_dra.models.acting import JointPolicy
from camac_dra.training.evaluation.episodes import EvaluationResult, Reference
from camac_dra.training.evaluation.ledger import Ledger

TRAINED = JointPolicy.name
LEARNING = "learning"
OPTIMUM = "optimum"
_MIN_WEEKS = 3  # for a breakdown by week
_MIN_DAYS = 2  # for a breakdown by day
_DEFAULT_PERIODS = 12  # for shorter episodes, and for data without timestamps
_TOLERANCE = 1e-6  # relative to the baseline; a smaller saving is rounding error
_LABELS = {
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

    A field that is a ratio is NaN if its denominator is not positive.
    """

    name: str
    label: str  # in plain words
    description: str
    ledger: Ledger
    gain: float  # in the objective
    share: float  # of the optimum's gain
    cost: float  # in the ledger's unit
    less: float  # cost reduction, as a fraction of the baseline's cost
    share_by_period: np.ndarray  # (W,)
    cost_by_period: np.ndarray  # (W,)
    less_by_period: np.ndarray  # (W,)

    def to_dict(self) -> dict[str, Any]:
        """Return the metrics as plain values, with None for NaN."""
        periods = {"share": self.share_by_period, "cost": self.cost_by_period, "less": self.less_by_period}
        return {
            "name": self.name,
            "label": self.label,
            "gain": self.gain,
            "share": _nan_to_none(self.share),
            "cost": self.cost,
            "less": _nan_to_none(self.less),
            "on_time": self.ledger.on_time,
            "by_period": {name: [*map(_nan_to_none, values)] for name, values in periods.items()},
        }


@dataclass(frozen=True)
class Savings:
    """The savings of all compared policies, for a problem that has a price trace."""

    rows: dict[str, Saving]  # in order: baseline, frozen agents, rules, learning agents, optimum
    subject: Saving  # the agents that keep learning, or else the evaluated policy
    period: str  # "week", "day" or "period"
    period_steps: int  # the last period may be shorter
    tolerance: float  # gains that differ by less are equal

    @classmethod
    def of(
        cls, results: Sequence[EvaluationResult], at_once: EvaluationResult, reference: Reference
    ) -> Savings:
        """Compute each policy's savings from ``results``.

        The first entry of ``results`` must belong to the policy under evaluation.
        """
        baseline = at_once.ledger
        optimum = reference.ledger
        assert baseline is not None  # on a price trace
        period, steps = _choose_period(baseline)
        starts = np.arange(0, len(baseline.cost), steps)
        tolerance = _TOLERANCE * float(np.abs(baseline.objective).mean(axis=1).sum())

        def by_period(values: np.ndarray) -> np.ndarray:
            return np.add.reduceat(values.mean(axis=1), starts)

        baseline_cost = by_period(baseline.cost)
        possible = by_period((optimum or baseline).objective - baseline.objective)

        def saving(name: str, description: str, ledger: Ledger) -> Saving:
            gain = by_period(ledger.objective - baseline.objective)
            cost = by_period(ledger.cost)
            return Saving(
                name=name,
                label="everything at once" if name == at_once.name else _LABELS.get(name, name),
                description=description,
                ledger=ledger,
                gain=float(gain.sum()),
                share=float(_ratio(gain.sum(), possible.sum(), tolerance)),
                cost=float(cost.sum()),
                less=float(_ratio((baseline_cost - cost).sum(), baseline_cost.sum())),
                share_by_period=_ratio(gain, possible, tolerance),
                cost_by_period=cost,
                less_by_period=_ratio(baseline_cost - cost, baseline_cost),
            )

        ordered = [at_once, *sorted(results, key=lambda result: result.name == LEARNING)]
        rows = {one.name: saving(one.name, one.description, one.ledger) for one in ordered if one.ledger}
        if optimum is not None:
            rows[OPTIMUM] = saving(OPTIMUM, "knows all demand and prices in advance", optimum)
        return cls(rows, rows.get(LEARNING, rows[results[0].name]), period, steps, tolerance)

    @property
    def at_once(self) -> Saving:
        """The result of the baseline that runs all work immediately.

        All savings are measured against this baseline.
        """
        return next(iter(self.rows.values()))

    @property
    def best_baseline(self) -> Saving | None:
        """The result of the heuristic or planner that saves the most, or None if there is none.

        Trained agents, the optimum and the policy under evaluation are not candidates. If several candidates
        are tied, the one that comes first in ``rows`` is returned.
        """
        excluded = (TRAINED, LEARNING, OPTIMUM, self.subject.name)
        candidates = [row for row in self.rows.values() if row.name not in excluded]
        best = max((row.gain for row in candidates), default=0.0)
        return next((row for row in candidates if row.gain >= best - self.tolerance), None)

    @property
    def nothing_to_save(self) -> bool:
        """Whether even the optimal plan does no better than running all work immediately.

        The value is False if the optimum is unknown.
        """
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


def _nan_to_none(value: float) -> float | None:
    return None if np.isnan(value) else float(value)
