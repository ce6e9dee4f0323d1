"""The conversion of rows to demand: counter resets, jobs without an end, and invalid times."""

from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest

from camac_dra.apps.planning.demand.reading import read_demand
from camac_dra.apps.planning.demand.series import Demand
from camac_dra.tables.options import Columns
from tests.apps.planning.demand.synthetic import doubtful_demand

HOURS = pd.date_range("2024-03-01", periods=400, freq="h")


def demand_of(folder: Path, table: pd.DataFrame, **columns: Any) -> Demand:
    table.to_csv(folder / "table.csv", index=False)
    return read_demand(folder / "table.csv", Columns(**columns))


@pytest.mark.slow
@pytest.mark.parametrize("first", [0, 3, 41], ids=["from 0", "after some use", "a used meter"])
def test_counter_reset_causes_no_negative_demand_or_spike(tmp_path: Path, first: int) -> None:
    used = np.random.default_rng(0).integers(0, 4, 400)
    readings = 28480 + used.cumsum() - used
    readings[200:] = first + used[200:].cumsum() - used[200:]
    demand = demand_of(tmp_path, pd.DataFrame({"time": HOURS, "reading": readings}))
    expected = used[:399].copy()
    expected[199] = first if first < 4 else 0  # usage during a meter exchange is unknown
    assert demand.amounts[:, 0, 0].tolist() == expected.tolist()


def test_demand_is_read_from_a_counter_that_resets_every_midnight(tmp_path: Path) -> None:
    used = np.random.default_rng(0).gamma(2.0, 1.0, (16, 24)).round(2)
    readings = used.cumsum(axis=1).ravel().round(2)
    demand = demand_of(tmp_path, pd.DataFrame({"time": HOURS[:384], "energy today (kWh)": readings}))
    np.testing.assert_allclose(demand.amounts[:, 0, 0], used.ravel()[1:])


def test_gauge_with_a_sawtooth_pattern_is_not_mistaken_for_a_counter(tmp_path: Path) -> None:
    """Memory leaks until the program restarts, and then drops to a baseline well above zero."""
    leaked = 50 + np.random.default_rng(0).integers(0, 3, 400).cumsum() % 190
    assert demand_of(tmp_path, pd.DataFrame({"time": HOURS, "memory": leaked})).amounts.sum() == leaked.sum()


def test_short_rising_series_needs_a_large_first_value_to_be_read_as_a_counter(tmp_path: Path) -> None:
    used = np.random.default_rng(0).integers(5, 20, 30)
    days = pd.date_range("2024-03-01", periods=30)
    demand = demand_of(tmp_path, pd.DataFrame({"date": days, "kWh": 28480 + used.cumsum() - used}))
    assert demand.amounts[:, 0, 0].tolist() == used[:29].tolist()
    growing = pd.DataFrame({"date": days, "kWh": 100 + used.cumsum()})  # could equally be growing demand
    assert demand_of(tmp_path, growing).amounts.sum() == growing["kWh"].sum()


def test_column_of_small_and_large_labels_is_ignored(tmp_path: Path) -> None:
    rng = np.random.default_rng(0)
    table = pd.DataFrame(
        {"time": np.repeat(HOURS, 2), "team": ["a", "b"] * 400, "n": rng.integers(1, 9, 800)}
    )
    table["size"] = np.where(table["n"] < 4, "small", "large")
    demand = demand_of(tmp_path, table)
    assert (demand.agents, demand.amounts.sum()) == (["a", "b"], table["n"].sum())


def jobs(ends: pd.Series | pd.DatetimeIndex, name: str = "end") -> pd.DataFrame:
    """Return jobs of 2 CPUs that begin every third hour."""
    return pd.DataFrame({"start": HOURS[::3], name: ends, "pod": "web", "cpus": 2})


def test_copy_of_the_start_time_in_utc_is_distinguished_from_an_end_time(tmp_path: Path) -> None:
    demand = demand_of(tmp_path, jobs(HOURS[::3] + pd.Timedelta(hours=6)))
    assert demand.amounts[1:134, 0, 0].tolist() == [4.0] * 133
    clocks = demand_of(tmp_path, jobs(HOURS[::3] + pd.Timedelta(hours=6), "UTC"))
    assert clocks.amounts.sum() == 2 * 134  # the same time in another zone is not an end


