"""Collects the results of the baselines from the background process or the cache, or computes them."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial

from camac_dra.config.schema import Config
from camac_dra.training.evaluation.background.baseline_cache import Result
from camac_dra.training.evaluation.background.baseline_jobs import (
    OPTIMUM,
    BaselineJob,
    is_cached,
    offload_job,
    run_job,
)
from camac_dra.training.evaluation.background.baseline_process import BACKGROUND
from camac_dra.training.evaluation.episodes import EvaluationResult, Reference
from camac_dra.training.evaluation.progress import begin_stage
from camac_dra.training.evaluation.tasks.task import Task
from camac_dra.training.evaluation.workers.spreading import Planned, current_queue
from camac_dra.utils.errors import OutOfTimeError


@dataclass(frozen=True)
class BaselineResults:
    """The picklable results of the heuristics and the optimum, for comparison with a policy."""

    results: list[EvaluationResult]
    reference: Reference
    left_out: dict[str, str]  # the reason for each heuristic that timed out
    by_name: dict[str, EvaluationResult]  # also holds the heuristics that the task has added


def plan_baselines(task: Task, names: Sequence[str]) -> Planned[BaselineResults]:
    """Plan the named heuristics and the optimum, on the held-out episodes.

    The task's `Task.baseline_jobs` run in order, and share the active time limit. A job that the
    background process is working on is postponed, so that both processes stay busy.
    """
    return partial(_collect, {job: _plan(job, task.config) for job in task.baseline_jobs(names)}, names)


def _plan(job: BaselineJob, config: Config) -> Planned[Result]:
    background = BACKGROUND.get()
    has_begun = background is not None and background.has_begun(job)
    if current_queue() is None or has_begun or is_cached(job, config):
        return partial(baseline_result, job, config)
    return offload_job(job, config)


def _collect(planned: Mapping[BaselineJob, Planned[Result]], names: Sequence[str]) -> BaselineResults:
    background = BACKGROUND.get()
    jobs = list(planned)
    pending = list(jobs)
    done: dict[BaselineJob, Result] = {}
    timed_out: dict[BaselineJob, str] = {}
    while pending:
        busy = None if background is None else background.current_job
        job = next((job for job in pending if job != busy), pending[0])
        pending.remove(job)
        begin_stage("optimum" if job == OPTIMUM else job.name)
        try:
            done[job] = planned[job]()
        except OutOfTimeError as error:
            timed_out[job] = str(error)
    reference = done.get(OPTIMUM) or Reference(None, unknown_because=timed_out.get(OPTIMUM))
    assert isinstance(reference, Reference)
    by_name = {job.name: result for job in jobs if isinstance(result := done.get(job), EvaluationResult)}
    return BaselineResults(
        [by_name[name] for name in names if name in by_name],
        reference,
        {job.name: timed_out[job] for job in jobs if job in timed_out and job != OPTIMUM},
        by_name,
    )


def baseline_result(job: BaselineJob, config: Config) -> Result:
    """Return the result of one job from the background process, from the cache, or computed here.

    Raises:
        OutOfTimeError: the active time limit is exceeded.
    """
    background = BACKGROUND.get()
    result = None if background is None else background.result(job, config)
    return run_job(job, config) if result is None else result
