"""Search for hyperparameters: the same as ``python -m camac_dra.run tune``."""

import os
import sys
from collections.abc import Sequence

from camac_dra.cli.tune import COMMAND
from camac_dra.config.command_line import make_parser, parse_arguments, run_command


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the search and return its exit code."""
    parser = make_parser("experiments/tune.py", COMMAND.summary, epilog=COMMAND.epilog, allow_abbrev=False)
    for name, keywords in COMMAND.arguments.items():
        parser.add_argument(name, **keywords)
    argv = sys.argv[1:] if arguments is None else arguments
    return run_command(lambda: COMMAND.run(*parse_arguments(parser, argv)))


if __name__ == "__main__":
    sys.path.insert(0, os.getcwd())  # for the user's simulator
    sys.exit(main())
