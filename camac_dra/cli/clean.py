"""The ``clean`` command."""

from __future__ import annotations

import argparse
import time
from contextlib import closing
from typing import Any

from camac_dra.utils.command_line import Command, check_no_settings, option
from camac_dra.utils.errors import PlantError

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
    from camac_dra.deployment.plants import clean, is_scheduler

    if is_scheduler(args.plant):
        return _release_jobs(args.plant)
    cleaned = clean(args.plant)
    print(f"Removed the deployment's limits from {', '.join(cleaned)}" if cleaned else "Nothing to remove")
    return 0


def _release_jobs(plant: str) -> int:
    from camac_dra.deployment.holding.controller import Controller
    from camac_dra.deployment.holding.history import History
    from camac_dra.deployment.plants import open_scheduler

    with closing(open_scheduler(plant)) as scheduler:
        poll = Controller(scheduler, History()).release_all(time.time(), "`clean` was run")
    for release in poll.releases:
        print(
            f"Released job {release.job.id}, {release.job.name!r} of {release.job.team!r}: {release.reason}"
        )
    if poll.problems:
        raise PlantError("\n".join(poll.problems))
    print("No job that you may release is still held")
    return 0


COMMAND = Command(
    _clean,
    "Remove the resource limits that a crashed deployment left on a real system, or release its held jobs.",
    OPTIONS,
)
