"""Learners and env runners that stop a run at the first error.

By default RLlib continues after most errors. It zeroes non-finite gradients and restarts a remote env runner
that raised an exception. It also waits forever if the learner thread or all env runners have died. The
classes here report these failures instead. An env runner whose process was lost is still restarted.
"""

import logging
import pickle
import traceback
from functools import cache
from typing import Any

import torch
from ray import cloudpickle
from ray.rllib.algorithms.algorithm import Algorithm
from ray.rllib.algorithms.algorithm_config import AlgorithmConfig
from ray.rllib.env.env_runner_group import EnvRunnerGroup

from camac_dra.rllib.failures import ReportingEnvRunner, on_learners, raise_reported_errors
from camac_dra.rllib.learners import MaskedLoss, Resumable
from camac_dra.utils.errors import CamacError, ConfigurationError, TrainingDivergedError
from camac_dra.utils.exits import reporting_exits

PROBE_TIMEOUT = 2.0  # seconds that the env runners that are down may delay the return of another

logger = logging.getLogger(__name__)


class _StrictLearner(Resumable, MaskedLoss):
    """Learner that skips an update if it raises an error or has a non-finite loss or gradient.

    The first such error is stored rather than raised. If one learner raised an error, the other learners
    would wait for it forever in their next update.
    """

    failure: Exception | None = None

    def _update(self, batch: dict[str, Any]) -> tuple[Any, Any, Any]:
        try:
            with reporting_exits():
                return super()._update(batch)
        except Exception as error:  # noqa: BLE001 (raised by `raise_learner_failure`)
            self.failure = self.failure or error
            return {}, {}, {}

    def compute_gradients(self, loss_per_module: dict[str, Any], **kwargs: Any) -> dict[Any, Any]:
        self._losses = loss_per_module
        return super().compute_gradients(loss_per_module, **kwargs)

    def postprocess_gradients(self, gradients_dict: dict[Any, Any]) -> dict[Any, Any]:
        # Check here and no earlier, so that all learners have finished exchanging gradients.
        for policy, loss in self._losses.items():
            _check_finite(f"policy {policy!r}: the loss", [torch.as_tensor(loss)])
        _check_finite("gradients", [gradient for gradient in gradients_dict.values() if gradient is not None])
        return super().postprocess_gradients(gradients_dict)

    def first_failure(self) -> Exception | None:
        """Return the first update error, else `TrainingDivergedError` for a non-finite weight, or None."""
        try:
            for policy, module in self.module.items():
                _check_finite(f"policy {policy!r}: weights", list(module.state_dict().values()))
        except TrainingDivergedError as error:
            return self.failure or error
        return self.failure


def _check_finite(name: str, tensors: list[torch.Tensor]) -> None:
    if tensors and not torch.cat([tensor.detach().flatten() for tensor in tensors]).isfinite().all():
        raise TrainingDivergedError(
            f"{name} must be finite, got NaN or infinity. Lower model.learning_rate, or check the scale of "
            "the rewards and observations"
        )


class _StrictEnvRunner(ReportingEnvRunner):
    """Env runner that reports sampling errors of any type; its base class reports only `CamacError`."""

    def sample(self, **kwargs: Any) -> list[Any]:
        try:
            return super().sample(**kwargs)
        except Exception as error:  # noqa: BLE001 (raised below)
            # RLlib wraps an error of the environment's step in a RuntimeError without a message.
            wrapped = error.__cause__ if type(error) is RuntimeError and not error.args else None
            cause = wrapped or error
            if isinstance(cause, CamacError) or not self.worker_index:
                raise cause from cause.__cause__
            raise ConfigurationError(
                f"sampling process {self.worker_index} raised {type(cause).__name__}: {cause}\n"
                + "".join(traceback.format_tb(cause.__traceback__)).rstrip()
            ) from cause


def make_strict(config: AlgorithmConfig) -> None:
    """Configure RLlib to raise env runner errors in the driver, and to record learner errors.

    `raise_learner_failure` raises the recorded errors.
    """
    runner = config.env_runner_cls or ReportingEnvRunner
    config.env_runners(env_runner_cls=with_mixin(_StrictEnvRunner, runner))
    if runner is ReportingEnvRunner:  # the array algorithms install this hook themselves
        config.callbacks(on_algorithm_init=raise_reported_errors)
    config.learners(learner_class=with_mixin(_StrictLearner, config.learner_class))
    config.framework(torch_skip_nan_gradients=True)  # turns off RLlib's own check, which is slower
    # RLlib would discard every fragment that takes over a minute, and ask for it again.
    config.env_runners(sample_timeout_s=None)
    config.fault_tolerance(env_runner_health_probe_timeout_s=PROBE_TIMEOUT)


@cache
def with_mixin(mixin: type, base: type) -> type:
    """Return a subclass of both, named after ``base``."""
    return mixin if issubclass(mixin, base) else type(base.__name__, (mixin, base), {})


class EnvRunnersDownError(Exception):
    """All remote env runners are down. The next call to ``train`` tries to restart them."""


def raise_without_env_runners(algorithm: Algorithm) -> None:
    """Patch ``algorithm`` so that training raises `EnvRunnersDownError` if all remote env runners are down.

    Without this check, PPO, DQN and SAC would wait forever, and APPO and IMPALA would sample from a runner
    that has no environment. The others also go on at full speed while some are down, whereas RLlib would wait
    for those before every training step.
    """
    restore = algorithm.restore_env_runners  # RLlib calls it before every training step
    runners = algorithm.env_runner_group
    up = set(runners.healthy_env_runner_ids())
    reported: set[int] = set()

    def restore_or_raise(env_runner_group: EnvRunnerGroup) -> list[int]:
        count = runners.num_remote_env_runners()
        down = set(range(1, count + 1)) - set(runners.healthy_env_runner_ids())
        for index in sorted(down & up):
            logger.warning("Worker %d is down", index)
        reported.update(down & up)
        up.difference_update(down)
        answered = down and runners.foreach_env_runner_async_fetch_ready(
            "ping", tag="ping", healthy_only=False, remote_worker_ids=sorted(down)
        )
        restored = restore(env_runner_group) if answered else []
        for index in restored:
            logger.warning("Worker %d %s", index, "is back" if index in reported else "has joined")
        up.update(restored)
        if count and not runners.num_healthy_remote_env_runners():
            raise EnvRunnersDownError
        return restored

    algorithm.restore_env_runners = restore_or_raise  # type: ignore[method-assign]


def raise_learner_failure(algorithm: Algorithm) -> None:
    """Raise the first error that any learner has recorded; do nothing if there is none.

    If the failure was a non-finite loss, gradient or weight, the error is a `TrainingDivergedError`. A lost
    learner raises Ray's error.
    """
    on_learners(algorithm, _get_failure)


def _get_failure(learner: _StrictLearner) -> Exception | None:
    """Return the first error of a learner, in a form that can be sent to the driver."""
    failure = learner.first_failure()
    if failure is None:
        return None
    origin = "".join(traceback.format_exception(failure))
    try:
        failure = pickle.loads(cloudpickle.dumps(failure))
    except Exception:  # noqa: BLE001 (pickling a custom exception can raise anything)
        failure = RuntimeError(f"{type(failure).__name__}: {failure}")
    failure.add_note(f"Raised in RLlib's {type(learner).__name__}:\n{origin}")  # pickling drops the traceback
    return failure
