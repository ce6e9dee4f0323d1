"""Tests for the ``deploy --price`` file, on a virtual clock."""

import gzip
import os
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import numpy as np
import pandas as pd
import pytest
from numpy import nan
from numpy.testing import assert_array_equal

from camac_dra.apps.plants import price_file
from camac_dra.apps.plants.price_file import PriceFile
from camac_dra.coordination.live_price import Fault
from camac_dra.coordination.training_clock import TrainingClock
from camac_dra.utils.errors import ConfigurationError
from tests.coordination.priced_plants import HOUR, NOON, Service, traced
from tests.coordination.small_plants import problem

BERLIN = TrainingClock(HOUR, 24.0, ZoneInfo("Europe/Berlin"))  # NOON is Monday, 14:00 there
DAY = "time,price\n" + "".join(f"2024-07-01T{hour:02}:00:00,{hour - 15}\n" for hour in range(24))


def write_price_file(path: Path, text: str, modified: float = NOON) -> str:
    path.write_text(text)
    os.utime(path, (modified, modified))
    return str(path)


def open_price_file(folder: Path, text: str) -> PriceFile:
    return PriceFile(write_price_file(folder / "price.csv", text), problem(gpu=1.0), BERLIN)


def test_last_valid_price_is_kept_while_the_file_is_stale_or_invalid(tmp_path: Path, caplog) -> None:
    path = tmp_path / "now.txt"
    plant = Service(traced(tmp_path), price=[9.0])
    plant.set_price_source(
        PriceFile(write_price_file(path, "-0.25\n"), plant.env.config, plant.training_clock).read
    )
    seen = []
    for _ in range(5):
        plant.step()
        seen.append(plant.shown_price)
    assert seen == [(-0.25, True)] * 3 + [(-0.25, False)] * 2
    for text, shown in [
        ("0.75", (0.75, True)),
        ("", (0.75, False)),
        ("nan", (0.75, False)),
        ("time,price\n2024-0", (0.75, False)),
        ("750", (0.75, False)),
        (None, (0.75, False)),
        ("0.125", (0.125, True)),
    ]:
        if text is None:
            path.unlink()
        else:
            write_price_file(path, text, plant.now)
        plant.step()
        assert plant.shown_price == shown, text
    counts = {Fault.STALE: 2, Fault.UNREADABLE: 3, Fault.ABSURD: 1, Fault.MISSING: 1}
    assert plant.incidents() == {fault.value: count for fault, count in counts.items()}
    assert len(caplog.messages) == 4
    assert "at least every 180 min" in caplog.messages[0]


@pytest.mark.parametrize(
    ("table", "hours", "price"),
    [
        (DAY, 0.0, -1.0),
        (DAY, 1.5, 0.5),  # the mean over the step
        (DAY, 9.5, 8.0),  # the mean over the part of the step that has prices
        (DAY.replace(":00,", ":00Z,"), 0.0, -3.0),
        (DAY.replace(":00,", ":00-07:00,"), 0.0, -10.0),
        ("time,price\n07:00,3\n22:00,1\n", 24 * 30 + 7.5, 2.0),
        ("time,price\n07:00,3\n22:00,1\n", 12.0, 1.0),  # past midnight
        ("day,price\nMon-Fri,3\nSat-Sun,1\n", 24 * 6, 1.0),
        ("day,price\nMon-Fri,3\nSat-Sun,1\n", 24 * 6 + 9.5, 2.0),
    ],
    ids=range(9),
)
def test_table_is_read_in_the_training_time_zone(tmp_path, table: str, hours: float, price: float) -> None:
    assert open_price_file(tmp_path, table).read(NOON + hours * HOUR).tolist() == [price]


def test_yesterdays_prices_are_stale(tmp_path: Path) -> None:
    reading = open_price_file(tmp_path, DAY).read(NOON + 10 * HOUR)
    assert reading.fault is Fault.STALE
    assert "2024-07-02 00:00 in Europe/Berlin" in reading.message


def test_resources_missing_from_the_price_table_get_a_price_of_zero(tmp_path: Path) -> None:
    path = write_price_file(tmp_path / "price.csv", "time,resource,price\n07:00,gpu,3\n22:00,gpu,1\n")
    assert PriceFile(path, problem(cpu=1.0, gpu=1.0), BERLIN).read(NOON).tolist() == [0.0, 3.0]


def test_an_unchanged_table_is_not_parsed_again(tmp_path: Path, monkeypatch) -> None:
    prices = open_price_file(tmp_path, DAY)
    monkeypatch.delattr(price_file, "read_prices")
    assert prices.read(NOON).tolist() == [-1.0]


