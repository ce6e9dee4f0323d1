"""Evolution strategies (Salimans et al. 2017): many policies play the same episodes, and the weights move
towards those that earned more.

A whole episode is judged by what all agents earned together. There is no discounting and no critic, and
nobody has to know whose action brought what. That suits problems in which an action shows its worth late,
such as job shops, and networks of few weights.

Axes: M members of the population, D weights of a policy.
"""

from __future__ import annotations

from collections.abc import Mapping

import numpy as np
import torch
from scipy.stats import rankdata
from torch import nn
from torch.func import functional_call, vmap

from camac_dra.models.actor import Actor
from camac_dra.models.factory import make_actor
from camac_dra.models.team import Team
from camac_dra.training.algorithms.learner import Batch, UpdateMetrics, Fragment, Learner
from camac_dra.utils.errors import CapabilityError
from camac_dra.utils.schema import Config

# Where nothing else is said: most episodes that a member plays in an iteration, and fewest iterations.
_MAX_EPISODES_PER_MEMBER = 8
_MIN_ITERATIONS = 50


class Population(Actor):
    """A policy, and M members around it, which act in its place while it learns.

    Rows of observations belong to the members in order, the same number to each.

    Attributes:
        noise: (M / 2, D) what the first half of the members adds to the weights, and the second subtracts.
    """

    ACTS = (*Actor.ACTS, "noise")

    def __init__(self, actor: Actor, members: int) -> None:
        super().__init__(actor.head, actor.input_shape, actor.torso, actor.output, actor.observation_scaler)
        self.noise: torch.Tensor
        self.register_buffer("noise", torch.zeros(members // 2, self.weights().numel()))

    def weights(self) -> torch.Tensor:
        """Return all that is learned as one vector (D,)."""
        return nn.utils.parameters_to_vector(self.parameters())

    def forward(self, observations: torch.Tensor) -> torch.Tensor:
        """Return the head's inputs (O, rows), in training those of the members."""
        if not self.training:
            return super().forward(observations)
        members = dict[str, torch.Tensor]()
        start = 0
        for name, value in self.named_parameters():
            noise = self.noise[:, start : start + value.numel()].unflatten(1, value.shape)
            members[name], start = value + torch.cat([noise, -noise]), start + value.numel()
        rows = self.scaled(observations).unflatten(0, (2 * len(self.noise), -1))  # (M, rows / M, *shape)
        return vmap(self._member, out_dims=1)(members, rows).flatten(1)

    def _member(self, weights: dict[str, torch.Tensor], rows: torch.Tensor) -> torch.Tensor:
        """Return the head's inputs (O, rows) of one member for scaled observations."""
        assert self.output is not None
        parts = [
            {name.removeprefix(part): value for name, value in weights.items() if name.startswith(part)}
            for part in ("torso.", "output.")
        ]
        features = functional_call(self.torso, parts[0], rows)
        return functional_call(self.output, parts[1], features).t()


class Evolution(Learner):
    """Lets members of a population play whole episodes, and follows those that rank higher."""

    max_lag = 0  # what was played tells of the members that played it
    whole_episodes = True
    on_gpu = False

    def __init__(self, config: Config, team: Team, policies: Mapping[str, Population] | None = None) -> None:
        """Take over the networks, or make them.

        Raises:
            CapabilityError: agents see a row for each action, whose order means nothing.
        """
        if team.rows and len(team.observation_shape) > 1:
            raise CapabilityError(
                "model.type: 'evolution' chooses among levels: where agents see a row per action take choice"
            )
        super().__init__(config, team, policies)
        self._resample_noise()

    def make_policy(self, generator: torch.Generator) -> Population:
        """Return the network of one policy, and its population."""
        return Population(make_actor(self.config, self.team, generator), self.config.training.population or 2)

    @classmethod
    def sampled(cls, config: Config) -> tuple[int, int]:
        """Return the copies, the same number for every member, and a whole episode."""
        members = config.training.population or 2
        copies = config.training.num_envs
        if copies is None:
            copies = members * min(_MAX_EPISODES_PER_MEMBER, config.training.num_episodes // (members * _MIN_ITERATIONS))
        return members * max(1, -(-copies // members)), config.environment.max_episode_length

    def learn(self, fragments: list[Fragment], env_steps: int) -> dict[str, UpdateMetrics]:
        """Move the weights towards the members that earned more in the same episodes."""
        self.scale_observations(fragments)
        members = 2 * len(next(iter(self.policies.values())).noise)
        steps = self.sampled(self.config)[1]
        whole = [fragment for fragment in fragments if len(fragment.done) == steps]  # else time was up
        earned = [fragment.rewards.sum((0, 2)).reshape(members, -1) for fragment in whole]  # (M, episodes)
        batches = []
        if earned:
            ranks = rankdata(np.concatenate(earned, axis=1), axis=0).mean(axis=1)  # (M,)
            ahead = torch.from_numpy(ranks[: members // 2] - ranks[members // 2 :]).float() / members
            batches = [{name: {"direction": ahead @ policy.noise} for name, policy in self.policies.items()}]
        metrics = self.update(batches, env_steps)
        self._resample_noise()
        return metrics

    def loss(self, name: str, batch: Batch) -> tuple[torch.Tensor, UpdateMetrics]:
        """Return what falls where the weights go the way of the better members."""
        return -(self.policies[name].weights() @ batch["direction"]), {}

    def _resample_noise(self) -> None:
        """Draw the members of the next iteration."""
        for policy in self.policies.values():
            policy.noise.normal_(0.0, self.config.training.spread, generator=self.generator)
