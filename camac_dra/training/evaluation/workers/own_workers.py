"""Workers that only evaluate, for a command that has no training workers."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import cache
from importlib import import_module
from typing import Any

from camac_dra.training.evaluation.workers.spreading import is_spread, spreading
from camac_dra.utils.cluster.ray_session import ray_session
from camac_dra.utils.config.validation import warn_once
from camac_dra.utils.reporting.progress import Display
from camac_dra.utils.schema import Config

MIN_ROW_SECONDS = 5.0  # shorter rows do not repay the start of Ray and the workers
START_SECONDS = 120.0  # for the first worker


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
