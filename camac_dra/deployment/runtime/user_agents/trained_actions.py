"""The trained policy's actions for the agents of one process, computed together and handed out one by one.

Axes: n agents of one process.
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import cache
from typing import Any

import numpy as np
import torch

from camac_dra.deployment.runtime.allocation_host import make_decider
from camac_dra.deployment.runtime.host import BatchPolicy
from camac_dra.models.acting import JointPolicy
from camac_dra.models.deciding import Decider, Heard
from camac_dra.utils.errors import AgentError, check_array


class TrainedActions:
    """Holds one decision's actions, and recomputes that of an agent which passes another observation.

    An agent's hidden state advances once per decision, on the last observation that it passed. Its learned
    message is always that of the plant's observation.
    """

    def __init__(self, policy: BatchPolicy, agents: np.ndarray) -> None:
        self.policy = policy
        self._agents = agents  # (n,) indices
        self._decider_of: Callable[[int], Decider] = cache(
            lambda position: make_decider(policy, agents[position : position + 1])
        )
        self._hidden: torch.Tensor | None = None  # of all agents, before this decision
        self._observations: list[np.ndarray] = []
        self._actions: list[Any] = []
        self._heard: Heard | None = None

    def keep_hidden_state(self) -> None:
        """Copy the hidden state, before the policy's pass over all n agents advances it."""
        if isinstance(self.policy, JointPolicy) and self.policy.actors[0].memory_size:
            self._hidden = self.policy.hidden_state(1).clone()

    def set(self, observations: np.ndarray, actions: np.ndarray, heard: Heard | None) -> None:
        """Keep the ``actions`` (n, ...) of that pass, with its ``observations`` (n, ...) and messages."""
        self._observations = list(observations)
        self._actions = list(actions)
        self._heard = heard

    def act(self, position: int, observation: np.ndarray) -> Any:
        """Return the action of the agent at ``position`` among the n agents; an int if it is discrete."""
        if not self._actions:
            raise AgentError("the trained model can act only in a decision, so call it from the agent's act")
        known = self._observations[position]
        if not np.array_equal(observation, known):
            changed = check_array("observation", observation, AgentError, known.shape).astype(np.float32)
            self._actions[position] = self._recompute(position, changed)
            self._observations[position] = changed
        action = self._actions[position]
        return action.item() if action.ndim == 0 else action.copy()

    def _recompute(self, position: int, observation: np.ndarray) -> np.ndarray:
        if self._hidden is not None:
            assert isinstance(self.policy, JointPolicy)
            agent = int(self._agents[position])
            self.policy.hidden_state(1)[:, agent] = self._hidden[:, agent]
        heard = self._heard
        if heard is not None and heard.mask is not None:  # from neighbours, so each agent has its own
            own = slice(position, position + 1)
            heard = Heard(heard.messages[:, own], heard.mask[:, own])
        decider = self._decider_of(position)
        return decider.act(decider.prepare(observation[None, None]), heard)[0, 0]


@dataclass(frozen=True)
class TrainedModel:
    """The ``model`` of a deployed agent: its part of the trained policy."""

    _actions: TrainedActions
    _position: int
    agent_id: str

    @property
    def policy(self) -> BatchPolicy:
        """The `JointPolicy`, which the agents of one process share."""
        return self._actions.policy

    def act(self, observation: np.ndarray, agent_id: str | None = None) -> Any:
        """Return the agent's trained action for an observation in the current decision."""
        if agent_id not in (None, self.agent_id):
            raise AgentError(f"this model acts for {self.agent_id!r}, and cannot act for {agent_id!r}")
        return self._actions.act(self._position, observation)