@pytest.mark.parametrize("on", ["the hour", "any moment"])
def test_short_jobs_are_prorated_across_steps(tmp_path: Path, on: str) -> None:
    """Every other hour, a job starts that holds 2 CPUs for one hour."""
    starts = pd.Series(HOURS[::2])
    if on == "any moment":
        starts += pd.to_timedelta(np.arange(200) * 17 % 60, unit="min")
    table = pd.DataFrame({"submit": starts, "user": "ana", "elapsed": "01:00:00", "cpus": 2})
    demand = demand_of(tmp_path, table)
    assert demand.step_seconds == 3600.0
    assert demand.amounts.sum() == pytest.approx(400.0)
    assert demand.amounts[:2, 0, 0].tolist() == [2.0, 0.0]
    assert demand.amounts[2:4, 0, 0] == pytest.approx(
        [2.0, 0.0] if on == "the hour" else [2 * 43 / 60, 2 * 17 / 60]
    )


def test_labels_such_as_low_and_high_are_not_read_as_agents(tmp_path: Path) -> None:
    used = np.random.default_rng(0).integers(1, 20, 400)
    table = pd.DataFrame({"time": HOURS, "n": used, "load": np.where(used < 8, "low", "high")})
    demand = demand_of(tmp_path, table)
    assert (demand.agents, demand.amounts[:, 0, 0].tolist()) == (["n"], used.tolist())


def test_jobs_without_an_end_run_until_the_table_ends(tmp_path: Path) -> None:
    ends = pd.Series(HOURS[::3] + pd.Timedelta(hours=3))
    ends[1::2] += pd.Timedelta(hours=3)
    ends[130], ends[7] = pd.NaT, ends[0]
    demand = demand_of(tmp_path, jobs(ends))
    assert demand.amounts[128:134, 0, 0].tolist() == [4.0, 2.0, 4.0, 4.0, 6.0, 4.0]
    assert "1 of 134 rows has no end yet: such jobs are assumed to run until the table ends." in demand.notes
    assert "1 of 134 rows has a missing or negative duration: such rows add no demand." in demand.notes
    assert "not used" not in "\n".join(demand.notes)


def test_na_and_none_are_valid_agent_names(tmp_path: Path) -> None:
    regions = ["APAC", "EU", "NA", "None"]
    table = pd.DataFrame({"time": np.repeat(HOURS, 4), "region": regions * 400, "cpus": [1, 2, 3, 4] * 400})
    table["cpus"] = table["cpus"].astype(object)
    table.loc[7, "cpus"] = "None"
    demand = demand_of(tmp_path, table)
    assert demand.agents == regions
    assert demand.amounts[:2, :, 0].tolist() == [[1, 2, 3, 4], [1, 2, 3, 0]]


@pytest.mark.slow
@pytest.mark.parametrize("year", ["2042", "1924"])
@pytest.mark.parametrize("rows", [30, 400])
def test_row_with_a_mistyped_year_is_left_out(tmp_path: Path, year: str, rows: int) -> None:
    times = pd.Series(HOURS[:rows].strftime("%Y-%m-%d %H:%M"))
    times[7] = year + times[7][4:]
    demand = demand_of(tmp_path, pd.DataFrame({"time": times, "a": 1 + np.arange(rows) % 5}), max_dropped=4)
    assert (len(demand.times), demand.amounts[7, 0, 0]) == (rows, 0.0)
    assert f"1 of {rows} rows has a time far from all others in 'time', such as line 9" in "\n".join(
        demand.notes
    )


def test_column_numbers_refer_to_the_original_file(tmp_path: Path) -> None:
    """This also holds after hour columns are unpivoted or key-value cells are split."""
    table = pd.DataFrame({"date": np.repeat(HOURS[::24].strftime("%Y-%m-%d"), 2)})
    table[[f"{hour:02d}:00" for hour in range(24)]] = 5
    table["site"] = [7, 8] * 17
    table["note"] = "x"
    assert demand_of(tmp_path, table, agent="26").agents == ["7", "8"]
    table = pd.DataFrame(
        {"time": HOURS, "tres": "cpu=8,mem=64G", "who": ["a", "b"] * 200, "by": ["c", "d", "d", "e"] * 100}
    )
    assert demand_of(tmp_path, table, agent="4").agents == ["c", "d", "e"]


