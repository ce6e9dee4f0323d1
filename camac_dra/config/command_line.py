"""Argument parsing and error handling for command-line programs.

Provides subcommands, setting overrides by dotted name (``--environment.num_agents 20``), and error reporting
as one message and an exit code instead of a traceback.
"""

import argparse
import codecs
import errno
import io
import os
import sys
import unicodedata
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from camac_dra.config.schema.catalog import nearest, settings
from camac_dra.config.schema.reading import read_value
from camac_dra.utils import shell
from camac_dra.utils.advice import CALLER
from camac_dra.utils.errors import CamacError, ConfigurationError, OutputError, did_you_mean
from camac_dra.utils.exits import reporting_exits
from camac_dra.utils.job_paths import persistent_output_path, submitted_script
from camac_dra.utils.process_state import preserved_process
from camac_dra.utils.signals import HANGUP, as_ctrl_c
from camac_dra.utils.streams import TolerantStream, tolerant_output
from camac_dra.utils.urls import redact

ASCII_FALLBACK = "camac_dra.plainer"  # error handler for characters that the terminal's encoding lacks
_ASCII_EQUIVALENTS = dict(zip("–—−─━╴╶╸╺│┃‘’“”", "---------||''\"\"", strict=True))
EXIT_FAILURE = 1
EXIT_SIGNAL_BASE = 128  # plus the signal's number, as shells report it
EXIT_INTERRUPTED = 130  # what shells report for a program ended by Ctrl-C
SETTINGS_HELP = (
    "You can override a setting of the configuration with --SECTION.SETTING VALUE, as in "
    "--environment.num_agents 20. To list all settings, run: python -m camac_dra.utils settings"
)
_HELP: dict[str, Any] = {"action": "help", "help": "Show this help message and exit."}


@dataclass(frozen=True)
class Command:
    """A subcommand of a program.

    Attributes:
        run: the handler. It takes the parsed arguments and the setting overrides, keyed by dotted path, and
            returns the exit code.
        summary: one sentence for ``--help``.
        arguments: the subcommand's command-line arguments. Each name maps to the keywords to pass to
            argparse's ``add_argument``. If ``dest`` is the dotted path of a setting, such as
            ``training.seed``, the command-line argument is a shorthand for overriding that setting.
        epilog: text that follows the options in ``--help``.
    """

    run: Callable[[argparse.Namespace, dict[str, Any]], int]
    summary: str
    arguments: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    epilog: str | None = None


def option(metavar: str, summary: str, **more: Any) -> dict[str, Any]:
    """Return the ``add_argument`` keywords for a command-line option that takes a value."""
    return {"metavar": metavar, "help": summary, **more}


def path_option(metavar: str, summary: str, **more: Any) -> dict[str, Any]:
    """Declare an argument that takes a file or folder path; ``~`` expands to the home folder."""
    return option(metavar, summary, type=os.path.expanduser, **more)


def output_option(metavar: str, summary: str, **more: Any) -> dict[str, Any]:
    """Declare a `path_option` that is written to. The path, or its default, outlives a Ray job."""
    return path_option(metavar, summary, action=_OutputPath, **more)


class _OutputPath(argparse.Action):
    """Stores the `persistent_output_path` of an option's value or default."""

    def __init__(self, default: str | None = None, **keywords: Any) -> None:
        super().__init__(default=default and persistent_output_path(default), **keywords)

    def __call__(
        self, parser: argparse.ArgumentParser, args: argparse.Namespace, path: Any, name: str | None = None
    ) -> None:
        setattr(args, self.dest, path and persistent_output_path(path))


def flag(summary: str) -> dict[str, Any]:
    """Declare a boolean flag."""
    return {"action": "store_true", "help": summary}


SIZE = option("NAME", "Use one of the variants listed under 'sizes' in the configuration, such as 'full'.")


def module_command(module: str, *arguments: object) -> str:
    """Return a shell command that runs a module with the current Python interpreter."""
    python = Path(sys.executable)
    if (script := submitted_script()) is not None:  # the user's shell is in the home folder
        program = [script] if module == "camac_dra.run" else ["-m", module]
        return shell.join([str(python), *program, *map(str, arguments)])
    if python.is_relative_to(Path.cwd()):
        python = python.relative_to(Path.cwd())
    return shell.join([str(python), "-m", module, *map(str, arguments)])


def make_parser(program: str, description: str, **options: Any) -> argparse.ArgumentParser:
    """Return the top-level parser of a program; ``options`` are passed to argparse."""
    parser = argparse.ArgumentParser(program, description=description, add_help=False, **options)
    parser.add_argument("-h", "--help", **_HELP)
    return parser


def run_subcommand(
    commands: Mapping[str, Command], parser: argparse.ArgumentParser, argv: Sequence[str]
) -> int:
    """Run the subcommand named in ``argv`` under `run_command`, and return its exit code."""
    subparsers = parser.add_subparsers(dest="command", required=True, metavar="COMMAND")
    for name, command in commands.items():
        subparser = subparsers.add_parser(
            name,
            help=command.summary,
            description=command.summary,
            epilog=command.epilog,
            add_help=False,
            allow_abbrev=False,
        )
        subparser.add_argument("-h", "--help", **_HELP)
        for argument, options in command.arguments.items():
            subparser.add_argument(argument, **options)
    if argv and argv[0].startswith("validate"):  # these also accept their file as the value of an option
        for name in ("--config", "--scenario"):
            argv = [word.removeprefix(f"{name}=") for word in argv if word != name]

    def run() -> int:
        args, overrides = parse_arguments(parser, argv)
        return commands[args.command].run(args, overrides)

    return run_command(run)


