"""Tables that resemble another kind of table, and could be silently misread."""

from collections.abc import Mapping
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

from camac_dra.apps.planning.demand.inference.sums import sums_among
from camac_dra.apps.planning.demand.reading import read_demand
from camac_dra.apps.planning.demand.series import Demand
from camac_dra.tables.io import files
from camac_dra.tables.options import Columns
from camac_dra.utils.errors import TraceError
from tests.apps.planning.demand.synthetic import counts, doubtful_demand, event_times_after

HOURS = pd.date_range("2024-04-10", periods=400, freq="h")


def event_times(rows: int = 400, days: int = 20) -> pd.DatetimeIndex:
    return event_times_after(HOURS[0], rows, days)


def demand_of(folder: Path, table: Mapping[str, object], **columns: str) -> Demand:
    pd.DataFrame(table).to_csv(folder / "table.csv", index=False)
    return read_demand(folder / "table.csv", Columns(**columns))


def notes_of(demand: Demand) -> str:
    return "\n".join(demand.notes)


def test_utilization_column_is_ignored_if_it_equals_power_divided_by_rated_power(tmp_path: Path) -> None:
    power = counts() / 30
    table = {"time": HOURS, "power": power, "utilization": (power / 35.5).round(4)}
    assert demand_of(tmp_path, table | {"rated": 35.5}).agents == ["power"]
    assert doubtful_demand("amount is ambiguous", tmp_path, table).close == {
        "amount": ("utilization", "power")
    }


def test_product_codes_in_headings_are_read_as_agent_names(tmp_path: Path) -> None:
    names = ["A10BC", "N02XY", "N07Z", "R11"]
    demand = demand_of(tmp_path, {"time": HOURS} | {one: counts(seed=n) for n, one in enumerate(names)})
    assert (demand.agents, demand.close) == (names, {})


def test_seasonally_adjusted_columns_are_left_out_by_default(tmp_path: Path) -> None:
    plain = {"north": 900 + counts(48), "south": 3000 + counts(48, seed=1)}
    copies = {f"{name}_sa": values + counts(48, 200, seed=2) - 100 for name, values in plain.items()}
    demand = doubtful_demand(
        "amount is ambiguous",
        tmp_path,
        {"month": pd.date_range("2019-03", periods=48, freq="MS")} | plain | copies,
    )
    assert demand.agents == ["north", "south"]
    assert demand.close == {"amount": ("north,south", "north,south,north_sa,south_sa")}
    assert "2019-03 to 2023-02, 48 steps" in demand.notes[0]


def test_count_of_occupied_places_is_preferred_to_a_count_of_reporting_sites(tmp_path: Path) -> None:
    table = {"datum": HOURS.repeat(2), "klinik": [*"ab"] * 400, "anzahl_melder": counts(800, 30)}
    demand = demand_of(tmp_path, table | {"plaetze_belegt": counts(800, seed=1)})
    assert demand.resources == ["plaetze_belegt"]
    assert "amount" in demand.close


def test_occupancy_samples_are_averaged_even_if_each_also_has_a_download_time(tmp_path: Path) -> None:
    read = event_times(3000, days=10)
    table = {"time": read, "garage": np.array([*"ab"])[counts(3000) % 2], "occupied": 100 + counts(3000)}
    demand = demand_of(tmp_path, table | {"fetched": read + pd.to_timedelta(counts(3000, seed=3), unit="s")})
    assert "the mean of each" in notes_of(demand)
    assert demand.amounts.mean() == pytest.approx(550, rel=0.05)


def test_reader_offers_to_sum_or_average_an_occupancy_column_in_an_event_log(tmp_path: Path) -> None:
    table = {"time": event_times(), "record": [f"r{n}" for n in range(400)], "occupied": counts()}
    assert doubtful_demand("amount is ambiguous", tmp_path, table).close == {
        "amount": ("sum:occupied", "mean:occupied")
    }


def test_agents_are_all_kept_when_their_demand_is_almost_always_zero(tmp_path: Path) -> None:
    rare = np.zeros((3, 400))
    rare[0, [10, 20]] = 20
    rare[1, [30, 40]] = 30
    rare[2, [50, 60]] = 70
    table = {"time": HOURS.repeat(3), "site": [*"abc"] * 400, "kWh": rare.T.ravel()}
    assert demand_of(tmp_path, table).agents == [*"abc"]


