"""Makes one plan: passes of the agents and the rules, and then a local search from the best of each."""

import math
import os
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import replace
from datetime import date
from functools import partial
from pathlib import Path
from typing import TextIO
from zoneinfo import ZoneInfo

import numpy as np
import pandas as pd

from camac_dra.apps.planning.progress import Screen, StageProgress
from camac_dra.apps.shop.scheduling.passes import Agents, agent_passes, rule_pass, rules_for
from camac_dra.apps.shop.scheduling.plan import Plan
from camac_dra.apps.shop.scheduling.search import cost, improved, retimed
from camac_dra.environment.scenarios.job_shop.order_file import (
    days_to_text,
    reading_notes,
    reading_warnings,
    refuse_dropped_options,
)
from camac_dra.tables.order_table.options import ReadOptions
from camac_dra.tables.orders import Orders, read_order_frame, read_orders
from camac_dra.utils.errors import ConfigurationError, check_instance, check_one_of, format_some_names
from camac_dra.utils.files import StrPath
from camac_dra.utils.shop import Schedule, Shop
from camac_dra.utils.time_limit import in_thread

DEFAULT_CHECKPOINT = "builtin:order_book"
MAX_EFFORT = 1_000
_PASSES = 64  # at effort 1, and in one batch
_MAX_VISITS = 1e8  # each auction visits every option, so a large shop gets fewer passes
_MAX_BATCH_CELLS = 1_000_000  # of the simulator's largest tables
_BLIND_AGENTS = (
    "These job shop agents observe only routes and times. The rules and the search use all columns."
)


def schedule_orders(
    orders: pd.DataFrame | StrPath,
    *,
    checkpoint: StrPath | None = None,
    effort: float = 1.0,
    instance: str | None = None,
    columns: Mapping[str, str] | None = None,
    sheet: str | None = None,
    time_unit: str | None = None,
    now: str | date | None = None,
    hours: str | None = None,
    holidays: str | date | Iterable[str | date] | None = None,
    time_zone: str | None = None,
    trust: bool = False,
    progress: TextIO | None = None,
) -> Plan:
    """Return one plan for the remaining work of a shop, as the ``schedule`` command does.

    The plan is never worse than a dispatching rule's, and the same arguments give the same plan.

    Args:
        orders: a table of orders, or the path of one.
        checkpoint: a run of ``own_shop``, ``order_book`` or ``job_shop``, or by default the shipped agents.
        effort: the factor on the number of passes and of the search's moves, from 0 to 1,000.
        instance: the shop to plan, if the table has several.
        columns: headings by role, as in ``{"order": "Job"}``. An empty heading omits a column.
        sheet: the sheet of a workbook.
        time_unit: s, min, h or d, for a table that states none.
        now: the date of the table's state, at which the plan begins.
        hours: the working hours, such as ``Mon-Fri 06:00-22:00``.
        holidays: days without shifts, or ranges such as ``2024-12-24..2024-12-31``.
        time_zone: that of the hours and of local dates, such as ``Europe/Berlin``; by default of ``now``.
        trust: whether to import code that the checkpoint names.
        progress: a stream such as ``sys.stderr``, which gets a progress bar if planning takes seconds.

    Raises:
        TraceError: the table is malformed, doubtful or too large, or an option does not fit it.
        ConfigurationError: ``effort`` or ``instance`` is invalid.
        CheckpointError, CapabilityError: the checkpoint holds no agents for this shop.
    """
    if not (isinstance(effort, int | float | np.number) and 0 <= effort <= MAX_EFFORT):
        raise ConfigurationError(f"--effort: must be a number from 0 to {MAX_EFFORT:,}, got {effort!r}")
    headings = check_instance("columns", columns or {}, dict, ConfigurationError)
    if isinstance(now, np.datetime64):
        now = pd.Timestamp(now)
    options = ReadOptions(
        tuple((role, str(heading or "")) for role, heading in headings.items()),
        sheet=sheet,
        time_unit=time_unit,
        now=now.isoformat() if isinstance(now, date) else now,
        hours=hours,
        holidays=days_to_text(holidays),
        time_zone=time_zone or _zone_name(now),
    )
    source, table = _read_table(orders, options)
    shop = _select_shop(table, instance, source)
    # Imported last, so that bad input is refused quickly.
    from camac_dra.apps.shop.scheduling.checkpoint import load_agents

    agents = load_agents(DEFAULT_CHECKPOINT if checkpoint is None else checkpoint, trust=trust)
    refuse_dropped_options(source, agents.options, options, lambda each: _read_table(orders, each)[1].shops)
    with Screen(progress=progress).working(stages=2) as bar:
        plan = make_plan(shop, agents, float(effort), bar=bar)
    inputs = () if isinstance(orders, pd.DataFrame) else (os.path.abspath(orders),)
    table = replace(table, shops=(shop,))
    warnings = (*reading_warnings(table), *plan.warnings)
    return replace(plan, notes=reading_notes(table, source), warnings=warnings, inputs=inputs)


