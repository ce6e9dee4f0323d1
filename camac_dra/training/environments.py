"""Builds environments from configurations, and validates a training setup before a run starts."""

import logging
from collections.abc import Callable
from contextlib import closing
from functools import partial

import numpy as np

from camac_dra.config.requirements import ResourceEstimate, check_requirements, estimate_training
from camac_dra.config.schema import Config, EnvironmentConfig
from camac_dra.config.schema.base import shown
from camac_dra.config.schema.model import ENTITY_MODELS
from camac_dra.environment.allocation.constraints import pool_capacities
from camac_dra.environment.dynamics_api import dynamics_class
from camac_dra.environment.rewards.reward import load_reward_fn, user_rewards
from camac_dra.environment.third_party.mask_sources import check_observed_masks
from camac_dra.environment.third_party.training_view import TrainingView
from camac_dra.environment.vector_api import VectorMultiAgentEnvironment
from camac_dra.models.factory import has_boards, warn_unused_settings
from camac_dra.models.policy_loading import check_stored_networks
from camac_dra.models.team import PolicyMapping
from camac_dra.training.algorithms.learner import Learner, learner_class_for
from camac_dra.training.algorithms.ppo import PPO
from camac_dra.training.algorithms.replay_learner import ReplayLearner
from camac_dra.training.evaluation.tasks import task_for
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.logger import warn_once

_DYNAMICS = "environment.dynamics"

logger = logging.getLogger(__name__)


def vector_factory(
    config: Config, team: PolicyMapping | None = None
) -> Callable[..., VectorMultiAgentEnvironment]:
    """Return a function ``factory(num_envs, seed)`` that builds the configured vector environment.

    The factory is sent to remote env runners, together with any callable ``reward_fn``. In a third-party
    environment, the agents keep the communication graph and the scaling of ``team``, or else of `new_team`.
    """
    return task_for(config, probe=False).env_factory(team)


def new_team(config: Config) -> PolicyMapping:
    """Return a new run's mapping from agents to policies, from a temporary environment."""
    return task_for(config, probe=False).new_team()


def estimate_run(learner: type[Learner], config: Config, *, on_cluster: bool = False) -> ResourceEstimate:
    """Return `estimate_training` with this ``learner``'s fragment size and stored features."""
    return estimate_training(
        config,
        learner.sampled,
        features=learner.stored_features,
        watched=learner.watched_bytes,
        sharing=learner.sharing,
        on_cluster=on_cluster,
    )


def check_training_setup(
    config: Config, team: PolicyMapping | None = None, *, gpu_elsewhere: bool = False
) -> PolicyMapping:
    """Validate a configuration by building its training and evaluation environments and its learner.

    No files are written.

    Args:
        team: when resuming, the checkpoint's mapping from agents to policies.
        gpu_elsewhere: whether training runs on a cluster. If so, this machine needs neither a GPU nor memory
            for the workers.

    Returns:
        The mapping from agents to policies.

    Raises:
        ConfigurationError: a setting is invalid, training would need too much memory or time, a third-party
            environment is unsupported, or the user's reward function fails on an equal split of the capacity.
        ModelError: a user's network is invalid, or has state that a checkpoint would not store.
        TraceError, TopologyError: an input file is invalid.
    """
    learner = learner_class_for(config)
    configured = learner.configure(config)
    if configured is not config and config.training.trainer == "rllib":
        raise ConfigurationError(
            f"training.trainer: must be 'own', because model.type {config.model.type} is a Learner"
        )
    _warn_of_other_algorithms_settings(config, learner)
    if team is None:
        warn_unused_settings(configured)
        task_for(configured, probe=False).check_new_run()
    check_requirements(configured, partial(estimate_run, learner, on_cluster=gpu_elsewhere))
    if config.environment.reward_fn is not None:
        _check_reward_fn(config.environment)
    if gpu_elsewhere:
        config = config.with_value("training.num_gpus", 0.0)

    def check(variant: Config) -> PolicyMapping:
        task = task_for(variant, probe=False)
        factory = task.make_env if team is None else task.env_factory(team)
        with closing(factory(1, config.training.seed)) as env:
            # Raises if the learner does not support the problem.
            learner(config, team or PolicyMapping.of(env, config.training.policies))
            _check_summed_rewards(config, learner)
            task_for(configured, probe=False).check_env(env)
            if team is None and isinstance(env, TrainingView):
                check_observed_masks(env.spaces, env.masked_agents)
            return PolicyMapping.of(env, config.training.policies)  # with the masks that a reset has shown

    trained = check(config)
    if team is None:
        check_stored_networks(config, trained)
    _check_evaluation_variants(config, trained, check)
    return trained


