"""Read job shops from a table with a row per operation, or from a text format of `shop_formats`.

Shapes: J operations.
"""

from __future__ import annotations

import pickle
import re
import unicodedata
import zlib
from collections.abc import Sequence
from contextlib import suppress
from functools import lru_cache
from itertools import accumulate
from pathlib import Path

import numpy as np
import pandas as pd

from camac_dra.tables.shop_formats import has_instance, parse_instances
from camac_dra.tables.strict_csv import Trace, resolve_path
from camac_dra.utils.config.validation import warn_once
from camac_dra.utils.errors import ConfigurationError, TraceError, check_one_of
from camac_dra.utils.shop import Shop
from camac_dra.utils.tabular.header import find_header_with, folded
from camac_dra.utils.tabular.limits import MAX_BYTES
from camac_dra.utils.tabular.text import TextFile, head_of, with_line_feeds

COLUMNS = ("order", "machine", "time")
_STEP_COLUMNS = ("step", "sequence", "seq", "operation", "op", "position")
OPTIONAL_COLUMNS = ("instance", "optimal_start", "best_known")

# Limits per shop. The simulator holds arrays with the sizes of the two products.
MAX_OPERATIONS = 25_000
MAX_ORDERS = 2_000
MAX_ORDERS_X_MACHINES = 50_000
MAX_ORDERS_X_ROUTE = 200_000
# Limits per file.
MAX_SHOPS = 1_000
MAX_FILE_OPERATIONS = 200_000
MAX_FILE_BYTES = 2**26  # unpacked

_CHECKSUM_BYTES = 2**22
_FILLED_LINE = re.compile(rb"\w.*")
_WORD = re.compile(rb"\S+|\n")  # line feeds count too, since even empty lines take time to parse


def read_shops(path: str, *, limited: bool = True) -> tuple[Shop, ...]:
    """Return the instances in a file, in file order. The format is recognised by the file's content.

    ``path`` may also be ``builtin:NAME``. An unchanged file is parsed once; the caller owns the result.

    If ``limited`` is false, this module's size limits do not apply, and an invalid ``best_known`` column is
    ignored with a warning.

    Raises:
        TraceError: the file is unreadable, malformed or too large.
    """
    return pickle.loads(_pickled_shops(path, limited, _version(Path(resolve_path(path)))))


def select_shops(shops: Sequence[Shop], names: Sequence[str] | None, path: str) -> tuple[Shop, ...]:
    """Return the named shops in the order of ``names``, or all shops if no names are given.

    Raises:
        ConfigurationError: a name is not among the shops, which were read from ``path``.
    """
    by_name = {shop.name: shop for shop in shops}
    setting = f"environment.dynamics.options.instances: each name (an instance in {path})"
    for name in names or ():
        check_one_of(setting, name, by_name, ConfigurationError)
    return tuple(by_name[name] for name in names or by_name)


def refuse_operations(
    path: str, shop: Shop, wrong: np.ndarray, column: str, rule: str, known: Sequence[str] = ()
) -> None:
    """Raise `TraceError` if ``wrong`` (J,) marks an operation of a shop that was read from ``path``.

    ``column`` is "machine" or "time". For a table, the message is that of `Trace.refuse`, with the line.
    """
    if not wrong.any():
        return
    first = wrong.argmax()
    order = shop.orders[shop.order[first]]
    if _is_table(TextFile(Path(resolve_path(path)), MAX_BYTES)):
        trace = Trace(path, COLUMNS, OPTIONAL_COLUMNS)
        on_route = (_instances(path, trace) == shop.name) & (trace.text("order") == order)
        trace.refuse(np.cumsum(on_route) > shop.position[first], column, rule, known)
    value = shop.machines[shop.machine[first]] if column == "machine" else f"{shop.time[first]:g}"
    raise TraceError(f"{path}, {order} of instance {shop.name!r}: {column} {rule}, got {value!r}.")


