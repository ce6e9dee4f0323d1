"""Warnings that appear once, a logger for standard error and files, and log records of other processes."""

import logging
import queue
from collections.abc import Iterable
from logging.handlers import QueueHandler
from pathlib import Path

from camac_dra.utils.errors import ConfigurationError, OutputError
from camac_dra.utils.run_scope import cached_for_run

FORMAT = "%(asctime)s %(levelname)-7s %(name)s: %(message)s"


@cached_for_run(lambda message: message)
def warn_once(message: str) -> None:
    """Log a warning once per `run_scope`."""
    logging.getLogger(__name__).warning(message)


class Logger:
    """A named logger. Loggers with the same name share handlers, so no message is written twice."""

    def __init__(self, name: str, level: str = "INFO") -> None:
        self._logger = logging.getLogger(name)
        try:
            self._logger.setLevel(level.upper() if isinstance(level, str) else level)
        except TypeError, ValueError:
            raise ConfigurationError(f"level: must be DEBUG, INFO, WARNING or ERROR, got {level!r}") from None
        if not any(type(handler) is logging.StreamHandler for handler in self._logger.handlers):
            self._add_handler(logging.StreamHandler())

    def debug(self, message: str) -> None:
        """Log a message at DEBUG level."""
        self._logger.debug(message)

    def info(self, message: str) -> None:
        """Log a message at INFO level."""
        self._logger.info(message)

    def warning(self, message: str) -> None:
        """Log a message at WARNING level."""
        self._logger.warning(message)

    def error(self, message: str) -> None:
        """Log a message at ERROR level."""
        self._logger.error(message)

    def configure_file_handler(self, log_file: str | Path) -> None:
        """Also append all messages to a file. Adding the same file again has no effect.

        Raises:
            OutputError: the file cannot be written.
        """
        path = Path(log_file).resolve()
        handlers = self._logger.handlers
        if any(isinstance(h, logging.FileHandler) and Path(h.baseFilename) == path for h in handlers):
            return
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            handler = logging.FileHandler(path, encoding="utf-8")
        except OSError as error:
            raise OutputError(f"{log_file}: cannot write the log file: {error.strerror}") from error
        self._add_handler(handler)

    def _add_handler(self, handler: logging.Handler) -> None:
        handler.setFormatter(logging.Formatter(FORMAT))
        self._logger.addHandler(handler)
        self._logger.propagate = False  # otherwise the root logger would repeat each message


class LogCollector:
    """Collects the records of a logger and its descendants until the process ends. "" is the root logger."""

    def __init__(self, logger_name: str = "camac_dra") -> None:
        self._records: queue.SimpleQueue[logging.LogRecord] = queue.SimpleQueue()
        logging.getLogger(logger_name).addHandler(QueueHandler(self._records))

    def take(self) -> list[logging.LogRecord]:
        """Return the records since the last call, with their arguments formatted, so that they pickle."""
        return [self._records.get() for _ in range(self._records.qsize())]


def emit_records(records: Iterable[logging.LogRecord]) -> None:
    """Pass another process's records to the handlers of this process."""
    for record in records:
        logging.getLogger(record.name).handle(record)
