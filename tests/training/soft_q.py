"""Soft Q-learning (Haarnoja et al. 2017) for one discrete action: a whole replay algorithm in one file."""

import copy

import torch
from gymnasium import spaces
from torch import nn
from torch.nn import functional

from camac_dra.models.distributions import MASKED_LOGIT
from camac_dra.models.factory import make_actor
from camac_dra.training.algorithms.replay_learner import ReplayLearner, ReplayNetworks
from camac_dra.utils.errors import CapabilityError


class SoftQ(ReplayLearner):
    """Acts on the softmax of its Q-values. Its LayerNorm makes its actor differ from the standard one."""

    def make_policy(self, generator):
        if not isinstance(self.team.action_space, spaces.Discrete):
            raise CapabilityError(
                f"model.type: soft_q needs one discrete action, got {self.team.action_space}"
            )
        actor = make_actor(self.config, self.team, generator)
        torso = nn.Sequential(actor.torso, nn.LayerNorm(actor.torso.output_size))
        policy = ReplayNetworks(actor.head, actor.input_shape, torso, actor.output, actor.observation_scaler)
        policy.valued = nn.Sequential(torso, actor.output)
        policy.target = copy.deepcopy(policy.valued).requires_grad_(False)
        policy.return_scaler = None
        return policy

    def loss(self, name, batch):
        policy = self.policies[name]
        q = policy.online(policy.scaled(batch["states"]))  # (rows, actions)
        chosen = q.gather(1, batch["actions"][:, None])[:, 0]
        return functional.smooth_l1_loss(chosen, self.targets(name, batch)), {"q_value": chosen.mean()}

    @torch.no_grad()
    def targets(self, name, batch):
        policy = self.policies[name]
        q = policy.target(policy.scaled(batch["next_states"]))
        if "next_masks" in batch:
            q = q.masked_fill(~batch["next_masks"], MASKED_LOGIT)
        return batch["rewards"] + batch["discounts"] * q.logsumexp(1)

    @staticmethod
    def value_layers(network):
        return [[network[-1]]]
