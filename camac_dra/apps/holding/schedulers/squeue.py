"""Interpret the output of Slurm's ``squeue --array``."""

import math
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from camac_dra.apps.holding.jobs import NO_LIMIT
from camac_dra.apps.holding.schedulers.scheduler import CPUS, GPUS, RELEASABLE, Job, JobState
from camac_dra.tables.io.sacct import count_gpus
from camac_dra.utils.errors import PlantError

MARK = "can-wait"
_ABSENT = ("", "(null)", "N/A")
_RUNNING = ("RUNNING", "CONFIGURING", "RESIZING", "SIGNALING", "STOPPED")
_PAUSED = ("SUSPENDED", "RESV_DEL_HOLD")
# Reasons to wait that say nothing about the load. They only keep a job out of the expected queue time.
_NOT_LOAD = re.compile(
    r"^(Partition|Invalid|QOSMin|BadConstraints|Reservation|JobArrayTaskLimit|ReqNodeNotAvail(?!, May be))"
    r"|PerJob|PerNode|NotAllowed"
)


class Row(NamedTuple):
    """A job, an array's task or a heterogeneous job's component, with the field names of squeue(1)."""

    JobID: str  # shared by the tasks that have not left their array
    ArrayJobID: str
    ArrayTaskID: str
    HetJobID: str
    Name: str
    Comment: str
    Account: str
    UserName: str
    UserID: str
    State: str
    Reason: str
    PriorityLong: str  # 0 after `scontrol hold`
    Dependency: str
    RestartCnt: str
    tres_alloc: str  # the request, until the job starts
    TimeLimit: str
    SubmitTime: str
    EligibleTime: str  # the begin time
    StartTime: str
    EndTime: str
    TimeUsed: str = ""  # without suspensions, like sacct's Elapsed
    tres_per_job: str = ""
    tres_per_node: str = ""
    tres_per_socket: str = ""
    tres_per_task: str = ""
    Sockets: str = ""  # per node
    NumTasks: str = ""


def row_format(separator: str) -> str:
    """Return the ``--Format`` that prints each field of `Row` in full, followed by ``separator``."""
    return ",".join(f"{field.replace('_', '-')}:0{separator}" for field in Row._fields)


def parse_rows(text: str, separator: str) -> Iterator[Row]:
    """Split output in the `row_format`. Cells may contain anything but the separator."""
    *cells, rest = text.split(separator)
    width = len(Row._fields)
    numbers = [cell.strip() for cell in cells[::width]]
    if rest.strip() or len(cells) % width or not all(map(str.isdecimal, numbers)):
        raise PlantError(f"squeue did not print the requested format: {text[:200]!r}")
    cells[::width] = numbers
    return (Row(*cells[start : start + width]) for start in range(0, len(cells), width))


def collect_jobs(
    rows: Iterable[Row], now: float, owner: int | None, unit: str = CPUS
) -> Iterator[tuple[Job, str]]:
    """Yield each job with its address for ``scontrol``. Given a user id, only that user's jobs are held."""
    groups = defaultdict(list)
    for row in rows:
        groups[row.JobID if row.HetJobID in _ABSENT else row.HetJobID].append(row)
    for number, group in groups.items():
        first = min(group, key=lambda row: int(row.JobID))
        tasks = sorted(int(row.ArrayTaskID) for row in group if row.ArrayTaskID.isdecimal())
        components = [first] if tasks else group
        if (state := _common_state({_state(row, now, owner) for row in components})) is None:
            continue
        job = Job(
            id=f"{number}@{first.SubmitTime}",  # Slurm reuses numbers
            name=first.Name,
            team=first.UserName if first.Account in _ABSENT else first.Account,
            state=state,
            size=sum(_size(row, unit) for row in components),
            limit=max(_duration(row.TimeLimit) for row in components),
            submit=_time(first.SubmitTime),
            deadline=_time(first.EligibleTime) if state in RELEASABLE else math.inf,
            start=_time(first.StartTime) if state in (JobState.RUNNING, JobState.FINISHED) else math.inf,
            end=max(map(_end, components)) if state is JobState.FINISHED else math.inf,
            tasks=len(tasks) or 1,
            array=f"{first.ArrayJobID}@{first.SubmitTime}" if tasks and first.ArrayJobID != number else None,
        )
        # An array's bare number would also reach the tasks that were held or changed separately.
        yield job, f"{first.ArrayJobID}_[{_ranges(tasks)}]" if tasks else number


def _state(row: Row, now: float, owner: int | None) -> JobState | None:
    if row.State in _RUNNING:
        return JobState.RUNNING
    if row.State in _PAUSED:
        return JobState.PAUSED
    if row.State != "PENDING":
        has_run = _time(row.SubmitTime) <= _time(row.StartTime) < _time(row.EndTime) < math.inf
        return JobState.FINISHED if has_run else None
    if row.PriorityLong == "0":
        return JobState.PAUSED
    depends = row.Dependency not in _ABSENT
    if now < _time(row.EligibleTime) < math.inf:
        opted_in = row.Comment == MARK and row.RestartCnt == "0"  # a requeued job's begin time is Slurm's own
        if not opted_in or (owner is not None and row.UserID != str(owner)):
            return JobState.PAUSED
        return JobState.BLOCKED if depends else JobState.HELD
    return JobState.PAUSED if depends or _NOT_LOAD.search(row.Reason) else JobState.QUEUED


def _common_state(states: set[JobState | None]) -> JobState | None:
    """Return the state of a job from those of its components, which start together but may end apart."""
    for state in (JobState.RUNNING, JobState.FINISHED):
        if state in states:
            return state
    return states.pop() if len(states) == 1 else JobState.PAUSED


def _time(text: str) -> float:
    return float(text) if text.isdecimal() else math.inf


def _end(row: Row) -> float:
    return min(_time(row.EndTime), _time(row.StartTime) + _duration(row.TimeUsed))


def _size(row: Row, unit: str) -> float:
    """Return the units that sacct reports, or the requested GPUs if AccountingStorageTRES omits them."""
    tracked = dict(re.findall(r"([^,=]+)=(\d+)", row.tres_alloc))
    if unit != GPUS:
        return _count(tracked.get("cpu", ""))
    if "gres/gpu" in tracked:  # the total of all types
        return float(tracked["gres/gpu"])
    nodes = _count(tracked.get("node", ""))
    return max(
        count_gpus(row.tres_alloc),
        count_gpus(row.tres_per_job),
        count_gpus(row.tres_per_node) * nodes,
        count_gpus(row.tres_per_socket) * nodes * _count(row.Sockets),
        count_gpus(row.tres_per_task) * _count(row.NumTasks),
    )


def _count(text: str) -> float:
    return max(float(text), 1.0) if text.isdecimal() else 1.0


def _duration(text: str) -> float:
    """Convert ``[[days-]hours:]minutes:seconds`` to seconds, and words such as UNLIMITED to infinity."""
    if not (match := re.fullmatch(r"(?:(\d+)-)?(?:(\d+):)?(\d+):(\d+)", text)):
        return math.inf
    days, hours, minutes, seconds = map(float, match.groups("0"))
    total = ((days * 24 + hours) * 60 + minutes) * 60 + seconds
    return total if 0 < total < NO_LIMIT else math.inf


def _ranges(tasks: list[int]) -> str:
    """Abbreviate ascending indices, as in ``1-4,7-7``."""
    members = set(tasks)
    firsts = (task for task in tasks if task - 1 not in members)
    lasts = (task for task in tasks if task + 1 not in members)
    return ",".join(f"{first}-{last}" for first, last in zip(firsts, lasts, strict=True))