@pytest.mark.parametrize("swapped", [40, 200])
def test_error_for_mixed_day_first_and_month_first_dates_gives_an_example_of_each(
    tmp_path: Path, swapped: int
) -> None:
    days = pd.date_range("2022-01-01", periods=400)
    dates = [*days[:swapped].strftime("%d/%m/%Y"), *days[swapped:].strftime("%m/%d/%Y")]
    with pytest.raises(
        TraceError, match=r"formats: the day comes first in '13/01/2022' \(line 14\), but the"
    ):
        demand_of(tmp_path, {"date": dates, "calls": counts()})


@pytest.mark.slow
def test_daylight_saving_gap_is_interpolated_when_rows_give_the_end_of_each_hour(
    tmp_path: Path,
) -> None:
    ends = pd.date_range("2021-03-10 01:00", periods=200, freq="h").drop(pd.Timestamp("2021-03-14 03:00"))
    demand = demand_of(tmp_path, {"hour ending": ends, "load": 2 * counts(199)})
    place = demand.times.index("2021-03-14T03:00:00")
    load = demand.amounts.ravel()
    assert load[place] == (load[place - 1] + load[place + 1]) / 2


def test_summary_reports_demand_cut_off_at_the_end_of_the_table(tmp_path: Path) -> None:
    hours = np.append(np.full(399, 2), 402)  # 401 of 1,200 hours come after the last step
    table = {"submit": HOURS, "user": "a", "cpus": 2000, "gpus": 4, "duration": 3600 * hours}
    notes = notes_of(demand_of(tmp_path, table, amount="cpus,gpus"))
    assert "1 of 400 rows runs past the final step, so 33.4% of the demand is cut off." in notes
    assert "3,995; 7.99 on average" in notes


def test_identical_array_jobs_are_all_counted(tmp_path: Path) -> None:
    cpus = counts(most=64).repeat(3)
    assert (
        doubtful_demand(
            "runtime or end", tmp_path, {"submit": event_times().repeat(3), "cpus": cpus}
        ).amounts.sum()
        == cpus.sum()
    )


def test_submit_time_is_preferred_to_a_column_of_small_numbers(tmp_path: Path) -> None:
    table = {"user": np.array([*"abc"])[counts() % 3], "gpus": counts(most=5, seed=1)}
    table |= {"submit_time": counts(most=20_000, seed=2), "duration": counts(seed=3)}
    demand = doubtful_demand("no time unit", tmp_path, {**table, "interval": 4 + counts(most=22, seed=4)})
    assert demand.notes[0].startswith("when      submit_time")
    assert "duration (" not in notes_of(demand)
    assert "'submit_time' has no time unit. Pass --time seconds:submit_time" in demand.doubts[0]


def test_receipt_number_is_not_mistaken_for_a_cumulative_counter(tmp_path: Path) -> None:
    items = counts(1500, 3)  # of each receipt
    table = {"time": event_times(1500, days=60).repeat(items), "kuitti": np.arange(1, 1501).repeat(items)}
    demand = demand_of(tmp_path, {**table, "item": np.array([*"abcdef"])[counts(items.sum(), seed=1) % 6]})
    assert demand.amounts.sum() == items.sum()


def test_energy_is_spread_between_the_start_and_end_columns_named_by_the_time_option(tmp_path: Path) -> None:
    ends = pd.Series(HOURS[::8] + pd.Timedelta(hours=16))
    ends[10] = pd.NaT
    table = {"plugin": HOURS[::8], "plugout": ends, "kWh": 10}
    demand = demand_of(tmp_path, table, time="plugin,plugout")
    assert demand.amounts.ravel()[[0, 1, 2, 10, 11]] == pytest.approx([5, 10, 10, 15, 5], abs=0.01)
    assert demand.amounts.sum() == pytest.approx(500, abs=0.01)
    assert "1 of 50 rows has no usable end in plugout: counted at the start." in demand.notes


def test_summary_reports_an_unusable_column_in_the_time_option(tmp_path: Path) -> None:
    table = {"time": HOURS, "end": "open", "kWh": counts()}
    assert "--time: 'end' is not used: it is neither a time of day" in notes_of(
        demand_of(tmp_path, table, time="time,end")
    )


