"""VMAS's simple_spread with the rules of mpe2's, so that returns compare with those on MPE.

VMAS's own version has a fifth of the force, nine moves instead of five, another order of integration, and
one reward for the whole team.

Axes: B worlds, N agents, L landmarks.
"""

from typing import Any

import torch
import vmas
from vmas.scenarios.mpe.simple_spread import Scenario
from vmas.simulator.core import Agent, World

FORCES = 5.0 * torch.tensor([[0, 0], [-1, 0], [1, 0], [0, -1], [0, 1]])  # by action
DIAMETER = 0.3  # of an agent
LOCAL_RATIO = 0.5  # the weight of an agent's own collisions in its reward


class MpeRules(Scenario):
    """The scenario with mpe2's actions, motion, rewards and observations."""

    def make_world(self, batch_dim: int, device: torch.device, **options: Any) -> World:
        """Return VMAS's world, with one choice among five moves for each agent."""
        world = super().make_world(batch_dim, device, **options)
        for agent in world.agents:
            agent.discrete_action_nvec = [len(FORCES), 1]
        return world

    def process_action(self, agent: Agent) -> None:
        """Turn the first component, which VMAS decodes to -1, -0.5, 0, 0.5 or 1, into the move's force."""
        levels = (2 * agent.action.u[:, 0] + 2).long()  # (B,)
        agent.action.u = FORCES[torch.tensor([1, 2, 0, 3, 4])[levels]]

    def pre_step(self) -> None:
        """Compute the next positions from the velocities before the step."""
        self._positions = [agent.state.pos + self.world.dt * agent.state.vel for agent in self.world.agents]

    def post_step(self) -> None:
        """Move the agents to those positions, and compute the rewards."""
        for agent, position in zip(self.world.agents, self._positions, strict=True):
            agent.set_pos(position, batch_index=None)
        agents = torch.stack(self._positions, 1)  # (B, N, 2)
        landmarks = torch.stack([landmark.state.pos for landmark in self.world.landmarks], 1)  # (B, L, 2)
        distance = torch.cdist(landmarks, agents).amin(2).sum(1, keepdim=True)  # (B, 1)
        collisions = (torch.cdist(agents, agents) < DIAMETER).sum(2) - 1  # (B, N)
        self._rewards = -(1 - LOCAL_RATIO) * distance - LOCAL_RATIO * collisions

    def reward(self, agent: Agent) -> torch.Tensor:
        """Return an agent's reward (B,) in the latest step."""
        return self._rewards[:, self.world.agents.index(agent)]

    def observation(self, agent: Agent) -> torch.Tensor:
        """Return the velocity, the position, the offsets of the others, and their messages, which are 0."""
        own = super().observation(agent)
        messages = own.new_zeros(len(own), 2 * (len(self.world.agents) - 1))
        return torch.cat([own[:, 2:4], own[:, :2], own[:, 4:], messages], 1)


def make_env(num_envs: int) -> Any:
    """Return a batch of ``num_envs`` worlds, as an ``environment.factory``."""
    return vmas.make_env(MpeRules(), num_envs, continuous_actions=False)
