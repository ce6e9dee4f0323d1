"""The record of a job, and the state of a cluster, as both the replay and a real scheduler supply them.

Times are Unix times, and durations are in seconds. An event that has not happened has an infinite time.
"""

from dataclasses import dataclass

import numpy as np
from numpy.typing import ArrayLike

from camac_dra.config.schema.base import SECONDS

NO_LIMIT = 365.0 * SECONDS["d"]  # the time limit that Slurm records for a job without one
JOB = np.dtype(
    [
        ("team", np.int64),  # index
        ("size", np.float64),  # units, above 0
        ("limit", np.float64),  # the requested run time; infinite if there is none
        ("submit", np.float64),
        ("deadline", np.float64),  # the latest start that is on time; `submit` for a job that cannot wait
        ("release", np.float64),  # into the scheduler's queue
        ("start", np.float64),
        ("end", np.float64),
    ]
)


def job_records(*, team: ArrayLike, **fields: ArrayLike) -> np.ndarray:
    """Return an array of `JOB` with the broadcast fields. Those that are omitted are infinite."""
    jobs = np.empty(np.broadcast(team, *fields.values()).size, JOB)
    for name, values in (dict.fromkeys(JOB.names or (), np.inf) | {"team": team, **fields}).items():
        jobs[name] = values
    return jobs


@dataclass(frozen=True)
class Snapshot:
    """All that the policy may know about a cluster at one time."""

    time: float
    jobs: np.ndarray  # `JOB`: all held, queued and running jobs, and those that ended since the last snapshot
