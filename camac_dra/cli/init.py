"""The ``init`` command."""

from __future__ import annotations

import argparse
import sys
from typing import Any

from camac_dra.cli.options import DEMAND_TABLE, WORKLOAD
from camac_dra.utils.command_line import Command, option, path_option, check_no_settings

INIT = {
    **DEMAND_TABLE,
    **WORKLOAD,
    "--price": path_option(
        "FILE", "table of time and price: a tariff, carbon, a spot price; a day or week repeats"
    ),
    "--price_column": option("COLUMN", "with the price, by name or number, if that is not clear"),
    "--price_time": option("COLUMN", "with the time of a price, as --time takes it, if that is not clear"),
    "--timezone": option("ZONE", "of times without an offset from UTC, such as Europe/Berlin"),
    "--output": path_option("FILE", "of the configuration; without it, DEMAND.yaml here"),
}


def _init(args: argparse.Namespace, overrides: dict[str, Any]) -> int:
    check_no_settings(args, overrides)
    from camac_dra.cli.init_config import init

    in_terminal = sys.stdin.isatty() and sys.stdout.isatty()
    print(*init(vars(args), input if in_terminal else None), sep="\n")
    return 0


COMMAND = Command(_init, "make a configuration from a CSV of your own demand", INIT)
