"""``plan`` on tables whose rows are jobs."""

import re
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

from camac_dra.apps.planning import make_plan
from camac_dra.apps.planning.demand.reading import read_demand
from camac_dra.run import main
from camac_dra.utils.errors import TraceError

START = pd.Timestamp("2025-03-03 00:10")


def write(folder: Path, table: pd.DataFrame, name: str = "jobs.csv") -> str:
    table.to_csv(folder / name, index=False)
    return str(folder / name)


def overlapping_jobs(days: int = 28) -> pd.DataFrame:
    """Return a log in which two teams each submit a daily 3-hour job of 8 GPUs, a minute apart."""
    rows = [
        (START + pd.Timedelta(days=day, minutes=day % 7 + late), team, 8, 3 * 3600)
        for day in range(days)
        for late, team in enumerate(("maps", "search"))
    ]
    return pd.DataFrame(rows, columns=["submit", "team", "gpus", "run_time"])


def random_log(jobs: int = 600, days: int = 400) -> pd.DataFrame:
    """Return a log long enough to be read in daily steps."""
    rng = np.random.default_rng(0)
    seconds = np.sort(rng.integers(0, days * 86_400, jobs))
    return pd.DataFrame(
        {
            "submit": START + pd.to_timedelta(seconds, unit="s"),
            "team": rng.choice(["maps", "search", "ads"], jobs),
            "gpus": rng.choice([1, 2, 4, 8, 16], jobs),
            "run_time": rng.integers(600, 3 * 86_400, jobs),
        }
    )


def plan_results(path: str, **options):
    (result,) = make_plan(path, **options).to_dict()["resources"].values()
    return result


def report_text(plan) -> str:
    return " ".join(plan.text().split())


@pytest.mark.slow
@pytest.mark.parametrize(("patience", "units"), [(None, 16), ("2h", 16), ("179min", 8), ("4h", 8), ("1d", 8)])
def test_overlapping_jobs_need_less_capacity_when_one_can_wait_for_the_other(tmp_path, patience, units):
    result = plan_results(write(tmp_path, overlapping_jobs()), patience=patience)
    assert result["needed"]["whole_jobs"] == result["enough"] == units
    assert result["needed"]["whole_jobs_fixed_quotas"] == 16
    assert result["enough_for"] == "whole jobs"


def test_job_log_report_also_gives_the_capacity_needed_if_jobs_could_pause(tmp_path):
    plan = make_plan(write(tmp_path, overlapping_jobs()), patience="1d")
    result = plan.to_dict()["resources"]["gpus"]
    assert result["needed"]["least_slack"] < 3
    assert "least_slack" in result["rules_for_pausable_work"]
    assert plan.text().startswith("8 gpus are enough in one pool, if jobs run without interruption")
    assert "if pausable: one pool, urgent work first" in plan.text()
    assert "cannot be paused" not in plan.headline()
    page = plan.write(str(tmp_path / "plan"), None, "again").read_text()
    assert "whole jobs, one pool" in page


def test_recommended_capacity_keeps_waits_as_short_as_under_the_current_quotas(tmp_path):
    quotas = write(tmp_path, pd.DataFrame({"team": ["maps", "search"], "gpus": [8, 8]}), "quotas.csv")
    result = plan_results(write(tmp_path, overlapping_jobs()), patience="4h", quotas=quotas)
    assert (result["needed"]["whole_jobs"], result["enough"]) == (8, 16)


@pytest.mark.slow
def test_deadlines_may_differ_by_team(tmp_path):
    path = write(tmp_path, overlapping_jobs())
    assert plan_results(path, patience="search=4h,maps=0h")["enough"] == 8
    assert plan_results(path, patience="search=1h,maps=4h")["enough"] == 16


@pytest.mark.slow
@pytest.mark.parametrize("patience", ["4h", "24h"])
def test_shifting_all_submission_times_does_not_change_the_capacity(tmp_path, patience):
    log = random_log()
    assert read_demand(write(tmp_path, log)).step_seconds == 86_400
    result = plan_results(write(tmp_path, log), patience=patience)
    shifted = plan_results(
        write(tmp_path, log.assign(submit=log["submit"] + pd.Timedelta("12h"))), patience=patience
    )
    assert result["step_seconds"] == 3_600
    assert (result["needed"]["whole_jobs"], result["enough"]) == (
        shifted["needed"]["whole_jobs"],
        shifted["enough"],
    )
    assert result["enough"] >= result["needed"]["whole_jobs"] > result["needed"]["least_slack"]


