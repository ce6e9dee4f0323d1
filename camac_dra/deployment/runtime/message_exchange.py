"""Exchanges learned messages (vectors that the agents' policy computes) over the message bus.

Before it acts, each agent sends its own message and receives the messages of its neighbours.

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
"""Bus topic for learned messages, and the key of the message array in each payload."""


@dataclass(frozen=True, slots=True)
class ReceivedMessages:
    """For each agent of one process, the latest usable message from each of its neighbours.

    A message becomes usable only once the configured message delay has passed, even if it arrived earlier.
    """

    messages: np.ndarray  # (n, M, C)
    mask: np.ndarray  # (n, M) bool, false where none was received in this episode, and for padding
    cost: CommunicationCost


class MessageExchange:
    """Sends the messages of one process's agents and stores those received from other processes.

    Messages are delayed as in the training environment. The delay in steps is ``message_delay`` times the
    weight of the edge between sender and receiver in the communication graph. The ``message_loss`` setting,
    however, is not simulated here.

    Every transmission repeats the messages of the last D steps, where D covers the longest delay. If one
    transmission is lost, the next one therefore delivers its messages. Not thread-safe.

    Attributes:
        episode_start: the first step of the current episode. Messages sent before this step are ignored.
    """

    def __init__(
        self, channel: Channel, environment: EnvironmentConfig, topology: Topology, message_size: int
    ) -> None:
        """Set up the exchange for the n agents hosted by the channel's process.

        Args:
            channel: the channel for the topic ``MESSAGES``.
            environment: sets the message delay and the maximum number of neighbours.
            topology: the communication graph.
            message_size: the length C of one message vector.
        """
        self.episode_start = 0
        self._channel = channel
        party = channel.party
        self._members = [channel.members(p) for p in range(len(channel.names))]
        index, weight = topology.neighbor_arrays(environment.max_neighbors)  # (N, M), (N, M)
        delay = edge_delays(weight, environment.message_delay)  # (N, M)
        hosted = self._members[party]  # (n,)
        self._senders = index[hosted]  # (n, M), -1 for padding
        self._delay = delay[hosted]  # (n, M)
        self._sender_parties = np.setdiff1d(channel.party_of[self._senders[self._senders >= 0]], party)
        self._min_delay = int(self._delay[self._senders >= 0].min(initial=len(delay)))
        self._listeners = int(np.isin(index, hosted).sum())
        steps = int(delay.max(initial=0)) + 1  # D
        self._history = np.zeros((steps, len(index), message_size), np.float32)  # (D, N, C) oldest first
        self._newest = np.full(len(index), -1)  # (N,) step of each agent's newest message

    def run(
        self,
        step: int,
        outgoing: np.ndarray,
        deadline: float,
        *,
        gone: frozenset[str] = frozenset(),
        cut: frozenset[str] = frozenset(),
    ) -> ReceivedMessages:
        """Send this process's messages for decision ``step``, and return the messages from the neighbours.

        Args:
            outgoing: (n, C) one message for each agent of this process.
            deadline: a monotonic time. The call waits for incoming messages for at most a fifth of the time
                left until then.
            gone: the names of dead agents. The call does not wait for their messages.
            cut: the names of the processes on one side of an injected network partition. These processes
                cannot exchange messages with the remaining ones.
        """
        channel = self._channel
        hosted = self._members[self._channel.party]
        until = channel.begin(step, deadline, cut)
        new = min(step - int(self._newest[hosted[0]]), len(self._history))  # decisions since the last
        repeated = np.repeat(outgoing[None], new, axis=0)
        recent = np.concatenate([self._history[new:, hosted], repeated])  # (D, n, C)
        self._store(channel.party, step, recent)
        channel.tell(step, {MESSAGES: recent})
        expected = [p for p in self._sender_parties if channel.awaited[p] and channel.names[p] not in gone]
        received = channel.hear(expected, max(0, step - self._min_delay), until)
        received |= channel.look([p for p in self._sender_parties if not channel.awaited[p]])
        for party, (version, message) in received.items():
            self._receive(party, version, message.get(MESSAGES))
        newest = self._newest[self._senders]  # (n, M)
        sent = np.minimum(step - self._delay, newest)  # (n, M) send step of the message used now
        mask = (self._senders >= 0) & (sent >= self.episode_start)
        slots = np.maximum(len(self._history) - 1 - (newest - sent), 0)
        messages = np.where(mask[..., None], self._history[slots, self._senders], 0)  # (n, M, C)
        missed = int(((self._senders >= 0) & (step >= self._delay) & (newest < step - self._delay)).sum())
        size = self._listeners * outgoing[0].nbytes
        cost = CommunicationCost(learned_messages=self._listeners, learned_bytes=size, missed_messages=missed)
        return ReceivedMessages(messages, mask, cost)

    def _receive(self, party: int, version: int, payload: object) -> None:
        """Store the messages received from another process, ignoring outdated or malformed ones."""
        shape = self._history[:, self._members[party]].shape
        if (
            not isinstance(payload, np.ndarray)
            or payload.shape != shape
            or payload.dtype != self._history.dtype
        ):
            return
        if version > self._channel.steps[party] and np.isfinite(payload).all():
            self._store(party, version, payload)

    def _store(self, party: int, step: int, payload: np.ndarray) -> None:
        self._history[:, self._members[party]] = payload
        self._newest[self._members[party]] = self._channel.steps[party] = step
