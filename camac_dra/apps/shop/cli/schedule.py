"""The ``schedule`` command."""

from __future__ import annotations

import argparse
import os
import sys
from typing import TYPE_CHECKING, Any

from camac_dra.cli.options import TRUST
from camac_dra.cli.order_flags import ORDER_FLAGS, order_flags
from camac_dra.cli.output import print_sentences
from camac_dra.cli.session import local_path
from camac_dra.config.command_line import Command, check_no_settings, option, output_option, path_option

if TYPE_CHECKING:
    from camac_dra.utils.shop import Schedule

_MAX_MACHINES = 20  # on the screen

OPTIONS = {
    "orders": path_option(
        "FILE",
        "Read the remaining work from this CSV or Excel file. It has at least the columns order, machine and "
        "time.",
    ),
    "--output": output_option(
        "FILE.csv", "Write the plan to this file, and its Gantt chart to FILE.html.", required=True
    ),
    "--checkpoint": path_option(
        "RUN_OR_CHECKPOINT",
        "Use the agents of this run of a shop, such as own_shop, instead of builtin:order_book.",
    ),
    "--effort": option(
        "FACTOR",
        "Multiply the number of passes and of the search's moves by this factor. The default is 1.",
        type=float,
        default=1.0,
    ),
    "--instance": option("NAME", "Plan this shop of a file that has several."),
}


def _schedule(args: argparse.Namespace, overrides: dict[str, Any]) -> int:
    from camac_dra.apps.shop.scheduling.plan import PAGE_SUFFIX
    from camac_dra.apps.shop.scheduling.planner import schedule_orders
    from camac_dra.training.evaluation.allocation.schedules import check_schedule_path

    check_no_settings(args, overrides)
    check_schedule_path(args.output, [args.orders], option="--output", chart=PAGE_SUFFIX)
    os.environ.setdefault("OMP_WAIT_POLICY", "PASSIVE")  # torch's idle threads sleep instead of spinning
    plan = schedule_orders(
        args.orders,
        checkpoint=None if args.checkpoint is None else local_path(args.checkpoint),
        effort=args.effort,
        instance=args.instance,
        trust=args.trust,
        progress=sys.stderr,
        **order_flags(args, needs_data=False),
    )
    print_sentences("Orders:", plan.notes)
    print_sentences("Machines:", _workload_lines(plan.schedule))
    print_sentences("Result:", [plan.lateness(), *plan.findings()])
    for warning in plan.warnings:
        print_sentences("WARNING:", [warning])
    page = plan.write(args.output)
    print(f"Plan:        {args.output}\nGantt chart: {page}")
    return 0


def _workload_lines(schedule: Schedule) -> list[str]:
    from camac_dra.apps.shop.page.workload import workload

    total, loads = workload(schedule)
    width = len(loads[0].amount)
    lines = [f"{total}.", *(f"{load.amount:>{width}}  {load.machine}" for load in loads[:_MAX_MACHINES])]
    if len(loads) > _MAX_MACHINES:
        lines.append(f"These are the busiest of {len(loads):,} machines. The page lists all.")
    return lines


COMMAND = Command(
    _schedule,
    "Write one plan for a shop's orders, from the agents, the dispatching rules and a local search.",
    {**OPTIONS, **ORDER_FLAGS, **TRUST},
)