@pytest.mark.parametrize(("cell", "mebibytes"), [("4G", 4096), ("4Gn", 8192), ("500Mc", 4000), ("0n", 0)])
def test_slurm_memory_requests_are_converted_to_mebibytes_per_job(
    tmp_path: Path, cell: str, mebibytes: int
) -> None:
    memory = [cell, *(f"{n}M" for n in counts(399))]
    table = {"Submit": HOURS, "User": "a", "NNodes": 2, "ReqCPUS": 8, "ReqMem": memory}
    assert doubtful_demand("runtime or end", tmp_path, table, amount="ReqMem").amounts[0].sum() == mebibytes


def test_ocpp_meter_values_are_cumulative_per_charge_point(tmp_path: Path) -> None:
    used = counts(800).reshape(400, 2)
    table = {"timestamp": HOURS.repeat(2).strftime("%Y-%m-%dT%H:%M:%SZ"), "connectorId": 1}
    table |= {"chargePointId": ["CP1", "CP2"] * 400, "measurand": "Energy.Active.Import.Register"}
    demand = demand_of(tmp_path, table | {"value": (50_000 + used.cumsum(axis=0)).ravel(), "unit": "Wh"})
    assert demand.agents == ["CP1", "CP2"]
    assert demand.amounts.sum() == used[1:].sum()


def test_ocpp_transactions_use_the_difference_of_their_meter_readings(tmp_path: Path) -> None:
    point = counts() % 4
    used = 20 * counts(seed=1)
    start = event_times()
    stop = 100_000 * (1 + point) + pd.Series(used).groupby(point).cumsum()
    table = {"transactionId": np.arange(400), "chargePointId": [f"CP{n}" for n in point], "connectorId": 1}
    table |= {"startTimestamp": start, "stopTimestamp": start + pd.to_timedelta(counts(most=50), unit="min")}
    demand = demand_of(tmp_path, table | {"meterStart": stop - used, "meterStop": stop})
    assert demand.agents == ["CP0", "CP1", "CP2", "CP3"]
    assert demand.amounts.sum() == used.sum()


def test_summary_says_whether_empty_cells_count_as_missing_readings_or_as_zero_demand(tmp_path: Path) -> None:
    flow = 50.5 + np.arange(400) % 24
    rare = np.where(np.arange(400) % 2, counts(), np.nan)
    broken = np.where((np.arange(400) >= 100) & (np.arange(400) < 150), np.nan, flow)
    demand = demand_of(tmp_path, {"time": HOURS, "north": broken, "south": counts(seed=1), "west": rare})
    assert demand.amounts[:, 0, 0] == pytest.approx(flow)
    assert demand.amounts[:, 2, 0] == pytest.approx(np.nan_to_num(rare))
    assert "50 of 1,200 cells have no amount: treated as missing readings" in notes_of(demand)
    assert "200 of 1,200 cells have no amount: treated as zero demand" in notes_of(demand)


def test_old_rows_without_an_end_time_are_left_out_only_on_request(tmp_path: Path) -> None:
    ends = (event_times() + pd.to_timedelta(60 + counts(most=60), unit="min")).where(np.arange(400) % 2 == 0)
    table = {"start": event_times(), "end": ends, "zone": np.array(["a", "b"])[counts(seed=3) % 2]}
    demand = doubtful_demand("200 of 400 rows have no usable end", tmp_path, table)
    assert demand.amounts.sum() == pytest.approx(
        (ends - event_times()).total_seconds().dropna().to_numpy().sum() / 3600
    )
    assert demand_of(tmp_path, table, amount="rows").amounts.sum() == 400


