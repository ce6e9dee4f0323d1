"""A table with two readings is refused, with all its doubts at once and the options that settle them."""

import re
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest

from camac_dra.apps.planning.demand.reading import read_demand
from camac_dra.apps.planning.demand.series import Demand
from camac_dra.run import main
from camac_dra.tables.options import Columns
from camac_dra.tables.prices.options import PriceOptions
from camac_dra.tables.prices.reading import read_prices
from camac_dra.utils.errors import TraceError
from tests.tables.test_workbook import a_workbook

START = pd.Timestamp("2025-03-03")
MINUTES = np.random.default_rng(0).integers(5, 900, 600)


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def read(table: pd.DataFrame, **options: Any) -> Demand:
    table.to_csv("t.csv", index=False)
    return read_demand("t.csv", Columns(**options))


def jobs(seed: int = 0, grain: str = "min") -> pd.DataFrame:
    rng = np.random.default_rng(seed)
    submitted = START + pd.to_timedelta(np.sort(rng.integers(0, 40 * 1440, 600)), unit="min")
    return pd.DataFrame(
        {
            "job_id": range(7000, 7600),
            "submit_time": submitted.floor(grain),
            "team": rng.choice(["ads", "web", "ml"], 600),
            "gpus": rng.choice([1, 2, 4, 8], 600),
        }
    )


def daily(seed: int = 0) -> pd.DataFrame:
    days = pd.date_range(START, periods=100).repeat(3).strftime("%Y-%m-%d")
    hours = np.random.default_rng(seed).integers(50, 99, 300)
    return pd.DataFrame({"date": days, "team": ["ads", "web", "ml"] * 100, "gpu_hours": hours}, dtype=object)


@pytest.mark.parametrize("grain", ["min", "h", "D"])
@pytest.mark.parametrize("time", ["submit_time", "start", "time"])
@pytest.mark.parametrize("extra", [{}, {"runtime": None}, {"cpus": 16}], ids=str)
def test_jobs_without_runtimes_are_refused(grain: str, time: str, extra: dict[str, Any]) -> None:
    table = jobs(grain=grain).rename(columns={"submit_time": time}).assign(**extra)
    with pytest.raises(TraceError, match=r"runtime or end.*--amount sum:gpus"):
        read(table)
    assert read(table, amount="sum:gpus").amounts.sum() == table["gpus"].sum()


@pytest.mark.parametrize("form", ["start without end", "devices", "daily"])
def test_other_logs_without_runtimes_are_refused(form: str) -> None:
    table = jobs(grain="D" if form == "daily" else "min")
    if form == "start without end":
        table["start_time"] = table["submit_time"] + pd.to_timedelta(np.arange(600) % 50 + 1, unit="min")
    elif form == "devices":
        table = table.rename(columns={"gpus": "devices"})
    else:
        table = table.rename(columns={"submit_time": "date", "job_id": "job"})
        table["job"] = "j" + table["job"].astype(str)
    with pytest.raises(TraceError, match="runtime or end"):
        read(table)


@pytest.mark.parametrize(
    ("heading", "unit", "hour"), [("Laufzeit", "minutes", 60), ("duration", "milliseconds", 3.6e6)]
)
def test_other_runtimes_need_only_their_unit(heading: str, unit: str, hour: float) -> None:
    hours = np.arange(600) % 7 + 1
    table = jobs().assign(**{heading: hours * hour})
    with pytest.raises(TraceError, match="has no time unit"):
        read(table)
    demand = read(table, time=f"{unit}:submit_time")
    assert demand.jobs is not None
    np.testing.assert_allclose(demand.jobs.runtime, 3600 * hours)


def test_readings_just_below_zero_are_no_loss() -> None:
    table = daily()
    table.loc[::10, "gpu_hours"] = -0.01
    assert read(table).amounts.sum() == table["gpu_hours"].clip(0).sum()


def test_readings_of_gpus_need_no_runtime() -> None:
    table = daily().rename(columns={"date": "period_start", "gpu_hours": "gpus"})
    assert read(table).amounts.sum() == table["gpus"].sum()


