"""The ablation of talking agents in which all messages are dropped."""

import numpy as np
import torch

from camac_dra.environment.observations.board_rows import AT_STAKE
from camac_dra.models.acting import JointPolicy
from camac_dra.models.deciding import Heard
from camac_dra.training.evaluation.verdict import NO_MESSAGES


class WithoutMessages(JointPolicy):
    """Trained agents, each of which reads only its own observation and its own notes.

    They act like a deployment with ``--agents_per_actor 1 --chaos drop=1``.
    """

    name = NO_MESSAGES
    description = "the same agents with all messages dropped"

    @classmethod
    def of(cls, policy: object) -> WithoutMessages | None:
        """Return the ablation of ``policy``, or None if its agents receive no messages."""
        if not isinstance(policy, JointPolicy) or policy.team is None or policy.config is None:
            return None
        team = policy.team
        is_built_in_graph = team.resources and policy.config.environment.observation_type == "graph"
        has_neighbours = (team.neighbours or is_built_in_graph) and team.observation_shape[0] > 1
        if not has_neighbours and (policy.audience != "everyone" or policy.forecasts):
            return None
        return cls(policy.actors, policy.team, policy.config, policy.action_mode)

    def _head_inputs(self, observations: torch.Tensor, agents: np.ndarray | None = None) -> torch.Tensor:
        if self.has_boards:
            return torch.from_numpy(self._lone_scores(observations.cpu().numpy()))
        alone = super()._head_inputs
        if self.audience != "everyone":
            own_rows = torch.zeros_like(observations)
            own_rows[:, :, 0] = observations[:, :, 0]
            return alone(own_rows, agents)
        agents = np.arange(observations.shape[1]) if agents is None else agents
        return torch.cat([alone(observations[:, [i]], agents[[i]]) for i in range(len(agents))], dim=1)

    def _lone_scores(self, observations: np.ndarray) -> np.ndarray:
        """Return the scores (B, n, 1) of bidders that are each alone in an environment."""
        is_bidder = observations[..., AT_STAKE].any(axis=2)
        scores = np.zeros((*is_bidder.shape, 1))
        if is_bidder.any():
            decider = self.actors[0].make_decider()
            prepared = decider.prepare(observations[is_bidder][:, None])
            scores[is_bidder] = decider.act(prepared, Heard(prepared.message, share=0.0))[:, 0]
        return scores