def _version(file: Path) -> tuple[int, ...] | None:
    """Return a key that changes with the file, or None if it is unreadable. Errors are left to the reader.

    The checksum is needed because a small file can be rewritten within one tick of the file system's clock.
    """
    with suppress(OSError):
        if file.is_file():
            status = file.stat()
            with file.open("rb") as stream:
                return status.st_size, status.st_ctime_ns, zlib.crc32(stream.read(_CHECKSUM_BYTES))
    return None


@lru_cache(maxsize=4)  # `read_cached` skips files above 4 MiB, which are well within the limits
def _pickled_shops(path: str, limited: bool, _key: object) -> bytes:
    file = TextFile(Path(resolve_path(path)), MAX_FILE_BYTES if limited else MAX_BYTES)
    is_table = _is_table(file)
    if limited:
        _check_length(path, file, _FILLED_LINE if is_table else _WORD)
    operations = _read_table(path, limited) if is_table else _read_text(path, file)
    instances = operations.groupby("instance", sort=False, observed=True)
    if limited:
        _check_limit(f"{path}:", len(operations), MAX_FILE_OPERATIONS, "operations")
        _check_limit(f"{path}:", instances.ngroups, MAX_SHOPS, "instances")
    shops = tuple(_build_shop(str(name), rows) for name, rows in instances)
    for shop in shops:
        subject = f"{path}: instance {shop.name!r}"
        _check_times(subject, shop)
        if limited:
            _check_size(subject, shop)
            _check_best_known(subject, shop)
    return pickle.dumps(shops)


def _is_table(file: TextFile) -> bool:
    """Return whether to read a file as a table, which is the default for unrecognised content."""
    head = head_of(next(with_line_feeds(file.chunks()), b""))
    if not has_instance(head) or (header := find_header_with(head, COLUMNS)) is None:
        return True
    missing = set(COLUMNS).difference(map(folded, header.names))
    is_comment = header.names[0].startswith("#")
    return not missing or (len(missing) == 1 and not is_comment)


def _read_text(path: str, file: TextFile) -> pd.DataFrame:
    """Return the operations in a benchmark's text file, one per row."""
    text = b"".join(with_line_feeds(file.chunks())).decode()
    rows = [
        (name, f"order_{order}", f"machine_{machine}", time)
        for name, routes in parse_instances(path, text, _stem(path)).items()
        for order, route in enumerate(routes)
        for machine, time in route
    ]
    return pd.DataFrame(rows, columns=["instance", *COLUMNS])


def _read_table(path: str, strict: bool) -> pd.DataFrame:
    """Return the operations in a CSV file or a workbook, one per row."""
    trace = Trace(path, COLUMNS, OPTIONAL_COLUMNS)
    operations = pd.DataFrame({"order": _names(trace, "order"), "machine": _names(trace, "machine")})
    operations["instance"] = _instances(path, trace)
    operations["time"] = trace.numbers("time")
    if strict:
        _check_sorted(trace, operations)
    for column in (name for name in trace.columns if name.startswith(("due", "deadline"))):
        trace.warn(f"{column} is ignored: due dates cannot be read from a file.")
    if "optimal_start" in trace.columns:
        operations["optimal_start"] = trace.numbers("optimal_start")
    if "best_known" in trace.columns:
        try:
            operations["best_known"] = _best_known(trace, operations["instance"])
        except TraceError as error:
            if strict:
                raise
            warn_once(f"{error} The column is ignored.")
    return operations


def _check_sorted(trace: Trace, operations: pd.DataFrame) -> None:
    """Warn if a column that seems to number the steps of a route contradicts the order of the rows."""
    for column in (name for name in trace.columns if name in _STEP_COLUMNS):
        steps = pd.to_numeric(pd.Series(trace.text(column, optional=True), dtype=str), errors="coerce")
        falls = steps.groupby([operations["instance"], operations["order"]], observed=True).diff() < 0
        if falls.any():
            trace.warn(f"{column} is ignored: the order of the rows defines a route. Sort them by it.", falls)


