"""End-to-end tests from a table to its demand, trace and configuration."""

import resource
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest

from camac_dra.apps.planning.demand.reading import read_demand
from camac_dra.apps.planning.demand.series import Demand
from camac_dra.config.config_loader import build_config
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.run import main
from camac_dra.tables.options import Columns
from camac_dra.utils.errors import TraceError

HOURS = [f"2024-03-{1 + hour // 24:02d} {hour % 24:02d}:00" for hour in range(48)]


def demand_of(folder: Path, text: str, **columns: str) -> Demand:
    (folder / "demand.csv").write_text(text, encoding="utf-8")
    return read_demand(folder / "demand.csv", Columns(**columns))


def long_table(separator: str = ",", comma: str = ".") -> str:
    """Return the demand of two teams: maps needs 1.5 CPUs, plus a GPU every other hour; search 3 CPUs."""
    rows = [["When", "Team", "Resource", "Amount"]]
    for number, hour in enumerate(HOURS):
        rows += [[hour, "maps", "cpu", f"1{comma}5"], [hour, "search", "cpu", "3"]]
        rows += [[hour, "maps", "gpu", "1"]] * (number % 2)
    return "\n".join(separator.join(row) for row in rows) + "\n"


@pytest.mark.parametrize(("separator", "comma"), [(",", "."), (";", ","), ("\t", ".")])
def test_long_table_is_read_with_any_separator(tmp_path: Path, separator: str, comma: str) -> None:
    demand = demand_of(tmp_path, "Exported by somebody\n\n" + long_table(separator, comma))
    assert (demand.agents, demand.resources, demand.step_seconds) == (
        ["maps", "search"],
        ["cpu", "gpu"],
        3600.0,
    )
    assert demand.amounts.shape == (48, 2, 2)
    assert demand.amounts[1].tolist() == [[1.5, 1.0], [3.0, 0.0]]
    assert demand.amounts.sum(axis=0).tolist() == [[72.0, 24.0], [144.0, 0.0]]
    assert demand.counted() == ["gpu"]
    assert demand.episode_length == 9  # a fifth of two days


@pytest.mark.parametrize("name", ["Ressource", "Was"])
def test_resource_column_is_found_regardless_of_its_heading(tmp_path: Path, name: str) -> None:
    rows = [f"Zeitpunkt;Team;{name};Menge"]
    rows += [f"{hour};{who};{what};1,5" for hour in HOURS for who in ("a", "b") for what in ("CPU", "GPU")]
    demand = demand_of(tmp_path, "\n".join(rows))
    assert (demand.agents, demand.resources) == (["a", "b"], ["CPU", "GPU"])
    assert (demand.amounts == 1.5).all()


def test_wide_table_with_decimal_commas_is_read(tmp_path: Path) -> None:
    rows = ["Zeit;maps;search;ads"] + [f"{hour};3,0;4,5;0,5" for hour in HOURS]
    demand = demand_of(tmp_path, "\n".join(rows))
    assert (demand.agents, demand.amounts[0, :, 0].tolist()) == (["maps", "search", "ads"], [3.0, 4.5, 0.5])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "lasted"),
    [
        ("Elapsed", "02:30:00"),
        ("Elapsed", "9000"),
        ("runtime", "9000"),
        ("elapsed_min", "150"),
        ("elapsed_mins", "150"),
        ("Elapsed (hr)", "2.5"),
        ("elapsedHours", "2.5"),
        ("elapsed_milliseconds", "9000000"),
        ("elapsed_days", "0.1041667"),
    ],
)
def test_job_ids_are_ignored_and_runtimes_are_read_in_any_unit(
    tmp_path: Path, name: str, lasted: str
) -> None:
    rows = [f"JobID,Account,Submit,{name},ReqGPUS"]
    rows += [f"{71000 + n},{'ab'[n % 2]},{hour}:00,{lasted},{1 + n % 2}" for n, hour in enumerate(HOURS)]
    demand = demand_of(tmp_path, "\n".join(rows))
    assert (demand.agents, demand.resources) == (["a", "b"], ["ReqGPUS"])
    np.testing.assert_allclose(demand.amounts[2:48].sum(axis=1)[:, 0], 3.75, atol=0.26)  # of 1 and 2 in turn
    assert any("held from start to end" in note for note in demand.notes)


