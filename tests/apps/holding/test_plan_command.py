"""``plan --price``: the saving from holding the jobs of a log."""

import json
import shlex
import subprocess
import sys
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

from camac_dra.apps.holding import estimate
from camac_dra.apps.holding.cli import plan_prices
from camac_dra.apps.holding.policy import WAIT_COSTS
from camac_dra.apps.holding.prices import HISTORY
from camac_dra.apps.planning.report import CapacityPlan
from camac_dra.cli import deploy
from camac_dra.run import main

HOUR = 3600
DAYS = pd.date_range("2025-03-27 09:00", periods=7)  # Europe's clocks go forward on 30 March
PRICED = ("--price", "prices.csv", "--patience", "12h")
TARIFF = "time,price\n00:00,100\n12:00,20\n14:00,100\n"


@pytest.fixture(autouse=True)
def files(tmp_path, monkeypatch):
    """Write a daily job of two hours at 09:00, and a tariff that is 80 % cheaper from 12:00 to 14:00."""
    monkeypatch.chdir(tmp_path)
    write_jobs()
    Path("prices.csv").write_text(TARIFF)


def write_jobs(**columns) -> None:
    usual = {"submit": DAYS, "team": ["maps", "search"] * 3 + ["maps"], "gpus": 8}
    table = pd.DataFrame(usual | {"run_time": 2 * HOUR, "time_limit": 2 * HOUR} | columns)
    table.dropna(axis=1, how="all").to_csv("jobs.csv", index=False)


def write_prices(first: str, last: str, name: str = "prices.csv") -> None:
    """Write hourly prices that spell their month, day and hour, and a forecast that is 0.5 higher."""
    times = pd.date_range(first, last, freq="h")
    price = times.strftime("%m%d%H").astype(int)
    pd.DataFrame({"time": times, "price": price, "forecast": price + 0.5}).to_csv(name, index=False)


def plan(*options: str) -> dict:
    assert main(["plan", "jobs.csv", *PRICED, "--json", "plan.json", "--output", ".", *options]) == 0
    resources = json.loads(Path("plan.json").read_text())["resources"]
    return {name: results["holding"] for name, results in resources.items()}


def printed(capsys) -> str:
    return " ".join(capsys.readouterr().out.split())


def record_calls(monkeypatch, module, name: str) -> list[tuple]:
    calls = []
    function = getattr(module, name)
    monkeypatch.setattr(module, name, lambda *arguments: calls.append(arguments) or function(*arguments))
    return calls


def test_saving_and_wait_match_the_hand_computed_ones_in_every_output(capsys):
    holding = plan("--wait_cost", "0.125")["gpus"]
    assert holding["saving"] == pytest.approx(0.8)
    assert holding["added_wait_seconds"] == pytest.approx(3 * HOUR)
    assert holding["on_time_before"] == holding["on_time_after"] == 1.0
    assert (holding["capacity"], holding["capacity_is"]) == (8, "enough")
    assert {row["wait_cost"] for row in holding["by_wait_cost"]} == {0.125, *WAIT_COSTS}
    assert [row["saving"] for row in holding["by_runtime"]] == pytest.approx([0, 0.8, 0, 0, 0])
    for text in (printed(capsys), Path("report.html").read_text()):
        for phrase in ("80.0 %", "3.0 h", "recommended capacity", "idle units", "counts as known"):
            assert phrase in text
        assert "--plant slurm: --price prices.csv --wait_cost 0.125 --unit gpu --shadow" in text
        assert "little to gain" not in text
    assert Path("pictures/holding_0.svg").exists()


@pytest.mark.slow
def test_costly_waiting_saves_nothing(capsys):
    assert plan("--wait_cost", "100")["gpus"]["saving"] == 0.0
    assert "save nothing" in printed(capsys)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("submit", "options", "hours"),
    [
        (DAYS, "--timezone Europe/Berlin", 3),
        (DAYS, "--timezone Europe/Berlin --price_timezone UTC", (3 * 4 + 4 * 5) / 7),
        (DAYS.tz_localize("Etc/GMT-1"), "--timezone Europe/Berlin", (3 * 3 + 4 * 2) / 7),
        (DAYS.tz_localize("Etc/GMT-2"), "--price_timezone UTC", 5),
        ([int(day.timestamp()) for day in DAYS], "--timezone Etc/GMT-2", 1),
    ],
)
def test_jobs_wait_for_noon_in_the_zone_of_the_prices(submit, options, hours):
    write_jobs(submit=submit)
    assert plan(*options.split())["gpus"]["added_wait_seconds"] == pytest.approx(hours * HOUR)


