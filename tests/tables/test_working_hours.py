"""Tests of parsing working hours and holidays."""

import random

import pytest

from camac_dra.tables.order_table.working_hours import parse_holidays, parse_hours
from camac_dra.utils.errors import TraceError

DAYS = ("Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday")


@pytest.mark.parametrize(
    ("text", "shifts"),
    [
        ("Mon-Tue 06:00-12:00 12:30-22:00", [(0, 6, 12), (0, 12.5, 22), (1, 6, 12), (1, 12.5, 22)]),
        ("Sun-Mon 22:00-06:00, Sat 00:00-24:00", [(0, 22, 30), (5, 0, 24), (6, 22, 30)]),
        ("Mo, We 6-14, 14-0", [(0, 6, 14), (0, 14, 24), (2, 6, 14), (2, 14, 24)]),
        ("08:00-16:00", [(day, 8, 16) for day in range(7)]),
    ],
)
def test_hours_computed_by_hand(text, shifts):
    assert [(day, start / 3600, end / 3600) for day, start, end in parse_hours(text)] == shifts


def test_random_weeks_are_read_in_any_notation():
    rng = random.Random(0)
    for _ in range(300):
        dash, comma = rng.choice(["-", " - ", "–"]), rng.choice([",", ", ", "; ", " "])
        length, clock = rng.choice([2, 3, 9]), rng.choice(["{:02}:{:02}", "{}:{:02}"])
        opening, day = rng.randrange(1440), rng.randrange(7)
        expected, parts = [], []
        for count in rng.choice([[7], [5], [1, 1], [2, 3, 2]]):
            days = [(day + offset) % 7 for offset in range(count)]
            day += count
            minutes = sorted(rng.sample(range(opening, opening + 1440), 2))
            start, end = minutes if minutes[0] < 1440 else (opening, minutes[1])
            names = [DAYS[each][:length] for each in days]
            times = dash.join(clock.format(*divmod(minute % 1440, 60)) for minute in (start, end))
            parts.append(f"{rng.choice([comma.join(names), names[0] + dash + names[-1]])} {times}")
            expected += [(each, 60 * start, 60 * end) for each in days]
        text = rng.choice([str.upper, str.lower, str])(comma.join(parts))
        assert list(parse_hours(text)) == sorted(expected), text


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("Mon-Fri", "must give weekdays and then their times"),
        ("Mon-Fri 06:00-22:00, Sat", "must give weekdays and then their times"),
        ("06:00-22:00 Mon-Fri", "must give weekdays and then their times"),
        ("Mon 06:60-22:00", "got '06:60-22:00' in"),
        ("Mon-Fry 06:00-22:00", "'fry' is not one of Mon"),
        ("Mon 06:00-24:01", "end by then"),
        ("Mon 08:00-08:00", "no working time"),
        ("Mon 9-5", "24-hour clock"),
        ("Mon-Fri 06:00-22:00, Fri 06:00-14:00", "overlap, as they do on Friday"),
        ("Sun 22:00-06:00, Mon 05:00-14:00", "overlap, as they do on Monday"),
    ],
)
def test_malformed_hours_are_refused(text, message):
    with pytest.raises(TraceError, match=message):
        parse_hours(text)


def test_holidays_are_days_and_ranges():
    assert parse_holidays("1970-01-03, 1970-02-01 .. 1970-02-03") == ((2, 2), (31, 33))


@pytest.mark.parametrize("text", ["", "2023-02-29", "2024-12-31..2024-12-24", "25.12.2024", "2024-12-24.."])
def test_malformed_holidays_are_refused(text):
    with pytest.raises(TraceError, match="must list dates"):
        parse_holidays(text)
