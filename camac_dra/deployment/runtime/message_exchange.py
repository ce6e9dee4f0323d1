"""Exchanges learned messages (vectors that the agents' policy computes) over the message bus.

Before it acts, each agent sends its own message and receives the messages of its neighbours.

Axes: N agents in total, n in this process, M neighbours, D steps of message history, C message size.
"""

from __future__ import annotations

import numpy as np

from camac_dra.coordination.agreement import Channel, CommunicationCost
from camac_dra.deployment.runtime.decision import DecisionInputs
from camac_dra.models.deciding import Heard

MESSAGES = "messages"
"""Bus topic for learned messages, and the key of the message array in each payload."""


class MessageExchange:
    """Sends the messages of one process's agents and stores those received from other processes.

    Messages are delayed as in the training environment, but its ``message_loss`` is not simulated here.

    Every transmission repeats the messages of the last D steps, where D covers the longest delay. If one
    transmission is lost, the next one therefore delivers its messages. Not thread-safe.
    """

    def __init__(self, channel: Channel, index: np.ndarray, delay: np.ndarray) -> None:
        """Set up the exchange for the n agents hosted by the channel's process.

        Args:
            channel: the channel for the topic ``MESSAGES``.
            index: (N, M) each agent's neighbours, padded with -1.
            delay: (N, M) the steps that their messages take.
        """
        self._channel = channel
        party = channel.party
        self._members = [channel.members(p) for p in range(len(channel.names))]
        hosted = self._members[party]  # (n,)
        self._senders = index[hosted]  # (n, M), -1 for padding
        self._delay = delay[hosted]  # (n, M)
        self._sender_parties = np.setdiff1d(channel.party_of[self._senders[self._senders >= 0]], party)
        self._min_delay = int(self._delay[self._senders >= 0].min(initial=len(delay)))
        self._listeners = int(np.isin(index, hosted).sum())
        steps = int(delay.max(initial=0)) + 1  # D
        self._history = np.zeros((steps, len(index), 0), np.float32)  # (D, N, C) oldest first
        self._newest = np.full(len(index), -1)  # (N,) step of each agent's newest message

    def run(
        self, own: np.ndarray, inputs: DecisionInputs, deadline: float
    ) -> tuple[Heard, CommunicationCost]:
        """Send this process's messages (1, n, C), and return the latest usable one from each neighbour.

        A message becomes usable once its delay has passed, and only within its episode. The call waits for at
        most a fifth of the time until ``deadline``, a monotonic time, and not at all for dead agents.
        """
        channel = self._channel
        step = inputs.state.step
        hosted = self._members[channel.party]
        outgoing = own[0].astype(np.float32, copy=False)
        if not self._history.size:  # the first message shows the size C
            self._history = np.zeros((*self._history.shape[:2], outgoing.shape[1]), np.float32)
        until = channel.begin(step, deadline, inputs.cut)
        new = min(step - int(self._newest[hosted[0]]), len(self._history))  # decisions since the last
        repeated = np.repeat(outgoing[None], new, axis=0)
        recent = np.concatenate([self._history[new:, hosted], repeated])  # (D, n, C)
        self._store(channel.party, step, recent)
        channel.tell(step, {MESSAGES: recent})
        gone = inputs.gone
        expected = [p for p in self._sender_parties if channel.awaited[p] and channel.names[p] not in gone]
        received = channel.hear(expected, max(0, step - self._min_delay), until)
        received |= channel.look([p for p in self._sender_parties if not channel.awaited[p]])
        for party, (version, message) in received.items():
            self._receive(party, version, message.get(MESSAGES))
        newest = self._newest[self._senders]  # (n, M)
        sent = np.minimum(step - self._delay, newest)  # (n, M) send step of the message used now
        mask = (self._senders >= 0) & (sent >= inputs.episode_start)
        slots = np.maximum(len(self._history) - 1 - (newest - sent), 0)
        rows = self._history.reshape(-1, self._history.shape[2])  # one index is much faster than two
        messages = rows.take(slots * len(self._newest) + self._senders, axis=0)  # (n, M, C)
        messages[~mask] = 0.0
        missed = int(((self._senders >= 0) & (step >= self._delay) & (newest < step - self._delay)).sum())
        size = self._listeners * outgoing[0].nbytes
        cost = CommunicationCost(learned_messages=self._listeners, learned_bytes=size, missed_messages=missed)
        return Heard(messages[None], mask[None]), cost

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
