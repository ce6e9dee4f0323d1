"""The assignment of roles to columns, and the options that override it."""

from pathlib import Path

import numpy as np
import pandas as pd
import pytest

from camac_dra.apps.planning.demand.reading import read_demand
from camac_dra.apps.planning.demand.series import Demand
from camac_dra.tables.options import Columns
from camac_dra.utils.errors import TraceError
from tests.apps.planning.demand.synthetic import counts, doubtful_demand, event_times_after

HOURS = pd.date_range("2024-03-01", periods=400, freq="h")


def event_times(rows: int = 600, days: int = 20) -> pd.DatetimeIndex:
    return event_times_after(HOURS[0], rows, days)


def demand_of(folder: Path, table: pd.DataFrame, **columns: str) -> Demand:
    table.to_csv(folder / "table.csv", index=False)
    return read_demand(folder / "table.csv", Columns(**columns))


def test_column_with_one_id_per_time_series_is_read_as_the_agent(tmp_path: Path) -> None:
    table = pd.DataFrame({"x": HOURS.repeat(3), "state": np.array([*"uv"])[counts(1200) % 2]})
    table["kohde"], table["maara"] = [4, 7, 9] * 400, counts(1200)
    demand = demand_of(tmp_path, table)
    assert (demand.agents, demand.resources) == (["4", "7", "9"], ["maara"])


def test_label_column_that_changes_every_few_hours_does_not_define_agents(tmp_path: Path) -> None:
    table = pd.DataFrame(
        {"time": HOURS, "saa": np.array([*"abc"])[counts(80) % 3].repeat(5), "kWh": counts()}
    )
    assert demand_of(tmp_path, table).agents == ["kWh"]


def test_counts_under_the_heading_user_are_read_as_amounts(tmp_path: Path) -> None:
    table = pd.DataFrame({"time": HOURS, "user": counts(most=40), "kernel": counts(most=20, seed=1)})
    assert demand_of(tmp_path, table).agents == ["user", "kernel"]


def test_device_numbers_are_read_as_agents_despite_timestamp_jitter(tmp_path: Path) -> None:
    times = HOURS.repeat(2) + pd.to_timedelta(counts(800), unit="ms")
    table = pd.DataFrame({"timestamp": times, "index": [0, 1] * 400, "memory.used": counts(800, seed=1)})
    assert demand_of(tmp_path, table).agents == ["0", "1"]


def test_letter_suffixes_in_headings_are_read_as_part_of_the_agent_names(tmp_path: Path) -> None:
    zones = {f"dma_{letter}": counts(seed=seed) for seed, letter in enumerate("efgh")}
    assert demand_of(tmp_path, pd.DataFrame({"time": HOURS, **zones})).agents == [*zones]


def test_team_column_is_preferred_to_service_column_as_the_agent(tmp_path: Path) -> None:
    table = pd.DataFrame({"time": HOURS.repeat(2), "service": ["EC2", "S3"] * 400, "usage": counts(800)})
    demand = demand_of(tmp_path, table.assign(team=np.array([*"abc"])[counts(800, seed=1) % 3]))
    assert (demand.agents, demand.resources) == ([*"abc"], ["EC2", "S3"])


def test_values_of_a_unit_column_become_the_resource_names(tmp_path: Path) -> None:
    table = pd.DataFrame({"time": HOURS.repeat(2), "Volume": counts(800), "Unit": ["m3", "kWh"] * 400})
    demand = demand_of(tmp_path, table)
    assert (demand.agents, demand.resources) == (["all"], ["kWh", "m3"])


@pytest.mark.parametrize(
    "other", ["OAT (F)", "buitentemperatuur", "Projected demand", "wind_mw", "Energy capacity", "import"]
)
def test_context_columns_such_as_temperature_are_excluded_from_the_demand(tmp_path: Path, other: str) -> None:
    table = pd.DataFrame({"time": HOURS, other: counts(seed=1), "Demand (MW)": counts()})
    assert demand_of(tmp_path, table).amounts.ravel().tolist() == counts().tolist()


