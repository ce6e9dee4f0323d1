"""The ``init`` command."""

import argparse
import sys
from typing import Any

from camac_dra.cli.options import DEMAND_TABLE, PRICES, WORKLOAD
from camac_dra.config.command_line import Command, check_no_settings, output_option

OPTIONS = {
    **DEMAND_TABLE,
    **WORKLOAD,
    **PRICES,
    "--output": output_option(
        "FILE", "Write the configuration to this file. The default is DEMAND.yaml in the current folder."
    ),
}


def _init(args: argparse.Namespace, overrides: dict[str, Any]) -> int:
    check_no_settings(args, overrides)
    from camac_dra.apps.planning.cli.init_config import init
    from camac_dra.apps.planning.cli.prices import with_price_doubts

    in_terminal = sys.stdin.isatty() and sys.stdout.isatty()
    with with_price_doubts(vars(args)):
        print(*init(vars(args), input if in_terminal else None), sep="\n")
    return 0


COMMAND = Command(_init, "Create a configuration from a demand table.", OPTIONS)