DAY = "%d.%m.%Y %H:%M"
ISO = "%Y-%m-%d %H:%M"
FORMS = {
    "as spreadsheets in Germany save it": (DAY, ";", "1.234,5", "cp1252"),
    "as spreadsheets in the USA save it": ("%m/%d/%y %H:%M", ",", '"1,234.5"', "utf-8-sig"),
    "as Unicode text": ("%d-%m-%Y %H:%M", "\t", "1234.5", "utf-16"),
    "numbered rows": (ISO, ",", "1234.50", "utf-8"),
    "a title and groups of names": (ISO, ",", "1 234.5", "utf-8"),
    "hours apart from days": ("%d/%m/%Y;%H", ";", "1234,5", "utf-8"),
    "hours beside midnights": ("%Y-%m-%d 00:00:00;%H", ";", "1234,5", "utf-8"),
    "hours as a clock": ("%d/%m/%Y;%H:%M", ";", "1234,5", "utf-8"),
    "clock apart from days": ("%Y-%m-%d,%I:%M %p", ",", "1234.5", "utf-8"),
}


@pytest.mark.slow
@pytest.mark.parametrize("form", FORMS)
def test_different_formats_give_the_same_demand(tmp_path: Path, form: str) -> None:
    when, separator, amount, encoding = FORMS[form]
    begin = datetime(2024, 3, 9, tzinfo=UTC)
    names = [
        "Date",
        *({"H": ["Hour"], "M": ["Hour"] * (";" in when), "p": ["Time"]}.get(when[-1], [])),
        "Team",
        "CPU",
    ]
    rows = [names]
    for hour in range(144):
        rows += [[f"{begin + timedelta(hours=hour):{when}}", team, amount] for team in ("Müller", "<b>=1+1")]
    lines = [separator.join(row) for row in rows]
    if form == "numbered rows":
        lines = [
            separator.join([str(number - 1) if number else "", line]) for number, line in enumerate(lines)
        ]
    if form.startswith("a title"):
        lines = ["Demand of March,,", "", "When,,", *lines]
    (tmp_path / "demand.csv").write_bytes("\r\n".join(lines).encode(encoding))
    demand = read_demand(tmp_path / "demand.csv")
    assert (demand.agents, demand.resources) == (["<b>=1+1", "Müller"], ["CPU"])
    assert (demand.times[0], demand.times[-1]) == ("2024-03-09T00:00:00", "2024-03-14T23:00:00")
    assert (demand.amounts == 1234.5).all()


def test_missing_row_in_a_wide_table_is_reported_and_read_as_zero_demand(tmp_path: Path) -> None:
    rows = [f"{day}/5/2024,{day},{2 * day}" for day in range(1, 31) if day != 7]
    demand = demand_of(tmp_path, "date,north,south\n" + "\n".join(rows))
    assert (demand.agents, demand.resources) == (["north", "south"], ["units"])
    assert (len(demand.times), demand.times[6]) == (30, "2024-05-07T00:00:00")
    assert demand.amounts[5:8, :, 0].tolist() == [[6, 12], [0, 0], [8, 16]]
    assert "1 of 30 steps has no row: either there was no demand, or the table has gaps." in demand.notes


@pytest.mark.parametrize(
    "names", [["{team} GPU", "{team} RAM (GB)"], ["gpu_{team}", "ram_{team}"]], ids=["team first", "last"]
)
def test_headings_are_split_into_team_and_resource(tmp_path: Path, names: list[str]) -> None:
    teams = ["Ads ML", "Maps", "QA / CI"]
    head = [name.format(team=team) for team in teams for name in names]
    rows = [f"2024-03-{day:02d};{';'.join(str(day * column) for column in range(6))}" for day in range(1, 31)]
    demand = demand_of(tmp_path, "\n".join([f"Datum;{';'.join(head)}", *rows, "Total;1;2;3;4;5;6"]))
    assert demand.agents == teams
    assert demand.resources == [name.replace("{team}", "").strip(" _") for name in names]
    assert demand.amounts[1].tolist() == [[0, 2], [4, 6], [8, 10]]
    assert "1 of 31 rows has no time in 'Datum', such as line 32 ('Total'): left out." in demand.notes


