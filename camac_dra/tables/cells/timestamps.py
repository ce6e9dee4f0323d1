"""Parse dates, times of day and durations in their common notations.

Shapes: D distinct texts in a column. Texts that cannot be parsed become NaN.
"""

import re
import unicodedata
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import date, timedelta
from typing import NamedTuple

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.compute as pc

from camac_dra.tables.cells.texts import floats, parts, share

DAY = 86_400.0  # seconds
HOUR = 3_600.0  # seconds
SECONDS_PER_UNIT = {"day": DAY, "hour": HOUR, "minute": 60.0, "second": 1.0}
_FIRST_YEAR = 1900
_UNEVEN_GAP_RATIO = 5.0  # a gap this many times the median makes the dates uneven
_MAX_SWAPPED_SHARE = 0.02  # largest share of dates that have day and month swapped by mistake
_DAY_OF_1970 = date(1970, 1, 1).toordinal()

# Prefixes of month names in Western European languages and Indonesian, without accents.
_MONTHS = (
    "jan gen ene,feb fev,mar mrz maa,apr avr abr,mai may mag mei maj,jun juin giu,jul juil lug,"
    "aug aou ago agus,sep set,oct okt ott out,nov,dec dez dic dese"
)
_MONTH = {start: number for number, starts in enumerate(_MONTHS.split(","), 1) for start in starts.split()}

