"""A user's own charging site: the manual's recipes, time notations, time zones and prices."""

import json
import re
import shlex
from pathlib import Path
from typing import Any

import pandas as pd
import pytest
import yaml

from camac_dra.cli.data import with_data
from camac_dra.config.config_loader import build_config
from camac_dra.environment.oracle import record_episodes, solve_oracle
from camac_dra.environment.scenarios.smart_grid.session_table import read_whole_stays
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.heuristics import make_heuristic
from camac_dra.run import main
from camac_dra.training.evaluation.episodes import evaluate
from camac_dra.utils.errors import ConfigurationError, TraceError
from camac_dra.utils.logger import warn_once
from tests.recipes import Recipe
from tests.tables.test_workbook import a_workbook

HEADER = "station_id,arrival,departure,amount,estimated_departure"
CALIFORNIA = "America/Los_Angeles"
SESSIONS = "environment.dynamics.sessions"
LIMITS = {"environment.resource_limits.power": 80.0, "environment.constraints.agent_limits.power": 30.0}
RECIPE = Recipe("docs/scenarios.md", "Your own site")


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    warn_once.cache_clear()


def site(*rows: str, **sessions: Any) -> dict[str, Any]:
    """Write the sessions, and return a site of one station with 1 kW and slots of an hour."""
    path = Path("sessions.csv").absolute()
    path.write_text("\n".join([HEADER, *rows]))
    dynamics = {"kind": "sessions", "sessions": {"sessions": str(path), "slot_minutes": 60.0, **sessions}}
    return {"num_agents": 1, "num_resources": 1, "resource_limits": {"power": 1.0}, "dynamics": dynamics}


def hourly_prices(zone: str | None) -> str:
    """Write prices that equal the hour of the day, for a month in which California's clocks change."""
    times = pd.date_range("2024-03-01", "2024-04-01", freq="h", tz=zone)
    pd.DataFrame({"time": times, "price": times.hour}).to_csv("prices.csv", index=False)
    return "prices.csv"


def play(problem: dict[str, Any], rule: str = "first_come") -> dict[str, float]:
    config = build_config({"environment": problem})
    return evaluate(make_heuristic(rule, config), config.environment, 1, 0).means()


@pytest.fixture
def garage() -> None:
    """Write four equal days with a demand of 200 kWh each."""
    rows = []
    for day in range(13, 17):
        rows += [f"{name},{day}.03.2024 08:00,{day}.03.2024 10:00,40" for name in ("a1", "a2")]
        rows += [f"b1,{day}.03.2024 12:00,{day}.03.2024 13:00,30"]
        rows += [f"b2,{day}.03.2024 23:00,{day + 1}.03.2024 06:00,90"]
    site(*rows)


@pytest.mark.slow
@pytest.mark.usefixtures("garage")
def test_the_manuals_site_delivers_what_its_limits_allow() -> None:
    config = with_data(build_config(yaml.safe_load(RECIPE.block("yaml"))), "sessions.csv", {}, trains=True)
    result = evaluate(make_heuristic("greedy", config), config.environment.held_out(), 1, 0).means()
    # Panel a gives 20 kW for two hours, b1 gets 22 kW for one, and b2 is filled overnight.
    assert result["served_share"] == pytest.approx((40 + 22 + 90) / 200)


@pytest.mark.slow
@pytest.mark.usefixtures("garage")
def test_the_manuals_command_trains_and_evaluates() -> None:
    brief = ["--training.num_episodes", "2", "--training.total_envs", "2", "--training.name", "own"]
    brief += [f"--{SESSIONS}.slot_minutes", "60"]
    assert main([*shlex.split(RECIPE.block("bash"))[3:], *brief]) == 0
    assert json.loads(Path("runs/own/comparison.json").read_text())["held_out"]
    again = ["--checkpoint", "runs/own", "--data", "sessions.csv", "--heuristics", "greedy"]
    assert main(["evaluate", *again, "--json", "all.json"]) == 0
    assert json.loads(Path("all.json").read_text())["num_trained_on"] == 12


