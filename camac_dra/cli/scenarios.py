"""The ``scenarios`` command."""

from __future__ import annotations

import argparse
from typing import Any

from camac_dra.cli.output import format_command
from camac_dra.utils.command_line import Command, check_no_settings
from camac_dra.utils.config.config_loader import scenarios


def _scenarios(args: argparse.Namespace, overrides: dict[str, Any]) -> int:
    check_no_settings(args, overrides)
    for name, (about, config) in scenarios().items():
        size = f"agents: {config.environment.num_agents}, resources: {config.environment.num_resources}"
        print(f"{name:15}{about.problem}")
        print(f"{'':15}{size}, training: {about.minutes:g} min, data: {about.data}\n")
    print(f"Train one: {format_command('--scenario', 'cloud')}")
    return 0


COMMAND = Command(_scenarios, "List the built-in scenarios.")
