"""The printed text and log messages of a user's agents, on their way to the main process."""

import io
import logging
import sys
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from dataclasses import dataclass, field

from camac_dra.utils.config.validation import warn_once
from camac_dra.utils.log_forwarding import LogCollector


@dataclass(frozen=True)
class Output:
    """The output of one process's agents in one decision."""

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
        self._stdout = _Stream()
        self._stderr = _Stream()

    @contextmanager
    def capturing(self) -> Iterator[None]:
        """Capture stdout and stderr within the block."""
        with redirect_stdout(self._stdout), redirect_stderr(self._stderr):
            yield

    def take(self) -> Output:
        """Return the output since the last call."""
        logs = [(record.name, record.levelno, record.getMessage()) for record in self._logs.take()]
        return Output(_drain(self._stdout), _drain(self._stderr), logs)


def _drain(stream: io.StringIO) -> str:
    text = stream.getvalue()
    stream.seek(0)  # the same object stays in use, as a logging handler may hold it
    stream.truncate()
    return text


def write_output(output: Output) -> None:
    """Print and log one process's output in the main process."""
    sys.stdout.write(output.stdout)
    sys.stderr.write(output.stderr)
    for name, level, text in output.logs:
        if name.startswith("camac_dra.") and level >= logging.WARNING:
            warn_once(text)  # all processes log the same warning
        else:
            logging.getLogger(name).log(level, "%s", text)
