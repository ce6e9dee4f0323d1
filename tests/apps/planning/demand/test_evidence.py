"""Roles inferred from the values of columns, regardless of their headings."""

from pathlib import Path

import numpy as np
import pandas as pd
import pytest

from camac_dra.apps.planning.demand.reading import read_demand
from camac_dra.apps.planning.demand.series import Demand
from camac_dra.tables.options import Columns
from tests.apps.planning.demand.synthetic import doubtful_demand

HOURS = pd.date_range("2024-03-01", periods=400, freq="h")


def demand_of(folder: Path, table: pd.DataFrame, **columns: str) -> Demand:
    table.to_csv(folder / "table.csv", index=False)
    return read_demand(folder / "table.csv", Columns(**columns))


@pytest.mark.parametrize("long", [False, True], ids=["in columns", "in rows"])
def test_nested_totals_are_left_out(tmp_path: Path, long: bool) -> None:
    parts = pd.DataFrame(np.random.default_rng(0).integers(0, 99, (400, 5)), columns=[*"abcde"])
    table = parts.assign(x=parts["a"] + parts["b"], y=parts["c"] + parts["d"])
    table["z"] = table["x"] + table["y"] + table["e"]
    table = table[[*"zxabycde"]].assign(time=HOURS)
    if long:
        table = table.melt("time", var_name="site", value_name="visits")
    demand = demand_of(tmp_path, table)
    assert (demand.agents, demand.amounts.sum()) == ([*"abcde"], parts.to_numpy().sum())


def test_column_is_left_out_if_all_agents_have_the_same_value_at_each_time(tmp_path: Path) -> None:
    rng = np.random.default_rng(0)
    table = pd.DataFrame({"ds": HOURS.repeat(3), "id": ["a", "b", "c"] * 400, "y": rng.random(1200)})
    table["x1"], table["x2"] = rng.random(400).repeat(3) * 40, rng.integers(900, 999, 400).repeat(3)
    demand = demand_of(tmp_path, table)
    assert demand.amounts.sum() == pytest.approx(table["y"].sum())
    assert "x1 (the same for all agents at each time)" in "\n".join(demand.notes)


def test_sensor_state_persists_until_the_next_change(tmp_path: Path) -> None:
    rng = np.random.default_rng(0)
    rows = []
    for sensor in ("door", "gate"):
        times = HOURS[0] + pd.to_timedelta(rng.integers(600, 20_000, 120).cumsum(), unit="s")
        rows += [(time, sensor, place % 2) for place, time in enumerate(times)]
    table = pd.DataFrame(rows, columns=["time", "sensor", "occupied"])
    demand = demand_of(tmp_path, table)
    end = pd.Timestamp(demand.times[-1]) + pd.Timedelta(seconds=demand.step_seconds or 0)
    lasts = -table.groupby("sensor")["time"].diff(-1).fillna(table["time"] - end)
    held = lasts[table["occupied"] == 1].dt.total_seconds().sum()
    assert demand.amounts.sum() * (demand.step_seconds or 0) == pytest.approx(held, rel=0.02)


def test_choice_between_ambiguous_columns_ignores_their_order(tmp_path: Path) -> None:
    rng = np.random.default_rng(0)
    table = pd.DataFrame({"time": HOURS.repeat(4), "team": ["a", "a", "b", "b"] * 400})
    table["jobs"] = ["large", "small"] * 800
    table["running"], table["pending"] = rng.integers(1, 99, 1600), rng.integers(-200, 99, 1600).clip(0)
    for names in (table.columns, table.columns[::-1]):
        demand = doubtful_demand("amount is ambiguous", tmp_path, table[names])
        assert demand.amounts.sum() == table["running"].sum()
        assert demand.close["amount"] == ("running", "pending")


