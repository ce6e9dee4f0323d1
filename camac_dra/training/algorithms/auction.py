"""Learns the value of winning in winner-takes-all auctions, such as hosts bidding for a pod.

The value of winning is an agent's return after a win minus its return after a loss. Once an episode has
ended, the winner of each auction and the return of each agent are known. The critic predicts an agent's
expected return, and the agent's bid predicts its value of winning. Both predictions are fitted to the
observed returns by least squares.

If winning were free, agents would learn to outbid each other even when the team gains nothing. The winner
therefore pays the runner-up's value of winning, as in a second-price auction (Vickrey 1961). The winner's net
reward then equals the gain of the whole team.

Axes: T steps, B environments, N agents.
"""

import math
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

import numpy as np
import torch

from camac_dra.config.requirements import envs_per_worker
from camac_dra.config.schema import Config
from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.models.team import PolicyMapping
from camac_dra.training.algorithms.learner import Batch, Fragment, UpdateMetrics, as_tensor
from camac_dra.training.algorithms.ppo import PPO, ActorCritic
from camac_dra.utils.errors import CapabilityError

_NOISE = 0.3  # standard deviation of bids around the value of winning, in standard deviations of the returns


class Auction(PPO):
    """An auction learner that reuses PPO's networks, but fits the bids by regression on the returns."""

    whole_episodes = True
    default_num_epochs = 8

    def __init__(
        self, config: Config, team: PolicyMapping, policies: Mapping[str, ActorCritic] | None = None
    ) -> None:
        """Use the networks in ``policies``, or create new ones.

        Raises:
            CapabilityError: the mechanism is not ``highest_bid``, or episodes last only one step.
        """
        if config.environment.mechanism != "highest_bid":
            raise CapabilityError(
                "model.type: 'auction' requires environment.mechanism to be 'highest_bid', got "
                f"{config.environment.mechanism!r}. Use 'market' if agents can share a resource"
            )
        if config.environment.max_episode_length < 2:
            raise CapabilityError(
                "model.type: 'auction' cannot train on one-step episodes, because it learns from the steps "
                "after each auction. Raise environment.max_episode_length from 1 to at least 2"
            )
        # Agents compete only if they draw on the same capacities.
        membership = Constraints.from_config(config.environment).membership  # (K, N)
        self._group = np.unique(membership, axis=1, return_inverse=True)[1].ravel()  # (N,)
        super().__init__(config, team, policies)

    def make_policy(self, generator: torch.Generator) -> ActorCritic:
        """Return the bidding network and its critic."""
        policy = super().make_policy(generator)
        assert policy.log_std is not None  # bids are continuous
        policy.log_std.data.fill_(math.log(_NOISE))
        return policy

    @classmethod
    def sampled(cls, config: Config) -> tuple[int, int]:
        """Return the number of environments per worker (a share of 32 by default), and the episode length."""
        return envs_per_worker(config, 32), config.environment.max_episode_length

    @staticmethod
    def watch(env: Any) -> tuple[np.ndarray, np.ndarray]:
        """Read from ``env`` which resource each agent can bid on, and which agents have just won.

        Return two arrays (B, N). The first holds the index of the resource that the agent can bid on, or -1
        if it cannot bid. The second says whether the agent won an auction in the previous step.
        """
        max_request = np.broadcast_to(env.state.offer.most, env.state.last_grant.shape)
        resource = np.where(max_request.any(axis=2), max_request.argmax(axis=2), -1)
        return resource, env.state.last_grant.any(axis=2)

    def learn(self, fragments: list[Fragment], env_steps: int) -> dict[str, UpdateMetrics]:
        """Subtract each auction's price from the winner's reward, and train on the resulting rewards.

        The end of an episode is treated as termination, so no value is bootstrapped beyond it.
        """
        self.initialize_return_scales(self.reward_units(fragments))  # payments are in the critic's units
        charged = [
            replace(f, terminated=f.terminated | f.done[:, :, None], rewards=f.rewards - self._payments(f))
            for f in fragments
        ]
        return super().learn(charged, env_steps)

    @torch.no_grad()
    def _payments(self, fragment: Fragment) -> np.ndarray:
        """Return the amount (T, B, N) that each agent pays, which is 0 unless the agent won an auction.

        Each agent's policy estimates its value of winning: how much higher its return would be after a win
        than after a loss. The winner pays the highest such estimate among the losers.
        """
        win_value = np.zeros(fragment.rewards.shape, np.float32)
        for name, policy in self.policies.items():
            agents = self.team.members(name)
            scaler = policy.return_scaler
            assert scaler is not None
            x = as_tensor(fragment.observations[:-1, :, agents], policy.device)
            bids = policy.head.distribution(policy(x.flatten(0, 2))).mode()[:, 0]
            gain = scaler.to_returns(bids) - scaler.to_returns(torch.zeros_like(bids))
            win_value[:, :, agents] = gain.unflatten(0, x.shape[:3]).cpu().numpy()
        auction, won = self._auctions(fragment)
        highest = np.full(auction.max() + 2, -np.inf, np.float32)  # per auction, plus a slot for index -1
        lost = (auction >= 0) & ~won
        np.maximum.at(highest, auction[lost], win_value[lost])
        price = highest[auction]
        return np.where(won & np.isfinite(price), price, 0.0)

    def compute_rows(self, name: str, fragments: list[Fragment]) -> Batch:
        """Return PPO's rows with the column ``won``, which holds the labels from `_sample_pairs`."""
        batch = super().compute_rows(name, fragments)
        agents = self.team.members(name)
        won = [
            self._sample_pairs(fragment)[:, :, agents][fragment.active[:, :, agents]]
            for fragment in fragments
        ]
        return {**batch, "won": torch.from_numpy(np.concatenate(won)).to(batch["targets"].device)}

    def prepare_batch(self, name: str, batch: Batch, reward_unit: float) -> Batch:
        """Return a training batch of each auction's winning bid, one losing bid, and some random rows."""
        batch = super().prepare_batch(name, batch, reward_unit)
        if not self.count_rows(batch):  # other replicas have rows
            return batch
        paired = batch["won"].nonzero()[:, 0]
        extra = torch.randint(len(batch["won"]), (max(2, len(paired) // 2),), generator=self.generator)
        rows = torch.cat([paired, extra.to(paired.device)])
        return {column: values[rows] for column, values in batch.items()}

    def _sample_pairs(self, fragment: Fragment) -> np.ndarray:
        """Pair each auction's winner with one random loser, and return float32 labels (T, B, N).

        The label is 0.5 for the winner, -0.5 for the chosen loser, and 0 for all other agents. The labels are
        used to estimate the difference in return between winning and losing. Labelling equally many wins and
        losses makes the critic's errors cancel out in that difference.
        """
        auction, won = (column.ravel() for column in self._auctions(fragment))
        winners, losers = (np.flatnonzero((auction >= 0) & side) for side in (won, ~won))
        losers = losers[torch.randperm(len(losers), generator=self.generator).numpy()]
        auctions, first = np.unique(auction[losers], return_index=True)
        winners = winners[np.isin(auction[winners], auctions)]
        labels = np.zeros(won.size, np.float32)
        labels[winners] = 0.5
        labels[losers[first[np.searchsorted(auctions, auction[winners])]]] = -0.5
        return labels.reshape(fragment.rewards.shape)

    def _auctions(self, fragment: Fragment) -> tuple[np.ndarray, np.ndarray]:
        """Return the auction (T, B, N) that each agent bids in, or -1, and whether it wins (T, B, N)."""
        resource, won = (np.stack(column) for column in zip(*fragment.seen, strict=True))
        won = np.append(won[1:], np.zeros_like(won[:1]), axis=0)
        resource[-1] = -1  # the winners of the last step are unknown
        step_index = np.arange(resource[..., 0].size).reshape(*resource.shape[:2], 1)  # (T, B, 1)
        group_index = step_index * (self._group.max() + 1) + self._group
        return np.where(resource < 0, -1, group_index * self.config.environment.num_resources + resource), won

    def loss(self, name: str, batch: Batch) -> tuple[torch.Tensor, UpdateMetrics]:
        """Return the mean squared error between the predicted and the observed returns.

        The prediction accounts for whether the agent won or lost its auction.
        """
        distribution, values = self.policies[name].evaluate(batch)
        win_value = distribution.mode()[:, 0]
        error = values + batch["won"] * win_value - batch["targets"]
        with torch.no_grad():
            explained = 1.0 - error.var(correction=0) / batch["targets"].var(correction=0).clamp(min=1e-8)
        return error.square().mean(), {"value_of_winning": win_value.mean(), "explained_variance": explained}