def test_each_row_counts_as_one_unit_when_the_table_has_no_amount_column(tmp_path: Path) -> None:
    """Station numbers such as 6170.02 are not months, and coordinates are not amounts."""
    rng = np.random.default_rng(0)
    trips = pd.DataFrame({"started": HOURS[np.sort(rng.integers(0, 300, 2000))] + pd.Timedelta(seconds=7)})
    trips["ride"] = [f"{number:X}" for number in rng.integers(2**40, 2**44, 2000)]
    trips["station"] = rng.choice([6170.02, 5481.04, 2832.03], 2000)
    trips["lat"], trips["lng"] = 40.7 + rng.random(2000), -73.9 - rng.random(2000)
    demand = demand_of(tmp_path, trips)
    assert (demand.agents, demand.amounts.sum()) == (["2832.03", "5481.04", "6170.02"], 2000.0)
    assert "No amount column was found: each row counts as 1." in demand.notes


def test_orders_with_a_shipping_date_count_only_at_the_time_of_ordering(tmp_path: Path) -> None:
    days = pd.Series(HOURS[::12]).repeat(20).reset_index(drop=True)
    sent = days + pd.to_timedelta(np.arange(len(days)) % 6, unit="D")
    table = pd.DataFrame({"fecha_pedido": days, "fecha_envio": sent, "region": "Sur", "cantidad": 3})
    assert demand_of(tmp_path, table).amounts[:, 0, 0].tolist() == [60.0] * 34


def test_household_metrics_are_resources_and_the_price_is_ignored(tmp_path: Path) -> None:
    rng = np.random.default_rng(0)
    table = pd.DataFrame(
        {"time": HOURS, "meter": "0000123456789", "voltage": rng.normal(230, 1, 400).round(1)}
    )
    table["active power"], table["gas costs"] = rng.gamma(2, 1, 400), rng.gamma(2, 1, 400)
    demand = demand_of(tmp_path, table.assign(price=0.31))
    assert (demand.agents, demand.resources) == (["all"], ["active power", "gas costs"])


def test_region_that_is_the_sum_of_the_other_regions_is_left_out(tmp_path: Path) -> None:
    visits = pd.DataFrame(
        np.random.default_rng(0).integers(100, 900, (400, 3)), columns=["Dalarna", "Skane", "Uppsala"]
    )
    long = visits.assign(Riket=visits.sum(axis=1), time=HOURS).melt(
        "time", var_name="region", value_name="visits"
    )
    demand = demand_of(tmp_path, long)
    assert demand.agents == list(visits.columns)
    assert "'Riket' is the sum of the others: left out." in demand.notes


def test_counters_and_gauges_can_share_a_column(tmp_path: Path) -> None:
    rng = np.random.default_rng(0)
    done = rng.integers(0, 9, 400)
    threads = rng.integers(10, 30, 400)
    parts = {"transactions_total": done.cumsum() - done, "live_threads": threads}
    table = pd.concat(
        pd.DataFrame({"time": HOURS, "pod": "a", "metric": name, "value": one}) for name, one in parts.items()
    )
    other = table.assign(pod="b")
    demand = demand_of(tmp_path, pd.concat([table, other]))
    assert demand.resources == ["live_threads", "transactions_total"]
    assert demand.amounts[:399, 0].tolist() == np.stack([threads, done], axis=1)[:399].tolist()


def test_year_0024_is_read_as_2024(tmp_path: Path) -> None:
    times = HOURS.strftime("%Y-%m-%d %H:%M:%S").str.replace("2024", "0024")
    assert demand_of(tmp_path, pd.DataFrame({"created": times, "kwh": 2.5})).times[0] == "2024-03-01T00:00:00"


