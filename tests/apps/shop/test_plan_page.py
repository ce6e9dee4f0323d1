"""The page of one plan: its findings, its chart, its lists, and its treatment of names."""

import re
from dataclasses import replace
from html import unescape
from zoneinfo import ZoneInfo

import numpy as np
import pandas as pd
import pytest

from camac_dra.apps.shop.page.plan import plan_page
from camac_dra.utils.shop import NO_FAMILY, Schedule, Shop
from camac_dra.utils.timeline import Calendar, Timeline

SHOP = Shop(
    name="shop",
    orders=("a", "b", "c"),
    machines=("mill", "oven", "saw"),
    order=np.array([0, 0, 1, 2]),
    machine=np.array([2, 0, 2, 0]),
    time=np.array([2.0, 3.0, 13.0, 1.0]),
    setup=np.array([0.0, 1.0, 1.0, 1.0]),
    family=np.array([0, 0, 1, 1]),
    families=("oak", "ash"),
    due=np.array([5.5, 12.0, 20.0]),
    running=np.array([True, False, False, False]),
    available=np.array([1.0, 0.0, 0.0]),
    machine_family=np.array([1, NO_FAMILY, NO_FAMILY]),
    unit=3600.0,
)
SPANS = np.array([[0.0, 2.0], [2.0, 6.0], [2.0, 15.999999999999998], [1.0, 2.0]])
# Time 0 is two hours before a weekend on which the clocks go forward.
FRIDAY = Timeline(
    origin=pd.Timestamp("2024-03-29 20:00+01:00").timestamp(),
    unit=3600.0,
    zone=ZoneInfo("Europe/Berlin"),
    calendar=Calendar(tuple((day, 6 * 3600, 22 * 3600) for day in range(5))),
)


def page_of(spans=SPANS, **fields):
    return plan_page(Schedule(replace(SHOP, **fields), spans), "Plan", ["A gain."], ["A note."])


def texts(page, tag):
    found = re.findall(rf"<{tag}\b[^>]*>(.*?)</{tag}>", page, re.DOTALL)
    return [" ".join(unescape(re.sub("<[^>]*>", " ", text)).split()) for text in found]


def bars(page):
    return re.findall(r'<div class="(bar[^"]*)"[^>]*aria-label="([^"]*)" style="([^"]*)"><b>(.*?)</b>', page)


def ticks(page):
    axis = page[page.index('<div class="axis">') : page.index('<div class="names">')]
    return dict(zip(texts(axis, "span"), map(float, re.findall(r"left: ([^%]*)%", axis)), strict=True))


@pytest.mark.parametrize(
    ("due", "heading"),
    [
        ([5.5, 12, 20], "2 of 3 orders will be late"),
        ([5.5, np.inf, 20], "1 of 2 orders with a due date will be late"),
        ([5.5, np.inf, np.inf], "The only order with a due date will be late"),
        ([6, 16, np.inf], "Both orders with a due date will be on time"),
        ([6, 16, 2], "All 3 orders will be on time"),
        ([np.inf] * 3, "The plan ends at time 16 h"),
        (None, "The plan ends at time 16 h"),
    ],
)
def test_the_heading_states_the_finding(due, heading):
    assert texts(page_of(due=due and np.array(due, float)), "h1") == [heading]


def test_late_orders_come_worst_first_and_each_machine_lists_its_work_in_sequence():
    page = page_of()
    assert texts(page, "tbody") == [
        "b 4 h 12 h 16 h a 0.5 h 5.5 h 6 h",
        "c 1 1 h 2 h ash 20 h a 2 2 h 6 h 1 h oak 5.5 h 0.5 h",
        "a already running 1 0 h 2 h oak 5.5 h 0.5 h b 1 2 h 16 h 1 h ash 12 h 4 h",
    ]
    assert 'Order b is late by <span class="figure">4 h</span>' in page
    assert "Not shown: 1 machine without work." in page
    assert page.index("A gain.") < page.index("<figure>") < page.rindex("</table>") < page.index("A note.")
    assert not re.search(r"9999|\.\d{6}", page)


def test_bars_show_the_state_the_set_ups_and_lateness_in_more_than_colour():
    kinds, details, styles, labels = zip(*bars(page_of()), strict=True)
    assert kinds == ("bar unavailable", "bar", "bar late", "bar late running", "bar late")
    assert labels == ("unavailable", "c", "a!", "»a!", "b!")
    assert (details[0], styles[0]) == ("mill is unavailable until 1 h", "left: 0; width: 6.25%")
    assert re.fullmatch(r"left: 12.5%; width: 25.0%; --colour: #\w+; --setup: 25.0%", styles[2])
    assert "--setup" not in styles[1]
    assert details[2].splitlines() == [
        "Order a, step 2",
        "Machine: mill",
        "Family: oak",
        "Start: 2 h",
        "End: 6 h",
        "Set-up: 1 h",
        "Order due: 5.5 h",
        "Late by 0.5 h",
    ]


