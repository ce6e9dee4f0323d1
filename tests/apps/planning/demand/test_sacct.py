"""Exports of ``sacct`` are read as sacct(1) defines their fields."""

import random
from datetime import datetime, timedelta
from pathlib import Path

import numpy as np
import pytest

from camac_dra.apps.planning.demand.reading import read_demand
from camac_dra.apps.planning.demand.series import Demand
from camac_dra.tables.options import Columns
from camac_dra.utils.errors import TraceError

FIELDS = "Account,Submit,Start,End,Timelimit,AllocTRES"
HOUR = 3600
# The same jobs from Slurm 22.05, exported with the command in docs/apps/capacity.md and in three other ways.
EXPORTS = Path(__file__).parent / "sacct"


def stamp(hours: float) -> str:
    return (datetime(2024, 5, 6) + timedelta(seconds=round(HOUR * hours))).isoformat()


def job(submit: float, hours: int = 2, wait: float = 0.1, **fields: str) -> dict[str, str]:
    """Return the fields of a job that requested one CPU and got four."""
    return {
        "JobID": str(round(5000 + 10 * submit)),
        "JobName": "fit",
        "Account": "ab"[int(submit) % 2],
        "Submit": stamp(submit),
        "Start": stamp(submit + wait),
        "End": stamp(submit + wait + hours),
        "Elapsed": f"{hours // 24}-{hours % 24:02}:00:00",
        "CPUTimeRAW": str(4 * hours * HOUR),
        "Timelimit": "03:00:00",
        "TimelimitRaw": "180",
        "ReqCPUS": "1",
        "AllocCPUS": "4",
        "AllocTRES": "billing=4,cpu=4,node=1",
    } | fields


USUAL = [job(n + n * n % 17 / 41) for n in range(120)]


def read(folder: Path, rows: list[dict[str, str]], fields: str = FIELDS, **options) -> Demand:
    names = fields.split(",")
    lines = [names, *([row[name] for name in names] for row in rows)]
    (folder / "jobs.txt").write_text("".join("|".join(line) + "\n" for line in lines))
    return read_demand(folder / "jobs.txt", Columns(**options))


def unit_hours(demand: Demand) -> dict[str, float]:
    work = np.bincount(demand.jobs.resource, demand.jobs.size * demand.jobs.runtime) / HOUR
    return dict(zip(demand.resources, work.tolist(), strict=True))


@pytest.mark.parametrize("wait", [0, 250])
def test_a_long_job_from_before_the_exported_period_counts(tmp_path, wait):
    demand = read(tmp_path, [job(-200, 300 - wait, wait), *USUAL])
    assert unit_hours(demand) == {"AllocTRES cpu": 960 + 4 * (300 - wait)}


def test_such_a_job_counts_in_other_schedulers_logs_too(tmp_path):
    rows = [job(-200, 300, gpus="4"), *(job(n, 1 + n % 3, gpus="4") for n in range(120))]
    assert unit_hours(read(tmp_path, rows, "Account,Start,End,gpus")) == {"gpus": 2160}


@pytest.mark.parametrize("fault", [{"Account": ""}, {"Submit": "1970-01-01T00:00:00"}, {"Submit": "soon"}])
def test_one_unusable_job_with_much_work_is_not_left_out_unasked(tmp_path, fault):
    rows = [*USUAL, job(7, 60, **fault)]
    with pytest.raises(TraceError, match=r"20\.0% of the demand.*--max_dropped 20"):
        read(tmp_path, rows)
    demand = read(tmp_path, rows, max_dropped=20)
    assert unit_hours(demand) == {"AllocTRES cpu": 960}
    assert any("left out" in note for note in demand.notes)


@pytest.mark.parametrize(
    ("gres", "resource"),
    [("gres/gpu:a100=2,gres/gpu=2,gres/gpumem=80G", "gres/gpu"), ("gres/gpu:a100=2", "gres/gpu:a100")],
)
def test_one_gpu_job_makes_gpus_a_resource(tmp_path, gres, resource):
    rows = [*USUAL, job(7, AllocTRES=f"cpu=4,{gres},node=1")]
    demand = read(tmp_path, rows)
    assert unit_hours(demand) == {"AllocTRES cpu": 968, f"AllocTRES {resource}": 4}
    assert read(tmp_path, rows, amount=f"AllocTRES {resource}").times == demand.times


def test_jobs_hold_their_allocation_with_binary_suffixes(tmp_path):
    demand = read(tmp_path, [*USUAL, job(7, AllocCPUS="2K")], "Account,Submit,ReqCPUS,AllocCPUS,Elapsed")
    assert unit_hours(demand) == {"AllocCPUS": 960 + 2 * 2048}


