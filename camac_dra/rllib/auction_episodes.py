"""The samples of `PPOAuctions`: the bids of whole episodes, grouped into conflicts.

With ``highest_bid``, a conflict is a set of bids in one step that are linked by shared capacities, some
granted and some not. A user's conflict resolver may compare any bids, so all those of a step form one
conflict. A conflict's rows are consecutive, the highest bid first.

Axes: T steps, B environments, K capacity groups, R resources, Q bids.
"""

from typing import Any, NamedTuple

import numpy as np
import torch
from ray.rllib.core.columns import Columns
from ray.rllib.env.multi_agent_episode import MultiAgentEpisode
from scipy.sparse import coo_array
from scipy.sparse.csgraph import connected_components

from camac_dra.rllib.board_steps import cut_steps
from camac_dra.rllib.distributions import Auction
from camac_dra.rllib.episodes import LOWER_BIDS, WEIGHTS, LacksEpisodeData, RowCount

SCORES = "scores"  # column: the network's output at sampling time
NUM_BIDS = "num_bids_sampled"  # metric of an env runner: the agent steps that were really made
_STEP = "step"  # column until `sample_steps`: `Bids.auction`
_MIN_SPREAD = 0.02  # of the mean over the problems; keeps rounding errors and trifles small
_MIN_ADVANTAGE, _MIN_SURPRISE = 0.2, 0.02  # give every step a chance in `sample_steps`, and bound its weight


class Bids(NamedTuple):
    """The record of Q bids."""

    auction: np.ndarray  # (Q,) step * B + environment
    observation: np.ndarray  # (Q, ...), or the spans of `board_steps`
    score: np.ndarray  # (Q,)
    value: np.ndarray  # (Q,) the score plus noise
    uses: np.ndarray  # (Q, K * R) bool, the finite capacities that the bid draws on
    won: np.ndarray  # (Q,) bool


