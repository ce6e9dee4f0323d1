"""Tables of prices, and their alignment with the steps of a demand."""

from collections.abc import Iterable, Sequence
from datetime import UTC
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

from camac_dra.apps.planning.demand.prices import Prices, align_prices
from camac_dra.apps.planning.demand.series import Demand
from camac_dra.apps.planning.demand.time_zones import demand_zone
from camac_dra.tables.prices.options import PriceOptions
from camac_dra.tables.prices.reading import read_prices
from camac_dra.utils.errors import TraceError

FRIDAY = "2024-03-01"
DAYS = ["Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun"]
PEAK = [1.0] * 7 + [3.0] * 15 + [1.0] * 2  # from 07:00 to 22:00


@pytest.fixture(autouse=True)
def _chdir_to_tmp_path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def demand(
    steps: int = 96,
    start: str = FRIDAY,
    seconds: int = 3600,
    offset: float | None = None,
    resources: Sequence[str] = ("gpus",),
) -> Demand:
    times = pd.date_range(start, periods=steps, freq=f"{seconds}s").strftime("%Y-%m-%dT%H:%M:%S")
    amounts = np.ones((steps, 1, len(resources)))
    return Demand(list(times), amounts, ["a"], list(resources), seconds, utc_offset=offset)


def dated(values: Iterable[object], start: str = FRIDAY, step: str = "h", zone: str = "") -> list[str]:
    cells = list(values)
    times = pd.date_range(start, periods=len(cells), freq=step)
    return [
        "time,price",
        *(f"{time:%Y-%m-%dT%H:%M}{zone},{cell}" for time, cell in zip(times, cells, strict=True)),
    ]


def aligned(
    lines: Sequence[str], steps: Demand | None = None, zone: str | None = None, **options: str
) -> Prices:
    Path("p.csv").write_text("\n".join(lines) + "\n")
    steps = steps or demand()
    table = read_prices(PriceOptions("p.csv", **options), steps.resources, demand_zone(steps, zone) or UTC)
    return align_prices(table, steps, zone)


def values(prices: Prices) -> list[float]:
    return prices.values[:, 0].tolist()


def notes_of(prices: Prices) -> str:
    return "\n".join(prices.notes)


@pytest.mark.slow
@pytest.mark.parametrize(
    "lines",
    [
        ["hour,price", *(f"{hour},{price}" for hour, price in enumerate(PEAK))],
        ["HE,LMP", *(f"{hour},{price}" for hour, price in enumerate(PEAK, 1))],
        [f"{hour},{price}" for hour, price in enumerate(PEAK)],
        ["period,price", *(f"{slot + 1},{PEAK[slot // 2]}" for slot in range(48))],
        ["time,price", "00:00,1", "07:00,3", "22:00,1", "24:00,1"],
        ["Uhrzeit;Preis", "07:00;3,0", "22:00;1,0"],
        ["time,rate", "7 AM,3", "10 PM,1"],
        ["hours,rate", "22:00-07:00,1", "07:00-22:00,3"],
        ["hours,rate", "22:00 - 06:59,1", "07:00 - 21:59,3"],
        ["band,from,to,p/kWh", "night,22:00,07:00,1", "day,07:00,22:00,3"],
        ["start,end,price", "0,7,1", "7,22,3", "22,24,1"],
        ["time,price", "2019-01-01 00:00,1", "2019-01-01 07:00,3", "2019-01-01 22:00,1"],
        ["date,hour,price", *(f"2019-01-01,{hour},{price}" for hour, price in enumerate(PEAK))],
        dated(PEAK, "2019-01-01"),
        dated([*PEAK, 1], "2019-01-01"),
        dated(PEAK[12:] + PEAK[:12], "2019-01-01 12:00"),
    ],
)
def test_prices_for_a_single_day_are_repeated_every_day(lines: list[str]) -> None:
    prices = aligned(lines)
    assert values(prices) == PEAK * 4
    assert "one day of prices, which repeats" in notes_of(prices)


def weekly(day: int, hour: int) -> float:
    return PEAK[hour] if day < 5 else 2.0


WEEK = [(day, hour) for day in range(7) for hour in range(24)]