_LETTERS = r"[^\s\d.,/:-]"
_WORDS = (
    rf"\d{{1,2}}(?:st|nd|rd|th|\.)?[ /-]{{1,2}}{_LETTERS}{{3,10}}\.?,?[ /-]\d{{2,4}}"
    rf"|{_LETTERS}{{3,10}}\.? {{1,2}}\d{{1,2}},? \d{{4}}"
    rf"|(?i:{'|'.join(_MONTH)}){_LETTERS}{{0,7}}\.?[ /-](?:19|20)\d\d"  # January 2024
    r"|(?:19|20)\d\d[ -]?Q[1-4]|Q[1-4][ /-](?:19|20)\d\d|(?:19|20)\d\d[ -]?W\d\d"
)
_DATE = (
    rf"(?:{_LETTERS}{{2,10}}\.?,? )?"  # day of the week
    r"(?:(?:19|20|00)\d\d[-/.]\d{1,2}(?:[-/.]\d{1,2})?|\d{1,2}[-/. ]\d{1,2}[-/. ](?:\d{4}|\d{2})"
    rf"|(?:19|20)\d\d(?:0[1-9]|1[0-2])(?:0[1-9]|[12]\d|3[01])|{_WORDS})"
)
_REST = r"(?P<m>\d\d)(?:[:.](?P<s>\d\d(?:[.,]\d+)?))?\s*(?:(?P<half>[AaPp])\.?\s?[Mm]\.?)?"
_ZONE = r"\s*(?P<zone>[A-Z]{1,4})?\s*(?P<ahead>[+-]\d\d(?::?\d\d)?)?\s*(?:\([^)]*\)|\[[^\]]*\])?"
# A date, with or without a time of day.
TIMESTAMP = rf"^\[?(?P<day>{_DATE})(?:[Tt ,:]+(?P<h>\d\d?)[:.]{_REST}{_ZONE})?\]?$"
_YEAR_LAST = r"^(?:[A-Z][a-z]+ )?([A-Z][a-z]{2} {1,2}\d{1,2}) (\d\d:\d\d:\d\d)( [A-Z]{2,4})? (\d{4})$"
_NAMED_MONTH = rf"(?i:{'|'.join(_MONTH)})[a-zéû]{{0,7}}\.?"
_REWRITES = (
    (_YEAR_LAST, r"\1 \4 \2\3"),  # as the date command prints it
    (r"^(\d{4})(?:[Mm]|[年년] ?)(\d\d?)[月월]?$", r"\1-\2"),
    (r"^(\d{4})[年년] ?(\d\d?)[月월] ?(\d\d?)[日일]", r"\1-\2-\3"),
    (r"^(\d{4})[/-]\d\d (Q\d)$", r"\1 \2"),  # of a financial year
    (r"^(0?[1-9]|1[0-2])[/-]((?:19|20)\d\d)$", r"\2-\1"),
    (rf"^({_NAMED_MONTH})[ '-]{{1,2}}(\d\d)$", r"1 \1 \2"),  # Mar-24
    (rf"^(\d{{4}})[ /-]({_NAMED_MONTH})$", r"\2 \1"),
    (rf"^(\d{{4}})[ /-]({_NAMED_MONTH})[ /-](\d\d?)\b", r"\3 \2 \1"),
    (r"^(\d\d)([A-Za-z]{3})(\d{4}|\d\d)\b", r"\1 \2 \3"),  # 01MAR2024
    (r"^(\d{4}-\d\d-\d\d)[T _](\d\d?)h?$", r"\1 \2:00"),
    (r"^(\d\d/\d\d/\d{4}) (\d\d)\*?$", r"\1 \2:00"),  # the star marks a repeated hour
    (r"^(\d{8})[T _-]?(\d\d)(\d\d)(\d\d)?(Z?)$", r"\1 \2:\3\5"),
    (r"^(\d{4}-\d\d-\d\d)[T _-](\d\d)[_-](\d\d)[_-](\d\d)", r"\1 \2:\3:\4"),
    (r"(^|\s)(\d\d?) ?([AaPp][Mm])$", r"\1\2:00 \3"),
    (r"(^|\s)(\d\d?)[hH](\d\d)$", r"\1\2:\3"),
    (r"^(\d{4}-\d\d-\d\d(?:T\S+)?)/(\d{4}-)", r"\1 - \2"),  # an interval in ISO 8601
)
_ISO = r"^(?:19|20)\d\d-\d\d-\d\d([T ]\d\d:\d\d(:\d\d(\.\d{1,6})?)?)?$"
_ISO_OFFSET = r"^(?:19|20)\d\d-\d\d-\d\d[T ]\d\d:\d\d(:\d\d(\.\d{1,6})?)?(Z|[+-]\d\d:\d\d)$"
_ANY_ISO = f"{_ISO}|{_ISO_OFFSET}"
_NUMERIC_DAY = re.compile(r"(\d+)([-/. ])(\d{1,2})(?:[-/. ](\d+))?$")
_DIGITS = re.compile(r"(\d{4})(\d\d)(\d\d)$")
CLOCK = (  # a time of day, or a duration written like 09:30
    rf"^(?:(?P<days>\d+)(?:-| days?,? ))?(?P<h>\d{{1,3}}):{_REST}(?:\s*[-–]\s*\d\d?:\d\d)?$"  # 00:00-00:30
)
SPELT_LENGTH = (  # a duration with units, such as 5m30s
    r"(?i)^(?:(?P<days>\d+(?:\.\d+)?) ?d(?:ays?)?)? ?(?:(?P<h>\d+(?:\.\d+)?) ?h(?:(?:ou)?rs?)?)? ?"
    r"(?:(?P<m>\d+(?:\.\d+)?) ?m(?:in(?:ute)?s?)?)? ?(?:(?P<s>\d+(?:\.\d+)?) ?s(?:ec(?:ond)?s?)?)?$"
)
_BETWEEN = r"^(?P<start>.*?\d.*?)\s+(?:-|–|—|to|bis|à)\s+(?P<end>.*\d.*)$"

_ZONE_OFFSETS = {
    "Z": 0,
    "UTC": 0,
    "GMT": 0,
    "WET": 0,
    "WEST": 1,
    "BST": 1,
    "CET": 1,
    "CEST": 2,
    "MEZ": 1,
    "MESZ": 2,
}
_ZONE_OFFSETS |= {
    "EST": -5,
    "EDT": -4,
    "CST": -6,
    "CDT": -5,
    "MST": -7,
    "MDT": -6,
    "PST": -8,
    "PDT": -7,
}  # hours


def month_of(text: str) -> int | None:
    """Return the number of a month, given its name in a Western European language, or None."""
    plain = unicodedata.normalize("NFKD", text).encode("ascii", "ignore").decode().casefold().rstrip(".")
    return (_MONTH.get(plain[:4]) or _MONTH.get(plain[:3])) if plain.isalpha() else None


