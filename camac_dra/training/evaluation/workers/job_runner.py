"""Runs an evaluation job inside any Ray actor, without disturbing the actor's own training."""

import logging
import math
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from logging.handlers import BufferingHandler
from typing import Any

import cloudpickle
import ray

from camac_dra.cluster.work_time import WORK_CLOCK
from camac_dra.environment.third_party.instance import preserved_shared_generators
from camac_dra.environment.third_party.processes import spare_processes
from camac_dra.training.global_generators import preserved_global_generators
from camac_dra.training.worker_start import local_failure
from camac_dra.utils.errors import FactoryError, OutOfTimeError, WorkerStartError
from camac_dra.utils.time_limit import TimeLimit, time_limit

MAX_WARNINGS = 1000  # per job
ROLE = "an evaluation worker"

_between_jobs = ExitStack()


@dataclass(frozen=True)
class Outcome:
    """A job's result, which may be an `OutOfTimeError`, or the description of its failure."""

    result: Any = None
    failure: str | None = None
    warnings: list[str] = field(default_factory=list)
    start_failure: WorkerStartError | None = None  # set if the failure was to build the simulator


class _UntilCancelled(TimeLimit):
    """A limit that expires when `ray.cancel` is called for the running task."""

    def left(self) -> float:
        return -1.0 if ray.get_runtime_context().is_canceled() else math.inf


def run_in_worker(actor: object, function: bytes, arguments: tuple[Any, ...], seconds: float) -> Outcome:
    """Call the pickled ``function`` under a time limit of ``seconds``."""
    started = time.monotonic()
    _between_jobs.enter_context(spare_processes())
    try:
        with (
            time_limit(seconds) as limit,
            preserved_global_generators(),
            preserved_shared_generators(),
            _withheld_warnings() as records,
        ):
            limit.outer = _UntilCancelled(math.inf, None)
            result = cloudpickle.loads(function)(*arguments)
    except OutOfTimeError as error:
        return Outcome(error)
    except FactoryError as error:
        return Outcome(failure=str(error), start_failure=local_failure(ROLE, error))
    except (Exception, SystemExit) as error:  # noqa: BLE001 (the main process runs the job again, and raises)
        return Outcome(failure=f"{type(error).__name__}: {error}")
    finally:
        WORK_CLOCK.add(time.monotonic() - started)
    return Outcome(result, None, [record.getMessage() for record in records])


def end_spare_processes(actor: object) -> None:
    """End the processes that simulators with ``environment.own_process`` have left for later jobs."""
    _between_jobs.close()


@contextmanager
def _withheld_warnings() -> Iterator[list[logging.LogRecord]]:
    """Collect the package's warnings instead of emitting them, so that all workers' appear once."""
    logger = logging.getLogger("camac_dra")
    handler = BufferingHandler(MAX_WARNINGS)
    handler.setLevel(logging.WARNING)
    before = logger.handlers, logger.propagate
    logger.handlers, logger.propagate = [handler], False
    try:
        yield handler.buffer
    finally:
        logger.handlers, logger.propagate = before
