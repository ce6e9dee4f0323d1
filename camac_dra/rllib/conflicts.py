"""Conflicts in RLlib's trainings: who settles them, and what came of it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import numpy as np
from ray.rllib.callbacks.callbacks import RLlibCallback

from camac_dra.environment.allocation import get_mechanism
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.utils.errors import ConfigurationError


class ConflictResolution(RLlibCallback):
    """Has requests that collide settled by a strategy, and reports conflicts, fairness and who gave way.

    ::

        config.callbacks(partial(ConflictResolution, "weighted_random"))

    Results are in ``result["env_runners"]["conflicts"]``, means over the latest episodes: ``rate`` (share of
    steps and capacities where more was asked for than there was), ``fairness`` (Jain's index of who was
    served) and, by agent, ``gave_way`` (share of what it asked for that it was not granted). Tune writes
    them for TensorBoard too.
    """

    def __init__(self, strategy: str | Callable[..., Any] | None = None) -> None:
        """Settle conflicts by ``strategy`` in all env runners, those that evaluate included.

        It is one of `camac_dra.environment.allocation.STRATEGIES`, or a function of the user's own or its
        dotted path, see `CustomMechanism`; None: as the environment is configured.

        Raises:
            AllocationError, ConfigurationError: there is no such strategy.
        """
        if strategy is not None:
            get_mechanism(strategy)
        self.strategy = strategy

    def on_environment_created(self, *, env: Any, env_runner: Any = None, **kwargs: Any) -> None:
        """Give every copy its resolver."""
        try:
            for core in dict.fromkeys(getattr(copy.unwrapped, "core", copy.unwrapped) for copy in env.envs):
                self._install(core)
        except ConfigurationError as error:
            if not getattr(env_runner, "worker_index", 0):
                raise
            # RLlib would drop this runner and then fail with an IndexError: `on_algorithm_init` raises it.
            env_runner.refused_resolver = error

    def _install(self, core: Any) -> None:
        if not isinstance(core, VectorEnvironment):
            raise ConfigurationError(
                "callbacks: ConflictResolution needs the allocation problem, RLlibEnvironment, got "
                f"{type(core).__name__}"
            )
        if self.strategy is not None:
            core.set_mechanism(self.strategy)

    def on_algorithm_init(self, *, algorithm: Any, **kwargs: Any) -> None:
        """Raise the `ConfigurationError` of a remote env runner on which the resolver failed its trial."""
        for group in filter(None, (algorithm.env_runner_group, algorithm.eval_env_runner_group)):
            for error in group.foreach_env_runner(lambda runner: getattr(runner, "refused_resolver", None)):
                if error is not None:
                    algorithm.cleanup()
                    raise error

    def on_episode_end(self, *, env: Any, env_index: int, metrics_logger: Any, **kwargs: Any) -> None:
        """Report the episode's conflicts."""
        played = env.envs[env_index].unwrapped
        gave_way: np.ndarray = played.gave_way  # (N,)
        conflicts = {
            "rate": played.episode_measures["conflict_rate"],
            "fairness": played.episode_measures["jain"],
            "gave_way": dict(zip(played.core.agent_ids, gave_way.tolist(), strict=True)),
        }
        metrics_logger.log_dict(conflicts, key="conflicts", window=100)
