"""The interface of a batch scheduler whose held jobs can be released."""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum
from typing import Protocol

CPUS, GPUS = "CPUs", "GPUs"
UNITS = {"cpu": CPUS, "gpu": GPUS}  # by the value of --unit


class JobState(Enum):
    """The stages of a job."""

    HELD = "held"  # it has opted in, and the deployment may release it
    BLOCKED = "blocked"  # held, and also waiting for a dependency
    QUEUED = "queued"  # for free units, or behind a limit on the units in use
    PAUSED = "paused"  # it waits for anything else, such as its owner, and keeps its history meanwhile
    RUNNING = "running"
    FINISHED = "finished"


RELEASABLE = (JobState.HELD, JobState.BLOCKED)


@dataclass(frozen=True, slots=True)
class Job:
    """A job, or an array's tasks that are released together. Times are Unix times, infinite until known."""

    id: str  # unique, also over time
    name: str  # the user's text
    team: str
    state: JobState
    size: float  # units of one task; 0 if the unit is GPUs and it requests none
    limit: float  # the requested run time in seconds; infinite if there is none
    submit: float
    deadline: float = math.inf  # the latest release; a scheduler may forget it once the job is released
    start: float = math.inf
    end: float = math.inf
    tasks: int = 1
    array: str | None = None  # for a task that has left its array: the id under which it was held


@dataclass(frozen=True, slots=True)
class Listing:
    """The visible jobs of a cluster, including those that finished recently."""

    jobs: Sequence[Job]
    capacity: float  # units; infinite if unknown


class Scheduler(Protocol):
    """A batch scheduler. Every call has a deadline, and raises `PlantError` if the scheduler fails."""

    unit: str  # of sizes: `CPUS` or `GPUS`. Assigning it changes later listings

    def read(self) -> Listing:
        """List the jobs, with a number of requests that does not depend on how many there are."""

    def release(self, jobs: Sequence[Job]) -> dict[str, str]:
        """Release held or blocked jobs of the last `read`, and return each failure's cause by job id.

        This is the only write. It never delays or stops a job, whatever has happened since that read.
        """

    def close(self) -> None:
        """Close any connection."""