def test_unknown_numeric_column_beside_a_load_column_makes_the_amount_ambiguous(tmp_path: Path) -> None:
    demand = demand_of(tmp_path, pd.DataFrame({"time": HOURS, "load": counts(), "xq": counts(seed=1)}))
    assert demand.close == {"amount": ("load", "load,xq")}
    others = {name: counts(seed=seed) for seed, name in enumerate(["xa", "xb", "xc"], 1)}
    demand = doubtful_demand(
        "amount is ambiguous", tmp_path, pd.DataFrame({"time": HOURS, "load": counts(), **others})
    )
    assert demand.close == {"amount": ("load,xa,xb,xc", "load")}


def test_job_demand_is_the_task_count_times_the_wall_time(tmp_path: Path) -> None:
    table = pd.DataFrame({"submit": event_times(), "wall_time": 7200, "n_tasks": counts(600, 9)})
    assert demand_of(tmp_path, table).amounts.sum() == pytest.approx(2 * table["n_tasks"].sum())


@pytest.mark.parametrize("name", ["Number of flights", "reattends_day"])
def test_sole_numeric_column_is_the_amount_regardless_of_its_heading(tmp_path: Path, name: str) -> None:
    table = pd.DataFrame({"time": HOURS, name: 100 + counts()})
    assert demand_of(tmp_path, table).amounts.sum() == table[name].sum()


def test_quantity_is_chosen_as_the_amount_among_price_quantity_and_total_columns(
    tmp_path: Path,
) -> None:
    table = pd.DataFrame(
        {"aika": event_times(), "hinta": counts(600, 5000) / 10, "kpl": counts(600, 9, seed=1)}
    )
    demand = demand_of(tmp_path, table.assign(summa=table["hinta"] * table["kpl"]))
    assert (demand.amounts.sum(), demand.close) == (table["kpl"].sum(), {})


def test_numerator_of_a_percentage_column_is_read_as_the_demand(tmp_path: Path) -> None:
    table = pd.DataFrame({"aika": HOURS, "a": 900 + counts(seed=1), "b": counts()})
    demand = demand_of(tmp_path, table.assign(c=(100 * table["b"] / table["a"]).round(1)))
    assert demand.agents == ["b"]


def test_daily_total_column_next_to_hourly_usage_is_left_out(tmp_path: Path) -> None:
    table = pd.DataFrame({"time": HOURS, "Hourly usage": counts()})
    table["Daily usage"] = table.groupby(HOURS.date)["Hourly usage"].transform("sum")
    assert demand_of(tmp_path, table).amounts.sum() == counts().sum()


def test_car_park_demand_is_the_capacity_minus_the_free_spaces(tmp_path: Path) -> None:
    table = pd.DataFrame({"time": HOURS.repeat(2), "name": ["P1", "P2"] * 400, "Available": counts(800, 200)})
    demand = demand_of(tmp_path, table.assign(Capacity=[300, 500] * 400))
    assert demand.amounts.ravel().tolist() == ([300, 500] * 400 - table["Available"]).tolist()


def test_event_identifiers_and_coordinates_are_not_amounts(tmp_path: Path) -> None:
    table = pd.DataFrame({"opened": event_times(), "borough": np.array([*"abc"])[counts(600) % 3]})
    table["avain"], table["itä"] = 6_400_000 + counts(600, 99_999), 990_000 + counts(600, 9_999, seed=1)
    assert demand_of(tmp_path, table).amounts.sum() == 600


def test_unknown_numeric_column_in_an_event_log_is_reported_as_ambiguous(tmp_path: Path) -> None:
    demand = doubtful_demand(
        "amount is ambiguous", tmp_path, pd.DataFrame({"time": event_times(), "xq": counts(600)})
    )
    assert demand.close == {"amount": ("xq", "rows")}


