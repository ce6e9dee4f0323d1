"""Computes the baselines (the heuristics and the optimum) on the held-out episodes.

The baselines can be computed without a trained policy.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from camac_dra.environment.dynamics.queue_heuristics import FixedQuotas, LeastSlack, QuotasLent, WorthFirst
from camac_dra.models.heuristics import PRICE_HEURISTICS, Heuristic, heuristics_of, make_heuristic
from camac_dra.models.heuristics.rules import GreedyAgreed
from camac_dra.training.evaluation.episodes import EvaluationResult, Reference, evaluate, reference_points
from camac_dra.utils.errors import OutOfTimeError
from camac_dra.utils.schema import Config, EnvironmentConfig
from camac_dra.utils.time_limit import check_time_left, time_limit


@dataclass(frozen=True)
class BaselineResults:
    """The results of the heuristics and the optimum, for comparison with a policy.

    Instances can be pickled.
    """

    results: list[EvaluationResult]
    reference: Reference
    left_out: dict[str, str]  # the reason for each heuristic that timed out
    at_once: EvaluationResult | None = None  # on a price trace: the reference for savings


def run_baselines(config: Config, names: Sequence[str]) -> BaselineResults:
    """Evaluate the named heuristics and compute the optimum, on the held-out episodes.

    The heuristics are tuned on the training data. ``config`` is the full configuration.

    The following steps run in order, and share ``evaluation_time_limit``:

    1. If the problem has a price trace, evaluate the heuristic that runs all work immediately
       (`at_once_rule`). Savings are measured against it, so it runs even if it is not in ``names``.
    2. Compute the optimum, using at most half of the time limit.
    3. Evaluate the heuristics in ``names`` one after another, in the remaining time.
    """
    held_out = config.held_out()
    training = config.training
    problem = held_out.environment
    episodes = training.evaluation_episodes
    seed = training.evaluation_seed
    results: list[EvaluationResult] = []
    left_out: dict[str, str] = {}
    at_once = None
    with time_limit(training.evaluation_time_limit):
        if problem.dynamics.has_price_trace:
            baseline = at_once_rule(problem)
            try:
                at_once = evaluate(baseline(), held_out, episodes, seed)
            except OutOfTimeError as error:
                left_out[baseline.name] = str(error)
        with time_limit(training.evaluation_time_limit / 2):
            reference = reference_points(problem, episodes, seed)
        for name in names:
            if at_once is not None and name == at_once.name:
                results.append(at_once)
                continue
            try:
                check_time_left()
                results.append(evaluate(make_heuristic(name, config), held_out, episodes, seed))
            except OutOfTimeError as error:
                left_out[name] = str(error)
    return BaselineResults(results, reference, left_out, at_once)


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