def test_categories_that_would_count_demand_twice_are_left_out_of_the_resources(tmp_path: Path) -> None:
    parts = {name: counts(800, seed=n) for n, name in enumerate(["homes", "shops", "mills"])}
    total = sum(parts.values())
    wide = {"time": HOURS.repeat(2), "site": ["a", "b"] * 400, **parts, "Total": total}
    frame = pd.DataFrame(wide | {"regulated": total * counts(800, seed=7) // 900})
    long = frame.melt(["time", "site"], var_name="type", value_name="kWh")
    demand = demand_of(tmp_path, {str(name): cells for name, cells in long.items()}, agent="site")
    assert demand.resources == ["homes", "mills", "shops"]
    assert "'regulated' seems to be included in the other parts of 'Total'" in notes_of(demand)


def test_free_prefix_computes_demand_as_capacity_minus_free_units(tmp_path: Path) -> None:
    table = {"time": HOURS.repeat(2), "garage": ["a", "b"] * 400, "geometry.y": [47.61, 47.65] * 400}
    spaces = table | {"fs": counts(800)}
    limited = spaces | {"capacity": [900, 950] * 400}
    assert doubtful_demand("amount is ambiguous", tmp_path, limited).close == {"amount": ("fs", "free:fs")}
    assert demand_of(tmp_path, limited, amount="free:fs").amounts.sum() == 1850 * 400 - counts(800).sum()
    with pytest.raises(TraceError, match="no column has the capacity"):
        demand_of(tmp_path, spaces, amount="free:fs")


@pytest.mark.slow
def test_week_headings_are_read_as_times_only_in_a_table_without_a_time_column(tmp_path: Path) -> None:
    weeks = {f"W{n}": counts(30, seed=n) for n in range(52)}
    table = {"product": [f"P{n}" for n in range(30)], **weeks, "MIN": np.min([*weeks.values()], axis=0)}
    assert demand_of(tmp_path, table).amounts.shape == (52, 30, 1)
    assert demand_of(tmp_path, {"step": range(30), **weeks}).amounts.shape == (30, 52, 1)


def test_year_first_dates_are_recognized_despite_a_gap_in_the_data(tmp_path: Path) -> None:
    times = event_times(days=90)
    times = times[(times.month != 6) | (times.day > 20)]
    table = {"created": times.strftime("%y/%m/%d %H:%M:%S"), "kWh": counts(len(times))}
    assert demand_of(tmp_path, table).times[0].startswith("2024-04-10")


def test_overall_patient_count_is_offered_as_an_alternative_to_the_intensive_care_count(
    tmp_path: Path,
) -> None:
    table = {"date": HOURS.repeat(2), "province": ["a", "b"] * 400, "nr_reporting": counts(800, 9, seed=1)}
    beds = {"total_in": counts(800) + counts(800, seed=2), "total_in_icu": counts(800)}
    assert doubtful_demand("amount is ambiguous", tmp_path, table | beds).close == {
        "amount": ("total_in_icu", "total_in")
    }


def test_column_with_far_smaller_counts_than_the_others_is_left_out_by_default(tmp_path: Path) -> None:
    sectors = {name: counts(seed=n) for n, name in enumerate(["Retail", "Telecom", "Banking"])}
    demand = doubtful_demand(
        "amount is ambiguous", tmp_path, {"time": HOURS, **sectors, "#lines": counts(most=5, seed=5)}
    )
    assert demand.agents == [*sectors]
    assert demand.close["amount"][1].endswith("#lines")


def test_pbs_accounting_uses_only_finished_jobs(tmp_path: Path) -> None:
    path = tmp_path / "20240410"
    queued = "04/10/2024 00:00:00;Q;1.head;queue=batch\n"
    path.write_text(queued)
    with pytest.raises(TraceError, match="Torque or PBS accounting file has no finished job"):
        read_demand(path)
    jobs = [
        f"04/10/2024 00:00:00;E;{n}.head;user=u{n % 3} qtime={time} start={time + 5} end={time + 3605} "
        "total_execution_slots=4\n"
        for n, time in enumerate(event_times().as_unit("s").astype("int64"))
    ]
    path.write_text(queued + "".join(jobs))
    demand = read_demand(path)
    assert (demand.agents, demand.step_seconds) == (["u0", "u1", "u2"], 3600)
    assert demand.amounts.sum() == pytest.approx(1600)


def test_error_for_an_oversized_file_states_the_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(files, "MAX_BYTES", 1000)
    with pytest.raises(TraceError, match=r"has [\d,]+ bytes, but the limit is 1,000\. Export fewer"):
        demand_of(tmp_path, {"time": HOURS, "kWh": counts()})


def test_pod_has_no_demand_before_it_starts_or_after_it_ends(tmp_path: Path) -> None:
    table = {"time": HOURS} | {f"pod {n}": 5.5 + counts(seed=n) for n in range(3)}
    table["pod 1"][:10] = table["pod 1"][200] = table["pod 1"][-10:] = np.nan
    needs = demand_of(tmp_path, table).amounts[:, 1, 0]
    assert np.flatnonzero(needs == 0).tolist() == [*range(10), *range(390, 400)]


def test_node_range_and_job_state_columns_are_ignored_when_choosing_agents(tmp_path: Path) -> None:
    first = counts(most=8)
    table = {"submit": event_times(), "end": event_times() + pd.to_timedelta(counts(seed=1), unit="min")}
    table |= {"cpus": counts(most=9, seed=2), "allocated": [f"{n}-{n + 3}" for n in first]}
    table["final state"] = np.where(counts(seed=3) % 2, "COMPLETED", "FAILED")
    assert demand_of(tmp_path, table).agents == ["cpus"]


def test_job_demand_lasts_as_long_as_its_runtime(tmp_path: Path) -> None:
    running = event_times() + pd.to_timedelta(counts(most=50), unit="h")
    done = running + pd.to_timedelta(counts(most=200, seed=1), unit="min")
    demand = demand_of(tmp_path, {"Submit": event_times(), "Running": running, "Done": done, "gpus": 1})
    assert demand.amounts.sum() == pytest.approx(counts(most=200, seed=1).sum() / 60, rel=0.01)
    assert not demand.close


def test_start_time_is_taken_from_the_date_column_that_is_usually_earlier(tmp_path: Path) -> None:
    came = event_times(days=200).normalize()
    left = came + pd.to_timedelta(np.where(np.arange(400) % 10, counts(most=30), -9), unit="D")
    assert (
        notes_of(doubtful_demand("time is ambiguous", tmp_path, {"D.O.D": left, "D.O.A": came})).split()[1]
        == "D.O.A"
    )


def test_derived_columns_are_ignored_whatever_the_language_of_their_headings(tmp_path: Path) -> None:
    hours = pd.date_range("2024-11-25", periods=1000, freq="h")
    energy = counts(1000) / 50
    table = {"Ura": hours, "Leto": hours.year, "Mesec": hours.month, "Energija": energy}
    demand = demand_of(tmp_path, table | {"Moc": 4 * energy})
    assert (demand.agents, demand.close) == (["Energija"], {})
    assert (
        "Leto (depends on the date), Mesec (depends on the date), Moc (repeats another column)"
        in notes_of(demand)
    )


def test_columns_without_headings_are_resources_if_their_units_differ(tmp_path: Path) -> None:
    lines = [f"{at},{a % 100} %,{b} MiB" for at, a, b in zip(HOURS, counts(), counts(seed=1), strict=True)]
    (tmp_path / "table.csv").write_text("\n".join(lines))
    demand = read_demand(tmp_path / "table.csv")
    assert demand.amounts.sum(axis=0).tolist() == [[(counts() % 100).sum(), counts(seed=1).sum()]]


@pytest.mark.parametrize(
    "other",
    [
        {"cost": counts() * np.where(HOURS.hour < 7, 0.2, 0.3) / 30},
        {"consumption": (counts() / 30 * 1000).round() + counts(most=300, seed=4)},
        {"utilization_pct": counts(seed=1) / 9},
    ],
    ids=["its cost", "the same in Wh", "a ratio"],
)
def test_columns_derived_from_energy_are_ignored(tmp_path: Path, other: dict[str, np.ndarray]) -> None:
    table = {"time": HOURS, "station": "A", "consumed kWh": (counts() / 30).round()}
    demand = demand_of(tmp_path, table | other)
    assert demand.resources in (["consumed kWh"], ["consumption"])


@pytest.mark.parametrize(
    "other",
    [
        {"No of beds": 950 + counts(most=50, seed=1), "occupancy rate": counts(seed=2) / 9},
        {"ICU beds": counts(seed=1), "free beds": counts(seed=2)},
        {"average length of stay": counts(seed=1) / 99},
    ],
    ids=["beds", "kinds of beds", "a mean stay"],
)
def test_occupied_beds_column_is_preferred_to_related_columns(
    tmp_path: Path, other: dict[str, np.ndarray]
) -> None:
    days = pd.date_range("2024-01-01", periods=400)
    demand = demand_of(tmp_path, {"date": days, "occupied beds": counts()} | other)
    assert demand.amounts.ravel().tolist() == counts().tolist()


def test_sale_amounts_are_summed_even_if_they_change_slowly(tmp_path: Path) -> None:
    prices = (35 + 5 * np.sin(np.arange(400) / 30)).round(1)
    demand = demand_of(tmp_path, {"time": event_times(), "money": prices})
    assert demand.amounts.sum() == pytest.approx(prices.sum())


def test_consecutive_billing_periods_are_not_mistaken_for_jobs(tmp_path: Path) -> None:
    ends = HOURS[0] + pd.to_timedelta(np.cumsum(20 + counts(61, 30)), unit="D")
    bands = {f"P{n}": counts(60, seed=n) for n in range(1, 5)}
    demand = doubtful_demand("amount is ambiguous", tmp_path, {"start": ends[:-1], "end": ends[1:]} | bands)
    assert demand.amounts.sum() == sum(map(sum, bands.values()))
    assert demand.close == {"amount": ("P1,P2,P3,P4", "P1")}


def test_total_detection_excludes_an_unrelated_column_of_small_values() -> None:
    cost = 900 * counts(seed=1)
    profit = 700 * counts(seed=2)
    assert sums_among(np.array([counts(most=9), cost, profit, cost + profit], float)) == {3: [1, 2]}


@pytest.mark.parametrize("column", ["duration category", "category"])
def test_column_of_labels_such_as_low_and_high_is_ignored_when_choosing_resources(
    tmp_path: Path, column: str
) -> None:
    names = ["Low", "High"] if column == "category" else ["under 3 hours", "longer"]
    table = {"time": event_times(), "user": [f"u{n % 7}" for n in counts()], "kWh": counts(seed=1) / 7}
    assert demand_of(tmp_path, table | {column: np.array(names)[counts(seed=2) % 2]}).resources == ["kWh"]


def test_agent_about_as_large_as_all_others_combined_triggers_a_warning(tmp_path: Path) -> None:
    table = {name: counts(seed=n) for n, name in enumerate("abcde")}
    assert "as large as" not in notes_of(demand_of(tmp_path, {"time": HOURS} | table))
    table["00+"] = sum(table.values()) * np.linspace(1.02, 1.12, 400)
    assert "'00+' is about as large as all others" in notes_of(demand_of(tmp_path, {"time": HOURS} | table))


@pytest.mark.parametrize(
    "arrival", [40_000 + np.arange(400), np.sort(counts(most=40_000)) / 100], ids=["even", "uneven"]
)
def test_time_option_sets_the_unit_of_numeric_times(tmp_path: Path, arrival: np.ndarray) -> None:
    table = {"arrival": arrival, "tokens": counts(seed=1)}
    demand = demand_of(tmp_path, table, time="hours:arrival")
    assert (demand.step_seconds, demand.amounts.sum()) == (3600, counts(seed=1).sum())
    assert "assumed" not in notes_of(demand)


def test_time_option_accepts_a_unit_prefix_only_for_numeric_times(tmp_path: Path) -> None:
    table = {"arrival time": np.sort(counts(most=40_000)) / 100, "tokens": counts(seed=1)}
    assert "--time 'seconds:arrival time'" in doubtful_demand("no time unit", tmp_path, table).doubts[0]
    with pytest.raises(TraceError, match="a unit applies only to plain numbers, but 'at' contains dates"):
        demand_of(tmp_path, {"at": HOURS, "tokens": counts()}, time="days:at")


def test_gaps_between_bursts_of_readings_are_reported(tmp_path: Path) -> None:
    seconds = np.cumsum(50 + counts(most=20)) + 86_400 * (np.arange(400) // 100)
    demand = demand_of(tmp_path, {"time": HOURS[0] + pd.to_timedelta(seconds, "s"), "load": counts(seed=1)})
    assert "steps have no row" in notes_of(demand)


def test_stopped_container_has_no_demand(tmp_path: Path) -> None:
    times = HOURS[0] + pd.to_timedelta(np.cumsum(5 + counts(most=5)), "s")
    table = {"time": times, "container": np.where(times.minute < 30, "old", "new"), "load": 2.5 + counts()}
    demand = demand_of(tmp_path, table)
    assert demand.step_seconds == 60
    assert np.count_nonzero(demand.amounts, axis=(1, 2)).max() == 1


@pytest.mark.parametrize("name", ["num_occupied_beds", "num_rooms_sold"])
def test_occupancy_count_is_read_as_demand_even_next_to_an_occupancy_rate(tmp_path: Path, name: str) -> None:
    table = {"date": pd.date_range("2024-01-01", periods=400), "occupancy rate": counts(seed=1) / 900}
    assert demand_of(tmp_path, table | {name: counts()}).amounts.ravel().tolist() == counts().tolist()


def test_hyphenated_room_numbers_are_read_as_agents(tmp_path: Path) -> None:
    rooms = np.array(["1-101", "1-102", "2-101"])
    table = {"time": event_times(), "Lokal": rooms[counts() % 3], "kWh": counts(seed=1) / 7}
    assert demand_of(tmp_path, table).agents == rooms.tolist()