def _check_evaluation_variants(
    config: Config, trained: PolicyMapping, check: Callable[[Config], PolicyMapping]
) -> None:
    """Reject a validation or test environment that fails ``check``, or that does not fit ``trained``."""
    has_data_sizes = dynamics_class(config.environment).data_sizes(config.environment)
    if has_data_sizes:
        _check_size_independence(config)
    for setting, variant in _evaluation_variants(config).items():
        try:
            other = check(variant)
        except ConfigurationError as error:
            if setting == _DYNAMICS:  # its errors name their own settings
                raise
            raise ConfigurationError(f"{setting}: with these options, {error}") from error
        differing = trained.differences(other)
        if has_data_sizes:
            sizes = ["agents", "resources"]
            if has_boards(config.model) and trained.observation_shape[1:] == other.observation_shape[1:]:
                sizes.append("observations")  # only the number of rows differs
            differing = {name: text for name, text in differing.items() if name not in sizes}
        if differing:
            raise ConfigurationError(
                f"{setting}: evaluation must use the same agents, resources, observations and actions as "
                f"training, but these differ: {'; '.join(differing.values())}"
            )


def _evaluation_variants(config: Config) -> dict[str, Config]:
    """Return the configurations of validation and the test that differ from training's, by their setting."""
    test_setting = "environment.test_options" if config.environment.test_options else _DYNAMICS
    variants = {"environment.validation_options": config.for_validation(), test_setting: config.held_out()}
    return {setting: variant for setting, variant in variants.items() if variant != config}


def _check_size_independence(config: Config) -> None:
    """Reject a policy that could act only for the agents and resources of training."""
    if config.model.type in ENTITY_MODELS:
        raise ConfigurationError(
            f"model.type: {config.model.type!r} needs graph observations, which this scenario lacks. Use "
            "actor_critic or your own network"
        )
    needed = {
        "environment.observation_type": "field",
        "training.policies": "shared",
        "model.recurrent_size": None,
    }
    for path, value in needed.items():
        if config.value_at(path) != value:
            raise ConfigurationError(
                f"{path}: must be {shown(value)}, because the scenario's data decide the number of agents, "
                f"got {shown(config.value_at(path))}"
            )


def _warn_of_other_algorithms_settings(config: Config, learner: type[Learner]) -> None:
    """Warn about changed settings that a user's network or learner does not get through built-in code."""
    configured = learner.configure(config)
    unused = configured.unused_by_algorithm()
    if configured is not config:
        if not issubclass(learner, PPO | ReplayLearner):  # it gets the settings of neither
            unused |= configured.with_value("model.type", "dqn").unused_by_algorithm()
        unless = f"has no effect unless the learner {config.model.type} reads it"
        unused = {path: f"{shown(config.value_at(path))} {unless}" for path in unused}
    for path, reason in unused.items():
        warn_once(f"{path}: {reason}")


def _check_summed_rewards(config: Config, learner: type[Learner]) -> None:
    """Reject settings that add up the agents' rewards, if the agents could not learn from the sum."""
    if learner.sums_rewards:
        task_for(config).check_summed_rewards(f"model.type: {config.model.type!r}")
    elif config.training.team_reward:
        task_for(config).check_summed_rewards("training.team_reward: true")


def _check_reward_fn(problem: EnvironmentConfig) -> None:
    """Test the user's reward function on two sample allocations, to detect errors before training.

    A failure on equal shares is raised. One on empty grants, such as a division by zero, only logs a warning,
    because training may never produce that allocation.
    """
    reward_fn = load_reward_fn(problem.reward_fn)
    assert reward_fn is not None
    pool = pool_capacities(problem)  # (R,)
    agents = problem.agent_ids
    shares = np.tile(pool / len(agents), (1, len(agents), 1))  # (1, N, R)
    user_rewards(reward_fn, agents, shares, pool)
    try:
        with np.errstate(all="ignore"):
            user_rewards(reward_fn, agents, np.zeros_like(shares), pool)
    except ConfigurationError as error:
        logger.warning("%s; training will stop if an agent is granted nothing", error)
