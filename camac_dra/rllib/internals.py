"""All uses of RLlib's private names other than overrides, each with the reason why no public API will do.

``tests/rllib/test_internals.py`` checks each against the installed RLlib.
"""

import threading
import traceback
from collections.abc import Callable
from typing import Any

import torch
from ray.rllib.algorithms.algorithm import Algorithm
from ray.rllib.algorithms.algorithm_config import AlgorithmConfig
from ray.rllib.core.learner.learner import Learner
from ray.rllib.core.learner.learner_group import LearnerGroup
from ray.rllib.core.learner.training_data import TrainingData
from ray.rllib.env.env_runner_group import EnvRunnerGroup
from ray.rllib.env.multi_agent_env_runner import MultiAgentEnvRunner
from ray.rllib.policy.sample_batch import MultiAgentBatch
from ray.tune import registry


class LazyLogFolder(Algorithm):
    """An algorithm that creates its folder in ``~/ray_results`` only when a program asks for ``logdir``.

    RLlib has no setting for this folder, and writes nothing into it. Tune's trials keep their own folders.
    """

    def _setup_logdir(self) -> None:
        if self._storage is not None:  # a trial
            super()._setup_logdir()

    @property
    def logdir(self) -> str | None:
        """The algorithm's folder; None while RLlib starts the env runners, which do not use it."""
        if self._logdir is None and self.learner_group is not None:
            super()._setup_logdir()
        return self._logdir


def lock_metrics(algorithm: Algorithm) -> None:
    """Let training and a parallel evaluation log at once. RLlib's own lock on their metrics does nothing."""
    algorithm.metrics._threading_lock = threading.RLock()


def custom_connectors(config: AlgorithmConfig) -> list[str]:
    """Return the names of the connector settings that the user has set. RLlib has only setters for them."""
    settings = {
        "env_to_module_connector": config._env_to_module_connector,
        "module_to_env_connector": config._module_to_env_connector,
        "learner_connector": config._learner_connector,
    }
    return [name for name, factory in settings.items() if factory is not None]


def registered_creator(name: str) -> Callable[..., Any] | None:
    """Return the creator that ``register_env`` has stored under ``name``. Tune has no public getter."""
    if not registry._global_registry.contains(registry.ENV_CREATOR, name):
        return None
    return registry._global_registry.get(registry.ENV_CREATOR, name)


def connector_pipelines(runner: MultiAgentEnvRunner) -> tuple[Any, Any]:
    """Return the env-to-module and module-to-env pipelines. `get_state` lacks the connectors' classes."""
    return runner._env_to_module, runner._module_to_env


def healthy_actors(group: EnvRunnerGroup | LearnerGroup) -> list[Any]:
    """Return a group's healthy remote actors. Its own calls cannot be awaited singly or cancelled."""
    manager = group._worker_manager
    return [manager.actors()[index] for index in manager.healthy_actor_ids()]


def unhealthy_actors(group: EnvRunnerGroup) -> dict[int, Any]:
    """Return the env runners that are down, by index. The group's own calls hide the reason."""
    healthy = group.healthy_env_runner_ids()
    return {index: actor for index, actor in group._worker_manager.actors().items() if index not in healthy}


def group_behind(error: BaseException) -> EnvRunnerGroup | None:
    """Return the group in which ``error`` was raised. An algorithm that fails to build returns no handles."""
    owners = (frame.f_locals.get("self") for frame, _ in traceback.walk_tb(error.__traceback__))
    return next((owner for owner in owners if isinstance(owner, EnvRunnerGroup)), None)


def runner_seed(runner: MultiAgentEnvRunner) -> int | None:
    """Return the seed that RLlib derives from ``config.seed`` for this runner, and does not publish."""
    return runner._seed


def runner_device(runner: MultiAgentEnvRunner) -> torch.device:
    """Return the device of the runner's modules. Only learners have a public property for it."""
    return runner._device


def runner_callbacks(runner: MultiAgentEnvRunner) -> list[Any]:
    """Return the callback objects. New ones from the configuration would not share their state."""
    return runner._callbacks


def needs_reset(runner: MultiAgentEnvRunner) -> bool:
    """Return whether the next sample begins new episodes, which `Algorithm.remove_module` can ask for."""
    return runner._needs_initial_reset


def set_needs_reset(runner: MultiAgentEnvRunner, needed: bool) -> None:
    """Set the flag that `needs_reset` returns."""
    runner._needs_initial_reset = needed


def log_episode(
    runner: MultiAgentEnvRunner,
    length: int,
    seconds: float,
    agent_returns: dict[str, float],
    module_returns: dict[str, float],
    agent_steps: dict[str, int],
) -> None:
    """Log an episode with RLlib's keys and windows. Its public ``get_metrics`` needs episode objects."""
    total = sum(agent_returns.values())
    runner._log_episode_metrics(length, total, seconds, agent_returns, module_returns, agent_steps)


def make_train_batch(learner: Learner, training_data: TrainingData) -> MultiAgentBatch:
    """Run the learner's connectors. The public ``update`` would also learn from the batch."""
    return learner._make_batch_if_necessary(training_data=training_data)


def watch_remote_results(group: EnvRunnerGroup, watch: Callable[[Any], None]) -> None:
    """Call ``watch`` with the value of each successful remote call to ``group``, before RLlib uses it.

    RLlib has no hook for these values. Only this group is patched, and errors of ``watch`` reach its caller.
    """
    manager = group._worker_manager
    fetch = manager._fetch_result

    def fetch_and_watch(**kwargs: Any) -> Any:
        ready, results = fetch(**kwargs)
        for result in results:
            if result.ok:
                watch(result.get())
        return ready, results

    manager._fetch_result = fetch_and_watch


def add_pending_runners(group: EnvRunnerGroup, count: int) -> list[Any]:
    """Add env runners that RLlib leaves out until it has restored them, and return their handles.

    The public ``add_workers`` declares them healthy at once, so sampling would wait until they have cores.
    """
    first = group.num_remote_env_runners() + 1
    group.add_workers(count)
    for index in range(first, first + count):
        mark_unhealthy(group, index)
    return [group._worker_manager.actors()[index] for index in range(first, first + count)]


def mark_unhealthy(group: EnvRunnerGroup, index: int) -> None:
    """Leave an env runner out until RLlib has restored it. RLlib itself does so only after a failed call."""
    group._worker_manager.set_actor_state(index, healthy=False)
