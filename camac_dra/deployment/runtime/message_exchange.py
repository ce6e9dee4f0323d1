"""Learned messages between agents, over the bus: all speak, then all decide on what they heard.

Axes: N agents of all, n of this process, M neighbours, D steps that messages may be under way, C numbers of a
message.
"""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from camac_dra.coordination.agreement import Channel, CommunicationCost
from camac_dra.environment.observations.neighbourhood import edge_delays
from camac_dra.environment.topology import Topology
from camac_dra.utils.schema.environment import EnvironmentConfig

MESSAGES = "messages"
"""Topic of learned messages on the newest-value channel, and key of what is said there."""


@dataclass(frozen=True, slots=True)
class Heard:
    """The last message from each neighbour that the delay of the problem lets through."""

    messages: np.ndarray  # (n, M, C)
    mask: np.ndarray  # (n, M) bool, false where none was received in this episode, and for padding
    toll: CommunicationCost


class MessageExchange:
    """Says what the agents of one process have to say, and keeps what the others said.

    A message is used ``message_delay`` steps per unit of edge weight after it was sent, as in the
    environment. So a process says again what its agents said in the last D decisions: one that is lost comes
    with the next. ``message_loss`` is not played here. Used from one thread.

    Attributes:
        episode_start: the decision with which the episode began; earlier messages are not heard.
    """

    def __init__(
        self, channel: Channel, environment: EnvironmentConfig, topology: Topology, message_size: int
    ) -> None:
        """Exchange messages for the agents of the channel's party (n,).

        Args:
            channel: of the topic ``MESSAGES``.
            environment: says how late messages are, and how many neighbours are heard.
            topology: who hears whom.
            message_size: C.
        """
        self.episode_start = 0
        self._channel = channel
        party = channel.party
        self._members = [channel.members(p) for p in range(len(channel.names))]
        index, weight = topology.neighbor_arrays(environment.max_neighbors)  # (N, M), (N, M)
        delay = edge_delays(weight, environment.message_delay)  # (N, M)
        mine = self._members[party]  # (n,)
        self._senders, self._delay = index[mine], delay[mine]  # (n, M), -1 for padding; (n, M)
        self._heard = np.setdiff1d(channel.party_of[self._senders[self._senders >= 0]], party)
        self._least_delay = int(self._delay[self._senders >= 0].min(initial=len(delay)))
        self._listeners = int(np.isin(index, mine).sum())
        steps = int(delay.max(initial=0)) + 1  # D
        self._said = np.zeros((steps, len(index), message_size), np.float32)  # (D, N, C) oldest first
        self._newest = np.full(len(index), -1)  # (N,) decision that the last of those are of

    def run(
        self,
        step: int,
        said: np.ndarray,
        deadline: float,
        *,
        gone: frozenset[str] = frozenset(),
        cut: frozenset[str] = frozenset(),
    ) -> Heard:
        """Say the messages (n, C) of decision ``step``; return what was heard.

        Nobody waits for agents in ``gone``, who are known to be dead, nor beyond a fifth of the time until
        ``deadline``. Nothing passes between the processes in ``cut`` and the others.
        """
        channel = self._channel
        own = self._members[self._channel.party]
        until = channel.begin(step, deadline, cut)
        new = min(step - int(self._newest[own[0]]), len(self._said))  # decisions since the last
        recent = np.concatenate([self._said[new:, own], np.repeat(said[None], new, axis=0)])  # (D, n, C)
        self._keep(channel.party, step, recent)
        channel.tell(step, {MESSAGES: recent})
        speaking = [p for p in self._heard if channel.awaited[p] and channel.names[p] not in gone]
        found = channel.hear(speaking, max(0, step - self._least_delay), until)
        found |= channel.look([p for p in self._heard if not channel.awaited[p]])
        for party, (version, message) in found.items():
            self._take(party, version, message.get(MESSAGES))
        newest = self._newest[self._senders]  # (n, M)
        sent = np.minimum(step - self._delay, newest)  # (n, M) when the message was that is heard now
        mask = (self._senders >= 0) & (sent >= self.episode_start)
        places = np.maximum(len(self._said) - 1 - (newest - sent), 0)
        messages = np.where(mask[..., None], self._said[places, self._senders], 0)  # (n, M, C)
        missed = int(((self._senders >= 0) & (step >= self._delay) & (newest < step - self._delay)).sum())
        size = self._listeners * said[0].nbytes
        toll = CommunicationCost(learned_messages=self._listeners, learned_bytes=size, missed_messages=missed)
        return Heard(messages, mask, toll)

    def _take(self, party: int, version: int, said: object) -> None:
        """Keep what a party said, unless it is old or makes no sense."""
        shape = self._said[:, self._members[party]].shape
        if not isinstance(said, np.ndarray) or said.shape != shape or said.dtype != self._said.dtype:
            return
        if version > self._channel.steps[party] and np.isfinite(said).all():
            self._keep(party, version, said)

    def _keep(self, party: int, step: int, said: np.ndarray) -> None:
        self._said[:, self._members[party]] = said
        self._newest[self._members[party]] = self._channel.steps[party] = step