@dataclass(frozen=True)
class ParsedTimestamps:
    """The timestamps parsed from a column."""

    seconds: np.ndarray  # (D,) since 1970, in local time
    local: bool = True  # whether the texts have no UTC offset
    unclear: str = ""  # a text whose day and month are ambiguous; it was read with the month first
    utc_offset: float = 0.0  # seconds ahead of UTC; only meaningful if `local` is false


def normalize_notation(texts: pa.Array) -> pa.Array:
    """Convert rare date notations to common ones. For example, 2024M03 becomes 2024-03."""
    if share(texts, _ANY_ISO) > 0.5:  # no rare notation can be the majority
        return texts
    for form, common in _REWRITES:
        if share(texts, form) > 0.5:
            texts = pc.replace_substring_regex(texts, form, common)
    return texts


def is_timestamp_text(text: str) -> bool:
    """Return whether a text is a date, with or without a time of day."""
    return bool(re.search(TIMESTAMP, text) or re.search(_YEAR_LAST, text))


def split_ranges(texts: pa.Array) -> tuple[pa.Array, pa.Array] | None:
    """Split time ranges into their starts and ends; return None if the texts are not ranges."""
    if share(texts, _BETWEEN) <= 0.8:
        return None
    found = parts(texts, _BETWEEN)
    return pa.array(found["start"], pa.string()), pa.array(found["end"], pa.string())


def parse_durations(texts: pa.Array, *, spelt: bool = False) -> np.ndarray:
    """Parse times of day and durations into seconds (D,)."""
    found = parts(texts, SPELT_LENGTH if spelt else CLOCK)
    days = np.nan_to_num(floats(found["days"])) * DAY
    if spelt:
        return days + sum(
            np.nan_to_num(floats(found[one])) * n for one, n in (("h", HOUR), ("m", 60), ("s", 1))
        )
    short = ((found["s"] == "") & (found["days"] == "") & (found["h"] != "")).to_numpy()
    # Slurm and ps omit zero hours, so next to 1:02:30, 45:10 means minutes and seconds.
    in_minutes = (found["s"] != "").any() and 24 < floats(found["h"])[short].max(initial=0.0) < 60
    return days + _clock_seconds(found) / np.where(short & in_minutes, 60.0, 1.0)


def parse_timestamps(texts: pa.Array, *, day_first: bool | None = None) -> ParsedTimestamps:
    """Parse timestamps (D,). Timestamps with UTC offsets are converted to the first timestamp's offset.

    ``day_first`` decides how 01/02/2024 is read; if it is None, the order is inferred from the other dates.
    """
    if share(texts, _ISO) == 1.0 and (stamps := _parse_iso(texts, None)) is not None:
        return ParsedTimestamps(stamps)
    if share(texts, _ISO_OFFSET) == 1.0 and (stamps := _parse_iso(texts, "UTC")) is not None:
        offset = offset_seconds(str(texts[0])[16:].lstrip(":.0123456789"))
        return ParsedTimestamps(stamps + offset, local=False, utc_offset=offset)
    found = parts(texts, TIMESTAMP)
    place, different = pd.factorize(found["day"])
    clock = np.where(found["h"] == "", 0.0, _clock_seconds(found))
    days, unclear = _parse_days(list(different), has_clock=bool(clock.any()), day_first=day_first)
    ahead = _offsets_of(found)
    seconds = days[place] + clock
    has_offset = np.isfinite(ahead)
    if not has_offset.any():
        return ParsedTimestamps(seconds, unclear=unclear)
    offset = float(ahead[has_offset.argmax()])
    return ParsedTimestamps(seconds - ahead + offset, local=False, unclear=unclear, utc_offset=offset)


def seconds_of(dates: pd.DatetimeIndex | pd.Series) -> np.ndarray:
    """Convert naive datetimes to seconds since 1970."""
    return np.asarray((dates - pd.Timestamp(0)) / pd.Timedelta(seconds=1), float)


def utc_offsets(texts: pa.Array) -> np.ndarray:
    """Return the seconds (D,) by which each timestamp is ahead of UTC, or NaN if it does not say."""
    if pc.all(pc.match_substring_regex(texts, _ANY_ISO)).as_py():  # the general pattern is slow to compile
        zone, zones = pd.factorize(pc.replace_substring_regex(texts, r"^.{10}[T \d:.]*", "").to_pandas())
        return np.array([offset_seconds(text) for text in zones])[zone]
    return _offsets_of(parts(texts, TIMESTAMP))