def test_dates_skip_the_weekend_which_is_marked():
    page = page_of(timeline=FRIDAY)
    assert texts(page, "tbody")[1] == (
        "c 1 Fri 29 Mar 2024, 21:00 Fri 29 Mar 2024, 22:00 ash Tue 2 Apr 2024, 08:00 "
        "a 2 Mon 1 Apr 2024, 06:00 Mon 1 Apr 2024, 10:00 1 h oak Mon 1 Apr 2024, 09:30 30 min"
    )
    assert re.findall(r'class="break" style="left: ([^%]*)%', page) == ["12.5"]
    first_ticks = [("Fri 29 Mar 20:00", 0.0), ("Mon 1 Apr 06:00", 12.5), ("Mon 1 Apr 08:00", 25.0)]
    assert list(ticks(page).items())[:3] == first_ticks


@pytest.mark.parametrize("timeline", [None, FRIDAY, replace(FRIDAY, calendar=None, zone=None)])
@pytest.mark.parametrize("scale", [0.0, 1e-7, 1e-3, 7.0, 1e3])
def test_ticks_keep_their_distance_at_any_scale(timeline, scale):
    positions = list(ticks(page_of(SPANS * scale, timeline=timeline, setup=None)).values())
    assert len(positions) >= (4 if scale > 1e-7 else 1)
    assert (np.diff(positions) >= 10.0).all()


def test_a_due_date_beyond_the_calendar_is_shown_as_a_number():
    assert "Order due: 1,000,000,000 h" in page_of(timeline=FRIDAY, due=np.array([5.5, 12.0, 1e9]))


def test_an_end_at_midnight_belongs_to_the_day_before():
    timeline = Timeline(pd.Timestamp("2025-03-03 22:00").timestamp(), 3600.0)
    rows = texts(page_of(timeline=timeline, due=np.array([26.0, 26.0, 2.0])), "tbody")[0]
    assert rows.startswith(
        "c 1 Mon 3 Mar 2025, 23:00 Mon 3 Mar 2025, 24:00 ash Mon 3 Mar 2025, 24:00 a 2 Tue 4 Mar 2025, 00:00"
    )


@pytest.mark.parametrize(
    ("fields", "total", "unit"),
    [
        ({}, "19 h, not counting 2 h of set-ups", " h"),
        ({"unit": 60.0, "time": 60 * SHOP.time, "setup": None}, "19 h", " h"),
        ({"unit": None, "setup": None}, "19 in the table's unit of time", ""),
    ],
)
def test_the_work_per_machine_is_in_hours_if_the_unit_is_known(fields, total, unit):
    page = page_of(**fields)
    assert texts(page, "h2")[0].replace(" ,", ",") == f"The work totals {total}"
    loads = [("saw", f"15{unit}"), ("mill", f"4{unit}"), ("oven", f"0{unit}")]
    assert re.findall(r"<bdi>(.*?)</bdi> <b[^>]*>(.*?)</b>", page) == loads


def test_every_name_stays_text():
    name = '"><script>&lt;\x00\ud800'
    names = (name, f"{name}2", f"{name}3")
    shop = replace(
        SHOP, orders=names, machines=names, families=names, steps=names, step=np.array([0, 1, 0, 0])
    )
    page = plan_page(Schedule(shop, SPANS), name, [name], [name], [name])
    assert b"<script" not in page.encode()
    assert "\x00" not in page
    assert "default-src 'none'" in page
    assert texts(page, "li") == ['"><script>&lt;']
    assert len(bars(page)) == 5


def test_a_large_plan_scrolls_and_keeps_every_operation():
    index = np.arange(600)
    shop = Shop("shop", tuple(map(str, index)), ("mill", "saw"), index, index % 2, np.ones(600))
    page = plan_page(Schedule(shop, np.column_stack([index // 2, index // 2 + 1.0])), "Plan", [])
    assert [label for *_, label in bars(page)] == [*shop.orders[::2], *shop.orders[1::2]]
    assert int(re.search(r"--width: (\d+)px", page)[1]) > 300 * 30
    assert len(page) < 600 * 1000
