"""The options that select a file of orders, and say how to read it."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import fields, is_dataclass, replace
from datetime import date
from pathlib import Path
from typing import Annotated, Any, ClassVar, Literal, Self

import numpy as np
from pydantic import BeforeValidator, Field

from camac_dra.config.schema.base import BUILTIN, Place, Section, Text
from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.config.schema.scenarios import CURRENT_READING, READING
from camac_dra.config.validation import checked
from camac_dra.tables.order_table.headings import columns_flag
from camac_dra.tables.order_table.option_rules import invalid_options
from camac_dra.tables.order_table.options import DATE_OPTIONS, ReadOptions
from camac_dra.tables.orders import Orders, read_orders, select_shops
from camac_dra.utils import shell
from camac_dra.utils.errors import TraceError, counted, escape_unprintable
from camac_dra.utils.shop import Shop, tardiness

READING_OPTIONS = ("columns", "sheet", "time_unit", *DATE_OPTIONS)
ReadingVersion = Annotated[
    Literal[1, 2], Field(description="A run stores this. With 1, the table is read as it was up to 0.5.0.")
]


def _date_to_text(value: Any) -> Any:
    return value.isoformat() if isinstance(value, date) else value


def days_to_text(days: object) -> Any:
    """Return a day, or several, as the text of ``--holidays``."""
    if days is None:
        return None
    several = days if isinstance(days, Iterable) and not isinstance(days, str) else [days]
    return ",".join(day.isoformat()[:10] if isinstance(day, date) else str(day) for day in several) or None


class OrderFile(Section):
    """A file of orders.

    Attributes:
        plain: whether the scenario takes only routes and times, without a choice of machines.
    """

    plain: ClassVar[bool] = False

    orders: Place | None = Field(
        None, description="Read the shops from this file or builtin:NAME. If null, they are random."
    )
    instances: list[Text] | None = Field(
        None, description="Use only these instances of the file, in this order.", min_length=1
    )
    columns: dict[str, str | None] | None = Field(
        None, description="Give the headings of columns, as in {order: Job}. An empty heading omits a column."
    )
    sheet: Text | None = Field(None, description="Read this sheet of a workbook. If null, the first is read.")
    time_unit: Text | None = Field(
        None, description="Set the unit of the schedule, and of a table that states none: s, min, h or d."
    )
    now: Annotated[Text, BeforeValidator(_date_to_text)] | None = Field(
        None, description="Set the date of time 0. If null, it is the earliest release date."
    )
    hours: Text | None = Field(
        None, description="Set the working hours, as in Mon-Fri 06:00-22:00. If null, machines always work."
    )
    holidays: Annotated[Text | None, BeforeValidator(days_to_text)] = Field(
        None, description="List the days without shifts, as in 2024-05-01,2024-12-24..2024-12-31."
    )
    time_zone: Text | None = Field(
        None, description="Set the zone of the working hours and of local dates, as in Europe/Berlin."
    )
    reading_version: ReadingVersion = CURRENT_READING

    @classmethod
    def for_data(cls, problem: EnvironmentConfig, path: str) -> Self:
        """Return the options that read a whole ``--data`` file, given the arguments of `select_data`."""
        options = problem.held_out().dynamics.options
        reading = {
            name: options[name] for name in (*READING_OPTIONS, READING) if options.get(name) is not None
        }
        return checked(cls, {"orders": path, **reading}, "environment.dynamics.options")

    def contradictions(self) -> Iterator[tuple[str, str]]:
        """Report options that have no file or are invalid."""
        for name in ("instances", *READING_OPTIONS):
            if getattr(self, name) and self.orders is None:
                yield name, f"needs orders beside it. For the test shops, set options.evaluation.{name}"
        if self.instances and len(set(self.instances)) < len(self.instances):
            yield "instances", f"must list each instance once, got {self.instances}"
        yield from self.invalid_reading_options()

    def invalid_reading_options(self) -> Iterator[tuple[str, str]]:
        """Report the options for reading the file that are malformed or have no effect here."""
        return invalid_options(self.options())

    def read(self) -> tuple[Shop, ...]:
        """Return the selected shops, or none without a file. An unchanged file is parsed only once.

        Raises:
            TraceError: the file is malformed or too large.
            ConfigurationError: an instance is not in the file.
        """
        if self.orders is None:
            return ()
        return select_shops(read_orders(self.orders, self.options()).shops, self.instances, self.orders)

    def notes(self) -> tuple[str, ...]:
        """Return plain sentences on what was read from a user's file, how, and what was ignored."""
        if self.orders is None or self.orders.startswith(BUILTIN):
            return ()
        orders = read_orders(self.orders, self.options())
        orders = replace(orders, shops=select_shops(orders.shops, self.instances, self.orders))
        notes = reading_notes(orders, Path(self.orders).name, plain=self.plain)
        return (*notes, *(f"Warning: {each}" for each in reading_warnings(orders)))

    def options(self) -> ReadOptions:
        """Return the reader's options."""
        columns = tuple((role, heading or "") for role, heading in (self.columns or {}).items())
        return ReadOptions(
            columns,
            sheet=self.sheet,
            time_unit=self.time_unit,
            plain=self.plain,
            history=getattr(self, "half", None) is not None,
            legacy=self.reading_version == 1,
            **{name: getattr(self, name) for name in DATE_OPTIONS},
        )


