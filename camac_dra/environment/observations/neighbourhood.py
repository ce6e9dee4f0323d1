"""Message exchange between neighbours in the topology, with distance-based delays and random loss.

Axes, always in this order: B environments, N agents, M neighbours, R resources, F features.
"""

import numpy as np
import scipy

from camac_dra.environment.mailbox import NEVER, Mailbox, edge_delays
from camac_dra.environment.topology import Topology

_LISTED_AGENTS = 32  # for complete graphs up to this size, a product beats summing by weight class
_MAX_DENSE_AGENTS = 200  # total agents over all environments, up to which a dense matrix is used


class TopologyMailbox:
    """A `Mailbox` whose links and delays are those of a `Topology`, for episodes that all begin together.

    Attributes:
        index: (N, M) the neighbours' indices, padded with -1.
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
        """Set up a mailbox for messages of ``width`` numbers, with the `edge_delays` of ``delay``.

        Messages that would take longer than an episode to arrive are not stored.
        """
        self._loss = loss
        self._topology = topology
        self._per_unit = delay
        self._max_neighbors = max_neighbors
        self._episode_length = episode_length
        self._steps = np.zeros(num_envs, int)
        self._mailbox = Mailbox((num_envs, len(topology.agents), width))
        self.connect()

    @property
    def heard(self) -> np.ndarray:
        """A mask (B, N, M) of the neighbours from which any row has arrived in this episode."""
        return self._mailbox.heard

    def begin(self) -> None:
        """Discard all stored messages at the start of new episodes."""
        self._steps[:] = 0
        self._mailbox.clear()

    def connect(self) -> None:
        """Read the neighbours and their delays from the topology, as is needed after each change."""
        self.index, weight = self._topology.neighbor_arrays(self._max_neighbors)  # (N, M), (N, M)
        self._delay = edge_delays(weight, self._per_unit)
        self._mailbox.deepen(min(int(self._delay.max(initial=0)), self._episode_length))
        self._mailbox.connect(np.broadcast_to(self.index, (len(self._steps), *self.index.shape)))

    def exchange(self, rows: np.ndarray, rng: np.random.Generator) -> np.ndarray:
        """Send each agent's row (B, N, F) to its neighbours; return the latest received rows (B, N, M, F)."""
        lost = rng.random(self._mailbox.senders.shape) < self._loss if self._loss else None
        self._mailbox.send(self._steps, rows)
        received = self._mailbox.receive(self._steps, self._delay, lost)
        self._steps += 1
        return received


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
            self._mailbox = TopologyMailbox(
                topology, num_envs, num_resources, delay, loss, episode_length=episode_length
            )
        self._list_pairs()

    def begin(self, weights: np.ndarray) -> None:
        """Start new episodes, and classify each agent's neighbours by the agents' ``weights`` (B, N)."""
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
            known = self._mailbox.index >= 0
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
        """Sum pending demand (B, N, 3 R) over each agent's neighbours of higher, equal and lower weight."""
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
