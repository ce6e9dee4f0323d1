"""The saving and the delay that holding causes, from two schedules of the same jobs.

Axes: J jobs.
"""

from dataclasses import dataclass

import numpy as np

from camac_dra.apps.holding.prices import HourlyPrices
from camac_dra.tables.cells.timestamps import HOUR

_ROUNDING = 1e-3  # seconds
_MIN_NET_COST = 0.25  # of the gross cost; where negative prices cancel the rest, a percentage means nothing


@dataclass(frozen=True)
class Effect:
    """The difference that holding makes. Idle units cost nothing, and waits cover the jobs that can wait."""

    saving: float | None  # fraction of the cost per unit-hour; None unless that cost was clearly positive
    saved: np.ndarray  # (J,) price x unit-hours
    added_wait: float  # mean seconds per job
    on_time_before: float  # share of the work that starts by its deadline
    on_time_after: float

    @classmethod
    def of(cls, before: np.ndarray, after: np.ndarray, prices: HourlyPrices) -> Effect:
        """Compare finished `JOB` records (J,) without and with holding.

        Hours without a price cost the mean, so moving work out of the priced period is no saving.
        """
        is_priced = ~np.isnan(prices.values)
        known = np.where(is_priced, prices.values, 0.0)
        cost_before, cost_after = (_integral(jobs, prices.start, known) for jobs in (before, after))
        work_before, work_after = (_integral(jobs, prices.start, is_priced) for jobs in (before, after))
        mean_price = cost_before.sum() / (work_before.sum() or 1.0)
        saved = cost_before - cost_after + mean_price * (work_after - work_before)
        total = mean_price * work_after.sum()
        gross = _integral(before, prices.start, np.abs(known)).sum()
        has_clear_cost = total and cost_before.sum() > _MIN_NET_COST * gross
        can_wait = after["deadline"] > after["submit"]
        delays = (after["start"] - before["start"])[can_wait]
        return cls(
            saving=float(saved.sum() / total) if has_clear_cost else None,
            saved=saved,
            added_wait=float(delays.mean()) if can_wait.any() else 0.0,
            on_time_before=_share_on_time(before[can_wait]),
            on_time_after=_share_on_time(after[can_wait]),
        )


def _integral(jobs: np.ndarray, start: float, hourly: np.ndarray) -> np.ndarray:
    """Return each job's size times the integral of an hourly series over its run, (J,)."""
    edges = start + HOUR * np.arange(len(hourly) + 1)
    totals = np.append(0.0, hourly.cumsum())
    return jobs["size"] * (np.interp(jobs["end"], edges, totals) - np.interp(jobs["start"], edges, totals))


def _share_on_time(jobs: np.ndarray) -> float:
    work = jobs["size"] * (jobs["end"] - jobs["start"])
    is_late = jobs["start"] > jobs["deadline"] + _ROUNDING
    return float(1.0 - work[is_late].sum() / (work.sum() or 1.0))
