"""A scenario with discrete choices: each ship requests one of three docks, and observes one row per dock."""

import numpy as np

from camac_dra.environment.dynamics import Dynamics, Offer, Outcome


class Docks(Dynamics):
    num_features = 3  # whether the action is a dock, its quay length, and whether it is valid
    num_choices = 4

    def begin(self, rng, episode):
        return {"unloaded": np.zeros(self.num_envs)}

    def draw(self, rng, time):
        return rng.random((self.num_envs, 3)) < 0.8  # which docks are open

    def offer(self, world, is_open):
        num_envs = len(is_open)
        agents = self.num_agents
        menu = np.concatenate([np.zeros((1, 3)), np.eye(3)])  # nothing, or one of the docks
        features = np.ones((num_envs, agents, 4, 3))
        features[:, :, 0, 0] = 0.0
        features[:, :, :, 1] = [0.0, 0.2, 0.5, 1.0]
        features[:, :, 1:, 2] = is_open[:, None]
        everywhere = np.broadcast_to(menu, (num_envs, agents, 4, 3))
        return Offer(
            np.ones((num_envs, agents, 3)),
            capacity=is_open[:, None] * 1.0,
            menu=everywhere,
            features=features,
        )

    def settle(self, world, is_open, grants):
        served = grants * [0.2, 0.5, 1.0]
        nothing = np.zeros_like(grants)
        return {"unloaded": world["unloaded"] + served.sum((1, 2))}, Outcome(served, served, nothing, nothing)

    def figures(self, world):
        return {"unloaded": world["unloaded"]}
