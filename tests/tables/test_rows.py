"""What becomes of rows: counters that begin anew, jobs without an end, times that cannot be."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pandas as pd
import pytest

from camac_dra.tables import Columns, Demand, read_demand

HOURS = pd.date_range("2024-03-01", periods=400, freq="h")


def demand_of(folder: Path, table: pd.DataFrame, **columns: str) -> Demand:
    table.to_csv(folder / "table.csv", index=False)
    return read_demand(folder / "table.csv", Columns(**columns))


@pytest.mark.parametrize("first", [0, 3, 41], ids=["from 0", "after some use", "a used meter"])
def test_a_counter_may_begin_anew(tmp_path: Path, first: int) -> None:
    used = np.random.default_rng(0).integers(0, 4, 400)
    shows = 28480 + used.cumsum() - used
    shows[200:] = first + used[200:].cumsum() - used[200:]
    demand = demand_of(tmp_path, pd.DataFrame({"time": HOURS, "reading": shows}))
    expected = used[:399].copy()
    expected[199] = first if first < 4 else 0  # what is used while a meter is exchanged is not known
    assert demand.amounts[:, 0, 0].tolist() == expected.tolist()


def test_a_counter_of_today_begins_anew_each_midnight(tmp_path: Path) -> None:
    used = np.random.default_rng(0).gamma(2.0, 1.0, (16, 24)).round(2)
    shows = used.cumsum(axis=1).ravel().round(2)
    demand = demand_of(tmp_path, pd.DataFrame({"time": HOURS[:384], "energy today (kWh)": shows}))
    np.testing.assert_allclose(demand.amounts[:, 0, 0], used.ravel()[1:])


def test_a_level_that_rises_and_falls_is_no_counter(tmp_path: Path) -> None:
    """Memory leaks until a program begins again, which takes some from the first moment on."""
    leaked = 50 + np.random.default_rng(0).integers(0, 3, 400).cumsum() % 190
    assert demand_of(tmp_path, pd.DataFrame({"time": HOURS, "memory": leaked})).amounts.sum() == leaked.sum()


def test_a_month_of_daily_readings(tmp_path: Path) -> None:
    used = np.random.default_rng(0).integers(5, 20, 30)
    days = pd.date_range("2024-03-01", periods=30)
    demand = demand_of(tmp_path, pd.DataFrame({"date": days, "kWh": 28480 + used.cumsum() - used}))
    assert demand.amounts[:, 0, 0].tolist() == used[:29].tolist()
    growing = pd.DataFrame({"date": days, "kWh": 100 + used.cumsum()})  # may as well be demand
    assert demand_of(tmp_path, growing).amounts.sum() == growing["kWh"].sum()


def test_amounts_may_have_a_label_that_comes_of_them(tmp_path: Path) -> None:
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


def test_jobs_that_all_last_equally_long(tmp_path: Path) -> None:
    demand = demand_of(tmp_path, jobs(HOURS[::3] + pd.Timedelta(hours=6)))
    assert demand.amounts[1:134, 0, 0].tolist() == [4.0] * 133
    clocks = demand_of(tmp_path, jobs(HOURS[::3] + pd.Timedelta(hours=6), "UTC"))
    assert clocks.amounts.sum() == 2 * 134  # another clock is no end


@pytest.mark.parametrize("on", ["the hour", "any moment"])
def test_jobs_that_last_as_long_as_a_step_or_less(tmp_path: Path, on: str) -> None:
    """Every second hour, a job begins that holds 2 CPUs for one."""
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


def test_names_for_ranges_of_the_amount_do_not_ask(tmp_path: Path) -> None:
    used = np.random.default_rng(0).integers(1, 20, 400)
    table = pd.DataFrame({"time": HOURS, "n": used, "load": np.where(used < 8, "low", "high")})
    demand = demand_of(tmp_path, table)
    assert (demand.agents, demand.amounts[:, 0, 0].tolist()) == (["n"], used.tolist())


def test_jobs_without_an_end_are_held_until_the_table_ends(tmp_path: Path) -> None:
    ends = pd.Series(HOURS[::3] + pd.Timedelta(hours=3))
    ends[1::2] += pd.Timedelta(hours=3)
    ends[100], ends[7] = pd.NaT, ends[0]
    demand = demand_of(tmp_path, jobs(ends))
    assert demand.amounts[120:134, 0, 0].tolist() == [6.0, 4.0] * 7
    assert "1 of 134 rows has no end yet: their units are held until the table ends." in demand.notes
    assert "1 of 134 rows has a missing or negative duration: no units are held." in demand.notes
    assert "not used" not in "\n".join(demand.notes)


def test_north_america_and_the_work_of_nobody_are_names(tmp_path: Path) -> None:
    regions = ["APAC", "EU", "NA", "None"]
    table = pd.DataFrame({"time": np.repeat(HOURS, 4), "region": regions * 400, "cpus": [1, 2, 3, 4] * 400})
    table["cpus"] = table["cpus"].astype(object)
    table.loc[7, "cpus"] = "None"
    demand = demand_of(tmp_path, table)
    assert demand.agents == regions
    assert demand.amounts[:2, :, 0].tolist() == [[1, 2, 3, 4], [1, 2, 3, 0]]


@pytest.mark.parametrize("year", ["2042", "1924"])
@pytest.mark.parametrize("rows", [30, 400])
def test_a_mistyped_year_is_left_out(tmp_path: Path, year: str, rows: int) -> None:
    times = pd.Series(HOURS[:rows].strftime("%Y-%m-%d %H:%M"))
    times[7] = year + times[7][4:]
    demand = demand_of(tmp_path, pd.DataFrame({"time": times, "a": 1 + np.arange(rows) % 5}))
    assert (len(demand.times), demand.amounts[7, 0, 0]) == (rows, 0.0)
    assert f"1 of {rows} rows has a time far from all others in 'time', such as line 9" in "\n".join(
        demand.notes
    )


def test_columns_have_the_numbers_of_the_file(tmp_path: Path) -> None:
    """Also where hours stand across, or a cell has several amounts."""
    table = pd.DataFrame({"date": np.repeat(HOURS[::24].strftime("%Y-%m-%d"), 2)})
    table[[f"{hour:02d}:00" for hour in range(24)]] = 5
    table["site"] = [7, 8] * 17
    table["note"] = "x"
    assert demand_of(tmp_path, table, agent="26").agents == ["7", "8"]
    table = pd.DataFrame(
        {"time": HOURS, "tres": "cpu=8,mem=64G", "who": ["a", "b"] * 200, "by": ["c", "d", "d", "e"] * 100}
    )
    assert demand_of(tmp_path, table, agent="4").agents == ["c", "d", "e"]


def test_requests_without_amounts_count_as_1(tmp_path: Path) -> None:
    """Numbers of stations such as 6170.02 are no months, and coordinates no amounts."""
    rng = np.random.default_rng(0)
    trips = pd.DataFrame({"started": HOURS[np.sort(rng.integers(0, 300, 2000))] + pd.Timedelta(seconds=7)})
    trips["ride"] = [f"{number:X}" for number in rng.integers(2**40, 2**44, 2000)]
    trips["station"] = rng.choice([6170.02, 5481.04, 2832.03], 2000)
    trips["lat"], trips["lng"] = 40.7 + rng.random(2000), -73.9 - rng.random(2000)
    demand = demand_of(tmp_path, trips)
    assert (demand.agents, demand.amounts.sum()) == (["2832.03", "5481.04", "6170.02"], 2000.0)
    assert "No column says how much: each row counts as 1." in demand.notes


def test_orders_are_not_held_until_they_are_sent(tmp_path: Path) -> None:
    days = pd.Series(HOURS[::12]).repeat(20).reset_index(drop=True)
    sent = days + pd.to_timedelta(np.arange(len(days)) % 6, unit="D")
    table = pd.DataFrame({"fecha_pedido": days, "fecha_envio": sent, "region": "Sur", "cantidad": 3})
    assert demand_of(tmp_path, table).amounts[:, 0, 0].tolist() == [60.0] * 34


def test_what_is_measured_of_a_household_is_no_agent_and_its_price_no_demand(tmp_path: Path) -> None:
    rng = np.random.default_rng(0)
    table = pd.DataFrame(
        {"time": HOURS, "meter": "0000123456789", "voltage": rng.normal(230, 1, 400).round(1)}
    )
    table["active power"], table["gas costs"] = rng.gamma(2, 1, 400), rng.gamma(2, 1, 400)
    demand = demand_of(tmp_path, table.assign(price=0.31))
    assert (demand.agents, demand.resources) == (["all"], ["active power", "gas costs"])


def test_a_country_is_the_sum_of_its_regions_whatever_its_name(tmp_path: Path) -> None:
    visits = pd.DataFrame(
        np.random.default_rng(0).integers(100, 900, (400, 3)), columns=["Dalarna", "Skane", "Uppsala"]
    )
    long = visits.assign(Riket=visits.sum(axis=1), time=HOURS).melt(
        "time", var_name="region", value_name="visits"
    )
    demand = demand_of(tmp_path, long)
    assert demand.agents == list(visits.columns)
    assert "'Riket' is the sum of the others: left out." in demand.notes


def test_counters_beside_gauges(tmp_path: Path) -> None:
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


def test_years_without_their_century(tmp_path: Path) -> None:
    times = HOURS.strftime("%Y-%m-%d %H:%M:%S").str.replace("2024", "0024")
    assert demand_of(tmp_path, pd.DataFrame({"created": times, "kwh": 2.5})).times[0] == "2024-03-01T00:00:00"


def test_a_row_that_sums_up_the_others_is_none_of_them(tmp_path: Path) -> None:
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


def test_what_is_read_and_what_is_used_count_once(tmp_path: Path) -> None:
    used = np.random.default_rng(0).integers(0, 9, 400)
    table = pd.DataFrame({"time": HOURS, "meter reading": 700 + used.cumsum() - used, "used kWh": used})
    demand = demand_of(tmp_path, table)
    assert demand.amounts.sum(axis=(1, 2)).tolist() == used.tolist()


def test_ends_of_months_are_steps(tmp_path: Path) -> None:
    ends = pd.date_range("2020-01-31", periods=40, freq="ME")
    demand = demand_of(tmp_path, pd.DataFrame({"date": ends, "calls": 1 + np.arange(40) % 7}))
    assert demand.amounts[:, 0, 0].tolist() == [1 + n % 7 for n in range(40)]


def test_a_column_that_is_named_as_the_time_is_the_time(tmp_path: Path) -> None:
    moments = np.append(np.zeros(300), np.sort(np.random.default_rng(0).integers(0, 90_000, 100)))
    table = pd.DataFrame({"x": moments.astype(int), "user": ["a", "b"] * 200, "n": 2})
    assert demand_of(tmp_path, table, time="x").amounts.sum() == 800.0


def test_times_of_day_may_go_on_without_their_days(tmp_path: Path) -> None:
    clock = [f"{n // 4 % 24}:{15 * (n % 4):02d}" for n in range(1, 481)]
    table = pd.DataFrame({"time": clock, "usage": 1 + np.arange(480) % 7})
    demand = demand_of(tmp_path, table)
    assert (demand.times[0], demand.times[-1], demand.step_seconds) == ("900", "432000", None)
    assert demand.amounts[:, 0, 0].tolist() == table["usage"].tolist()


def test_a_number_that_is_called_a_timestamp_is_no_amount(tmp_path: Path) -> None:
    moments = np.sort(np.random.default_rng(0).integers(0, 10**10, 900))
    table = pd.DataFrame({"job_id": np.arange(900) * 7 + 10**9, "timestamp": moments})
    table["datetime"] = pd.Timestamp("2024-03-01") + pd.to_timedelta(moments, unit="us")
    assert demand_of(tmp_path, table).amounts.sum() == 900.0


def test_a_name_that_is_mistyped_once_is_no_other_one(tmp_path: Path) -> None:
    table = pd.DataFrame({"time": HOURS, "team": ["a", "b"] * 200, "type": "cpu", "n": 2})
    table.loc[7, "type"] = "cqu"
    table.loc[0, "team"] = "A."
    demand = demand_of(tmp_path, table)
    assert (demand.agents, demand.resources, demand.amounts.sum()) == (["a", "b"], ["n"], 800.0)


def test_nights_that_are_left_out_as_nobody_asked_are_no_gaps(tmp_path: Path) -> None:
    """Few ask at night: most of these hours have a row, as those by day, and none says 0."""
    by_day = (HOURS.hour > 6) & (HOURS.hour < 22)
    calls = np.random.default_rng(0).poisson(np.where(by_day, 12.0, 0.9))
    table = pd.DataFrame({"time": HOURS, "calls": calls})
    assert not demand_of(tmp_path, table[calls > 0]).gaps.any()
    table = table.drop(index=[7, 31])
    assert np.flatnonzero(demand_of(tmp_path, table).gaps).tolist() == [7, 31]  # others say 0


def rides() -> pd.DataFrame:
    """Return rides of two kinds in each hour, which `kinds` of weather and the calendar describe."""
    rng = np.random.default_rng(0)
    table = pd.DataFrame({"time": HOURS, "month": HOURS.month_name(), "warm": rng.random(400).round(2)})
    table["sky"] = np.where(HOURS.day_of_year % 3 == 0, "grey", "blue")
    return table.assign(guests=rng.integers(0, 90, 400), members=rng.integers(0, 300, 400))


def test_a_sum_shows_which_columns_are_amounts_and_the_calendar_asks_for_nothing(tmp_path: Path) -> None:
    table = rides()
    table["cnt"] = table["guests"] + table["members"]
    demand = demand_of(tmp_path, table)
    assert (demand.agents, demand.amounts.sum()) == (["guests", "members"], table["cnt"].sum())


def test_rows_that_say_again_what_others_say_count_once(tmp_path: Path) -> None:
    """There is a row for each remark about an hour, with the same number."""
    table = pd.DataFrame({"time": HOURS, "traffic": np.random.default_rng(0).integers(0, 999, 400)})
    again = table[::7]
    demand = demand_of(tmp_path, pd.concat([table, again]).sort_values("time"))
    assert demand.amounts[:, 0, 0].tolist() == table["traffic"].tolist()
    assert f"{len(again)} of {400 + len(again)} rows repeat others: they count once." in demand.notes


def test_the_time_of_calls_stands_beside_their_day(tmp_path: Path) -> None:
    """A number from 1 to 24 beside them is the agent who took the call, not the hour."""
    rng = np.random.default_rng(0)
    moments = pd.Timestamp("2024-03-01") + pd.to_timedelta(rng.integers(0, 20 * 24, 3000), unit="h")
    moments = moments[(moments.hour > 7) & (moments.hour < 20)]
    moments += pd.to_timedelta(rng.integers(0, 60, len(moments)), unit="min")
    table = pd.DataFrame({"Date": moments.date, "Call Time": moments.time, "place": "a"})
    table["Agent ID"] = rng.integers(1, 25, len(table))
    table.loc[::2, "place"] = "b"
    demand = demand_of(tmp_path, table.assign(seats=2))
    assert (len(demand.agents), demand.step_seconds) == (24, 3600.0)
    assert demand.times[0] == f"{moments.min().floor('h'):%Y-%m-%dT%H:%M:%S}"


@pytest.mark.parametrize("names", [False, True])
def test_years_and_months_in_columns_of_their_own(tmp_path: Path, names: bool) -> None:
    months = pd.date_range("2020-01-01", periods=40, freq="MS")
    table = pd.DataFrame({"YEAR": months.year, "MONTH": months.month_name() if names else months.month})
    demand = demand_of(tmp_path, table.assign(sales=1 + np.arange(40) % 7))
    assert demand.amounts[:, 0, 0].tolist() == [1 + n % 7 for n in range(40)]


def test_rates_are_no_lengths_of_time(tmp_path: Path) -> None:
    rng = np.random.default_rng(0)
    table = pd.DataFrame({"time": HOURS.repeat(2), "card": ["eth0", "eth1"] * 400, "interval": 3600})
    table["rxkB/s"], table["kbits_per_sec_out"] = rng.gamma(2, 9, 800), rng.gamma(2, 9, 800)
    demand = demand_of(tmp_path, table)
    assert (demand.agents, demand.resources) == (["eth0", "eth1"], ["rxkB/s", "kbits_per_sec_out"])


def free_places(kept: float) -> pd.DataFrame:
    """Return how many places 40 car parks have, of which a part of the changes is written."""
    rng = np.random.default_rng(0)
    walk = 500 + 200 * np.sin(np.arange(400) / 30)[:, None].round(2) + rng.integers(-3, 4, (400, 40))
    names = ["Port", "Post", *(f"P{n}" for n in range(38))]
    shown = pd.DataFrame(walk, columns=names).astype(float).where(rng.random((400, 40)) < kept)
    shown.iloc[0] = walk[0]
    moments = pd.Timestamp("2024-03-01") + pd.to_timedelta(rng.integers(30, 900, 400).cumsum(), unit="s")
    return shown.assign(time=moments)


@pytest.mark.parametrize("kept", [1.0, 0.2], ids=["all", "changes"])
def test_what_changes_slowly_is_a_level_whenever_it_is_read(tmp_path: Path, kept: float) -> None:
    demand = demand_of(tmp_path, free_places(kept))
    assert {"Port", "Post"} < set(demand.agents)
    assert any("the mean of each" in note for note in demand.notes)
    assert np.median(demand.amounts[1:]) == pytest.approx(500, abs=60)


def test_who_asks_does_so_again(tmp_path: Path) -> None:
    """Rides have nearly as many destinations, none of which is a team."""
    rng = np.random.default_rng(0)
    times = pd.Timestamp("2024-03-01") + pd.to_timedelta(np.sort(rng.integers(0, 90 * 24, 276)), unit="h")
    rides = pd.DataFrame({"time": times, "to": [f"{n} Main Street" for n in rng.integers(0, 150, 276)]})
    demand = demand_of(tmp_path, rides)
    assert (demand.agents, demand.amounts.sum()) == (["units"], 276.0)


def test_shares_are_no_demand_beside_the_numbers_that_they_are_of(tmp_path: Path) -> None:
    """Nor is any of several totals the sum of the others."""
    rng = np.random.default_rng(0)
    table = pd.DataFrame({"time": HOURS})
    for name, most in (("Trains: Total Riders", 9000), ("Buses: Total Riders", 400)):
        table[name] = rng.integers(0, most, 400)
        table[f"{name[:5]}: % of last year"] = rng.integers(50, 150, 400)
    assert demand_of(tmp_path, table).agents == ["Trains: Total Riders", "Buses: Total Riders"]


def test_meters_of_large_and_small_customers_ask(tmp_path: Path) -> None:
    """Their names come of what they read, as names of ranges do, but there is much between them."""
    rng = np.random.default_rng(0)
    names = np.tile(["pump", "oven", "car"], 300)
    when = np.sort(rng.uniform(1.71e9, 1.7102e9, 900))
    watts = np.tile([900, 200, 3000], 300) + rng.integers(-40, 40, 900)
    table = pd.DataFrame({"thing": names, "state": watts, "time": pd.to_datetime(when, unit="s")})
    assert demand_of(tmp_path, table.sort_values("thing")).agents == ["car", "oven", "pump"]


def test_quarters(tmp_path: Path) -> None:
    names = [f"{1998 + n // 4} Q{1 + n % 4}" for n in range(40)]
    table = pd.DataFrame({"Quarter": names, "trips": 1 + np.arange(40) % 7})
    assert demand_of(tmp_path, table).amounts[:, 0, 0].tolist() == [1 + n % 7 for n in range(40)]


def test_years_stand_across_and_months_below(tmp_path: Path) -> None:
    """A row of their sums has no month."""
    months = pd.date_range("2000-01-01", "2009-12-01", freq="MS").month_name()[:12]
    births = pd.DataFrame(np.random.default_rng(0).integers(100, 900, (12, 10)), columns=range(2000, 2010))
    births.insert(0, "Month", months)
    births.loc[12] = ["Total", *births.iloc[:, 1:].sum()]
    demand = demand_of(tmp_path, births)
    assert demand.amounts[:, 0, 0].tolist() == births.iloc[:12, 1:].to_numpy().T.ravel().tolist()


def test_months_by_name_and_first_days_of_months(tmp_path: Path) -> None:
    """Of 01/02/2024 and the first days of other months, nobody means eleven days of January."""
    months = pd.date_range("2020-01-01", periods=40, freq="MS")
    for form in ("%b %Y", "%B-%Y", "%d/%m/%Y"):
        table = pd.DataFrame({"month": months.strftime(form), "nights": 1 + np.arange(40) % 7})
        assert demand_of(tmp_path, table).amounts[:, 0, 0].tolist() == [1 + n % 7 for n in range(40)]


def test_a_sum_of_some_columns_is_none_of_them(tmp_path: Path) -> None:
    rng = np.random.default_rng(0)
    table = pd.DataFrame(rng.integers(0, 99, (400, 3)), columns=["coal", "wind", "sun"])
    table["wind+sun"] = table["wind"] + table["sun"]
    table.loc[:99, ["sun", "wind+sun"]] = np.nan
    demand = demand_of(tmp_path, table.assign(time=HOURS))
    assert demand.amounts.sum() == table[["coal", "wind", "sun"]].sum().sum()
    assert "wind+sun (a total of the others)" in "\n".join(demand.notes)


def test_days_that_are_not_all_known_do_not_ask(tmp_path: Path) -> None:
    days = pd.date_range("2020-01-01", "2022-12-31")
    table = pd.DataFrame({"year": days.year, "month": days.month, "day": days.day.astype(float)})
    table.loc[700:, "day"] = np.nan
    table.loc[30, "day"] = 99
    births = pd.Series(1 + np.arange(len(days)) % 7, days)
    demand = demand_of(tmp_path, table.assign(births=births.to_numpy()))
    assert demand.amounts[:, 0, 0].tolist() == births.resample("MS").sum().tolist()


def test_entries_with_a_day_and_a_time_last_as_long_as_they_say(tmp_path: Path) -> None:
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
def test_totals_with_a_date_are_not_agents(tmp_path: Path, names: list[str]) -> None:
    """A subtotal follows each week, and a total the last day."""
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


def test_store_1_and_store_1_point_0_are_one_agent(tmp_path: Path) -> None:
    """So it is where exports were appended to each other, of which one had an empty cell."""
    stores = ["1", "2"] * 200 + ["1.0", "2.0"] * 200
    table = pd.DataFrame({"time": HOURS.repeat(2), "store": stores, "jobs": "small", "sales": 3})
    assert demand_of(tmp_path, table).agents == ["1", "2"]
    assert demand_of(tmp_path, table, kind="jobs").agents == ["1 / small", "2 / small"]


def test_rows_without_an_amount_are_counted_however_many_they_are(tmp_path: Path) -> None:
    table = pd.DataFrame({"time": HOURS.repeat(2), "team": [*"ab"] * 400, "kWh": [1, 2, 3, None] * 200})
    assert (
        "200 of 800 rows have nothing in 'kWh', such as line 5: left out." in demand_of(tmp_path, table).notes
    )
