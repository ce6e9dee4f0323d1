"""The commands of ``python -m camac_dra.utils``, which validate files and document the settings."""

import argparse
import json
import sys
from collections.abc import Callable, Sequence
from typing import Any

from camac_dra.config.command_line import (
    SETTINGS_HELP,
    SIZE,
    Command,
    make_parser,
    output_option,
    path_option,
    run_subcommand,
)
from camac_dra.config.config_loader import as_yaml, build_config
from camac_dra.config.schema import Config
from camac_dra.config.schema.catalog import file_schema, settings_page
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.files import atomic_write_text


def _validate(args: argparse.Namespace, overrides: dict[str, Any]) -> int:
    build_config(args.file, overrides, args.size)
    print(f"{args.file}: valid")
    return 0


def _write(args: argparse.Namespace, overrides: dict[str, Any]) -> int:
    if overrides:
        raise ConfigurationError(f"{args.command}: does not accept settings, got {', '.join(overrides)}")
    text = GENERATORS[args.command]()
    if args.output is None:
        print(text)
    else:
        atomic_write_text(args.output, f"{text}\n")
    return 0


GENERATORS: dict[str, Callable[[], str]] = {
    "schema": lambda: json.dumps(file_schema(), indent=2),
    "settings": settings_page,
    "default-config": lambda: as_yaml(Config()).rstrip(),
}
OUTPUT = {"--output": output_option("FILE", "Write to this file instead of standard output.")}
COMMANDS = {
    "validate-config": Command(
        _validate,
        "Check that a configuration file is valid.",
        {"file": path_option("FILE", "Check this YAML or JSON file."), "--size": SIZE},
        epilog=SETTINGS_HELP,
    ),
    "schema": Command(_write, "Print the JSON schema of configuration files, for use in editors.", OUTPUT),
    "settings": Command(_write, "Print every setting with its default, allowed values and meaning.", OUTPUT),
    "default-config": Command(_write, "Print the complete default configuration as YAML.", OUTPUT),
}


def main(arguments: Sequence[str] | None = None) -> int:
    """Run one command and return its exit code: 0 on success, or 2 for invalid input."""
    parser = make_parser("python -m camac_dra.utils", "Validate configuration files and list their settings.")
    return run_subcommand(COMMANDS, parser, sys.argv[1:] if arguments is None else arguments)