@pytest.mark.parametrize(
    "names",
    [
        ["north east", "north west", "south east", "south west"],
        ["maps (GPU h)", "search (GPU h)"],
        ["rack1-host1", "rack1-host2", "rack2-host1", "rack2-host2"],
    ],
)
def test_headings_are_kept_whole_if_they_are_agent_names(tmp_path: Path, names: list[str]) -> None:
    rows = [f"{step},{','.join('1' * len(names))}" for step in range(30)]
    assert demand_of(tmp_path, "\n".join([f"step,{','.join(names)}", *rows])).agents == names


def test_total_columns_are_left_out_when_each_heading_names_a_team_and_a_resource(tmp_path: Path) -> None:
    head = [
        f"{team} {resource}" for team in ("maps", "search", "Total") for resource in ("GPU", "memory", "cpu")
    ]
    rows = [f"{step},1,2,3,{step},5,6,{1 + step},7,9" for step in range(30)]
    demand = demand_of(tmp_path, "\n".join([f"step,{','.join(head)}", *rows]))
    assert (demand.agents, demand.resources) == (["maps", "search"], ["GPU", "memory", "cpu"])


def test_calendar_months_become_numbered_steps_unlike_four_week_periods(tmp_path: Path) -> None:
    months = [f"{2000 + month // 12}-{1 + month % 12:02d}-01,{month}" for month in range(80) if month != 7]
    demand = demand_of(tmp_path, "month,north\n" + "\n".join(months))
    assert demand.amounts[:, 0, 0].tolist() == [0 if month == 7 else month for month in range(80)]
    assert "Each month is one step, and the steps are numbered." in demand.notes
    weeks = [f"{datetime(2024, 1, 1, tzinfo=UTC) + timedelta(days=28 * n):%Y-%m-%d},1" for n in range(39)]
    assert demand_of(tmp_path, "date,north\n" + "\n".join(weeks)).step_seconds == 28 * 86_400


def test_steps_may_be_shorter_than_a_second(tmp_path: Path) -> None:
    rows = [f"2024-03-01 00:00:{step // 2:02d}.{5 * (step % 2)},1" for step in range(100)]
    assert len(set(demand_of(tmp_path, "time,a\n" + "\n".join(rows)).times)) == 100


def test_numeric_store_ids_and_eight_digit_dates_are_read(tmp_path: Path) -> None:
    rows = [f"202403{day:02d},{store},{day * store}" for day in range(1, 31) for store in (1, 2, 3)]
    demand = demand_of(tmp_path, "date,store,sales\n" + "\n".join(rows))
    assert (demand.agents, len(demand.times)) == (["1", "2", "3"], 30)
    assert demand.amounts[3, :, 0].tolist() == [4, 8, 12]


def test_total_column_is_not_an_agent(tmp_path: Path) -> None:
    rows = [f"{day}/5/2024,{day},{day % 4},{day + day % 4}" for day in range(1, 31)]
    demand = demand_of(tmp_path, "date,north,south,total\n" + "\n".join(rows))
    assert demand.agents == ["north", "south"]
    assert "not used  total (a total of the others)" in demand.notes


ZONES = {  # the repeated and the skipped hour in the twelve months from 2024-02-10
    "Europe/Berlin": ("2024-10-27T02:00", "2024-03-31T02:00"),
    "America/New_York": ("2024-11-03T01:00", "2024-03-10T02:00"),
    "Australia/Sydney": ("2024-04-07T02:00", "2024-10-06T02:00"),
    "America/Santiago": ("2024-04-06T23:00", "2024-09-08T00:00"),
}