def _names(trace: Trace, column: str) -> pd.CategoricalIndex:
    """Return a column of names (J,), and warn if two differ invisibly, as by a no-break space."""
    names = trace.text(column)
    seen: dict[str, str] = {}
    for name in names.categories:
        twin = seen.setdefault(" ".join(unicodedata.normalize("NFKC", name).split()), name)
        if twin != name:
            rule = "which look alike but are treated as different names"
            trace.warn(f"{column} has {twin!a} and {name!a}, {rule}.", names == name)
            break
    return names


def _instances(path: str, trace: Trace) -> pd.CategoricalIndex | str:
    return _names(trace, "instance") if "instance" in trace.columns else _stem(path)


def _stem(path: str) -> str:
    return Path(path.removesuffix(".gz")).stem


def _best_known(trace: Trace, instance: pd.Series) -> pd.Series:
    """Return the best known makespan (J,) of each row's instance, or NaN. One row suffices to state it."""
    stated = pd.Series(trace.numbers("best_known", optional=True))
    first = stated.groupby(instance, observed=True).transform("first")
    trace.refuse(stated == 0.0, "best_known", "must be above 0, or empty")
    trace.refuse(stated.notna() & (stated != first), "best_known", "must be the same throughout an instance")
    return first


def _build_shop(name: str, rows: pd.DataFrame) -> Shop:
    order, orders = pd.factorize(rows["order"].to_numpy())
    rows = rows.iloc[np.argsort(order, kind="stable")]
    machines = sorted(set(rows["machine"]), key=_natural_key)
    best_known = rows["best_known"].iloc[0] if "best_known" in rows else np.nan
    if np.isnan(best_known) and "optimal_start" in rows:
        best_known = (rows["optimal_start"] + rows["time"]).max()
    return Shop(
        name=name,
        orders=tuple(orders),
        machines=tuple(machines),
        order=np.sort(order),
        machine=pd.Index(machines).get_indexer(pd.Index(rows["machine"].to_numpy())),
        time=np.array(rows["time"]),
        best_known=None if np.isnan(best_known) else float(best_known),
        optimal_start=np.array(rows["optimal_start"]) if "optimal_start" in rows else None,
    )


def _natural_key(name: str) -> tuple[str, str]:
    """Return a sort key that ignores case and puts "saw 2" before "saw 10"."""
    return re.sub(r"\d+", lambda digits: digits[0].zfill(20), name.casefold()), name


def _check_times(subject: str, shop: Shop) -> None:
    with np.errstate(over="ignore"):
        total = shop.time.sum()
    if total == 0.0:
        raise TraceError(f"{subject} has only times of 0. At least one time must be above 0")
    if np.inf in (total, shop.best_known):
        raise TraceError(f"{subject} has times that are too large to add up. Use a larger unit of time")


def _check_best_known(subject: str, shop: Shop) -> None:
    if shop.reference < (1.0 - 1e-6) * shop.lower_bound:
        raise TraceError(
            f"{subject} cannot be done before {shop.lower_bound:g}, but its best known makespan is "
            f"{shop.reference:g}. Give that in the unit of the times, or leave it out"
        )


def _check_length(path: str, file: TextFile, item: re.Pattern[bytes]) -> None:
    """Refuse a file that is far too long without parsing it. No format takes five items per operation."""
    counts = accumulate(len(item.findall(chunk)) for chunk in with_line_feeds(file.chunks()))
    if any(count > 5 * MAX_FILE_OPERATIONS for count in counts):
        raise TraceError(f"{path}: is too long. The limit is {MAX_FILE_OPERATIONS:,} operations. Split it up")


def _check_size(subject: str, shop: Shop) -> None:
    orders = len(shop.orders)
    longest = int(shop.position.max()) + 1
    _check_limit(subject, len(shop.time), MAX_OPERATIONS, "operations")
    _check_limit(subject, orders, MAX_ORDERS, "orders")
    _check_limit(subject, orders * len(shop.machines), MAX_ORDERS_X_MACHINES, "orders x machines")
    _check_limit(subject, orders * longest, MAX_ORDERS_X_ROUTE, "orders x operations on the longest route")


def _check_limit(subject: str, count: int, limit: int, unit: str) -> None:
    if count > limit:
        raise TraceError(f"{subject} has {count:,} {unit}, but the limit is {limit:,}. Split it up")
