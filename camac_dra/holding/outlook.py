"""What the agents know in one hour: the price forecast, the queue, and the run times of past jobs."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from camac_dra.holding.jobs import Snapshot


@dataclass(frozen=True)
class Outlook:
    """The basis of all decisions until the next full hour."""

    time: float
    forecast: np.ndarray


class Observer:
    """Turns hourly snapshots into outlooks."""

    def observe(self, snapshot: Snapshot, forecast: np.ndarray) -> Outlook:
        """Return the outlook at the time of a snapshot."""
        return Outlook(snapshot.time, forecast)