def year_of_demand(zone: str, minutes: int) -> pd.DataFrame:
    """Return a year of demand for two agents, as a function of the local time of day."""
    times = pd.date_range("2024-02-10", "2025-02-09", freq=f"{minutes}min", tz="UTC").tz_convert(zone)
    day = np.asarray(times.hour * 60 + times.minute, float)
    return pd.DataFrame({"time": times, "north": day + 1.0, "south": 2.0 * day + 5.0})


@pytest.mark.slow
@pytest.mark.parametrize("long", [False, True], ids=["wide", "long"])
@pytest.mark.parametrize("minutes", [60, 30, 15])
@pytest.mark.parametrize("zone", ZONES)
def test_hours_repeated_or_skipped_by_daylight_saving_get_typical_demand(
    tmp_path: Path, zone: str, minutes: int, long: bool
) -> None:
    rows = year_of_demand(zone, minutes)
    twice, never = ZONES[zone]
    rows["time"] = rows["time"].dt.tz_localize(None).astype(str).str[:16]  # faster than strftime
    if long:
        rows = rows.melt("time", var_name="team", value_name="amount")
    demand = demand_of(tmp_path, rows.to_csv(index=False))
    shown = pd.DatetimeIndex(demand.times)
    day = np.asarray(shown.hour * 60 + shown.minute, float)
    asked = np.stack([day + 1.0, 2.0 * day + 5.0], axis=1)
    missing = (shown >= never) & (shown < pd.Timestamp(never) + pd.Timedelta(hours=1))
    assert missing.sum() == 60 // minutes
    np.testing.assert_array_equal(demand.amounts[~missing, :, 0], asked[~missing])
    if not never.endswith("T00:00"):  # at midnight, the previous hour belongs to another day
        np.testing.assert_array_equal(demand.amounts[missing, :, 0], asked[missing])
    back, forward = (note for note in demand.notes if "Clocks" in note)
    assert f"went back on {twice[:10]}: the hour from {twice[11:]} occurs twice" in back
    assert f"went forward on {never[:10]}: the hour from {never[11:]} is missing" in forward
    assert not [note for note in demand.notes if "no row" in note or "earlier row" in note]


@pytest.mark.slow
def test_mean_of_a_repeated_hour_is_rounded_for_integer_resources(tmp_path: Path) -> None:
    hours = pd.date_range("2024-10-26", periods=72, freq="h", tz="UTC").tz_convert("Europe/Berlin")
    rows = pd.DataFrame(
        {"time": hours.strftime("%Y-%m-%d %H:%M"), "a gpu": 3, "b gpu": 3, "a cpu": 0.5, "b cpu": 1}
    )
    again = rows.index[rows["time"] == "2024-10-27 02:00"][1]
    rows.loc[again, ["a gpu", "b gpu", "a cpu"]] = [6, 5, 1.0]
    demand = demand_of(tmp_path, rows.to_csv(index=False))
    step = demand.times.index("2024-10-27T02:00:00")
    assert demand.resources == ["gpu", "cpu"]
    assert demand.amounts[step].tolist() == [[4.0, 0.75], [4.0, 1.0]]
    assert demand.counted() == ["gpu"]


EXACT = pytest.mark.parametrize(
    "form",
    [
        lambda times: times.dt.strftime("%Y-%m-%dT%H:%M%z"),
        lambda times: times.dt.tz_convert("UTC").dt.strftime("%Y-%m-%dT%H:%MZ"),
        lambda times: times.dt.tz_convert("UTC").dt.as_unit("s").astype("int64"),
    ],
    ids=["offsets", "UTC", "seconds since 1970"],
)


@pytest.mark.slow
@EXACT
def test_times_with_a_utc_offset_need_no_daylight_saving_correction(tmp_path: Path, form: Any) -> None:
    rows = year_of_demand("Europe/Berlin", 60)
    rows["time"] = form(rows["time"])
    demand = demand_of(tmp_path, rows.to_csv(index=False))
    np.testing.assert_array_equal(demand.amounts[:, :, 0], rows[["north", "south"]])
    first = rows["time"].iloc[0] if isinstance(rows["time"].iloc[0], str) else "2024-02-10T00"
    assert demand.times[0][:13] == first[:13]  # in local time, if the offset is known
    assert not [note for note in demand.notes if "Clocks" in note or "no row" in note]


