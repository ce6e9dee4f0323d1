"""Online learning for a trained policy: the choice of its learner, and a simulation without Ray."""

from collections.abc import Sequence
from pkgutil import resolve_name
from typing import Any

import numpy as np

from camac_dra.config.schema.algorithms import BIDDING_SPECS
from camac_dra.environment.agreement import Agreement
from camac_dra.environment.dynamics_api import day_length
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.acting import JointPolicy
from camac_dra.training.online.learner import AgentLearner, OnlineSettings


def learns_online(policy: object) -> bool:
    """Return whether a policy supports online learning."""
    return isinstance(policy, JointPolicy) and _online_learner_class(policy) is not None


def _online_learner_class(policy: JointPolicy) -> Any:
    """Return the online learner of the policy's network or of a base class, or None if there is none."""
    paths = {f"{base.__module__}.{base.__name__}" for base in type(policy.actors[0].torso).__mro__}
    learner = next((spec.online_learner for spec in BIDDING_SPECS.values() if spec.network in paths), None)
    return learner and resolve_name(learner)


def agent_networks(policy: JointPolicy, agents: Sequence[int]) -> list[Any]:
    """Return the bidding network of each of the given agents."""
    assert policy.team is not None
    return [policy.actors[policy.team.assignment[agent]].torso for agent in agents]


def make_online_settings(
    policy: JointPolicy, env: VectorEnvironment, learning_rate: float | None = None
) -> OnlineSettings:
    """Return a policy's online learning settings. The learning rate defaults to the one used in training."""
    assert policy.config is not None
    rate = policy.config.model.learning_rate if learning_rate is None else learning_rate
    updates = (_online_learner_class(policy) or AgentLearner).updates_per_day
    return OnlineSettings(day_length(env.dynamics), rate, policy.config.training.seed, updates)


def make_online_learner(policy: JointPolicy, agents: Sequence[int], settings: OnlineSettings) -> AgentLearner:
    """Return the learner for some agents of a policy that `learns_online`."""
    return _online_learner_class(policy).build(agent_networks(policy, agents), agents, settings)


class LearningPolicy:
    """A policy whose agents keep learning while they act in a vector environment.

    The agents learn as they do under the ``deploy --learn`` command, but Ray is not used. At the start of
    each episode, their weights are reset to the result of offline training.
    """

    name = "learning"
    description = "the trained agents, each learning on its own while it works"
    agreement: Agreement | None = None

    def __init__(self, policy: JointPolicy) -> None:
        self._policy = policy
        self._learners: list[AgentLearner] = []

    @property
    def learner(self) -> AgentLearner:
        """The learner of the first environment."""
        return self._learners[0]

    def begin(self, env: VectorEnvironment) -> None:
        """Give every agent of every environment its own copy of the trained network."""
        agents = range(env.num_agents)
        settings = make_online_settings(self._policy, env)
        self._learners = [make_online_learner(self._policy, agents, settings) for _ in range(env.num_envs)]

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Return the agents' bids, and then run a learning update if one is due.

        The bids have the shape (B, N, P, R): environments, agents, price levels and resources.
        """
        bids = []
        for learner, observations in zip(self._learners, env.observations, strict=True):
            bids.append(learner.act(observations))
            learner.observe(observations)
            if learner.update_is_due:
                learner.update()
        return env.requests_from_actions(np.stack(bids))
