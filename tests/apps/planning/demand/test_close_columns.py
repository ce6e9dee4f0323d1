"""Columns that are easily mistaken for the end time, the amount or the agent."""

from pathlib import Path

import numpy as np
import pandas as pd
import pytest

from camac_dra.utils.errors import TraceError
from tests.apps.planning.demand.synthetic import counts, doubtful_demand
from tests.apps.planning.demand.test_roles import HOURS, demand_of, event_times

DAYS = pd.date_range("2024-01-01", periods=200)


def jobs() -> pd.DataFrame:
    submitted = event_times(400)
    ended = submitted + pd.to_timedelta(3_600 + 9 * counts(), unit="s")
    return pd.DataFrame({"submit": submitted, "user": [*"abcd"] * 100, "end": ended})


def orders(**later: int) -> pd.DataFrame:
    placed = event_times(400, 100).normalize()
    table = pd.DataFrame({"placed": placed, "store": np.array([*"abc"])[counts() % 3]})
    for name, most in later.items():
        table[name] = placed + pd.to_timedelta(counts(most=most, seed=most), unit="D")
    return table


def sites(*names: str) -> pd.DataFrame:
    table = pd.DataFrame({"date": DAYS.repeat(2), "site": [*"ab"] * 200})
    return table.assign(**{name: counts(seed=seed) for seed, name in enumerate(names)})


def test_summary_names_the_end_or_duration_column(tmp_path: Path) -> None:
    table = jobs().assign(cpus=counts(most=9))
    assert demand_of(tmp_path, table).notes[0].endswith("; rows end at end")
    table = table.drop(columns="end").assign(runtime=900 * counts(most=9))
    assert demand_of(tmp_path, table).notes[0].endswith("; rows last for runtime")


def test_two_end_time_columns_are_merged_if_each_row_fills_only_one(tmp_path: Path) -> None:
    table = jobs().assign(cpus=counts(most=9))
    failed = counts(seed=3) % 5 == 0
    split = table.assign(completed=table["end"].where(~failed), failed=table["end"].where(failed))
    demand = demand_of(tmp_path, split.drop(columns="end"))
    assert demand.notes[0].endswith("rows end at completed and failed")
    np.testing.assert_allclose(demand.amounts, demand_of(tmp_path, table).amounts)


def test_default_demand_is_the_number_of_running_jobs_rather_than_their_average_memory(
    tmp_path: Path,
) -> None:
    demand = doubtful_demand("amount is ambiguous", tmp_path, jobs().assign(avg_mem=counts(seed=4)))
    assert (demand.resources, demand.close) == (["units"], {"amount": ("held:rows", "avg_mem")})


def test_order_counts_once_even_if_it_has_a_later_due_date(tmp_path: Path) -> None:
    assert demand_of(tmp_path, orders(required_date=9)).amounts.sum() == 400


def test_orders_get_a_duration_only_when_the_time_option_names_an_end_column(tmp_path: Path) -> None:
    table = orders(paid_on=9).rename(columns={"placed": "order_date"})
    assert demand_of(tmp_path, table).amounts.sum() == 400
    assert demand_of(tmp_path, table, time="order_date,paid_on").amounts.sum() > 800


def test_reader_offers_to_count_rows_when_it_is_unsure_of_the_end_time_column(tmp_path: Path) -> None:
    assert doubtful_demand("amount is ambiguous", tmp_path, orders(seen=9)).close == {
        "amount": ("held:rows", "rows")
    }
    assert not demand_of(tmp_path, orders(closed=9)).close


@pytest.mark.parametrize("name", ["customer_id", "payment_id"])
def test_identifier_is_not_mistaken_for_money(tmp_path: Path, name: str) -> None:
    demand = demand_of(tmp_path, orders().assign(**{name: counts(seed=5)}))
    assert (demand.amounts.sum(), demand.close.get("amount")) == (400, None)


def test_only_one_column_is_used_if_several_summarize_the_same_metric(tmp_path: Path) -> None:
    table = sites("beds_used_avg", "beds_used_sum", "beds_used_coverage", "beds_avg")
    table["beds_avg"] += table["beds_used_avg"]
    assert demand_of(tmp_path, table).resources == ["beds_used_avg"]


def test_metric_with_the_shortest_heading_is_read_as_the_demand_by_default(tmp_path: Path) -> None:
    kinds = ("beds", "icu_beds", "rooms", "icu_rooms", "seats", "machines")
    names = [*(f"adult_and_paediatric_{kind}_occupied" for kind in kinds), "beds_used"]
    table = sites(*names)
    demand = doubtful_demand("amount is ambiguous", tmp_path, table)
    assert demand.close == {"amount": ("beds_used", "3,4,5,6,7,8,9")}
    assert demand_of(tmp_path, table, amount=demand.close["amount"][1]).resources == names


def test_every_product_column_becomes_a_resource_by_default(tmp_path: Path) -> None:
    names = ["tea", "milk", "bread", "rice", "eggs", "soap", "salt"]
    demand = demand_of(tmp_path, sites(*names))
    assert (demand.resources, demand.close["amount"][1]) == (names, "tea")


