"""The ``clean`` command."""

import argparse
from typing import Any

from camac_dra.config.command_line import Command, check_no_settings, option
from camac_dra.utils.entry_points import load_entry_point

OPTIONS = {
    "--plant": option(
        "PLANT",
        "Remove the limits from this plant (cgroups:FOLDER or kubernetes:CONTEXT), or release its held jobs "
        "(slurm: or kubernetes-jobs:CONTEXT). Use the same value that you passed to deploy.",
        required=True,
    )
}


def _clean(args: argparse.Namespace, overrides: dict[str, Any]) -> int:
    check_no_settings(args, overrides)
    from camac_dra.deployment.runtime.connection import is_scheduler

    if is_scheduler(args.plant):
        return load_entry_point("release_jobs")(args.plant)
    cleaned = load_entry_point("clean_plant")(args.plant)
    print(f"Removed the deployment's limits from {', '.join(cleaned)}" if cleaned else "Nothing to remove")
    return 0


COMMAND = Command(
    _clean,
    "Remove the resource limits that a crashed deployment left on a real system, or release its held jobs.",
    OPTIONS,
)
