"""The ``scenarios`` command."""

import argparse
from typing import Any

from camac_dra.cli.output import format_command
from camac_dra.config.command_line import Command, check_no_settings
from camac_dra.config.config_loader import scenarios

# Their orders decide the numbers of agents and machines, so they have no size to list.
_SHOPS = {
    "talking_shop": (
        "Orders that know only their own routes exchange learned notes, and bid for machines (make train).",
        "data: drawn; compared on Taillard's 80 published shops",
    ),
    "job_shop": (
        "Orders bid for machines, to minimise the makespan.",
        "data: drawn; compared on Taillard's 80 published shops",
    ),
    "order_book": (
        "Orders with due dates bid for a choice of machines with set-ups, to minimise the tardiness.",
        "data: drawn; own_shop adapts the shipped agents to your --data",
    ),
}


def _scenarios(args: argparse.Namespace, overrides: dict[str, Any]) -> int:
    check_no_settings(args, overrides)
    for name, (problem, data) in _SHOPS.items():
        print(f"{name:15}{problem}\n{'':15}{data}\n")
    for name, (about, config) in scenarios().items():
        size = f"agents: {config.environment.num_agents}, resources: {config.environment.num_resources}"
        print(f"{name:15}{about.problem}")
        print(f"{'':15}{size}, training: {about.minutes:g} min, data: {about.data}\n")
    print(f"Train one: {format_command('--scenario', 'talking_shop')}")
    return 0


COMMAND = Command(_scenarios, "List the built-in scenarios.")
