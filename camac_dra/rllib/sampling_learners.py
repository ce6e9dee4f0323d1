"""PPO whose learners play their own environments, as in DD-PPO (Wijmans et al. 2020).

With several learners and no remote env runner, each learner holds an env runner in its own process. Samples
then stay where they were made, and only gradients cross between processes, by the learner group's all-reduce.
"""

import time
import traceback
from collections.abc import Callable
from functools import partial
from typing import Any

import torch
from ray.rllib.algorithms.algorithm import Algorithm
from ray.rllib.algorithms.algorithm_config import AlgorithmConfig
from ray.rllib.core import COMPONENT_RL_MODULE
from ray.rllib.core.learner.learner import Learner
from ray.rllib.utils.metrics import (
    ENV_RUNNER_RESULTS,
    ENV_RUNNER_SAMPLING_TIMER,
    LEARNER_RESULTS,
    LEARNER_UPDATE_TIMER,
    NUM_AGENT_STEPS_SAMPLED,
    NUM_ENV_STEPS_SAMPLED,
    NUM_ENV_STEPS_SAMPLED_LIFETIME,
    TIMERS,
)

from camac_dra.cluster.work_time import WORK_CLOCK
from camac_dra.rllib.failures import on_learners
from camac_dra.training.rollout.worker_pool import STOP_TIMEOUT
from camac_dra.training.worker_start import local_failure
from camac_dra.utils.errors import CamacError, CapabilityError, WorkerStartError
from camac_dra.utils.exits import reporting_exits


def learners_sample(config: AlgorithmConfig) -> bool:
    """Return whether a configuration has its samples made in the learners."""
    is_able = isinstance(config.algo_class, type) and issubclass(config.algo_class, SamplesInLearners)
    return is_able and config.num_learners > 1 and not (config.num_env_runners or config.in_evaluation)


class Sampler:
    """A learner's env runner, and the samples of its next update.

    Attributes:
        runner: to its environments and callbacks, it is the worker with the learner's rank plus 1.
    """

    def __init__(self, learner: Learner, config: AlgorithmConfig) -> None:
        """Build the env runner in the learner's process."""
        self._learner = learner
        self._config = config.copy(copy_frozen=False).env_runners(num_env_runners=config.num_learners)
        self._episodes: list[Any] = []
        self.runner = config.env_runner_cls(config=self._config, worker_index=_learner_number())

    def sample(self, steps_done: int) -> list[Any]:
        """Play this learner's share of a train batch with its current weights, and return the metrics."""
        weights = self._learner.get_state(COMPONENT_RL_MODULE, inference_only=True)[COMPONENT_RL_MODULE]
        self.runner.set_state({COMPONENT_RL_MODULE: weights, NUM_ENV_STEPS_SAMPLED_LIFETIME: steps_done})
        self._episodes, reports = [], []
        missing = self._config.total_train_batch_size // self._config.num_learners
        is_whole = self._config.batch_mode == "complete_episodes"
        while missing > 0:
            self._episodes += self.runner.sample(num_timesteps=None if is_whole else missing)
            reports.append(metrics := self.runner.get_metrics())
            if self._config.count_steps_by == "agent_steps":
                missing -= sum(map(int, metrics[NUM_AGENT_STEPS_SAMPLED].values()))
            else:
                missing -= int(metrics[NUM_ENV_STEPS_SAMPLED])
        return reports

    def update(self, steps_done: int) -> Any:
        """Learn from the samples together with the other learners, and return the metrics."""
        episodes, self._episodes = self._episodes, []
        started = time.monotonic()
        metrics = self._learner.update(
            episodes=episodes,
            timesteps={NUM_ENV_STEPS_SAMPLED_LIFETIME: steps_done},
            num_epochs=self._config.num_epochs,
            minibatch_size=self._config.minibatch_size,
            shuffle_batch_per_epoch=self._config.shuffle_batch_per_epoch,
        )
        WORK_CLOCK.add(time.monotonic() - started)
        return metrics


