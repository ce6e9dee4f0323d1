"""Price files in the forms that markets publish: zones, clock changes, nodes and several files."""

import shlex
from pathlib import Path
from zoneinfo import ZoneInfo

import numpy as np
import pandas as pd
import pytest

from camac_dra.tables.cells.zones import zones_in
from camac_dra.tables.prices.options import PriceOptions
from camac_dra.tables.prices.reading import read_prices
from camac_dra.tables.prices.series import PriceTable, join_tables
from camac_dra.utils.errors import TraceError

HOURS = pd.date_range("2024-01-15", periods=30, freq="h")
PRICES = np.arange(30) * 1.5 % 7
CHANGES = [
    ("Europe/Berlin", "CET", "2024-03-31"),
    ("Europe/Berlin", "CET/CEST", "2024-10-27"),
    ("America/New_York", "EPT", "2025-03-09"),
    ("America/New_York", "EST", "2025-11-02"),
    ("Etc/GMT+5", "EST", "2025-11-02"),
    ("Australia/Adelaide", "Australia/Adelaide", "2024-04-07"),
]
LAYOUTS = ("start", "end", "end on the old clock", "range", "beside UTC", "numbered")


@pytest.fixture(autouse=True)
def _chdir_to_tmp_path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def read(columns: dict[str, object] | pd.DataFrame, **options: str) -> PriceTable:
    pd.DataFrame(columns).to_csv("p.csv", index=False)
    return read_prices(PriceOptions("p.csv", **options), ["gpus"])


def first_start(table: PriceTable) -> str:
    return f"{pd.Timestamp(table.series[0].starts[0], unit='s'):%d %H:%M}"


def time_columns(layout: str, starts: pd.DatetimeIndex, label: str) -> dict[str, object]:
    step = starts[1] - starts[0]
    local = starts.tz_localize(None)
    ends = (starts + step).tz_localize(None)
    return {
        "start": {f"Time ({label})": local},
        "end": {f"Interval Ending ({label})": ends},
        "end on the old clock": {f"Interval Ending ({label})": local + step},
        "range": {f"MTU ({label})": local.strftime("%d.%m.%Y %H:%M - ") + ends.strftime("%d.%m.%Y %H:%M")},
        "beside UTC": {"local time": local, "HourUTC": starts.tz_convert(None)},
        "numbered": {f"Date ({starts.tz})": local.date, "Period": (starts - starts.normalize()) // step + 1},
    }[layout]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(len(CHANGES) * len(LAYOUTS)))
