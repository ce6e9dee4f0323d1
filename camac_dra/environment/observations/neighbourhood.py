"""Message exchange between neighbours in the topology, with distance-based delays and random loss.

Axes, always in this order: B environments, N agents, M neighbours, R resources, F features.
"""

from __future__ import annotations

import numpy as np
import scipy

from camac_dra.environment.topology import Topology

NEVER = 10**9  # steps
_LISTED_AGENTS = 32  # for complete graphs up to this size, a product beats summing by weight class
_MAX_DENSE_AGENTS = 200  # total agents over all environments, up to which a dense matrix is used


def edge_delays(weight: np.ndarray, delay: float) -> np.ndarray:
    """Return the number of steps that a message takes to cross each edge.

    This is the edge's ``weight`` times ``delay``, rounded up. An edge whose weight exceeds 1 always takes at
    least one step, even if ``delay`` is 0.
    """
    return np.clip(np.ceil(weight * delay - 1e-9), weight > 1.0, NEVER).astype(np.int64)


class Mailbox:
    """Holds the latest message (a row of features) that each agent received from each neighbour.

    Messages arrive with a delay. If a message is lost, the receiver keeps the previous message. The stored
    row is zero until the neighbour's first message of the episode arrives.

    Attributes:
        index: (N, M) the neighbours' indices, padded with 0.
        known: (N, M) bool, False for padding.
        heard: (B, N, M) bool, whether any row from this neighbour has arrived in this episode.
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
        """Set up a mailbox for messages of ``width`` numbers.

        A message's delay in steps is ``delay`` times the weight of its edge, rounded up. Messages that would
        take longer than an episode to arrive are not stored.
        """
        self.loss = loss
        self._topology = topology
        self._per_unit = delay
        self._max_neighbors = max_neighbors
        self._episode_length = episode_length
        self._rows_sent = (num_envs, len(topology.agents), width)
        self._read_topology()
        self.begin()

    @property
    def immediate(self) -> bool:
        """Whether every message arrives in the step in which it was sent."""
        return len(self._sent) == 1 and self.loss == 0.0

    def begin(self) -> None:
        """Discard all stored messages at the start of new episodes."""
        self._clock = 0
        self._first = 0  # time of the oldest row that is kept
        self._sent = np.zeros((self._depth, *self._rows_sent))  # (D, B, N, F) ring buffer of sent rows
        self._rows, self.heard = self._empty_rows()

    def connect(self) -> None:
        """Update the neighbours after a change in the topology.

        Each agent keeps the messages from agents that are still its neighbours.

        A new edge behaves as if it had always existed. For example, a new edge with a delay of 3 steps at
        once delivers the message that the neighbour sent 3 steps ago. Only recent messages are stored, so the
        edge delivers nothing if that message has already been discarded.
        """
        rows = self._rows
        heard = self.heard
        pairs, cells = self._pairs()
        self._read_topology()
        self._rows, self.heard = self._empty_rows()
        pairs_now, cells_now = self._pairs()
        _, old, new = np.intersect1d(pairs, pairs_now, assume_unique=True, return_indices=True)
        agent, before = cells[:, old]
        _, now = cells_now[:, new]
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
        """Send each agent's row (B, N, F) to its neighbours; return the latest received rows (B, N, M, F)."""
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
        env_index = np.arange(len(rows))[:, None, None]
        arriving = self._sent[slot[None], env_index, self.index[None]]  # (B, N, M, F)
        arrived = self.known & (time - self._delay >= self._first)  # (N, M)
        now = np.broadcast_to(arrived, self.heard.shape)
        if self.loss > 0.0:
            now = now & (rng.random(now.shape) >= self.loss)
        self._rows = np.where(now[..., None], arriving, self._rows)
        self.heard = self.heard | now
        return self._rows

    def _read_topology(self) -> None:
        """Read the neighbours and their delays from the topology."""
        index, weight = self._topology.neighbor_arrays(self._max_neighbors)  # (N, M), (N, M)
        self.index = np.maximum(index, 0)
        self.known = index >= 0
        self._delay = edge_delays(weight, self._per_unit)  # (N, M)
        self._depth = min(int(self._delay.max(initial=0)), self._episode_length) + 1

    def _empty_rows(self) -> tuple[np.ndarray, np.ndarray]:
        """Return the contents of an empty mailbox: all-zero messages and an all-False `heard` mask.

        The shapes are (B, N, M, F) and (B, N, M).
        """
        num_envs, _, width = self._rows_sent
        return np.zeros((num_envs, *self.index.shape, width)), np.zeros((num_envs, *self.index.shape), bool)

    def _pairs(self) -> tuple[np.ndarray, np.ndarray]:
        """Return an integer ID for each (agent, neighbour) pair, and that pair's position in `index`.

        A pair keeps its ID when the topology changes, but its position (row and column) may change. E
        undirected edges give 2 * E pairs, so the IDs are (2 * E,) and the positions are (2, 2 * E).
        """
        agent, column = np.nonzero(self.known)
        return agent * len(self.known) + self.index[agent, column], np.stack([agent, column])


