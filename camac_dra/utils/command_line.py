"""What the programs share: a table of commands, settings by dotted name (``--environment.num_agents 20``),
and errors that are one message and an exit code, never a traceback.
"""

from __future__ import annotations

import argparse
import codecs
import errno
import io
import os
import sys
import traceback
import unicodedata
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from camac_dra.migrations.settings import judged
from camac_dra.utils import shell
from camac_dra.utils.config.validation import say_once
from camac_dra.utils.errors import CamacError, ConfigurationError, OutputError, did_you_mean
from camac_dra.utils.schema.catalog import nearest, settings
from camac_dra.utils.schema.reading import read_value
from camac_dra.utils.signals import HANGUP, as_ctrl_c
from camac_dra.utils.streams import TolerantStream, tolerant_output

ASCII_FALLBACK = "camac_dra.plainer"  # error handler for characters that the terminal's encoding lacks
_ASCII_EQUIVALENTS = dict(zip("–—−─━╴╶╸╺│┃‘’“”", "---------||''\"\"", strict=True))
EXIT_FAILURE = 1
EXIT_SIGNAL_BASE = 128  # plus the signal's number, as shells report it
EXIT_INTERRUPTED = 130  # what shells report for a program ended by Ctrl-C


@dataclass(frozen=True)
class Command:
    """What a command does, and its arguments by name, each with what argparse's ``add_argument`` is told.

    ``run`` gets them, and settings by dotted path, and returns the exit code. An argument whose ``dest`` is
    such a path is short for that setting.
    """

    run: Callable[[argparse.Namespace, dict[str, Any]], int]
    summary: str
    arguments: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)


def option(metavar: str, summary: str, **more: Any) -> dict[str, Any]:
    """Return what describes an argument with a value."""
    return {"metavar": metavar, "help": summary, **more}


def path_option(metavar: str, summary: str, **more: Any) -> dict[str, Any]:
    """Return what describes an argument that is the path of a file or folder; ``~`` is the home folder."""
    return option(metavar, summary, type=os.path.expanduser, **more)


def flag(summary: str) -> dict[str, Any]:
    """Return what describes an argument that is given or not."""
    return {"action": "store_true", "help": summary}


def module_command(module: str, *arguments: object) -> str:
    """Return a command that runs a module with this Python, ready to copy; the path is as short as can be."""
    python = Path(sys.executable)
    if python.is_relative_to(Path.cwd()):
        python = python.relative_to(Path.cwd())
    return shell.join([str(python), "-m", module, *map(str, arguments)])


def run_subcommand(commands: Mapping[str, Command], parser: argparse.ArgumentParser, argv: Sequence[str]) -> int:
    """Run the command that is named first, as `run_command` does."""
    below = parser.add_subparsers(dest="command", required=True, metavar="COMMAND")
    for name, command in commands.items():
        own = below.add_parser(name, help=command.summary, allow_abbrev=False)
        for argument, options in command.arguments.items():
            own.add_argument(argument, **options)
    if argv and argv[0].startswith("validate"):  # whose file may also be given as --config FILE
        argv = [word.removeprefix("--config=") for word in argv if word != "--config"]

    def run() -> int:
        args, overrides = parse_arguments(parser, argv)
        return commands[args.command].run(args, overrides)

    return run_command(run)


def run_command(command: Callable[[], int]) -> int:
    """Run a command and return its exit code, which is 0 only if it finished and its results were written.

    Errors that the package raises on purpose are written to standard error as one message, and give their own
    code. A signal gives 128 plus its number. Everything else is a defect and keeps its traceback.

    Output that cannot be written never ends the command. A reader may leave (``| head``, ``>&-``): that is no
    error. Characters that the terminal's encoding lacks are replaced by similar ones.
    """
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper) and not stream.closed:
            stream.reconfigure(errors=ASCII_FALLBACK)
    with tolerant_output() as stdout, as_ctrl_c(HANGUP) as signals:
        try:
            code = command()
        except CamacError as error:
            _print_error(f"error: {error}")
            return error.exit_code
        except KeyboardInterrupt:
            _print_error("interrupted")
            return EXIT_SIGNAL_BASE + signals[0] if signals else EXIT_INTERRUPTED
        except OSError as error:
            if error.errno != errno.ENOSPC or error.filename is not None:
                raise
            _print_error("error: a file cannot be written, the disk is full")
            return OutputError.exit_code
        except SystemExit as error:
            if not error.code and (code := _early_exit_code(error) or _stdout_exit_code(stdout)):
                return code
            raise
        lost = _stdout_exit_code(stdout)
        return code or lost