@pytest.mark.slow
@pytest.mark.usefixtures("garage")
@pytest.mark.parametrize("trains", [True, False])
def test_data_replace_the_shipped_site(trains: bool) -> None:
    overrides = LIMITS | {"environment.resource_limits.power": 20.0}
    config = with_data(build_config("smart_grid", overrides), "sessions.csv", overrides, trains=trains)
    problem = config.environment.held_out()
    assert problem.agent_names == ["a1", "a2", "b1", "b2"]
    days = VectorEnvironment(problem).dynamics.table.midnights.day.tolist()
    assert days == ([16] if trains else [13, 14, 15, 16])
    assert config.training.evaluation_episodes == len(days)
    assert config.value_at(f"{SESSIONS}.end") == ("2024-03-15" if trains else None)
    result = evaluate(make_heuristic("own_plan", config), problem, 1, 0).means()
    assert (result["served_share"], result["cost"]) == pytest.approx(((40 + 20 + 90) / 200, 0.0))


@pytest.mark.slow
@pytest.mark.parametrize("size", [None, "full", "tariff"])
def test_no_size_passes_caltechs_transformer_on(size: str | None) -> None:
    site(*(f"s{n},2024-03-04 08:00,2024-03-04 16:00,80" for n in range(40)))
    with pytest.raises(ConfigurationError, match=r"resource_limits.power 40[01] .*agent_limits.power 1[01]$"):
        with_data(build_config("smart_grid", {}, size), "sessions.csv", {}, trains=True)


@pytest.mark.usefixtures("garage")
def test_a_new_stored_run_is_not_told_that_its_limits_are_estimated(caplog: pytest.LogCaptureFixture) -> None:
    warn_once.cache_clear()
    assert main(["--scenario", "smart_grid", "--data", "sessions.csv", "--storage", "kept"]) == 2
    assert "estimated" not in caplog.text


@pytest.mark.slow
@pytest.mark.usefixtures("garage")
def test_a_stored_run_with_estimated_limits_is_found_without_them() -> None:
    command = f"--scenario smart_grid --data sessions.csv --storage kept --{SESSIONS}.slot_minutes 60".split()
    command += ["--training.num_episodes", "2", "--training.total_envs", "2"]
    assert main(command) == 2
    estimates = [
        "--environment.resource_limits.power",
        "40",
        "--environment.constraints.agent_limits.power",
        "30",
    ]
    assert main([*command, *estimates]) == 0
    assert main(command) == 0
    assert len(list(Path("kept").iterdir())) == 1


@pytest.mark.slow
def test_plans_wait_for_a_cheap_tariff_if_this_sites_drivers_are_punctual() -> None:
    days = pd.date_range("2024-03-01", periods=40).strftime("%Y-%m-%d")
    site(*(f"a,{day} 08:00,{day} 17:00,5,{day} 17:00" for day in days))
    overrides = LIMITS | {f"{SESSIONS}.tariff": {0: 0.3, 12: 0.05, 14: 0.3}}
    config = with_data(build_config("smart_grid", overrides), "sessions.csv", overrides, trains=True)
    assert config.value_at(f"{SESSIONS}.plan.stay") == pytest.approx(1.0 - 1.0 / (30 * 108 + 2))
    planned, at_once = (
        evaluate(make_heuristic(rule, config), config.environment.held_out(), 1, 0).means()
        for rule in ("own_plan", "greedy")
    )
    assert planned["served_share"] == pytest.approx(1.0)
    assert planned["cost"] == pytest.approx(at_once["cost"] / 6)


def test_caltechs_risk_of_early_departures_is_the_estimated_one() -> None:
    config = build_config("smart_grid")
    hazard = read_whole_stays(config.environment).departure_hazard()
    assert 1.0 - hazard == pytest.approx(config.value_at(f"{SESSIONS}.plan.stay"), abs=1e-3)


@pytest.mark.slow
def test_a_busy_day_counts_by_its_demand_and_a_low_station_limit_is_named(
    capsys: pytest.CaptureFixture[str], caplog: pytest.LogCaptureFixture
) -> None:
    site("a,2024-03-04 08:00,2024-03-04 10:00,10", "a,2024-03-05 08:00,2024-03-05 10:00,90")
    command = "evaluate --scenario smart_grid --data sessions.csv --policy greedy --heuristics none"
    command += " --environment.resource_limits.power 45"
    assert main([*command.split(), "--environment.constraints.agent_limits.power", "10"]) == 0
    screen = " ".join(" ".join(capsys.readouterr()).split())
    assert " 30 % 70 % 0 % " in screen
    assert "agent_limits: 70% of the demand" in caplog.text


