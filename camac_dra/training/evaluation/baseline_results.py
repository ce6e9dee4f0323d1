"""Collects the results of the baselines from the background process or the cache, or computes them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from camac_dra.training.evaluation.baseline_cache import Result
from camac_dra.training.evaluation.baseline_process import BaselineProcess
from camac_dra.training.evaluation.baseline_tasks import OPTIMUM, BaselineTask, run_task
from camac_dra.training.evaluation.episodes import EvaluationResult, Reference
from camac_dra.training.evaluation.task import Task
from camac_dra.utils.errors import OutOfTimeError
from camac_dra.utils.schema import Config
from camac_dra.utils.time_limit import time_limit


@dataclass(frozen=True)
class BaselineResults:
    """The results of the heuristics and the optimum, for comparison with a policy.

    Instances can be pickled.
    """

    results: list[EvaluationResult]
    reference: Reference
    left_out: dict[str, str]  # the reason for each heuristic that timed out
    at_once: EvaluationResult | None = None  # on a price trace: the reference for savings


def run_baselines(
    task: Task, names: Sequence[str], background: BaselineProcess | None = None
) -> BaselineResults:
    """Evaluate the named heuristics and compute the optimum, on the held-out episodes.

    The task's `Task.baseline_steps` run in order, and share ``evaluation_time_limit``; the optimum may use
    half of it. A step that the ``background`` process is working on is postponed, so that both processes stay
    busy. The heuristics are tuned on the training data.
    """
    config = task.config
    steps = task.baseline_steps(names)
    pending = list(steps)
    done: dict[BaselineTask, Result] = {}
    timed_out: dict[BaselineTask, str] = {}
    with time_limit(config.training.evaluation_time_limit):
        while pending:
            busy = None if background is None else background.current_task
            step = next((step for step in pending if step != busy), pending[0])
            pending.remove(step)
            try:
                done[step] = baseline_result(step, config, background)
            except OutOfTimeError as error:
                timed_out[step] = str(error)
    reference = done.get(OPTIMUM) or Reference(None, unknown_because=timed_out[OPTIMUM])
    assert isinstance(reference, Reference)
    by_name = {step.name: result for step, result in done.items() if isinstance(result, EvaluationResult)}
    return BaselineResults(
        [by_name[name] for name in names if name in by_name],
        reference,
        {step.name: timed_out[step] for step in steps if step in timed_out and step != OPTIMUM},
        None if steps[0] == OPTIMUM else by_name.get(steps[0].name),
    )


def baseline_result(step: BaselineTask, config: Config, background: BaselineProcess | None = None) -> Result:
    """Return the result of one step from the ``background`` process, from the cache, or computed here.

    Raises:
        OutOfTimeError: the active time limit is exceeded.
    """
    result = None if background is None else background.result(step, config)
    return run_task(step, config) if result is None else result
