"""The individual jobs of a table, with their exact times rather than aggregated into steps.

Shapes: J jobs or rows, A amount columns.
"""

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from camac_dra.apps.planning.demand.rows.selection import Rows


@dataclass(frozen=True)
class JobLog:
    """A list of jobs, in the order of the table's rows.

    Times are in seconds if the table's time unit is known. Otherwise, they are left as the table gives them.
    """

    submit: np.ndarray  # (J,)
    runtime: np.ndarray  # (J,)
    limit: np.ndarray  # (J,) the requested time, at least the runtime
    requested: np.ndarray  # (J,) the time limit as it was known at submission; inf if the job has none
    agent: np.ndarray  # (J,) index in the demand's agents
    resource: np.ndarray  # (J,) index in its resources; a job that holds several has an entry for each
    size: np.ndarray  # (J,) units, above 0
    step: float  # length of the demand's steps
    limit_column: str | None  # None: the table has no time limits, and each limit is the runtime

    def only(self, resources: np.ndarray) -> JobLog:
        """Return the jobs of the resources that a mask selects, with those resources renumbered."""
        kept = resources[self.resource]
        arrays = {name: one[kept] for name, one in vars(self).items() if isinstance(one, np.ndarray)}
        arrays["resource"] = (resources.cumsum() - 1)[arrays["resource"]]
        return JobLog(**vars(self) | arrays)


def scheduling_limits(requested: np.ndarray, runtime: np.ndarray) -> np.ndarray:
    """Return finite time limits (J,) of at least the runtime. An unlimited job gets the longest request."""
    longest = requested.max(where=np.isfinite(requested), initial=0.0)
    return np.maximum(np.minimum(requested, longest), runtime)


def job_log(rows: Rows, cells: Sequence[tuple[np.ndarray, np.ndarray]], unit: float, step: float) -> JobLog:
    """Build a job log from the rows that occupy resources for a positive duration.

    Args:
        rows: the usable rows, with their durations.
        cells: one pair (agent indices, resource indices) for each amount column, with one index per row. A
            row is left out of the log if either of its indices is -1.
        unit: the number of seconds in one unit of the rows' times.
        step: the step length, in the same unit as the rows' times.
    """
    durations = np.zeros(len(rows.times)) if rows.durations is None else rows.durations
    requested = np.full(len(durations), np.inf)
    if rows.limits is not None:
        requested = np.where(rows.limits > 0.0, rows.limits, np.inf)
    agent = np.stack([np.broadcast_to(index, durations.shape) for index, _ in cells], axis=1)  # (J, A)
    resource = np.stack([np.broadcast_to(index, durations.shape) for _, index in cells], axis=1)  # (J, A)
    held = (rows.amounts > 0.0) & (durations[:, None] > 0.0) & (agent >= 0) & (resource >= 0)
    row = np.nonzero(held)[0]
    return JobLog(
        submit=unit * rows.times[row],
        runtime=unit * durations[row],
        limit=unit * scheduling_limits(requested, durations)[row],
        requested=unit * requested[row],
        agent=agent[held],
        resource=resource[held],
        size=rows.amounts[held],
        step=unit * step,
        limit_column=rows.limit_column,
    )
