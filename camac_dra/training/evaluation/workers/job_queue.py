"""Hands evaluation jobs to Ray actors as they become free, and runs again those that are lost."""

import logging
import time
from collections.abc import Callable, Hashable, Iterator, Sequence, Set
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any

import cloudpickle
import ray
from ray.exceptions import RayError

from camac_dra.cluster.actor_watch import silent_actors
from camac_dra.cluster.ray_session import in_short
from camac_dra.training.evaluation.progress import advance_stage, unreported
from camac_dra.training.evaluation.workers.job_runner import Outcome, end_spare_processes, run_in_worker
from camac_dra.training.global_generators import preserved_global_generators
from camac_dra.utils.errors import OutOfTimeError
from camac_dra.utils.logger import warn_once
from camac_dra.utils.time_limit import check_time_left, seconds_left, time_limit

POLL_SECONDS = 0.5
CHECK_SECONDS = 15.0  # between health checks of the actors that owe a result
TRANSFER_SECONDS = 30.0  # for a result that is ready
CLOSE_SECONDS = 2.0


logger = logging.getLogger(__name__)


@dataclass(eq=False)
class _Job:
    function: bytes  # pickled
    arguments: tuple[Any, ...]
    deadline: float  # of the time limit under which it was planned, on the `time.monotonic` clock
    claims: Set[Hashable]  # jobs that share a claim never run at the same time
    outcome: Outcome | None = None


@dataclass
class _Call:
    job: _Job
    actor: Any
    is_abandoned: bool = False  # given to another actor, or cancelled


