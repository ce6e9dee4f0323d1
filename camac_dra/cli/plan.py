"""The ``plan`` command."""

from __future__ import annotations

import argparse
import os
import sys
from typing import Any

from camac_dra.cli.options import DEMAND_TABLE, JSON_OUTPUT, WORKLOAD
from camac_dra.cli.output import current_command
from camac_dra.utils.command_line import Command, option, path_option, check_no_settings
from camac_dra.utils.errors import TraceError

PLAN = {
    **DEMAND_TABLE,
    **WORKLOAD,
    "--in_time": option("PERCENT", "of the work that must be done in time (99)", type=float, default=99.0),
    "--cost": option(
        "MONEY", "of a held unit for an hour, or of one unit that is used up (kWh, GPU-hours)", type=float
    ),
    "--late_cost": option("MONEY", "of late work, in the same unit as --cost", type=float),
    "--growth": option("PERCENT", "by which work grows in a year", type=float),
    "--output": path_option("DIR", "of the report; without it, runs/plan_DEMAND"),
}


def _plan(args: argparse.Namespace, overrides: dict[str, Any]) -> int:
    check_no_settings(args, overrides)
    # Arrow's default allocator reserves a gigabyte of address space, which `ulimit -v` counts.
    os.environ.setdefault("ARROW_DEFAULT_MEMORY_POOL", "system")
    from camac_dra.planning.progress import Screen
    from camac_dra.planning.report import Plan

    screen = Screen(sys.stdout, sys.stderr)
    try:
        plan = Plan.of_options(vars(args), screen)
        screen.show([plan.text(reading=False)])
        with screen.working() as progress:
            progress.begin("drawing the report")
            page = plan.write(args.output, args.json, current_command())
    except MemoryError:
        raise TraceError(
            f"{args.file}: there is not enough memory to plan this table: take fewer teams (--agent), fewer "
            "columns (--amount) or longer steps (--step), or export a shorter period"
        ) from None
    print(f"Report:      {page}")
    return 0


COMMAND = Command(_plan, "say how many units are enough, and who waits", {**PLAN, **JSON_OUTPUT})