@pytest.mark.parametrize(("unit", "seconds"), [("seconds", 1), ("minutes", 60), ("hours", 3600)])
def test_small_runtimes_need_a_unit(unit: str, seconds: int) -> None:
    table = jobs().assign(runtime=np.random.default_rng(1).integers(1, 90, 600))
    with pytest.raises(TraceError, match=r"'runtime' has no time unit\. Pass --time seconds:submit_time"):
        read(table)
    for demand in (
        read(table, time=f"{unit}:submit_time"),
        read(table.rename(columns={"runtime": f"runtime_{unit}"})),
    ):
        assert demand.jobs is not None
        np.testing.assert_allclose(demand.jobs.runtime, seconds * table["runtime"])


@pytest.mark.parametrize("form", ["Unix times", "dates", "one long job"])
def test_no_unit_is_guessed_for_small_runtimes(form: str) -> None:
    table = jobs(grain="D" if form == "dates" else "min")
    table["runtime"] = np.random.default_rng(1).integers(1, 90, 600)
    if form == "Unix times":
        table["submit_time"] = (table["submit_time"] - pd.Timestamp(0)) // pd.Timedelta(seconds=1)
    if form == "one long job":
        table.loc[7, "runtime"] = 30_000
    with pytest.raises(TraceError, match="'runtime' has no time unit"):
        read(table)
    demand = read(table, time="hours:submit_time")
    assert demand.jobs is not None
    np.testing.assert_allclose(demand.jobs.runtime, 3600 * table["runtime"])


def test_a_log_of_mostly_short_jobs_is_in_seconds() -> None:
    table = jobs().assign(runtime=np.random.default_rng(1).lognormal(6.0, 2.5, 600).round() + 1)
    demand = read(table)
    assert demand.jobs is not None
    np.testing.assert_allclose(demand.jobs.runtime, table["runtime"])


@pytest.mark.parametrize(
    ("column", "cell"), [("date", ""), ("date", "soon"), ("date", "1970-01-01"), ("team", "")]
)
def test_two_rows_may_not_take_most_of_the_demand_with_them(column: str, cell: str) -> None:
    table = daily()
    table.loc[[50, 90], [column, "gpu_hours"]] = cell, 50_000
    with pytest.raises(TraceError, match=r"2 of 300 rows .* about 8\d\.\d% of the demand"):
        read(table)


def test_a_job_without_a_time_counts_by_its_work() -> None:
    table = jobs().assign(runtime_hours=np.arange(600) % 7 + 1)
    table.loc[9, "submit_time"] = None
    read(table)
    table.loc[9, "runtime_hours"] = 900
    with pytest.raises(TraceError, match="1 of 600 rows has no time"):
        read(table)


@pytest.mark.parametrize(
    ("label", "how"), [("", "sum"), ("Total", "sum"), ("Average", "mean"), ("Max", "max")]
)
def test_a_closing_row_of_statistics_is_no_loss(label: str, how: str) -> None:
    table = daily()[:90:3]
    closing = pd.DataFrame({"date": [label], "gpu_hours": table["gpu_hours"].agg(how)})
    assert read(pd.concat([table, closing])).amounts.sum() == table["gpu_hours"].sum()


def test_plain_times_are_seconds_only_if_no_other_unit_fits() -> None:
    minutes = (jobs()["submit_time"] - START) // pd.Timedelta(minutes=1)
    table = jobs().assign(submit_time=minutes, runtime_hours=2)
    with pytest.raises(TraceError, match="'submit_time' has no time unit"):
        read(table)
    named = read(table, time="minutes:submit_time")
    np.testing.assert_allclose(read(table.assign(submit_time=60 * minutes)).amounts, named.amounts)


@pytest.mark.parametrize("seed", range(12))
def test_unusable_rows_cost_little_or_are_refused_with_a_sufficient_limit(seed: int) -> None:
    rng = np.random.default_rng(seed)
    table = daily(seed)
    faults = [("date", "soon"), ("team", ""), ("gpu_hours", "error"), ("gpu_hours", -5)]
    rows = rng.choice(np.arange(9, 290), rng.choice([1, 2, 20, 40]), replace=False)
    kept = table["gpu_hours"].drop(rows).sum()
    for row in rows:
        column, cell = faults[rng.integers(len(faults))]
        table.loc[row, column] = cell
    limit = None
    if len(rows) > 2:
        with pytest.raises(TraceError, match="such as line") as refusal:
            read(table)
        limit = float(re.findall(r"--max_dropped (\d+)", str(refusal.value))[0])
    assert read(table, max_dropped=limit).amounts.sum() == kept


