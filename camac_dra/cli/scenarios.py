"""The ``scenarios`` command."""

from __future__ import annotations

import argparse
from typing import Any

from camac_dra.cli.output import format_command
from camac_dra.utils.command_line import Command, check_no_settings
from camac_dra.utils.config.config_loader import scenarios


def _scenarios(args: argparse.Namespace, overrides: dict[str, Any]) -> int:
    from camac_dra.environment.dynamics_api import fit_to_data

    check_no_settings(args, overrides)
    for name, (about, config) in scenarios().items():
        problem = fit_to_data(config.environment)
        size = f"agents: {problem.num_agents}, resources: {problem.num_resources}"
        print(f"{name:15}{about.problem}")
        print(f"{'':15}{size}, training: {about.minutes:g} min, data: {about.data}\n")
    print(f"Train one: {format_command('--scenario', 'cloud')}")
    return 0


COMMAND = Command(_scenarios, "List the built-in scenarios.")