def refuse_dropped_options(
    source: str, stored: Mapping[str, Any], options: ReadOptions, read: Callable[[ReadOptions], object]
) -> None:
    """Raise `TraceError` if a run's ``stored`` calendar or columns, which ``options`` lack, change a table.

    ``read`` returns the table's shops. Stored options that do not fit the table are passed over.
    """
    options = replace(options, lenient=True)
    trials = {
        shell.join([f"--{name}", text]): replace(options, **{name: text})
        for name in ("hours", "holidays", "time_zone")
        if not options.given([name]) and (text := days_to_text(stored.get(name)))
    }
    for role, heading in (stored.get("columns") or {}).items():
        if role not in dict(options.columns):
            trials[columns_flag(role, heading)] = replace(
                options, columns=(*options.columns, (role, heading or ""))
            )
    dropped = []
    for flag, trial in trials.items():
        with suppress(TraceError):
            dropped += [flag] * (_as_lists(read(trial)) != _as_lists(read(options)))
    if dropped:
        example = ", such as --hours 00:00-24:00" * dropped[0].startswith("--hours")
        raise TraceError(
            f"{source}: the run was trained with {' '.join(dropped)}, which would change this table. Pass "
            f"that again, or the value that holds now{example}"
        )


def _as_lists(value: Any) -> Any:
    """Return dataclasses, tuples and arrays as nested lists, which compare by value."""
    if is_dataclass(value):
        value = tuple(getattr(value, field.name) for field in fields(value))
    if isinstance(value, tuple):
        return list(map(_as_lists, value))
    return value.tolist() if isinstance(value, np.ndarray) else value


def reading_notes(orders: Orders, source: str, *, plain: bool = False) -> tuple[str, ...]:
    """Return the sentences of `OrderFile.notes` for ``orders`` that were read from ``source``."""
    shops = orders.shops
    notes = [f"Read {_describe_size(shops)} from {source}.", orders.layout, *orders.notes]
    if not plain and all(shop.due is None for shop in shops):
        notes.append("There are no due dates.")
    return tuple(map(escape_unprintable, notes))


def reading_warnings(orders: Orders) -> tuple[str, ...]:
    """Return the doubts that a stored run's table has, and any sign of wrong units."""
    warnings = list(orders.doubts)
    if 2 * sum(map(_count_hopeless, orders.shops)) > sum(len(shop.orders) for shop in orders.shops):
        warnings.append("Most orders would be late even in an empty shop. Check the units and time 0.")
    return tuple(map(escape_unprintable, warnings))


def _describe_size(shops: Sequence[Shop]) -> str:
    options = np.concatenate([np.bincount(shop.operation) for shop in shops])  # (J,) per operation
    orders = counted(sum(len(shop.orders) for shop in shops), "order")
    machines = counted(len({name for shop in shops for name in shop.machines}), "machine")
    choices = f" ({(options > 1).sum():,} with a choice of machines)" if options.max() > 1 else ""
    instances = f" in {len(shops):,} instances" if len(shops) > 1 else ""
    return f"{orders}, {counted(len(options), 'operation')}{choices} and {machines}{instances}"


def _count_hopeless(shop: Shop) -> int:
    """Return the number of orders that are late even if they never wait."""
    if shop.due is None:
        return 0
    work = np.bincount(shop.order[shop.first_option], np.minimum.reduceat(shop.time, shop.first_option))
    return int(np.count_nonzero(tardiness(work if shop.release is None else shop.release + work, shop.due)))
