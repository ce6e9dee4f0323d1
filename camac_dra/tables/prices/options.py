"""The user's options for reading a price table."""

import re
from dataclasses import dataclass


@dataclass(frozen=True)
class PriceOptions:
    """The path of a price table, and the options for reading it. Columns are given by name or number."""

    file: str
    column: str | None = None
    time: str | None = None  # as `Columns.time`
    decimal: str | None = None  # used only if the table is ambiguous
    forecast: str | None = None  # the column with a forecast of the price
    timezone: str | None = None  # of times without a UTC offset; overrides the heading
    node: str | None = None  # selects the rows with this cell, or with these comma-separated cells
    stamps: str | None = None  # "start" or "end": the edge of its interval that a time marks
    forecast_optional: bool = False  # whether to go on without a forecast that is missing or unreadable
    extra_columns: str | None = None  # a pattern for the headings of the columns in `PriceTable.extras`
    is_live: bool = False  # whether it is a deployment's feed, whose few rows cannot show what is an error
    needs_region: bool = False  # whether the demand's local times are to take the zone of the prices


def is_url(source: str) -> bool:
    """Return whether a source of prices is a URL, rather than a path."""
    return re.match(r"\w{2,}://", source) is not None
