"""The unit of work of the baselines: one heuristic or the optimum, read from the cache or computed."""

import os
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from camac_dra.config.schema import Config
from camac_dra.models.heuristics import heuristics_of, make_heuristic
from camac_dra.training.evaluation.background.baseline_cache import Result, cache_file, load, store
from camac_dra.training.evaluation.curve_selection import BUILT_IN_BUDGET
from camac_dra.training.evaluation.episodes import (
    Reference,
    evaluate,
    evaluate_held_out,
    reference_points,
    selection_seed,
)
from camac_dra.training.evaluation.workers.spreading import Planned, offload
from camac_dra.utils.time_limit import check_time_left, time_limit


@dataclass(frozen=True)
class BaselineJob:
    """The evaluation of one heuristic, on the held-out episodes or on those of the overview curves."""

    name: str
    validation: bool = False


OPTIMUM = BaselineJob("")
"""The computation of the optimum of the held-out episodes."""


def offload_job(job: BaselineJob, config: Config) -> Planned[Result]:
    """Plan an uncached job. A worker may compute the result, but only this process uses the cache."""
    file = _cache_file(job, config)
    planned = offload(partial(_compute, job, config), is_complete)
    return lambda: _cached(planned(), file, job, config)


def run_job(job: BaselineJob, config: Config) -> Result:
    """Return a job's result from the cache, or compute and cache it.

    The optimum may use half of ``evaluation_time_limit``. If that limit is zero, the cache is not read.

    Raises:
        OutOfTimeError: a heuristic exceeds the active time limit.
    """
    file = _cache_file(job, config)
    if file is not None and (cached := load(file)) is not None:
        return cached
    return _cached(_compute(job, config), file, job, config)


def _cached(result: Result, file: Path | None, job: BaselineJob, config: Config) -> Result:
    """Store a result in ``file``, which was the job's when its computation began, and return it."""
    # The file name differs if the data or the code changed during the computation.
    if file is not None and is_complete(result) and file == _cache_file(job, config):
        store(file, result)
    return result


def is_wanted(job: BaselineJob, config: Config) -> bool:
    """Return False for the validation of a heuristic without `Heuristic.has_validation_line`."""
    heuristic = heuristics_of(config.environment.held_out()).get(job.name) if job.validation else None
    return heuristic is None or heuristic.has_validation_line


def is_cached(job: BaselineJob, config: Config) -> bool:
    """Return whether the cache has a file for a job."""
    file = _cache_file(job, config)
    return file is not None and os.path.isfile(file)


def is_complete(result: Result) -> bool:
    """Return False for an unknown optimum, which another attempt with more time might find."""
    return not isinstance(result, Reference) or result.optimum is not None


def _cache_file(job: BaselineJob, config: Config) -> Path | None:
    label = f"{job!r} on {BUILT_IN_BUDGET.episodes(config)} episodes" if job.validation else repr(job)
    return cache_file(config, label) if config.training.evaluation_time_limit else None


def _compute(job: BaselineJob, config: Config) -> Result:
    training = config.training
    if job == OPTIMUM:
        with time_limit(training.evaluation_time_limit / 2):
            problem = config.environment.held_out()
            return reference_points(problem, training.evaluation_episodes, training.evaluation_seed)
    check_time_left()
    heuristic = make_heuristic(job.name, config)
    if job.validation:
        return evaluate(heuristic, config, BUILT_IN_BUDGET.episodes(config), selection_seed(config))
    return evaluate_held_out(heuristic, config)
