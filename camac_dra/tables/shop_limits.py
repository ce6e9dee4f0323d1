"""The size limits of shops and their files, and checks of a shop as a whole."""

import re
from itertools import accumulate

import numpy as np

from camac_dra.tables.text.text import TextFile, with_line_feeds
from camac_dra.utils.errors import TraceError
from camac_dra.utils.shop import Shop

# Limits per plain job shop. The simulator holds arrays with the sizes of the two products.
MAX_OPERATIONS = 25_000
MAX_ORDERS = 2_000
MAX_ORDERS_X_MACHINES = 100_000
MAX_ORDERS_X_ROUTE = 200_000
# Limits per order book.
MAX_BOOK_ORDERS = 20_000
MAX_BOOK_MACHINES = 1_000
MAX_BOOK_ORDERS_X_ROUTE = 1_000_000
MAX_RELEASED_TOGETHER = 2_000
MAX_RELEASE = 1e10  # in mean times; the clock would lose their digits
MAX_WEIGHT = 1e12  # rewards have single precision
# Limits per file.
MAX_SHOPS = 1_000
MAX_FILE_OPERATIONS = 200_000  # each alternative machine counts
MAX_FILE_BYTES = 2**26  # unpacked

_FILLED_LINE = re.compile(rb"\w.*")
_WORD = re.compile(rb"\S+|\n")  # line feeds count too, since even empty lines take time to parse


def check_length(path: str, file: TextFile, is_table: bool) -> None:
    """Refuse a file that is far too long without parsing it. No format takes five items per operation."""
    item = _FILLED_LINE if is_table else _WORD
    counts = accumulate(len(item.findall(chunk)) for chunk in with_line_feeds(file.chunks()))
    if any(count > 5 * MAX_FILE_OPERATIONS for count in counts):
        raise TraceError(f"{path}: is too long. The limit is {MAX_FILE_OPERATIONS:,} operations. Split it up")


def check_rows(path: str, count: int) -> None:
    """Refuse a file with too many pairs of an operation and a machine."""
    check_limit(f"{path}:", count, MAX_FILE_OPERATIONS, "operations, counting each alternative machine")


def check_size(subject: str, shop: Shop, plain: bool) -> None:
    """Refuse a shop that is too large for a ``plain`` job shop, or else for an order book."""
    orders, machines = len(shop.orders), len(shop.machines)
    check_limit(subject, orders, MAX_ORDERS if plain else MAX_BOOK_ORDERS, "orders")
    if plain:
        check_limit(subject, len(shop.time), MAX_OPERATIONS, "operations")
        check_limit(subject, orders * machines, MAX_ORDERS_X_MACHINES, "orders x machines")
    else:
        together = orders if shop.release is None else np.unique(shop.release, return_counts=True)[1].max()
        check_limit(subject, machines, MAX_BOOK_MACHINES, "machines")
        check_limit(subject, int(together), MAX_RELEASED_TOGETHER, "orders with the same release")
    limit = MAX_ORDERS_X_ROUTE if plain else MAX_BOOK_ORDERS_X_ROUTE
    longest = int(shop.position.max()) + 1
    check_limit(subject, orders * longest, limit, "orders x operations on the longest route")


def check_work(subject: str, shop: Shop) -> None:
    """Refuse a shop without work. Running operations count as work, even if they are about to end."""
    durations = shop.time if shop.setup is None else np.maximum(shop.time, shop.setup)
    if shop.running is None and not np.minimum.reduceat(durations, shop.first_option).any():
        raise TraceError(f"{subject} has only times of 0. At least one time must be above 0")


def check_times(subject: str, shop: Shop) -> None:
    """Refuse a shop whose times or weighted tardiness overflow."""
    with np.errstate(over="ignore"):
        columns = (shop.time, shop.setup, shop.release, shop.available)
        total = sum(times.sum() for times in columns if times is not None)
    if not np.isfinite(total) or shop.best_known == np.inf:
        raise TraceError(f"{subject} has times that are too large to add up. Use a larger unit of time")
    moments = {"a release of": shop.release, "a machine that is unavailable until": shop.available}
    for what, times in moments.items():
        if times is not None and times.max() / MAX_RELEASE > shop.time.mean() > 0.0:
            raise TraceError(
                f"{subject} has {what} {times.max():g}, but the limit is {MAX_RELEASE:g} times its mean "
                "time. Count from the start of the schedule, in the unit of the times"
            )
    if shop.weight is not None and shop.weight.max() > MAX_WEIGHT:
        raise TraceError(
            f"{subject} has a weight of {shop.weight.max():g}, but the limit is {MAX_WEIGHT:g}. Divide all "
            "weights by the same number"
        )


def check_best_known(subject: str, shop: Shop) -> None:
    """Refuse a best known makespan that is impossible."""
    if shop.reference < (1.0 - 1e-6) * shop.lower_bound:
        raise TraceError(
            f"{subject} cannot be done before {shop.lower_bound:g}, but its best known makespan is "
            f"{shop.reference:g}. Give that in the unit of the times, or leave it out"
        )


def check_limit(subject: str, count: int, limit: int, unit: str) -> None:
    """Refuse a ``count`` above the ``limit``."""
    if count > limit:
        raise TraceError(f"{subject} has {count:,} {unit}, but the limit is {limit:,}. Split it up")