def test_choice_between_sum_and_mean_is_reported_as_ambiguous_for_irregular_rows(tmp_path: Path) -> None:
    table = pd.DataFrame({"time": event_times(), "value": np.convolve(counts(601), [1, 1], "valid")})
    assert {*doubtful_demand("amount is ambiguous", tmp_path, table).close["amount"]} == {
        "mean:value",
        "sum:value",
    }
    assert demand_of(tmp_path, table, amount="sum:value").amounts.sum() == table["value"].sum()
    means = demand_of(tmp_path, table, amount="mean:value")
    assert (np.median(means.amounts), means.close) == (pytest.approx(900, rel=0.1), {})


def test_simultaneous_pod_readings_are_summed_per_team(tmp_path: Path) -> None:
    times = HOURS + pd.to_timedelta(counts(most=300), unit="s")
    table = pd.DataFrame({"time": times.repeat(2), "pod": [*"ab"] * 400, "team": "web", "cpu": [1, 2] * 400})
    assert {*demand_of(tmp_path, table, agent="team").amounts.ravel()} == {3.0}


@pytest.mark.slow
def test_total_demand_is_correct_when_a_cumulative_counter_dips_briefly(tmp_path: Path) -> None:
    readings = 5000 + (10 + counts(most=9)).cumsum()
    readings[100:104], readings[200] = 0, readings[199] - 1
    demand = demand_of(tmp_path, pd.DataFrame({"time": HOURS, "meter": readings}))
    assert demand.amounts.sum() == pytest.approx(readings[-1] - readings[0], abs=1)


def test_column_options_accept_several_columns_or_no_column(tmp_path: Path) -> None:
    table = pd.DataFrame({"time": HOURS, "team": [*"ab"] * 200, "x, y": 1, "temp": 2, "cpus": counts()})
    demand = demand_of(tmp_path, table, amount="x, y,4")
    assert (demand.resources, demand.amounts.sum()) == (["x, y", "temp"], 1200)
    assert demand_of(tmp_path, table, agent="none", amount="cpus").agents == ["cpus"]
    assert demand_of(tmp_path, table, amount="rows").amounts.sum() == 400
    with pytest.raises(TraceError, match=r"--amount must be a column of numbers, got 'team' \(names\)"):
        demand_of(tmp_path, table, amount="team")


def test_prefix_of_the_amount_option_selects_the_aggregation(tmp_path: Path) -> None:
    table = pd.DataFrame({"from": HOURS[:40], "to": HOURS[2:42], "kWh": 2 * np.arange(40) ** 2})
    assert demand_of(tmp_path, table, amount="increase:kWh").amounts.sum() == 2 * 39**2
    assert demand_of(tmp_path, table, amount="held:kWh").amounts.sum() == 2 * table["kWh"].sum()


@pytest.mark.parametrize(("order", "first"), [("dmy", "2024-02-01"), ("mdy", "2024-01-02")])
def test_prefix_of_the_time_option_selects_day_first_or_month_first_dates(
    tmp_path: Path, order: str, first: str
) -> None:
    table = pd.DataFrame({"day": [f"01/02/2024 {hour}:00" for hour in range(24)], "kWh": counts(24)})
    assert demand_of(tmp_path, table, time=f"{order}:day").times[0].startswith(first)


@pytest.mark.parametrize(
    ("columns", "message"),
    [
        ({"time": "team"}, r"--time cannot use column 'team' \(names\).* numbers .* not all the same"),
        (
            {"time": "time", "agent": "time"},
            r"--time cannot use column 'time'.* not be used by another option",
        ),
        ({"amount": "held:cpus"}, "no column gives their runtime or end"),
    ],
)
def test_column_option_that_does_not_fit_the_table_is_rejected(
    tmp_path: Path, columns: dict[str, str], message: str
) -> None:
    table = pd.DataFrame({"time": HOURS, "team": [*"ab"] * 200, "cpus": counts()})
    with pytest.raises(TraceError, match=message):
        demand_of(tmp_path, table, **columns)
