"""Recognize the time zone in a heading, such as "Datetime (UTC)" or "MTU (CET/CEST)"."""

import re
from contextlib import suppress
from datetime import UTC, timedelta, timezone, tzinfo
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from camac_dra.tables.cells.headings import words
from camac_dra.tables.cells.timestamps import HOUR

_OFFSET = r"(?i:UTC|GMT) ?([+−-]) ?(0?\d|1[0-4])(?::?([0-5]\d))?(?!\d)"
_BARE_OFFSET = r"[(\[]([+−-]\d\d:?\d\d)[)\]]"
_ABBREVIATION = r"[(\[][A-Z]{2,3}T[)\]]"
# Regions that have their own "central" or "eastern" time.
_REGION = r"\b(africa|asia|australia|brazil|europe|indonesia)"
# Names of a region's civil time, which includes daylight saving.
_CIVIL = {
    "Europe/Brussels": "cest|mesz|central europe(an)?",
    "Europe/Helsinki": "eest|eastern europe(an)?",
    "Europe/Lisbon": "wet west",
    "Europe/London": "bst|uk time",
    "America/New_York": "ept|edt|et$|eastern(?! standard)",
    "America/Chicago": "cpt|cdt|ct$|central(?! standard)",
    "America/Denver": "mpt|mdt|mt$|mountain(?! standard)",
    "America/Los_Angeles": "ppt|pdt|pt$|pacific(?! standard)",
    "Australia/Sydney": "aedt|aet|australian eastern(?! standard)",
    "Australia/Adelaide": "acdt|australian central(?! standard)",
    "Australia/Perth": "awst|australian western",
    "Pacific/Auckland": "nzdt|nzt",
    "Asia/Tokyo": "jst",
    "Asia/Seoul": "kst",
    "Asia/Singapore": "sgt",
    "Asia/Hong_Kong": "hkt",
    "Europe/Moscow": "msk",
    "Africa/Maputo": "central african?",
}
# Names of standard times, which some publishers use for civil time. The commoner meaning comes first.
_STANDARD = {
    "cet|mez": ("Europe/Brussels", "UTC+1"),
    "eet": ("Europe/Helsinki", "UTC+2"),
    "wet": ("Europe/Lisbon", "UTC+0"),
    "aest|australian eastern standard": ("UTC+10", "Australia/Sydney"),
    "acst|australian central standard": ("UTC+9:30", "Australia/Adelaide"),
    "nzst": ("UTC+12", "Pacific/Auckland"),
    "est|eastern standard": ("UTC-5", "America/New_York"),
    "cst|central standard": ("UTC-6", "America/Chicago"),
    "mst|mountain standard": ("UTC-7", "America/Denver"),
    "pst|pacific standard": ("UTC-8", "America/Los_Angeles"),
}


def offset_zone(seconds: float) -> timezone:
    """Return the zone that is always ``seconds`` ahead of UTC."""
    return timezone(timedelta(seconds=seconds))


def parse_zone(name: str) -> tzinfo | None:
    """Parse an IANA name, or an offset such as UTC+10; return None for any other text."""
    if name.upper() == "UTC":
        return UTC
    if found := re.fullmatch(_OFFSET, name):
        seconds = int(found[2]) * HOUR + int(found[3] or 0) * 60
        return offset_zone(seconds if found[1] == "+" else -seconds)
    with suppress(ZoneInfoNotFoundError, ValueError, OSError):
        return ZoneInfo(name)
    return None


def zones_in(heading: str) -> list[tzinfo]:
    """Return the zones that the heading of a time column may name, the likeliest first."""
    heading = re.sub(_BARE_OFFSET, r"(UTC\1)", heading)
    for found in re.finditer(rf"[A-Z][A-Za-z]+(/[\w+-]+)+|{_OFFSET}", heading):
        if zone := parse_zone(found[0]):
            return [zone]
    text = " ".join(words(heading))
    for name, pattern in _CIVIL.items():
        if _matches(pattern, text):
            return [ZoneInfo(name)]
    for pattern, names in _STANDARD.items():
        if _matches(pattern, text):
            return list(filter(None, map(parse_zone, names)))
    return [UTC] if re.search(r"(utc|gmt)\b|\butc", text) else []


def mentions_zone(heading: str) -> bool:
    """Return whether a heading seems to name a zone, even one that `zones_in` does not know."""
    return bool(re.search(_ABBREVIATION, heading) or re.search(_REGION, heading.casefold()))


def _matches(pattern: str, text: str) -> bool:
    """Return whether ``text`` has a zone's name. Beside another region, "central" is not the US zone."""
    found = re.search(rf"\b({pattern})\b", text)
    if found and re.fullmatch(r"(central|eastern|pacific)( standard)?", found[0]):
        return not re.search(_REGION, text)
    return found is not None