@pytest.mark.slow
@EXACT
@pytest.mark.parametrize("zone", ["Europe/Berlin", "America/New_York"])
@pytest.mark.parametrize("every", ["D", "W", "6h"])
def test_long_steps_stay_evenly_spaced_across_daylight_saving_changes(
    tmp_path: Path, every: str, zone: str, form: Any
) -> None:
    local = pd.Series(pd.date_range("2024-01-08", "2025-02-10", freq=every).tz_localize(zone))
    amounts = 1.0 + np.arange(len(local)) % 7
    demand = demand_of(tmp_path, pd.DataFrame({"time": form(local), "a": amounts}).to_csv(index=False))
    np.testing.assert_array_equal(demand.amounts[:, 0, 0], amounts)
    assert "Clocks changed for daylight saving: times are shifted to keep the steps even." in demand.notes


@pytest.mark.slow
@pytest.mark.parametrize("every", ["1h", "2h", "3h", "12h"])
@pytest.mark.parametrize("zone", ["Europe/Berlin", "Australia/Lord_Howe"])  # there, by half an hour
def test_steps_in_local_time_keep_their_length_across_daylight_saving_changes(
    tmp_path: Path, zone: str, every: str
) -> None:
    times = pd.date_range("2024-02-10", "2025-02-09", freq=every, tz="UTC").tz_convert(zone)
    amounts = 1.0 + np.arange(len(times)) % 5
    table = pd.DataFrame({"time": times.strftime("%Y-%m-%d %H:%M"), "a": amounts})
    demand = demand_of(tmp_path, table.to_csv(index=False))
    assert demand.step_seconds == pd.Timedelta(every).total_seconds()
    if (zone, every) == ("Europe/Berlin", "1h"):  # one hour is repeated and another is skipped
        assert abs(demand.amounts.sum() - amounts.sum()) < 10
    else:
        np.testing.assert_array_equal(demand.amounts[:, 0, 0], amounts)


def test_increase_of_a_cumulative_meter_is_read_as_the_demand(tmp_path: Path) -> None:
    used = np.random.default_rng(0).integers(0, 4, 240)
    rows = [f"{hour},{28480 + total}" for hour, total in enumerate(np.append(0, used.cumsum()))]
    demand = demand_of(tmp_path, "\n".join(["step,kWh", *rows]))
    assert demand.amounts[:, 0, 0].tolist() == used.tolist()
    assert "'kWh' is cumulative, so the increase is used as the demand." in demand.notes


@pytest.mark.parametrize("names", ["cpus,memory", "Energy (kWh),Revenue ($)"])
def test_metric_columns_are_read_as_the_resources_of_a_single_agent(tmp_path: Path, names: str) -> None:
    demand = demand_of(
        tmp_path, "\n".join([f"step,{names}", *(f"{n},{n % 3 + 1},{n % 5}.5" for n in range(40))])
    )
    assert (demand.agents, demand.resources) == (["all"], names.split(","))


def test_time_headings_with_a_trailing_empty_column_are_read(tmp_path: Path) -> None:
    head = ";".join(f"{hour:02d}:00-{hour + 1:02d}:00" for hour in range(24))
    rows = [f'"{day:02d}/09/2024";{";".join(f"{hour},5" for hour in range(24))};' for day in range(1, 31)]
    demand = demand_of(tmp_path, "\n".join([f"Giorno;{head}", *rows]))
    assert (demand.times[0], len(demand.times)) == ("2024-09-01T00:00:00", 720)
    assert demand.amounts[:24, 0, 0].tolist() == [hour + 0.5 for hour in range(24)]


def test_flags_and_statuses_are_not_agents(tmp_path: Path) -> None:
    rows = [
        f"{hour},{'true' if n % 3 else 'false'},{('ok', 'late')[n % 2]},m-7,{n % 4}"
        for n, hour in enumerate(HOURS)
    ]
    demand = demand_of(tmp_path, "\n".join(["time,peak,status,meter,kWh", *rows]))
    assert demand.agents == ["m-7"]


