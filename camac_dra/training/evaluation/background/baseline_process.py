"""A child process that computes baselines while its parent trains.

The child only works ahead. The parent computes each result that the child does not deliver, so an error in a
baseline is raised in the parent, with its traceback. The child loads torch only if a baseline needs it.
"""

import logging
import threading
import warnings
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, suppress
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any

from camac_dra.config.schema import Config, ModelConfig
from camac_dra.training.evaluation.background.baseline_cache import Result, problem_digest
from camac_dra.training.evaluation.background.baseline_jobs import (
    OPTIMUM,
    BaselineJob,
    is_complete,
    is_wanted,
    run_job,
)
from camac_dra.training.evaluation.background.spare_process import start_child
from camac_dra.training.evaluation.episodes import EvaluationResult, Reference, best_simple_rule, summarise
from camac_dra.training.evaluation.ledger import strongest
from camac_dra.utils.child_process import EXIT_SECONDS, ChildProcess
from camac_dra.utils.errors import CamacError
from camac_dra.utils.logger import LogCollector, emit_records
from camac_dra.utils.machine import keep_freed_memory
from camac_dra.utils.time_limit import check_time_left, time_limit

_log = logging.getLogger(__name__)
_POLL_SECONDS = 0.1  # on Windows, Ctrl-C does not interrupt a wait


@dataclass(frozen=True)
class _Delivery:
    """A job's result, with the log records and warnings that its computation produced."""

    result: Result
    records: list[logging.LogRecord]
    warnings: list[tuple[str, type[Warning], str, int]]  # message, category, file and line


class BaselineProcess:
    """The parent's handle on the child process. Create it with `start`, and call `close` when done.

    Attributes:
        pid: the child's process id.
        current_job: the job that the child is working on, if any.
    """

    def __init__(self, child: ChildProcess, config: Config, jobs: Sequence[BaselineJob]) -> None:
        self.pid = child.process.pid
        self.current_job: BaselineJob | None = None
        self._child = child
        self._problem = problem_digest(config)
        self._deliveries: dict[BaselineJob, _Delivery] = {}
        self._warned: dict[Any, Any] = {}
        self._changed = threading.Condition()
        request = config, list(jobs), logging.getLogger("camac_dra").getEffectiveLevel()
        self._reader = threading.Thread(target=self._exchange, args=(request,), name="baselines", daemon=True)
        self._reader.start()

    @classmethod
    def start(cls, config: Config, jobs: Sequence[BaselineJob]) -> BaselineProcess | None:
        """Start a child that works on ``jobs``, or return None if the system cannot start a process."""
        config = config.model_copy(update={"model": ModelConfig()})  # a custom model may not be importable
        try:
            child = start_child(serve)
        except OSError as error:
            _log.warning(
                "The baselines will be computed after training, as no process could start: %s", error
            )
            return None
        return cls(child, config, jobs)

    def has_begun(self, job: BaselineJob) -> bool:
        """Return whether the child is working on a job, or has delivered it."""
        with self._changed:
            return job == self.current_job or job in self._deliveries

    def result(self, job: BaselineJob, config: Config) -> Result | None:
        """Return a job's result, after waiting for it if the child is working on that job.

        The job's warnings and log records are emitted in this process. Returns None if the child has not
        begun the job, could not finish it, or was started with other settings or data than ``config`` has.

        Raises:
            OutOfTimeError: the active time limit expired during the wait.
        """
        if self._problem is None or problem_digest(config) != self._problem:
            return None
        with self._changed:
            while self.current_job == job:
                check_time_left()
                self._changed.wait(_POLL_SECONDS)
            delivery = self._deliveries.get(job)
        if delivery is None:
            return None
        emit_records(delivery.records)
        for warning in delivery.warnings:
            warnings.warn_explicit(*warning, registry=self._warned)
        return delivery.result

    def close(self) -> None:
        """End the child at once. The results that it has finished stay in the cache."""
        self._child.close()
        self._reader.join(EXIT_SECONDS)

    def _exchange(self, request: object) -> None:
        """Send the request, and record the child's progress until it exits."""
        with closing(self._child), suppress(OSError):
            self._child.send(request)
            while True:
                self.current_job = job = self._child.receive()
                try:
                    if (delivery := self._child.receive()) is not None:
                        self._deliveries[job] = delivery
                finally:
                    with self._changed:
                        self.current_job = None
                        self._changed.notify_all()


BACKGROUND: ContextVar[BaselineProcess | None] = ContextVar("baselines", default=None)
"""The process of the enclosing `baselines_in_background` block, if it has one."""


# The child


def serve(receive: Callable[[], Any], send: Callable[[object], None]) -> None:
    """Receive the work to do, and send each job as it begins, and then its `_Delivery` or None."""
    config, jobs, log_level = receive()
    logging.getLogger("camac_dra").setLevel(log_level)
    log = LogCollector("")
    keep_freed_memory()
    results: dict[BaselineJob, Result] = {}
    with time_limit(config.training.evaluation_time_limit):
        for job in _work_order(jobs, results):
            if not is_wanted(job, config):
                continue
            send(job)
            if (delivery := _attempt(job, config, log)) is not None:
                results[job] = delivery.result
            send(delivery)


def _work_order(jobs: Sequence[BaselineJob], results: dict[BaselineJob, Result]) -> Iterator[BaselineJob]:
    """Yield the optimum, the heuristics from last to first, and the validation of the likely rivals.

    The parent works from first to last, so the two meet. The slowest heuristics tend to come last.
    ``results`` must be filled during the iteration.
    """
    yield from (job for job in jobs if job == OPTIMUM)
    yield from (job for job in reversed(jobs) if job != OPTIMUM)
    finished = [result for result in map(results.get, jobs) if isinstance(result, EvaluationResult)]
    if ledgers := {result.name: result.ledger for result in finished if result.ledger is not None}:
        yield BaselineJob(strongest(ledgers), validation=True)
    elif rows := [summarise([result], Reference(None)) for result in finished]:
        yield BaselineJob(best_simple_rule(rows).name, validation=True)
    planners = (result for result in finished if result.schedules and result.decides == "centrally")
    yield from (BaselineJob(planner.name, validation=True) for planner in planners)


def _attempt(job: BaselineJob, config: Config, log: LogCollector) -> _Delivery | None:
    """Run a job, and return None if it fails or runs out of time."""
    log.take()  # drops the records of a failed job
    try:
        with warnings.catch_warnings(record=True, action="default") as caught:
            result = run_job(job, config)
    except CamacError:
        return None
    if not is_complete(result):
        return None
    return _Delivery(
        result,
        log.take(),
        [(str(each.message), each.category, each.filename, each.lineno) for each in caught],
    )
