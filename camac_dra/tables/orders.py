"""Read shops from a table (see `order_table`), or from a text format of `shop_formats`.

Shapes: J operations.
"""

import pickle
import re
import zlib
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import lru_cache, partial
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd

from camac_dra.tables import shop_limits
from camac_dra.tables.order_table.frames import FrameTable
from camac_dra.tables.order_table.headings import REQUIRED, listed, role_of
from camac_dra.tables.order_table.option_rules import invalid_options
from camac_dra.tables.order_table.options import DATE_OPTIONS, USE_ORDER_BOOK, ReadOptions
from camac_dra.tables.order_table.reading import Reading, read_rows
from camac_dra.tables.order_table.table import OrderTable
from camac_dra.tables.shop_formats import has_instance, parse_instances
from camac_dra.tables.strict_csv import resolve_path
from camac_dra.tables.text.header import find_header_with, folded
from camac_dra.tables.text.limits import MAX_BYTES
from camac_dra.tables.text.text import TextFile, head_of, with_line_feeds
from camac_dra.tables.text.workbook import is_workbook, sheet_names
from camac_dra.utils.errors import ConfigurationError, TraceError, check_one_of, refuse_doubts
from camac_dra.utils.logger import warn_once
from camac_dra.utils.shop import NO_FAMILY, Shop

_CHECKSUM_BYTES = 2**22
_TEXT_LAYOUT = "It is a benchmark's text file, so orders and machines are named from order_0 and machine_0."


@dataclass(frozen=True)
class Orders:
    """The shops of a file, and an account of how it was read."""

    shops: tuple[Shop, ...]  # in file order
    layout: str  # a sentence on the columns or the format
    notes: tuple[str, ...]  # sentences on assumptions, ignored columns and likely mistakes
    doubts: tuple[str, ...] = ()  # second readings that lenient options let pass


def read_orders(path: str, options: ReadOptions) -> Orders:
    """Read a file or ``builtin:NAME``. An unchanged file is parsed once; the caller owns the result.

    Raises:
        TraceError: the file is unreadable, malformed, doubtful or too large, or an option does not fit.
    """
    return pickle.loads(_pickled_orders(path, options, _version(Path(resolve_path(path)))))


def read_order_frame(frame: pd.DataFrame, options: ReadOptions, name: str = "orders") -> Orders:
    """Read a table in memory by the rules of `read_orders`. Nothing is logged, cached or changed.

    Cells may also hold numbers, booleans, dates, durations, lists and missing values. ``name`` stands for the
    table in messages, and names its shop unless there is a column ``instance``.

    Raises:
        TraceError: the table is malformed, doubtful or too large, or an option is invalid or needless.
    """
    _check_options(options)
    options.refuse_needless(["sheet"], f"{name} is not a workbook")
    return _read_table(partial(FrameTable, name, frame), options, name)


def read_shops(path: str, *, limited: bool = True, legacy: bool = False) -> tuple[Shop, ...]:
    """Return the plain job shops in a file, and log the reader's notes. See `read_orders`."""
    orders = read_orders(path, ReadOptions(plain=True, limited=limited, lenient=True, legacy=legacy))
    advice = "This scenario has no such options, so edit the file, or pass them with --config job_shop."
    has_options = any("--" in doubt for doubt in orders.doubts)
    refuse_doubts(() if legacy else orders.doubts, advice * has_options)
    for note in orders.notes:
        warn_once(f"{path}, l{note[1:]}" if note.lower().startswith("line ") else f"{path}: {note}")
    for doubt in orders.doubts:
        warn_once(doubt)
    return orders.shops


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
    options = ReadOptions(plain=True, limited=False)
    if _is_table(file := _open(path, options), options):
        table = OrderTable(path, file, options)
        rows = read_rows(table, _stem(path)).rows
        route = rows[(rows["instance"] == shop.name) & (rows["order"] == order)].sort_values("rank")
        table.refuse(rows.index == route.index[shop.position[first]], column, rule, known)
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
def _pickled_orders(path: str, options: ReadOptions, _key: object) -> bytes:
    _check_options(options)
    file = _open(path, options)
    is_table = _is_table(file, options)
    if options.limited:
        shop_limits.check_length(path, file, is_table)
    if is_table:
        sheets = _sheet_doubts(path, options) if file.notes and options.sheet is None else []
        return pickle.dumps(_read_table(partial(OrderTable, path, file), options, _stem(path), *sheets))
    return pickle.dumps(_read_text(path, file, options))


