"""Propagation of errors from remote env runners to the driver.

RLlib logs any exception from a remote env runner, restarts the runner and continues. A restart helps if the
runner's process died, but an environment that returns NaN fails again after every restart. A
`ReportingEnvRunner` therefore returns this project's exceptions instead of raising them, and
`raise_reported_errors` makes the algorithm raise them in the driver.
"""

from collections.abc import Callable
from functools import partial
from typing import Any

from ray.rllib.algorithms.algorithm import Algorithm
from ray.rllib.env.multi_agent_env_runner import MultiAgentEnvRunner

from camac_dra.rllib.internals import watch_remote_results
from camac_dra.utils.errors import CamacError, TrainingDivergedError
from camac_dra.utils.exits import reporting_exits


class OtherLearnerError(TrainingDivergedError):
    """A learner has stopped because of another learner's error."""


class ReportingEnvRunner(MultiAgentEnvRunner):
    """Variant of RLlib's env runner whose remote calls return a `CamacError` instead of raising it."""

    def apply(self, func: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        """Call ``func`` with this runner. Synchronous algorithms sample through this method."""
        return super().apply(partial(_result_or_error, func), *args, **kwargs)

    def sample_get_state_and_metrics(self) -> Any:
        """Sample for APPO and IMPALA, and return the result or the `CamacError` that sampling raised."""
        return _result_or_error(super().sample_get_state_and_metrics)


def _result_or_error(func: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
    try:
        with reporting_exits():
            return func(*args, **kwargs)
    except CamacError as error:
        return error
    except RuntimeError as error:  # RLlib wraps exceptions from the environment's step
        if isinstance(error.__cause__, CamacError):
            return error.__cause__
        raise


def on_learners[Result](algorithm: Algorithm, call: Callable[[Any], Result]) -> list[Result]:
    """Return the results of ``call`` with every learner. Raise an error that is among them."""
    results = [result.get() for result in algorithm.learner_group.foreach_learner(call)]
    if errors := [result for result in results if isinstance(result, Exception)]:
        raise min(errors, key=lambda error: isinstance(error, OtherLearnerError))
    return results


def raise_reported_errors(*, algorithm: Algorithm, **kwargs: Any) -> None:
    """Make an algorithm raise the errors that its env runners return; an ``on_algorithm_init`` callback."""
    for group in (algorithm.env_runner_group, algorithm.eval_env_runner_group):
        if group is not None:
            watch_remote_results(group, _raise_if_error)


def _raise_if_error(result: Any) -> None:
    if isinstance(result, CamacError):
        raise result