def test_report_counts_jobs_that_are_larger_than_the_pool_or_their_quota(tmp_path):
    log = overlapping_jobs().rename(columns={"run_time": "run_seconds"})
    log.loc[len(log)] = (START + pd.Timedelta("10D 12h"), "maps", 64, 30)
    plan = make_plan(write(tmp_path, log), patience="4h")
    headline = " ".join(plan.headline().split())
    assert "1 of the 57 jobs is larger than this pool and would never start; the largest needs 64" in headline
    assert plan.to_dict()["resources"]["gpus"]["jobs"] == {
        "count": 57,
        "larger_than_enough": 1,
        "larger_than_quota": 0,
    }
    quotas = write(tmp_path, pd.DataFrame({"team": ["maps", "search"], "gpus": [8, 4]}), "quotas.csv")
    assert "29 jobs are larger than their team's quota" in report_text(
        make_plan(write(tmp_path, log), quotas=quotas)
    )


def test_time_series_plan_warns_that_uninterruptible_jobs_need_more_capacity():
    plan = make_plan("gpu_teams")
    assert "Jobs that cannot be paused need more than this; a job log" in plan.headline()
    assert "whole_jobs" not in plan.to_dict()["resources"]["gpus"]["needed"]


@pytest.mark.parametrize(
    ("heading", "cell"),
    [("Timelimit", "04:00:00"), ("TimelimitRaw", 240), ("requested_time", 14_400), ("walltime_hours", 4)],
)
def test_time_limits_are_read_from_the_log(tmp_path, heading, cell):
    jobs = read_demand(write(tmp_path, overlapping_jobs().assign(**{heading: cell}))).jobs
    assert jobs.limit_column == heading
    assert set(jobs.limit) == {14_400}
    assert set(jobs.runtime) == {10_800}


def test_missing_or_too_short_time_limits_are_raised_to_cover_the_runtime(tmp_path):
    limits = ["04:00:00"] * 53 + ["UNLIMITED", "02:00:00", "1-00:00:00"]
    jobs = read_demand(write(tmp_path, overlapping_jobs().assign(Timelimit=limits))).jobs
    assert jobs.limit[-3:].tolist() == [86_400, 10_800, 86_400]


@pytest.mark.slow
@pytest.mark.parametrize(
    "columns",
    [
        {"ReqCPUS": 8, "CPUTimeRAW": 86_400},
        {"AllocCPUS": 8, "CPUTime": "1-00:00:00"},
        {"AllocCPUS": 8, "End": lambda log: log["Submit"] + pd.Timedelta("9h"), "Elapsed": "03:00:00"},
        {"AllocCPUS": 8, "End": lambda log: log["Submit"] + pd.Timedelta("9h"), "wait_hours": 6},
        {"AllocCPUS": 8, "Elapsed": ["180:00", "03:00:00"] * 28},
        {"cpu_hours": 24, "Elapsed": "03:00:00"},
    ],
    ids=[
        "raw CPU time",
        "CPU time",
        "an end and a runtime",
        "an end and a wait",
        "minutes and seconds",
        "CPU-hours",
    ],
)
def test_equivalent_log_formats_give_the_same_runtime_and_size(tmp_path, columns):
    log = overlapping_jobs()[["submit", "team"]].set_axis(["Submit", "Account"], axis=1).assign(**columns)
    path = write(tmp_path, log)
    jobs = read_demand(path).jobs
    assert (set(jobs.runtime), set(jobs.size)) == ({10_800}, {8})
    assert plan_results(path)["enough"] == 16


def test_short_phone_calls_that_never_overlap_need_only_one_unit_of_capacity(tmp_path):
    rng = np.random.default_rng(0)
    starts = START + pd.to_timedelta(900 * np.arange(500) + rng.integers(0, 500, 500), unit="s")
    calls = pd.DataFrame({"time": starts, "queue": rng.choice(["sales", "help"], 500)})
    path = write(tmp_path, calls.assign(talk_seconds=rng.integers(10, 80, 500)))
    assert make_plan(path).text().startswith("1 unit is enough")
    assert re.match(r"\d rows per 15 minutes are enough", make_plan(path, columns={"amount": "rows"}).text())