def _early_exit_code(error: SystemExit) -> int:
    """Report a ``sys.exit(0)`` in the middle of a command and return 1; argparse's after ``--help`` is 0."""
    frame, line = list(traceback.walk_tb(error.__traceback__))[-1]
    if frame.f_globals is vars(argparse):
        return 0
    _print_error(f"error: {frame.f_code.co_filename}, line {line}, called exit() before the command finished")
    return 1


def _stdout_exit_code(stdout: TolerantStream) -> int:
    """Report results that could not be written and return the exit code for that, or 0."""
    stdout.flush()
    error = stdout.loss()
    if error is None:
        return 0
    reason = "the disk is full" if getattr(error, "errno", None) == errno.ENOSPC else error
    _print_error(f"error: standard output cannot be written, {reason}")
    return OutputError.exit_code


def _print_error(message: str) -> None:
    """Write to standard error, after all standard output: in a log of both, that would follow at exit."""
    sys.stdout.flush()
    sys.stderr.write(f"{message}\n")


def _replace_unencodable(error: UnicodeError) -> tuple[str | bytes, int]:
    """Return what replaces a character that the encoding lacks, and where to go on.

    Dashes and lines become ``-``, accented letters lose their accents, and other letters are escaped, so that
    names stay different. Bytes of a file's name that are not text are written as they are.
    """
    assert isinstance(error, UnicodeEncodeError)
    character = error.object[error.start]
    after = error.start + 1
    if "\udc80" <= character <= "\udcff":
        return character.encode("utf-8", "surrogateescape"), after
    plain = (
        _ASCII_EQUIVALENTS.get(character) or unicodedata.normalize("NFKD", character).encode("ascii", "ignore").decode()
    )
    return plain or character.encode("ascii", "backslashreplace").decode(), after


codecs.register_error(ASCII_FALLBACK, _replace_unencodable)


def parse_arguments(
    parser: argparse.ArgumentParser, argv: Sequence[str]
) -> tuple[argparse.Namespace, dict[str, Any]]:
    """Return a program's own arguments, and settings by dotted path.

    Values are read by the type of their setting, see `read_value`. Whether there are such settings is checked
    with the rest of the configuration; retired ones without effect are left out.

    Raises:
        ConfigurationError: a setting has no or an unreadable value or is given twice, or something is neither
            a setting nor known to ``parser``.
    """
    own: list[str] = []
    found: list[tuple[str, Any]] = []
    rest = list(argv)
    while rest:
        token = rest.pop(0)
        option, equals, text = token.partition("=")
        if not option.startswith("--") or "." not in option:
            own.append(token)  # argparse would take a setting's value such as -1.5 for an option
            continue
        if not equals and rest and not rest[0].startswith("--"):
            text = rest.pop(0)
        if not text.strip():
            raise ConfigurationError(f"{option}: needs a value, as in {option} VALUE; write null for none")
        found.append((option[2:], read_value(option[2:], text)))
    args, unknown = parser.parse_known_args(own)
    if unknown:
        raise _unknown_argument_error(unknown[0].partition("=")[0], vars(args))
    found += [(name, value) for name, value in vars(args).items() if "." in name and value is not None]
    names = [name for name, _ in found]
    for name in names:
        if names.count(name) > 1:
            raise ConfigurationError(f"--{name}: is given twice, maybe once by its short name")
    overrides, retired = judged(dict(found))
    for name, reason in retired.ignored.items():
        say_once(f"--{name}: {reason}")
    return args, overrides


def check_no_settings(args: argparse.Namespace, overrides: Mapping[str, Any]) -> None:
    """Raise `ConfigurationError` where settings are given to a command that has no use for any."""
    if overrides:
        raise ConfigurationError(f"{args.command}: takes no settings, got --{', --'.join(overrides)}")


def _unknown_argument_error(option: str, args: Mapping[str, Any]) -> ConfigurationError:
    name = option.removeprefix("--")
    if name == option:
        return ConfigurationError(f"command line: must be --section.setting VALUE, got {option!r}")
    if name in settings():
        return ConfigurationError(f"{option}: must be one of its settings, as {option}.NAME VALUE")
    hint = nearest(name)
    if not hint.startswith(" Did"):
        hint = did_you_mean(option, [f"--{own}" for own in args if "." not in own])
    return ConfigurationError(f"{option}: is not a setting.{hint}")
