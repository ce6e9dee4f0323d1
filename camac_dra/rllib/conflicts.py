"""RLlib callback for conflict resolution and conflict metrics."""

from collections import deque
from collections.abc import Callable
from functools import cached_property
from typing import Any

import numpy as np
from ray.rllib.callbacks.callbacks import RLlibCallback

from camac_dra.environment.allocation import get_mechanism
from camac_dra.environment.third_party.conflicts import (
    FAIRNESS,
    GAVE_WAY,
    RATE,
    ClaimSettings,
    conflict_metrics,
    gave_way_by_agent,
)
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.rllib.env_runner import ArrayEnv
from camac_dra.training.episode_means import mean_episode_metrics
from camac_dra.training.metrics import CONFLICTS
from camac_dra.utils.errors import ConfigurationError

_WINDOW = 100  # episodes


class ConflictResolution(RLlibCallback):
    """Callback that resolves conflicting requests with a strategy and reports conflict metrics.

    ::

        config.callbacks(partial(ConflictResolution, "weighted_random"))

    ``result["env_runners"]["conflicts"]`` holds these metrics of an env runner's recent episodes together:

    - ``rate``: the fraction of steps in which the agents requested more than a capacity limit allows. It is
      computed for each limit, and then averaged over the limits. In a shop, it is the fraction of the
      operations that had to wait.
    - ``fairness``: Jain's index of the service that the agents received.
    - ``gave_way``: for each agent, the fraction of the requested amount that was not granted.

    In your own environment, docs/coordination.md defines them, and `PPOArrays.claims` is required.
    Tune and the ``train`` command also write these metrics to TensorBoard.
    """

    def __init__(self, strategy: str | Callable[..., Any] | None = None) -> None:
        """Use ``strategy`` to resolve conflicts in all env runners, including evaluation runners.

        ``strategy`` is one of `camac_dra.environment.allocation.STRATEGIES`, a `ConflictResolver`, a
        function (see `CustomMechanism`), or a dotted path. None keeps the environment's configured mechanism.

        Raises:
            AllocationError, ConfigurationError: the strategy is unknown.
        """
        if strategy is not None:
            get_mechanism(strategy)
        self.strategy = strategy

    def on_environment_created(self, *, env: Any, env_runner: Any = None, **kwargs: Any) -> None:
        """Install the conflict resolution strategy in every environment."""
        cores = [env.core] if _has_claims(env) else [each.unwrapped for each in env.envs]
        try:
            for core in dict.fromkeys(getattr(core, "core", core) for core in cores):
                self._install(core)
        except ConfigurationError as error:
            if not getattr(env_runner, "worker_index", 0):
                raise
            # Defer to `on_algorithm_init`: RLlib would drop this runner and then fail with an IndexError.
            env_runner.resolver_error = error

    def _install(self, core: Any) -> None:
        if not isinstance(core, VectorEnvironment) and not isinstance(
            getattr(core, "claims", None), ClaimSettings
        ):
            raise ConfigurationError(
                "callbacks: ConflictResolution needs to know what an action claims. With your own "
                "environment, use a configuration with arrays, such as PPOArrays, and call its claims()"
            )
        if self.strategy is not None:
            core.set_mechanism(self.strategy)

    def on_algorithm_init(self, *, algorithm: Any, **kwargs: Any) -> None:
        """Raise `ConfigurationError` if a remote env runner failed to set up the conflict resolution."""
        for group in filter(None, (algorithm.env_runner_group, algorithm.eval_env_runner_group)):
            for error in group.foreach_env_runner(lambda runner: getattr(runner, "resolver_error", None)):
                if error is not None:
                    algorithm.cleanup()
                    raise error

    @cached_property
    def _episodes(self) -> deque[dict[str, float]]:
        """The metrics of the latest episodes."""
        return deque(maxlen=_WINDOW)

    @cached_property
    def _requests(self) -> deque[np.ndarray]:
        """The amounts (2, N) that were denied and requested in the latest episodes of a built-in problem."""
        return deque(maxlen=_WINDOW)

    def on_episode_end(self, *, env: Any, env_index: int, **kwargs: Any) -> None:
        """Record the conflicts of an episode."""
        if _has_claims(env):
            self._episodes.append(conflict_metrics(env.stand_ins[env_index].episode_measures))
            return
        finished = env.envs[env_index].unwrapped
        self._episodes.append({key: finished.episode_measures[key] for key in (RATE, FAIRNESS, "demanded")})
        self._requests.append(np.stack([finished.gave_way * finished.requested, finished.requested]))
        self._agent_ids: list[str] = finished.core.agent_ids

    def on_sample_end(self, *, metrics_logger: Any, **kwargs: Any) -> None:
        """Log the conflict metrics of the recent episodes."""
        if not self._episodes:
            return
        means = mean_episode_metrics(self._episodes)
        by_agent = gave_way_by_agent(means)
        if self._requests:
            denied, requested = np.sum(self._requests, axis=0)
            shares = np.divide(denied, requested, out=np.zeros_like(denied), where=requested > 0.0)
            by_agent = dict(zip(self._agent_ids, shares.tolist(), strict=True))
        conflicts = {"rate": means[RATE], "fairness": means[FAIRNESS], GAVE_WAY: by_agent}
        metrics_logger.log_dict(conflicts, key=CONFLICTS, window=1)


def _has_claims(env: Any) -> bool:
    return isinstance(env, ArrayEnv) and isinstance(getattr(env.core, "claims", None), ClaimSettings)