def test_simultaneous_jobs_are_not_mistaken_for_a_clock_change(tmp_path: Path) -> None:
    rng = np.random.default_rng(0)
    hours = pd.date_range("2024-10-20", periods=400, freq="h").strftime("%Y-%m-%d %H:%M")
    jobs = pd.Series(rng.poisson(1.5, 400), hours)
    jobs["2024-10-27 02:00"] = 2
    rows = [f"{hour},maps,{1 + job}" for hour, number in jobs.items() for job in range(number)]
    demand = demand_of(tmp_path, "time,team,gpus\n" + "\n".join(rows))
    assert demand.amounts[demand.times.index("2024-10-27T02:00:00"), 0, 0] == 3.0
    assert demand.amounts.sum() == (jobs * (jobs + 1) // 2).sum()


def test_gap_on_an_ordinary_night_is_not_a_clock_change(tmp_path: Path) -> None:
    hours = pd.date_range("2024-03-24", periods=400, freq="h").strftime("%Y-%m-%d %H:%M")
    rows = [f"{hour},1" for hour in hours if hour != "2024-04-02 02:00"]
    demand = demand_of(tmp_path, "time,a\n" + "\n".join(rows))
    assert demand.amounts.sum() == 399.0
    assert "1 of 400 steps has no row: either there was no demand, or the table has gaps." in demand.notes


def test_events_are_summed_and_the_summary_says_so(tmp_path: Path) -> None:
    rng = np.random.default_rng(0)
    seconds = np.sort(rng.uniform(0, 400 * 3600, 5000)) + 1.7e9
    rows = [f"{second:.0f},user {number % 3},1" for number, second in enumerate(seconds)]
    demand = demand_of(tmp_path, "ts,who,jobs\n" + "\n".join(rows))
    assert demand.step_seconds == 3600.0
    assert demand.amounts.sum() == 5000.0
    assert any("sums of each hour" in note for note in demand.notes)


@pytest.mark.parametrize(("days", "held_out"), [(10, 2), (14, 7), (60, 12)])
def test_at_least_a_week_is_held_out_from_traces_of_two_weeks_or_more(
    tmp_path: Path, days: int, held_out: int
) -> None:
    hours = [datetime(2024, 3, 4, tzinfo=UTC) + timedelta(hours=hour) for hour in range(24 * days)]
    demand = demand_of(tmp_path, "when,a,b\n" + "".join(f"{hour:%Y-%m-%d %H:%M},1,2\n" for hour in hours))
    assert len(hours) - demand.first_held_out == 24 * held_out


def test_amount_option_selects_a_column(tmp_path: Path) -> None:
    text = "time,a,b,c\n" + "\n".join(f"{step},x,{step},1" for step in range(30))
    assert demand_of(tmp_path, text, amount="c").amounts.sum() == 30.0
    with pytest.raises(TraceError, match=r"--amount must be one of time, a, b, c, got 'd'"):
        demand_of(tmp_path, text, amount="d")


@pytest.mark.parametrize(
    ("wrong", "right", "note"),
    [
        ("1.5", "-1.5", "1 of 120 rows has a negative 'Amount', such as line 2 ('-1.5'): left out."),
        ("1.5", "(1.5)", "1 of 120 rows has a negative 'Amount', such as line 2 ('(1.5)'): left out."),
        (
            "1.5",
            "1e300",
            "1 of 120 rows has more than 1e+15 in 'Amount', such as line 2 ('1e300')",
        ),
        ("1.5", "about 2", "1 of 120 rows has no number in 'Amount', such as line 2 ('about 2'): left out."),
        (",maps,", ",,", "1 of 120 rows has no 'Team', such as line 2: left out."),
        (HOURS[0], "soon", "1 of 120 rows has no time in 'When', such as line 2 ('soon'): left out."),
        (",maps,", ",maps,,", "1 line does not have 4 cells, such as line 2: left out."),
    ],
)
def test_bad_row_is_left_out_and_the_number_of_bad_rows_is_reported(
    tmp_path: Path, wrong: str, right: str, note: str
) -> None:
    demand = demand_of(tmp_path, long_table().replace(wrong, right, 1))
    assert note in "\n".join(demand.notes)
    assert demand.amounts.sum() == 240.0 - 1.5


def test_steps_stay_aligned_when_the_first_timestamp_falls_between_two_steps(tmp_path: Path) -> None:
    rows = ["0.3,9", *(f"{step},{step % 7}" for step in range(5, 135))]
    demand = demand_of(tmp_path, "time,a\n" + "\n".join(rows))
    assert demand.amounts[:, 0, 0].tolist() == [9, 0, 0, 0, *(step % 7 for step in range(5, 135))]


def test_numbered_agents_are_not_mistaken_for_hours(tmp_path: Path) -> None:
    names = [str(number) for number in range(1, 25)]
    rows = [f"{hour},{','.join(names)}" for hour in HOURS]
    demand = demand_of(tmp_path, "\n".join([f"time,{','.join(names)}", *rows]))
    assert demand.agents == names
    assert demand.amounts[0, :, 0].tolist() == list(range(1, 25))


def test_column_selected_by_an_option_gets_no_other_role(tmp_path: Path) -> None:
    rows = [f"2024-03-{day:02d},{site},,{day % 7 + 1}" for day in range(1, 31) for site in range(1, 25)]
    text = "\n".join(["date,site,note,kWh", *rows])
    demand = demand_of(tmp_path, text, agent="site")
    assert (len(demand.agents), len(demand.times)) == (24, 30)
    with pytest.raises(TraceError, match=r"--resource must be one of date, site, kWh, got 'note'"):
        demand_of(tmp_path, text, resource="note")
    with pytest.raises(TraceError, match="no time column was found"):
        demand_of(tmp_path, text, resource="date")


def test_row_between_two_steps_is_counted_in_the_earlier_one(tmp_path: Path) -> None:
    rows = [f"{4.3 if step == 4 else step},{step % 7}" for step in range(130)]
    demand = demand_of(tmp_path, "time,a\n" + "\n".join(rows))
    assert demand.amounts[:, 0, 0].tolist() == [step % 7 for step in range(130)]
    assert "1 of 130 rows falls between two steps: counted in the earlier one." in demand.notes


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (
            long_table().replace(",maps,", ",,"),
            r"too many unusable rows: 72 of 120 rows have no 'Team', such as line 2",
        ),
        (
            "day,a\n" + "\n".join(f"0{d}/02/2024,1" for d in range(1, 9)),
            r"line 2: '01/02/2024' .* the day or the month .* Pass --time dmy:day or --time mdy:day",
        ),
        ("day,a\n13/02/2024,1\n02/14/2024,1", r"1 of 2 rows has no time in 'day', such as line 2 \('13/02"),
        (
            "time;a\n1;2.500\n" + "\n".join(f"{step};1" for step in range(2, 30)),
            r"line 2: '2\.500' in a .* thousands or decimals\. Pass --decimal , or --decimal \.",
        ),
        (
            "time,a\n2024-03-01T00:00Z,1\n2024-03-01T01:00,1",
            r"no time in 'time', such as line 3 \('2024-03-01T01:00'\)",
        ),
        ("time,a\n0,1\n1,1", r"at least 20 time steps, but has only 2"),
        ("hello", r"line 1: cannot be read as a table, starting with 'hello'\. Expected a header"),
        ("time,team,amount\n", r"starting with 'time,team,amount'.* followed by rows of data"),
        ("", r"the file is empty\. Expected a header"),
    ],
)
def test_ambiguous_or_malformed_tables_are_rejected_with_the_line_number(
    tmp_path: Path, text: str, message: str
) -> None:
    with pytest.raises(TraceError, match=message):
        demand_of(tmp_path, text)


