"""The ablation of talking agents in which all messages are dropped."""

from __future__ import annotations

import numpy as np

from camac_dra.environment.heuristic import RequestPolicy
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.acting import JointPolicy
from camac_dra.training.evaluation.verdict import NO_MESSAGES


class WithoutMessages(RequestPolicy):
    """Agents of a `BoardModel`, each of which reads only its own notes.

    They act like a deployment with ``--agents_per_actor 1 --chaos drop=1``.
    """

    name = NO_MESSAGES
    description = "the same agents with all messages dropped"

    def __init__(self, agents: JointPolicy) -> None:
        self._agents = agents
        self.agreement = None

    def begin(self, env: VectorEnvironment) -> None:
        """Do nothing, since the agents have no state."""

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Return the bids (B, N, R), for which each bidder is alone in an environment."""
        is_bidder = env.state.offer.most.any(axis=2)  # (B, N)
        actions = np.zeros((*is_bidder.shape, 1), np.float32)
        actions[is_bidder] = self._agents.actions(env.observations[is_bidder][:, None])[:, 0]
        return env.requests_from_actions(actions)
