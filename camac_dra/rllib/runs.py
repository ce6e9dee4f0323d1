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
from ray.rllib.algorithms.appo import APPOConfig
from ray.rllib.algorithms.dqn import DQNConfig
from ray.rllib.algorithms.impala import IMPALAConfig
from ray.rllib.algorithms.ppo import PPOConfig
from ray.rllib.algorithms.sac import SACConfig
from ray.rllib.callbacks.callbacks import RLlibCallback
from ray.rllib.core.columns import Columns
from ray.rllib.env.env_context import EnvContext

from camac_dra.coordination.agreement import make_agreement
from camac_dra.environment.adapters.rllib import RLlibEnvironment
from camac_dra.environment.vector_api import VectorMultiAgentEnvironment
from camac_dra.models.acting import JointPolicy
from camac_dra.models.actor import Actor
from camac_dra.models.files import tensors_to_arrays, to_plain
from camac_dra.models.policy_loading import joint_policy
from camac_dra.models.team import PolicyMapping
from camac_dra.rllib.arrays import APPOArrays, IMPALAArrays, PPOArrays
from camac_dra.rllib.auctions import PPOAuctions
from camac_dra.rllib.conflicts import ConflictResolution
from camac_dra.rllib.episodes import ACTIVE, ArrayEpisodes
from camac_dra.rllib.modules import NETWORK, NetworkSpec
from camac_dra.rllib.scaling import ObservationScaling
from camac_dra.rllib.strict import (
    EnvRunnersDownError,
    make_strict,
    raise_learner_failure,
    raise_without_env_runners,
)
from camac_dra.training.algorithms.learner import FINAL_RATE_FRACTION, total_env_steps
from camac_dra.training.algorithms.optimization import LearningScheduler
from camac_dra.training.algorithms.ppo import VALUE_WEIGHT
from camac_dra.training.environments import vector_factory
from camac_dra.training.metrics import CONFLICTS, Counters
from camac_dra.training.rollout.monitors import ExperienceMonitor
from camac_dra.training.rollout.outage import OutageTimer
from camac_dra.utils.config.requirements import sampled
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.schema import RLLIB_TYPES, Config
from camac_dra.utils.schema.algorithms import AUCTION_PPO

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
_TRAINING_SETTINGS = (
    "learning_rate",
    "gamma",
    "double",
    "dueling",
    "target_update_freq",
    "target_update_rate",
)
_SCHEDULE_SEGMENTS = 20  # segments per schedule; RLlib interpolates each linearly

logger = logging.getLogger(__name__)


class RunEnvironment(RLlibEnvironment):
    """An `RLlibEnvironment` that is configured from the full `Config` of a training run.

    It uses the ``environment`` section, and also two settings from other sections: the protocol by which
    agents reach agreement, ``training.deferral_price`` and ``training.switch_cost``.
    """

    def __init__(self, config: EnvContext) -> None:
        """Create the environment from the `Config` in ``config["run"]``."""
        run: Config = config["run"]
        settings = run.model_dump(include={"environment": True, "training": {"check_memory"}})
        problem = EnvContext(settings, config.worker_index, num_workers=config.num_workers)
        super().__init__(problem, make_agreement(run))
        self.core.set_deferral_price(run.training.deferral_price)
        self.core.switch_cost = run.training.switch_cost

    @staticmethod
    def vectorized(
        config: Mapping[str, Any], num_envs: int, seed: int, **options: Any
    ) -> VectorMultiAgentEnvironment:
        """Return the run's vector environment, which may be a third-party one."""
        return vector_factory(config["run"])(num_envs, seed, **options)


class EpisodeMeasures(RLlibCallback):
    """Callback that reports the metrics of each episode."""

    def on_episode_end(self, *, env: Any, env_index: int, metrics_logger: Any, **kwargs: Any) -> None:
        """Add the episode's metrics to the training results."""
        measures = env.envs[env_index].unwrapped.episode_measures
        metrics_logger.log_value("measures", dict(measures), reduce="item_series")


