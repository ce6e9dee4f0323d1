"""What agents hear from their neighbours in the topology: delayed by distance, sometimes lost.

Axes, always in this order: B parallel copies, N agents, M neighbours, R resources, F features.
"""

from __future__ import annotations

import numpy as np
from scipy import sparse

from camac_dra.environment.topology import Topology

NEVER = 10**9  # steps
_LISTED_AGENTS = 32  # up to so many that all hear each other a product is faster than sums by class
_FEW = 200  # agents of all copies


def edge_delays(weight: np.ndarray, delay: float) -> np.ndarray:
    """Return how many steps messages take along edges of these weights, ``delay`` per unit, rounded up.

    An edge longer than 1 takes one step at least, also without a ``delay``.
    """
    return np.clip(np.ceil(weight * delay - 1e-9), weight > 1.0, NEVER).astype(np.int64)


class Mailbox:
    """The last row heard from each neighbour, ``delay`` steps old, kept where the newer one was lost.

    Rows not yet heard in this episode are zero.

    Attributes:
        index: (N, M) numbers of the neighbours, 0 where there is none.
        known: (N, M) bool, which of them there are.
        heard: (B, N, M) bool, from whom anything was heard in this episode.
    """

    def __init__(
        self,
        topology: Topology,
        num_envs: int,
        width: int,
        delay: float,
        loss: float,
        max_neighbors: int | None = None,
        episode_length: int = NEVER,
    ) -> None:
        """Listen for rows of ``width`` numbers; ``delay`` is in steps per unit of edge weight, rounded up.

        What takes longer than an episode is not kept.
        """
        self.loss = loss
        self._topology = topology
        self._per_unit = delay
        self._most = max_neighbors
        self._episode_length = episode_length
        self._rows_sent = (num_envs, len(topology.agents), width)
        self._listen()
        self.begin()

    @property
    def immediate(self) -> bool:
        """Whether every row arrives in the step it was sent."""
        return len(self._sent) == 1 and self.loss == 0.0

    def begin(self) -> None:
        """Forget everything, for new episodes."""
        self._clock = 0
        self._first = 0  # time of the oldest row that is kept
        self._sent = np.zeros((self._depth, *self._rows_sent))  # (D, B, N, F) ring of what was sent
        self._rows, self.heard = self._nothing()

    def connect(self) -> None:
        """Hear those who are neighbours now.

        What was heard from those who still are stays. A row is heard once it is as old as the way is long,
        also if the edge is newer; those that are too old to be kept are not.
        """
        rows, heard, (pairs, cells) = self._rows, self.heard, self._pairs()
        self._listen()
        self._rows, self.heard = self._nothing()
        pairs_now, cells_now = self._pairs()
        _, old, new = np.intersect1d(pairs, pairs_now, assume_unique=True, return_indices=True)
        (agent, before), (_, now) = cells[:, old], cells_now[:, new]
        self._rows[:, agent, now] = rows[:, agent, before]
        self.heard[:, agent, now] = heard[:, agent, before]
        kept = self._sent
        depth = self._depth
        if depth > len(kept):
            self._first = max(self._first, self._clock - len(kept))
            times = np.arange(self._first, self._clock)
            self._sent = np.zeros((depth, *self._rows_sent))
            self._sent[times % depth] = kept[times % len(kept)]

    def exchange(self, rows: np.ndarray, rng: np.random.Generator) -> np.ndarray:
        """Send each agent's row (B, N, F) to its neighbours; return what each last heard (B, N, M, F)."""
        time = self._clock
        self._clock = self._clock + 1
        if self.immediate:
            self._sent = rows[None]
            self._rows = rows[:, self.index] * self.known[..., None]
            self.heard = np.broadcast_to(self.known, self._rows.shape[:3])
            return self._rows
        depth = len(self._sent)
        self._sent[time % depth] = rows
        slot = (time - self._delay) % depth  # (N, M)
        copies = np.arange(len(rows))[:, None, None]
        arriving = self._sent[slot[None], copies, self.index[None]]  # (B, N, M, F)
        arrived = self.known & (time - self._delay >= self._first)  # (N, M)
        now = np.broadcast_to(arrived, self.heard.shape)
        if self.loss > 0.0:
            now = now & (rng.random(now.shape) >= self.loss)
        self._rows = np.where(now[..., None], arriving, self._rows)
        self.heard = self.heard | now
        return self._rows

    def _listen(self) -> None:
        """Take from the topology who hears whom, and how late."""
        index, weight = self._topology.neighbor_arrays(self._most)  # (N, M), (N, M)
        self.index = np.maximum(index, 0)
        self.known = index >= 0
        self._delay = edge_delays(weight, self._per_unit)  # (N, M)
        self._depth = min(int(self._delay.max(initial=0)), self._episode_length) + 1

    def _nothing(self) -> tuple[np.ndarray, np.ndarray]:
        """Return rows (B, N, M, F) and whether they were heard (B, N, M), where nothing was."""
        copies, _, width = self._rows_sent
        return np.zeros((copies, *self.index.shape, width)), np.zeros((copies, *self.index.shape), bool)

    def _pairs(self) -> tuple[np.ndarray, np.ndarray]:
        """Return a number (2 E,) for each agent with one of its neighbours, and the cell (2, 2 E) of both."""
        agent, place = np.nonzero(self.known)
        return agent * len(self.known) + self.index[agent, place], np.stack([agent, place])


