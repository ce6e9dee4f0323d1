"""Learners and env runners for the project's runs, which stop at any error.

RLlib trains on after most errors: it sets gradients that are not finite to zero, waits for ever for a learner
thread that died or for env runners that are all gone, and restarts a remote env runner that raised. A runner
whose process was lost is still restarted.
"""

from __future__ import annotations

import pickle
import traceback
from functools import cache
from typing import Any

import torch
from ray import cloudpickle
from ray.rllib.algorithms.algorithm import Algorithm
from ray.rllib.algorithms.algorithm_config import AlgorithmConfig
from ray.rllib.env.env_runner_group import EnvRunnerGroup

from camac_dra.rllib.failures import ReportingEnvRunner, raise_reported_errors
from camac_dra.rllib.learners import MaskedLoss
from camac_dra.utils.errors import CamacError, ConfigurationError, TrainingDivergedError


class _StrictLearner(MaskedLoss):
    """Skips an update that fails or is not finite, and keeps the first error.

    It does not raise, since the other learners would wait for it in their next update.
    """

    failure: Exception | None = None

    def _update(self, batch: dict[str, Any]) -> tuple[Any, Any, Any]:
        try:
            return super()._update(batch)
        except Exception as error:  # noqa: BLE001 (raised by `raise_learner_failure`)
            self.failure = self.failure or error
            return {}, {}, {}

    def compute_gradients(self, loss_per_module: dict[str, Any], **kwargs: Any) -> dict[Any, Any]:
        self._losses = loss_per_module
        return super().compute_gradients(loss_per_module, **kwargs)

    def postprocess_gradients(self, gradients_dict: dict[Any, Any]) -> dict[Any, Any]:
        # Not earlier: only now have all learners exchanged their gradients.
        for policy, loss in self._losses.items():
            _check_finite(f"policy {policy!r}: the loss", [torch.as_tensor(loss)])
        _check_finite("gradients", [gradient for gradient in gradients_dict.values() if gradient is not None])
        return super().postprocess_gradients(gradients_dict)

    def first_failure(self) -> Exception | None:
        """Return the first error of an update, or else one for weights that are not finite."""
        try:
            for policy, module in self.module.items():
                _check_finite(f"policy {policy!r}: weights", list(module.state_dict().values()))
        except TrainingDivergedError as error:
            return self.failure or error
        return self.failure


def _check_finite(name: str, tensors: list[torch.Tensor]) -> None:
    if tensors and not torch.cat([tensor.detach().flatten() for tensor in tensors]).isfinite().all():
        raise TrainingDivergedError(
            f"{name} must be finite, got NaN or infinity: lower model.learning_rate, or check the size of "
            "rewards and observations"
        )


class _StrictEnvRunner(ReportingEnvRunner):
    """Reports every error of sampling, where its base class reports only the project's own."""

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
    """Give a configuration env runners that raise in the driver, and learners for `raise_learner_failure`."""
    runner = config.env_runner_cls or ReportingEnvRunner
    config.env_runners(env_runner_cls=_mixed(_StrictEnvRunner, runner))
    if runner is ReportingEnvRunner:  # algorithms with arrays do this themselves
        config.callbacks(on_algorithm_init=raise_reported_errors)
    config.learners(learner_class=_mixed(_StrictLearner, config.learner_class))
    config.framework(torch_skip_nan_gradients=True)  # turns off RLlib's own check, which is slower


@cache
def _mixed(mixin: type, base: type) -> type:
    return mixin if issubclass(mixin, base) else type(base.__name__, (mixin, base), {})


class EnvRunnersDownError(Exception):
    """All remote env runners are down; another call of ``train`` tries to restore them again."""


def raise_without_env_runners(algorithm: Algorithm) -> None:
    """Have an iteration raise `EnvRunnersDownError` if all remote env runners are down.

    PPO, DQN and SAC would wait for ever; APPO and IMPALA would sample with a runner that has no environment.
    """
    restore = algorithm.restore_env_runners  # RLlib calls it before every training step

    def restore_or_raise(env_runner_group: EnvRunnerGroup) -> list[int]:
        restored = restore(env_runner_group)
        if (
            env_runner_group.num_remote_env_runners()
            and not env_runner_group.num_healthy_remote_env_runners()
        ):
            raise EnvRunnersDownError
        return restored

    algorithm.restore_env_runners = restore_or_raise  # type: ignore[method-assign]


def raise_learner_failure(algorithm: Algorithm) -> None:
    """Raise the first error of a learner: `TrainingDivergedError` for numbers that are not finite."""
    for result in algorithm.learner_group.foreach_learner(_failure_of):
        if (failure := result.get()) is not None:
            raise failure


def _failure_of(learner: _StrictLearner) -> Exception | None:
    """Return the first error of a learner, in a form that can be sent to the driver."""
    failure = learner.first_failure()
    if failure is None:
        return None
    origin = "".join(traceback.format_exception(failure))
    try:
        failure = pickle.loads(cloudpickle.dumps(failure))
    except Exception:  # noqa: BLE001 (whatever pickling a user's exception raises)
        failure = RuntimeError(f"{type(failure).__name__}: {failure}")
    failure.add_note(f"Raised in RLlib's {type(learner).__name__}:\n{origin}")  # pickling drops the traceback
    return failure
