"""Builds environments from configurations, and validates a training setup before a run starts."""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial

import numpy as np

from camac_dra.coordination.agreement import make_agreement
from camac_dra.environment.allocation.constraints import pool_capacities
from camac_dra.environment.foreign import ForeignFactory
from camac_dra.environment.rewards.reward import load_reward_fn, user_rewards
from camac_dra.environment.vector_api import VectorMultiAgentEnvironment
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.factory import warn_unused_settings
from camac_dra.models.team import PolicyMapping
from camac_dra.training.algorithms.learner import learner_class_for
from camac_dra.utils.config.requirements import check_requirements, estimate_training
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.schema import Config, EnvironmentConfig

logger = logging.getLogger(__name__)


def vector_factory(config: Config) -> Callable[[int, int], VectorMultiAgentEnvironment]:
    """Return a function ``factory(num_envs, seed)`` that builds the configured vector environment.

    The factory is sent to remote env runners, together with any callable ``reward_fn``.
    """
    if config.environment.factory is not None:
        return ForeignFactory.of(config.environment)
    return partial(vector_environment, config)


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
    if team is None:
        warn_unused_settings(config)
    check_requirements(
        config, partial(estimate_training, sizes=learner_class_for(config).sampled, on_cluster=gpu_elsewhere)
    )
    if config.environment.reward_fn is not None:
        _check_reward_fn(config.environment)
    if gpu_elsewhere:
        config = config.with_value("training.num_gpus", 0.0)
    held_out = config.held_out()
    teams = []
    for variant in [config, *([held_out] if held_out != config else [])]:
        env = vector_factory(variant)(1, config.training.seed)
        teams.append(PolicyMapping.of(env, config.training.policies))
        learner_class_for(config)(
            config, team or teams[-1]
        )  # raises if the learner does not support the problem
        if variant.environment.factory is not None:
            env.reset(config.training.seed)  # only third-party environments can fail here
        env.close()
    if differing := teams[0].differences(teams[-1]):
        raise ConfigurationError(
            "environment.dynamics: evaluation must use the same agents, resources, observations and actions "
            f"as training, but these differ: {'; '.join(differing.values())}"
        )
    return teams[0]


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
