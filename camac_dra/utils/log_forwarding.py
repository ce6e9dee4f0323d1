"""Log records that one process collects, and sends with its results for another process to emit."""

import logging
import queue
from collections.abc import Iterable
from logging.handlers import QueueHandler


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
