"""The trainer selected by ``training.trainer: rllib``.

It trains one of RLlib's algorithms, and writes the same kind of run folder as the project's own trainer.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from dataclasses import asdict
from typing import Any

import numpy as np
import torch
from ray.rllib.algorithms.algorithm import Algorithm
from ray.rllib.algorithms.algorithm_config import AlgorithmConfig

from camac_dra.models.acting import JointPolicy
from camac_dra.models.actor import Actor
from camac_dra.models.files import tensors_to_arrays, to_plain
from camac_dra.models.policy_loading import joint_policy
from camac_dra.models.team import PolicyMapping
from camac_dra.rllib.internals import healthy_actors
from camac_dra.rllib.run_config import algorithm_config
from camac_dra.rllib.strict import (
    EnvRunnersDownError,
    raise_learner_failure,
    raise_without_env_runners,
)
from camac_dra.training.metrics import CONFLICTS, Counters
from camac_dra.training.rollout.outage import OutageTimer
from camac_dra.utils.schema import Config

# The project's metric names, mapped to RLlib's
_METRIC_KEYS = {
    "loss": "total_loss",
    "policy_loss": "policy_loss",
    "value_loss": "vf_loss",
    "entropy": "entropy",
    "explained_variance": "vf_explained_var",
    "gradient_norm": "gradients_default_optimizer_global_norm",
    "learning_rate": "default_optimizer_learning_rate",
    "q_value": "qf_mean",
    "td_error": "td_error_mean",
    "temperature": "alpha_value",
}

logger = logging.getLogger(__name__)


class RLlibTraining:
    """Adapter that lets `TrainingLoop` train an RLlib algorithm.

    A resumed run starts new episodes, and DQN and SAC start with an empty replay buffer.

    Attributes:
        team: the agents and their policy mapping.
        counters: training progress.
        episodes: metrics of the episodes that ended in the last iteration.
        returns: (1, N) mean return of each agent over recent episodes.
        stopping: set when the process is about to exit; the current iteration always completes.
    """

    def __init__(self, config: Config, team: PolicyMapping) -> None:
        """Build the algorithm. Ray must be running."""
        self._run = config
        self.team = team
        self.counters = Counters()
        self.episodes = list[dict[str, float]]()
        self.returns = np.zeros((0, len(team.agent_ids)))
        self.stopping = False
        self._latest: dict[str, Any] | None = None
        self._outage = OutageTimer(config.training)
        self.rllib: Algorithm = _build(algorithm_config(config, team))

    @property
    def num_envs(self) -> int:
        """Number of environments per sampling process."""
        return int(self.rllib.config.num_envs_per_env_runner)

    def train(self) -> dict[str, Any]:
        """Run one RLlib iteration and return its result, using the project's metric names.

        Environment and network errors from any process are raised here. If all sampling processes are down,
        the result is ``{}`` and the counters are unchanged.

        Raises:
            ClusterError: all sampling processes stayed down past the deadline of `OutageTimer`.
            TrainingDivergedError: a loss, gradients or weights are not finite.
        """
        previous = self._latest
        self._latest = None
        try:
            result = self.rllib.train()
        except EnvRunnersDownError:
            self._latest = previous  # the last iteration's score belongs to these weights
            self._outage.check()
            return {}
        except Exception:
            raise_learner_failure(self.rllib)  # non-finite weights make sampling fail too
            raise
        self._outage.reset()
        raise_learner_failure(self.rllib)
        runner_results = result["env_runners"]
        for warning in _logged_items(runner_results, "warnings"):
            logger.warning("%s", warning)
        self.episodes = _logged_items(runner_results, "measures")
        agent_returns = runner_results.get("agent_episode_returns_mean", {})
        if agent_returns:
            self.returns = np.array([[agent_returns.get(agent, 0.0) for agent in self.team.agent_ids]])
        self.counters.iterations += 1
        self.counters.env_steps += int(runner_results.get("num_env_steps_sampled", 0))
        self.counters.agent_steps += int(sum(runner_results.get("num_agent_steps_sampled", {}).values()))
        self.counters.episodes += len(self.episodes)
        learners = {
            policy: {
                name: learner_results[key] for name, key in _METRIC_KEYS.items() if key in learner_results
            }
            for policy, learner_results in result.get("learners", {}).items()
            if policy in self.team.policies
        }
        return {**result, "learners": learners, CONFLICTS: runner_results.get(CONFLICTS, {})}

    def joint_policy(self) -> JointPolicy:
        """Return a snapshot of the current policies for inference."""
        return joint_policy(self._run, self.team, self._learner_state()["weights"])

    def workers(self) -> list[Any]:
        """Return the Ray actors of the healthy env runners."""
        return healthy_actors(self.rllib.env_runner_group)

    def get_training_state(self) -> dict[str, Any]:
        """Return weights, optimisers and counters."""
        return {"learner": dict(self._learner_state()), "counters": asdict(self.counters)}

    def _learner_state(self) -> dict[str, Any]:
        """Return the learner's weights and optimiser state, fetching them at most once per iteration.

        APPO and IMPALA keep learning in the background between iterations. The result is cached so that all
        callers see the same state until the next iteration.
        """
        if self._latest is not None:
            return self._latest
        state = self.rllib.learner_group.get_state()["learner"]
        raise_learner_failure(self.rllib)
        weights = {  # copied, because arrays from other processes are read-only
            policy: {name.removeprefix("actor."): torch.tensor(value) for name, value in arrays.items()}
            for policy, arrays in state["rl_module"].items()
        }
        self._latest = {"weights": to_plain(weights), "optimizers": to_plain(state["optimizer"])}
        return self._latest

    def set_training_state(self, state: dict[str, Any]) -> None:
        """Restore a state from ``get_training_state``. An incompatible state may raise any exception."""
        self.counters = Counters(**state["counters"])
        self._latest = None
        self.rllib.stop()
        # RLlib restarts its step count at 0, so the schedules must be shifted by the completed steps.
        self.rllib = _build(algorithm_config(self._run, self.team, self.counters.env_steps))
        learner = state["learner"]
        group = self.rllib.learner_group
        weights = {
            policy: {
                f"actor.{name}" if name.startswith(Actor.INFERENCE_PREFIXES) else name: value
                for name, value in arrays.items()
            }
            for policy, arrays in tensors_to_arrays(learner["weights"]).items()
        }
        group.set_state({"learner": {"rl_module": weights, "optimizer": learner["optimizers"]}})
        self.rllib.env_runner_group.sync_weights(from_worker_or_learner_group=group, inference_only=True)

    def lost_on_resume(self) -> str | None:
        """Return a message that tells the user which training state is lost when a run is resumed.

        An example is DQN's replay buffer. The result is None before the first iteration.
        """
        if not self.counters.iterations:
            return None
        replays = self._run.training.algorithm in ("DQN", "SAC")
        return "RLlib resumes with new episodes" + " and an empty replay buffer" * replays

    def stop(self) -> None:
        """Stop all of the algorithm's processes."""
        self.rllib.stop()


def _logged_items(results: Mapping[str, Any], key: str) -> list[Any]:
    """Return an ``item_series`` as a list. RLlib's `MetricsLogger.compile` unwraps a series of one item."""
    items = results.get(key, [])
    return items if isinstance(items, list) else [items]


def _build(config: AlgorithmConfig) -> Algorithm:
    """Build the algorithm. If its remote env runners fail to start, raise their original error."""
    try:
        algorithm = config.build_algo()
    except IndexError:
        # RLlib dropped all runners and had none left to query for the spaces. It raises the runners' original
        # error only if restarts are disabled.
        config.copy(copy_frozen=False).fault_tolerance(restart_failed_env_runners=False).build_algo().stop()
        raise
    raise_without_env_runners(algorithm)
    return algorithm
