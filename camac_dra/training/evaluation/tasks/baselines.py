"""Selects the heuristics of the final comparison, and starts the baselines in the background.

The baselines do not depend on the trained policy, so they are cached and can be computed during training.
"""

from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext

from camac_dra.config.requirements import estimate_evaluation
from camac_dra.config.schema import Config
from camac_dra.models.heuristics import HEURISTICS, PRICE_HEURISTICS
from camac_dra.training.evaluation.background.baseline_cache import uses_own_code
from camac_dra.training.evaluation.background.baseline_jobs import is_cached
from camac_dra.training.evaluation.background.baseline_process import BACKGROUND, BaselineProcess
from camac_dra.training.evaluation.tasks import task_for
from camac_dra.utils.errors import ConfigurationError, did_you_mean
from camac_dra.utils.machine import available_cores

# Below this size of a run (see `_run_cells`), a process takes longer to start than it saves.
MIN_BACKGROUND_CELLS = 150_000
# Above this share of the memory limit, the baselines wait until training has ended.
MAX_BACKGROUND_SHARE = 0.25


@contextmanager
def baselines_in_background(
    config: Config, names: Sequence[str], local_workers: int = 0
) -> Iterator[BaselineProcess | None]:
    """Compute the optimum and the named heuristics in another process, which ends with the block.

    Comparisons in the block use its results. No process starts if the results are cached, the run is
    tiny, the baselines need much memory or the user's own code, or this process and its ``local_workers``
    leave no core free.
    """
    process = None
    if available_cores() > 1 + local_workers and _suits_background(config):
        jobs = task_for(config, probe=False).baseline_jobs(names)
        is_tiny = _run_cells(config, len(jobs)) < MIN_BACKGROUND_CELLS
        if not is_tiny and not all(is_cached(job, config) for job in jobs):
            process = BaselineProcess.start(config, jobs)
    with BACKGROUND.set(process), nullcontext() if process is None else closing(process):
        yield process


def start_baselines(config: Config, address: str | None) -> AbstractContextManager[object]:
    """Start computing a run's baselines on a spare core. ``address`` is that of the run's cluster, if any."""
    local_workers = 0 if address else config.training.num_workers + config.training.num_learners
    return baselines_in_background(config, select_heuristics(config), local_workers)


def _suits_background(config: Config) -> bool:
    if uses_own_code(config) or not config.training.evaluation_time_limit:
        return False
    return estimate_evaluation(config).excess() <= MAX_BACKGROUND_SHARE


def _run_cells(config: Config, num_baselines: int) -> int:
    """Return the product of steps, agents and resources, summed over the training and all baselines."""
    training = config.training
    parts = (
        (config.environment, training.num_episodes),
        (config.environment.held_out(), num_baselines * training.evaluation_episodes),
    )
    return sum(
        episodes * problem.max_episode_length * problem.num_agents * problem.num_resources
        for problem, episodes in parts
    )


def select_heuristics(config: Config, names: str | None = None) -> list[str]:
    """Resolve the ``--heuristics`` option to a list of heuristic names.

    ``names`` is a comma-separated list, ``"none"``, ``"all"``, or None for the task's default heuristics.

    Raises:
        ConfigurationError: a named heuristic is unknown or does not support the problem.
    """
    task = task_for(config, probe=False)
    if names is None:
        return task.default_heuristics()
    supported = task.heuristics()
    if names in ("all", "none"):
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