class JobQueue:
    """Jobs for the actors that ``actors()`` returns, one at a time each; see `spreading`.

    Attributes:
        waiting: the jobs that no actor works on, in order.
    """

    def __init__(self, num_workers: int, actors: Callable[[], Sequence[Any]], min_seconds: float) -> None:
        self.num_workers = num_workers
        self.min_seconds = min_seconds
        self.waiting: list[_Job] = []
        self._actors = actors
        self._calls: dict[ray.ObjectRef, _Call] = {}
        self._used: set[Any] = set()  # actors that have had a job
        self._lost: set[Any] = set()  # actors whose call has failed in the current evaluation
        self._checked = time.monotonic()
        self._has_reported = False
        self._held: list[Set[Hashable]] = []  # the claims of the main process

    def submit[T](
        self,
        function: Callable[..., T],
        arguments: Sequence[tuple[Any, ...]],
        claims: Sequence[Set[Hashable]] = (),
    ) -> Callable[[], list[T]]:
        """Queue a call for each tuple of ``arguments``, under the active time limit.

        Returns a function that waits for their results, while it keeps the actors busy with later jobs.
        Calls whose entries of ``claims`` overlap run one after another.
        """
        if not self.waiting and all(call.is_abandoned for call in self._calls.values()):
            self._lost.clear()  # RLlib restarts an actor under the same handle
        pickled = cloudpickle.dumps(function)
        deadline = time.monotonic() + seconds_left()
        pairs = zip(arguments, claims or [frozenset()] * len(arguments), strict=True)
        jobs = [_Job(pickled, each, deadline, claimed) for each, claimed in pairs]
        self.waiting += jobs
        return partial(self._results, function, jobs)

    def dispatch(self) -> None:
        """Give each free actor the next job whose claims are free."""
        if not self.waiting:
            return
        self._collect(0.0)
        unavailable = self._lost | {call.actor for call in self._calls.values()}
        for actor in self._actors():
            if actor not in unavailable and (job := self._next_job()) is not None:
                self.waiting.remove(job)
                seconds = job.deadline - time.monotonic()
                ref = actor.__ray_call__.remote(run_in_worker, job.function, job.arguments, seconds)
                self._calls[ref] = _Call(job, actor)
                self._used.add(actor)
        self.min_seconds = 0.0

    @contextmanager
    def holding(self, claims: Set[Hashable]) -> Iterator[None]:
        """Wait until no actor works on a job with one of the ``claims``, and start none within the block."""
        self._held.append(claims)
        try:
            while not claims.isdisjoint(self._claims_of_actors()):
                check_time_left()
                self._collect(POLL_SECONDS)
            yield
        finally:
            self._held.pop()

    def _claims_of_actors(self) -> set[Hashable]:
        return {claim for call in self._calls.values() if not call.is_abandoned for claim in call.job.claims}

    def _next_job(self) -> _Job | None:
        taken = self._claims_of_actors().union(*self._held)
        return next((job for job in self.waiting if taken.isdisjoint(job.claims)), None)

    def close(self) -> None:
        """Cancel the unfinished jobs, and end the simulators' processes that the actors have kept."""
        self._cancel([call.job for call in self._calls.values()])
        if ended := [actor.__ray_call__.remote(end_spare_processes) for actor in self._used - self._lost]:
            ray.wait(ended, num_returns=len(ended), timeout=CLOSE_SECONDS)

    def _results[T](self, function: Callable[..., T], jobs: list[_Job]) -> list[T]:
        results: dict[_Job, T] = {}
        try:
            while True:
                self._collect(0.0)
                if not (pending := [job for job in jobs if job not in results]):
                    return [results[job] for job in jobs]
                advance_stage(len(results) / len(jobs))
                if self._calls or self.waiting != pending[:1]:  # a job on its own gains nothing elsewhere
                    self.dispatch()
                is_served = any(not call.is_abandoned for call in self._calls.values())
                job = next((job for job in pending if job.outcome), None if is_served else pending[0])
                if job is None:
                    check_time_left()
                    self._collect(POLL_SECONDS)
                else:
                    self._cancel([job])
                    has_result = job.outcome is not None and job.outcome.failure is None
                    with self.holding(frozenset() if has_result else job.claims):
                        results[job] = _result_of(job, function)
                    self._report_failure(job)
        finally:
            self._cancel(jobs)

    def _collect(self, seconds: float) -> None:
        """Wait up to ``seconds`` for an answer, and queue the jobs of lost and silent actors again."""
        if not self._calls:
            return
        ray.wait(list(self._calls), timeout=seconds)
        ready, _ = ray.wait(list(self._calls), num_returns=len(self._calls), timeout=0)
        for ref in ready:
            call = self._calls.pop(ref)
            try:
                outcome: Outcome = ray.get(ref, timeout=TRANSFER_SECONDS)
            except RayError as error:
                if not call.is_abandoned:
                    self._lost.add(call.actor)
                    self._requeue(call, in_short(error))
            else:
                call.job.outcome = call.job.outcome or outcome
        if time.monotonic() - self._checked > CHECK_SECONDS:
            silent = silent_actors([call.actor for call in self._calls.values() if not call.is_abandoned])
            for call in self._calls.values():
                if call.actor in silent:
                    self._requeue(call, "it does not respond")
            self._checked = time.monotonic()
        self.waiting = [job for job in self.waiting if job.outcome is None]

    def _requeue(self, call: _Call, reason: str) -> None:
        if not call.is_abandoned:
            call.is_abandoned = True
            self.waiting.insert(0, call.job)
            logger.warning("A worker's evaluation episodes are played again elsewhere: %s", reason)

    def _report_failure(self, job: _Job) -> None:
        """Warn about the first job that has failed in a worker, but not in this process.

        Raises:
            WorkerStartError: the worker could not build the simulator.
        """
        if job.outcome is None or job.outcome.failure is None:
            return
        if job.outcome.start_failure is not None:
            raise job.outcome.start_failure
        if not self._has_reported:
            self._has_reported = True
            logger.warning("The main process plays episodes that fail in a worker: %s", job.outcome.failure)

    def _cancel(self, jobs: Sequence[_Job]) -> None:
        self.waiting = [job for job in self.waiting if job not in jobs]
        for ref, call in self._calls.items():
            if call.job in jobs:
                call.is_abandoned = True
                ray.cancel(ref)  # `run_in_worker` then stops within a step


def _result_of[T](job: _Job, function: Callable[..., T]) -> T:
    """Return a worker's result, or run the job in this process if there is none."""
    outcome = job.outcome
    if outcome is not None and outcome.failure is None:
        for message in outcome.warnings:
            warn_once(message)
        if isinstance(outcome.result, OutOfTimeError):
            raise outcome.result
        return outcome.result
    with time_limit(job.deadline - time.monotonic()), preserved_global_generators(), unreported():
        return function(*job.arguments)
