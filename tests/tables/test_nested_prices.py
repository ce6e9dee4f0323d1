"""Prices in nested JSON, with made-up values."""

from __future__ import annotations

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
    assert "only the longest or first is read" in caplog.text