def test_a_runtime_that_is_too_wide_for_its_column_loses_only_its_seconds(tmp_path):
    demand = read(tmp_path, [*USUAL, job(7, Elapsed="10-00:30:+")], f"{FIELDS},Elapsed")
    assert demand.jobs.runtime[-1] == 240.5 * HOUR


def test_runtimes_from_requested_cpus_are_doubted_or_refused(tmp_path):
    fields = "Account,Submit,ReqCPUS,CPUTimeRAW"
    assert any("overstates" in note for note in read(tmp_path, USUAL, fields).notes)
    with pytest.raises(TraceError, match=r"line 2: CPUTimeRAW / ReqCPUS.*Elapsed"):
        read(tmp_path, USUAL, f"{fields},TimelimitRaw")
    assert unit_hours(read(tmp_path, USUAL, f"{fields},AllocTRES")) == {"AllocTRES cpu": 960}


@pytest.mark.parametrize("field", ["Timelimit", "TimelimitRaw"])
@pytest.mark.parametrize("word", ["UNLIMITED", "Partition_Limit"])
def test_requested_time_is_exact_even_if_most_jobs_have_no_limit(tmp_path, field, word):
    rows = [job(0, 4), *USUAL[:20], *(row | {field: word} for row in USUAL[20:])]
    jobs = read(tmp_path, rows, f"Account,Submit,Elapsed,AllocCPUS,{field}").jobs
    assert jobs.requested.tolist() == [3 * HOUR] * 21 + [np.inf] * 100


def test_requested_time_is_infinite_without_a_column_of_limits(tmp_path):
    assert set(read(tmp_path, USUAL, "Account,Submit,Elapsed,AllocCPUS").jobs.requested) == {np.inf}


@pytest.mark.parametrize("fields", [FIELDS, "Account,Start,End,AllocTRES"])
def test_a_long_queue_adds_no_work(tmp_path, fields):
    pending = [row | {"Start": "Unknown", "End": "Unknown", "AllocTRES": ""} for row in USUAL]
    cancelled = [row | {"Start": "None", "AllocTRES": ""} for row in USUAL]
    assert unit_hours(read(tmp_path, USUAL + cancelled + pending, fields)) == {"AllocTRES cpu": 960}


def test_a_job_without_an_end_runs_until_the_export_or_its_limit(tmp_path):
    running = [job(0, wait=30, End="Unknown", Timelimit="7-00:00:00")] * 8
    jobs = read(tmp_path, [*running, job(1, End="Unknown"), *USUAL, job(128, wait=0)]).jobs
    assert jobs.runtime[:9].tolist() == [100 * HOUR] * 8 + [3 * HOUR]


@pytest.mark.parametrize("per_second", [1, 1000])
def test_unix_times_give_the_same_runtimes(tmp_path, per_second):
    def unix(text: str) -> str:
        return str(per_second * np.datetime64(text, "s").astype(int))

    rows = [row | {field: unix(row[field]) for field in ("Submit", "Start", "End")} for row in USUAL]
    assert unit_hours(read(tmp_path, rows)) == {"AllocTRES cpu": 960}


def test_joined_exports_count_each_run_once(tmp_path):
    unfinished = USUAL[9] | {"End": "Unknown"}
    requeued = job(50, JobID=USUAL[9]["JobID"])
    demand = read(tmp_path, [unfinished, *USUAL, requeued], f"JobID,{FIELDS}")
    assert unit_hours(demand) == {"AllocTRES cpu": 968}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(7))
def test_any_job_name_in_any_position_loses_no_job(tmp_path, seed):
    rng = random.Random(seed)
    rows = [row | {"JobName": "".join(rng.choices('ab|",; ', k=rng.randrange(1, 6)))} for row in USUAL]
    fields = FIELDS.split(",")
    fields.insert(seed, "JobName")
    demand = read(tmp_path, rows, ",".join(fields))
    assert (demand.agents, unit_hours(demand)) == (["a", "b"], {"AllocTRES cpu": 960})


def test_daily_jobs_keep_their_times_across_a_clock_change(tmp_path):
    rows = [job(0, Submit=f"{stamp(24 * day + 9)}+0{1 + day // 20}:00") for day in range(40)]
    jobs = read(tmp_path, rows, "Account,Submit,Elapsed,AllocCPUS").jobs
    assert np.diff(jobs.submit)[19] == 23 * HOUR


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "cpu_seconds"),
    [
        ("documented", 1978),
        ("fixed_width", 1978),
        ("steps", 1978 - 5 * 23),  # without Elapsed, the running job's last 23 s are unknown
        ("steps_without_ids", 1978 - 5 * 23 + 3 * 10),  # and so is a suspension, without Suspended
    ],
)
def test_real_exports(name, cpu_seconds):
    demand = read_demand(EXPORTS / f"{name}.txt")
    assert demand.agents == ["biology", "physics"]
    cpu = "ReqCPUS" if name == "steps" else "AllocTRES cpu"
    assert demand.resources == [cpu, "AllocTRES mem", "AllocTRES gres/gpu"]
    cpus, _, gpus = unit_hours(demand).values()
    assert (cpus, gpus) == (cpu_seconds / HOUR, 46 / HOUR)
    assert demand.jobs.size[demand.jobs.resource == 1][:3].tolist() == [24_000, 3_000, 64_000]
    assert demand.jobs.requested[demand.jobs.resource == 0][:3].tolist() == [14 * 24 * HOUR, 60, 2 * HOUR]
    assert not demand.close
    assert not any("no time" in note or "no amount" in note for note in demand.notes)