def make_plan(
    shop: Shop, agents: Agents, effort: float, seed: int = 0, *, bar: StageProgress | None = None
) -> Plan:
    """Return the plan of `schedule_orders` for a shop that has been read. Each search uses a core."""
    bar = bar or StageProgress()
    bar.begin("The agents play their passes")
    agents_start = min(best_passes(shop, agents, effort, seed, bar.advance), key=cost)
    bar.begin("The search improves the best passes")
    agents_search = in_thread(partial(improved, agents_start, effort, seed))
    rules = {name: rule_pass(shop, rule) for name, rule in rules_for(shop).items()}
    rule_search = in_thread(partial(improved, min(rules.values(), key=cost), effort, seed))
    is_blind = agents.plain and any(field is not None for field in (shop.due, shop.release, shop.setup))
    caveats = (*agents.caveats, *[_BLIND_AGENTS] * is_blind)
    return Plan(rules, rule_search.result(), agents_search.result(), warnings=caveats)


def best_passes(
    shop: Shop, agents: Agents, effort: float, seed: int, report: Callable[[float], None] = lambda share: None
) -> Iterator[Schedule]:
    """Yield the best pass of each batch, and ``report`` the share of all passes that is done.

    The first pass has no noise, and the last that of training.
    """
    visits = len(shop.first_option) * len(shop.time)
    count = max(math.ceil(effort * min(_PASSES, _MAX_VISITS / visits)), 1)
    cells = len(shop.orders) * max(shop.position.max() + 1, len(shop.machines))
    batch_size = np.clip(_MAX_BATCH_CELLS // cells, 1, _PASSES)
    rng = np.random.default_rng(seed)
    batches = np.array_split(np.linspace(0.0, 1.0, count), math.ceil(count / batch_size))

    def report_batch(index: int, share: float) -> None:
        report((index + share) / len(batches))

    for index, noise in enumerate(batches):
        passes = agent_passes(shop, agents, noise, rng, partial(report_batch, index))
        yield min(map(retimed, passes), key=cost)


def _read_table(orders: pd.DataFrame | StrPath, options: ReadOptions) -> tuple[str, Orders]:
    """Return a table's name for messages, and its contents."""
    if isinstance(orders, pd.DataFrame):
        return "the table", read_order_frame(orders, options)
    if isinstance(orders, str | os.PathLike):
        return Path(orders).name, read_orders(os.fspath(orders), options)
    raise ConfigurationError(f"orders must be a DataFrame or a path, got a {type(orders).__name__}")


def _zone_name(now: object) -> str | None:
    zone = getattr(now, "tzinfo", None)
    return zone.key if isinstance(zone, ZoneInfo) else None


def _select_shop(orders: Orders, instance: str | None, source: str) -> Shop:
    shops = {shop.name: shop for shop in orders.shops}
    if instance is not None:
        return shops[check_one_of("--instance", str(instance), shops, ConfigurationError)]
    if len(shops) > 1:
        raise ConfigurationError(
            f"--instance: is missing. One plan is for one shop, but {source} has {len(shops):,} instances: "
            f"{format_some_names(shops)}"
        )
    return orders.shops[0]
