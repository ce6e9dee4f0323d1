"""The translation of a run's settings into an RLlib configuration."""

import math
from typing import Any

from ray.rllib.algorithms.algorithm_config import AlgorithmConfig
from ray.rllib.algorithms.appo import APPOConfig
from ray.rllib.algorithms.dqn import DQNConfig
from ray.rllib.algorithms.impala import IMPALAConfig
from ray.rllib.algorithms.ppo import PPO, PPOConfig
from ray.rllib.algorithms.sac import SACConfig
from ray.rllib.callbacks.callbacks import RLlibCallback
from ray.rllib.core.rl_module.multi_rl_module import MultiRLModuleSpec
from ray.rllib.core.rl_module.torch import TorchRLModule

from camac_dra.config.requirements import sampled
from camac_dra.config.schema import RLLIB_TYPES, Config
from camac_dra.config.schema.algorithms import AUCTION_PPO
from camac_dra.models.seeds import policy_seed, seeded_torch
from camac_dra.models.team import PolicyMapping
from camac_dra.rllib.arrays import APPOArrays, IMPALAArrays, PPOArrays
from camac_dra.rllib.auctions import AUCTION_OPTIONS, PPOAuctions
from camac_dra.rllib.conflicts import ConflictResolution
from camac_dra.rllib.internals import LazyLogFolder
from camac_dra.rllib.learners import RepeatedBatches, WholeEpochs
from camac_dra.rllib.module_parts import CRITIC, KINDS, NETWORK, PICTURE
from camac_dra.rllib.modules import NetworkSpec
from camac_dra.rllib.muon import MuonLearner
from camac_dra.rllib.run_sampling import (
    STEPS_DONE,
    TEAM,
    EpisodeMeasures,
    ExperienceChecks,
    NumberedEnvironment,
    RunEnvironment,
    RunThreads,
    TimedEnvRunner,
)
from camac_dra.rllib.sampling_learners import SamplesInLearners, learners_sample
from camac_dra.rllib.scaling import ClippedScaling, ObservationScaling
from camac_dra.rllib.strict import make_strict, with_mixin
from camac_dra.training.algorithms.learner import FINAL_RATE_FRACTION, total_env_steps
from camac_dra.training.algorithms.optimization import LearningScheduler
from camac_dra.training.algorithms.ppo import VALUE_WEIGHT
from camac_dra.utils.errors import ConfigurationError

_TRAINING_SETTINGS = (
    "learning_rate",
    "gamma",
    "double",
    "dueling",
    "target_update_freq",
    "target_update_rate",
)
_SCALING_CALLBACKS: dict[str, list[type[RLlibCallback]]] = {
    "all": [ObservationScaling],
    "clipped": [ClippedScaling],
    "none": [],
}
_SEED = "seed"  # key of ``model_config``
_POLL_SECONDS = 0.02  # APPO's and IMPALA's wait for fragments; RLlib's 0 takes a whole core
_SCHEDULE_SEGMENTS = 20  # segments per schedule; RLlib interpolates each linearly


class _ByFragments(PPOConfig):
    """PPO whose iteration is one fragment per environment, however many agents are present.

    ``train_batch_size_per_learner`` is only the upper bound that RLlib checks ``minibatch_size`` against.
    """

    def __init__(self, algo_class: Any = None) -> None:
        super().__init__(algo_class)
        self.count_steps_by = "env_steps"

    @property
    def total_train_batch_size(self) -> int:
        """Return the number of environment steps per iteration."""
        runners = self.num_learners if learners_sample(self) else max(1, self.num_env_runners)
        return int(runners * self.num_envs_per_env_runner * self.rollout_fragment_length)


class _PPOByFragments(_ByFragments, PPOArrays):
    """The same with arrays."""


class _RecurrentByFragments(_ByFragments):
    """The same with RLlib's own env runner."""

    def __init__(self) -> None:
        super().__init__(with_mixin(SamplesInLearners, PPO))


