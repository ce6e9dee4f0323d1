"""Exchanges learned messages over the bus: all agents send, then act on the messages received.

Axes: N agents in total, n in this process, M neighbours, D steps of message history, C message size.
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
class ReceivedMessages:
    """The latest message from each neighbour, subject to the configured delay."""

    messages: np.ndarray  # (n, M, C)
    mask: np.ndarray  # (n, M) bool, false where none was received in this episode, and for padding
    cost: CommunicationCost


class MessageExchange:
    """Sends the messages of one process's agents and stores those received from other processes.

    As in the environment, a message is used ``message_delay`` steps per unit of edge weight after it was
    sent. Each process resends its last D messages, so a lost message arrives with the next one.
    ``message_loss`` is not simulated here. Not thread-safe.

    Attributes:
        episode_start: the first step of the episode; earlier messages are masked out.
    """

    def __init__(
        self, channel: Channel, environment: EnvironmentConfig, topology: Topology, message_size: int
    ) -> None:
        """Exchange messages for the agents of the channel's party (n,).

        Args:
            channel: the channel for the topic ``MESSAGES``.
            environment: sets the message delay and the maximum number of neighbours.
            topology: the communication graph.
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
        self._newest = np.full(len(index), -1)  # (N,) step of each agent's newest message

    def run(
        self,
        step: int,
        said: np.ndarray,
        deadline: float,
        *,
        gone: frozenset[str] = frozenset(),
        cut: frozenset[str] = frozenset(),
    ) -> ReceivedMessages:
        """Send the messages (n, C) for decision ``step`` and return the neighbours' messages.

        Waits for at most a fifth of the time until ``deadline``, and never for the dead agents in ``gone``.
        Processes in ``cut`` are partitioned from the others.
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
        sent = np.minimum(step - self._delay, newest)  # (n, M) send step of the message used now
        mask = (self._senders >= 0) & (sent >= self.episode_start)
        places = np.maximum(len(self._said) - 1 - (newest - sent), 0)
        messages = np.where(mask[..., None], self._said[places, self._senders], 0)  # (n, M, C)
        missed = int(((self._senders >= 0) & (step >= self._delay) & (newest < step - self._delay)).sum())
        size = self._listeners * said[0].nbytes
        cost = CommunicationCost(learned_messages=self._listeners, learned_bytes=size, missed_messages=missed)
        return ReceivedMessages(messages, mask, cost)

    def _take(self, party: int, version: int, said: object) -> None:
        """Store another process's messages, unless they are stale or malformed."""
        shape = self._said[:, self._members[party]].shape
        if not isinstance(said, np.ndarray) or said.shape != shape or said.dtype != self._said.dtype:
            return
        if version > self._channel.steps[party] and np.isfinite(said).all():
            self._keep(party, version, said)

    def _keep(self, party: int, step: int, said: np.ndarray) -> None:
        self._said[:, self._members[party]] = said
        self._newest[self._members[party]] = self._channel.steps[party] = step
