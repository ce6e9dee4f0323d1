"""Protocols by which agents agree on their resource requests.

Simulated environments and deployed agents use the same rules to compute the agreed requests.
"""

from camac_dra.coordination.agreement.exchange import (
    TOPIC,
    Channel,
    CommunicationCost,
    Exchange,
    MessageFaults,
    Negotiator,
    play_together,
)
from camac_dra.coordination.agreement.protocols import (
    OBJECTIVES,
    ProtocolAgreement,
    agreement_for,
    make_agreement,
)

__all__ = [
    "OBJECTIVES",
    "TOPIC",
    "Channel",
    "CommunicationCost",
    "Exchange",
    "MessageFaults",
    "Negotiator",
    "ProtocolAgreement",
    "agreement_for",
    "make_agreement",
    "play_together",
]
