"""Train and run agents that share a scarce resource, and say how much of it is enough.

Without arguments it runs the main job: agents train on real GPU demand, then work through a summer as Ray
actors and keep learning. With settings alone it is ``train``, as in ``--environment.num_agents 20``.
``COMMAND --help`` says what a command takes. Exit codes: 0; 1 where a training diverged or a check failed; 2
for bad input; 130, 143 and 129 after Ctrl-C, SIGTERM and SIGHUP, with a checkpoint.
"""

from __future__ import annotations

import argparse
import gc
import os
import signal
import sys
from collections.abc import Sequence

if __name__ == "__main__":
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # while it loads, Ctrl-C ends it without a traceback

from camac_dra import __version__
from camac_dra.cli import (
    benchmark,
    clean,
    deploy,
    doctor,
    evaluate,
    init,
    plan,
    resume,
    scenarios,
    train,
    validate,
)
from camac_dra.cli.main_job import run_main_job
from camac_dra.utils.command_line import Command, run_command, run_subcommand

COMMANDS: dict[str, Command] = {
    "train": train.COMMAND,
    "scenarios": scenarios.COMMAND,
    "init": init.COMMAND,
    "plan": plan.COMMAND,
    "resume": resume.COMMAND,
    "evaluate": evaluate.COMMAND,
    "deploy": deploy.COMMAND,
    "clean": clean.COMMAND,
    "benchmark": benchmark.COMMAND,
    "validate": validate.COMMAND,
    "doctor": doctor.COMMAND,
}


def main(arguments: Sequence[str] | None = None) -> int:
    """Run one command and return its exit code."""
    argv = list(sys.argv[1:] if arguments is None else arguments)
    if not argv or (argv[0].startswith("-") and argv[0] not in ("-h", "--help", "--version")):
        argv = ["train", *argv]
    description, _, more = (__doc__ or "").partition("\n\n")
    parser = argparse.ArgumentParser(
        "python -m camac_dra.run", description=description, epilog=more.replace("``", ""), allow_abbrev=False
    )
    parser.add_argument("--version", action="version", version=f"camac-dra {__version__}")
    return run_subcommand(COMMANDS, parser, argv)


def command() -> int:
    """Be the program ``camac-dra``, which finds the modules of the folder where it is called."""
    signal.signal(signal.SIGINT, signal.default_int_handler)
    sys.path.insert(0, os.getcwd())
    gc.set_threshold(*gc.get_threshold()[:2], 200)  # full collections would add 0.6 s to loading torch
    return main(sys.argv[1:]) if sys.argv[1:] else run_command(run_main_job)


if __name__ == "__main__":
    sys.exit(command())
