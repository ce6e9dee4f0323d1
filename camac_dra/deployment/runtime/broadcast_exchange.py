"""Sends each agent's message to all other agents over the message bus, without delay."""

from typing import Any

import numpy as np

from camac_dra.coordination.agreement import Channel, CommunicationCost
from camac_dra.deployment.runtime.decision import DecisionInputs
from camac_dra.models.deciding import Heard

BROADCASTS = "broadcasts"
"""Bus topic for messages to everyone, and the key of their array in each payload."""


class BroadcastExchange:
    """Exchanges the messages of one process's agents with all other processes."""

    def __init__(self, channel: Channel, num_boards: int | None = None) -> None:
        """With ``num_boards``, every process sends one sum of notes for that many boards."""
        self._channel = channel
        self._num_boards = num_boards

    def run(
        self, own: np.ndarray, inputs: DecisionInputs, deadline: float
    ) -> tuple[Heard, CommunicationCost]:
        """Publish this process's messages (1, n, ...), and return them with all others (1, m, ...).

        A message that is more than a step old, malformed or from a dead process is left out, as are the notes
        of an earlier episode. The wait ends before ``deadline``, a monotonic time, as `Channel.begin`
        describes.
        """
        channel = self._channel
        step = inputs.state.step
        oldest = step - 1
        if self._num_boards is not None:
            own = np.pad(own, [(0, 0), (0, 0), (0, self._num_boards - own.shape[2]), (0, 0)])
            oldest = max(oldest, inputs.episode_start)
        until = channel.begin(step, deadline, inputs.cut)
        channel.tell(step, {BROADCASTS: own})
        peers = [p for p, name in enumerate(channel.names) if p != channel.party and name not in inputs.gone]
        received = channel.hear([peer for peer in peers if channel.awaited[peer]], step, until)
        received |= channel.look([peer for peer in peers if not channel.awaited[peer]])
        heard = {channel.party: own}
        for peer, (version, message) in received.items():
            channel.steps[peer] = version
            if version >= oldest and self._is_well_formed(message.get(BROADCASTS), peer, own):
                heard[peer] = message[BROADCASTS]
        cost = CommunicationCost(
            learned_messages=len(peers),
            learned_bytes=len(peers) * own.nbytes,
            missed_messages=int((channel.steps[peers] < step).sum()),
        )
        num_unheard = np.isin(channel.party_of, list(heard), invert=True).sum()
        share = 1.0 - num_unheard / max(len(channel.party_of) - 1, 1)
        return Heard(np.concatenate([heard[party] for party in sorted(heard)], axis=1), share=share), cost

    def _is_well_formed(self, payload: Any, peer: int, own: np.ndarray) -> bool:
        count = len(self._channel.members(peer)) if self._num_boards is None else 1
        layout = (1, count, *own.shape[2:]), own.dtype
        has_layout = isinstance(payload, np.ndarray) and (payload.shape, payload.dtype) == layout
        return has_layout and bool(np.isfinite(payload).all())
