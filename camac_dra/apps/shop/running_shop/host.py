"""The agent process of a running shop.

Axes: K bidders, X features.
"""

from dataclasses import dataclass

import numpy as np

from camac_dra.deployment.runtime.decision import AgentAnswer, DecisionInputs
from camac_dra.deployment.runtime.host import Host
from camac_dra.utils.errors import ActionError, check_each


@dataclass(frozen=True)
class Bidders:
    """The inputs of one auction."""

    number: int  # of the auction, since the deployment began
    agents: np.ndarray  # (K,) the agent of each bidder; an agent may have several
    features: np.ndarray  # (K, X)

    def of(self, agents: np.ndarray) -> Bidders:
        """Return the part of the agents with these indices."""
        own = np.isin(self.agents, agents)
        return Bidders(self.number, self.agents[own], self.features[own])


class BidderHost(Host):
    """Answers with a bid for each of its bidders. The agents share one policy, and send no messages."""

    def _answer(self, inputs: DecisionInputs, started: float) -> AgentAnswer:
        bidders: Bidders = inputs.state
        # As one agent in K environments; its index keeps the processes' sampled bids independent.
        bids = self._policy.actions(bidders.features[:, None], self.agent_indices[:1])
        check_each("bids", bids, np.isfinite(bids), "finite", ActionError)
        return AgentAnswer(bidders.number, bids.ravel())