@pytest.mark.slow
@pytest.mark.parametrize("year", [2025, 2023])
def test_prices_before_and_after_the_log_are_used_and_published_in_local_time(monkeypatch, year):
    write_prices(f"{year}-03-25", f"{year}-03-29 23:00")
    write_prices(f"{year}-03-30", f"{year}-04-05", "later.csv")
    calls = record_calls(monkeypatch, plan_prices, "estimate_savings")
    plan("--price", "later.csv", "--price_forecast", "forecast", "--timezone", "Asia/Tokyo")
    prices = calls[0][1]["gpus"]
    assert prices.start + HISTORY * HOUR == DAYS[0].tz_localize("Asia/Tokyo").timestamp()
    assert prices.values[HISTORY] == 3_27_09
    assert (np.nanmin(prices.values), np.nanmax(prices.values)) == (3_25_00, 4_05_00)
    at_12_and_13 = prices.publication.after(HISTORY + np.array([3, 4]), 48)
    assert np.nanmax(at_12_and_13, axis=(1, 2)).tolist() == [3_27_23.5, 3_28_23.5]


@pytest.mark.slow
def test_next_step_repeats_the_options_that_deploy_takes(capsys):
    plan("--timezone", "Asia/Tokyo", "--price_column", "2", "--price_published", "13:00", "--wait_cost", "1")
    command = next(line for line in capsys.readouterr().out.splitlines() if line.endswith("--shadow"))
    assert "--price_column 2 --price_timezone Asia/Tokyo" in command
    assert {word for word in shlex.split(command) if word.startswith("--")} <= set(deploy.COMMAND.arguments)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("limits", "known"),
    [(None, [np.inf] * 7), ([None, 7000, *[9000] * 5], [np.inf, 7000, *[9000] * 5])],
)
def test_policy_never_gets_the_runtime_as_a_limit(monkeypatch, limits, known):
    write_jobs(time_limit=limits)
    calls = record_calls(monkeypatch, estimate, "replay")
    plan()
    assert calls[-1][0]["limit"].tolist() == known


@pytest.mark.slow
@pytest.mark.parametrize(("quota", "jobs", "work", "saving"), [(5, 1, 0.25, 0.8), (2, 7, 1.0, None)])
def test_jobs_larger_than_todays_capacity_are_counted(capsys, quota, jobs, work, saving):
    write_jobs(gpus=[8] * 6 + [16])
    Path("quotas.csv").write_text(f"team,gpus\nmaps,{quota}\nsearch,{quota}\n")
    holding = plan("--quotas", "quotas.csv")["gpus"]
    assert (holding["capacity"], holding["capacity_is"]) == (2 * quota, "today")
    assert holding["larger_than_capacity"] == {"jobs": jobs, "work": work}
    assert holding["saving"] == pytest.approx(saving)
    assert f"({jobs}, with {100 * work} % of the work)" in printed(capsys)


@pytest.mark.slow
def test_report_says_when_long_jobs_dominate(capsys):
    write_jobs(run_time=[48 * HOUR] + [2 * HOUR] * 6, time_limit=None)
    assert plan()["gpus"]["by_runtime"][-1]["work"] == pytest.approx(0.8)
    assert "little to gain" in printed(capsys)


@pytest.mark.slow
def test_each_resource_has_its_own_price_or_none():
    write_jobs(cpus=64, licenses=2)
    Path("prices.csv").write_text("time,gpus,cpus\n00:00,100,10\n12:00,20,10\n14:00,100,5\n16:00,100,10\n")
    holding = plan("--amount", "gpus,cpus,licenses", "--wait_cost", "0.1")
    assert [holding[name]["saving"] for name in ("gpus", "cpus")] == pytest.approx([0.8, 0.5])
    assert holding["licenses"] is None


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("gpu_teams --price prices.csv", "needs a job log"),
        ("jobs.csv --price prices.csv", "needs --patience"),
        ("undated.csv --time seconds:submit --price prices.csv --patience 2", "needs the date"),
        ("jobs.csv --price january.csv --patience 12h", "january.csv"),
        ("jobs.csv --price prices.csv --patience 12h --wait_cost nan", "--wait_cost"),
        ("jobs.csv --price prices.csv --patience 12h --timezone Berlin", "--timezone"),
        ("jobs.csv --wait_cost 0", "requires --price"),
        ("jobs.csv --timezone UTC", "requires --price"),
    ],
)
def test_bad_input_is_refused_before_any_simulation(monkeypatch, capsys, arguments, message):
    pd.read_csv("jobs.csv").assign(submit=np.arange(7) ** 2 * 5003).to_csv("undated.csv", index=False)
    write_prices("2025-01-01", "2025-01-04", "january.csv")
    monkeypatch.delattr(CapacityPlan, "of_demand")
    assert main(["plan", *arguments.split()]) != 0
    assert message in capsys.readouterr().err
    assert not Path("runs").exists()