class _SeededSpec(NetworkSpec):
    """The spec of a policy whose starting weights depend on its own seed, and not on the other policies."""

    def build(self) -> TorchRLModule:
        with seeded_torch(self.model_config[_SEED]):
            return super().build()


def algorithm_config(run: Config, team: PolicyMapping, steps_done: int = 0) -> AlgorithmConfig:
    """Return the RLlib configuration for a run that has completed ``steps_done`` environment steps."""
    if team.picture is None:  # a resumed run keeps its network, and earlier releases built no convolutions
        run = run.with_value("model.convolution", False)
    model = run.model
    training = run.training
    policy_by_agent = {
        agent: team.policies[index] for agent, index in zip(team.agent_ids, team.assignment, strict=True)
    }
    network = model.model_dump(exclude_defaults=True, exclude={*_TRAINING_SETTINGS, "convolution"})
    if model.type in RLLIB_TYPES.values():
        del network["type"]
    callbacks: list[type[RLlibCallback]] = [EpisodeMeasures, ExperienceChecks]
    callbacks += [ConflictResolution] * (run.environment.factory is None)
    if training.normalize_observations:
        callbacks += _SCALING_CALLBACKS[training.rescaled_features]
    num_envs, steps = sampled(run)
    total_envs = num_envs * max(1, training.num_samplers)
    if training.num_learners > total_envs:
        raise ConfigurationError(
            f"training.num_learners: must be at most the total number of environments ({total_envs}), got "
            f"{training.num_learners}. Lower training.num_learners, or raise training.num_envs (the number "
            "of environments per sampling process)"
        )

    classes = _RECURRENT_CONFIG_CLASSES if model.recurrent_size else _CONFIG_CLASSES
    config: AlgorithmConfig = classes[training.algorithm]()
    if not issubclass(config.algo_class, LazyLogFolder):  # one of RLlib's own algorithms
        config.algo_class = with_mixin(LazyLogFolder, config.algo_class)
    environment = NumberedEnvironment if config.env_runner_cls is None else RunEnvironment
    config.environment(
        environment, env_config={"run": run, STEPS_DONE: steps_done, TEAM: team}, disable_env_checking=True
    )
    config.multi_agent(
        policies=list(team.policies), policy_mapping_fn=lambda agent, *_, **__: policy_by_agent[str(agent)]
    )
    settings = {NETWORK: network, "max_seq_len": 20, "shows_rows": team.rows}
    settings |= {CRITIC: training.critic, PICTURE: team.picture, KINDS: team.kind_columns}
    config.rl_module(rl_module_spec=_module_spec(settings, team, training.seed))
    config.callbacks(callbacks)
    make_strict(config)
    if model.recurrent_size:  # the configurations with arrays have it already
        config.learners(learner_class=with_mixin(WholeEpochs, config.learner_class))
    if training.optimizer == "muon":
        config.learners(learner_class=with_mixin(MuonLearner, config.learner_class))
    if training.num_learners:
        config.learners(learner_class=with_mixin(RunThreads, config.learner_class))
    config.env_runners(env_runner_cls=with_mixin(TimedEnvRunner, config.env_runner_cls))
    config.env_runners(num_env_runners=training.num_workers, num_envs_per_env_runner=num_envs)
    config.learners(num_learners=training.num_learners, num_gpus_per_learner=training.num_gpus)
    # Every learner gets the same observation scaling, so a minibatch need not begin by exchanging it.
    config.framework(torch_ddp_kwargs={"broadcast_buffers": False})
    # A resumed run must not repeat its first episodes.
    config.debugging(seed=(training.seed + steps_done) % 2**32)
    config.reporting(
        min_time_s_per_iteration=0,
        min_sample_timesteps_per_iteration=total_envs * steps,
        metrics_num_episodes_for_smoothing=total_envs,
    )
    config.training(gamma=model.gamma, grad_clip=training.grad_clip, grad_clip_by="global_norm")
    _configure_algorithm(config, run, len(team.agent_ids), steps_done)
    return config


