"""Tests of the conversion between dates and working time."""

import random
from datetime import UTC, datetime
from zoneinfo import ZoneInfo

import numpy as np
import pandas as pd
import pytest

from camac_dra.utils.errors import TraceError
from camac_dra.utils.timeline import DAY, Calendar, Timeline

BERLIN = "Europe/Berlin"
NIGHTS = Calendar(tuple((day, 22 * 3600, 30 * 3600) for day in range(7)))
WEEKDAYS = Calendar(tuple((day, 6 * 3600, 22 * 3600) for day in range(5)))
CLOCK_CHANGES = [
    ("UTC", "2024-03-31"),
    ("Europe/Berlin", "2024-03-31"),
    ("Europe/Dublin", "2024-10-27"),  # its winter time counts as daylight saving
    ("America/Santiago", "2024-09-08"),  # at midnight
    ("Australia/Lord_Howe", "2024-10-06"),  # by half an hour
    ("Pacific/Apia", "2011-12-30"),  # a whole day is skipped
    ("America/New_York", "2098-11-02"),
]


def times_of(timeline, dates):
    return timeline.times_at(
        (dates.tz_convert(None).to_numpy() - np.datetime64(0, "s")) / np.timedelta64(1, "s")
    )


def timeline_at(now: str, calendar: Calendar | None, zone: str | None = None) -> Timeline:
    return Timeline(pd.Timestamp(now, tz=zone).timestamp(), 3600.0, zone, calendar)


def texts(dates: pd.DatetimeIndex) -> list[str]:
    return dates.strftime("%a %H:%M:%S").tolist()


def random_calendar(rng: random.Random, today: int) -> Calendar:
    """Return shifts whose edges are often in the small hours, when clocks change."""
    minutes = [*range(0, 240, 15), *range(240, 1440, 150)]
    edges = sorted(rng.sample([day * DAY + 60 * minute for day in range(7) for minute in minutes], 40))
    spans = zip(edges[1::2], [*edges[2::2], edges[0] + 7 * DAY], strict=True)
    shifts = [(start // DAY, start % DAY, start % DAY + min(end - start, DAY)) for start, end in spans]
    holiday = today + rng.randint(-3, 3)
    return Calendar(tuple(shifts), ((holiday, holiday + rng.randint(0, 1)),))


@pytest.mark.slow
@pytest.mark.parametrize(("name", "day"), CLOCK_CHANGES)
def test_working_time_equals_a_count_of_minutes(name, day):
    rng, zone, middle = random.Random(name), ZoneInfo(name), int(pd.Timestamp(day).timestamp())
    minutes = np.arange(middle - 4 * DAY, middle + 4 * DAY, 60)
    shown = [datetime.fromtimestamp(minute, zone).replace(tzinfo=UTC).timestamp() for minute in minutes]
    clock = np.maximum.accumulate(shown)  # a repeated hour opens and closes no shift
    dates = pd.to_datetime(minutes, unit="s", utc=True)
    for _ in range(8):
        calendar = random_calendar(rng, middle // DAY)
        works = np.zeros(len(minutes), bool)
        for today in range(middle // DAY - 6, middle // DAY + 6):
            if not calendar.holidays[0][0] <= today <= calendar.holidays[0][1]:
                for weekday, start, end in calendar.shifts:
                    if weekday == datetime.fromtimestamp(today * DAY, UTC).weekday():
                        works |= (start <= clock - today * DAY) & (clock - today * DAY < end)
        now = rng.randrange(len(minutes))
        counted = np.cumsum(works) - works - works[:now].sum()
        timeline = Timeline(float(minutes[now]), 60.0, name, calendar)
        np.testing.assert_array_equal(times_of(timeline, dates), counted)
        assert (timeline.dates(counted[works]) == dates[works]).all()
        assert (timeline.dates(counted[works] + 1, ends=True) == dates[works] + pd.Timedelta("1min")).all()


@pytest.mark.parametrize(("evening", "hours"), [("2024-03-30", 7), ("2024-06-01", 8), ("2024-10-26", 9)])
def test_a_night_shift_across_a_clock_change(evening, hours):
    timeline = timeline_at(f"{evening} 12:00", NIGHTS, BERLIN)
    assert texts(timeline.dates(np.array([hours]), ends=True)) == ["Sun 06:00:00"]
    assert times_of(
        timeline, (pd.DatetimeIndex([f"{evening} 12:00"]) + pd.Timedelta(days=1)).tz_localize(BERLIN)
    ).tolist() == [hours]


def test_rounding_errors_do_not_cross_a_break():
    timeline = timeline_at("2024-03-08 06:00", WEEKDAYS)
    times = np.array([15.999999999999998, 16.000000000000004])
    assert texts(timeline.dates(times)) == ["Mon 06:00:00"] * 2
    assert texts(timeline.dates(times, ends=True)) == ["Fri 22:00:00"] * 2


@pytest.mark.parametrize("calendar", [None, WEEKDAYS])
def test_far_and_missing_times(calendar):
    timeline = timeline_at("2024-03-09 12:00", calendar, BERLIN)
    times = times_of(timeline, timeline.dates(np.array([-40_000.5, 300_000.25, np.inf, np.nan])))
    np.testing.assert_array_equal(times, [-40_000.5, 300_000.25, np.nan, np.nan])
    assert timeline.dates(np.array([])).empty
    with pytest.raises(TraceError, match="centuries"):
        timeline.dates(np.array([1e300]))


def test_time_0_may_be_in_long_holidays():
    calendar = Calendar(WEEKDAYS.shifts, ((0, 364),))
    start = timeline_at("1970-06-01", calendar).dates(np.array([0.0, -1.0]))
    assert start.astype(str).tolist() == ["1971-01-01 06:00:00", "1969-12-31 21:00:00"]
