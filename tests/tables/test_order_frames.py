"""Tests of reading orders from a data frame."""

import io
from dataclasses import fields
from datetime import date

import numpy as np
import pandas as pd
import pytest

from camac_dra.tables.order_table.options import ReadOptions
from camac_dra.tables.orders import read_order_frame, read_orders
from camac_dra.utils.errors import TraceError
from camac_dra.utils.shop import Shop
from tests.tables.test_order_state import NOW, STATE

BASE = {"order": ["A", "B"], "machine": ["saw", "saw"], "minutes": [5, 6]}


def read(columns, **options) -> Shop:
    return read_order_frame(pd.DataFrame(columns), ReadOptions(**options)).shops[0]


@pytest.mark.slow
@pytest.mark.parametrize(
    "convert",
    [
        lambda frame: frame,
        lambda frame: frame.convert_dtypes(),
        lambda frame: frame.convert_dtypes(dtype_backend="pyarrow"),
        lambda frame: frame.astype("category"),
        lambda frame: frame.astype(object).where(frame.notna(), None),
        lambda frame: frame.set_index(["order", "step"]),
        lambda frame: frame.reindex(range(9)).set_axis([3] * 9),
        lambda frame: frame.assign(unavailable_until=pd.to_datetime(frame["unavailable_until"])),
        lambda frame: frame.assign(
            running=frame["running"] == "yes", machine=frame["machine"].str.split("|")
        ),
    ],
)
def test_a_frame_is_read_like_its_file(convert, tmp_path):
    (file := tmp_path / "orders.csv").write_text(STATE)
    frame = convert(pd.read_csv(io.StringIO(STATE)))
    original = frame.copy()
    result, expected = (
        read_order_frame(frame, ReadOptions(now=NOW)),
        read_orders(str(file), ReadOptions(now=NOW)),
    )
    for field in fields(Shop):
        np.testing.assert_equal(getattr(result.shops[0], field.name), getattr(expected.shops[0], field.name))
    assert result.notes == expected.notes
    pd.testing.assert_frame_equal(frame, original)


def test_numbers_keep_their_meaning():
    columns = {"order": [4500012345678, 7, None], "machine": [1, 1, 1], "qty": ["2,5", "2,5", None]}
    shop = read(columns | {"cycle time": np.array([1.125, 0.1, np.nan], np.float32)})
    assert (shop.orders, shop.time.tolist()) == (("4500012345678", "7"), [1.125 * 2.5, 0.25])


def test_durations_and_lists():
    time = [pd.Timedelta(hours=25), [pd.Timedelta(seconds=1.5), np.timedelta64(2, "m")]]
    due = pd.to_timedelta([-90, None], unit="min")
    shop = read({"order": ["A", "B"], "machine": ["saw", ("mill", "saw")], "time": time, "due": due})
    assert (shop.time.tolist(), shop.due.tolist(), shop.unit) == ([1500, 0.025, 2], [-90, np.inf], 60)


@pytest.mark.parametrize(
    ("due", "hours"),
    [
        (pd.to_datetime(["2024-03-05", None]), [40, np.inf]),
        ([date(2024, 3, 5), pd.NaT], [40, np.inf]),
        (pd.to_datetime(["2024-03-05 00:00", "2024-03-05 01:00"]), [16, 17]),
        (pd.to_datetime(["2024-03-05 08:00", "2024-04-01 08:00"]).tz_localize("Europe/Berlin"), [24, 671]),
    ],
)
def test_dates(due, hours):
    assert read(BASE | {"due": due}, now=NOW, time_unit="h").due.tolist() == hours


def test_the_zone_of_a_column_is_the_default():
    columns = BASE | {"release": pd.date_range("2024-03-30 12:00", periods=2, tz="Europe/Berlin")}
    zones = [str(read(columns, time_zone=zone).timeline.zone) for zone in (None, "Asia/Tokyo")]
    assert zones == ["Europe/Berlin", "Asia/Tokyo"]


@pytest.mark.parametrize(
    ("frame", "message"),
    [
        (pd.DataFrame(BASE | {"minutes": [1, -1]}, [7, 3]), "orders, row at index 3: time .* got '-1'"),
        (pd.DataFrame(BASE | {"minutes": [1, True]}, ["a", "a"]), "orders, row at position 1: time"),
        (pd.DataFrame(BASE | {"running": True}, ["a", "b"]), r"index 'b': .*\(row at index 'a' is marked"),
        (pd.DataFrame(BASE | {"machine": ["saw", []]}), "index 1: machine must not be empty"),
        (pd.DataFrame(BASE | {"order": ["A", "\ud800"]}, dtype=object), "not valid Unicode"),
        (pd.DataFrame(BASE).iloc[:0], "orders: has no rows"),
        (pd.DataFrame(BASE).iloc[:, [0, 1, 2, 2]], "must contain time exactly once"),
        (pd.DataFrame([[1, 2, 3]]), "orders: the header must contain order, machine, time"),
    ],
)
def test_errors_name_the_row(frame, message):
    with pytest.raises(TraceError, match=message):
        read_order_frame(frame, ReadOptions())