def _configure_algorithm(config: AlgorithmConfig, run: Config, num_agents: int, steps_done: int) -> None:
    """Set the learning rate, the loss and the other settings that depend on the algorithm."""
    training = run.training
    kind = training.learning_rate_schedule
    rate = run.model.learning_rate
    rates = _schedule(
        run, steps_done, kind, rate, FINAL_RATE_FRACTION * rate if kind == "exponential" else 0.0
    )
    if training.algorithm in ("DQN", "SAC"):
        _configure_off_policy(config, run, rates, steps_done)
        return
    entropy_schedule = _schedule(
        run, steps_done, "linear", training.entropy_coeff, training.entropy_coeff_end
    )
    config.training(lr=rates, entropy_coeff=entropy_schedule, vf_loss_coeff=VALUE_WEIGHT)
    if training.algorithm != "IMPALA":
        config.training(clip_param=training.clip_param, use_kl_loss=False)
    if isinstance(config, PPOConfig):
        _configure_ppo(config, run, num_agents)
    else:
        _configure_asynchronous(config, run)


def _module_spec(settings: dict[str, Any], team: PolicyMapping, seed: int) -> NetworkSpec | MultiRLModuleSpec:
    """Return the spec of the policies' networks, whose weights `with_starting_weights` can rebuild."""
    if len(team.policies) == 1:  # RLlib's learner sets this policy's seed itself
        return NetworkSpec(model_config=settings)
    specs = {
        name: _SeededSpec(model_config=settings | {_SEED: policy_seed(seed, index)})
        for index, name in enumerate(team.policies)
    }
    return MultiRLModuleSpec(rl_module_specs=specs)


def _configure_ppo(config: PPOConfig, run: Config, num_agents: int) -> None:
    """Apply the settings specific to PPO and AuctionPPO."""
    training = run.training
    num_envs, steps = sampled(run)
    if isinstance(config, _ByFragments):
        config.env_runners(rollout_fragment_length=steps)
    learners = max(1, training.num_learners)
    rows = num_envs * max(1, training.num_samplers) * steps * num_agents // learners
    minibatch_size = min(math.ceil(training.batch_size / learners), rows)
    if isinstance(config, PPOAuctions):
        config.training(**training.model_dump(include=set(AUCTION_OPTIONS)))
    else:
        config.training(lambda_=training.gae_lambda, vf_clip_param=float("inf"))
    config.training(train_batch_size_per_learner=rows, minibatch_size=minibatch_size)
    config.training(num_epochs=training.num_epochs or 4)


def _configure_asynchronous(config: AlgorithmConfig, run: Config) -> None:
    """Apply the settings specific to APPO and IMPALA."""
    num_envs, steps = sampled(run)
    # A second request keeps a runner at work while the driver learns or saves. A runner fetches its
    # weights when it begins a fragment, so they are no older for that.
    config.env_runners(rollout_fragment_length=steps, max_requests_in_flight_per_env_runner=2)
    config.training(timeout_s_sampler_manager=_POLL_SECONDS)
    if isinstance(config, APPOConfig):
        config.training(use_circular_buffer=False)
        config.learners(learner_class=with_mixin(RepeatedBatches, config.learner_class))
    config.training(train_batch_size_per_learner=num_envs * steps, num_epochs=run.training.num_epochs or 1)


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
    "PPO": _PPOByFragments,
    AUCTION_PPO: PPOAuctions,
    "APPO": APPOArrays,
    "IMPALA": IMPALAArrays,
    "DQN": DQNConfig,
    "SAC": SACConfig,
}
_RECURRENT_CONFIG_CLASSES: dict[str, type[AlgorithmConfig]] = {
    "PPO": _RecurrentByFragments,
    "APPO": APPOConfig,
    "IMPALA": IMPALAConfig,
}
