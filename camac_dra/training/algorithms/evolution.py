"""Evolution strategies (Salimans et al. 2017).

Randomly perturbed copies of a policy all run the same episodes. The policy's weights then move towards the
copies that achieved a higher team return. The method needs no discounting, critic or credit assignment. It
suits small networks, and problems in which an action pays off much later, such as job-shop scheduling.

Axes: M population members, D weights of a policy.
"""

import math
from collections.abc import Mapping

import numpy as np
import torch
from scipy.stats import rankdata
from torch import nn
from torch.func import functional_call, vmap

from camac_dra.config.requirements import envs_per_worker
from camac_dra.config.schema import Config
from camac_dra.models.actor import Actor
from camac_dra.models.factory import make_actor
from camac_dra.models.team import PolicyMapping
from camac_dra.training.algorithms.learner import Batch, Fragment, Learner, UpdateMetrics
from camac_dra.utils.errors import CapabilityError

# Bounds for the default number of environments.
_MAX_EPISODES_PER_MEMBER = 8
_MIN_ITERATIONS = 50


class Population(Actor):
    """A policy and M perturbed copies of it, called members.

    During training, the members choose the actions in place of the unperturbed policy. A batch of
    observations is split into M equal, consecutive blocks, one for each member.

    Attributes:
        noise: (M / 2, D) weight perturbations. Member i adds row i to the weights, and member M / 2 + i
            subtracts the same row.
    """

    INFERENCE_PREFIXES = (*Actor.INFERENCE_PREFIXES, "noise")

    def __init__(self, actor: Actor, members: int) -> None:
        super().__init__(actor.head, actor.input_shape, actor.torso, actor.output, actor.observation_scaler)
        self.noise: torch.Tensor
        self.register_buffer("noise", torch.zeros(members // 2, self.weights().numel()))

    def weights(self) -> torch.Tensor:
        """Return all parameters as one vector (D,)."""
        return nn.utils.parameters_to_vector(self.parameters())

    def forward(self, observations: torch.Tensor) -> torch.Tensor:
        """Return the O inputs to the action head for each observation, with the shape (O, rows).

        In training mode, each perturbed copy of the policy processes its own share of the observations. In
        evaluation mode, the unperturbed policy processes all of them.
        """
        if not self.training:
            return super().forward(observations)
        members = dict[str, torch.Tensor]()
        start = 0
        for name, value in self.named_parameters():
            noise = self.noise[:, start : start + value.numel()].unflatten(1, value.shape)
            members[name] = value + torch.cat([noise, -noise])
            start += value.numel()
        rows = self.scaled(observations).unflatten(0, (2 * len(self.noise), -1))  # (M, rows / M, *shape)
        return vmap(self._member, out_dims=1)(members, rows).flatten(1)

    def _member(self, weights: dict[str, torch.Tensor], rows: torch.Tensor) -> torch.Tensor:
        """Return the action head's inputs (O, rows) for perturbed ``weights`` and scaled observations."""
        assert self.output is not None
        parts = [
            {name.removeprefix(part): value for name, value in weights.items() if name.startswith(part)}
            for part in ("torso.", "output.")
        ]
        features = functional_call(self.torso, parts[0], rows)
        return functional_call(self.output, parts[1], features).t()


class Evolution(Learner[Population]):
    """Evolution strategies: moves a policy's weights towards the perturbed copies that earn the most."""

    sharing = "scores"
    whole_episodes = True
    sums_rewards = True
    on_gpu = False

    def __init__(
        self, config: Config, team: PolicyMapping, policies: Mapping[str, Population] | None = None
    ) -> None:
        """Use the networks in ``policies``, or create new ones.

        Raises:
            CapabilityError: each observation is a matrix with one row per action, and the rows are in
                arbitrary order. This learner does not support such observations.
        """
        if team.rows and len(team.observation_shape) > 1:
            raise CapabilityError(
                "model.type: 'evolution' does not support this environment's observations, which are "
                "matrices with one row per action. Set model.type to 'choice'"
            )
        super().__init__(config, team, policies)
        self._resample_noise()

    def make_policy(self, generator: torch.Generator) -> Population:
        """Return a `Population` that holds one policy's network and its perturbed copies."""
        return Population(make_actor(self.config, self.team, generator), self.config.training.population or 2)

    @classmethod
    def sampled(cls, config: Config) -> tuple[int, int]:
        """Return the number of environments per worker, and the episode length.

        The number of environments is a multiple of the population size, so that every perturbed copy of the
        policy runs the same number of episodes.
        """
        members = config.training.population or 2
        episodes = min(_MAX_EPISODES_PER_MEMBER, config.training.num_episodes // (members * _MIN_ITERATIONS))
        requested = envs_per_worker(config, members * max(1, episodes))
        return members * math.ceil(requested / members), config.environment.max_episode_length

    def learn(self, fragments: list[Fragment], env_steps: int) -> dict[str, UpdateMetrics]:
        """Move the weights towards the perturbed policies that had the highest returns.

        All perturbed policies are compared on the same episodes. Workers draw the same perturbations from
        equal generators, so they only need to exchange the ranks.
        """
        self.scale_observations(fragments)
        members = 2 * len(next(iter(self.policies.values())).noise)
        steps = self.sampled(self.config)[1]
        complete = [fragment for fragment in fragments if len(fragment.done) == steps]  # not timed out
        # (M, episodes) each
        returns = [fragment.rewards.sum((0, 2)).reshape(members, -1) for fragment in complete]
        own_ranks = rankdata(np.concatenate([np.zeros((members, 0)), *returns], axis=1), axis=0)
        totals = self.peers.gather([own_ranks.shape[1], *own_ranks.sum(axis=1)]).sum(axis=0)  # (1 + M,)
        batches = []
        if episodes := totals[0]:
            ranks = totals[1:] / episodes  # (M,)
            rank_gap = torch.from_numpy(ranks[: members // 2] - ranks[members // 2 :]).float() / members
            batches = [
                {name: {"direction": rank_gap @ policy.noise} for name, policy in self.policies.items()}
            ]
        metrics = self.update(batches, env_steps)
        self._resample_noise()
        return metrics

    def loss(self, name: str, batch: Batch) -> tuple[torch.Tensor, UpdateMetrics]:
        """Return a surrogate loss that moves the weights towards the better perturbed copies of the policy.

        ``batch["direction"]`` is the direction in which the weights should move. The gradient of the loss is
        the negative of that direction.
        """
        return -(self.policies[name].weights() @ batch["direction"]), {}

    def _resample_noise(self) -> None:
        """Draw new random weight perturbations for the next training iteration."""
        for policy in self.policies.values():
            policy.noise.normal_(0.0, self.config.training.spread, generator=self.generator)
