"""Units, periods and steps in a plan."""

import re
import shlex
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
import yaml

from camac_dra.apps.planning import make_plan
from camac_dra.apps.planning.demand.reading import read_demand
from camac_dra.run import main
from camac_dra.tables.options import Columns
from camac_dra.utils.errors import ConfigurationError, TraceError


def write(folder: Path, table: pd.DataFrame, name: str = "demand.csv") -> str:
    table.to_csv(folder / name, index=False)
    return str(folder / name)


def alternating_demand(folder: Path, heading: str, every: str, steps: int = 48) -> str:
    """Write a table in which two teams request 240 in alternate steps."""
    times = pd.date_range("2025-03-03", periods=steps, freq=every)
    rows = [
        (time, team, 240 * (n % 2 == turn)) for n, time in enumerate(times) for turn, team in enumerate("ab")
    ]
    return write(folder, pd.DataFrame(rows, columns=["time", "team", heading]))


def sessions(heading: str = "kWh", energy: float = 50.0) -> pd.DataFrame:
    """Return sessions in which two cars charge in the same half hour, every few days."""
    starts = pd.Timestamp("2025-03-03 17:28") + pd.to_timedelta(np.arange(30) * 97, unit="h")
    rows = [
        (name, start, start + pd.Timedelta("30min"), energy)
        for start in starts
        for name in ("north", "south")
    ]
    return pd.DataFrame(rows, columns=["station", "start", "end", heading])


def report_text(plan) -> str:
    return " ".join(plan.text().split())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("heading", "every", "headline", "periods_per_year"),
    [
        ("gpus", "D", "240 gpus are", 8_760),
        ("kW", "15min", "240 kW are", 8_760),
        ("gpu_hours", "D", "240 gpu_hours a day (10 gpus on average) are", 365),
        ("core-seconds", "min", "240 core-seconds a minute (4 cores) are", 525_600),
        ("kWh", "15min", "240 kWh per 15 minutes (960 kW) are", 35_040),
        ("Energy (Wh)", "D", "240 Energy (Wh) a day (0.01 kW on average) are", 365),
        ("tokens", "h", "240 tokens an hour are", 8_760),
        ("tokens per second", "h", "240 tokens per second are", 8_760),
        ("orders", "7D", "240 orders a week are", 365 / 7),
        ("orders", "MS", "240 orders a month are", 12),
    ],
)
def test_unit_label_and_annual_savings_depend_on_the_step_length(
    tmp_path, heading, every, headline, periods_per_year
):
    plan = make_plan(alternating_demand(tmp_path, heading, every), cost=2.0, in_time=100.0)
    assert report_text(plan).startswith(headline)
    assert plan.answers[0].saved == pytest.approx(240 * 2.0 * periods_per_year)


def test_demand_in_an_unknown_unit_is_priced_per_hour_by_default(tmp_path):
    path = alternating_demand(tmp_path, "demand", "D")
    plan = make_plan(path, cost=1.0, in_time=100.0)
    assert plan.answers[0].saved == 240 * 8_760
    assert "If the resource is consumable, like energy, pass --amount sum:COLUMN" in report_text(plan)
    assert (
        make_plan(path, cost=1.0, in_time=100.0, columns={"amount": "sum:demand"}).answers[0].saved
        == 240 * 365
    )


def test_daily_energy_plan_warns_that_peak_power_may_be_higher(tmp_path):
    assert (
        "Peak power can be higher than this per-step average"
        in make_plan(alternating_demand(tmp_path, "kWh", "D")).headline()
    )


@pytest.mark.parametrize(("heading", "energy"), [("kWh", 50.0), ("Energy (Wh)", 50_000.0), ("mwh", 0.05)])
def test_charging_sessions_are_planned_in_kw(tmp_path, heading, energy):
    plan = make_plan(write(tmp_path, sessions(heading, energy)), in_time=100.0)
    assert plan.text().startswith("200 kW are enough")
    result = plan.to_dict()["resources"][heading]
    assert (result["enough"], result["unit"], result["step_seconds"]) == (200.0, "kW", 900.0)