def test_total_column_is_detected_even_if_some_rows_do_not_add_up(tmp_path: Path) -> None:
    table = sites("farm water", "home water", "mill water")
    table["water"] = table.iloc[:, 2:].sum(axis=1) + 15 * (np.arange(400) % 10 == 0)
    assert demand_of(tmp_path, table).resources == ["water"]


def test_per_capita_amount_is_not_a_resource(tmp_path: Path) -> None:
    demand = demand_of(tmp_path, sites("water", "water per capita"))
    assert demand.resources == ["water"]


def test_agent_is_kept_when_subtotal_columns_cover_only_the_other_agents(tmp_path: Path) -> None:
    names = ["ash", "elm", "pike", "eel", "bee"]
    table = sites(*names).drop(columns="site").assign(date=HOURS)
    table["trees"] = table["ash"] + table["elm"]
    table["fish"] = table["pike"] + table["eel"]
    assert demand_of(tmp_path, table).agents == names


def test_rows_are_grouped_into_agents_by_hospital_rather_than_by_medical_condition(tmp_path: Path) -> None:
    table = jobs().drop(columns="user").assign(condition_group=np.array([*"abcdefg"])[counts(seed=6) % 7])
    table["hospital_id"] = [f"H{number}" for number in counts(most=90, seed=7)]
    assert demand_of(tmp_path, table).agents[0] == "H1"


def test_consumption_column_is_recognized_by_its_estonian_heading(tmp_path: Path) -> None:
    table = pd.DataFrame({"aeg": HOURS, "Tarbimine": counts(), "Tootmine": counts(seed=1)})
    assert demand_of(tmp_path, table).agents == ["Tarbimine"]


def test_unsorted_times_of_day_are_read_as_one_day(tmp_path: Path) -> None:
    clock = pd.date_range("2024-01-01", periods=400, freq="min").strftime("%H:%M")
    table = pd.DataFrame({"time": clock, "requests": counts()}).sample(frac=1, random_state=0)
    np.testing.assert_array_equal(demand_of(tmp_path, table).amounts.ravel(), counts())
    twice = pd.concat([table, table.assign(requests=1)])
    assert (
        demand_of(tmp_path, twice, time="time", amount="sum:requests").amounts.sum() == counts().sum() + 400
    )


def test_export_timestamps_are_not_used_as_the_time(tmp_path: Path) -> None:
    table = orders().assign(created_at=pd.date_range("2024-02-29 12:00", periods=400, freq="7us"))
    assert demand_of(tmp_path, table).notes[0].split()[1] == "placed"


def test_appointment_counts_once_even_if_it_has_both_a_scheduled_and_an_arrival_time(tmp_path: Path) -> None:
    table = orders()
    planned = DAYS[0] + pd.to_timedelta(8 + counts(most=9, seed=2), unit="h")
    arrived = planned + pd.to_timedelta(counts(most=30, seed=3) - 20, unit="min")
    table["slot_time"], table["arrival_time"] = planned.strftime("%H:%M"), arrived.strftime("%H:%M")
    assert demand_of(tmp_path, table).amounts.sum() == 400


@pytest.mark.parametrize(("name", "other"), [("department", "group"), ("clinician", "session_type")])
def test_departments_and_clinicians_are_agents(tmp_path: Path, name: str, other: str) -> None:
    table = pd.DataFrame({"time": event_times(400), other: np.array([*"uv"])[counts(seed=2) % 2]})
    table[name] = np.array([*"abcdef"])[counts() % 6]
    assert demand_of(tmp_path, table).agents == [*"abcdef"]


def test_orders_are_dated_by_the_order_date_rather_than_the_start_of_the_month(tmp_path: Path) -> None:
    table = pd.DataFrame({"order_date": event_times(400, 700).normalize(), "quantity": counts()})
    table["order_month_start"] = table["order_date"].dt.to_period("M").dt.start_time
    assert len(demand_of(tmp_path, table).times) > 24 * 2


def test_mean_column_is_not_an_agent(tmp_path: Path) -> None:
    pods = pd.DataFrame({f"Pod {n}": counts(seed=n) / 1_000 for n in range(3)})
    table = pods.assign(time=HOURS, avg=pods.mean(axis=1))
    assert demand_of(tmp_path, table).agents == ["Pod 0", "Pod 1", "Pod 2"]


def test_column_named_special_ward_is_kept_as_an_agent(tmp_path: Path) -> None:
    wards = ["General Ward", "Special Ward", "Rehabilitation Ward"]
    table = pd.DataFrame({"day": DAYS} | {ward: counts(200, 9, seed) for seed, ward in enumerate(wards)})
    assert sorted(demand_of(tmp_path, table).agents) == sorted(wards)


def test_rows_with_foreign_month_names_are_never_silently_dropped(tmp_path: Path) -> None:
    names = "Januari Februari Maret April Mei Juni Juli Agustus September Oktober November Desember".split()
    table = pd.DataFrame({"year": np.repeat([2022, 2023], 12), "month": names * 2, "m3": counts(24)})
    assert demand_of(tmp_path, table).amounts.sum() == table["m3"].sum()
    with pytest.raises(TraceError, match=r"table\.csv"):
        demand_of(tmp_path, table.replace({"Mei": "Toukokuu", "Juni": "Kesakuu"}))
