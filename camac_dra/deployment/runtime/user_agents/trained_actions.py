"""The trained policy's actions for the agents of one process, computed together and handed out one by one.

Axes: n agents of one process.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import cache
from typing import Any

import numpy as np

from camac_dra.deployment.runtime.host import BatchPolicy, DelegatingHost, Proposal
from camac_dra.models.acting import JointPolicy
from camac_dra.models.deciding import Heard
from camac_dra.utils.errors import AgentError


class TrainedActions:
    """Hands out a `Proposal`'s actions, and recomputes that of an agent which passes another observation.

    An agent's hidden state advances once per decision, on the last observation that it passed. Its learned
    message is always that of the plant's observation.
    """

    def __init__(self, host: DelegatingHost, policy: BatchPolicy, agents: tuple[int, ...]) -> None:
        self.policy = policy
        self._host = host
        self._agents = agents  # (n,) indices
        self._decider_of = cache(lambda agent: host.make_decider(np.array([agent])))
        self.set(None, {})

    def set(self, proposal: Proposal | None, views: Mapping[int, tuple[Any, Any]]) -> None:
        """Begin a decision, given the parts of its `Turn`."""
        self._proposal = proposal
        self._contents = {position: _content(view[0]) for position, view in views.items()}
        self._recomputed: dict[int, tuple[np.ndarray, Any, np.ndarray]] = {}  # row, mask and action

    def act(self, position: int, observation: Any) -> Any:
        """Return the action of the agent at ``position`` among the n agents, in its own space."""
        if (proposal := self._proposal) is None:
            raise AgentError("the trained model can act only in a decision, so call it from the agent's act")
        agent = self._agents[position]
        content = _content(observation)
        if content and content == self._contents.get(position) and position not in self._recomputed:
            return self._host.own_action(agent, proposal.actions[position])
        given: Any = (
            proposal.observations[position],
            None if proposal.masks is None else proposal.masks[position],
        )
        row, mask = self._host.to_inputs(agent, observation, *given)
        last_row, last_mask, action = self._recomputed.get(position) or (*given, proposal.actions[position])
        if not (np.array_equal(row, last_row) and (mask is last_mask or np.array_equal(mask, last_mask))):
            action = self._recompute(proposal, position, row, mask)
            self._recomputed[position] = row, mask, action
        return self._host.own_action(agent, action)

    def _recompute(self, proposal: Proposal, position: int, row: np.ndarray, mask: Any) -> np.ndarray:
        agent = self._agents[position]
        if proposal.hidden is not None:
            assert isinstance(self.policy, JointPolicy)
            self.policy.hidden_state(1)[:, agent] = proposal.hidden[:, agent]
        heard = proposal.heard
        if heard is not None and heard.mask is not None:  # from neighbours, so each agent has its own
            own = slice(position, position + 1)
            heard = Heard(heard.messages[:, own], heard.mask[:, own])
        decider = self._decider_of(agent)
        prepared = replace(decider.prepare(row[None, None]), masks=None if mask is None else mask[None, None])
        return decider.act(prepared, heard)[0, 0]


def _content(observation: Any) -> tuple[Any, ...]:
    """Return a quickly compared copy of an array, and nothing for other observations."""
    is_array = type(observation) is np.ndarray
    return (observation.dtype, observation.shape, observation.tobytes()) if is_array else ()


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

    def act(self, observation: Any, agent_id: str | None = None) -> Any:
        """Return the agent's trained action for an observation in the current decision."""
        if agent_id not in (None, self.agent_id):
            raise AgentError(f"this model acts for {self.agent_id!r}, and cannot act for {agent_id!r}")
        return self._actions.act(self._position, observation)