class NeighbourDemand:
    """Sums of the neighbours' pending demand by its worth to them: above, at and below one's own weight.

    Without delay and loss nothing is stored per neighbour: a product sums it, and large complete graphs,
    whose edges nobody lists, are summed by class of weight.
    """

    def __init__(
        self,
        topology: Topology,
        num_envs: int,
        num_resources: int,
        delay: float,
        loss: float,
        episode_length: int = NEVER,
    ) -> None:
        """Prepare to sum over the neighbours in ``topology``."""
        self._shape = (num_envs, len(topology.agents), num_resources)
        self._topology = topology
        self._mailbox = None
        if loss > 0.0 or delay > 0.0:
            self._mailbox = Mailbox(
                topology, num_envs, num_resources, delay, loss, episode_length=episode_length
            )
        self._list_pairs()

    def begin(self, weights: np.ndarray) -> None:
        """Prepare the sums for the weights (B, N) of new episodes."""
        self._weights, self._before = weights, np.zeros(self._shape)
        if self._mailbox is not None:
            self._mailbox.begin()
        self._sort()

    def connect(self) -> None:
        """Sum over those who are neighbours now."""
        if self._mailbox is not None:
            self._mailbox.connect()
        self._list_pairs()
        self._sort()

    def _list_pairs(self) -> None:
        """List who hears whom, where no mailbox does and it takes a list."""
        topology = self._topology
        self._pairs = None
        many = len(topology.agents) > _LISTED_AGENTS
        if self._mailbox is not None or (many and topology.is_complete and topology.largest_weight <= 1.0):
            return
        edges = topology.edges
        self._pairs = np.concatenate([edges, edges[:, ::-1]]).T  # (2, 2 E) who hears, and whom
        self._late = np.tile(edge_delays(topology.weights, 0.0), 2)  # (2 E,) by a step, or 0

    def _sort(self) -> None:
        """Sort neighbours by whether their weight is above, at or below one's own."""
        weights = self._weights
        copies, agents, _ = self._shape
        if self._mailbox is not None:
            theirs = weights[:, self._mailbox.index]  # (B, N, M)
            own = weights[..., None]
            known = self._mailbox.known
            masks = [(theirs > own) & known, (theirs == own) & known, (theirs < own) & known]
            self._masks = np.stack(masks, axis=2).astype(float)  # (B, N, 3, M)
        elif self._pairs is not None:
            receiver, sender = self._pairs
            own, theirs = weights[:, receiver], weights[:, sender]  # (B, 2 E)
            row = receiver * 3 + np.where(theirs > own, 0, np.where(theirs == own, 1, 2))  # (B, 2 E)
            copy = np.arange(copies)[:, None]
            # Where some are heard late, what all said a step ago stands behind what they say now.
            said = agents * (1 + self._late.max(initial=0))
            place = sender + agents * self._late
            if copies * agents <= _FEW:  # for few a dense product takes less overhead
                self._heard = np.zeros((copies, agents * 3, said))
                self._heard[copy, row, place] = 1.0
                return
            cells = (copy * agents * 3 + row).ravel(), (copy * said + place).ravel()
            shape = (copies * agents * 3, copies * said)
            self._heard = sparse.csr_array((np.ones(row.size), cells), shape=shape)
        else:
            values, group = np.unique(weights, return_inverse=True)
            group = group.reshape(weights.shape)  # (B, N)
            self._one_hot = (group[:, None, :] == np.arange(len(values))[:, None]).astype(float)  # (B, V, N)
            self._class = group + np.arange(copies)[:, None] * len(values)  # (B, N)

    def sums(self, pending: np.ndarray, rng: np.random.Generator) -> np.ndarray:
        """Return (B, N, 3 R): the neighbours' pending demand above, at and below one's own weight."""
        copies, agents, resources = self._shape
        if self._mailbox is not None:
            sums = self._masks @ self._mailbox.exchange(pending, rng)
        elif self._pairs is not None:
            said = np.concatenate([pending, self._before], axis=1) if self._late.any() else pending
            few = copies * agents <= _FEW
            sums = self._heard @ (said if few else said.reshape(-1, resources))
        else:
            sums = self._over_everybody_else(pending)
        self._before = pending
        return sums.reshape(copies, agents, -1)

    def _over_everybody_else(self, pending: np.ndarray) -> np.ndarray:
        """Return the sums (B, N, 3, R) where everybody hears everybody, by class of weight."""
        by_class = self._one_hot @ pending  # (B, V, R) ascending in weight
        below = np.cumsum(by_class, axis=1)  # (B, V, R) up to and including the class
        table = np.stack([below[:, -1:] - below, by_class, below - by_class], axis=2)  # (B, V, 3, R)
        sums = table.reshape(-1, *table.shape[2:]).take(self._class, axis=0)
        # Rounding may leave a hair below zero where an agent is alone in its class.
        sums[:, :, 1] = np.maximum(sums[:, :, 1] - pending, 0.0)
        return sums