def test_summary_row_is_left_out(tmp_path: Path) -> None:
    used = np.random.default_rng(0).gamma(2, 1, (400, 2)).round(3)
    table = pd.DataFrame(
        {"from": HOURS, "to": HOURS + pd.Timedelta(hours=1), "day": used[:, 0], "night": used[:, 1]}
    )
    table["Totaal"] = table["day"] + table["night"]
    all_of_it = pd.DataFrame(
        {"from": HOURS[:1], "to": HOURS[-1:] + pd.Timedelta(hours=1), **table.iloc[:, 2:].sum()}
    )
    demand = demand_of(tmp_path, pd.concat([table, all_of_it]))
    np.testing.assert_allclose(demand.amounts[:, :, 0], used)


def test_cumulative_meter_column_is_ignored_next_to_a_consumption_column(tmp_path: Path) -> None:
    used = np.random.default_rng(0).integers(0, 9, 400)
    table = pd.DataFrame({"time": HOURS, "meter reading": 700 + used.cumsum() - used, "used kWh": used})
    demand = demand_of(tmp_path, table)
    assert demand.amounts.sum(axis=(1, 2)).tolist() == used.tolist()


def test_month_end_dates_give_monthly_steps(tmp_path: Path) -> None:
    ends = pd.date_range("2020-01-31", periods=40, freq="ME")
    demand = demand_of(tmp_path, pd.DataFrame({"date": ends, "calls": 1 + np.arange(40) % 7}))
    assert demand.amounts[:, 0, 0].tolist() == [1 + n % 7 for n in range(40)]


def test_time_option_accepts_any_numeric_column(tmp_path: Path) -> None:
    event_times = np.append(np.zeros(300), np.sort(np.random.default_rng(0).integers(0, 90_000, 100)))
    table = pd.DataFrame({"x": event_times.astype(int), "user": ["a", "b"] * 200, "n": 2})
    assert doubtful_demand("no time unit", tmp_path, table, time="x").amounts.sum() == 800.0


def test_times_of_day_without_dates_roll_over_at_midnight(tmp_path: Path) -> None:
    clock = [f"{n // 4 % 24}:{15 * (n % 4):02d}" for n in range(1, 481)]
    table = pd.DataFrame({"time": clock, "usage": 1 + np.arange(480) % 7})
    demand = demand_of(tmp_path, table)
    assert (demand.times[0], demand.times[-1], demand.step_seconds) == ("900", "432000", None)
    assert demand.amounts[:, 0, 0].tolist() == table["usage"].tolist()


def test_numeric_timestamp_is_not_an_amount(tmp_path: Path) -> None:
    event_times = np.sort(np.random.default_rng(0).integers(0, 10**10, 900))
    table = pd.DataFrame({"job_id": np.arange(900) * 7 + 10**9, "timestamp": event_times})
    table["datetime"] = pd.Timestamp("2024-03-01") + pd.to_timedelta(event_times, unit="us")
    assert demand_of(tmp_path, table).amounts.sum() == 900.0


def test_single_typo_does_not_create_an_extra_agent_or_resource(tmp_path: Path) -> None:
    table = pd.DataFrame({"time": HOURS, "team": ["a", "b"] * 200, "type": "cpu", "n": 2})
    table.loc[7, "type"] = "cqu"
    table.loc[0, "team"] = "A."
    demand = demand_of(tmp_path, table)
    assert (demand.agents, demand.resources, demand.amounts.sum()) == (["a", "b"], ["n"], 800.0)


@pytest.mark.slow
def test_missing_night_hours_are_read_as_zero_demand_if_the_table_omits_zeros(tmp_path: Path) -> None:
    """Night-time demand is low, and hours without calls have no row instead of a 0."""
    by_day = (HOURS.hour > 6) & (HOURS.hour < 22)
    calls = np.random.default_rng(0).poisson(np.where(by_day, 12.0, 0.9))
    table = pd.DataFrame({"time": HOURS, "calls": calls})
    assert not demand_of(tmp_path, table[calls > 0]).gaps.any()
    table = table.drop(index=[7, 31])
    assert np.flatnonzero(demand_of(tmp_path, table).gaps).tolist() == [7, 31]  # this table records zeros


def rides() -> pd.DataFrame:
    """Return the hourly rides of guests and members, with weather and calendar columns."""
    rng = np.random.default_rng(0)
    table = pd.DataFrame({"time": HOURS, "month": HOURS.month_name(), "warm": rng.random(400).round(2)})
    table["sky"] = np.where(HOURS.day_of_year % 3 == 0, "grey", "blue")
    return table.assign(guests=rng.integers(0, 90, 400), members=rng.integers(0, 300, 400))


