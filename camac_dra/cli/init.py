"""The ``init`` command."""

from __future__ import annotations

import argparse
import sys
from typing import Any

from camac_dra.cli.options import DEMAND_TABLE, WORKLOAD
from camac_dra.utils.command_line import Command, check_no_settings, option, path_option

OPTIONS = {
    **DEMAND_TABLE,
    **WORKLOAD,
    "--price": path_option(
        "FILE",
        "Read prices from this table of times and prices. The prices can be a tariff, spot prices or carbon "
        "intensities, for example. If the table covers one day or one week, its prices repeat every day or "
        "week. Repeat the option to join files that cover different periods. It requires --patience.",
        action="append",
    ),
    "--price_column": option(
        "COLUMN",
        "Read prices from this column of the price table (a name or a number). By default, the column is "
        "detected automatically.",
    ),
    "--price_time": option(
        "COLUMN",
        "Read timestamps from this column of the price table. By default, the column is detected "
        "automatically. The syntax is the same as for --time.",
    ),
    "--price_timezone": option(
        "ZONE",
        "Read the price table's local times in this zone, such as Europe/Berlin or UTC+10. The default is "
        "the zone in the time column's heading, or else the demand's zone.",
    ),
    "--price_stamps": option(
        "start|end",
        "Say whether each time in the price table marks the start or the end of its interval. By default, "
        "this is detected from the heading.",
        choices=("start", "end"),
    ),
    "--price_node": option(
        "NAME", "Read only the rows with this name or ID, if the price table has several nodes or regions."
    ),
    "--price_published": option(
        "HH:MM",
        "Let the agents know each day's prices from this local time on the day before, as on a day-ahead "
        "market. Pass 'always' for a tariff that is fixed in advance; that is the default if it repeats.",
    ),
    "--price_forecast": option(
        "COLUMN",
        "Publish the forecast in this column of the price table, instead of the prices. It is known from "
        "the time in --price_published, which then defaults to 13:00.",
    ),
    "--timezone": option(
        "ZONE", "Use this time zone, such as Europe/Berlin, for timestamps without a UTC offset."
    ),
    "--output": path_option(
        "FILE", "Write the configuration to this file. The default is DEMAND.yaml in the current folder."
    ),
}


def _init(args: argparse.Namespace, overrides: dict[str, Any]) -> int:
    check_no_settings(args, overrides)
    from camac_dra.cli.init_config import init

    in_terminal = sys.stdin.isatty() and sys.stdout.isatty()
    print(*init(vars(args), input if in_terminal else None), sep="\n")
    return 0


COMMAND = Command(_init, "Create a configuration from a demand table.", OPTIONS)
