"""Selects and evaluates the baselines: the heuristics and the optimum, on the held-out episodes.

The baselines do not depend on the trained policy, so they are cached and can be computed during training.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass

from camac_dra.environment.dynamics.queue_heuristics import FixedQuotas, LeastSlack, QuotasLent, WorthFirst
from camac_dra.models.heuristics import HEURISTICS, PRICE_HEURISTICS, Heuristic, heuristics_of
from camac_dra.models.heuristics.rules import GreedyAgreed
from camac_dra.training.evaluation.baseline_cache import Result, uses_own_code
from camac_dra.training.evaluation.baseline_process import BaselineProcess
from camac_dra.training.evaluation.baseline_tasks import OPTIMUM, Task, is_cached, run_task
from camac_dra.training.evaluation.episodes import EvaluationResult, Reference
from camac_dra.utils.config.requirements import estimate_evaluation
from camac_dra.utils.errors import ConfigurationError, OutOfTimeError, did_you_mean
from camac_dra.utils.machine import available_cores
from camac_dra.utils.schema import Config, EnvironmentConfig
from camac_dra.utils.time_limit import time_limit

# Below this size of a run (see `_run_cells`), a process takes longer to start than it saves.
MIN_BACKGROUND_CELLS = 150_000
# Above this share of the memory limit, the baselines wait until training has ended.
MAX_BACKGROUND_SHARE = 0.25


@dataclass(frozen=True)
class BaselineResults:
    """The results of the heuristics and the optimum, for comparison with a policy.

    Instances can be pickled.
    """

    results: list[EvaluationResult]
    reference: Reference
    left_out: dict[str, str]  # the reason for each heuristic that timed out
    at_once: EvaluationResult | None = None  # on a price trace: the reference for savings


@contextmanager
def baselines_in_background(
    config: Config, names: Sequence[str], local_workers: int = 0
) -> Iterator[BaselineProcess | None]:
    """Compute the optimum and the named heuristics in another process, which ends with the block.

    Pass the yielded value to `run_baselines`. It is None if the results are cached, the run is tiny, the
    baselines need much memory or the user's own code, or this process and its ``local_workers`` leave no
    core free.
    """
    process = None
    if available_cores() > 1 + local_workers and _suits_background(config):
        tasks = _tasks(config, names)
        is_tiny = _run_cells(config, len(tasks)) < MIN_BACKGROUND_CELLS
        if not is_tiny and not all(is_cached(task, config) for task in tasks):
            process = BaselineProcess.start(config, tasks)
    if process is None:
        yield None
        return
    with closing(process):
        yield process


def _suits_background(config: Config) -> bool:
    if uses_own_code(config) or not config.training.evaluation_time_limit:
        return False
    return estimate_evaluation(config).excess() <= MAX_BACKGROUND_SHARE


def _run_cells(config: Config, num_tasks: int) -> int:
    """Return the product of steps, agents and resources, summed over the training and all tasks."""
    training = config.training
    parts = (
        (config.environment, training.num_episodes),
        (config.environment.held_out(), num_tasks * training.evaluation_episodes),
    )
    return sum(
        episodes * problem.max_episode_length * problem.num_agents * problem.num_resources
        for problem, episodes in parts
    )


def run_baselines(
    config: Config, names: Sequence[str], background: BaselineProcess | None = None
) -> BaselineResults:
    """Evaluate the named heuristics and compute the optimum, on the held-out episodes.

    The heuristics are tuned on the training data. ``config`` is the full configuration. A result is computed
    here only if neither the cache nor the ``background`` process has it.

    The following steps run in order, and share ``evaluation_time_limit``:

    1. If the problem has a price trace, evaluate the heuristic that runs all work immediately
       (`at_once_rule`). Savings are measured against it, so it runs even if it is not in ``names``.
    2. Compute the optimum, using at most half of the time limit.
    3. Evaluate the heuristics in ``names`` one after another, in the remaining time.

    A step that the background process is working on is postponed, so that both processes stay busy.
    """
    tasks = _tasks(config, names)
    pending = list(tasks)
    done: dict[Task, Result] = {}
    timed_out: dict[Task, str] = {}
    with time_limit(config.training.evaluation_time_limit):
        while pending:
            busy = None if background is None else background.current_task
            task = next((task for task in pending if task != busy), pending[0])
            pending.remove(task)
            try:
                done[task] = baseline_result(task, config, background)
            except OutOfTimeError as error:
                timed_out[task] = str(error)
    reference = done.get(OPTIMUM) or Reference(None, unknown_because=timed_out[OPTIMUM])
    assert isinstance(reference, Reference)
    by_name = {task.name: result for task, result in done.items() if isinstance(result, EvaluationResult)}
    return BaselineResults(
        [by_name[name] for name in names if name in by_name],
        reference,
        {task.name: timed_out[task] for task in tasks if task in timed_out and task != OPTIMUM},
        None if tasks[0] == OPTIMUM else by_name.get(tasks[0].name),
    )


def baseline_result(task: Task, config: Config, background: BaselineProcess | None = None) -> Result:
    """Return the result of one task from the ``background`` process, from the cache, or computed here.

    Raises:
        OutOfTimeError: the active time limit is exceeded.
    """
    result = None if background is None else background.result(task, config)
    return run_task(task, config) if result is None else result


def _tasks(config: Config, names: Sequence[str]) -> list[Task]:
    """Return the steps of `run_baselines`, in order."""
    problem = config.environment.held_out()
    first = [Task(at_once_rule(problem).name)] if problem.dynamics.has_price_trace else []
    return list(dict.fromkeys([*first, OPTIMUM, *map(Task, names)]))


def select_heuristics(config: Config, names: str | None = None) -> list[str]:
    """Resolve the ``--heuristics`` option to a list of heuristic names.

    ``names`` is a comma-separated list, ``"none"`` or ``"all"``. The value ``"all"`` selects every heuristic
    that can run in the environment used for the final evaluation. For a third-party environment, that list
    is empty.

    Omitting ``names`` is normally the same as ``"all"``. If the problem has a price trace, however, omitting
    it leaves out the general-purpose heuristics, because they ignore the price.

    Raises:
        ConfigurationError: a named heuristic is unknown or does not support the problem.
    """
    supported = {} if config.environment.factory else heuristics_of(config.environment.held_out())
    if names is None and supported and config.environment.dynamics.has_price_trace:
        return default_price_heuristics(config.environment.held_out())
    if names is None or names in ("all", "none"):
        return [] if names == "none" else list(supported)
    chosen = list(dict.fromkeys(name.strip() for name in names.split(",")))
    for name in chosen:
        if name not in supported:
            choices = ", ".join(supported) or "none; use environment.baselines instead"
            heuristic_class = HEURISTICS.get(name) or PRICE_HEURISTICS.get(name)
            reason = (
                None if heuristic_class is None else heuristic_class().lacks(config.environment.held_out())
            )
            raise ConfigurationError(
                f"--heuristics: cannot use {name!r}{f', which {reason}' if reason else ''}. Pass 'all', "
                "'none', or the names of heuristics that support this environment "
                f"({choices}).{did_you_mean(name, supported)}"
            )
    return chosen


def at_once_rule(problem: EnvironmentConfig) -> type[Heuristic]:
    """Return the baseline heuristic that runs all work as soon as capacity allows."""
    return GreedyAgreed if problem.patience is None else LeastSlack


def default_price_heuristics(problem: EnvironmentConfig) -> list[str]:
    """Return the names of the heuristics to evaluate by default if the problem has a price trace.

    The heuristics that take the least time to evaluate come first.
    """
    names = [at_once_rule(problem).name, FixedQuotas.name, QuotasLent.name]
    if len(set(problem.weights or ())) > 1:
        names.append(WorthFirst.name)
    supported = heuristics_of(problem)
    return [name for name in (*names, *PRICE_HEURISTICS) if name in supported]