def test_half_written_archive_is_reported_as_unreadable(tmp_path: Path) -> None:
    path = tmp_path / "price.csv.gz"
    path.write_bytes(gzip.compress(DAY.encode()))
    prices = PriceFile(str(path), problem(gpu=1.0), BERLIN)
    assert prices.read(NOON).tolist() == [-1.0]
    path.write_bytes(path.read_bytes()[:60])
    assert prices.read(NOON + HOUR).fault is Fault.UNREADABLE


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("0,21", "one number such as 0.21, .* got '0,21'"),
        ("inf", "got 'inf'"),
        ("step,price\n100,1\n101,2\n102,4\n", "must contain dates or times of day"),
        ("time,price a,price b\n07:00,3,4\n22:00,1,2\n", "keep only the time and price columns"),
    ],
)
def test_unreadable_file_is_rejected_at_startup(tmp_path: Path, text: str, message: str) -> None:
    with pytest.raises(ConfigurationError, match=f"--price: .*price.csv: .*{message}"):
        open_price_file(tmp_path, text)


def plant_reading(folder: Path, text: str, **replay: Any) -> Service:
    """Return a plant in Berlin, at 14:00, whose price file holds ``text``."""
    plant = Service(traced(folder, replay={"timezone": "Europe/Berlin", **replay}))
    prices = PriceFile(write_price_file(folder / "price.csv", text), plant.env.config, plant.training_clock)
    plant.set_price_source(prices.read, prices.schedule)
    return plant


def test_earlier_rows_are_the_past_and_later_rows_are_published(tmp_path: Path) -> None:
    plant = plant_reading(tmp_path, DAY.replace(",-14\n", ",99999\n"))
    assert_array_equal(plant.past.price.ravel(), [-15, nan, *range(-13, -1)])
    assert_array_equal(plant.published[:10], [*range(9), nan])
    write_price_file(tmp_path / "price.csv", f"{DAY}2024-07-02T00:00:00,20\n")
    plant.step()
    assert_array_equal(plant.published[:10], [*range(1, 9), 20, nan])


def test_a_partly_covered_step_is_not_published(tmp_path: Path) -> None:
    _, published = open_price_file(tmp_path, DAY).schedule(NOON + HOUR * np.array([8.5, 9.5]))
    assert_array_equal(published.ravel(), [7.5, nan])


def test_a_tariff_is_always_published_and_a_number_never(tmp_path: Path) -> None:
    day = [3] * 7 + [1] * 9 + [3] * 8
    assert plant_reading(tmp_path, "time,price\n07:00,3\n22:00,1\n").published.tolist() == day * 2
    assert np.isnan(plant_reading(tmp_path, "0.5").published).all()


def test_the_file_is_read_with_the_options_of_init_unless_it_is_plain(tmp_path: Path) -> None:
    options = {"column": "rt", "forecast": "da", "timezone": "UTC"}
    replay = {"price_published": "13:00", "price_forecast": True, "price_table": options}
    rows = "".join(f"2024-07-01 {hour:02}:00,{hour if hour <= 12 else ''},{-hour}\n" for hour in range(24))
    for text, shown in [(f"time,rt,da\n{rows}", (12, -13)), (DAY, (-1, 0))]:
        plant = plant_reading(tmp_path, text, **replay)
        assert (plant.shown_price[0], plant.published[0]) == shown
    with pytest.raises(ConfigurationError, match=r"price_table\.column.*'rt'"):
        plant_reading(tmp_path, f"time,load,da\n{rows}", **replay)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("heading", "cell", "published"),
    [("", "", -1), (",da", ",", -1), (",forecast", ",", -1), (",forecast", ",7", 7), (",da", ",7", 7)],
)
def test_prices_are_read_alike_with_or_without_a_forecast(
    tmp_path: Path, heading: str, cell: str, published: float
) -> None:
    options = {"forecast": "da", "timezone": "UTC", "stamps": "end"}
    text = DAY.replace("\n", f"{cell}\n").replace(f"price{cell}", f"price{heading}")
    plant = plant_reading(tmp_path, text, price_published="13:00", price_forecast=True, price_table=options)
    assert (plant.shown_price[0], plant.published[0]) == (-2, published)


def test_a_plain_file_may_have_a_forecast_column(tmp_path: Path) -> None:
    text = DAY.replace("\n", ",7\n").replace("price,7", "price,forecast")
    plant = plant_reading(tmp_path, text, price_published="13:00", price_forecast=True)
    assert (plant.published[0], plant.past.published[0, -1, 0], plant.past.price[0, -1, 0]) == (7, 7, -2)


def test_quarter_hours_that_occur_twice_keep_their_own_prices(tmp_path: Path) -> None:
    times = pd.date_range("2025-10-26", periods=100, freq="15min", tz="Europe/Berlin")
    rows = "".join(f"{time:%Y-%m-%d %H:%M},{index // 4}\n" for index, time in enumerate(times))
    prices, _ = open_price_file(tmp_path, f"time,price\n{rows}").schedule(
        times[0].timestamp() + HOUR * np.arange(25)
    )
    assert prices.ravel().tolist() == list(range(25))