def test_columns_that_add_up_to_a_total_are_the_agents(tmp_path: Path) -> None:
    table = rides()
    table["cnt"] = table["guests"] + table["members"]
    demand = doubtful_demand("amount is ambiguous", tmp_path, table)
    assert (demand.agents, demand.amounts.sum()) == (["guests", "members"], table["cnt"].sum())


def test_duplicate_rows_count_once(tmp_path: Path) -> None:
    """An hour with several remarks has a row for each, all with the same amount."""
    table = pd.DataFrame({"time": HOURS, "traffic": np.random.default_rng(0).integers(0, 999, 400)})
    again = table[::7]
    demand = demand_of(tmp_path, pd.concat([table, again]).sort_values("time"))
    assert demand.amounts[:, 0, 0].tolist() == table["traffic"].tolist()
    assert f"{len(again)} of {400 + len(again)} rows repeat other rows: left out." in demand.notes


def test_agent_id_column_with_values_1_to_24_is_read_as_agents_rather_than_hours(tmp_path: Path) -> None:
    """The column of numbers from 1 to 24 identifies the call agent, not the hour."""
    rng = np.random.default_rng(0)
    event_times = pd.Timestamp("2024-03-01") + pd.to_timedelta(rng.integers(0, 20 * 24, 3000), unit="h")
    event_times = event_times[(event_times.hour > 7) & (event_times.hour < 20)]
    event_times += pd.to_timedelta(rng.integers(0, 60, len(event_times)), unit="min")
    table = pd.DataFrame({"Date": event_times.date, "Call Time": event_times.time, "place": "a"})
    table["Agent ID"] = rng.integers(1, 25, len(table))
    table.loc[::2, "place"] = "b"
    demand = doubtful_demand("runtime or end", tmp_path, table.assign(seats=2))
    assert (len(demand.agents), demand.step_seconds) == (24, 3600.0)
    assert demand.times[0] == f"{event_times.min().floor('h'):%Y-%m-%dT%H:%M:%S}"


@pytest.mark.parametrize("names", [False, True])
def test_separate_year_and_month_columns_form_a_date(tmp_path: Path, names: bool) -> None:
    months = pd.date_range("2020-01-01", periods=40, freq="MS")
    table = pd.DataFrame({"YEAR": months.year, "MONTH": months.month_name() if names else months.month})
    demand = demand_of(tmp_path, table.assign(sales=1 + np.arange(40) % 7))
    assert demand.amounts[:, 0, 0].tolist() == [1 + n % 7 for n in range(40)]


def test_per_second_rate_columns_are_read_as_resources(tmp_path: Path) -> None:
    rng = np.random.default_rng(0)
    table = pd.DataFrame({"time": HOURS.repeat(2), "card": ["eth0", "eth1"] * 400, "interval": 3600})
    table["rxkB/s"], table["kbits_per_sec_out"] = rng.gamma(2, 9, 800), rng.gamma(2, 9, 800)
    demand = demand_of(tmp_path, table)
    assert (demand.agents, demand.resources) == (["eth0", "eth1"], ["rxkB/s", "kbits_per_sec_out"])


def free_spaces(kept: float) -> pd.DataFrame:
    """Return the free spaces of 40 car parks, with only the share ``kept`` of the readings recorded."""
    rng = np.random.default_rng(0)
    walk = 500 + 200 * np.sin(np.arange(400) / 30)[:, None].round(2) + rng.integers(-3, 4, (400, 40))
    names = ["Port", "Post", *(f"P{n}" for n in range(38))]
    shown = pd.DataFrame(walk, columns=names).astype(float).where(rng.random((400, 40)) < kept)
    shown.iloc[0] = walk[0]
    event_times = pd.Timestamp("2024-03-01") + pd.to_timedelta(rng.integers(30, 900, 400).cumsum(), unit="s")
    return shown.assign(time=event_times)