class AuctionEpisodes(LacksEpisodeData, MultiAgentEpisode):
    """The conflicts of ``num_steps`` environment steps, as columns (Q, ...) for one ``module``.

    If the agents talk through boards, the observations are spans of ``step_rows``; see `board_steps`.
    """

    def __init__(
        self, columns: dict[str, np.ndarray], num_steps: int, module: str, step_rows: np.ndarray | None = None
    ) -> None:
        self.columns = columns
        self.step_rows = step_rows
        self.module = module
        self._num_steps = num_steps
        self.agent_episodes = {module: RowCount(module, self.agent_steps())}

    def __len__(self) -> int:
        return self._num_steps

    def env_steps(self) -> int:
        """Return the number of environment steps."""
        return self._num_steps

    def agent_steps(self) -> int:
        """Return the number of bids."""
        return len(self.columns[SCORES])

    def slice(self, slice_: slice, **kwargs: Any) -> AuctionEpisodes:
        """Return the same share of the conflicts that ``slice_`` selects of the steps, for one learner."""
        first, last, _ = slice_.indices(len(self))
        bounds = np.append(0, np.flatnonzero(self.columns[LOWER_BIDS] == 0) + 1)
        start, stop = (bounds[(len(bounds) - 1) * step // len(self)] for step in (first, last))
        columns = {name: column[start:stop] for name, column in self.columns.items()}
        rows = None
        if self.step_rows is not None:
            rows, columns[Columns.OBS] = cut_steps(self.step_rows, columns[Columns.OBS])
        return AuctionEpisodes(columns, last - first, self.module, rows)

    def _del_agent(self, agent_id: Any) -> None:
        """Do nothing; see `ArrayEpisodes`."""


def conflict_columns(
    bids: Bids, advantages: np.ndarray, *, whole_ranking: bool = False
) -> dict[str, np.ndarray]:
    """Return the rows of all conflicts among ``bids``, given each step's ``advantages`` (T, B).

    The loss mask keeps the ranks that can decide the grants. For ``highest_bid``, those end at the last
    winner, after which no bid fits in any order. Any other resolver needs the ``whole_ranking``.
    """
    if whole_ranking:
        conflict = bids.auction
        is_contested = np.bincount(conflict) > 1
    else:
        conflict = _linked_bids(bids)
        num_winners = np.bincount(conflict, bids.won)
        is_contested = (num_winners > 0) & (num_winners < np.bincount(conflict))
    rows = np.flatnonzero(is_contested[conflict])
    # Complex numbers sort by their real part first. On nearly sorted bids, that is far faster than lexsort.
    rows = rows[np.argsort(conflict[rows] - 1j * bids.value[rows], kind="stable")]
    last = np.searchsorted(conflict[rows], conflict[rows], side="right") - 1
    lower_bids = last - np.arange(len(rows))
    won = bids.won[rows]
    wins_so_far = np.cumsum(won)
    return {
        Columns.OBS: bids.observation.take(rows, axis=0),
        SCORES: bids.score[rows],
        LOWER_BIDS: lower_bids,
        Columns.ACTIONS: won,
        Columns.LOSS_MASK: lower_bids > 0 if whole_ranking else won | (wins_so_far < wins_so_far[last]),
        Columns.ADVANTAGES: advantages.take(bids.auction[rows]).astype(np.float32),
        WEIGHTS: np.ones(len(rows), np.float32),
        _STEP: bids.auction[rows],
    }


def sample_steps(
    columns: dict[str, np.ndarray], share: float, rng: np.random.Generator
) -> dict[str, np.ndarray]:
    """Return the `conflict_columns` of a random part of the steps, weighted to keep the expected gradient.

    A foregone win has almost no gradient. So a step's chance grows with its winners' surprise, and with the
    size of its advantage. The chances average ``share`` before they are cut off at 1, so fewer are kept.
    """
    columns = dict(columns)
    steps = columns.pop(_STEP)
    if share == 1.0 or not len(columns[SCORES]):
        return columns
    auction = Auction(
        Auction.inputs(torch.from_numpy(columns[SCORES]), torch.from_numpy(columns[LOWER_BIDS]))
    )
    misses = (1.0 - auction.logp(torch.empty(0)).exp().numpy()) * columns[Columns.LOSS_MASK]
    _, first, step = np.unique(steps, return_index=True, return_inverse=True)
    advantages = columns[Columns.ADVANTAGES][first]
    sizes = np.abs(advantages) / (advantages.std() or 1.0) + _MIN_ADVANTAGE
    surprise = np.sqrt(np.bincount(step, misses**2)) * sizes + _MIN_SURPRISE
    chances = np.minimum(share * surprise / surprise.mean(), 1.0)
    rows = np.flatnonzero((rng.random(len(chances)) < chances)[step])
    kept = {name: column.take(rows, axis=0) for name, column in columns.items()}
    return kept | {WEIGHTS: (chances.mean() / chances[step[rows]]).astype(np.float32)}


def _linked_bids(bids: Bids) -> np.ndarray:
    """Label the bids (Q,), so that those which draw on a common capacity in one auction share a label."""
    count, num_capacities = bids.uses.shape
    capacity, row = np.nonzero(bids.uses.T)  # the users of one capacity in one auction are adjacent
    key = bids.auction[row] * num_capacities + capacity
    linked = np.flatnonzero(key[1:] == key[:-1])
    graph = coo_array((np.ones(len(linked)), (row[linked], row[linked + 1])), shape=(count, count))
    return connected_components(graph, directed=False)[1]


def rollout_advantages(rewards: np.ndarray, auctions: np.ndarray, rollouts: int, gamma: float) -> np.ndarray:
    """Return each step's discounted return (T, B), minus its mean over the rollouts of the same problem.

    ``rewards`` (T, B) are the team's, and ``auctions`` is `Bids.auction`. Environments whose indices differ
    by B / rollouts share a problem. A rollout keeps the return of its last bid: if that fell to 0, the late
    bids of longer rollouts would get the whole final reward as their advantage.
    """
    num_steps, num_envs = rewards.shape
    returns = rewards.astype(np.float64)
    for step in reversed(range(num_steps - 1)):
        returns[step] += gamma * returns[step + 1]
    last_bid = np.zeros(num_envs, np.int64)
    np.maximum.at(last_bid, auctions % num_envs, auctions // num_envs)
    steps = np.minimum(np.arange(num_steps)[:, None], last_bid)
    returns = np.take_along_axis(returns, steps, axis=0).reshape(num_steps, rollouts, -1)
    return (returns - returns.mean(axis=1, keepdims=True)).reshape(rewards.shape)


def scaled_by_problem(advantages: np.ndarray, rollouts: int) -> np.ndarray:
    """Divide `rollout_advantages` (T, B) by the standard deviation of their problem's episode returns."""
    spread = advantages[0].reshape(rollouts, -1).std(axis=0)
    return advantages / np.tile(spread + (_MIN_SPREAD * spread.mean() or 1.0), rollouts)
