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
        "week. The --price option requires --patience.",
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
