"""The ``validate`` command."""

from __future__ import annotations

import argparse
from typing import Any

from camac_dra.cli.options import CONFIG
from camac_dra.utils.command_line import Command, path_option
from camac_dra.utils.config.config_loader import build_config


def _validate(args: argparse.Namespace, overrides: dict[str, Any]) -> int:
    config = build_config(args.config, overrides, args.size)
    from camac_dra.training.environments import prove

    prove(config)
    print(f"{args.config}: valid")
    return 0


COMMAND = Command(
    _validate,
    "check a configuration, and that its problem can be built",
    {"config": path_option("FILE", "YAML or JSON, or one of ours by name"), "--size": CONFIG["--size"]},
)
