"""Prices in nested JSON, with made-up values."""

import json

import pandas as pd
import pytest

from camac_dra.tables.prices.options import PriceOptions
from camac_dra.tables.prices.reading import read_prices
from camac_dra.utils.errors import TraceError

TIMES = pd.date_range("2024-06-03", periods=48, freq="h", tz="UTC")
ROWS = [{"price": 0.5 + index, "startsAt": time.isoformat()} for index, time in enumerate(TIMES)]
UNIX = [row | {"startsAt": int(time.timestamp())} for row, time in zip(ROWS, TIMES, strict=True)]
OTHER = [row | {"price": 9.0} for row in ROWS]
PRICES = {row["startsAt"]: row["price"] for row in ROWS}
QUARTERS = [time.isoformat() for time in pd.date_range(TIMES[0], periods=192, freq="15min")]
LOAD = [{"startsAt": time, "value": 40_000} for time in QUARTERS]
DAYS = {"2024-06-03": ROWS[:24], "2024-06-04": ROWS[24:]}


def home(name: str, rows: list[dict]) -> dict:
    prices = {"current": rows[5], "today": rows[:24], "tomorrow": rows[24:]}
    return {"name": name, "currentSubscription": {"priceInfo": prices}}


def by_clock(rows: list[dict]) -> list[dict]:
    return [{"time": row["startsAt"][11:16], "price": row["price"]} for row in rows]


def check(folder, document, **options) -> None:
    (path := folder / "prices.json").write_text(json.dumps(document))
    [series] = read_prices(PriceOptions(str(path), **options), ["power"]).series
    assert series.values.tolist() == [row["price"] for row in ROWS]
    assert series.starts.tolist() == [time.timestamp() for time in TIMES]


@pytest.mark.slow
@pytest.mark.parametrize(
    "document",
    [
        {"data": {"viewer": {"homes": [home("flat", ROWS)]}}},
        {"homes": [{"currentSubscription": None}, home("flat", ROWS)]},
        {"tomorrow": UNIX[24:], "today": UNIX[:24], "later": []},
        {"prices": ROWS, "cheapest": OTHER[:3]},
        {"today": ROWS[:1], "tomorrow": ROWS[1:]},
        {"today": ROWS[:25], "tomorrow": ROWS[24:]},
        {"today": ROWS[:24], "tomorrow": [row | {"estimated": True} for row in ROWS[24:]]},
        [
            {"date": day, "updated": ROWS[index]["startsAt"], "average": 3.5, "hours": rows}
            for index, (day, rows) in enumerate(DAYS.items())
        ],
        [
            {
                "date": day,
                "average": 3.5,
                "hours": [{"hour": hour, "price": row["price"]} for hour, row in enumerate(rows)],
            }
            for day, rows in DAYS.items()
        ],
        DAYS,
        [*DAYS.values()],
        [{"date": day, "hours": rows} for day, rows in DAYS.items()],
        [{"date": day, "hours": by_clock(rows)} for day, rows in DAYS.items()],
        [{"date": day, "average": 3.5, "hours": rows} for day, rows in DAYS.items()],
        [{"id": 4, "updated": ROWS[0]["startsAt"], "prices": [*ROWS, None]}],
        [row | {"mix": [{"fuel": "gas", "share": 40}, {"fuel": "wind", "share": 60}]} for row in ROWS],
        [row | {"forecasts": OTHER[:2]} for row in ROWS],
        {"edges": [{"node": row} for row in ROWS]},
        {"history": ROWS[:30], "forecast": OTHER[27:30] + ROWS[30:]},
        {"load": LOAD, "data": ROWS},
        {"load": LOAD, "prices": [{"startsAt": time, "value": price} for time, price in PRICES.items()]},
        {"unix_seconds": [row["startsAt"] for row in UNIX], "price": [*PRICES.values()], "unit": "EUR"},
        {"hourly": {"time": [*PRICES], "price": [*PRICES.values()]}},
        pd.DataFrame(ROWS).to_dict(),
        {"series": [[1000 * row["startsAt"], row["price"]] for row in UNIX]},
        [*PRICES.items()],
        {"updated": ROWS[0]["startsAt"], "prices": PRICES},
        {row["startsAt"]: row["price"] for row in UNIX},
        {time: {"price": price} for time, price in PRICES.items()},
        {row["startsAt"]: row for row in ROWS},
        {day: {row["startsAt"]: row["price"] for row in rows} for day, rows in DAYS.items()},
    ],
)
def test_both_days_are_read(tmp_path, document):
    check(tmp_path, document)


@pytest.mark.parametrize(
    "document",
    [
        {"homes": [home("cabin", OTHER), home("flat", ROWS)]},
        [
            {
                "from": row["startsAt"],
                "sites": [{"name": "cabin", "price": 9}, {"name": "flat", "price": row["price"]}],
            }
            for row in ROWS
        ],
    ],
)
def test_one_of_several_sites_must_be_chosen(tmp_path, document):
    with pytest.raises(TraceError, match="--price_node"):
        check(tmp_path, document)
    check(tmp_path, document, node="flat")


def test_a_second_list_for_the_same_times_gets_a_warning(tmp_path, caplog):
    check(tmp_path, {"DE": ROWS, "FR": OTHER})
    assert "reading 'DE', and not 'FR'" in caplog.text


@pytest.mark.parametrize(("name", "other"), [("short", OTHER[:3]), ("late", OTHER[20:]), ("load", LOAD[:60])])
def test_every_unread_series_is_named(tmp_path, caplog, name, other):
    check(tmp_path, {name: other, "power": ROWS})
    assert f"reading 'power', and not {name!r}" in caplog.text


def test_a_list_is_selected_by_its_name(tmp_path, caplog):
    french = [{"startsAt": time, "price": 7} for time in QUARTERS]
    check(tmp_path, {"zones": {"FR": french, "DE": ROWS}}, node="DE")
    assert not caplog.text


def test_a_list_is_selected_by_its_column(tmp_path):
    totals = [{"startsAt": time, "total": price} for time, price in PRICES.items()]
    check(tmp_path, {"costs": LOAD, "data": totals}, column="total")