def test_sessions_that_are_cut_off_or_left_out_are_reported(caplog: pytest.LogCaptureFixture) -> None:
    rows = ["a,2024-03-20 22:00,2024-03-21 06:00,8", "a,2024-03-20 08:10,2024-03-20 08:50,2"]
    assert VectorEnvironment(site(*rows)).dynamics.cut_off_share({}) == pytest.approx([0.6])
    assert re.search("80.0% of the demand, are cut off .*max_episode_length to 30", caplog.text)
    assert "20.0% of the demand, are left out" in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize(
    ("stay", "price_zone", "timezone"),
    [
        ("2024-03-20 08:00,2024-03-20 09:00", CALIFORNIA, None),
        ("2024-03-10 08:00,2024-03-10 09:00", CALIFORNIA, None),
        ("2024-03-20 08:00-07:00,2024-03-20 09:00-07:00", None, None),
        ("2024-03-20T15:00Z,2024-03-20T16:00Z", None, CALIFORNIA),
        ("1710946800,1710950400", CALIFORNIA, None),
        ("20/03/2024 08:00,20/03/2024 09:00", None, None),
        ("3/20/2024 8:00 AM,3/20/2024 9:00 AM", None, None),
        ("12/03/2024 08:00,13/03/2024 00:00", None, None),
        ("45371.3333333,45371.375", None, None),
    ],
)
def test_a_car_at_eight_pays_the_price_of_eight(
    stay: str, price_zone: str | None, timezone: str | None
) -> None:
    assert play(site(f"a,{stay},1", price=hourly_prices(price_zone), timezone=timezone))["cost"] == 8.0


@pytest.mark.parametrize(("suffix", "price_zone"), [("", "UTC"), ("Z", None)])
def test_local_times_beside_utc_ask_for_the_zone(
    suffix: str, price_zone: str | None, caplog: pytest.LogCaptureFixture
) -> None:
    play(site(f"a,2024-03-20 08:00{suffix},2024-03-20 09:00{suffix},1", price=hourly_prices(price_zone)))
    assert f"Set {SESSIONS}.timezone" in caplog.text


@pytest.mark.parametrize("day", ["2024-03-10", "2024-11-03"])
def test_a_tariff_follows_a_clock_change(day: str) -> None:
    problem = site(f"a,{day} 08:00,{day} 09:00,1", tariff={8: 0.5, 9: 0.1}, timezone=CALIFORNIA)
    assert play(problem)["cost"] == pytest.approx(0.5)


def test_a_stay_may_end_in_the_repeated_hour() -> None:
    problem = site("a,2024-11-03 01:45,2024-11-03 01:15,1", timezone=CALIFORNIA, slot_minutes=15.0)
    assert play(problem)["served_share"] == 0.5


def test_an_ambiguous_date_is_refused() -> None:
    with pytest.raises(TraceError, match=r"line 2: arrival .* the day or the month could come first"):
        play(site("a,04/03/2024 08:00,04/03/2024 09:00,1"))


def test_a_setting_selects_the_column_of_a_tariff_workbook(caplog: pytest.LogCaptureFixture) -> None:
    rows = [
        ["hour", "north price", "south price"],
        *([f"{hour:02}:00", 0.5, 50.5 + hour] for hour in range(24)),
    ]
    Path("prices.xlsx").write_bytes(a_workbook({"Prices": rows}))
    stay = "a,2024-03-20 08:00,2024-03-20 09:00,1"
    with pytest.raises(TraceError, match=rf"--{SESSIONS}\.price_table\.column"):
        play(site(stay, price="prices.xlsx"))
    assert play(site(stay, price="prices.xlsx", price_table={"column": "south price"}))["cost"] == 58.5
    assert "100% of the prices exceed 2" in caplog.text


def test_plans_and_the_optimum_buy_only_the_need_at_a_negative_price() -> None:
    prices = pd.Series(0.1, pd.date_range("2024-03-20", periods=48, freq="h", name="time"))
    prices.iloc[9:11] = -0.5
    pd.DataFrame({"price": prices, "forecast_60min": prices.shift(-1)}).to_csv("prices.csv")
    problem = site("a,2024-03-20 08:00,2024-03-20 12:00,1,2024-03-20 12:00", price="prices.csv")
    assert [play(problem, rule)["cost"] for rule in ("own_plan", "rolling_plan")] == pytest.approx([-0.5] * 2)
    assert solve_oracle(record_episodes(problem, 1, 0)).efficiency[0] == pytest.approx(1.5)