@pytest.mark.slow
def test_generated_configuration_replays_the_trace(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    # Names that would be code in a page or a spreadsheet, a repeated row, and an idle agent.
    odd = "=SUM(A1)<b>: 'x'"
    text = long_table().replace("maps", odd) + f"{HOURS[0]},search,cpu,3\n{HOURS[0]},idle,cpu,0\n"
    Path("demand.csv").write_text(text)
    assert main(["init", "demand.csv"]) == 0
    assert "of an earlier row (1) are added to that row." in capsys.readouterr().out
    Path("elsewhere").mkdir()
    monkeypatch.chdir("elsewhere")  # the trace is looked for beside the configuration
    env = VectorEnvironment(build_config("../demand.yaml").environment.held_out(), 1)
    monkeypatch.chdir(tmp_path)
    env.reset()
    assert env.agent_ids == [odd, "idle", "search"]
    assert env.state.pending[0, :, 0].tolist() == [1.5, 0.0, 3.0]
    assert main(["init", "demand.csv"]) == 2
    assert "demand.yaml already exists" in capsys.readouterr().err
    Path("demand.yaml").rename("old.yaml")  # it still replays that trace
    assert main(["init", "demand.csv"]) == 2
    assert "demand.trace.csv.gz already exists" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["demand.csv", "--output", "demand.json"], "--output: must end in .yaml, got 'demand.json'"),
        (["demand.csv", "--output", f"{'n' * 300}.yaml"], "cannot be written: File name too long"),
        (["/dev/null"], "/dev/null: cannot be read: the path is not a regular file"),  # /dev/zero
        (["demand.csv"], "demand.yaml: cannot be written, the disk is full"),
    ],
)
def test_failed_init_leaves_no_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys, arguments: list[str], message: str
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("demand.csv").write_text(long_table())
    before = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (1000, before[1]))  # the trace is smaller, the rest is not
    try:
        assert main(["init", *arguments]) == 2
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, before)
    assert message in capsys.readouterr().err
    assert [path.name for path in tmp_path.iterdir()] == ["demand.csv"]


