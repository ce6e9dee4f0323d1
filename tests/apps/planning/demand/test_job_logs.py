"""The same jobs give the same demand, however sacct or the Standard Workload Format writes them."""

import random
from collections.abc import Callable, Sequence
from datetime import datetime, timedelta
from pathlib import Path

import numpy as np
import pytest

from camac_dra.apps.planning.demand.reading import read_demand
from camac_dra.apps.planning.demand.series import Demand
from camac_dra.tables.options import Columns
from camac_dra.tables.table import read_table
from camac_dra.utils.errors import TraceError

FIELDS = ("JobID", "Account", "Submit", "Start", "End", "AllocCPUS")
STEPS = ("batch", "extern", "0", "12")
IDS: dict[str, Callable[[int], str]] = {
    "short": lambda n: f"{70 + n}",
    "cut in the step": lambda n: f"{31_000_000 + n}",
    "cut after the dot": lambda n: f"{3_100_000_000 + n}",
    "array": lambda n: f"512_{n}",
    "array cut at the dot": lambda n: f"310000000_{n}",
    "array cut before the dot": lambda n: f"310000000_{1000 + n}",
    "heterogeneous": lambda n: f"{31_000_000 + n // 2}+{n % 2}",
}


def sacct_rows(job_id: Callable[[int], str], steps: Sequence[str], seed: int = 0) -> list[dict[str, str]]:
    rng = random.Random(seed)
    rows = []
    for n in range(60):
        submit = datetime(2024, 5, 6) + timedelta(hours=n)
        start = submit + timedelta(minutes=rng.randrange(1, 50))
        end = start + timedelta(minutes=rng.randrange(60, 300))
        job = {"JobID": job_id(n), "JobIDRaw": f"{9000 + n}", "User": "uv"[n % 2], "Account": "ab"[n % 2]}
        job |= {"Submit": submit.isoformat(), "Start": start.isoformat(), "End": end.isoformat()}
        job |= {"AllocCPUS": rng.choice(["2", "16"])}
        rows.append(job)
        for step in steps:
            ids = {field: f"{job[field]}.{step}" for field in ("JobID", "JobIDRaw")}
            rows.append(job | ids | {"User": "", "Submit": job["Start"]})
    return rows


def read_sacct(
    folder: Path, rows: list[dict[str, str]], fields: Sequence[str] = FIELDS, width: int = 12
) -> Demand:
    widths = [width if field.startswith("JobID") else 19 for field in fields]
    lines = [fields, ["-" * size for size in widths], *([row[field] for field in fields] for row in rows)]

    def fit(cell: str, size: int) -> str:
        return cell.ljust(size) if len(cell) <= size else cell[: size - 1] + "+"

    (folder / "log").write_text("\n".join(" ".join(map(fit, line, widths, strict=False)) for line in lines))
    return read_demand(folder / "log")


@pytest.mark.slow
@pytest.mark.parametrize("ids", IDS)
@pytest.mark.parametrize("fields", [FIELDS, ("JobID", "User", "Start", "End", "AllocCPUS")])
def test_job_steps_add_no_demand(tmp_path: Path, ids: str, fields: Sequence[str]) -> None:
    seed = list(IDS).index(ids)
    expected = read_sacct(tmp_path, sacct_rows(IDS["short"], (), seed), fields)
    for steps, width in ((STEPS, 12), (STEPS, 9), ((), 12)):
        demand = read_sacct(tmp_path, sacct_rows(IDS[ids], steps, seed), fields, width)
        np.testing.assert_array_equal(demand.amounts, expected.amounts)


@pytest.mark.slow
@pytest.mark.parametrize("id_fields", [("JobID",), ("JobIDRaw",), ("JobID", "JobIDRaw")])
def test_job_steps_add_no_demand_even_if_their_job_is_missing_from_the_log(
    tmp_path: Path, id_fields: Sequence[str]
) -> None:
    fields = (*id_fields, *FIELDS[1:])
    expected = read_sacct(tmp_path, sacct_rows(IDS["short"], ())[1:], fields)
    demand = read_sacct(tmp_path, sacct_rows(IDS["short"], ["0"])[1:], fields)
    np.testing.assert_array_equal(demand.amounts, expected.amounts)


def test_rows_are_read_as_jobs_if_every_job_id_contains_a_dot(tmp_path: Path) -> None:
    expected = read_sacct(tmp_path, sacct_rows(IDS["short"], ()))
    demand = read_sacct(tmp_path, sacct_rows(lambda n: f"{70 + n // 3}.{n % 3}", ()))
    np.testing.assert_array_equal(demand.amounts, expected.amounts)


def test_log_is_rejected_if_job_steps_cannot_be_distinguished_from_jobs(tmp_path: Path) -> None:
    rows = sacct_rows(IDS["array cut before the dot"], STEPS)
    with pytest.raises(TraceError, match=r"JobID is truncated.*--allocations"):
        read_sacct(tmp_path, rows, ("JobID", "Account", "Start", "End", "AllocCPUS"))


