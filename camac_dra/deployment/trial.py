"""Trials of online learning: agents learn during one held-out episode and are compared with baselines.

The agents run as Ray actors.
"""

from __future__ import annotations

import multiprocessing
import signal
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from multiprocessing.connection import Connection
from pathlib import Path

import numpy as np

from camac_dra.deployment.runtime.deploy import Request
from camac_dra.environment.agreement import Agreement
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.policy_loading import load_policy_for
from camac_dra.training.evaluation.baselines import BaselineResults, run_baselines
from camac_dra.training.evaluation.comparison import Comparison, evaluate_against_baselines, select_heuristics
from camac_dra.training.evaluation.report import build_comparison_page
from camac_dra.training.online_learning import LearningPolicy
from camac_dra.training.persistence.run_directory import REPORT
from camac_dra.utils.schema import Config

_GRACE_SECONDS = 60.0  # added to the evaluation's time limit, for the process to start and reply


class RecordedGrants:
    """Replays a deployment's grants, so that they can be evaluated like any other policy."""

    name = LearningPolicy.name
    description = LearningPolicy.description
    agreement: Agreement | None = None

    def __init__(self, grants: Sequence[np.ndarray]) -> None:
        """Store the grants (N, R) of every step of one episode."""
        self._grants = grants

    def begin(self, env: VectorEnvironment) -> None:
        """Do nothing, since this policy has no state to reset."""

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Request exactly the amounts (1, N, R) that the deployment granted at the same step."""
        return self._grants[env.state.time][None]


def assumptions(config: Config) -> tuple[str, ...]:
    """Return notes for the user about the simulation in which the agents are evaluated.

    The notes say which inputs of the simulation come from real data and which are assumed.
    """
    return getattr(VectorEnvironment(config.environment.held_out()).dynamics, "assumptions", ())


def compare_trial(config: Config, request: Request, grants: Sequence[np.ndarray], command: str) -> Comparison:
    """Compare agents that learned online for one episode with their frozen checkpoint and with baselines.

    ``grants`` holds the grants (N, R) that the learning agents received in each step of that episode. These
    agents are scored by replaying the grants. A report of the comparison is written to the log folder.
    """
    assert request.checkpoint is not None
    config = config.with_value("training.evaluation_episodes", 1)
    if request.seed is not None:
        config = config.with_value("training.evaluation_seed", request.seed)
    frozen = load_policy_for(request.checkpoint, config.environment.held_out(), trust=request.trust or config)
    comparison = evaluate_against_baselines(
        frozen, config, select_heuristics(config), request.checkpoint, learning=RecordedGrants(grants)
    )
    assert isinstance(comparison, Comparison)
    if config.training.report and request.log_dir is not None:
        log = Path(request.log_dir)
        build_comparison_page(config, frozen, comparison, log.name, again=[command]).write(log / REPORT)
    return comparison


@contextmanager
def baselines_in_background(
    config: Config, names: Sequence[str]
) -> Iterator[Callable[[], BaselineResults | None]]:
    """Evaluate the baselines in a subprocess, and yield a function that waits for and returns the results.

    That function returns None if the subprocess failed. The caller should then evaluate the baselines again
    in its own process, where any error can be reported.
    """
    context = multiprocessing.get_context("spawn")  # a fork would copy torch's and Ray's threads
    receiver, sender = context.Pipe(duplex=False)
    process = context.Process(target=_send_baseline_results, args=(config, names, sender), daemon=True)
    handler = signal.signal(signal.SIGINT, signal.SIG_IGN)  # the child inherits this and ignores Ctrl-C
    try:
        process.start()
    finally:
        signal.signal(signal.SIGINT, handler)
    sender.close()

    def result() -> BaselineResults | None:
        try:
            ready = receiver.poll(config.training.evaluation_time_limit + _GRACE_SECONDS)
            return receiver.recv() if ready else None
        except (EOFError, BrokenPipeError):  # the latter on Windows
            return None

    try:
        yield result
    finally:
        process.kill()
        process.join()
        receiver.close()


def _send_baseline_results(config: Config, names: Sequence[str], sender: Connection) -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # on Windows it is not inherited
    sender.send(run_baselines(config, names))
