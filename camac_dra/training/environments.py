"""Builds environments from configurations, and validates a training setup before a run starts."""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial

import numpy as np

from camac_dra.coordination.agreement import make_agreement
from camac_dra.environment.allocation.constraints import pool_capacities
from camac_dra.environment.foreign import ForeignFactory, ThirdPartyEnvironment
from camac_dra.environment.foreign.pictures import Picture
from camac_dra.environment.foreign.training_view import TrainingView
from camac_dra.environment.rewards.reward import load_reward_fn, user_rewards
from camac_dra.environment.vector_api import VectorMultiAgentEnvironment
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.factory import has_network_class, warn_unused_settings
from camac_dra.models.team import PolicyMapping
from camac_dra.training.algorithms.learner import Learner, learner_class_for
from camac_dra.training.algorithms.ppo import PPO
from camac_dra.training.algorithms.replay_learner import ReplayLearner
from camac_dra.training.evaluation.competition import find_sides
from camac_dra.utils.config.requirements import check_requirements, estimate_training
from camac_dra.utils.config.validation import warn_once
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.schema import Config, EnvironmentConfig
from camac_dra.utils.schema.algorithms import spec_for
from camac_dra.utils.schema.base import shown

logger = logging.getLogger(__name__)


def vector_factory(config: Config) -> Callable[[int, int], VectorMultiAgentEnvironment]:
    """Return a function ``factory(num_envs, seed)`` that builds the configured vector environment.

    The factory is sent to remote env runners, together with any callable ``reward_fn``.
    """
    if config.environment.factory is not None:
        return partial(third_party_environment, config)
    return partial(vector_environment, config)


def third_party_environment(config: Config, num_envs: int, seed: int) -> TrainingView:
    """Return the environment of ``environment.factory``, as the configured learner sees it.

    Raises:
        ConfigurationError: the environment cannot be created, or does not suit the settings.
    """
    learner = learner_class_for(config)
    config = learner.configure(config)
    env = ForeignFactory.of(config.environment)(num_envs, seed, states=learner.uses_global_state)
    return TrainingView(
        env,
        agent_ids=_adds_agent_ids(config, env),
        team_reward=config.training.team_reward,
        picture=Picture.of(env.single_observation_space) if config.reads_pictures else None,
    )


def _adds_agent_ids(config: Config, env: ThirdPartyEnvironment) -> bool:
    shape = env.single_observation_space.shape
    keeps_axes = len(shape) > 1 and (env.shows_rows or has_network_class(config.model))
    if config.training.agent_ids is None:
        num_policies = {"shared": 1, "by_group": len(set(env.agent_groups)), "per_agent": len(env.agent_ids)}
        return not keeps_axes and num_policies[config.training.policies] < len(env.agent_ids)
    if config.training.agent_ids and keeps_axes:
        raise ConfigurationError(
            f"training.agent_ids: cannot be true, because observations keep their shape {shape} with "
            f"model.type {config.model.type!r}. Use training.policies per_agent instead"
        )
    return config.training.agent_ids


def vector_environment(config: Config, num_envs: int, seed: int) -> VectorEnvironment:
    """Return the built-in vector environment, with the configured agreement protocol and training rewards."""
    training = config.training
    # Members of a population run the same episodes.
    members = training.population or 1
    alike = 1 if num_envs % members else members
    env = VectorEnvironment(config.environment, num_envs, seed, make_agreement(config), alike=alike)
    env.set_deferral_price(training.deferral_price)
    env.set_rewards_by_resource(bool(training.factored_credit))
    return env


def check_training_setup(
    config: Config, team: PolicyMapping | None = None, *, gpu_elsewhere: bool = False
) -> PolicyMapping:
    """Validate a configuration by building its training and evaluation environments and its learner.

    No files are written.

    Args:
        config: the full configuration.
        team: when resuming, the checkpoint's mapping from agents to policies.
        gpu_elsewhere: whether training runs on a cluster. If so, this machine needs neither a GPU nor memory
            for the workers.

    Returns:
        The mapping from agents to policies.

    Raises:
        ConfigurationError: a setting is invalid, training would need too much memory or time, a third-party
            environment is unsupported, or the user's reward function fails on an equal split of the capacity.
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
    estimate = partial(
        estimate_training, sizes=learner.sampled, sharing=learner.sharing, on_cluster=gpu_elsewhere
    )
    check_requirements(configured, estimate)
    if config.environment.reward_fn is not None:
        _check_reward_fn(config.environment)
    if gpu_elsewhere:
        config = config.with_value("training.num_gpus", 0.0)
    held_out = config.held_out()
    teams = []
    for variant in [config, *([held_out] if held_out != config else [])]:
        env = vector_factory(variant)(1, config.training.seed)
        teams.append(PolicyMapping.of(env, config.training.policies))
        learner(config, team or teams[-1])  # raises if the learner does not support the problem
        if isinstance(env, TrainingView):
            _check_game(configured, env, learner.sums_rewards)
            env.reset(config.training.seed)  # only third-party environments can fail here
        env.close()
    if differing := teams[0].differences(teams[-1]):
        raise ConfigurationError(
            "environment.dynamics: evaluation must use the same agents, resources, observations and actions "
            f"as training, but these differ: {'; '.join(differing.values())}"
        )
    return teams[0]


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


def _check_game(config: Config, env: TrainingView, sums_rewards: bool) -> None:
    """Reject settings with which the agents could not learn in a turn-based or competitive game."""
    model = config.model
    if (sums_rewards or config.training.team_reward) and find_sides(config.environment):
        setting = f"model.type: {model.type!r}" if sums_rewards else "training.team_reward: true"
        raise ConfigurationError(
            f"{setting} adds up the rewards of all agents, but this game is competitive. Use actor_critic or "
            "dqn with individual rewards, or set environment.competitive to false"
        )
    if not env.turn_based:
        return
    if spec_for(model.type).team_value:
        raise ConfigurationError(
            f"model.type: {model.type!r} needs agents that act at the same time, but this game is "
            "turn-based. Use dqn or actor_critic with training.team_reward"
        )
    if model.recurrent_size is not None:
        warn_once("model.recurrent_size: a player's hidden state is cleared while it waits for its turn")


def _check_reward_fn(problem: EnvironmentConfig) -> None:
    """Test the user's reward function on two sample allocations, to detect errors before training.

    The first allocation splits the capacity equally among the agents. If the function fails on it, the error
    is raised.

    The second allocation grants nothing to any agent, which can cause a division by zero, for example. A
    failure here only logs a warning, because training may never produce such an allocation.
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