class NeighbourDemand:
    """Sums the pending demand of each agent's neighbours.

    Every agent has a weight, which is the value of serving one unit of its demand. Each agent gets three
    sums: over the neighbours whose weight is higher than its own, equal to it, and lower than it.

    Two cases have faster implementations. If messages are neither delayed nor lost, one matrix product
    computes the sums, and no messages are stored per neighbour. If the graph is also large and complete, even
    the edges are not needed. The demand is then totalled per distinct weight, and the sums follow from that.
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
        """Start new episodes, in which the agents have the given ``weights`` (B, N).

        Each agent's neighbours are classified by whether their weight is above, equal to or below its own.
        """
        self._weights = weights
        self._previous = np.zeros(self._shape)
        if self._mailbox is not None:
            self._mailbox.begin()
        self._classify()

    def connect(self) -> None:
        """Update the neighbours after a change in the topology."""
        if self._mailbox is not None:
            self._mailbox.connect()
        self._list_pairs()
        self._classify()

    def _list_pairs(self) -> None:
        """Store each edge's two (receiver, sender) pairs, unless a `Mailbox` or totals give the sums."""
        topology = self._topology
        self._pairs = None
        many = len(topology.agents) > _LISTED_AGENTS
        if self._mailbox is not None or (many and topology.is_complete and topology.largest_weight <= 1.0):
            return
        edges = topology.edges
        self._pairs = np.concatenate([edges, edges[:, ::-1]]).T  # (2, 2 E) receiver, sender
        self._late = np.tile(edge_delays(topology.weights, 0.0), 2)  # (2 E,) delay of 0 or 1 steps

    def _classify(self) -> None:
        """Classify each agent's neighbours as having a higher, equal or lower weight."""
        weights = self._weights
        num_envs, agents, _ = self._shape
        if self._mailbox is not None:
            theirs = weights[:, self._mailbox.index]  # (B, N, M)
            own = weights[..., None]
            known = self._mailbox.known
            masks = [(theirs > own) & known, (theirs == own) & known, (theirs < own) & known]
            self._masks = np.stack(masks, axis=2).astype(float)  # (B, N, 3, M)
        elif self._pairs is not None:
            receiver, sender = self._pairs
            own = weights[:, receiver]  # (B, 2 E)
            theirs = weights[:, sender]  # (B, 2 E)
            row = receiver * 3 + np.where(theirs > own, 0, np.where(theirs == own, 1, 2))  # (B, 2 E)
            env_index = np.arange(num_envs)[:, None]
            # If any edge is delayed, the previous step's demand is appended after the current one.
            num_columns = agents * (1 + self._late.max(initial=0))
            column = sender + agents * self._late
            if num_envs * agents <= _MAX_DENSE_AGENTS:  # a dense product has less overhead on small problems
                self._heard = np.zeros((num_envs, agents * 3, num_columns))
                self._heard[env_index, row, column] = 1.0
                return
            cells = (env_index * agents * 3 + row).ravel(), (env_index * num_columns + column).ravel()
            shape = (num_envs * agents * 3, num_envs * num_columns)
            self._heard = scipy.sparse.csr_array((np.ones(row.size), cells), shape=shape)
        else:
            values, group = np.unique(weights, return_inverse=True)
            group = group.reshape(weights.shape)  # (B, N)
            self._one_hot = (group[:, None, :] == np.arange(len(values))[:, None]).astype(float)  # (B, V, N)
            self._class = group + np.arange(num_envs)[:, None] * len(values)  # (B, N)

    def sums(self, pending: np.ndarray, rng: np.random.Generator) -> np.ndarray:
        """Return each agent's sums (B, N, 3 R) of pending demand over three classes of neighbours.

        The classes are the neighbours whose weight is higher than, equal to and lower than the agent's own.
        """
        num_envs, agents, resources = self._shape
        if self._mailbox is not None:
            sums = self._masks @ self._mailbox.exchange(pending, rng)
        elif self._pairs is not None:
            sent = np.concatenate([pending, self._previous], axis=1) if self._late.any() else pending
            dense = num_envs * agents <= _MAX_DENSE_AGENTS
            sums = self._heard @ (sent if dense else sent.reshape(-1, resources))
        else:
            sums = self._complete_graph_sums(pending)
        self._previous = pending
        return sums.reshape(num_envs, agents, -1)

    def _complete_graph_sums(self, pending: np.ndarray) -> np.ndarray:
        """Return the demand (B, N, 3, R) of all other agents with a higher, equal and lower weight."""
        by_class = self._one_hot @ pending  # (B, V, R) ascending in weight
        below = np.cumsum(by_class, axis=1)  # (B, V, R) up to and including the class
        table = np.stack([below[:, -1:] - below, by_class, below - by_class], axis=2)  # (B, V, 3, R)
        sums = table.reshape(-1, *table.shape[2:]).take(self._class, axis=0)
        # Rounding may give a tiny negative value if an agent is alone in its class.
        sums[:, :, 1] = np.maximum(sums[:, :, 1] - pending, 0.0)
        return sums
