"""The ``plan`` command."""

import argparse
import os
import sys
from typing import Any

from camac_dra.cli.options import DEMAND_TABLE, JSON_OUTPUT, PRICES, WAIT_COST_OPTION, WORKLOAD
from camac_dra.cli.output import current_command
from camac_dra.config.command_line import Command, check_no_settings, option, output_option
from camac_dra.utils.entry_points import load_entry_point
from camac_dra.utils.errors import ConfigurationError, TraceError

OPTIONS = {
    **DEMAND_TABLE,
    **WORKLOAD,
    "--in_time": option(
        "PERCENT",
        "Require this percentage of the work to be done on time. The default is 99.",
        type=float,
        default=99.0,
    ),
    "--cost": option(
        "MONEY",
        "Set the hourly cost of one unit of capacity. For consumables such as kWh or GPU-hours, this is the "
        "cost per unit.",
        type=float,
    ),
    "--late_cost": option(
        "MONEY",
        "Set the cost of each unit-hour of work (such as a GPU-hour) that is done late. For consumables, "
        "this is the cost per late unit. The plan then also finds the capacity with the lowest total cost.",
        type=float,
    ),
    "--growth": option("PERCENT", "Assume that demand grows by this percentage per year.", type=float),
    **PRICES,
    **WAIT_COST_OPTION,
    "--capacity": option(
        "UNITS",
        "With --price, hold jobs on a cluster of this size. The default is the sum of the quotas, or else "
        "the recommended capacity.",
        type=float,
    ),
    "--output": output_option("DIR", "Write the report to this folder. The default is runs/plan_DEMAND."),
}


def _plan(args: argparse.Namespace, overrides: dict[str, Any]) -> int:
    check_no_settings(args, overrides)
    options = vars(args)
    for name in (*PRICES, *WAIT_COST_OPTION, "--capacity"):
        if args.price is None and options[name.removeprefix("--")] is not None:
            raise ConfigurationError(f"{name}: applies to holding jobs, so it requires --price FILE")
    # Arrow's default allocator reserves a gigabyte of address space, which `ulimit -v` counts.
    os.environ.setdefault("ARROW_DEFAULT_MEMORY_POOL", "system")
    from camac_dra.apps.planning.cli.prices import with_price_doubts
    from camac_dra.apps.planning.progress import Screen
    from camac_dra.apps.planning.report import CapacityPlan, parse_options

    screen = Screen(sys.stdout, sys.stderr)
    try:
        if args.price is None:
            plan = CapacityPlan.of(*parse_options(options), screen)
        else:
            with with_price_doubts(options):
                plan = load_entry_point("plan_holding")(options, screen)
        screen.show([plan.text(reading=False)])
        with screen.working() as progress:
            progress.begin("drawing the report")
            page = plan.write(args.output, args.json, current_command())
    except MemoryError:
        raise TraceError(
            f"{args.file}: there is not enough memory to compute a plan from this table. Use fewer teams "
            "(--agent), fewer columns (--amount) or longer steps (--step), or export a shorter period"
        ) from None
    print(f"Report:      {page}")
    return 0


COMMAND = Command(
    _plan,
    "Read a demand table, and compute how much capacity the teams need and how long each team would wait. "
    "With --price, also compute what holding jobs until prices are low would save.",
    {**OPTIONS, **JSON_OUTPUT},
)