def on_samplers[Result](algorithm: Algorithm, call: Callable[[Sampler], Result]) -> list[Result]:
    """Return the results of ``call`` in all learners, or raise the first error."""

    def result_or_error(learner: Any) -> Any:
        try:
            with reporting_exits():
                return call(learner.sampler)
        except CamacError as error:
            return error
        except Exception:  # noqa: BLE001 (RLlib would drop this learner, and the others would wait for it)
            return RuntimeError(f"learner {_learner_number()} raised:\n{traceback.format_exc()}")

    return on_learners(algorithm, result_or_error)


def on_env_runners[Result](algorithm: Algorithm, call: Callable[[Any], Result]) -> list[Result]:
    """Call a function with each of training's env runners, and return the results, the driver's first.

    Unlike RLlib's ``foreach_env_runner``, it also reaches those inside learners that sample.
    """
    results = algorithm.env_runner_group.foreach_env_runner(call)
    if learners_sample(algorithm.config):
        results += on_samplers(algorithm, lambda sampler: call(sampler.runner))
    return results


class SamplesInLearners(Algorithm):
    """Mixin for PPO, which changes nothing unless `learners_sample`.

    The local env runner then only supplies the spaces, and receives the weights for ``get_module``.
    """

    def setup(self, config: AlgorithmConfig) -> None:
        """Start RLlib's processes, and the learners' env runners."""
        super().setup(config)
        try:
            self._start_samplers()
        except BaseException:
            self.cleanup()
            raise

    def training_step(self) -> None:
        """Sample, and then learn. These are two calls, so that no learner waits for one that has failed."""
        if not learners_sample(self.config):
            super().training_step()
            return
        with self.metrics.log_time((TIMERS, ENV_RUNNER_SAMPLING_TIMER)):
            by_learner = on_samplers(self, partial(Sampler.sample, steps_done=self._steps_sampled()))
            self.metrics.aggregate([each for own in by_learner for each in own], key=ENV_RUNNER_RESULTS)
        with self.metrics.log_time((TIMERS, LEARNER_UPDATE_TIMER)):
            results = on_samplers(self, partial(Sampler.update, steps_done=self._steps_sampled()))
            self.metrics.aggregate(results, key=LEARNER_RESULTS)
        self.env_runner_group.sync_weights(
            from_worker_or_learner_group=self.learner_group, inference_only=True
        )

    def add_module(self, *args: Any, **kwargs: Any) -> Any:
        """Add a policy as RLlib does. The learners' env runners start anew."""
        is_everywhere = kwargs.get("add_to_learners", True) and kwargs.get("add_to_env_runners", True)
        if learners_sample(self.config) and not is_everywhere:
            raise CapabilityError("add_module: learners that sample share all policies, so omit add_to_*")
        spec = super().add_module(*args, **kwargs)
        self._start_samplers()
        return spec

    def remove_module(self, *args: Any, **kwargs: Any) -> Any:
        """Remove a policy as RLlib does. The learners' env runners start anew."""
        spec = super().remove_module(*args, **kwargs)
        self._start_samplers()
        return spec

    def cleanup(self) -> None:
        """Close the learners' environments, and end RLlib's processes."""
        if learners_sample(self.config) and self.learner_group is not None:
            self.learner_group.foreach_learner(_stop_sampler, timeout_seconds=STOP_TIMEOUT)
        super().cleanup()

    def _steps_sampled(self) -> int:
        return int(self.metrics.peek((ENV_RUNNER_RESULTS, NUM_ENV_STEPS_SAMPLED_LIFETIME), default=0))

    def _start_samplers(self) -> None:
        if not learners_sample(self.config):
            return
        config = self.config.copy(copy_frozen=False)
        if config.seed is not None:  # new env runners must not repeat the first episodes
            config.debugging(seed=config.seed + self._steps_sampled())
        on_learners(self, partial(_start_sampler, config=config))


def _learner_number() -> int:
    """Return the number of this process's learner, from 1."""
    return int(torch.distributed.get_rank()) + 1


def _start_sampler(learner: Any, config: AlgorithmConfig) -> WorkerStartError | None:
    _stop_sampler(learner)
    try:
        learner.sampler = Sampler(learner, config)
    except (Exception, SystemExit) as error:  # noqa: BLE001 (a simulator can raise anything)
        return local_failure(f"learner {_learner_number()}", error)
    return None


def _stop_sampler(learner: Any) -> None:
    if sampler := vars(learner).pop("sampler", None):
        sampler.runner.stop()
