"""The ablation of talking agents in which all messages are dropped."""

import numpy as np
import torch

from camac_dra.environment.observations.board_rows import PackedRows
from camac_dra.models.acting import JointPolicy
from camac_dra.models.boards import decide_alone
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
        if decider := self.board_decider():
            return torch.from_numpy(decide_alone(decider, PackedRows.of(observations.cpu().numpy())))
        alone = super()._head_inputs
        if self.audience != "everyone":
            own_rows = torch.zeros_like(observations)
            own_rows[:, :, 0] = observations[:, :, 0]
            return alone(own_rows, agents)
        agents = np.arange(observations.shape[1]) if agents is None else agents
        return torch.cat([alone(observations[:, [i]], agents[[i]]) for i in range(len(agents))], dim=1)