def test_any_export_of_a_clock_change_gives_the_same_prices(seed: int) -> None:
    rng = np.random.default_rng(seed)
    zone, label, day = CHANGES[seed % len(CHANGES)]
    layout = LAYOUTS[seed // len(CHANGES) % len(LAYOUTS)]
    seconds = int(rng.choice([900, 1800, 3600]))
    first, last = pd.Timestamp(day) + pd.to_timedelta([-1, 2], "D")
    starts = pd.date_range(first, last, freq=f"{seconds}s", tz=ZoneInfo(zone), inclusive="left")
    prices = rng.integers(-400, 900, len(starts)) / 4
    prices[rng.integers(len(prices), size=4)] = np.nan, np.nan, np.nan, 1e18
    north = pd.DataFrame({**time_columns(layout, starts, label), "node": "north", "price": prices})
    rows = pd.concat([north, north.assign(node="south", price=1.0)]).sort_index()

    table = read(rows[:: rng.choice([1, -1])], node="North")

    unix = np.array([time.timestamp() for time in starts])
    expected = np.where(prices == 1e18, np.nan, prices)
    np.testing.assert_array_equal(table.mean_prices(table.series[0], unix, seconds), expected)


@pytest.mark.slow
@pytest.mark.parametrize("first", ["2024-03-30", "2024-10-26"])
@pytest.mark.parametrize(
    ("headings", "row"),
    [
        ("time;timezone", "{utc:%F %T};UTC"),
        ("time;zone", "{utc:%F %T};Etc/UTC"),
        ("time;tz", "{local:%F %T;%Z}"),
        ("Date;Hours", "{local:%d-%m-%Y;%H} - {end:02}"),
        ("Date;Hours", "{local:%F;%H}:00 - {end:02}:00"),
        ("Dato;Timer", "{local:%F;%H}-{end:02}"),
        ("Data;Ora", "{local:%Y%m%d};{period}"),
        ("Year;Month;Day;Hour", "{local:%Y;%m;%d};{period}"),
    ],
)
def test_times_in_several_columns_survive_a_clock_change(headings: str, row: str, first: str) -> None:
    zone = ZoneInfo("Europe/Berlin")
    starts = pd.date_range(first, periods=72, freq="h", tz=zone)
    periods = (starts - starts.normalize()) // pd.Timedelta(hours=1) + 1
    prices = np.arange(72) * 1.5 % 7
    lines = [f"{headings};Price"]
    for start, period, price in zip(starts, periods, prices, strict=True):
        cells = row.format(local=start, utc=start.tz_convert(None), end=(start.hour + 1) % 24, period=period)
        lines.append(f"{cells};{price}")
    Path("p.csv").write_text("\n".join(lines))

    table = read_prices(PriceOptions("p.csv"), ["gpus"], zone)

    unix = np.array([time.timestamp() for time in starts])
    np.testing.assert_array_equal(table.mean_prices(table.series[0], unix, 3600), prices)


@pytest.mark.parametrize(
    ("heading", "cells", "start"),
    [
        ("Time Zone", ["EST", "EDT"], "15 05:00"),
        ("tz", ["+02:00", "+02:00"], "14 22:00"),
        ("zone", ["PT", "PT"], "15 00:00"),
        ("country", ["EST", "EST"], "15 00:00"),
    ],
)
def test_a_column_sets_only_a_clear_zone(heading: str, cells: list[str], start: str) -> None:
    table = read({"time": HOURS, heading: cells * 15, "price": PRICES})
    assert first_start(table) == start


@pytest.mark.parametrize("cells", [["IST", "IST"], ["CET", "JST"]])
def test_a_column_of_unknown_zones_is_refused(cells: list[str]) -> None:
    with pytest.raises(TraceError, match=r"'tz' .* does not name one known zone. .* --price_timezone"):
        read({"time": HOURS, "tz": cells * 15, "price": PRICES})


def test_repeated_quarter_hours_are_averaged_if_the_zone_is_unknown() -> None:
    times = pd.date_range("2025-10-26", periods=100, freq="15min", tz="Europe/Berlin").tz_localize(None)
    assert read({"time": times, "price": range(100)}).series[0].values[7:13].tolist() == [
        7,
        10,
        11,
        12,
        13,
        16,
    ]


@pytest.mark.parametrize(
    ("heading", "zone"),
    [
        ("INTERVALSTARTTIME_GMT", "UTC"),
        ("Time (UTC+05:30)", "UTC+05:30"),
        ("Date/Time (GMT/BST)", "Europe/London"),
        ("Timestamp, Pacific Time", "America/Los_Angeles"),
        ("Time (Central Europe)", "Europe/Brussels"),
        ("Central Africa Time", "Africa/Maputo"),
        ("Australian Eastern Time", "Australia/Sydney"),
        ("Australian Central Standard Time", "UTC+09:30"),
        ("Time (+02:00)", "UTC+02:00"),
        ("Time (AWST)", "Australia/Perth"),
        ("Time (HKT)", "Asia/Hong_Kong"),
        ("Time (MSK)", "Europe/Moscow"),
        ("Date et heure", None),
        ("earliest outcome", None),
    ],
)
def test_zone_is_found_in_a_heading(heading: str, zone: str | None) -> None:
    assert next(map(str, zones_in(heading)), None) == zone


@pytest.mark.parametrize("heading", ["Time (IST)", "Central Asia Standard Time", "Eastern Indonesia Time"])
def test_an_unknown_zone_is_asked_for(heading: str) -> None:
    with pytest.raises(TraceError, match=r"does not name one known zone. Name it with --price_timezone"):
        read({heading: HOURS, "price": PRICES})
    assert first_start(read({heading: HOURS, "price": PRICES}, timezone="UTC+5")) == "14 19:00"


@pytest.mark.parametrize(
    ("time", "price", "options", "start"),
    [
        ("SETTLEMENTDATE", "RRP", {}, "14 13:00"),
        ("SettlementDate", "price", {}, "15 00:00"),
        ("time", "price", {"stamps": "end"}, "14 23:00"),
        ("period_end", "price", {"stamps": "start"}, "15 00:00"),
        ("time (CST)", "price", {"timezone": "UTC+8"}, "14 16:00"),
    ],
)
def test_options_override_what_headings_imply(
    time: str, price: str, options: dict[str, str], start: str
) -> None:
    assert first_start(read({time: HOURS, price: PRICES}, **options)) == start


@pytest.mark.parametrize(
    ("times", "seconds"),
    [
        ({"time": HOURS, "published_utc": HOURS.shift(-3)}, 3600),
        ({"Date (HE)": [f"{time:%m/%d/%Y} {time.hour + 1:02}" for time in HOURS]}, 3600),
        (
            {
                "start": HOURS.tz_localize("UTC").tz_convert("Etc/GMT+5"),
                "end": HOURS.shift().tz_localize("UTC"),
            },
            3600,
        ),
        (
            {"Date": HOURS.repeat(4).date, "Hour": HOURS.repeat(4).hour + 1, "Interval": [1, 2, 3, 4] * 30},
            900,
        ),
    ],
)
def test_intervals_are_found_in_other_layouts(times: dict[str, object], seconds: int) -> None:
    table = read(pd.DataFrame(times).assign(price=2.5))
    assert first_start(table) == "15 00:00"
    assert set(table.series[0].ends - table.series[0].starts) == {seconds}


def test_stamps_option_must_not_contradict_the_table() -> None:
    with pytest.raises(TraceError, match="--price_stamps end"):
        read({"start": HOURS, "end": HOURS.shift(), "price": PRICES}, stamps="end")


def test_tariff_may_list_the_ends_of_its_periods() -> None:
    table = read({"until": ["07:00", "22:00"], "price": [1, 3]})
    assert table.mean_prices(table.series[0], 3600.0 * np.array([6, 7, 21, 22]), 3600).tolist() == [
        1,
        3,
        3,
        1,
    ]


@pytest.mark.parametrize(
    ("heading", "unit"),
    [
        ("Carbon  Intensity gCO₂eq/kWh", "gCO2eq/kWh"),
        ("carbon (g/kWh)", "gCO2/kWh"),
        ("price_eur_per_mwh", "eur/MWh"),
        ("Price with 19% VAT (ct/kWh)", "ct/kWh"),
        ("total_lmp", None),
    ],
)
def test_price_and_unit_are_found_with_or_without_a_pasted_heading(heading: str, unit: str | None) -> None:
    columns = {"time": HOURS, "Low Carbon Percentage": 50, heading: PRICES, "forecast": 1}
    for table in (read(columns), read(columns, column=heading)):
        assert (table.series[0].values.tolist(), table.unit) == (PRICES.tolist(), unit)
        assert "--price_forecast forecast" in table.notes[-1]


def test_columns_that_tell_nodes_apart_are_named_and_select_rows() -> None:
    index = pd.MultiIndex.from_product([HOURS, ["a", "b"], ["total", "loss"]], names=["time", "hub", "part"])
    rows = index.to_frame().assign(price=range(120))
    with pytest.raises(TraceError, match=r"'hub'.*'part'.*--price_node .?a,total"):
        read(rows)
    assert read(rows, node="b,total").series[0].values.tolist() == list(range(2, 120, 4))


@pytest.mark.parametrize(
    ("other", "message"),
    [
        ({"time": HOURS, "EUR/MWh": PRICES + 1}, "2024-01-15 00:00, 0 and 1"),
        ({"time": HOURS, "ct/kWh": PRICES}, "EUR/MWh and ct/kWh"),
        ({"time (UTC)": HOURS, "price": PRICES}, "time zone"),
        ({"hour": [0, 12], "price": [1, 2]}, "dates"),
    ],
)
def test_files_that_disagree_are_not_joined(other: dict[str, object], message: str) -> None:
    with pytest.raises(TraceError, match=message):
        join_tables(read({"time": HOURS, "EUR/MWh": PRICES}), read(other))


def test_joining_files_of_different_nodes_is_reported() -> None:
    east = read({"time": HOURS, "node": "EAST", "price": PRICES})
    west = read({"time": HOURS.shift(30), "node": "WEST", "price": PRICES})
    assert "'node' ('EAST' and 'WEST')" in join_tables(east, west).notes[-1]
    assert not any("differ" in note for note in join_tables(east, east).notes)


@pytest.mark.parametrize(
    ("heading", "form"), [("HourEnding", "{1:02}:00"), ("Hour", "{0}"), ("Hours", "{0:02} - {1:02}")]
)
def test_advice_for_an_ambiguous_date_keeps_the_column_of_hours(heading: str, form: str) -> None:
    hours = [form.format(hour, hour + 1) for hour in range(24)]
    rows = {"Date": np.repeat(["06/02/2024", "06/03/2024"], 24), heading: hours * 2, "price": range(48)}
    with pytest.raises(TraceError, match="ambiguous") as error:
        read(rows)
    table = read(rows, time=shlex.split(str(error.value))[-1])
    assert first_start(table) == "02 00:00"
    assert table.series[0].values.tolist() == list(range(48))
