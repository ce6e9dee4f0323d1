"""Carries the rows of unfinished trajectories from one fragment to the next.

Axes: T steps, B environments, N agents, R stored rows.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field

import numpy as np

Columns = dict[str, np.ndarray]  # (T, B, N, ...) or (T + 1, B, N, ...) by name


@dataclass
class HeldRows:
    """Rows of agents that are absent when a fragment ends, without the gaps between those rows.

    Attributes:
        rows: (R, ...) by column.
        indices: (3, R) each row's distance from its agent's last row, its environment and its agent.
    """

    rows: Columns = field(default_factory=dict)
    indices: np.ndarray = field(default_factory=lambda: np.zeros((3, 0), int))

    @classmethod
    def of(cls, columns: Mapping[str, np.ndarray], selected: np.ndarray) -> HeldRows:
        """Copy the ``selected`` (T + 1, B, N) rows. A column of T steps repeats its last one."""
        steps, envs, agents = np.nonzero(selected)
        if not len(steps):
            return cls()
        distances = selected[::-1].cumsum(0)[::-1][selected] - 1
        rows = {
            name: column[steps.clip(max=len(column) - 1), envs, agents] for name, column in columns.items()
        }
        return cls(rows, np.stack([distances, envs, agents]))

    @property
    def num_steps(self) -> int:
        """The number of steps by which `prepend` lengthens the columns."""
        return int(self.indices[0].max(initial=0))

    def prepend(self, columns: Mapping[str, np.ndarray]) -> Columns:
        """Return the next fragment's columns with the stored rows in front. The arguments may be overwritten.

        Each agent's last stored row takes the fragment's first step, which is free because the agent is
        absent then. Rows in front that belong to no stored row repeat that step.
        """
        distances, envs, agents = self.indices
        count = self.num_steps
        merged = {}
        for name, column in columns.items():
            merged[name] = np.concatenate([column[:1].repeat(count, axis=0), column]) if count else column
            if name in self.rows:
                merged[name][count - distances, envs, agents] = self.rows[name]
        return merged