class ExperienceChecks(RLlibCallback):
    """Callback that reports constant signals and clips outlying rewards, in samples stored as arrays."""

    def __init__(self) -> None:
        super().__init__()
        self._monitor: ExperienceMonitor | None = None
        self._fragments = 0

    def on_sample_end(
        self, *, env_runner: Any, metrics_logger: Any, samples: list[Any], **kwargs: Any
    ) -> None:
        """Add any warnings to the training results."""
        for episodes in (sample for sample in samples if isinstance(sample, ArrayEpisodes)):
            if self._monitor is None:
                run = env_runner.config.env_config["run"]
                self._monitor = ExperienceMonitor(run, env_runner.env.core.agent_ids, env_runner.worker_index)
            self._fragments += 1
            columns = episodes.columns
            observations, rewards, active = columns[Columns.OBS], columns[Columns.REWARDS], columns[ACTIVE]
            for warning in self._monitor.check(self._fragments, observations, rewards, active, episodes.done):
                metrics_logger.log_value("warnings", warning, reduce="item_series")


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
            self.returns = np.array([[agent_returns[agent] for agent in self.team.agent_ids]])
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


# From the project's settings to RLlib's


def algorithm_config(run: Config, team: PolicyMapping, steps_done: int = 0) -> AlgorithmConfig:
    """Return the RLlib configuration for a run that has completed ``steps_done`` environment steps."""
    model = run.model
    training = run.training
    policy_by_agent = {
        agent: team.policies[index] for agent, index in zip(team.agent_ids, team.assignment, strict=True)
    }
    network = model.model_dump(exclude_defaults=True, exclude=set(_TRAINING_SETTINGS))
    if model.type in RLLIB_TYPES.values():
        del network["type"]
    callbacks: list[type[RLlibCallback]] = [EpisodeMeasures, ExperienceChecks]
    callbacks += [ConflictResolution] * (run.environment.factory is None)
    callbacks += [ObservationScaling] * training.normalize_observations
    num_envs, steps = sampled(run)
    total_envs = num_envs * max(1, training.num_workers)
    if training.num_learners > total_envs:
        raise ConfigurationError(
            f"training.num_learners: must be at most the total number of environments ({total_envs}), got "
            f"{training.num_learners}. Lower training.num_learners, or raise training.num_envs (the number "
            "of environments per sampling process)"
        )

    classes = _RECURRENT_CONFIG_CLASSES if model.recurrent_size else _CONFIG_CLASSES
    config: AlgorithmConfig = classes[training.algorithm]()
    config.environment(RunEnvironment, env_config={"run": run}, disable_env_checking=True)
    config.multi_agent(
        policies=set(team.policies), policy_mapping_fn=lambda agent, *_, **__: policy_by_agent[agent]
    )
    settings = {NETWORK: network, "max_seq_len": 20, "shows_rows": team.rows}
    config.rl_module(rl_module_spec=NetworkSpec(model_config=settings))
    config.callbacks(callbacks)
    make_strict(config)
    config.env_runners(num_env_runners=training.num_workers, num_envs_per_env_runner=num_envs)
    config.learners(num_learners=training.num_learners, num_gpus_per_learner=training.num_gpus)
    # A resumed run must not repeat its first episodes.
    config.debugging(seed=(training.seed + steps_done) % 2**32)
    config.reporting(
        min_time_s_per_iteration=0,
        min_sample_timesteps_per_iteration=total_envs * steps,
        metrics_num_episodes_for_smoothing=total_envs,
    )
    config.training(gamma=model.gamma, grad_clip=training.grad_clip, grad_clip_by="global_norm")

    kind = training.learning_rate_schedule
    rate = model.learning_rate
    rates = _schedule(
        run, steps_done, kind, rate, FINAL_RATE_FRACTION * rate if kind == "exponential" else 0.0
    )
    if training.algorithm in ("DQN", "SAC"):
        _configure_off_policy(config, run, rates, steps_done)
        return config
    entropy_schedule = _schedule(
        run, steps_done, "linear", training.entropy_coeff, training.entropy_coeff_end
    )
    config.training(lr=rates, entropy_coeff=entropy_schedule, vf_loss_coeff=VALUE_WEIGHT)
    if training.algorithm != "IMPALA":
        config.training(clip_param=training.clip_param, use_kl_loss=False)
    if not isinstance(config, PPOConfig):
        config.env_runners(rollout_fragment_length=steps)
        config.training(train_batch_size_per_learner=num_envs * steps, num_epochs=training.num_epochs or 1)
        return config
    # Arrays count agent-steps.
    rows = total_envs * steps * (1 if model.recurrent_size else len(team.agent_ids))
    rows //= max(1, training.num_learners)
    if isinstance(config, PPOAuctions):
        config.training(rollouts_per_problem=training.rollouts_per_problem)
    else:
        config.training(lambda_=training.gae_lambda, vf_clip_param=float("inf"))
    config.training(train_batch_size_per_learner=rows, minibatch_size=min(training.batch_size, rows))
    config.training(num_epochs=training.num_epochs or 4)
    return config