@pytest.mark.slow
@pytest.mark.parametrize("kept", [1.0, 0.2], ids=["all", "changes"])
def test_slowly_changing_values_at_irregular_times_are_averaged(tmp_path: Path, kept: float) -> None:
    demand = demand_of(tmp_path, free_spaces(kept))
    assert {"Port", "Post"} < set(demand.agents)
    assert any("the mean of each" in note for note in demand.notes)
    assert np.median(demand.amounts[1:]) == pytest.approx(500, abs=60)


def test_column_of_mostly_unique_street_addresses_is_ignored(tmp_path: Path) -> None:
    """There are nearly as many destinations as rides, so they cannot be teams."""
    rng = np.random.default_rng(0)
    times = pd.Timestamp("2024-03-01") + pd.to_timedelta(np.sort(rng.integers(0, 90 * 24, 276)), unit="h")
    rides = pd.DataFrame({"time": times, "to": [f"{n} Main Street" for n in rng.integers(0, 150, 276)]})
    demand = demand_of(tmp_path, rides)
    assert (demand.agents, demand.amounts.sum()) == (["units"], 276.0)


def test_percentages_next_to_their_counts_are_ignored(tmp_path: Path) -> None:
    """Both columns labelled "Total" are kept, since neither is the sum of the others."""
    rng = np.random.default_rng(0)
    table = pd.DataFrame({"time": HOURS})
    for name, most in (("Trains: Total Riders", 9000), ("Buses: Total Riders", 400)):
        table[name] = rng.integers(0, most, 400)
        table[f"{name[:5]}: % of last year"] = rng.integers(50, 150, 400)
    assert demand_of(tmp_path, table).agents == ["Trains: Total Riders", "Buses: Total Riders"]


def test_appliances_with_very_different_power_levels_are_read_as_agents(tmp_path: Path) -> None:
    """Each name has its own range of values, like a size class, but the ranges are far apart."""
    rng = np.random.default_rng(0)
    names = np.tile(["pump", "oven", "car"], 300)
    when = np.sort(rng.uniform(1.71e9, 1.7102e9, 900))
    watts = np.tile([900, 200, 3000], 300) + rng.integers(-40, 40, 900)
    table = pd.DataFrame({"thing": names, "state": watts, "time": pd.to_datetime(when, unit="s")})
    assert doubtful_demand("amount is ambiguous", tmp_path, table.sort_values("thing")).agents == [
        "car",
        "oven",
        "pump",
    ]


def test_quarters_are_read_as_steps(tmp_path: Path) -> None:
    names = [f"{1998 + n // 4} Q{1 + n % 4}" for n in range(40)]
    table = pd.DataFrame({"Quarter": names, "trips": 1 + np.arange(40) % 7})
    assert demand_of(tmp_path, table).amounts[:, 0, 0].tolist() == [1 + n % 7 for n in range(40)]


def test_table_with_a_column_per_year_and_a_row_per_month_becomes_a_monthly_series(tmp_path: Path) -> None:
    """The row of totals has no month, and is left out."""
    months = pd.date_range("2000-01-01", "2009-12-01", freq="MS").month_name()[:12]
    births = pd.DataFrame(np.random.default_rng(0).integers(100, 900, (12, 10)), columns=range(2000, 2010))
    births.insert(0, "Month", months)
    births.loc[12] = ["Total", *births.iloc[:, 1:].sum()]
    demand = demand_of(tmp_path, births)
    assert demand.amounts[:, 0, 0].tolist() == births.iloc[:12, 1:].to_numpy().T.ravel().tolist()


def test_month_names_and_first_of_month_dates_give_monthly_steps(tmp_path: Path) -> None:
    """01/02/2024, 01/03/2024 and so on are consecutive months, not days in January."""
    months = pd.date_range("2020-01-01", periods=40, freq="MS")
    for form in ("%b %Y", "%B-%Y", "%d/%m/%Y"):
        table = pd.DataFrame({"month": months.strftime(form), "nights": 1 + np.arange(40) % 7})
        assert demand_of(tmp_path, table).amounts[:, 0, 0].tolist() == [1 + n % 7 for n in range(40)]


