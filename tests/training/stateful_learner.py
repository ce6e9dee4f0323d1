"""A user's learner that saves every kind of plain value."""

from copy import deepcopy

import torch

from camac_dra.training.algorithms.ppo import PPO


class Stateful(PPO):
    """Counts each policy's losses, and scales them by a value that depends on this worker's own rows."""

    def __init__(self, config, team):
        super().__init__(config, team)
        self.extra = {"updates": 0, "name": "mine", "nothing": None, "log": []}
        self.extra["by_policy"] = {"losses": dict.fromkeys(self.policies, 0)}
        self.scale = torch.ones((), requires_grad=True)

    def learn(self, fragments, env_steps):
        self.extra["updates"] += 1
        self.extra["log"].append((env_steps, "learned"))
        self.scale.data += 0.01 * float(fragments[0].rewards.mean())
        return super().learn(fragments, env_steps)

    def loss(self, name, batch):
        self.extra["by_policy"]["losses"][name] += 1
        loss, metrics = super().loss(name, batch)
        return self.scale.detach() * loss, metrics

    def get_state(self, policies=None):
        return {**super().get_state(policies), **deepcopy(self.extra), "scale": self.scale.clone()}

    def set_state(self, state, env_steps):
        super().set_state(state, env_steps)
        self.extra = deepcopy({name: state[name] for name in self.extra})
        self.scale.data.copy_(state["scale"])