@pytest.mark.parametrize("cell", [None, -1])
def test_jobs_without_a_usable_runtime_count_as_unusable(cell: int | None) -> None:
    with pytest.raises(TraceError, match="60 of 600 rows have no usable duration in runtime_hours"):
        read(jobs().assign(runtime_hours=[cell, *range(1, 10)] * 60))


def test_lines_with_too_many_cells_count_as_unusable() -> None:
    lines = daily().to_csv(index=False).splitlines()
    lines[5::10] = [line.replace(",", ",Sales, ", 1) for line in lines[5::10]]
    Path("t.csv").write_text("\n".join(lines))
    with pytest.raises(TraceError, match=r"30 lines do not have 3 cells.*--max_dropped 10"):
        read_demand("t.csv")


def test_subtotals_and_footnotes_are_no_loss() -> None:
    table = daily()
    weeks = [table[start : start + 21] for start in range(0, 300, 21)]
    totals = [pd.DataFrame({"date": ["Week total"], "gpu_hours": week["gpu_hours"].sum()}) for week in weeks]
    notes = pd.DataFrame({"date": [f"Note {letter}" for letter in "abcdefgh"]})
    mixed = pd.concat([*(part for pair in zip(weeks, totals, strict=True) for part in pair), notes])
    assert read(mixed).amounts.sum() == table["gpu_hours"].sum()


def test_free_units_are_no_demand() -> None:
    table = daily().rename(columns={"gpu_hours": "free_gpus"})
    with pytest.raises(TraceError, match=r"'free_gpus' seems to count free units.*--amount free_gpus"):
        read(table)
    assert read(table, amount="free_gpus").amounts.sum() == table["free_gpus"].sum()


def test_memory_per_node_needs_the_nodes_only_if_it_is_used() -> None:
    table = jobs().rename(columns={"submit_time": "Submit", "gpus": "NCPUS"})
    table = table.assign(Elapsed="02:00:00", ReqMem=["4Gn", "8Gn", "2Gn"] * 200)
    with pytest.raises(TraceError, match=r"'ReqMem' is given per node.*NNodes"):
        read(table)
    assert read(table, amount="NCPUS").resources == ["NCPUS"]


def test_one_refusal_lists_all_doubts_and_one_more_command_settles_them() -> None:
    table = jobs()[:150].assign(runtime=3)
    table["submit_time"] = (table["submit_time"] + pd.Timedelta(days=-2)).dt.strftime("%d/%m/%Y %H:%M")
    table.loc[::10, "team"] = ""
    with pytest.raises(TraceError, match=r"(?s)has no time unit.*no 'team'.*--max_dropped"):
        read(table)
    demand = read(table, time="dmy:hours:submit_time", max_dropped=15)
    assert demand.jobs is not None
    assert demand.jobs.runtime.tolist() == [3 * 3600.0] * 135


@pytest.mark.parametrize(
    ("time", "is_autumn"),
    [("2024-10-27 02:00", True), ("2024-10-31 23:00", True), ("2024-10-23 14:00", False)],
)
def test_only_the_hour_that_repeats_in_autumn_may_have_two_prices(time: str, is_autumn: bool) -> None:
    times = pd.date_range("2024-10-20", periods=300, freq="h").append(pd.DatetimeIndex([time]))
    pd.DataFrame({"time": times, "price": range(301)}).to_csv("p.csv", index=False)
    if is_autumn:
        row = times.tolist().index(pd.Timestamp(time))
        assert read_prices(PriceOptions("p.csv"), ["gpus"]).series[0].values[row] == (row + 300) / 2
    else:
        with pytest.raises(TraceError, match="conflicting prices"):
            read_prices(PriceOptions("p.csv"), ["gpus"])


def test_jobs_in_local_time_are_not_matched_to_prices_in_utc(capsys: pytest.CaptureFixture[str]) -> None:
    jobs().assign(runtime_hours=2).to_csv("t.csv", index=False)
    times = pd.date_range("2025-03-01", "2025-04-20", freq="h")
    pd.DataFrame({"Datetime (UTC)": times, "price": times.hour}).to_csv("p.csv", index=False)
    command = ["init", "t.csv", "--price", "p.csv", "--patience", "12h"]
    assert main(command) == 2
    assert "--timezone UTC" in capsys.readouterr().err
    assert main([*command, "--timezone", "UTC"]) == 0