@pytest.mark.slow
def test_plan_without_prices_does_not_import_torch():
    script = (
        "import sys; from camac_dra.run import main; "
        "sys.exit(main(['plan', 'jobs.csv']) or 'torch' in sys.modules)"
    )
    subprocess.run([sys.executable, "-c", script], check=True, capture_output=True, timeout=300)


@pytest.mark.slow
def test_job_from_long_before_the_export_needs_no_price(capsys):
    days = pd.date_range("2025-06-01 09:00", periods=60) + pd.to_timedelta(np.arange(60) ** 2, "s")
    runs = [(73 * 24 + 10) * HOUR] + [2 * HOUR] * len(days)
    write_jobs(submit=days.insert(0, pd.Timestamp("2025-03-20")), team="maps", run_time=runs, time_limit=runs)
    times = pd.date_range("2025-06-01", "2025-08-01", freq="h")
    prices = pd.DataFrame({"time": times, "price": np.where(times.hour.isin([12, 13]), 20, 100)})
    prices.to_csv("prices.csv", index=False)
    assert plan("--price_published", "always")["gpus"]["saving"] > 0.5
    assert "(up to 1) are not held" in printed(capsys)


@pytest.mark.slow
def test_price_spike_that_turns_the_saving_into_a_loss_is_pointed_out(capsys):
    times = pd.date_range("2025-03-10", "2025-04-05", freq="h")
    prices = pd.Series(np.where(times.hour.isin([12, 13]), 20, 100), times.rename("time"), name="price")
    prices["2025-04-01 13:00"] = 99_999
    prices.to_csv("prices.csv")
    assert plan()["gpus"]["saving"] < 0.0
    text = printed(capsys)
    assert "extreme price at 2025-04-01T13:00" in text
    assert "do not hold" in text


@pytest.mark.slow
def test_given_capacity_limits_the_saving(capsys):
    write_jobs(submit=DAYS.repeat(2), team=["maps", "search"] * len(DAYS))
    holding = plan("--capacity", "8", "--wait_cost", "0")["gpus"]
    assert (holding["capacity"], holding["capacity_is"]) == (8, "today")
    assert holding["saving"] == pytest.approx(1 - (40 + 200) / (200 + 120))
    write_jobs(cpus=range(1, 8))
    for options in (["--capacity", "nan"], ["--capacity", "8", "--amount", "gpus,cpus"]):
        assert main(["plan", "jobs.csv", *PRICED, *options]) == 2
        assert "--capacity" in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "unit", "jobs"), [((), "gpu", 5), (("--amount", "AllocTRES cpu"), "cpu", 7)]
)
def test_next_step_weighs_jobs_as_the_plan_did(capsys, options, unit, jobs):
    sizes = ["cpu=8,gres/gpu=2,gres/gpu:a100=2"] * 5 + ["cpu=4"] * 2
    log = {"Account": list("abababa"), "Submit": DAYS, "Elapsed": "02:00:00", "AllocTRES": sizes}
    pd.DataFrame(log).to_csv("jobs.csv", sep="|", index=False)
    [holding] = [results for name, results in plan(*options).items() if unit in name]
    assert sum(row["jobs"] for row in holding["by_runtime"]) == jobs
    assert f"--unit {unit} --shadow" in printed(capsys)


@pytest.mark.slow
def test_pools_by_gpu_type_come_with_a_note_that_deploy_has_one(capsys):
    sizes = ["cpu=8,gres/gpu:a100=2"] * 4 + ["cpu=4,gres/gpu:v100=1"] * 3
    log = {"Account": list("abababa"), "Submit": DAYS, "Elapsed": "02:00:00", "AllocTRES": sizes}
    pd.DataFrame(log).to_csv("jobs.csv", sep="|", index=False)
    assert plan().keys() >= {"AllocTRES gres/gpu:a100", "AllocTRES gres/gpu:v100"}
    assert "deploy counts all GPUs as one pool" in printed(capsys)
