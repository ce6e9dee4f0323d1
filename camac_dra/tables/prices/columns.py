"""Choose the columns and rows of a table that hold the prices, and find their unit.

Shapes: J rows.
"""

import re
from collections.abc import Sequence

import numpy as np

from camac_dra.tables.cells.headings import is_calendar, is_code, words
from camac_dra.tables.cells.texts import abridge
from camac_dra.tables.columns import Column, Kind
from camac_dra.tables.table import Table
from camac_dra.tables.text.header import folded
from camac_dra.utils.errors import TraceError, did_you_mean

_PRICE = re.compile(
    r"\w*price|\w*preis|prices|prix|precio|preco|prezzo|prijs|cena|tariff?|tarifa|rate|cost|spot"
    r"|carbon|co2|emissions?|intensity|moer"
)
_NODAL_PRICE = re.compile(r"lb?mp|rrp")  # markets list it beside its components, which are prices too
_CURRENCY = re.compile(r"eur|usd|gbp|chf|aud|cad|nzd|dkk|nok|sek|pln|czk|jpy|ct|cents?|[$€£]")
_FORECAST = re.compile(r"forecast\w*|predict\w*|prognos\w*|expected|estimated?")
_SHARE = re.compile(r"percent\w*|pct|share|%")
_MASS = r"(?:k?g|t|lbs?)"
_UNIT = re.compile(
    rf"(?i)(?<![a-z])({_MASS}(?:[ _]?CO2(?:[ _-]?eq?)?)?|{_CURRENCY.pattern}|euros?|[øö]re|pence|[pc¢])"
    r"(?: ?/ ?|[ _]per[ _]|_)([kmg])wh"
)


def price_rank(column: Column) -> int:
    """Score from 0 to 4 how strongly a column's heading suggests a price; the heading "price" scores 4."""
    own = words(column.name)
    if is_forecast(column) or is_share(column):
        return 0
    if any(map(_NODAL_PRICE.fullmatch, own)):
        return 3
    if any(map(_PRICE.fullmatch, own)):
        return 4 if own == ("price",) else 2
    return int(any(map(_CURRENCY.fullmatch, own)) or _UNIT.search(column.name) is not None)


def mentions_price(name: str) -> bool:
    """Return whether a name has a word for a price or for emissions."""
    return any(_PRICE.fullmatch(word) or _NODAL_PRICE.fullmatch(word) for word in words(name))


def is_forecast(column: Column) -> bool:
    """Return whether a column's heading names a forecast."""
    return any(map(_FORECAST.fullmatch, words(column.name)))


def is_share(column: Column) -> bool:
    """Return whether a column holds shares, as "Low Carbon Percentage" does and "Price, 19% VAT" does not."""
    return any(map(_SHARE.fullmatch, words(re.sub(r"\d ?%", "", column.name))))


def selected_column(table: Table, name: str | None, option: str) -> Column | None:
    """Return the column that an option names, if any; raise `TraceError` unless it holds numbers."""
    if name is None:
        return None
    column = table.column(table.named(name, option))
    if column.kind is not Kind.NUMBER:
        raise TraceError(
            f"{table.name}: {option} must be a column of numbers, got {column.name!r} ({column.kind.value})"
        )
    return column


def find_unit(table: Table, heading: str) -> str | None:
    """Return the unit, such as EUR/MWh, from the price's heading or from a column that repeats it."""
    for text in (heading, *constant_labels(table).values()):
        if found := _UNIT.search(text):
            amount = found[1].replace("_", " ")
            if re.fullmatch(_MASS, amount) and re.search(r"(?i)carbon|co2", heading):
                amount += "CO2"
            return f"{amount}/{found[2].upper().replace('K', 'k')}Wh"
    return None


def label_columns(table: Table) -> list[Column]:
    """Return the columns that may identify a node: those with names, then those with numeric IDs."""
    names = [one for one in table.columns if one.kind is Kind.NAME]
    ids = [one for one in table.columns if one.whole and (is_code(one.name) or "node" in one.name.casefold())]
    return names + ids


def constant_labels(table: Table) -> dict[str, str]:
    """Return the value of each of the `label_columns` that has only one, by heading."""
    return {one.name: one.names()[0] for one in label_columns(table) if one.distinct == 1}


def select_node(table: Table, node: str) -> Table:
    """Keep the rows that have the cell ``node``, or else all of its comma-separated parts.

    Raises:
        TraceError: there is no such row.
    """
    # A node may be named after its zone, so the column with the most names is tried first.
    columns = sorted(label_columns(table), key=lambda one: -one.distinct)
    for column in columns:
        for code, name in enumerate(column.names()):
            if folded(name) == folded(node):
                table.notes.append(f"Only the rows with {name!r} in {column.name!r} are used.")
                return table.only(column.codes == code)
    if "," in node:
        first, _, last = node.rpartition(",")
        return select_node(select_node(table, first), last)
    names = [name for column in columns for name in column.names()]
    hint = did_you_mean(node, names) or f" The table names {abridge(map(repr, names)) or 'no nodes'}"
    raise TraceError(f"{table.name}: --price_node must be a name or ID in the table, got {node!r}.{hint}")


def assign_price_columns(
    table: Table, numbers: Sequence[Column], resources: Sequence[str]
) -> list[tuple[Column, list[str], np.ndarray]]:
    """Return each price column, the resources whose price it holds, and a mask (J,) of their rows."""
    for column in (one for one in table.columns if one.kind is Kind.NAME):
        codes = {name.casefold(): code for code, name in enumerate(column.names())}
        if named := [name for name in resources if name.casefold() in codes]:
            price = _choose_price_column(table, numbers)
            return [(price, [name], column.codes == codes[name.casefold()]) for name in named]
    every_row = np.ones(len(table.lines), bool)
    if len(resources) > 1 or not any(price_rank(one) == 4 for one in numbers):
        headed = {name: [one for one in numbers if _mentions(one.name, name)] for name in resources}
        if len(resources) == 1 and any(map(price_rank, numbers)):  # "gpus" beside "cost" is an amount
            headed = {name: [one for one in own if price_rank(one)] for name, own in headed.items()}
        if any(headed.values()):
            return [
                (_choose_price_column(table, own), [name], every_row) for name, own in headed.items() if own
            ]
    return [(_choose_price_column(table, numbers), list(resources), every_row)]


def _choose_price_column(table: Table, numbers: Sequence[Column]) -> Column:
    """Return the likeliest price column, or raise `TraceError` if there is none. A tie is a doubt."""
    candidates = [
        one for one in numbers if price_rank(one) or not (is_code(one.name) or is_calendar(one.name))
    ]
    candidates = candidates or list(numbers)
    if not candidates:
        columns = abridge(f"{one.name!r} ({one.kind.value})" for one in table.columns)
        raise TraceError(f"{table.name}: no numeric price column was found among {columns}")
    highest = max(map(price_rank, candidates))
    best = [one for one in candidates if price_rank(one) == highest]
    if len(best) > 1:
        table.doubt(
            f"the price column could be {abridge((repr(one.name) for one in best), ' or ')}. "
            "Select one with --price_column COLUMN (its heading or its number)"
        )
    return best[0]


def _mentions(heading: str, resource: str) -> bool:
    """Return whether a heading contains the resource's name, in the singular or plural."""
    name = re.escape(resource.casefold().removesuffix("s"))
    return re.search(rf"(?<![^\W_]){name}s?(?![^\W_])", heading.casefold()) is not None