def timed_jobs() -> pd.DataFrame:
    return jobs().assign(runtime_hours=np.arange(600) % 7 + 1)


def work(table: pd.DataFrame, **options: Any) -> float:
    """Return the GPU-hours of a job log."""
    log = read(table, **options).jobs
    assert log is not None
    return float(log.size @ log.runtime / 3600)


def test_round_runtimes_of_hours_may_be_minutes() -> None:
    with pytest.raises(TraceError, match="'runtime' has no time unit"):
        read(jobs().assign(runtime=[900, 900, 1800] * 200))


def test_runtimes_of_days_may_be_minutes() -> None:
    table = jobs().assign(runtime=np.random.default_rng(1).lognormal(8.0, 1.0, 600).round())
    with pytest.raises(TraceError, match="'runtime' has no time unit"):
        read(table)
    assert work(table, time="minutes:submit_time") == pytest.approx(table["gpus"] @ table["runtime"] / 60)


@pytest.mark.parametrize("heading", ["GPU-Anzahl", "Anzahl Kerne", "GPU quantity", "cpu_units"])
def test_counted_gpus_are_held(heading: str) -> None:
    table = timed_jobs().rename(columns={"gpus": heading})
    assert work(table) == table[heading] @ table["runtime_hours"]
    with pytest.raises(TraceError, match="runtime or end"):
        read(table.drop(columns="runtime_hours"))


@pytest.mark.parametrize("missing", [slice(5, None, 3), slice(5, 20, 5)], ids=["many", "three"])
def test_jobs_whose_end_is_missing_do_not_run_for_weeks(missing: slice) -> None:
    table = timed_jobs()
    table["end_time"] = table["submit_time"] + pd.to_timedelta(hours := table.pop("runtime_hours"), unit="h")
    table.loc[missing, "end_time"] = None
    with pytest.raises(TraceError, match="no usable end in 'end_time'"):
        read(table)
    assert work(table, max_dropped=100) == table["gpus"] @ hours.where(table["end_time"].notna(), 0)


def test_spare_rows_are_no_loss_but_blanks_in_a_busy_column_are() -> None:
    table = daily()
    table.loc[240:, "gpu_hours"] = None
    assert read(table).amounts.sum() == table["gpu_hours"].sum()
    wide = daily().pivot_table("gpu_hours", "date", "team").reset_index()
    wide.loc[1::3, "ml"] = None
    with pytest.raises(TraceError, match="33 of 100 rows have no amount"):
        read(wide)


@pytest.mark.parametrize("pattern", ["weekends", "one team's weekends", "counts from 1"])
def test_blanks_that_mean_zero_are_no_loss(pattern: str) -> None:
    table = daily()
    blank = pd.to_datetime(table["date"]).dt.day_of_week > 4
    if pattern == "one team's weekends":
        blank &= table["team"] == "ml"
    elif pattern == "counts from 1":
        blank = pd.Series(np.arange(300) % 5 == 2)
        table["gpu_hours"] = table["gpu_hours"] % 9 + 1
    table.loc[blank, "gpu_hours"] = None
    assert read(table).amounts.sum() == table["gpu_hours"].sum()


def test_scattered_blanks_are_missing_amounts() -> None:
    table = daily()
    table.loc[2::5, "gpu_hours"] = None
    with pytest.raises(TraceError, match="60 of 300 rows have no amount"):
        read(table)


def test_a_few_overdue_jobs_may_still_run() -> None:
    table = timed_jobs()
    table["end_time"] = table["submit_time"] + pd.to_timedelta(hours := table.pop("runtime_hours"), unit="h")
    table.loc[[450, 480, 510], "end_time"] = None
    so_far = (table["submit_time"].max() - table["submit_time"]) / pd.Timedelta("1h")
    with pytest.raises(TraceError, match="if they still run, pass --amount held:"):
        read(table)
    expected = table["gpus"] @ hours.where(table["end_time"].notna(), so_far)
    assert work(table, amount="held:gpus") == pytest.approx(expected, rel=0.01)


