"""The printed text and log messages of a user's agents, on their way to the main process."""

import io
import logging
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from dataclasses import dataclass, field
from typing import Any

from camac_dra.utils.logger import LogCollector, warn_once


@dataclass(frozen=True)
class Output:
    """The output of one process's agents in one decision."""

    stdout: str = ""
    stderr: str = ""
    logs: list[dict[str, Any]] = field(default_factory=list)  # the plain attributes of each record


class _Stream(io.StringIO):
    def fileno(self) -> int:
        return 2  # a subprocess that is given this stream writes to Ray's log


class OutputRecorder:
    """Records the output of the agents in one process."""

    def __init__(self, levels: Mapping[str, int]) -> None:
        """Collect the log records that pass the main process's `log_levels`; its handlers then get them."""
        for name, level in levels.items():
            logging.getLogger(name).setLevel(level)
            logging.getLogger(name).propagate = True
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
        logs = [
            {key: value for key, value in vars(record).items() if isinstance(value, str | int | float)}
            for record in self._logs.take()
        ]
        return Output(_drain(self._stdout), _drain(self._stderr), logs)


def log_levels() -> dict[str, int]:
    """Return the level of each logger that this process has configured, but not Ray's or torch's."""
    loggers = {"": logging.root, **logging.root.manager.loggerDict}
    return {
        name: logger.level
        for name, logger in loggers.items()
        if isinstance(logger, logging.Logger)
        and (logger.level or not logger.propagate or not name)
        and name.partition(".")[0] not in ("ray", "torch")
    }


def _drain(stream: io.StringIO) -> str:
    text = stream.getvalue()
    stream.seek(0)  # the same object stays in use, as a logging handler may hold it
    stream.truncate()
    return text


def write_output(output: Output) -> None:
    """Print and log one process's output in the main process."""
    sys.stdout.write(output.stdout)
    sys.stderr.write(output.stderr)
    for record in map(logging.makeLogRecord, output.logs):
        if record.name.startswith("camac_dra.") and record.levelno >= logging.WARNING:
            warn_once(record.getMessage())  # all processes log the same warning
        else:
            logging.getLogger(record.name).handle(record)