def test_subtotal_column_is_left_out(tmp_path: Path) -> None:
    rng = np.random.default_rng(0)
    table = pd.DataFrame(rng.integers(0, 99, (400, 3)), columns=["coal", "wind", "sun"])
    table["wind+sun"] = table["wind"] + table["sun"]
    table.loc[:99, ["sun", "wind+sun"]] = np.nan
    demand = demand_of(tmp_path, table.assign(time=HOURS))
    assert demand.amounts.sum() == table[["coal", "wind", "sun"]].sum().sum()
    assert "wind+sun (a total of the others)" in "\n".join(demand.notes)


def test_incomplete_day_of_month_column_is_ignored_in_favour_of_monthly_steps(tmp_path: Path) -> None:
    days = pd.date_range("2020-01-01", "2022-12-31")
    table = pd.DataFrame({"year": days.year, "month": days.month, "day": days.day.astype(float)})
    table.loc[700:, "day"] = np.nan
    table.loc[30, "day"] = 99
    births = pd.Series(1 + np.arange(len(days)) % 7, days)
    demand = demand_of(tmp_path, table.assign(births=births.to_numpy()))
    assert demand.amounts[:, 0, 0].tolist() == births.resample("MS").sum().tolist()


def test_separate_start_and_end_date_and_time_columns_give_durations(tmp_path: Path) -> None:
    begins = pd.Series(pd.date_range("2024-03-01 08:00", periods=60, freq="D").repeat(2)).reset_index(
        drop=True
    )
    begins += pd.to_timedelta(np.random.default_rng(0).integers(0, 600, 120), unit="min")
    table = pd.DataFrame(
        {"who": ["ana", "bob"] * 60, "Start date": begins.dt.date, "Start time": begins.dt.time}
    )
    ends = begins + pd.Timedelta(minutes=90)
    table["End date"] = ends.dt.date
    table["End time"] = ends.dt.time
    table["Duration"] = "01:30:00"
    demand = demand_of(tmp_path, table)
    assert demand.amounts.sum() * demand.step_seconds == pytest.approx(120 * 5400)
    assert not demand.close


@pytest.mark.parametrize("names", [["Total"], ["Subtotal"], ["Subtotal", "Grand total"]], ids=" ".join)
def test_dated_total_and_subtotal_rows_are_left_out(tmp_path: Path, names: list[str]) -> None:
    """A subtotal row follows each week, and a grand total follows the last day."""
    days = pd.date_range("2024-03-04", periods=35).repeat(2)
    table = pd.DataFrame({"date": days, "team": [*"ab"] * 35})
    table["kWh"] = np.random.default_rng(0).integers(1, 99, 70)
    sums = [
        table.groupby(table.index // (14 if name == "Subtotal" else 70))
        .agg({"date": "max", "kWh": "sum"})
        .assign(team=name)
        for name in names
    ]
    demand = demand_of(tmp_path, pd.concat([table, *sums]))
    assert (demand.agents, demand.amounts.ravel().tolist()) == (["a", "b"], table["kWh"].tolist())
    assert f"{names[0]!r} is the sum of the others: left out." in demand.notes


def test_a_customer_may_be_called_total(tmp_path: Path) -> None:
    table = pd.DataFrame({"time": HOURS.repeat(3), "customer": ["Esso", "Shell", "Total"] * 400})
    table["litres"] = np.random.default_rng(0).integers(1, 99, 1200)
    assert demand_of(tmp_path, table).agents == ["Esso", "Shell", "Total"]


def test_store_ids_written_as_integer_and_as_float_are_the_same_agent(tmp_path: Path) -> None:
    """This happens in concatenated exports, if an empty cell caused one of them to write IDs as floats."""
    stores = ["1", "2"] * 200 + ["1.0", "2.0"] * 200
    table = pd.DataFrame({"time": HOURS.repeat(2), "store": stores, "jobs": "small", "sales": 3})
    assert demand_of(tmp_path, table).agents == ["1", "2"]
    assert demand_of(tmp_path, table, kind="jobs").agents == ["1 / small", "2 / small"]


def test_rows_without_an_amount_are_left_out_with_a_note(tmp_path: Path) -> None:
    table = pd.DataFrame({"time": HOURS.repeat(2), "team": [*"ab"] * 400, "kWh": [1, 2, 3, None] * 200})
    assert (
        "200 of 800 rows have no amount in 'kWh', such as line 5: left out."
        in demand_of(tmp_path, table).notes
    )