def _check_options(options: ReadOptions) -> None:
    for name, rule in invalid_options(options):
        raise TraceError(f"--{name}: {rule}")


def _build_shops(path: str, options: ReadOptions, reading: Reading) -> tuple[Shop, ...]:
    instances = reading.rows.groupby("instance", sort=False)
    if options.limited:
        shop_limits.check_limit(f"{path}:", instances.ngroups, shop_limits.MAX_SHOPS, "instances")
    shops = tuple(_build_shop(str(name), reading._replace(rows=rows)) for name, rows in instances)
    for shop in shops:
        subject = f"{path}: instance {shop.name!r}"
        if not options.live:
            shop_limits.check_work(subject, shop)
        shop_limits.check_times(subject, shop)
        if options.limited:
            shop_limits.check_size(subject, shop, options.plain)
            shop_limits.check_best_known(subject, shop)
    return shops


def _open(path: str, options: ReadOptions) -> TextFile:
    max_bytes = shop_limits.MAX_FILE_BYTES if options.limited else MAX_BYTES
    hint = "use --sheet NAME to select one of"
    return TextFile(Path(resolve_path(path)), max_bytes, options.sheet, hint, fill_merged=True)


def _sheet_doubts(path: str, options: ReadOptions) -> list[str]:
    """Return a doubt if several of a workbook's sheets have the required columns, and rows."""
    found, raw = [], Path(resolve_path(path)).read_bytes()
    for sheet in sheet_names(path, raw) if is_workbook(raw) else ():
        with suppress(TraceError):
            if not OrderTable(path, _open(path, replace(options, sheet=sheet)), options).faults:
                found.append(sheet)
    doubt = f"{path}: The sheets {listed(found)} all hold orders. Join them, or choose one with --sheet."
    return [doubt] if len(found) > 1 else []


def _is_table(file: TextFile, options: ReadOptions) -> bool:
    """Return whether to read a file as a table, which is the default for unrecognised content."""
    head = head_of(next(with_line_feeds(file.chunks()), b""))
    role = partial(role_of, options=options)
    if not has_instance(head) or (header := find_header_with(head, REQUIRED, role)) is None:
        return True
    missing = set(REQUIRED).difference(map(folded, header.names))
    is_comment = header.names[0].startswith("#")
    is_likely = len(missing) == 1 or set(REQUIRED) <= set(map(role, header.names))
    return not missing or (is_likely and not is_comment)


def _read_table(
    open_table: Callable[..., OrderTable], options: ReadOptions, name: str, *known: str
) -> Orders:
    """Read a table, or refuse it with all doubts, also ``known`` ones and those behind its offers."""
    table = open_table(options)
    table.doubts += known
    if options.limited:
        shop_limits.check_rows(table.path, len(table.cells))
        if "instance" not in table:  # the usual excess is found without converting any cells
            limit = shop_limits.MAX_ORDERS if options.plain else shop_limits.MAX_BOOK_ORDERS
            shop_limits.check_limit(f"{table.path}:", table.cells["order"].nunique(), limit, "orders")
    with np.errstate(over="ignore"), table.deferring():  # the finished shops are checked for overflows
        reading = read_rows(table, name)
    is_lenient = options.lenient or options.legacy or options.live
    doubts = [] if is_lenient and not table.faults else [*table.faults, *table.doubts]
    if doubts and table.offers:
        try:
            _read_table(open_table, replace(options, columns=(*options.columns, *table.offers.items())), name)
        except TraceError as error:
            if later := [line for line in str(error).splitlines() if line not in doubts]:
                doubts += [f"To read {listed([*table.offers.values()])}, settle this too:", *later]
    refuse_doubts(doubts)
    shops = _build_shops(table.path, options, reading)
    return Orders(shops, table.describe_columns(), tuple(table.notes), tuple(table.doubts))


