"""Shares the agents' forecasts of their arrivals over the message bus."""

from __future__ import annotations

import numpy as np

from camac_dra.coordination.agreement import Channel, CommunicationCost
from camac_dra.deployment.runtime.decision import DecisionInputs

FORECASTS = "forecasts"
"""Bus topic for forecasts, and the key of their array in each payload."""


def exchange_forecasts(
    channel: Channel, own: np.ndarray, inputs: DecisionInputs, deadline: float
) -> tuple[np.ndarray, CommunicationCost]:
    """Publish this process's announcements (1, n, R, C), and return them with all others (1, m, R, C).

    An announcement that is more than a step old, malformed or from a dead process is left out. The wait ends
    before ``deadline``, a monotonic time, as `Channel.begin` describes.
    """
    step = inputs.state.step
    until = channel.begin(step, deadline, inputs.cut)
    channel.tell(step, {FORECASTS: own})
    peers = [p for p, name in enumerate(channel.names) if p != channel.party and name not in inputs.gone]
    received = channel.hear([peer for peer in peers if channel.awaited[peer]], step, until)
    received |= channel.look([peer for peer in peers if not channel.awaited[peer]])
    heard = {channel.party: own}
    for peer, (version, message) in received.items():
        channel.steps[peer] = version
        payload = message.get(FORECASTS)
        shape = (1, len(channel.members(peer)), *own.shape[2:])
        is_well_formed = isinstance(payload, np.ndarray) and (payload.shape, payload.dtype) == (
            shape,
            own.dtype,
        )
        if version >= step - 1 and is_well_formed and np.isfinite(message[FORECASTS]).all():
            heard[peer] = message[FORECASTS]
    cost = CommunicationCost(
        learned_messages=len(peers),
        learned_bytes=len(peers) * own.nbytes,
        missed_messages=int((channel.steps[peers] < step).sum()),
    )
    return np.concatenate([heard[party] for party in sorted(heard)], axis=1), cost