def _configure_off_policy(config: AlgorithmConfig, run: Config, rates: Any, steps_done: int) -> None:
    """Apply the settings specific to DQN and SAC."""
    training = run.training
    model = run.model
    buffer = {"type": "MultiAgentEpisodeReplayBuffer", "capacity": training.replay_buffer_size}
    config.env_runners(rollout_fragment_length=1)
    config.training(
        replay_buffer_config=buffer,
        train_batch_size_per_learner=training.batch_size,
        num_steps_sampled_before_learning_starts=training.batch_size,
        n_step=training.n_step,
        tau=model.target_update_rate or 0.01,
        target_network_update_freq=model.target_update_freq,
    )
    if training.algorithm == "SAC":
        config.training(actor_lr=rates, critic_lr=rates, alpha_lr=rates, lr=None)
        return
    decay_steps = total_env_steps(run) // 5  # steps over which epsilon decays
    decay = LearningScheduler("linear", training.epsilon_start, training.epsilon_end, duration=decay_steps)
    epsilon = [[0, decay.value(steps_done)], [max(1, decay_steps - steps_done), training.epsilon_end]]
    config.training(lr=rates, double_q=model.double, dueling=model.dueling, epsilon=epsilon)


def _schedule(run: Config, steps_done: int, kind: str, start: float, end: float) -> Any:
    """Return an RLlib schedule for a hyperparameter that moves from ``start`` to ``end`` over the whole run.

    RLlib counts steps from 0 again when a run is resumed. The returned schedule therefore skips the first
    ``steps_done`` environment steps, which are already complete. If the hyperparameter never changes, the
    result is a plain number.
    """
    if kind == "constant" or start == end:
        return start
    total = total_env_steps(run)
    scheduler = LearningScheduler(kind, start, end, duration=total)
    remaining = max(_SCHEDULE_SEGMENTS, total - steps_done)
    return [
        [
            remaining * i // _SCHEDULE_SEGMENTS,
            scheduler.value(steps_done + remaining * i / _SCHEDULE_SEGMENTS),
        ]
        for i in range(_SCHEDULE_SEGMENTS + 1)
    ]


_CONFIG_CLASSES: dict[str, type[AlgorithmConfig]] = {
    "PPO": PPOArrays,
    AUCTION_PPO: PPOAuctions,
    "APPO": APPOArrays,
    "IMPALA": IMPALAArrays,
    "DQN": DQNConfig,
    "SAC": SACConfig,
}
_RECURRENT_CONFIG_CLASSES: dict[str, type[AlgorithmConfig]] = {
    "PPO": PPOConfig,
    "APPO": APPOConfig,
    "IMPALA": IMPALAConfig,
}
