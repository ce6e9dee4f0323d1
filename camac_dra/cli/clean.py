"""The ``clean`` command."""

from __future__ import annotations

import argparse
from typing import Any

from camac_dra.utils.command_line import Command, option, check_no_settings

CLEAN = {
    "--plant": option("PLANT", "cgroups:FOLDER or kubernetes:CONTEXT, as given to deploy", required=True)
}


def _clean(args: argparse.Namespace, overrides: dict[str, Any]) -> int:
    check_no_settings(args, overrides)
    from camac_dra.deployment.plants import clean

    cleaned = clean(args.plant)
    print(f"Removed the limits of deploy from {', '.join(cleaned)}" if cleaned else "Nothing to remove")
    return 0


COMMAND = Command(_clean, "remove the limits that a lost deploy has left on a plant", CLEAN)
