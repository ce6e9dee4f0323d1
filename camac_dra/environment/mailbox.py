"""The channel between neighbours, with delay and loss. Every problem uses it, from training to deployment.

Axes: B environments, N senders, n receivers, M neighbours, F numbers in a message, D steps of history.
"""

from dataclasses import dataclass

import numpy as np

NEVER = 10**9  # steps
NOTHING = -1  # in place of the step in which a message was sent
MESSAGES_PER_DECISION = "messages_per_decision"  # a metric of training: the mean number of links in use
_LOSS_STREAM = 2**31 + 3  # decouples the losses from a simulator with the same seed


def edge_delays(weight: np.ndarray, delay: float) -> np.ndarray:
    """Return the number of steps that a message takes to cross each edge.

    This is the edge's ``weight`` times ``delay``, rounded up. An edge whose weight exceeds 1 always takes at
    least one step, even if ``delay`` is 0.
    """
    return np.clip(np.ceil(weight * delay - 1e-9), weight > 1.0, NEVER).astype(np.int64)


def draw_losses(seed: int, step: int, shape: tuple[int, ...], loss: float) -> np.ndarray:
    """Return a mask of the messages that are lost in a step, which is the same in every process."""
    return np.random.default_rng([seed, step, _LOSS_STREAM]).random(shape) < loss


@dataclass(frozen=True)
class Links:
    """The communication graph of one step."""

    senders: np.ndarray  # (B, n, M) indices of each agent's neighbours; -1 for padding and absent ones
    present: np.ndarray  # (B, n) bool
    steps: np.ndarray  # (B,) since the start of each episode
    lost: np.ndarray | None = None  # (B, n, M) bool; None without loss

    def of(self, agents: np.ndarray) -> Links:
        """Return the links to the agents with these indices."""
        lost = None if self.lost is None else self.lost[:, agents]
        return Links(self.senders[:, agents], self.present[:, agents], self.steps, lost)

    @property
    def used(self) -> np.ndarray:
        """A mask (B, n, M) of the links between two present agents."""
        return (self.senders >= 0) & self.present[..., None]


class Mailbox:
    """Holds the latest message that each agent has received from each of its neighbours.

    If a message is lost, the receiver keeps the previous one for as long as the sender remains its neighbour.
    A new link behaves as if it had always existed: with a delay of 3 steps, it immediately delivers the
    message that was sent 3 steps ago. Time and memory grow with the number of links.

    Attributes:
        sent: (D, B, N, F) ring buffer of the latest messages, indexed by their step modulo D.
        sent_at: (D, B, N) the steps in which they were sent, or `NOTHING`.
        senders: (B, n, M) the neighbours' indices, padded with -1.
        messages: (B, n, M, F) the latest message from each; zero until the first one arrives.
        received_from: (B, n, M) the steps in which those were sent, or `NOTHING`.
    """

    def __init__(self, shape: tuple[int, ...], dtype: type = float) -> None:
        """Create an empty mailbox for messages (B, N, F). Call `connect` before `receive`."""
        num_envs, _, size = shape
        self.sent: np.ndarray = np.zeros((1, *shape), dtype)
        self.sent_at: np.ndarray = np.full(self.sent.shape[:3], NOTHING)
        self.senders: np.ndarray = np.zeros((num_envs, 0, 0), int)
        self.messages: np.ndarray = np.zeros((*self.senders.shape, size), dtype)
        self.received_from: np.ndarray = self.senders.copy()

    @property
    def heard(self) -> np.ndarray:
        """A mask (B, n, M) of the slots that hold a message."""
        return self.received_from != NOTHING

    def clear(self, envs: np.ndarray | slice = np.s_[:]) -> None:
        """Discard all messages of the environments that begin an episode."""
        self.sent_at[:, envs] = NOTHING
        self.received_from[envs] = NOTHING
        self.messages[envs] = 0.0

    def deepen(self, max_delay: int) -> None:
        """Keep sent messages for at least ``max_delay`` steps."""
        depth = max_delay + 1
        if depth <= len(self.sent):
            return
        sent, sent_at = self.sent, self.sent_at
        self.sent = np.zeros((depth, *sent.shape[1:]), sent.dtype)
        self.sent_at = np.full(self.sent.shape[:3], NOTHING)
        old = np.nonzero(sent_at != NOTHING)
        new = sent_at[old] % depth, *old[1:]
        self.sent[new], self.sent_at[new] = sent[old], sent_at[old]

    def connect(self, senders: np.ndarray) -> None:
        """Set the neighbours (B, n, M), in any order. Messages on the links that remain are kept."""
        if np.array_equal(senders, self.senders):
            return
        (old_keys, old_cells), (keys, cells) = self._link_keys(self.senders), self._link_keys(senders)
        _, old, new = np.intersect1d(old_keys, keys, assume_unique=True, return_indices=True)
        before, now = tuple(old_cells[:, old]), tuple(cells[:, new])
        messages = np.zeros((*senders.shape, self.sent.shape[-1]), self.sent.dtype)
        received_from = np.full(senders.shape, NOTHING)
        messages[now], received_from[now] = self.messages[before], self.received_from[before]
        self.senders, self.messages, self.received_from = senders, messages, received_from

    def _link_keys(self, senders: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Return a number (L,) that identifies each link, and its position (3, L) in ``senders``."""
        cells = env, receiver, _ = np.nonzero(senders >= 0)
        size = self.sent.shape[2]
        return (env * size + receiver) * size + senders[cells], np.array(cells)

    def send(
        self,
        steps: np.ndarray,
        messages: np.ndarray,
        present: np.ndarray | bool = True,
        agents: np.ndarray | None = None,
    ) -> None:
        """Post the messages (B, n, F) of the ``present`` (B, n) among ``agents``, by default among all."""
        agents = np.arange(self.sent.shape[2]) if agents is None else agents
        cells = steps[:, None] % len(self.sent), np.arange(len(steps))[:, None], agents
        self.sent[cells] = messages
        self.sent_at[cells] = np.where(present, steps[:, None], NOTHING)

    def receive(self, steps: np.ndarray, delay: np.ndarray, lost: np.ndarray | None) -> np.ndarray:
        """Deliver the messages that were sent ``delay`` ([B,] n, M) steps ago, and return `messages`.

        A second call for the same ``steps`` (B,) changes nothing.
        """
        depth, num_envs, size = self.sent_at.shape
        due = steps[:, None, None] - delay
        cells = (due % depth * num_envs + np.arange(num_envs)[:, None, None]) * size + self.senders
        sent_at = self.sent_at.take(cells)
        arrives = (self.senders >= 0) & (sent_at == due) & (sent_at > self.received_from)
        if lost is not None:
            arrives &= ~lost
        arriving = self.sent.reshape(self.sent_at.size, -1).take(cells, axis=0)
        arriving[~arrives] = self.messages[~arrives]
        self.messages = arriving
        self.received_from = np.where(arrives, sent_at, self.received_from)
        return self.messages
