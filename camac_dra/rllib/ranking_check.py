"""The check that a user's conflict resolver depends only on the ranking of the bids.

`PPOAuctions` knows the probability of a ranking. If the bids' values mattered too, its gradient would miss
their effect.

Axes: B environments, N agents.
"""

from __future__ import annotations

import numpy as np

from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.schema.base import shown

_MIN_GAP = 1e-4  # relative to the others; keeps bids apart in a resolver that rounds them


def check_ranking_decides(core: VectorEnvironment, bids: np.ndarray, rng: np.random.Generator) -> None:
    """Resolve this step's ``bids`` (B, N), which are 0 for non-bidders, and random ones of the same ranking.

    Raises:
        ConfigurationError: the grants differ in an environment without tied bids.
    """
    ascending = np.sort(bids, axis=1)
    has_ties = ((np.diff(ascending, axis=1) == 0.0) & (ascending[:, 1:] > 0.0)).any(axis=1)
    others = _with_same_ranking(bids, rng)
    grants, other_grants = (
        core.grants_of(core.requests_from_actions(each[..., None])) for each in (bids, others)
    )
    differs = ~np.isclose(grants, other_grants, rtol=1e-6, atol=0.0).all(axis=(1, 2)) & ~has_ties
    if differs.any():
        env = differs.argmax()
        first, second = (
            np.array2string(each[env][bids[env] > 0.0], precision=4, threshold=8) for each in (bids, others)
        )
        raise ConfigurationError(
            f"environment.mechanism: with AuctionPPO, the grants of {shown(core.config.mechanism)} must "
            f"depend only on the ranking of the bids, but they differ for the bids {first} and {second}. "
            "An agent's bid is its request divided by the argument 'most', which highest_bid needs too. For "
            "a resolver that uses the bids' values, train with PPO"
        )


def _with_same_ranking(bids: np.ndarray, rng: np.random.Generator) -> np.ndarray:
    """Return new bids (B, N) in (0, 1), the range of baselines' bids. Uneven gaps cross any margins."""
    is_bid = bids > 0.0
    is_slot = np.pad(np.sort(is_bid, axis=1), ((0, 0), (0, 1)), constant_values=True)  # (B, N + 1)
    levels = ((rng.random(is_slot.shape) ** 4 + _MIN_GAP) * is_slot).cumsum(axis=1)
    ascending = levels[:, :-1] / levels[:, -1:]
    ranks = bids.argsort(axis=1).argsort(axis=1)
    return np.take_along_axis(ascending, ranks, axis=1) * is_bid