def test_file_name_cannot_inject_yaml(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("a\nmodel: {type: dqn}\n.csv").write_text(long_table())
    assert main(["init", "a\nmodel: {type: dqn}\n.csv", "--output", "a.yaml"]) == 0
    assert build_config("a.yaml").model.type == "market"


def test_jobs_count_for_their_whole_duration_even_if_consecutive_jobs_have_similar_sizes(
    tmp_path: Path,
) -> None:
    """Consecutive jobs have nearly the same size, like the readings of a gauge."""
    rng = np.random.default_rng(0)
    start = pd.Timestamp("2024-03-01") + pd.to_timedelta(
        np.sort(rng.uniform(0, 14 * 86_400, 2_000)), unit="s"
    )
    jobs = pd.DataFrame({"created": start.floor("s"), "team": rng.choice(["a", "b"], 2_000)})
    jobs["cores"] = 1 + np.arange(2_000) // 50 % 40
    jobs["deleted"] = jobs["created"] + pd.to_timedelta(rng.integers(3_600, 5 * 3_600, 2_000), unit="s")
    jobs.to_csv(tmp_path / "jobs.csv", index=False)
    demand = read_demand(tmp_path / "jobs.csv")
    lasted = (jobs["deleted"] - jobs["created"]).dt.total_seconds()
    held = float((jobs["cores"] * lasted).sum()) / (14 * 86_400)  # on average
    assert demand.amounts.sum(axis=(1, 2)).mean() == pytest.approx(held, rel=0.05)


def test_an_idle_first_step_and_an_unused_first_resource_share_one_row() -> None:
    amounts = np.zeros((3, 2, 3))
    amounts[1, 1, 1] = 5.0
    trace = Demand(["0", "1", "2"], amounts, ["a", "b"], ["cpu", "gpu", "tpu"], None).trace()
    assert trace.to_numpy().tolist() == [
        ["0", "a", "cpu", 0.0],
        ["0", "a", "tpu", 0.0],
        ["1", "b", "gpu", 5.0],
        ["2", "a", "cpu", 0.0],
    ]
