"""Train and deploy agents that share a scarce resource, and plan how much capacity they need.

Examples:
  Train a job shop's orders with RLlib, and let them talk as Ray actors:
    python -m camac_dra.run --config talking_shop --deploy
  Plan a table of orders with the shipped agents:
    python -m camac_dra.run schedule examples/orders.csv --output plan.csv
  Adapt those agents to a shop's past orders:
    python -m camac_dra.run --config own_shop --data examples/history.csv

With no arguments at all, the program runs the first example (make train).
Options without a command go to 'train'. Without ``--config``, they train the
default problem, in which ten teams share a cluster. ``COMMAND --help`` lists a
command's options.

The exit code is 0 on success, 1 if training diverged or a check failed, and 2
for bad input. After a signal, a checkpoint is saved and the exit code is 130
(Ctrl-C), 143 (SIGTERM) or 129 (SIGHUP).
"""

import argparse
import atexit
import gc
import os
import signal
import sys
import textwrap
from collections.abc import Sequence

if __name__ == "__main__":
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # Ctrl-C during the imports exits without a traceback

from camac_dra import __version__
from camac_dra.cli import (
    benchmark,
    clean,
    deploy,
    doctor,
    evaluate,
    export,
    resume,
    scenarios,
    train,
    tune,
    validate,
)
from camac_dra.config.command_line import Command, make_parser, run_subcommand
from camac_dra.utils.entry_points import load_entry_point
from camac_dra.utils.run_scope import run_scope

MAIN_JOB = ("--config", "talking_shop", "--deploy")  # what runs without arguments
# Each command's options and handler are in its module in cli/, or in its application's cli/.
COMMANDS: dict[str, Command] = {
    "train": train.COMMAND,
    "scenarios": scenarios.COMMAND,
    "carbon": load_entry_point("carbon"),
    "init": load_entry_point("init"),
    "plan": load_entry_point("plan"),
    "resume": resume.COMMAND,
    "evaluate": evaluate.COMMAND,
    "schedule": load_entry_point("schedule"),
    "deploy": deploy.COMMAND,
    "export": export.COMMAND,
    "clean": clean.COMMAND,
    "benchmark": benchmark.COMMAND,
    "tune": tune.COMMAND,
    "validate": validate.COMMAND,
    "doctor": doctor.COMMAND,
}


@run_scope()
def main(arguments: Sequence[str] | None = None) -> int:
    """Run one command and return its exit code."""
    argv = list(sys.argv[1:] if arguments is None else arguments) or list(MAIN_JOB)
    if argv[0].startswith("-") and argv[0] not in ("-h", "--help", "--version"):
        argv = ["train", *argv]
    description, _, epilog_text = (__doc__ or "").partition("\n\n")
    parser = make_parser(
        "python -m camac_dra.run",
        textwrap.fill(description, width=78),
        epilog=epilog_text.replace("``", ""),
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )
    parser.add_argument(
        "--version", action="version", version=f"camac-dra {__version__}", help="Show the version and exit."
    )
    return run_subcommand(COMMANDS, parser, argv)


def command() -> int:
    """Run the ``camac-dra`` console script, with the current folder on the import path."""
    signal.signal(signal.SIGINT, signal.default_int_handler)
    sys.path.insert(0, os.getcwd())
    if sys.argv[1:2] == ["schedule"]:  # scanning the libraries' objects would take a third of its time
        gc.disable()
        atexit.register(gc.freeze)
    return main()


if __name__ == "__main__":
    sys.exit(command())
