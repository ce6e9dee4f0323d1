"""How configurations become environments, and whether they can."""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial

import numpy as np

from camac_dra.coordination.agreement import make_agreement
from camac_dra.environment.allocation.constraints import pool_of
from camac_dra.environment.foreign import ForeignFactory
from camac_dra.environment.rewards.reward import load_reward_fn, user_rewards
from camac_dra.environment.vector_api import VectorMultiAgentEnvironment
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.factory import mention_unused
from camac_dra.models.team import Team
from camac_dra.training.algorithms.learner import learner_of
from camac_dra.utils.config.requirements import refuse_excess, to_train
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.schema import Config, EnvironmentConfig

logger = logging.getLogger(__name__)


def vector_factory(config: Config) -> Callable[[int, int], VectorMultiAgentEnvironment]:
    """Return what makes so many copies of a configuration's problem, whose draws come from a seed.

    It travels to remote env runners, a callable ``reward_fn`` with it.
    """
    if config.environment.factory is not None:
        return ForeignFactory.of(config.environment)
    return partial(vector_environment, config)


def vector_environment(config: Config, num_envs: int, seed: int) -> VectorEnvironment:
    """Return copies of our own problem that agree as its coordination says and reward as its training wants
    it.
    """
    training = config.training
    # Members of a population play the same episodes.
    members = training.population or 1
    alike = 1 if num_envs % members else members
    env = VectorEnvironment(config.environment, num_envs, seed, make_agreement(config), alike=alike)
    env.set_deferral_price(training.deferral_price)
    env.set_rewards_by_resource(bool(training.factored_credit))
    return env


def prove(config: Config, team: Team | None = None, *, gpu_elsewhere: bool = False) -> Team:
    """Build the environments of training and evaluation, before anything is written.

    Returns who acts in them. ``team`` is that of a checkpoint from which the training resumes. With
    ``gpu_elsewhere``, on a cluster, this machine need not have the GPU or room for the sampling processes.

    Raises:
        ConfigurationError: a setting is wrong, the training needs more memory or time than there is,
            somebody else's environment is not one that can be trained on, or the user's reward function
            cannot reward fair shares.
        TraceError, TopologyError: a file that the problem is made of is wrong.
    """
    if team is None:
        mention_unused(config)
    refuse_excess(config, partial(to_train, sizes=learner_of(config).sampled, on_cluster=gpu_elsewhere))
    if config.environment.reward_fn is not None:
        _check_reward_fn(config.environment)
    if gpu_elsewhere:
        config = config.with_value("training.num_gpus", 0.0)
    held_out = config.held_out()
    teams = []
    for played in [config, *([held_out] if held_out != config else [])]:
        env = vector_factory(played)(1, config.training.seed)
        teams.append(Team.of(env, config.training.policies))
        learner_of(config)(config, team or teams[-1])  # refuses what it cannot learn
        if played.environment.factory is not None:
            env.reset(config.training.seed)  # ours is known to begin
        env.close()
    if differing := teams[0].differences(teams[-1]):
        raise ConfigurationError(
            "environment.dynamics: what evaluation plays must have the agents, resources, observations and "
            f"actions of the training, which has {'; '.join(differing.values())}"
        )
    return teams[0]


def _check_reward_fn(problem: EnvironmentConfig) -> None:
    """Ask the user's function for the rewards of fair shares, so that a broken one shows.

    One that fails where nothing is granted, as those that divide by it do, may never be asked for that: it is
    only warned of.
    """
    reward_fn = load_reward_fn(problem.reward_fn)
    assert reward_fn is not None
    pool, agents = pool_of(problem), problem.agent_ids  # (R,)
    shares = np.tile(pool / len(agents), (1, len(agents), 1))  # (1, N, R)
    user_rewards(reward_fn, agents, shares, pool)
    try:
        with np.errstate(all="ignore"):
            user_rewards(reward_fn, agents, np.zeros_like(shares), pool)
    except ConfigurationError as error:
        logger.warning("%s; training ends where an agent is granted nothing", error)
