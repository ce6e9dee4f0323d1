"""Learning what winning is worth, where the highest bid gets all: hosts bid for a pod, orders for a machine.

To get something now is worth what comes of it, against what comes of not getting it. After an episode both
are known: who won, and what everybody earned from then on. A critic says what an agent can expect, its bid
says what winning adds to that, and both are fitted to the returns by least squares.

Left at that, agents learn to snatch from each other. So who wins pays what the next one would have gained by
it, as in an auction at the second price (Vickrey 1961): what is left to the winner is what all gain.

Axes: T steps, B copies, N agents.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

import numpy as np
import torch

from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.models.team import Team
from camac_dra.training.algorithms.learner import Batch, UpdateMetrics, Fragment, as_tensor
from camac_dra.training.algorithms.ppo import PPO, ActorCritic
from camac_dra.utils.errors import CapabilityError
from camac_dra.utils.schema import Config

_NOISE = 0.3  # of bids around what winning is worth; both in standard deviations of the returns


class Auction(PPO):
    """Has PPO's networks and returns, but what the policy says is a value, and no action to be reinforced."""

    whole_episodes = True
    default_num_epochs = 8

    def __init__(self, config: Config, team: Team, policies: Mapping[str, ActorCritic] | None = None) -> None:
        """Take over the networks, or make them.

        Raises:
            CapabilityError: nobody wins anything in this problem, or episodes are over with the first winner.
        """
        if config.environment.mechanism != "highest_bid":
            raise CapabilityError(
                "model.type: 'auction' learns what winning is worth, and needs environment.mechanism "
                f"'highest_bid', got {config.environment.mechanism!r}: where agents can share take market"
            )
        if config.environment.max_episode_length < 2:
            raise CapabilityError(
                "model.type: 'auction' learns from what comes after a contest, and needs "
                "environment.max_episode_length of at least 2, got 1"
            )
        # Bids meet of those who draw on the same capacities.
        membership = Constraints.from_config(config.environment).membership  # (K, N)
        self._group = np.unique(membership, axis=1, return_inverse=True)[1].ravel()  # (N,)
        super().__init__(config, team, policies)

    def make_policy(self, generator: torch.Generator) -> ActorCritic:
        """Return bids and critic."""
        policy = super().make_policy(generator)
        assert policy.log_std is not None  # bids are numbers
        policy.log_std.data.fill_(math.log(_NOISE))
        return policy

    @classmethod
    def sampled(cls, config: Config) -> tuple[int, int]:
        """Return the copies, 32 unless ``training.num_envs`` says another number, and a whole episode."""
        return config.training.num_envs or 32, config.environment.max_episode_length

    @staticmethod
    def watch(env: Any) -> tuple[np.ndarray, np.ndarray]:
        """Return which resource each agent (B, N) can bid for, -1 for none, and who won in the last step."""
        most = np.broadcast_to(env.state.offer.most, env.state.last_grant.shape)
        return np.where(most.any(axis=2), most.argmax(axis=2), -1), env.state.last_grant.any(axis=2)

    def learn(self, fragments: list[Fragment], env_steps: int) -> dict[str, UpdateMetrics]:
        """Let winners pay, and learn from what is left; nothing comes after the end of an episode."""
        for name in self.policies:
            self.initialize_return_scale(name, fragments)  # payments are in the critic's units
        settled = [
            replace(f, terminated=f.terminated | f.done[:, :, None], rewards=f.rewards - self._paid(f))
            for f in fragments
        ]
        return super().learn(settled, env_steps)

    @torch.no_grad()
    def _paid(self, fragment: Fragment) -> np.ndarray:
        """Return what winners pay (T, B, N): what winning was worth to the best of those who lost to them."""
        worth = np.zeros(fragment.rewards.shape, np.float32)
        for name, policy in self.policies.items():
            agents = self.team.members(name)
            scaler = policy.return_scaler
            x = as_tensor(fragment.observations[:-1, :, agents], policy.device)
            bids = policy.head.distribution(policy(x.flatten(0, 2))).mode()[:, 0]
            gain = scaler.to_returns(bids) - scaler.to_returns(torch.zeros_like(bids))
            worth[:, :, agents] = gain.unflatten(0, x.shape[:3]).cpu().numpy()
        contest, won = self._contests(fragment)
        highest = np.full(contest.max() + 2, -np.inf, np.float32)  # of each contest; the last one is none
        lost = (contest >= 0) & ~won
        np.maximum.at(highest, contest[lost], worth[lost])
        price = highest[contest]
        return np.where(won & np.isfinite(price), price, 0.0)

    def batch_of(self, name: str, fragments: list[Fragment]) -> Batch:
        """Return the rows of those who won, and of as many who lost, see `_sample_pairs`, and some of anybody."""
        batch = super().batch_of(name, fragments)
        agents = self.team.members(name)
        if len(batch["actions"]) < 2:
            return batch
        won = [self._sample_pairs(fragment)[:, :, agents][fragment.active[:, :, agents]] for fragment in fragments]
        batch["won"] = torch.from_numpy(np.concatenate(won)).to(batch["targets"].device)
        fought = batch["won"].nonzero()[:, 0]
        anybody = torch.randint(len(batch["won"]), (max(2, len(fought) // 2),), generator=self.generator)
        rows = torch.cat([fought, anybody.to(fought.device)])
        return {column: values[rows] for column, values in batch.items()}

    def _sample_pairs(self, fragment: Fragment) -> np.ndarray:
        """Return a half for who won, minus a half for one of those who lost to it, drawn at random, and 0 for
        all others (T, B, N) float32.

        So whoever is seen here has won as often as not, and what the critic gets wrong about it does not show
        in the difference.
        """
        contest, won = (column.ravel() for column in self._contests(fragment))
        winners, losers = (np.flatnonzero((contest >= 0) & side) for side in (won, ~won))
        losers = losers[torch.randperm(len(losers), generator=self.generator).numpy()]
        contests, first = np.unique(contest[losers], return_index=True)
        winners = winners[np.isin(contest[winners], contests)]
        out = np.zeros(won.size, np.float32)
        out[winners] = 0.5
        out[losers[first[np.searchsorted(contests, contest[winners])]]] = -0.5
        return out.reshape(fragment.rewards.shape)

    def _contests(self, fragment: Fragment) -> tuple[np.ndarray, np.ndarray]:
        """Return a number for each contest, the same for all who bid in it, -1 for who does not, and who won,
        both (T, B, N).
        """
        asked, won = (np.stack(column) for column in zip(*fragment.seen, strict=True))
        won = np.append(won[1:], np.zeros_like(won[:1]), axis=0)
        asked[-1] = -1  # nobody knows who wins in the last step
        place = (
            np.arange(asked[..., 0].size).reshape(*asked.shape[:2], 1) * (self._group.max() + 1) + self._group
        )
        return np.where(asked < 0, -1, place * self.config.environment.num_resources + asked), won

    def loss(self, name: str, batch: Batch) -> tuple[torch.Tensor, UpdateMetrics]:
        """Return the mean squared error of what comes of winning and of losing."""
        distribution, values = self.policies[name].evaluate(batch)
        worth = distribution.mode()[:, 0]
        error = values + batch["won"] * worth - batch["targets"]
        with torch.no_grad():
            explained = 1.0 - error.var() / batch["targets"].var().clamp(min=1e-8)
        return error.square().mean(), {"value_of_winning": worth.mean(), "explained_variance": explained}