def run_command(command: Callable[[], int]) -> int:
    """Run a command and return its exit code.

    The exit code is 0 only if the command finished and its results were written. A `CamacError` is printed to
    standard error as one message, and its ``exit_code`` is returned. If a signal stops the command, the exit
    code is 128 plus the signal number. Any other exception is a bug and propagates with its traceback.
    An exit in the user's code is an `ExitError`, and the process is restored as by `preserved_process`.

    If a write to standard output or standard error fails, the command keeps running. A failed write to
    standard output does make the exit code non-zero, unless the cause is a closed pipe (``| head``, ``>&-``).
    Characters that the terminal cannot encode are replaced by similar characters.
    """
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper) and not stream.closed:
            stream.reconfigure(errors=ASCII_FALLBACK)
    with tolerant_output() as stdout, as_ctrl_c(HANGUP) as signals:
        try:
            with CALLER.set("command"), preserved_process(), reporting_exits():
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
            _print_error("error: a file cannot be written because the disk is full")
            return OutputError.exit_code
        except SystemExit as error:  # as after --help
            if not error.code and (code := _stdout_exit_code(stdout)):
                return code
            raise
        output_code = _stdout_exit_code(stdout)
        return code or output_code


def _stdout_exit_code(stdout: TolerantStream) -> int:
    """Return 0 if all writes to standard output succeeded; else print an error and return its code."""
    stdout.flush()
    error = stdout.loss()
    if error is None:
        return 0
    reason = "the disk is full" if getattr(error, "errno", None) == errno.ENOSPC else error
    _print_error(f"error: standard output cannot be written: {reason}")
    return OutputError.exit_code


def _print_error(message: str) -> None:
    """Write to standard error after flushing standard output, so that a shared log stays in order."""
    sys.stdout.flush()
    sys.stderr.write(f"{message}\n")


def _replace_unencodable(error: UnicodeError) -> tuple[str | bytes, int]:
    """Return a replacement for an unencodable character, and the position at which encoding resumes.

    Letters without an ASCII form become backslash escapes, so that distinct names stay distinct. Undecodable
    bytes in file names are written unchanged.
    """
    assert isinstance(error, UnicodeEncodeError)
    character = error.object[error.start]
    after = error.start + 1
    if "\udc80" <= character <= "\udcff":
        return character.encode("utf-8", "surrogateescape"), after
    plain = (
        _ASCII_EQUIVALENTS.get(character)
        or unicodedata.normalize("NFKD", character).encode("ascii", "ignore").decode()
    )
    return plain or character.encode("ascii", "backslashreplace").decode(), after


codecs.register_error(ASCII_FALLBACK, _replace_unencodable)


def parse_arguments(
    parser: argparse.ArgumentParser, argv: Sequence[str]
) -> tuple[argparse.Namespace, dict[str, Any]]:
    """Return the parsed arguments, and the setting overrides keyed by dotted path.

    Each value is parsed according to its setting's type; see `read_value`. Unknown dotted names are reported
    later, when the configuration is validated. Obsolete settings that no longer have any effect are dropped
    with a warning.

    Raises:
        ConfigurationError: a setting is repeated or has a missing or invalid value, or an argument is
            neither a setting nor known to ``parser``.
    """
    parser_tokens: list[str] = []
    pairs: list[tuple[str, Any]] = []
    rest = list(argv)
    while rest:
        token = rest.pop(0)
        option, equals, text = token.partition("=")
        if not option.startswith("--") or "." not in option:
            parser_tokens.append(token)  # argparse would take a setting's value such as -1.5 for an option
            continue
        if not equals and rest and not rest[0].startswith("--"):
            text = rest.pop(0)
        if not text.strip():
            raise ConfigurationError(f"{option}: needs a value, as in {option} VALUE. To unset it, pass null")
        pairs.append((option[2:], read_value(option[2:], text)))
    args, unknown = parser.parse_known_args(parser_tokens)
    if unknown:
        raise _unknown_argument_error(unknown[0].partition("=")[0], vars(args))
    pairs += [(name, value) for name, value in vars(args).items() if "." in name and value is not None]
    names = [name for name, _ in pairs]
    for name in names:
        if names.count(name) > 1:
            raise ConfigurationError(
                f"--{name}: is given twice, either directly or through a shorthand for the same setting. "
                "Give it only once"
            )
    return args, dict(pairs)


def check_no_settings(args: argparse.Namespace, overrides: Mapping[str, Any]) -> None:
    """Raise `ConfigurationError` if setting overrides were passed to a command that accepts none."""
    if overrides:
        raise ConfigurationError(f"{args.command}: does not accept settings, got --{', --'.join(overrides)}")


def _unknown_argument_error(option: str, args: Mapping[str, Any]) -> ConfigurationError:
    """Return the error for an unrecognized argument, with a suggestion if a similar name exists."""
    name = option.removeprefix("--")
    if name == option:
        return ConfigurationError(
            f"command line: unexpected argument {redact(option)!r}. "
            "Settings are passed as --section.setting VALUE"
        )
    if name in settings():
        return ConfigurationError(f"{option}: is a section, not a setting. Use {option}.NAME VALUE")
    hint = nearest(name)
    if not hint.startswith(" Did"):
        hint = did_you_mean(option, [f"--{dest}" for dest in args if "." not in dest])
    return ConfigurationError(f"{option}: is not a setting.{hint}")
