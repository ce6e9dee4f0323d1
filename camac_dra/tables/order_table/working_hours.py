"""Parse working hours, such as "Mon-Fri 06:00-22:00, Sat 06:00-14:00", and holidays."""

import re
from collections.abc import Iterator
from contextlib import suppress
from datetime import date
from itertools import pairwise

from camac_dra.config.schema.base import shown
from camac_dra.utils.errors import TraceError
from camac_dra.utils.timeline import DAY, Calendar

Shift = tuple[int, int, int]  # see `Calendar.shifts`

_HOUR = 3_600
_WEEKDAYS = ("monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday")
_DAYS = r"([a-z]{2,})(?:-([a-z]{2,}))?"
_TIMES = r"(\d\d?)(?::([0-5]\d))?-(\d\d?)(?::([0-5]\d))?"
_DATE = r"(?:19|20)\d\d-\d\d-\d\d"
_SEPARATORS = r"[\s,;]+"
_AROUND_THE_CLOCK = tuple((day, 0, DAY) for day in range(7))
_HOURS_RULE = 'must give weekdays and then their times, as in "Mon-Fri 06:00-22:00, Sat 06:00-14:00"'


def parse_calendar(hours: str | None, holidays: str | None) -> Calendar | None:
    """Return the calendar, or None if machines always work. Raises `TraceError` as the parsers below do."""
    if hours is None and holidays is None:
        return None
    return Calendar(
        _AROUND_THE_CLOCK if hours is None else parse_hours(hours),
        () if holidays is None else parse_holidays(holidays),
    )


def parse_hours(text: str) -> tuple[Shift, ...]:
    """Return a week's shifts in their sequence. Times without any weekday apply to every day.

    Raises:
        TraceError: the text is malformed, has no working time, or has shifts that overlap.
    """
    words = _words_of_hours(text)
    shifts: list[Shift] = []
    days = list(range(7)) if all(word[0].isdigit() for word in words) else []
    has_times = False
    for word in words:
        if found := re.fullmatch(_DAYS, word):
            days = [*([] if has_times else days), *_weekdays(found[1], found[2] or found[1])]
            has_times = False
        elif days and (found := re.fullmatch(_TIMES, word)):
            shifts += [(day, *_start_and_end(found)) for day in days]
            has_times = True
        else:
            raise TraceError(f"{_HOURS_RULE}, got {shown(word)} in {shown(text)}")
    if not has_times:
        raise TraceError(f"{_HOURS_RULE}, got {shown(text)}")
    shifts.sort()
    next_week = (shifts[0][0] + 7, *shifts[0][1:])
    for (day, _, end), (next_day, start, _) in pairwise([*shifts, next_week]):
        if day * DAY + end > next_day * DAY + start:
            name = _WEEKDAYS[next_day % 7].title()
            raise TraceError(f"must not have shifts that overlap, as they do on {name}, got {shown(text)}")
    return tuple(shifts)


def twelve_hour_doubts(text: str) -> Iterator[str]:
    """Yield a doubt for each night shift in valid hours that is a day shift on the 12-hour clock."""
    for word in dict.fromkeys(_words_of_hours(text)):
        if found := re.fullmatch(_TIMES, word):
            start, end = _start_and_end(found)
            is_long = start < 13 * _HOUR and DAY + _HOUR <= end < 1.5 * DAY
            is_long &= start > 6 * _HOUR or not found[3].startswith("0")  # 06:00-02:00 is two shifts
            is_early = _HOUR <= start < 5 * _HOUR and end < DAY / 2 and not word.startswith("0")
            if is_long or is_early:
                by_day = (start + DAY // 2 if is_early else start, (end + DAY // 2) % DAY)
                times = "-".join(f"{each // _HOUR:02}:{each % _HOUR // 60:02}" for each in by_day)
                yield (
                    f"--hours uses the 24-hour clock, so {word} is a shift of {(end - start) / _HOUR:.3g} h "
                    f"that works at night. For the afternoon, write {times}; for the night, split it in two."
                )


def parse_holidays(text: str) -> tuple[tuple[int, int], ...]:
    """Return the first and last day, counted from 1970, of each date or range of dates.

    Raises:
        TraceError: an entry is malformed, or ends before it starts.
    """
    return tuple(map(_holiday, _words(text, "..") or [text]))


def _words_of_hours(text: str) -> list[str]:
    return _words(re.sub("[-–—]", "-", text.casefold()), "-")


def _words(text: str, joint: str) -> list[str]:
    """Split a text at commas and spaces, except for the spaces around ``joint``."""
    joined = joint.join(part.strip() for part in text.split(joint))
    return [word for word in re.split(_SEPARATORS, joined) if word]


def _weekdays(first: str, last: str) -> list[int]:
    """Return the weekdays of a range, which may cross the weekend."""
    start, end = _weekday(first), _weekday(last)
    return [(start + offset) % 7 for offset in range((end - start) % 7 + 1)]


def _weekday(word: str) -> int:
    for day, name in enumerate(_WEEKDAYS):
        if name.startswith(word):
            return day
    raise TraceError(f"{_HOURS_RULE}, but {shown(word)} is not one of Mon, Tue, Wed, Thu, Fri, Sat and Sun")


def _start_and_end(found: re.Match[str]) -> tuple[int, int]:
    """Return a shift's start and end in seconds from 00:00 of its first day."""
    start, end = (_HOUR * int(found[hour]) + 60 * int(found[hour + 1] or 0) for hour in (1, 3))
    if start >= DAY or end > DAY:
        raise TraceError(f"must have shifts that start before 24:00 and end by then, got {shown(found[0])}")
    if start == end:
        raise TraceError(
            f"has no working time in {shown(found[0])}. For 24 hours, write 00:00-24:00, or two shifts such "
            "as 06:00-18:00 18:00-06:00"
        )
    if start > end and not (found[2] or found[4]) and start <= DAY / 2:  # 9-5 is hardly a night shift
        raise TraceError(f"must use the 24-hour clock, as in 09:00-17:00, got {shown(found[0])}")
    return start, end if start < end else end + DAY


def _holiday(word: str) -> tuple[int, int]:
    if found := re.fullmatch(rf"({_DATE})(?:\.\.({_DATE}))?", word):
        with suppress(ValueError):
            first, last = (
                (date.fromisoformat(day) - date(1970, 1, 1)).days for day in found.groups(found[1])
            )
            if first <= last:
                return first, last
    raise TraceError(
        "must list dates, or ranges from an earlier to a later one, as in 2024-05-01,2024-12-24..2024-12-31, "
        f"got {shown(word)}"
    )
