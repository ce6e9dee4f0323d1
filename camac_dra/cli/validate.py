"""The ``validate`` command."""

import argparse
from typing import Any

from camac_dra.cli.data import DATA, print_data_notes, with_data
from camac_dra.cli.options import CONFIG
from camac_dra.cli.order_flags import order_flags
from camac_dra.config.command_line import SETTINGS_HELP, Command, path_option
from camac_dra.config.config_loader import build_config

OPTIONS = {
    "config": path_option(
        "FILE",
        "Check this YAML or JSON file, or the built-in configuration with this name. "
        "It may also be given as --config or --scenario.",
    ),
    "--size": CONFIG["--size"],
    **DATA,
}


def _validate(args: argparse.Namespace, overrides: dict[str, Any]) -> int:
    config = with_data(
        build_config(args.config, overrides, args.size), args.data, overrides, order_flags(args), trains=True
    )
    from camac_dra.training.environments import check_training_setup

    check_training_setup(config)
    print_data_notes(config, trains=True)
    print(f"{args.config}: valid")
    return 0


COMMAND = Command(
    _validate,
    "Check that a configuration is valid and that its environment can be built.",
    OPTIONS,
    epilog=SETTINGS_HELP,
)
