"""Spreads the jobs of evaluations over Ray actors, with the results of one process.

An evaluation first plans all its rows, which queues their expensive jobs, and then asks for the results. The
main process runs each job that fails in a worker, so errors are those of one process too. A simulator that
only the main process can build ends the evaluation. Outside a `spreading` block, every job runs in the main
process, and Ray is not imported. `evaluation_workers` starts actors for a command that has no others.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from contextvars import ContextVar
from functools import cache
from importlib import import_module
from typing import TYPE_CHECKING, Any

import cloudpickle

from camac_dra.cluster.ray_session import ray_session
from camac_dra.config.schema import Config
from camac_dra.utils.errors import OutOfTimeError
from camac_dra.utils.logger import warn_once
from camac_dra.utils.time_limit import seconds_left, time_limit

if TYPE_CHECKING:
    from camac_dra.reporting.progress import Display  # loads torch
    from camac_dra.training.evaluation.workers.job_queue import JobQueue

type Planned[T] = Callable[[], T]
"""Returns a result, after computing it or waiting for it. Call it once."""

CHEAP_SECONDS = 2.0  # a row that takes less stays in the main process
MIN_ROW_SECONDS = 5.0  # shorter rows do not repay the start of Ray and the workers

_queue: ContextVar[JobQueue | None] = ContextVar("evaluation_jobs", default=None)
START_SECONDS = 120.0  # for the first worker


def is_spread(num_workers: int) -> bool:
    """Return whether evaluation uses that many workers. One alone would be no faster."""
    return num_workers > 1


@contextmanager
def spreading(
    num_workers: int, actors: Callable[[], Sequence[Any]], min_seconds: float = 0.0
) -> Iterator[None]:
    """Let the evaluations in this block use workers. Unfinished jobs are cancelled at its end.

    Args:
        num_workers: their intended number.
        actors: returns the handles of those that are up now, which may be of any class.
        min_seconds: rows that take less do not repay the first call of ``actors``.
    """
    if not is_spread(num_workers):
        yield
        return
    from camac_dra.training.evaluation.workers.job_queue import JobQueue  # loads Ray

    with closing(JobQueue(num_workers, actors, min_seconds)) as queue, _queue.set(queue):
        yield


def current_queue() -> JobQueue | None:
    """Return the queue of the enclosing `spreading` block, if it has workers."""
    return _queue.get()


def dispatch() -> None:
    """Give the free workers their next jobs. The main process calls this during work of its own."""
    if (queue := current_queue()) is not None:
        queue.dispatch()


def leaves_workers_idle() -> bool:
    """Return whether jobs are planned, but fewer than there are workers."""
    return (queue := current_queue()) is not None and 0 < len(queue.waiting) < queue.num_workers


def can_send(value: object) -> bool:
    """Return whether ``value`` can be pickled for a worker."""
    try:
        cloudpickle.dumps(value)
    except Exception:  # noqa: BLE001 (pickling can raise anything)
        return False
    return True


def offload[T](job: Callable[[], T], is_complete: Callable[[T], bool] = lambda result: True) -> Planned[T]:
    """Plan a job that cannot be split. It must heed time limits, and may be cut short and run again.

    With workers, the job begins at once, and is queued if its pace shows that it is not cheap. A job that
    returns at a time limit, instead of raising, needs ``is_complete``.
    """
    queue = current_queue()
    if queue is None or seconds_left() <= 0.0:
        return job
    from camac_dra.training.global_generators import preserved_global_generators  # loads torch

    seconds = max(CHEAP_SECONDS, queue.min_seconds)
    with suppress(OutOfTimeError), time_limit(seconds), preserved_global_generators():
        if is_complete(result := job()):
            return lambda: result
    if not can_send(job):
        return job
    results = queue.submit(job, [()])
    return lambda: results()[0]


class EvaluationWorker:
    """An actor that is ready once it has loaded the evaluation's code."""

    def __init__(self) -> None:
        import_module("camac_dra.training.evaluation.comparison")


@contextmanager
def evaluation_workers(count: int, config: Config, address: str | None, display: Display) -> Iterator[None]:
    """Spread the evaluations in this block over ``count`` workers, which start with the first expensive job.

    Raises:
        ConfigurationError: no Ray cluster responds at ``address``, or the workers need too much memory.
        WorkerStartError: a worker cannot load the code, or build the simulator.
    """
    with ExitStack() as stack:
        if address is not None:  # at once, since it may be wrong
            stack.enter_context(ray_session(count, address, configs=[config], say=display.say))

        @cache
        def start() -> dict[Any, Any]:
            display.say(f"Starting {count} workers on Ray")
            stack.enter_context(ray_session(count, check_memory=config.training.check_memory))
            import ray

            actor_class: Any = ray.remote(num_cpus=1, scheduling_strategy="SPREAD")(EvaluationWorker)
            actors = [actor_class.remote() for _ in range(count)]
            for actor in actors:
                stack.callback(ray.kill, actor)
            pings = {actor.__ray_ready__.remote(): actor for actor in actors}
            if not ray.wait(list(pings), timeout=START_SECONDS)[0]:
                warn_once(f"No worker has started within {START_SECONDS:g} s, so the main process evaluates")
            return pings

        def started_actors() -> list[Any]:
            pings = start()
            ready, _ = import_module("ray").wait(list(pings), num_returns=count, timeout=0)
            for ping in ready:
                _check_constructor(ping)
            return [pings[ping] for ping in ready]

        with spreading(count, started_actors, MIN_ROW_SECONDS):
            yield
        if is_spread(count) and not start.cache_info().currsize:
            display.say(
                f"No workers were started: no row for them was expected to take {MIN_ROW_SECONDS:g} s"
            )


def _check_constructor(ping: Any) -> None:
    """Raise `WorkerStartError` if an answered ``ping`` shows that the worker's constructor has raised."""
    import ray

    from camac_dra.training.evaluation.workers.job_runner import ROLE
    from camac_dra.training.worker_start import constructor_failure

    try:
        ray.get(ping)
    except ray.exceptions.RayError as error:  # the queue deals with lost workers
        if failure := constructor_failure(ROLE, error):
            raise failure from None
