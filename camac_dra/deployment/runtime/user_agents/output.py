"""The errors, printed text and log messages of a user's agents, on their way to the main process."""

from __future__ import annotations

import io
import logging
import sys
import traceback
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from dataclasses import dataclass, field

from camac_dra.utils.config.validation import warn_once
from camac_dra.utils.log_forwarding import LogCollector
from camac_dra.utils.upload.user_code import OWN_PACKAGE, error_location

_MAX_SUMMARY_LENGTH = 300
_log = logging.getLogger(__name__)


@dataclass
class Failure:
    """The first error of one type from one line, and how many there were in a decision."""

    summary: str  # one line
    traceback: str  # empty for an invalid action
    count: int = 0


@dataclass(frozen=True)
class Output:
    """The output of one process's agents in one decision."""

    failures: dict[str, Failure] = field(default_factory=dict)  # by the error's type and location
    stdout: str = ""
    stderr: str = ""
    logs: list[tuple[str, int, str]] = field(default_factory=list)  # logger, level and text


class _Stream(io.StringIO):
    def fileno(self) -> int:
        return 2  # a subprocess that is given this stream writes to Ray's log


class OutputRecorder:
    """Records the output of the agents in one process."""

    def __init__(self) -> None:
        self._logs = LogCollector("")
        self._failures: dict[str, Failure] = {}
        self._stdout = _Stream()
        self._stderr = _Stream()

    @contextmanager
    def capturing(self) -> Iterator[None]:
        """Capture stdout and stderr within the block."""
        with redirect_stdout(self._stdout), redirect_stderr(self._stderr):
            yield

    def add_error(self, agent_id: str, error: BaseException) -> None:
        """Count an error. Those of one type from one line are of one kind, whatever their text."""
        location = error_location(error)
        kind = f"{type(error).__name__}{location}"
        if kind not in self._failures:
            text = " ".join(f"{type(error).__name__}: {error}".split())[:_MAX_SUMMARY_LENGTH]
            trace = user_traceback(error) if location else ""
            self._failures[kind] = Failure(f"{text}{location}, first in {agent_id}", trace)
        self._failures[kind].count += 1

    def take(self) -> Output:
        """Return the output since the last call."""
        logs = [(record.name, record.levelno, record.getMessage()) for record in self._logs.take()]
        output = Output(self._failures, _drain(self._stdout), _drain(self._stderr), logs)
        self._failures = {}
        return output


def _drain(stream: io.StringIO) -> str:
    text = stream.getvalue()
    stream.seek(0)  # the same object stays in use, as a logging handler may hold it
    stream.truncate()
    return text


def user_traceback(error: BaseException) -> str:
    """Return an error's traceback, without the frames of this package that lead to the user's code."""
    frames = error.__traceback__
    while frames is not None and frames.tb_frame.f_code.co_filename.startswith(str(OWN_PACKAGE)):
        frames = frames.tb_next
    return "".join(traceback.format_exception(type(error), error, frames)).rstrip()


class OutputWriter:
    """Shows the agents' output in the main process, with one traceback for each kind of error."""

    def __init__(self, problems: Counter[str]) -> None:
        """Count the errors in ``problems``."""
        self._problems = problems
        self._summaries: dict[str, str] = {}  # of the first error of each kind

    def write(self, output: Output) -> None:
        """Print and log one process's output."""
        sys.stdout.write(output.stdout)
        sys.stderr.write(output.stderr)
        for name, level, text in output.logs:
            if name.startswith("camac_dra.") and level >= logging.WARNING:
                warn_once(text)  # all processes log the same warning
            else:
                logging.getLogger(name).log(level, "%s", text)
        for kind, failure in output.failures.items():
            if kind not in self._summaries:
                self._summaries[kind] = failure.summary
                _log.warning("An agent failed: %s", f"{failure.summary}\n{failure.traceback}".strip())
            self._problems[self._summaries[kind]] += failure.count