def _offsets_of(found: pd.DataFrame) -> np.ndarray:
    zone, zones = pd.factorize(found["zone"] + found["ahead"])
    return np.array([offset_seconds(text) for text in zones])[zone]


def in_both_orders(texts: pa.Array) -> tuple[str, str] | None:
    """Detect a column that mixes day-first dates (25/03/2024) with month-first dates (03/25/2024).

    If both formats are common in ``texts``, return one example of each, starting with the day-first date.
    Otherwise, return None.
    """
    high = r"(1[3-9]|2\d|3[01])"
    low = r"(0?[1-9]|1[0-2])"
    days, months = (
        texts.filter(pc.match_substring_regex(texts, rf"^{first}[-/.]{second}[-/.]\d\d"))
        for first, second in ((high, low), (low, high))
    )
    mixed = min(len(days), len(months)) > max(2, _MAX_SWAPPED_SHARE * (len(days) + len(months)))
    return (str(days[0]), str(months[0])) if mixed else None


def _parse_iso(texts: pa.Array, zone: str | None) -> np.ndarray | None:
    """Parse ISO 8601 timestamps on a fast path; return None if any text has another format."""
    try:
        return pc.cast(texts, pa.timestamp("us", zone)).cast("int64").to_numpy() / 1e6
    except pa.ArrowInvalid:
        return None


def offset_seconds(offset: str) -> float:
    """Convert a UTC offset such as Z, CET, +0100 or GMT-05:30 to seconds; NaN if it is not recognized."""
    if (found := re.search(r"([+-])(\d\d):?(\d\d)?$", offset)) is None:
        return _ZONE_OFFSETS.get(offset, np.nan) * HOUR
    return (int(found[2]) * HOUR + int(found[3] or 0) * 60) * (-1.0 if found[1] == "-" else 1.0)


def _clock_seconds(found: pd.DataFrame) -> np.ndarray:
    """Convert parsed hours, minutes, seconds and AM/PM to seconds since midnight."""
    hours = floats(found["h"])
    half = found["half"].str.lower()
    hours = np.where(half == "", hours, hours % 12 + 12 * (half == "p"))
    minutes = floats(found["m"])
    return hours * HOUR + np.where(minutes < 60, minutes, np.nan) * 60 + np.nan_to_num(floats(found["s"]))


def _longest_gap(days: np.ndarray) -> float:
    """Return the longest gap between consecutive dates in ``days`` (D,), divided by the median gap."""
    gaps = np.diff(np.unique(days[np.isfinite(days)]))
    return float(gaps.max() / np.median(gaps)) if len(gaps) else 1.0


class _Day(NamedTuple):
    """The year, month and day of a parsed date.

    A date such as 01/02/2024 does not show whether the day or the month comes first. For such a date,
    ``sign`` holds the separator character (here "/"), as a marker that ``month`` and ``day`` may need to be
    swapped. For all other dates, ``sign`` is empty.
    """

    year: int
    month: int
    day: int
    sign: str = ""


def _parse_days(texts: Sequence[str], *, has_clock: bool, day_first: bool | None) -> tuple[np.ndarray, str]:
    """Convert distinct dates (D,) to seconds since 1970.

    Some dates, such as 01/02/2024, do not reveal whether the day or the month comes first. If the table also
    has times of day (``has_clock``), both orders are tried, and the order that gives the shorter date range
    is chosen.

    Return the seconds and a string. The string is an example of an ambiguous date if the order could not be
    determined, and is empty otherwise.
    """
    written = [_read_day(text) for text in texts]
    if day_first is not None:
        return _epoch_seconds(written, day_first=day_first), ""
    either = [(day, text) for day, text in zip(written, texts, strict=True) if day is not None and day.sign]
    first = [day.month for day, _ in either]
    second = [day.day for day, _ in either]
    dotted = any(day.sign == "." for day, _ in either)  # then the day comes first, unless it cannot
    if not either or dotted or max(first) > 12 or max(second) > 12 or first == second:
        days, months = (sum(one > 12 for one in place) for place in (first, second))
        seconds = _epoch_seconds(written, day_first=days > months or (dotted and days == months))
        return _reparse_year_first(written, seconds, has_clock=has_clock), ""
    readings = [_epoch_seconds(written, day_first=day_first) for day_first in (False, True)]
    spans = [np.nanmax(days) - np.nanmin(days) for days in readings]
    if has_clock and spans[0] != spans[1]:
        return readings[int(np.argmin(spans))], ""
    uneven = [_longest_gap(days) for days in readings]
    # 01/02/2024, 01/03/2024, ... are consecutive months, not the first days of each January.
    if max(uneven) > _UNEVEN_GAP_RATIO > min(uneven):
        return readings[int(np.argmin(uneven))], ""
    return readings[0], next(text for day, text in either if day.month != day.day)