def test_log_with_job_steps_but_no_jobs_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(TraceError, match="only job steps"):
        read_sacct(tmp_path, [row for row in sacct_rows(IDS["short"], STEPS) if not row["User"]])


def swf_line(n: int, *, run: int = 7200, status: int = 1, first: bool = True, known: bool = True) -> str:
    submit = 3600 * n if first else -1
    processors = 2 + n % 3
    requested = processors if known else -1
    limit = 9000 + 600 * (n % 7)
    return (
        f"{n + 1} {submit} 5 {run} {processors} -1 -1 {requested} {limit} -1 {status} {n % 2} 1 1 1 1 -1 -1"
    )


def read_swf(folder: Path, lines: Sequence[str]) -> Demand:
    (folder / "log.swf").write_text("\n".join(["; UnixStartTime: 820454400", *lines]))
    return read_demand(folder / "log.swf")


@pytest.mark.parametrize("summary", [True, False])
def test_a_preempted_job_counts_once(tmp_path: Path, *, summary: bool) -> None:
    lines = []
    for n in range(60):
        lines += [swf_line(n)] * (summary or n % 4 > 0)
        if n % 4 == 0:
            lines += [
                swf_line(n, run=1200, status=2),
                swf_line(n, run=6000, status=3 + n % 8 // 4, first=False),
            ]
    expected = read_swf(tmp_path, [swf_line(n) for n in range(60)])
    np.testing.assert_array_equal(read_swf(tmp_path, lines).amounts, expected.amounts)


def test_allocated_processor_count_is_used_if_the_requested_count_is_unknown(tmp_path: Path) -> None:
    expected = read_swf(tmp_path, [swf_line(n) for n in range(60)])
    demand = read_swf(tmp_path, [swf_line(n, known=n % 9 > 0) for n in range(60)])
    assert demand.resources == ["requested_processors"]
    np.testing.assert_array_equal(demand.amounts, expected.amounts)


def test_swf_log_from_before_2000_keeps_its_dates_and_time_limits(tmp_path: Path) -> None:
    demand = read_swf(tmp_path, [swf_line(n) for n in range(60)])
    assert demand.times[0] == "1996-01-01T00:00:00"
    assert demand.amounts[:4].sum(axis=(1, 2)).tolist() == [2, 5, 7, 6]
    assert read_table(tmp_path / "log.swf").column("requested_time").rows()[:2].tolist() == [9000, 9600]


@pytest.mark.parametrize("header", ["; Version: 2.2", "; UnixStartTime: 820454400"])
@pytest.mark.parametrize("time", [None, "seconds:submit_time"])
def test_swf_times_are_in_seconds(tmp_path, header, time) -> None:
    (tmp_path / "log.swf").write_text("\n".join([header, *map(swf_line, range(60))]))
    demand = read_demand(tmp_path / "log.swf", Columns(time=time))
    assert demand.step_seconds == 3600
    assert not any("has no time unit" in note for note in demand.notes)


def sizes_in(folder: Path, lines: Sequence[str]) -> list[float]:
    (folder / "log").write_text("\n".join(lines) + "\n")
    return read_demand(folder / "log").jobs.size.tolist()


def test_swf_log_without_a_header_is_recognized(tmp_path) -> None:
    assert sizes_in(tmp_path, [swf_line(n) for n in range(60)]) == [2, 3, 4] * 20


def test_job_steps_must_be_identifiable_by_another_column_if_the_log_lacks_job_ids(tmp_path) -> None:
    def log(field, of_step):
        names = [(n, name) for n in range(60) for name in (f"u{n % 3}", of_step)]
        rows = [f"{name}|t{n % 2}|{1_740_000_000 + 3_700 * n}|02:00:00|4" for n, name in names]
        return [f"{field}|Account|Submit|Elapsed|AllocCPUS", *rows]

    assert sizes_in(tmp_path, log("User", "")) == [4] * 60
    with pytest.raises(TraceError, match="without a JobID column"):
        sizes_in(tmp_path, log("JobName", "batch"))


def test_grid_engine_parallel_tasks_add_no_extra_demand(tmp_path) -> None:
    lines = []
    for n in range(60):
        for task in ("NONE", "1.node7"):
            fields = {3: f"u{n % 2}", 8: 1_740_000_000 + 3_700 * n, 13: 7_200 + n % 7, 34: 4, 41: task}
            lines.append(":".join(str(fields.get(place, 0)) for place in range(45)))
    assert sizes_in(tmp_path, lines) == [4] * 60


def test_only_the_subjobs_of_a_pbs_job_array_are_counted(tmp_path) -> None:
    lines = []
    for n in range(30):
        start = 1_740_000_000 + 3_700 * n
        job = f"user=u{n % 2} qtime={start} start={start} end={start + 7_200 + n} Resource_List.ncpus=4"
        lines += [f"03/03/2025 10:00:00;E;{n}[{index}].server;{job}" for index in ("1", "2", "")]
    assert sizes_in(tmp_path, lines) == [4] * 60