def test_the_documented_command_asks_for_the_fields_of_the_real_export():
    header = (EXPORTS / "documented.txt").read_text().splitlines()[0]
    manual = Path(__file__).parents[4] / "docs" / "apps" / "capacity.md"
    assert f"--format {header.replace('|', ',')} " in manual.read_text()


def test_a_single_resource_under_tres_is_an_amount(tmp_path):
    rows = [row | {"AllocTRES": "gres/gpu=2"} for row in USUAL]
    assert read(tmp_path, rows, "Account,Submit,Elapsed,AllocTRES").resources == ["AllocTRES gres/gpu"]


@pytest.mark.slow
def test_upper_case_and_spaces_after_separators_change_nothing(tmp_path):
    text = (EXPORTS / "documented.txt").read_text()
    (tmp_path / "jobs.txt").write_text(text.replace("AllocTRES", "ALLOCTRES").replace("|", "| "))
    expected = read_demand(EXPORTS / "documented.txt")
    np.testing.assert_array_equal(read_demand(tmp_path / "jobs.txt").amounts, expected.amounts)


@pytest.mark.parametrize(
    ("fields", "resources"),
    [
        ("AllocCPUS,ReqCPUS", ["ReqCPUS"]),
        ("AllocCPUS,NCPUS,AllocNodes,NNodes", ["NCPUS", "NNodes"]),
        ("AllocCPUS,ReqMem,AllocTRES", ["AllocCPUS", "ReqMem", "AllocTRES gres/gpu"]),
        ("AllocTRES,ReqTRES", ["ReqTRES cpu", "ReqTRES gres/gpu", "ReqTRES mem"]),
    ],
)
def test_the_shortest_of_equal_fields_names_the_resource(tmp_path, fields, resources):
    sizes = {"ReqCPUS": "4", "NCPUS": "4", "AllocNodes": "2", "NNodes": "2", "ReqMem": "2048Mc"}
    sizes |= dict.fromkeys(["AllocTRES", "ReqTRES"], "cpu=4,gres/gpu=1,mem=8G")
    rows = [row | sizes for row in USUAL]
    assert read(tmp_path, rows, f"Account,Submit,Elapsed,{fields}").resources == resources


@pytest.mark.parametrize("fields", ["Elapsed,gpus", "Start,End,gpus", "Elapsed"])
def test_regular_jobs_of_other_schedulers_are_selected_as_jobs(tmp_path, fields):
    rows = [row | {"gpus": "1"} for row in (job(-200, 300), *USUAL, job(7, 60, Account=""))]
    demand = read(tmp_path, rows, f"Account,Submit,{fields}", max_dropped=11)
    assert list(unit_hours(demand).values()) == [540]


def test_whole_nodes_stand_for_their_cpus(tmp_path):
    rows = [row | {"NNodes": str(n), "AllocCPUS": str(32 * n)} for n, row in enumerate(USUAL, 1)]
    assert read(tmp_path, rows, "Account,Submit,Elapsed,AllocCPUS,NNodes").resources == ["NNodes"]


@pytest.mark.parametrize("field", ["AllocGRES", "ReqGRES"])
def test_the_older_gres_fields_count_gpus(tmp_path, field):
    cells = ["gpu:a100:2", "gpu:v100:1,mps:50", "gpu:4", ""]
    rows = [row | {field: cells[index % 4]} for index, row in enumerate(USUAL)]
    fields = f"Account,Submit,Elapsed,AllocCPUS,{field}"
    assert unit_hours(read(tmp_path, rows, fields)) == {"AllocCPUS": 960, f"{field} gpu": 30 * 7 * 2}
    assert unit_hours(read(tmp_path, rows, fields, amount="AllocCPUS")) == {"AllocCPUS": 960}
    assert "gpu:4" in read(tmp_path, rows[:-1:2], fields, resource=field, amount="AllocCPUS").resources
    rows[0][field] = "gpu:a100+"
    truncated = read(tmp_path, rows, fields)
    assert truncated.resources == ["AllocCPUS"]
    assert any("--parsable2" in note for note in truncated.notes)
