"""Detect columns whose cells give one amount or price in several units."""

import re
from collections.abc import Iterator
from itertools import pairwise

import numpy as np

from camac_dra.tables.cells.headings import has_topic, words
from camac_dra.tables.cells.texts import abridge, parts, share
from camac_dra.tables.columns import Column
from camac_dra.tables.table import Table

_CURRENCY = "EUR|USD|GBP|CHF|[$€£]"
_UNIT_IN_CELL = f"(?P<unit>Wh?|B|{_CURRENCY})"
_PRICE_UNIT = f"(?i)^(?P<unit>{_CURRENCY}|ct|.+/[km]wh)$"
_ANY_UNIT = r"(?i)^(?P<unit>[kmgt]?(?:wh?|i?b)|m3|l|kg|therms?|h|hours?|min|minutes?|s|seconds?)$"
_SPELLINGS = {"€|euro": "eur", r"(us)?\$": "usd", "£": "gbp", "therms": "therm", " |(our|ute|econd)s?$": ""}


def mixed_units(
    table: Table, amounts: Column, resource: Column | None = None, *, is_price: bool = False
) -> Iterator[str]:
    """Yield a doubt for each column whose cells give the amounts of one resource several units."""
    for column, pattern in _unit_columns(table, amounts, is_price=is_price):
        units = parts(column.texts, pattern)["unit"]
        units = units.groupby(units.str.lower().replace(_SPELLINGS, regex=True)).transform("first")
        units = units.reindex(column.codes).replace("", None)
        series = resource.codes if resource else np.zeros(len(units))
        if column is resource:  # kWh and m3 are two resources, but kWh and MWh are not
            series = units.str.lower().str.lstrip("kmgt").to_numpy()
        for names in units.groupby(series).agg(lambda own: sorted({*own.dropna()})):
            if len(names) > 1:
                yield f"{column.name!r} mixes the units {abridge(names)}. Convert the rows to one"


def _unit_columns(table: Table, amounts: Column, *, is_price: bool) -> Iterator[tuple[Column, str]]:
    """Yield each column that plainly gives the unit of the amounts, and the pattern of its cells."""
    if share(amounts.texts, _UNIT_IN_CELL):
        yield amounts, _UNIT_IN_CELL
    pattern = _PRICE_UNIT if is_price or amounts.has_topic("money") else _ANY_UNIT
    is_in_heading = any(re.match(pattern, word) for word in re.findall(r"[^\W_]{2,}|[$€£]", amounts.name))
    for before, column in () if is_in_heading else pairwise(table.columns):
        subject = {word for word in words(column.name) if not has_topic(word, "unit") and word != "currency"}
        is_own = subject <= {*words(amounts.name)} if subject else is_price or before.name == amounts.name
        if is_own and share(column.texts, pattern) > 0.5 > share(column.texts, "^[A-Z]$"):  # not flats B, H
            yield column, pattern
