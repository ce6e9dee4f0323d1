"""The layout of observations for agents that talk through boards, of which each resource has one.

An observation (L, F + 3) has a row for each of an agent's tasks, such as an order's operations. F features
are followed by the three columns below. Rows of zeros are padding.
"""

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

BOARD = -3  # the index of the task's resource
AT_STAKE = -2  # 1 in the one row that the agent is bidding for, if it is bidding
VALID = -1  # 1
NUM_MARKERS = 3
OWN_ROUTE = "own_route"  # the job shop's ``observation`` that has this layout


class PackedRows(NamedTuple):
    """The observations of N agents in B environments, without padding."""

    rows: np.ndarray  # (P, F + 3) by environment and agent
    sizes: np.ndarray  # (B, N) each agent's number of rows

    @classmethod
    def of(cls, observations: np.ndarray) -> PackedRows:
        """Drop the padding of ``observations`` (B, N, L, F + 3)."""
        is_valid = observations[..., VALID] > 0.0
        rows = observations.reshape(-1, observations.shape[-1])
        return cls(rows.take(np.flatnonzero(is_valid), axis=0), np.count_nonzero(is_valid, axis=2))

    @classmethod
    def joined(cls, parts: Sequence[PackedRows]) -> PackedRows:
        """Concatenate the environments. Those with fewer agents get more, which have no rows."""
        sizes = np.zeros((sum(len(part.sizes) for part in parts), max(p.sizes.shape[1] for p in parts)), int)
        start = 0
        for _, own in parts:
            sizes[start : start + len(own), : own.shape[1]] = own
            start += len(own)
        return cls(np.concatenate([part.rows for part in parts]), sizes)

    def owners(self) -> np.ndarray:
        """Return each row's agent (P,), as an index among all B * N."""
        return np.arange(self.sizes.size).repeat(self.sizes.ravel())