def _reparse_year_first(written: Sequence[_Day | None], usual: np.ndarray, *, has_clock: bool) -> np.ndarray:
    """Reread dates (D,) such as 24-03-01 as year-month-day, if they then span a much shorter period.

    ``usual`` holds the same dates, parsed with the year last. It is returned if the year-first
    interpretation is rejected.

    A shorter period is not sufficient evidence. For example, the year-end dates 31-12-01 to 31-12-24 must
    not be mistaken for days in December 2031. At least one of these clues must therefore be present too:

    - The dates have a time of day.
    - The last field of some date is 30 or 31.

    With only one clue, the dates must also be about evenly spaced when read year-first. With both clues,
    they may be unevenly spaced, as in an event log.
    """
    days = [one for one in written if one is not None]
    if not days or not all(one.sign and one.month > 12 and 2000 < one.year <= 2031 for one in days):
        return usual
    late = max(one.year for one in days) >= 2030
    if not np.isfinite(usual).any() or not (has_clock or late):
        return usual
    turned = [one and _Day(2000 + one.month, one.day, one.year - 2000) for one in written]
    seconds = _epoch_seconds(turned, day_first=False)
    if np.isfinite(seconds).sum() < len(days) or (
        _longest_gap(seconds) > _UNEVEN_GAP_RATIO and not (has_clock and late)
    ):
        return usual
    spans = [np.nanmax(one) - np.nanmin(one) for one in (seconds, usual)]
    return seconds if _UNEVEN_GAP_RATIO * spans[0] < spans[1] else usual


def _read_day(text: str) -> _Day | None:
    """Parse a date; return None if the text is not one."""
    if found := _DIGITS.match(text):
        return _Day(int(found[1]), int(found[2]), int(found[3]))
    if found := _NUMERIC_DAY.search(text):
        one, sign, two, three = found.groups()
        if len(one) == 4:
            return _Day(_full_year(one), int(two), int(three or 1))
        return _Day(_full_year(three or "0"), int(one), int(two), sign)
    if found := re.search(r"(\d{4})[ -]?W(\d\d)", text):
        monday = date.fromisocalendar(int(found[1]), 1, 1) + timedelta(weeks=int(found[2]) - 1)
        return _Day(monday.year, monday.month, monday.day)
    if found := re.search(r"Q([1-4])", text):
        return _Day(int(re.findall(r"\d{4}", text)[0]), 3 * int(found[1]) - 2, 1)
    numbers = re.findall(r"\d+", text)
    months = [month_of(word) for word in re.findall(r"[^\W\d_]{3,}", text)]
    if len(numbers) not in (1, 2) or not months or months[-1] is None:
        return None
    if len(numbers) == 1:
        return _Day(int(numbers[0]), months[-1], 1)
    return _Day(_full_year(numbers[1]), months[-1], int(numbers[0]))


def _full_year(text: str) -> int:
    return int(text) + (0 if int(text) >= 100 else 2000 if int(text) < 69 else 1900)  # 0014 is 2014


def _epoch_seconds(written: Sequence[_Day | None], *, day_first: bool) -> np.ndarray:
    """Convert dates (D,) to seconds since 1970; invalid dates become NaN."""
    seconds = np.full(len(written), np.nan)
    for number, one in enumerate(written):
        if one is not None and one.year >= _FIRST_YEAR:
            month, day = (one.day, one.month) if one.sign and day_first else (one.month, one.day)
            with suppress(ValueError):
                seconds[number] = (date(one.year, month, day).toordinal() - _DAY_OF_1970) * DAY
    return seconds