def test_sessions_may_have_a_duration_instead_of_an_end(tmp_path):
    table = sessions().drop(columns="end").assign(duration_minutes=30)
    assert make_plan(write(tmp_path, table), in_time=100.0).text().startswith("200 kW are enough")


def test_sum_prefix_in_the_amount_option_makes_a_charging_plan_use_kwh(tmp_path):
    path = write(tmp_path, sessions())
    assert read_demand(path).amounts.max() == 50.0
    assert "kWh" in make_plan(path, columns={"amount": "sum:kWh"}).headline()


def test_suggested_commands_convert_kw_quotas_to_the_unit_of_the_table(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    quotas = write(tmp_path, pd.DataFrame({"station": ["north", "south"], "kW": [150, 150]}), "quotas.csv")
    plan = make_plan(write(tmp_path, sessions()), quotas=quotas, in_time=100.0)
    assert "100 of 300 kW are never used" in report_text(plan)
    init, deploy = (shlex.split(command)[3:] for command in plan.next_commands())
    assert main(init) == 0
    assert yaml.safe_load(Path("demand.yaml").read_text())["environment"]["resource_limits"] == {"kWh": 75}
    assert "{kWh: 50}" in deploy


def test_quotas_in_kw_are_converted_for_kwh_readings(tmp_path):
    quotas = write(tmp_path, pd.DataFrame({"team": ["a", "b"], "kW": [1000, 1000]}), "quotas.csv")
    assert make_plan(alternating_demand(tmp_path, "kWh", "15min"), quotas=quotas).answers[0].today == 500.0


def test_plan_recommends_a_budget_if_the_demand_is_money(tmp_path):
    path = alternating_demand(tmp_path, "cost", "D")
    quotas = write(tmp_path, pd.DataFrame({"team": ["a", "b"], "cost": [50, 50]}), "quotas.csv")
    assert report_text(make_plan(path, in_time=100.0)).startswith("A budget of 240 cost a day is enough")
    for plan in (make_plan(path), make_plan(path, quotas=quotas)):
        page = plan.write(str(tmp_path / "plan"), None, "again").read_text().partition("<body")[2]
        assert not re.search("queue|wait|urgent|on time|paused", plan.text() + page)
    with pytest.raises(ConfigurationError, match="is already an amount of money"):
        make_plan(path, cost=2.0)


def test_plan_reports_demand_per_step_when_the_step_length_is_unknown(tmp_path):
    table = pd.DataFrame(
        {"timestamp": 3_000 * np.arange(400), "tokens": 10 + 990 * (np.arange(400) % 50 == 0)}
    )
    path = write(tmp_path, table)
    report = make_plan(path).text(reading=False)
    assert "tokens per step are enough" in report
    assert not re.search(r"\b(hour|day|week|min)s?\b", report)
    with pytest.raises(ConfigurationError, match="--cost: needs the length of a step"):
        make_plan(path, cost=1.0)
    assert "tokens per 3 seconds are enough" in make_plan(path, step="3s", patience="1min").text()


def test_plan_skips_deadlines_longer_than_the_period_that_the_table_covers(tmp_path):
    assert list(make_plan(alternating_demand(tmp_path, "gpus", "s")).answers[0].enough_by_deadline) == [
        "if it cannot wait"
    ]


@pytest.mark.parametrize(("heading", "each"), [("gpus", 120.0), ("kWh", 480.0)])
def test_resampling_averages_gpus_but_sums_kwh(tmp_path, heading, each):
    times = pd.date_range("2025-03-03", periods=98, freq="15min")
    table = pd.DataFrame({"time": times, heading: np.resize([60, 100, 140, 180], 98)})
    demand = read_demand(write(tmp_path, table), Columns(step="1h"))
    assert demand.amounts.shape == (24, 1, 1)
    assert (demand.amounts == each).all()
    assert demand.times[1] == "2025-03-03T01:00:00"
    assert any("last 2 of the table's own steps" in note for note in demand.notes)


def test_deadline_or_step_option_shortens_the_default_daily_step_of_an_event_log(tmp_path):
    seconds = np.sort(np.random.default_rng(0).integers(0, 400 * 86_400, 1_000))
    path = write(tmp_path, pd.DataFrame({"time": pd.to_datetime(1.7e9 + seconds, unit="s"), "tokens": 5}))
    for options, step in (({}, 86_400), ({"patience": "4h"}, 3_600), ({"step": "6h"}, 21_600)):
        plan = make_plan(path, **options)
        assert plan.case.step_seconds == step
        assert plan.answers[0].work.amounts.sum() == 5_000


@pytest.mark.parametrize(
    ("every", "step", "message"),
    [
        ("h", "15min", "multiple of the table's own step .1 hour."),
        ("h", "90min", "multiple of the table's own step"),
        ("h", "1d", "too few steps .2.; at least 20"),
        ("h", "soon", "a positive duration"),
        ("h", "0h", "a positive duration"),
        ("h", "2", "a positive duration"),
        ("MS", "1d", "the table has monthly steps"),
    ],
)
def test_invalid_step_is_rejected(tmp_path, every, step, message):
    with pytest.raises(TraceError, match=message):
        make_plan(alternating_demand(tmp_path, "gpus", every), step=step)


def test_step_length_that_gives_too_many_steps_is_rejected(tmp_path):
    with pytest.raises(TraceError, match="steps, but the limit is 2,000,000"):
        make_plan(write(tmp_path, sessions()), step="1s")


def test_quotas_in_kwh_are_rejected_for_charging_sessions(tmp_path):
    quotas = write(tmp_path, pd.DataFrame({"station": ["north", "south"], "kWh": [150, 150]}), "quotas.csv")
    with pytest.raises(TraceError, match="needs a column 'kW'"):
        make_plan(write(tmp_path, sessions()), quotas=quotas)


def test_quotas_in_gpus_are_converted_to_gpu_hours(tmp_path):
    quotas = write(tmp_path, pd.DataFrame({"team": ["a", "b"], "gpus": [10, 10]}), "quotas.csv")
    assert make_plan(alternating_demand(tmp_path, "gpu_hours", "D"), quotas=quotas).answers[
        0
    ].today == pytest.approx(480.0)


@pytest.mark.parametrize("cell", ["50%", "-4"])
def test_quota_column_rejects_percentages_and_negative_values(tmp_path, cell):
    path = alternating_demand(tmp_path, "gpus", "h")
    write(tmp_path, pd.read_csv(path).assign(has=["240"] * 95 + [cell]))
    with pytest.raises(TraceError, match="must contain non-negative amounts"):
        make_plan(path, quotas="has")


def test_recommended_gpu_hours_are_also_shown_in_gpus(tmp_path):
    quotas = write(tmp_path, pd.DataFrame({"team": ["a", "b"], "gpu_hours": [240, 240]}), "quotas.csv")
    plan = make_plan(alternating_demand(tmp_path, "gpu_hours", "D"), quotas=quotas, in_time=100.0)
    assert "240 of 480 gpu_hours a day are never used. 240 (10 gpus on average) are enough" in report_text(
        plan
    )


def test_partial_last_week_is_not_reported_as_growth(tmp_path):
    days = pd.date_range("2025-03-03", periods=40)
    plan = make_plan(
        write(tmp_path, pd.DataFrame({"date": days, "gpus": np.where(days.day_of_week < 5, 20, 2)}))
    )
    assert plan.answers[0].trend == 0.0


@pytest.mark.slow
@pytest.mark.parametrize(
    "heading",
    ["gpu_days", "man_hours", "requests", "credits", "gpu_hours_per_day", "billed_gpu_hours", "kWh/day"],
)
def test_daily_consumption_is_priced_per_day(tmp_path, heading):
    plan = make_plan(
        alternating_demand(tmp_path, heading, "D"), cost=1.0, in_time=100.0, columns={"amount": heading}
    )
    assert plan.answers[0].saved == 240 * 365


@pytest.mark.slow
@pytest.mark.parametrize(
    ("heading", "cell"),
    [("kWhDelivered", 50), ("Energy (kW-h)", 50), ("totalMWh", 0.05), ("Energy", "50 kWh")],
)
def test_alternative_spellings_of_energy_units_are_recognized(tmp_path, heading, cell):
    assert (
        make_plan(write(tmp_path, sessions(heading, cell)), in_time=100.0)
        .text()
        .startswith("200 kW are enough")
    )


def test_charging_sessions_are_planned_in_kw_for_each_of_several_resources(tmp_path):
    path = write(tmp_path, sessions().assign(plug=["AC", "DC", "DC", "AC"] * 15))
    result = make_plan(path, columns={"resource": "plug"}, in_time=100.0).to_dict()["resources"]
    assert {name: resource["enough"] for name, resource in result.items()} == {"AC": 100.0, "DC": 100.0}


def test_quotas_are_scaled_when_steps_are_merged(tmp_path):
    quotas = write(tmp_path, pd.DataFrame({"team": ["a", "b"], "gpu_hours": [240, 240]}), "quotas.csv")
    assert (
        make_plan(alternating_demand(tmp_path, "gpu_hours", "D"), quotas=quotas, step="2d").answers[0].today
        == 960.0
    )


def test_merging_steps_is_rejected_if_the_demand_unit_is_unknown(tmp_path):
    with pytest.raises(TraceError, match="cannot resample 'demand' to a longer step"):
        make_plan(alternating_demand(tmp_path, "demand", "D"), step="2d")


def test_steps_and_deadlines_must_be_at_least_as_long_as_the_meter_reading_interval(tmp_path):
    rng = np.random.default_rng(0)
    times = pd.to_datetime(1.7e9 // 900 * 900 + 900 * np.arange(400) + rng.integers(1, 20, 400), unit="s")
    path = write(
        tmp_path, pd.DataFrame({"time": times, "meter_kwh": rng.uniform(5, 9, 400).cumsum().round(2)})
    )
    with pytest.raises(ConfigurationError, match="must be at least one step"):
        make_plan(path, patience="10min")
    with pytest.raises(TraceError, match=r"multiple of the time between readings \(15 minutes\)"):
        make_plan(path, step="5min")


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("team,gpus,quota\na,300,100\nb,300,100", "both 'gpus' and 'quota' could be the quota"),
        ("team,gpus\nroot,640\na,100\nb,100", "'root' has no demand, but its quota exceeds all other rows"),
    ],
)
def test_quota_files_that_could_overstate_capacity_are_rejected(tmp_path, text, message):
    (tmp_path / "quotas.csv").write_text(text)
    with pytest.raises(TraceError, match=message):
        make_plan(alternating_demand(tmp_path, "gpus", "h"), quotas=str(tmp_path / "quotas.csv"))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("heading", "each"),
    [
        ("kWh per day", 7_200),
        ("weekly kWh", 50_400),
        ("quota/day", 7_200),
        ("kWh/h", 300),
        ("kWh/wk", 50_400),
        ("kWh per 15 minutes", 75),
        ("kWh per quarter", 657_000),
        ("power", 300),
        ("kWh per team", 300),
    ],
)
def test_quota_period_is_read_from_the_column_heading(tmp_path, heading, each):
    quotas = write(tmp_path, pd.DataFrame({"team": ["a", "b"], heading: each}), "quotas.csv")
    assert make_plan(alternating_demand(tmp_path, "kWh", "h"), quotas=quotas).answers[
        0
    ].today == pytest.approx(600.0)


