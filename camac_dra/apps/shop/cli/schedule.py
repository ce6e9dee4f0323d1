"""The ``schedule`` command."""

from __future__ import annotations

import argparse
from typing import Any

from camac_dra.cli.options import TRUST
from camac_dra.cli.order_flags import ORDER_FLAGS, order_flags
from camac_dra.cli.output import print_sentences
from camac_dra.cli.session import local_path
from camac_dra.utils.command_line import Command, check_no_settings, option, output_option, path_option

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
    plan = schedule_orders(
        args.orders,
        checkpoint=None if args.checkpoint is None else local_path(args.checkpoint),
        effort=args.effort,
        instance=args.instance,
        trust=args.trust,
        **order_flags(args, needs_data=False),
    )
    print_sentences("Orders:", plan.notes)
    print_sentences("Result:", [plan.lateness(), *plan.summary()])
    page = plan.write(args.output)
    print(f"Plan:        {args.output}\nGantt chart: {page}")
    return 0


COMMAND = Command(
    _schedule,
    "Write one plan for a shop's orders, from the agents, the dispatching rules and a local search.",
    {**OPTIONS, **ORDER_FLAGS, **TRUST},
)
