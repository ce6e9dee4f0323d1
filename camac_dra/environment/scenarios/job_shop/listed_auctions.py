"""Whole episodes of a built-in shop, played on the list of each step's bids.

`VectorEnvironment.step` passes requests, grants and outcomes for every pair of an order and a machine,
although few orders bid. `ListedAuctions` gives the same winners, rewards and metrics without those arrays.

Axes: T steps, B environments, N agents, R resources, Q bids.
"""

from collections.abc import Iterator
from dataclasses import replace

import numpy as np

from camac_dra.environment.observations.board_rows import OWN_ROUTE, PackedRows
from camac_dra.environment.scenarios.job_shop.auctions import view_of
from camac_dra.environment.scenarios.job_shop.own_route import pack_routes
from camac_dra.environment.scenarios.job_shop.scenario import BiddingShop, BidList, is_unmodified_shop
from camac_dra.environment.vector_api import StepResult
from camac_dra.environment.vector_environment import VectorEnvironment, end_episodes, has_plain_rewards
from camac_dra.utils.compilation import compiled
from camac_dra.utils.customisation import is_customised

_NO_BID = -1


def can_list_bids(env: VectorEnvironment) -> bool:
    """Return whether `ListedAuctions` would skip neither a user's code nor a setting of ``env``."""
    return (
        type(env) is VectorEnvironment  # our own subclasses record steps or drop observations
        and env.whole_episodes
        and env.episode_length == env.config.max_episode_length
        and is_unmodified_shop(env.config, type(env.dynamics))
        and has_plain_rewards(env)
        and env.agreement is None
        and not any(map(is_customised, (env, env.dynamics, env.rewarder)))
    )


def observes_routes(env: VectorEnvironment) -> bool:
    """Return whether the orders of a built-in shop observe only their own routes."""
    return getattr(env.dynamics.settings, "observation", None) == OWN_ROUTE


class ListedAuctions:
    """The episodes that an environment has just begun. It is up to date again only after `results`.

    Attributes:
        bids: those of the current step.
        time: the number of steps so far.
    """

    def __init__(self, env: VectorEnvironment) -> None:
        """Take over an environment that `can_list_bids`."""
        assert isinstance(env.dynamics, BiddingShop)
        self._env = env
        self._shop = env.dynamics
        self._world = env.state.world
        self._requested, self._granted = np.zeros((2, env.num_envs, env.num_agents, env.num_resources))
        self._last_step = np.full(env.num_envs, _NO_BID)  # (B,) in which each shop had a bid
        self.bids = self._shop.list_bids(self._world)
        self.time = 0

    @property
    def is_over(self) -> bool:
        """Whether every shop is done, which takes at least one step."""
        return self.time > 0 and not len(self.bids.env)

    def observations(self) -> np.ndarray:
        """Return the observations (B, N, ...) of the current step."""
        features = self._shop.features(self._env.state)  # whose world changes in place
        assert features is not None
        return features

    def packed_rows(self) -> PackedRows:
        """Return the `observations` without padding, in a shop that `observes_routes`."""
        return pack_routes(view_of(self._world), self._world["bidding"])

    def step(self, amounts: np.ndarray) -> np.ndarray:
        """Award the machines by the bids' ``amounts`` (Q,), as ``highest_bid`` does. Return the win mask."""
        winners = np.zeros(self._requested.shape[:2], bool)
        order = self._shop.tie_order(self._world)
        ranks = np.zeros(len(amounts)) if order is None else order[self.bids.env, self.bids.agent]
        won = _hold_auctions(self.bids, amounts, ranks, winners, self._requested, self._granted)
        self._shop.award_machines(self._world, winners)
        self._last_step[self.bids.env] = self.time
        self.bids = self._shop.list_bids(self._world)
        self.time += 1
        return won

    def step_actions(self, actions: np.ndarray) -> bool:
        """Take everyone's ``actions`` (B, N, 1), all above 0, and return whether the episodes have ended.

        This keeps the environment's time up to date.
        """
        self.step(actions[self.bids.env, self.bids.agent, 0])
        if self.is_over:
            self.results()
        else:
            self._env.state.time = self.time
        return self.is_over

    def results(self) -> Iterator[StepResult]:
        """End the episodes, and return a result with each step's rewards. The last also has the metrics."""
        outcome = self._shop.final_outcome(self._world, np.flatnonzero(self._last_step != _NO_BID))
        return self._by_step(end_episodes(self._env, self.time, self._requested, self._granted, outcome))

    def _by_step(self, final: StepResult) -> Iterator[StepResult]:
        """Pay each shop's rewards in the step of its last bid."""
        goes_on = np.zeros_like(final.done)
        earlier = replace(final, truncated=goes_on, done=goes_on, episodes=[])
        for time in range(self.time):
            rewards = np.where((self._last_step == time)[:, None], final.rewards, 0.0)
            yield replace(final if time == self.time - 1 else earlier, rewards=rewards)


@compiled
def _hold_auctions(
    bids: BidList,
    amounts: np.ndarray,
    ranks: np.ndarray,
    winners: np.ndarray,
    requested: np.ndarray,
    granted: np.ndarray,
) -> np.ndarray:
    """Return which bids (Q,) win: the highest ``amounts``, then the lowest ``ranks``, then the first.

    Also mark the ``winners`` (B, N), and count the bids and the wins (B, N, R).
    """
    leaders = np.full((len(requested), requested.shape[2]), _NO_BID)
    for bid, env in enumerate(bids.env):
        requested[env, bids.agent[bid], bids.resource[bid]] += 1.0
        leader = leaders[env, bids.resource[bid]]
        if leader == _NO_BID or (amounts[bid], -ranks[bid]) > (amounts[leader], -ranks[leader]):
            leaders[env, bids.resource[bid]] = bid
    won = np.zeros(len(amounts), np.bool_)
    for bid in leaders.ravel():
        if bid != _NO_BID:
            won[bid] = winners[bids.env[bid], bids.agent[bid]] = True
            granted[bids.env[bid], bids.agent[bid], bids.resource[bid]] += 1.0
    return won
