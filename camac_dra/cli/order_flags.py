"""The options that say how to read the table of orders in ``--data``."""

import argparse
import re
from collections.abc import Collection, Mapping
from typing import Any

from camac_dra.config.command_line import option
from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.config.schema.scenarios import OPTIONS, TEST_OPTIONS
from camac_dra.utils.errors import ConfigurationError

ORDER_FLAGS = {
    "--columns": option(
        "NAME=HEADING,...",
        'Give the headings of the orders\' columns, as in order=Job,time="Run time". due= leaves that column '
        "out, and setup='Setup (min)' adds a unit. Usual headings are recognised without this.",
        action="append",
    ),
    "--sheet": option("NAME", "Read the orders from this sheet of the workbook, instead of the first."),
    "--time_unit": option(
        "UNIT", "Set the unit of the schedule, and of a table that states none: s, min, h or d."
    ),
    "--now": option(
        "DATE",
        "Start the schedule at this date, as in 2024-03-01T08:00, instead of the earliest release date.",
    ),
    "--hours": option(
        "SHIFTS",
        'Set the working hours, as in "Mon-Fri 06:00-22:00, Sat 06:00-14:00". By default, work never stops.',
    ),
    "--holidays": option("DATES", "Start no shift on these days, as in 2024-05-01,2024-12-24..2024-12-31."),
    "--time_zone": option(
        "ZONE",
        "Read the working hours and local dates in this zone, as in Europe/Berlin, with its clock changes.",
    ),
}

_NAMES = tuple(name.removeprefix("--") for name in ORDER_FLAGS)


def order_flags(args: argparse.Namespace, *, needs_data: bool = True) -> dict[str, Any]:
    """Return the scenario's options that the given `ORDER_FLAGS` stand for."""
    flags = {name: getattr(args, name) for name in _NAMES if getattr(args, name) is not None}
    if flags and needs_data and args.data is None:
        raise ConfigurationError(
            f"--{next(iter(flags))}: describes a file of orders, so it needs --data FILE"
        )
    if "columns" in flags:
        flags["columns"] = _parse_columns(",".join(flags["columns"]))
    return flags


def with_order_flags(
    problem: EnvironmentConfig, path: str, flags: Mapping[str, Any], settings: Collection[str], trains: bool
) -> EnvironmentConfig:
    """Return ``problem`` with the options for reading ``path``, and without those of its former file.

    ``settings`` are the dotted names that the command line sets.

    Raises:
        ConfigurationError: a flag is invalid, or would have no effect in the scenario.
    """
    from camac_dra.environment.dynamics_api import dynamics_class
    from camac_dra.environment.scenarios.job_shop.order_file import OrderFile, refuse_dropped_options
    from camac_dra.tables.orders import read_orders

    schema = dynamics_class(problem).Settings
    if not issubclass(schema, OrderFile):
        if flags:
            raise ConfigurationError(
                f"--{next(iter(flags))}: would have no effect. It needs "
                "--config job_shop, order_book or own_shop"
            )
        return problem
    for name, rule in schema.model_construct(**flags).invalid_reading_options():
        raise ConfigurationError(f"--{name}: {rule}")
    former = {name: value for name, value in problem.held_out().dynamics.options.items() if name in _NAMES}
    for name in list(former):
        if any(
            f"{setting}.".startswith((f"{OPTIONS}.{name}.", f"{TEST_OPTIONS}.{name}."))
            for setting in settings
        ):
            if name in flags:
                raise ConfigurationError(f"--{name}: is also set under {OPTIONS}. Give it only once")
            del former[name]
    reading = schema.model_construct(**flags).options()
    refuse_dropped_options(path, former, reading, lambda options: read_orders(path, options).shops)
    changes = {**dict.fromkeys(former), **flags}
    options = problem.dynamics.options
    test_options = {**options.get("evaluation", {}), **changes}
    return problem.with_value(
        "dynamics.options", {**options, **(changes if trains else {}), "evaluation": test_options}
    )


def _parse_columns(text: str) -> dict[str, str]:
    columns: dict[str, str] = {}
    for entry in re.split(r",(?=\s*\w+\s*=)", text):  # a heading may contain commas
        role, equals, heading = (part.strip() for part in entry.partition("="))
        if not equals or role in columns:
            raise ConfigurationError(
                f'--columns: must name each column once, as in order=Job,time="Run time", got {text!r}'
            )
        columns[role] = re.sub(r'^"(.*)"$', r"\1", heading)
    return columns