@pytest.mark.slow
@pytest.mark.parametrize(
    "lines",
    [
        ["day,hour,price", *(f"{DAYS[day]},{hour},{weekly(day, hour)}" for day, hour in WEEK)],
        ["weekday,hour,price", *(f"{day + 1},{hour},{weekly(day, hour)}" for day, hour in WEEK)],
        ["time,price", *(f"{DAYS[day]} {hour:02}:00,{weekly(day, hour)}" for day, hour in WEEK)],
        ["hour,price", *(f"{24 * day + hour},{weekly(day, hour)}" for day, hour in WEEK)],
        ["days,from,price", "Mon-Fri,00:00,1", "Mon-Fri,07:00,3", "Mon-Fri,22:00,1", "weekend,00:00,2"],
        ["hour,weekday,weekend", *(f"{hour},{price},2" for hour, price in enumerate(PEAK))],
        [
            ",".join(["day", *(f"{hour:02}:00" for hour in range(24))]),
            *(",".join([DAYS[day], *(str(weekly(day, hour)) for hour in range(24))]) for day in range(7)),
        ],
        dated((weekly(day, hour) for day, hour in WEEK), "2018-01-01"),  # a Monday
    ],
)
def test_prices_for_a_single_week_are_repeated_and_aligned_by_weekday(lines: list[str]) -> None:
    assert values(aligned(lines)) == PEAK + [2.0] * 48 + PEAK