def test_daily_quotas_stay_daily_when_a_deadline_shortens_the_step(tmp_path):
    seconds = np.sort(np.random.default_rng(0).integers(0, 400 * 86_400, 1_000))
    table = pd.DataFrame(
        {"time": pd.to_datetime(1.7e9 + seconds, unit="s"), "team": ["a", "b"] * 500, "tokens": 5}
    )
    quotas = write(tmp_path, pd.DataFrame({"team": ["a", "b"], "tokens": 48}), "quotas.csv")
    with pytest.raises(TraceError, match=r"have no period.*'tokens per week'"):
        make_plan(write(tmp_path, table), quotas=quotas, patience="4h")
    quotas = write(tmp_path, pd.DataFrame({"team": ["a", "b"], "tokens per day": 48}), "quotas.csv")
    plan = make_plan(write(tmp_path, table), quotas=quotas, patience="4h")
    assert (plan.case.step_seconds, plan.answers[0].today) == (3_600, pytest.approx(4.0))


def test_daily_rates_in_a_weekly_table_are_priced_per_day(tmp_path):
    plan = make_plan(alternating_demand(tmp_path, "gpu_hours_per_day", "7D"), cost=1.0, in_time=100.0)
    assert report_text(plan).startswith("240 gpu_hours_per_day (10 gpus on average) are enough")
    assert plan.answers[0].saved == 240 * 365
    assert report_text(make_plan(alternating_demand(tmp_path, "cost_per_day", "7D"))).startswith(
        "A budget of"
    )


