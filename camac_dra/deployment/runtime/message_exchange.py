"""Exchanges learned messages (vectors that the agents' policy computes) between neighbours, over the bus.

Axes: N agents in total, n in this process, P processes, M neighbours, D steps of history, C message size.
"""

from collections.abc import Mapping
from typing import Any

import numpy as np

from camac_dra.coordination.agreement import Channel, CommunicationCost
from camac_dra.deployment.runtime.decision import DecisionInputs
from camac_dra.environment.mailbox import NEVER, Links, Mailbox
from camac_dra.models.deciding import Heard

MESSAGES = "messages"
"""Bus topic for learned messages, and the key of the message array in each payload."""
SENT_AT = "sent_at"  # the payload's key of the steps in which they were sent


class MessageExchange:
    """Fills a `Mailbox` with the messages of this process's agents, and with those of other processes.

    A transmission holds the messages of the last D steps, where D covers the longest delay. Not thread-safe.
    """

    def __init__(self, channel: Channel, delay: np.ndarray, drop: float = 0.0) -> None:
        """Set up the exchange for the n agents hosted by the channel's process.

        Args:
            channel: the channel for the topic ``MESSAGES``.
            delay: (N, M) the steps that the messages from each agent's neighbours take.
            drop: the probability of losing a message between processes that its link has not lost.
        """
        self._channel = channel
        self._members = [channel.members(party) for party in range(len(channel.names))]
        self._hosted = self._members[channel.party]  # (n,)
        self._delay = delay[self._hosted]  # (n, M)
        self._max_delay = int(delay.max(initial=0))
        self._drop = drop
        self._episode_start = -1
        self._mailbox = Mailbox((1, 0, 0))  # each episode gets its own

    def run(
        self, own: np.ndarray, inputs: DecisionInputs, deadline: float, links: Links
    ) -> tuple[Heard, CommunicationCost]:
        """Send this process's messages (1, n, C), and return the latest one from each neighbour in ``links``.

        The call waits for at most a fifth of the time until ``deadline``, a monotonic time, and not at all
        for dead agents. The cost counts only the links from other processes.
        """
        channel = self._channel
        if inputs.episode_start != self._episode_start:
            self._episode_start = inputs.episode_start
            self._mailbox = Mailbox((1, len(channel.party_of), own.shape[2]), np.float32)
            self._mailbox.deepen(self._max_delay)
        mailbox = self._mailbox
        mailbox.connect(links.senders)
        mailbox.send(links.steps, own, links.present, self._hosted)
        until = channel.begin(inputs.state.step, deadline, inputs.cut)
        hosted = np.s_[:, 0, self._hosted]
        channel.tell(inputs.state.step, {MESSAGES: mailbox.sent[hosted], SENT_AT: mailbox.sent_at[hosted]})
        is_remote = (links.senders >= 0) & (channel.party_of[links.senders] != channel.party)  # (1, n, M)
        ages = self._fetch(links.senders[is_remote], self._delay[is_remote[0]], inputs, until)
        age = ages[channel.party_of[links.senders]]  # (1, n, M)
        lost = np.zeros_like(is_remote) if links.lost is None else links.lost
        if self._drop:
            lost = lost | (is_remote & (channel.rng.random(lost.shape) < self._drop))
        messages = mailbox.receive(links.steps, np.maximum(self._delay, age), lost)
        crossing = is_remote & links.used
        count = int(crossing.sum())
        missed = int((crossing & (links.steps[0] >= self._delay) & (lost | (age > self._delay))).sum())
        cost = CommunicationCost(
            learned_messages=count, learned_bytes=count * mailbox.sent[0, 0, 0].nbytes, missed_messages=missed
        )
        return Heard(messages.copy(), mailbox.heard), cost

    def _fetch(
        self, senders: np.ndarray, delays: np.ndarray, inputs: DecisionInputs, until: float
    ) -> np.ndarray:
        """Read the transmissions of the processes of ``senders`` (L,), whose links have these ``delays``.

        Returns:
            The age (P,) in steps of each process's latest transmission; `NEVER` once it has fallen silent, so
            that its last messages reach no new neighbour.
        """
        channel = self._channel
        is_needed = np.bincount(channel.party_of[senders], minlength=len(channel.names)) > 0  # (P,)
        channel.skip(~is_needed)
        needed = np.flatnonzero(is_needed).tolist()
        expected = [p for p in needed if channel.awaited[p] and channel.names[p] not in inputs.gone]
        due = inputs.state.step - int(delays.min(initial=self._max_delay))
        received = channel.hear(expected, max(0, due), until)
        received |= channel.look([party for party in needed if not channel.awaited[party]])
        before = channel.steps.copy()
        for party, (version, payload) in received.items():
            if version > channel.steps[party] and self._is_well_formed(payload, party):
                channel.steps[party] = version
                if version >= self._episode_start:
                    theirs = np.s_[:, 0, self._members[party]]
                    self._mailbox.sent[theirs] = payload[MESSAGES]
                    self._mailbox.sent_at[theirs] = payload[SENT_AT]
        ages = inputs.state.step - channel.steps
        ages[channel.party] = 0
        return np.where((channel.steps > before) | (ages <= self._max_delay + 1), ages, NEVER)

    def _is_well_formed(self, payload: Mapping[str, Any], party: int) -> bool:
        batch_shape = len(self._mailbox.sent), len(self._members[party])
        for key, own in ((MESSAGES, self._mailbox.sent), (SENT_AT, self._mailbox.sent_at)):
            array = payload.get(key)
            layout = (*batch_shape, *own.shape[3:]), own.dtype
            if not isinstance(array, np.ndarray) or (array.shape, array.dtype) != layout:
                return False
        return bool(np.isfinite(payload[MESSAGES]).all())
