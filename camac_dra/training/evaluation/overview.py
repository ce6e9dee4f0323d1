"""The overview charts in TensorBoard: key validation curves, with the verdict's rival as a reference line.

The rival is logged as a separate run under the same tags as the training run, so TensorBoard draws both
runs in the same chart.
"""

import shutil
from collections.abc import Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import Any, get_args

from camac_dra.config.schema import Config
from camac_dra.environment.heuristic import RequestPolicy
from camac_dra.reporting.progress import EventWriter
from camac_dra.training.evaluation.curve_selection import MIN_POINTS, PREVIEWS
from camac_dra.training.evaluation.episodes import selection_seed
from camac_dra.training.evaluation.tasks import task_for
from camac_dra.training.evaluation.tasks.task import BaselineKind, Task
from camac_dra.training.evaluation.third_party.competition import Champion
from camac_dra.training.evaluation.verdict import Verdict, verdict_texts
from camac_dra.training.evaluation.workers.spreading import Planned
from camac_dra.utils.errors import OutOfTimeError
from camac_dra.utils.files import output_errors
from camac_dra.utils.time_limit import time_limit


def preview_due(config: Config, iteration: int, before: int, after: int, total: int) -> bool:
    """Return whether to run an extra evaluation after this training iteration.

    Extra evaluations add points to the TensorBoard overview curves: one before training, at iteration 0, and
    more if too few validations are on the curves. The progress bar shows them until the first validation.

    ``before`` and ``after`` are the environment step counts at the start and end of the iteration. ``total``
    is the step count of the whole run. The decision does not depend on wall-clock time, so a resumed run gets
    the same points as an uninterrupted run.
    """
    budget = task_for(config, probe=False).curve_budget
    if not budget.preview_episodes(config):
        return False
    if iteration == 0:
        return True
    if budget.shows_validations(config):
        interval = config.training.evaluation_interval
        are_enough = isinstance(interval, int) and MIN_POINTS * interval * (after - before) <= total
        if are_enough or after >= total:
            return False
    return PREVIEWS * after // total > PREVIEWS * before // total


def plan_preview(config: Config, policy: RequestPolicy, champion: Champion | None) -> Planned[dict[str, Any]]:
    """Plan a policy's metrics and score on a few validation episodes; none if time runs out first."""
    task = task_for(config).variant(config.for_validation())
    try:
        planned = task.plan_score(
            policy, task.curve_budget.episodes(config), selection_seed(config), champion
        )
    except OutOfTimeError:
        return dict

    def result() -> dict[str, Any]:
        with suppress(OutOfTimeError):
            metrics, score = planned()
            return {**metrics, "score": score}
        return {}

    return result


def write_verdicts(verdicts: Sequence[Verdict], folder: Path) -> None:
    """Log the verdicts as text in ``folder``.

    Raises:
        OutputError: the disk is full or the folder cannot be written.
    """
    with closing(EventWriter(folder)) as events:
        events.add_text("verdict", " ".join(verdict_texts(verdicts)))


def write_references(task: Task, rules: Sequence[str], run: Path, steps: Sequence[int]) -> None:
    """Log the validation metrics of the baselines ``rules`` to TensorBoard, if the task provides them.

    The same results are logged at each of ``steps``, so they appear as horizontal reference lines next to the
    training curves. Each log is written to a subfolder of the run directory ``run``.

    Raises:
        OutputError: the disk is full or the folder cannot be written.
    """
    for kind in get_args(BaselineKind):  # an earlier comparison may have had another rival
        for earlier in run.glob(f"best_{kind}_*"):
            shutil.rmtree(earlier, ignore_errors=True)
    for rule in rules:
        metrics = None
        with suppress(OutOfTimeError), time_limit(task.config.training.evaluation_time_limit):
            metrics = task.rival_metrics(rule)
        if metrics is None:
            continue
        scalars = task.curves().overview(metrics)
        folder = run / f"best_{task.baseline_kind(rule)}_{rule}"
        with output_errors(folder):
            folder.mkdir(exist_ok=True)
        with closing(EventWriter(folder, purge_step=0)) as events:
            for step in steps:
                events.add_scalars(scalars, step)