def test_merging_steps_preserves_the_total_when_many_rows_are_missing(tmp_path):
    rng = np.random.default_rng(0)
    table = pd.DataFrame(
        {"time": pd.date_range("2025-03-03", periods=720, freq="h"), "gpu_hours": 9 + rng.random(720)}
    )
    table = table[(rng.random(720) < 0.75) | table.index.isin([0, 719])]
    demand = read_demand(write(tmp_path, table), Columns(step="1d"))
    assert demand.amounts.sum() == pytest.approx(table["gpu_hours"].sum())


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("team,kWh per term\na,9\nb,9", "'kWh per term' has an unknown period"),
        ("team,kWh,period\na,9,week\nb,9,week", "periods in a separate column"),
    ],
)
def test_quota_file_with_an_unsupported_way_of_stating_its_period_is_rejected(tmp_path, text, message):
    (tmp_path / "quotas.csv").write_text(text)
    with pytest.raises(TraceError, match=message):
        make_plan(alternating_demand(tmp_path, "kWh", "h"), quotas=str(tmp_path / "quotas.csv"))


def test_plan_warns_if_steps_are_longer_than_many_charging_sessions(tmp_path):
    assert "Steps are longer than many sessions" in make_plan(write(tmp_path, sessions()), step="1d").text()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("demand", "quota", "each"),
    [
        ("kWh_per_day", "kWh per week", 2_100),
        ("requests per day", "requests/wk", 2_100),
        ("gpu_hours_per_day", "gpu_hours per quarter", 27_375),
        ("gpu_hours_per_day", "gpu_hours_per_day", 300),
    ],
)
@pytest.mark.parametrize("every", ["D", "7D"])
def test_quotas_are_converted_to_the_time_unit_of_the_demand_rate(tmp_path, demand, quota, each, every):
    quotas = write(tmp_path, pd.DataFrame({"team": ["a", "b"], quota: each}), "quotas.csv")
    assert make_plan(alternating_demand(tmp_path, demand, every), quotas=quotas).answers[
        0
    ].today == pytest.approx(600.0)


def test_quotas_with_a_period_column_are_rejected_if_demand_is_a_rate(tmp_path):
    (tmp_path / "quotas.csv").write_text("team,kWh,period\na,900,week\nb,900,week")
    with pytest.raises(TraceError, match="periods in a separate column"):
        make_plan(alternating_demand(tmp_path, "kWh_per_day", "7D"), quotas=str(tmp_path / "quotas.csv"))