def _read_text(path: str, file: TextFile, options: ReadOptions) -> Orders:
    """Read a benchmark's text file."""
    options.refuse_needless(("columns", "time_unit", *DATE_OPTIONS), f"{path} is not a table")
    text = b"".join(with_line_feeds(file.chunks())).decode()
    doubts: list[str] = []
    records = [
        (name, f"order_{order}", rank, f"machine_{machine}", time)
        for name, routes in parse_instances(path, text, _stem(path), doubts).items()
        for order, route in enumerate(routes)
        for rank, operation in enumerate(route, 1)
        for machine, time in operation.items()
    ]
    if options.limited:
        shop_limits.check_rows(path, len(records))
    rows = pd.DataFrame(records, columns=["instance", "order", "rank", "machine", "time"])
    if rows.duplicated(["instance", "order", "rank"]).any():
        if options.plain:
            raise TraceError(f"{path}: this scenario has no alternative machines. Instead, {USE_ORDER_BOOK}")
        rows["step"] = rows["rank"].astype(str)
    refuse_doubts(() if options.lenient or options.legacy else doubts)
    return Orders(_build_shops(path, options, Reading(rows)), _TEXT_LAYOUT, (), tuple(doubts))


def _stem(path: str) -> str:
    return Path(path.removesuffix(".gz")).stem


def _build_shop(name: str, reading: Reading) -> Shop:
    rows = reading.rows
    order, orders = pd.factorize(rows["order"].to_numpy())
    by_route = np.lexsort((rows["rank"], order))
    order = order[by_route]
    columns = {column: rows[column].to_numpy()[by_route] for column in rows.columns}
    machines = sorted(set(columns["machine"]), key=_natural_key)
    machine = pd.Index(machines).get_indexer(pd.Index(columns["machine"]))
    first = order.searchsorted(np.arange(len(orders)))
    fields: dict[str, Any] = {field: columns.get(field) for field in ("time", "setup", "optimal_start")}
    for field in ("release", "due", "weight"):
        if field in columns and not (field == "due" and np.isinf(columns[field]).all()):
            fields[field] = columns[field][first]
    if "step" in columns:
        fields["step"], steps = pd.factorize(columns["step"])
        fields["steps"] = tuple(steps)
    if "family" in columns:
        has_family = columns["family"] != ""
        fields["family"] = np.full(len(order), NO_FAMILY)
        fields["family"][has_family], families = pd.factorize(columns["family"][has_family])
        fields["families"] = tuple(families)
    best_known = columns["best_known"][0] if "best_known" in columns else np.nan
    if np.isnan(best_known) and "optimal_start" in rows:
        best_known = (rows["optimal_start"] + rows["time"]).max()
    return Shop(
        name=name,
        orders=tuple(orders),
        machines=tuple(machines),
        order=order,
        machine=machine,
        best_known=None if np.isnan(best_known) else float(best_known),
        unit=reading.unit,
        timeline=reading.timeline,
        **fields,
        **_state(columns, machine, fields.get("families", ())),
    )


def _state(columns: dict[str, np.ndarray], machine: np.ndarray, families: Sequence[str]) -> dict[str, Any]:
    """Return the fields of a shop's present state, given its rows' ``columns`` and ``machine`` indices."""
    first = np.unique(machine, return_index=True)[1]  # a row of each machine
    state = {}
    if "available" in columns and not np.isnan(columns["available"]).all():
        state["available"] = np.nan_to_num(columns["available"][first], posinf=np.inf)
    names = np.full(len(first), None)
    if "machine_family" in columns:
        names[:] = columns["machine_family"][first]
    if "running" in columns and (running := columns["running"]).any():
        state["running"] = running
        if families:
            names[machine[running]] = columns["family"][running]
    if families and pd.notna(names).any():  # a family that no operation has saves no set-up
        codes = {name: code for code, name in enumerate(families)}
        state["machine_family"] = np.array([codes.get(name, NO_FAMILY) for name in names])
    return state


def _natural_key(name: str) -> tuple[str, str]:
    """Return a sort key that ignores case and puts "saw 2" before "saw 10"."""
    return re.sub(r"\d+", lambda digits: digits[0].zfill(20), name.casefold()), name