def test_jobs_lasting_exactly_one_step_are_not_split(tmp_path):
    log = pd.DataFrame(
        {"submit": pd.date_range(START, periods=48, freq="h"), "gpus": [8, 1] * 24, "run_time": 3600}
    )
    assert plan_results(write(tmp_path, log), patience="4h")["enough"] == 8


def test_each_resource_in_a_job_log_is_planned_separately(tmp_path):
    plan = make_plan(write(tmp_path, overlapping_jobs().assign(cpus=[32, 0] * 28)))
    assert {name: resource["enough"] for name, resource in plan.to_dict()["resources"].items()} == {
        "gpus": 16,
        "cpus": 32,
    }
    assert "Each resource is replayed separately" in report_text(plan)


def test_proportional_cpu_and_gpu_columns_are_read_as_two_resources(tmp_path):
    log = random_log()
    log.insert(2, "cpus", 8 * log["gpus"])
    assert read_demand(write(tmp_path, log)).resources == ["cpus", "gpus"]


def test_notes_report_the_number_of_jobs_that_never_started(tmp_path):
    log = random_log()
    log.loc[:6, "run_time"] = 0
    assert any(
        note.startswith("7 of 600 rows have no runtime") for note in read_demand(write(tmp_path, log)).notes
    )


def test_table_of_evenly_spaced_jobs_is_recognised_as_a_job_log(tmp_path):
    times = START + pd.to_timedelta(3_600 * np.arange(200) + np.arange(200) * 7 % 50, unit="s")
    log = pd.DataFrame({"timestamp": times, "duration": 9.5 * 3_600, "gpus": 8})
    assert plan_results(write(tmp_path, log))["enough"] == 80


def test_deadline_may_be_longer_than_the_period_that_the_log_covers(tmp_path):
    assert plan_results(write(tmp_path, overlapping_jobs()), patience="60d")["needed"]["whole_jobs"] == 8


def test_job_quotas_in_gpu_hours_are_rejected(tmp_path):
    quotas = write(tmp_path, pd.DataFrame({"team": ["maps", "search"], "gpu_hours": 24}), "quotas.csv")
    with pytest.raises(TraceError, match="needs a column 'gpus'"):
        make_plan(
            write(tmp_path, overlapping_jobs().drop(columns="gpus").assign(gpu_hours=24)), quotas=quotas
        )


def test_cells_truncated_by_sacct_are_reported(tmp_path):
    log = random_log().drop(columns="gpus").assign(AllocTRES="billing=1+")
    with pytest.raises(TraceError, match=r"sacct truncated cells in 'AllocTRES'.*--parsable2"):
        make_plan(write(tmp_path, log))
    log = random_log().rename(columns={"team": "Account"}).replace({"maps": "research+"})
    assert any("names may have been merged" in note for note in read_demand(write(tmp_path, log)).notes)


@pytest.mark.slow
def test_job_deadline_shorter_than_a_step_is_not_rounded(tmp_path):
    plan = make_plan(write(tmp_path, random_log()), patience="10s")
    assert plan.case.step_seconds == 900
    assert set(plan.case.jobs["gpus"].deadline.round(6)) == {10.0}
    assert "so results for pausable jobs are approximate" in report_text(plan)


def test_init_rejects_a_deadline_shorter_than_a_step(tmp_path, capsys):
    words = ["init", write(tmp_path, random_log()), "--patience", "4h", "--output", str(tmp_path / "my.yaml")]
    assert main(words) != 0
    assert "--step" in capsys.readouterr().err
    assert main([*words, "--step", "auto"]) == 0
    assert "patience: 4" in (tmp_path / "my.yaml").read_text()


def test_report_explains_that_a_deadline_without_a_unit_is_a_number_of_steps(tmp_path):
    assert "is a number of steps. There is one step every day" in report_text(
        make_plan(write(tmp_path, random_log()), patience="4")
    )


def test_long_jobs_at_a_constant_rate_show_no_demand_trend(tmp_path):
    assert (
        make_plan(write(tmp_path, overlapping_jobs(35).assign(run_time=3 * 86_400))).answers[0].trend == 0.0
    )


def test_recommended_capacity_fits_the_largest_job_even_if_demand_shrinks(tmp_path):
    assert (
        plan_results(write(tmp_path, overlapping_jobs()), patience="1d", growth=-50.0)["with_more_work"][
            "enough"
        ]
        == 8
    )