@pytest.mark.parametrize("names", [("on", "off"), ("occupied", "vacant")], ids=" ".join)
def test_switch_has_a_demand_of_one_while_it_is_on(tmp_path: Path, names: tuple[str, str]) -> None:
    times = HOURS[0] + pd.to_timedelta(np.arange(400) * 3600 + np.arange(400) % 2 * 900, unit="s")
    table = pd.DataFrame({"changed": times.repeat(2), "room": ["a", "b"] * 400})
    table["state"] = [names[row // 2 % 2] for row in range(800)]
    demand = demand_of(tmp_path, table)
    assert (demand.agents, demand.resources) == (["a", "b"], ["state"])
    assert demand.amounts.sum() * (demand.step_seconds or 0) == pytest.approx(2 * 200 * 4500, rel=0.01)


def test_date_with_start_and_end_times_gives_a_duration(tmp_path: Path) -> None:
    rng = np.random.default_rng(0)
    table = pd.DataFrame({"day": HOURS[::24].strftime("%Y-%m-%d").repeat(6), "room": [*"abcabc"] * 17})
    begins = rng.integers(8, 16, 102)
    for name, hours in {"until": begins + rng.integers(1, 4, 102), "from": begins}.items():
        table[name] = [f"{hour:02d}:00" for hour in hours]
    demand = demand_of(tmp_path, table)
    lasts = (pd.to_timedelta(table["until"] + ":00") - pd.to_timedelta(table["from"] + ":00")).sum()
    assert demand.amounts.sum() * (demand.step_seconds or 0) == pytest.approx(lasts.total_seconds())


def test_column_roles_in_a_job_log_are_inferred_from_the_values_alone(tmp_path: Path) -> None:
    rng = np.random.default_rng(0)
    begins = HOURS[0] + pd.to_timedelta(np.arange(600) * 1700, unit="s")
    minutes = rng.integers(9, 200, 600)
    table = pd.DataFrame({"a": begins, "b": begins + pd.to_timedelta(minutes, unit="min"), "m": minutes})
    table["part"] = rng.choice(["web", "index", "train", "serve"], 600)
    table["team"] = table["part"].map({"web": "search", "index": "search", "train": "ml", "serve": "ml"})
    table["x"] = rng.choice([1, 2, 4], 600)
    demand = doubtful_demand("amount is ambiguous", tmp_path, table)
    assert (demand.agents, demand.resources) == (["ml", "search"], ["x"])
    held = (table["x"] * minutes).sum() * 60
    assert demand.amounts.sum() * (demand.step_seconds or 0) == pytest.approx(held)


def test_total_cost_is_the_only_cost_column_kept_when_the_others_just_scale_usage(tmp_path: Path) -> None:
    rng = np.random.default_rng(0)
    table = pd.DataFrame({"date": HOURS.repeat(2), "team": ["a", "b"] * 400, "cores": rng.random(800)})
    table["gpus"] = rng.integers(0, 3, 800)
    table["cores cost"], table["gpus cost"] = table["cores"] * 0.7, table["gpus"] * 22.8
    table["total cost"] = table["cores cost"] + table["gpus cost"]
    assert demand_of(tmp_path, table).resources == ["cores", "gpus", "total cost"]


def test_each_request_counts_once_even_if_the_log_has_a_column_of_on_off_values(tmp_path: Path) -> None:
    rng = np.random.default_rng(0)
    times = HOURS[0] + pd.to_timedelta(np.sort(rng.integers(0, 10**6, 900)), unit="s")
    table = pd.DataFrame({"time": times, "team": rng.choice([*"ab"], 900)})
    demand = demand_of(tmp_path, table.assign(promotion=rng.choice(["on", "off"], 900)))
    assert demand.amounts.sum() == 900


def test_identical_simultaneous_requests_are_not_deduplicated(tmp_path: Path) -> None:
    rng = np.random.default_rng(0)
    times = HOURS[0] + pd.to_timedelta(np.sort(rng.integers(0, 10**6, 6000)), unit="s")
    table = pd.DataFrame({"time": times, "team": rng.choice([*"abc"], 6000), "cpus": rng.random(6000)})
    table["gpus"] = 1
    table.loc[table.index[~times.duplicated(keep=False)][:50], "gpus"] = 2
    assert doubtful_demand("runtime or end", tmp_path, table).amounts[:, :, 1].sum() == 6050


def test_ports_and_protocols_are_not_amounts(tmp_path: Path) -> None:
    rng = np.random.default_rng(0)
    begins = 1_709_500_000 + np.sort(rng.integers(0, 86_400, 2000))
    table = pd.DataFrame({"srcaddr": rng.choice(["10.0.0.5", "10.0.0.9"], 2000)})
    table["dstaddr"] = [f"192.0.2.{number}" for number in rng.integers(0, 250, 2000)]
    table["srcport"], table["dstport"] = rng.integers(1024, 65_000, 2000), rng.choice([22, 443], 2000)
    table["protocol"], table["bytes"] = rng.choice([6, 17], 2000), rng.integers(60, 90_000, 2000)
    demand = demand_of(tmp_path, table.assign(start=begins, end=begins + rng.integers(9, 60, 2000)))
    assert (demand.agents, demand.amounts.sum()) == (["10.0.0.5", "10.0.0.9"], table["bytes"].sum())
