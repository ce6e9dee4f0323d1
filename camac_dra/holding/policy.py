"""The decision when to release each held job."""

from __future__ import annotations

import math
from dataclasses import dataclass

import numpy as np

from camac_dra.holding.outlook import Outlook
from camac_dra.tables.cells.timestamps import HOUR
from camac_dra.utils.errors import ConfigurationError

WAIT_COST = 2.0
WAIT_COSTS = (0.2, WAIT_COST, 10.0)
REASONS = ("no later start is worth the wait", "its patience is running out", "there is no current price")


@dataclass(frozen=True)
class Decisions:
    """The plan for some held jobs."""

    release: np.ndarray
    advantage: np.ndarray
    reason: np.ndarray


def check_wait_cost(value: float) -> None:
    """Raise `ConfigurationError` unless the cost of waiting is valid."""
    if not 0.0 <= value < math.inf:
        raise ConfigurationError(f"--wait_cost: must be a percentage of 0 or more, got {value:g}")


def decide(jobs: np.ndarray, outlook: Outlook, wait_cost: float = WAIT_COST) -> Decisions:
    """Plan the release of held jobs."""
    now = np.maximum(jobs["submit"], outlook.time)
    if np.isnan(outlook.forecast[0]):
        return Decisions(now, np.zeros(len(jobs)), np.full(len(jobs), 2))
    edges = (outlook.time // HOUR + np.arange(len(outlook.forecast) + 1)) * HOUR
    totals = np.append(0.0, outlook.forecast.cumsum())
    starts = np.maximum(np.minimum(edges[:25], jobs["deadline"][:, None]), now[:, None])
    runs = np.nan_to_num(jobs["limit"], posinf=HOUR).clip(max=48 * HOUR)[:, None]
    costs = np.interp(starts + runs, edges, totals) - np.interp(starts, edges, totals)
    costs += (1e-9 + wait_cost / 100 * np.abs(outlook.forecast).mean()) * (starts - now[:, None]) / HOUR
    release = starts[np.arange(len(jobs)), costs.argmin(axis=1)]
    return Decisions(release, jobs["size"] * (costs[:, 1:].min(axis=1) - costs[:, 0]), 1 * (release > now))