def test_prices_are_resampled_to_the_step_length() -> None:
    assert values(aligned(dated([1, 2, 3, 6] * 96, step="15min"))) == [3.0] * 96
    assert values(aligned(dated([1, 2, 3, 4], step="D"))) == np.repeat([1.0, 2, 3, 4], 24).tolist()
    assert values(aligned(dated([5, 6, 7], "2024-02-01", "MS"))) == [6.0] * 96


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_step_price_is_the_time_weighted_mean(seed: int) -> None:
    rng = np.random.default_rng(seed)
    own, step = rng.choice([5, 15, 45, 60, 180], 2).tolist()  # minutes
    lead = int(rng.integers(600))
    hours = int(rng.integers(-8, 9))
    table = rng.integers(-20, 200, (lead + 40 * step) // own + 12) / 4
    start = pd.Timestamp(FRIDAY) + pd.Timedelta(minutes=60 * hours - lead)
    lines = dated(table, str(start), f"{own}min", f"{hours:+03}:00")
    shuffled = [lines[0], *rng.permutation(lines[1:])]
    minutes = np.repeat(table, own)[lead : lead + 40 * step]
    found = values(aligned(shuffled, demand(40, seconds=60 * step, offset=0.0)))
    assert found == pytest.approx(minutes.reshape(40, step).mean(axis=1), abs=1e-6)


def test_prices_from_another_year_are_used_if_no_prices_cover_the_demand_period() -> None:
    prices = aligned(dated(range(120), "2021-02-28"))
    assert values(prices) == list(range(24, 120))
    assert "the prices for the same dates in 2021 are used" in notes_of(prices)


def test_no_gap_is_filled_with_a_later_price() -> None:
    lines = dated(range(2, 96), "2024-03-01 02:00")
    prices = aligned(lines[:10] + lines[13:])
    assert values(prices) == [*range(2, 11), 10, 10, 10, *range(14, 96)]
    assert prices.first_step == 2
    assert "Steps without a price (5 of 96)" in notes_of(prices)
    assert "The longest gap has 3 of them and begins at 2024-03-01 11:00" in notes_of(prices)


@pytest.mark.parametrize(
    ("gap", "steps", "filled"), [(24, 480, True), (25, 480, False), (10, 100, True), (11, 100, False)]
)
def test_gap_in_prices_is_filled_only_if_it_is_within_the_length_limits(
    gap: int, steps: int, filled: bool
) -> None:
    lines = dated(range(steps))
    del lines[30 : 30 + gap]
    if filled:
        assert values(aligned(lines, demand(steps))) == [*range(29), *[28] * gap, *range(29 + gap, steps)]
    else:
        with pytest.raises(TraceError, match=f"{gap} consecutive steps from 2024-03-02 05:00"):
            aligned(lines, demand(steps))


@pytest.mark.parametrize("negative", ["-5", "$-5.00", "5.00-", "(5)"])
def test_negative_prices_are_kept(negative: str) -> None:
    prices = aligned(dated([negative, 0, 1, 2, 3, 4] * 16))
    assert values(prices) == [-5, 0, 1, 2, 3, 4] * 16


@pytest.mark.parametrize(("cell", "price"), [("", 2), ("NaN", 2), ("inf", 2), ("-1e30", 2), ("900", 900)])
def test_blank_and_absurd_prices_are_gaps_but_spikes_are_kept(cell: str, price: float) -> None:
    assert values(aligned(dated([1, 2, cell, *[0.1, 1, 2] * 31]))) == [1, 2, price, *[0.1, 1, 2] * 31]


@pytest.mark.parametrize(
    ("start", "expected"),
    [("2024-03-31", [23, 24, 24, 25, 26]), ("2024-10-27", [22, 23, 24.5, 26, 27])],
)
def test_utc_prices_are_aligned_with_local_demand_across_daylight_saving_changes(
    start: str, expected: list[float]
) -> None:
    lines = dated(range(96), str(pd.Timestamp(start) - pd.Timedelta(days=1)), zone="Z")
    assert values(aligned(lines, demand(24, start), "Europe/Berlin"))[:5] == expected


@pytest.mark.parametrize("lines", [["time,price", "07:00,3", "22:00,1"], dated(PEAK, zone="+01:00")])
def test_local_time_tariff_is_aligned_with_utc_demand_across_a_daylight_saving_change(
    lines: list[str],
) -> None:
    prices = aligned(lines, demand(48, "2024-03-30", offset=0.0), "Europe/Berlin")
    assert np.flatnonzero(np.diff(values(prices)) > 0).tolist() == [5, 24 + 4]  # from 06:00, then 05:00 UTC


@pytest.mark.parametrize(
    ("lines", "options", "expected"),
    [
        (["hour,CPU price,gpu price", "0,1,2", "12,3,4"], {}, {"cpus": 1, "gpus": 2}),
        (["hour,type,price", "0,gpus,2", "0,cpus,1", "12,gpus,4", "12,cpus,3"], {}, {"cpus": 1, "gpus": 2}),
        (["hour,gpus", "0,2", "12,4"], {}, {"gpus": 2}),
        (["hour,price forecast,spot price,load", "0,1,2,5", "12,3,4,6"], {}, {"cpus": 2, "gpus": 2}),
        (["hour,north,south", "0,1,2", "12,3,4"], {"column": "3"}, {"cpus": 2, "gpus": 2}),
    ],
)
def test_price_column_is_chosen_for_each_resource(
    lines: list[str], options: dict[str, str], expected: dict[str, int]
) -> None:
    prices = aligned(lines, demand(resources=["cpus", "gpus"]), **options)
    assert dict(zip(prices.resources, prices.values[0], strict=True)) == expected


@pytest.mark.parametrize(
    ("lines", "message"),
    [
        (
            dated(range(96), "2024-06-01"),
            "2024-06-01 00:00 to 2024-06-04 23:00.*2024-03-01 00:00 to 2024-03-04 23:00",
        ),
        (["hour,north,south", "0,1,2", "12,3,4"], "'north' or 'south'. Select one with --price_column"),
        (["hour,season,price", "0,dry,1", "0,wet,2", "12,dry,3", "12,wet,4"], "1 in line 2 and 2 in line 3"),
        (["day,price", *(f"{day},1" for day in DAYS[:5])], "has no row for Saturday, Sunday"),
        (["hour,price", *(f"{hour},1" for hour in range(12))], "50% of the time has no price"),
        (["hours,price", "07:00-12:00,1", "12:00-19:00,2"], "50% of the time has no price"),
        (["step,price", *(f"{step},1" for step in range(96))], "in 'step' are plain numbers"),
        (["date,price", "01/03/2024,1", "02/04/2024,2"], "--price_time dmy:date"),
        (
            ["day,price", "Mon-Fri,1", "weekend,2", "holiday,3"],
            "no days .* in 'day', such as line 4 .'holiday'",
        ),
        (["hour,price", "0,low", "12,high"], "no numeric price column"),
    ],
)
def test_bad_tables_are_rejected(lines: list[str], message: str) -> None:
    with pytest.raises(TraceError, match=message):
        aligned(lines)


def test_undated_demand_needs_a_step_length_to_use_time_of_day_prices() -> None:
    numbered = Demand([str(step) for step in range(48)], np.ones((48, 1, 1)), ["a"], ["gpus"], None)
    tariff = ["time,price", "07:00,3", "22:00,1"]
    assert values(aligned(["step,price", *(f"{n},{n % 5}" for n in range(60))], numbered))[:6] == [
        0,
        1,
        2,
        3,
        4,
        0,
    ]
    with pytest.raises(TraceError, match=r"has step numbers .* --time hours:COLUMN"):
        aligned(tariff, numbered)
    numbered.step_seconds = 3600.0
    assert values(aligned(tariff, numbered)) == PEAK * 2