def test_an_unusable_end_is_explained() -> None:
    table = jobs().assign(end=START)
    with pytest.raises(TraceError, match="must follow START in nearly all rows"):
        read(table, time="submit_time,end", amount="held:gpus")


def test_daily_gpu_hours_need_no_runtime_beside_an_id() -> None:
    table = daily().assign(job_id=range(300))
    assert read(table).amounts.sum() == table["gpu_hours"].sum()


def test_an_amount_of_nines_counts() -> None:
    table = daily()
    table.loc[50, "gpu_hours"] = 9999
    assert read(table).amounts.sum() == table["gpu_hours"].sum()


@pytest.mark.parametrize("heading", ["job_id", "job", "id"])
def test_rows_with_the_same_id_and_start_all_count(heading: str) -> None:
    table = timed_jobs().rename(columns={"job_id": heading})
    expected = table["gpus"] @ table["runtime_hours"]
    assert work(table.loc[table.index.repeat(table["gpus"])].assign(gpus=1), agent="team") == expected
    assert work(pd.concat([table.assign(node=node) for node in "ab"]), agent="team") == 2 * expected


def test_tasks_and_later_runs_of_a_job_all_count() -> None:
    table = timed_jobs()
    expected = table["gpus"] @ table["runtime_hours"]
    assert work(table.assign(job_id=table["job_id"] // 2)) == pytest.approx(expected)
    assert work(pd.concat([table.assign(task_id=task) for task in (1, 2)]), agent="team") == 2 * expected


@pytest.mark.parametrize(
    ("heading", "others"),
    [
        ("gpu_hours", {"currency": ["EUR", "USD"]}),
        ("cost_usd", {"currency": ["EUR", "USD"]}),
        ("usage", {"business_unit": ["B", "S", "M"]}),
        ("kwh", {"unit": ["A", "B", "H"]}),
        ("usage", {"unit": ["B", "H"]}),
        ("usage", {"mem_unit": ["GB", "MB"]}),
        ("usage", {"mem": [1, 2, 3], "unit": ["GB", "MB"]}),
        ("usage", {"unit": ["kWh", "kwh"]}),
        ("usage", {"unit": ["h", "hours", "Hour"]}),
    ],
)
def test_other_columns_units_and_other_spellings_are_no_doubt(heading: str, others: dict[str, Any]) -> None:
    table = daily().rename(columns={"gpu_hours": heading})
    table = table.assign(**{name: np.resize(cells, 300) for name, cells in others.items()})
    assert read(table, amount=heading, agent="team", resource="none").amounts.sum() == table[heading].sum()


@pytest.mark.parametrize(
    ("heading", "column", "cells"),
    [
        ("energy", "unit", ["kWh", "kWh", "MWh"]),
        ("energy", "unit", ["kWh", "MWh"]),
        ("memory", "memory_unit", ["GB", "GB", "MB"]),
        ("cost", "currency", ["EUR", "USD"]),
        ("energy", "energy", ["50 kW", "70 kWh"]),
    ],
)
def test_one_resource_has_one_unit(heading: str, column: str, cells: list[str]) -> None:
    table = daily().rename(columns={"gpu_hours": heading}).assign(**{column: np.resize(cells, 300)})
    with pytest.raises(TraceError, match=f"'{column}' mixes the units"):
        read(table)


def test_two_resources_may_have_two_units() -> None:
    table = daily().rename(columns={"gpu_hours": "usage"})
    assert read(pd.concat([table.assign(unit=unit) for unit in ("kWh", "m3")])).resources == ["kWh", "m3"]


def hourly_prices() -> pd.DataFrame:
    return pd.DataFrame({"time": pd.date_range(START, periods=100, freq="h"), "price": 20.5 + np.arange(100)})


def prices_of(table: pd.DataFrame, **options: Any) -> list[float]:
    table.to_csv("p.csv", index=False)
    return list(read_prices(PriceOptions("p.csv", **options), ["gpus"]).series[0].values)


@pytest.mark.parametrize("cells", [[999], [999.99], [9999], [-998], [-999, 800]], ids=str)
def test_caps_and_floors_are_prices(cells: list[float]) -> None:
    table = hourly_prices().assign(unit=["EUR/MWh", "€/MWh", "eur / MWH", "EUR/MWh"] * 25)
    table.loc[1 : len(cells), "price"] = cells
    assert prices_of(table) == table["price"].tolist()


@pytest.mark.parametrize("cell", [-9999, -999.9])
def test_a_placeholder_is_refused_except_in_a_live_feed(cell: float) -> None:
    table = hourly_prices()
    table.loc[[7, 9], "price"] = cell, 1e3 / 3
    with pytest.raises(TraceError, match=f"seems to be a placeholder.* write {cell - 0.01:.2f}"):
        prices_of(table)
    table.loc[9, "price"] = 1e9
    assert prices_of(table, is_live=True) == table["price"].tolist()


def test_all_doubts_about_prices_come_at_once() -> None:
    table = hourly_prices().rename(columns={"time": "Time (UTC)", "price": "spot price"})
    table = table.assign(**{"net price": 3, "unit": ["EUR/MWh", "ct/kWh"] * 50})
    pd.concat([table.assign(node="a"), table.assign(node="b", **{"spot price": 1})]).to_csv(
        "p.csv", index=False
    )
    with pytest.raises(TraceError, match="--price_column") as refusal:
        read_prices(PriceOptions("p.csv", needs_region=True), ["gpus"])
    for remedy in ("--price_node a", "--timezone", "mixes the units EUR/MWh, ct/kWh"):
        assert remedy in str(refusal.value)


def test_many_unusable_rows_and_too_few_steps_hide_no_other_doubt() -> None:
    table = daily()[:45].rename(columns={"gpu_hours": "energy"}).assign(unit=["kWh", "kWh", "MWh"] * 15)
    table.loc[::4, "team"] = ""
    with pytest.raises(
        TraceError, match=r"(?s)mixes the units.*too many unusable rows.*at least 20 time steps"
    ):
        read(table)


def doubts_of(table: pd.DataFrame) -> list[str]:
    with pytest.raises(TraceError, match=r"t\.csv") as refusal:
        read(table)
    return str(refusal.value).splitlines()


def test_mixed_date_formats_hide_no_other_doubt() -> None:
    table = jobs().assign(runtime=MINUTES)
    times = table["submit_time"].dt
    mixed = times.strftime("%d/%m/%Y %H:%M").where(table.index % 3 > 0, times.strftime("%m/%d/%Y %H:%M"))
    dates, unit = doubts_of(table.assign(submit_time=mixed))
    assert "mixes date formats" in dates
    assert "'runtime' has no time unit" in unit
    assert work(table, time="minutes:submit_time") == pytest.approx(table["gpus"] @ table["runtime"] / 60)


def test_unreadable_times_hide_no_doubt_about_the_amounts() -> None:
    table = daily().assign(date=[f"sprint {row // 30} day {row // 3 % 10}x" for row in range(300)])
    table.loc[5::10, "gpu_hours"] = "broken"
    doubts = doubts_of(table)
    assert len(doubts) == 2
    assert "30 of 300 rows have no number in 'gpu_hours'" in doubts[0]
    assert "'date' must contain times" in doubts[1]


def test_prices_without_times_show_their_other_doubts() -> None:
    table = pd.DataFrame({"when": "soon", "spot price": range(30), "net price": range(5, 35)})
    with pytest.raises(TraceError, match=r"(?s)--price_column.*no time column"):
        prices_of(table)


@pytest.mark.parametrize("command", ["init", "plan"])
def test_the_doubts_of_the_demand_and_of_each_price_file_come_at_once(
    command: str, capsys: pytest.CaptureFixture[str]
) -> None:
    jobs().assign(runtime=MINUTES).to_csv("t.csv", index=False)
    hourly_prices().assign(unit=["EUR/MWh", "ct/kWh"] * 50).to_csv("p.csv", index=False)
    hourly_prices().replace({"price": {27.5: -9999}}).to_csv("q.csv", index=False)
    assert main([command, "t.csv", "--price", "p.csv", "--price", "q.csv", "--patience", "12h"]) == 2
    refusal = capsys.readouterr().err
    for doubt in ("'runtime' has no time unit", "p.csv: 'unit' mixes the units", "q.csv: -9999.00"):
        assert refusal.count(doubt) == 1


@pytest.mark.parametrize("omitted", [[], ["job_id"]], ids=str)
@pytest.mark.parametrize(("overlap", "is_sorted"), [(3, False), (300, False), (20, True), (300, True)])
def test_overlapping_job_logs_are_refused(overlap: int, omitted: list[str], is_sorted: bool) -> None:
    table = timed_jobs().drop(columns=omitted)
    joined = pd.concat([table[: 300 + overlap], table[300:]])
    joined = joined.sort_index() if is_sorted else joined
    (doubt,) = doubts_of(joined)
    assert f"line {303 if is_sorted else 302 + overlap} repeats line 302" in doubt
    assert f"({overlap} in all)" in doubt
    assert work(joined.drop_duplicates()) == pytest.approx(table["gpus"] @ table["runtime_hours"])
    numbered = joined.assign(row=range(len(joined)))
    assert work(numbered) == pytest.approx(joined["gpus"] @ joined["runtime_hours"])


@pytest.mark.parametrize("make", [timed_jobs, daily])
def test_rows_in_three_exports_are_refused(make) -> None:
    assert "joined exports overlap" in doubts_of(pd.concat([make()] * 3))[0]


def test_row_numbers_that_start_anew_do_not_hide_an_overlap() -> None:
    table = timed_jobs()
    exports = [part.reset_index(drop=True).reset_index() for part in (table[:350], table[300:])]
    assert "joined exports overlap" in doubts_of(pd.concat(exports))[0]


def test_sorted_jobs_that_repeat_around_one_time_are_refused_but_pairs_of_tasks_count() -> None:
    table = timed_jobs()
    assert "joined exports overlap" in doubts_of(pd.concat([table, table[270:300:3]]).sort_index())[0]
    tasks = pd.concat([table, table[::50]]).sort_index()
    assert work(tasks) == pytest.approx(tasks["gpus"] @ tasks["runtime_hours"])


def test_a_job_that_a_later_export_lists_again_is_refused() -> None:
    table = timed_jobs()
    assert "line 302 repeats line 282" in doubts_of(table.loc[[*range(300), 280, 295, *range(300, 600)]])[0]


@pytest.mark.parametrize("teams", [["ads"], ["ads", "web", "ml"]], ids=str)
def test_a_day_in_two_exports_is_refused(teams: list[str]) -> None:
    table = daily().query("team in @teams")
    joined = pd.concat([table[table["date"] <= "2025-04-01"], table[table["date"] >= "2025-04-01"]])
    assert "joined exports overlap" in doubts_of(joined)[0]


@pytest.mark.parametrize("omitted", [[], ["job_id"]], ids=str)
@pytest.mark.parametrize("copies", [[1] * 99 + [2], [1, 2], [1, 2, 2, 2, 1, 2], [1, 1, 2, 50], [2]], ids=len)
def test_identical_jobs_and_tasks_all_count(copies: list[int], omitted: list[str]) -> None:
    table = timed_jobs().drop(columns=omitted)
    table = table.loc[table.index.repeat(np.resize(copies, 600))]
    assert work(table, agent="team") == pytest.approx(table["gpus"] @ table["runtime_hours"])


def test_a_log_of_only_days_and_teams_counts_every_row() -> None:
    table = daily().drop(columns="gpu_hours")
    table = table.loc[table.index.repeat(np.resize([1, 1, 1, 1, 2], 300))]
    assert read(table).amounts.sum() == 360


@pytest.mark.parametrize("cover", [{}, {"Cover": [["Report"]]}], ids=len)
def test_a_table_on_two_sheets_is_refused(cover: dict[str, Any]) -> None:
    rows = [[45_720.0 + day, 3 + day % 7] for day in range(60)]

    def write(first: str, second: str) -> None:
        sheets = {"March": [["time", first], *rows[:30]], "April": [["time", second], *rows[30:]]}
        Path("t.xlsx").write_bytes(a_workbook(cover | sheets))

    write("gpus", "GPUs")
    with pytest.raises(TraceError, match=r"sheets March, April have the same columns.*--sheet"):
        read_demand("t.xlsx")
    assert read_demand("t.xlsx", Columns(sheet="April")).amounts.sum() == sum(row[1] for row in rows[30:])
    write("price", "price")
    with pytest.raises(TraceError, match="sheets March, April have the same columns"):
        read_prices(PriceOptions("t.xlsx"), ["gpus"])
    write("price", "load")
    assert len(read_prices(PriceOptions("t.xlsx"), ["gpus"]).series[0].values) == 30
