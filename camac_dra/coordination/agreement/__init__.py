"""Agreement on resource requests, with one definition shared by environments and deployed agents."""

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

# Aliases kept for backward compatibility.
Team = Negotiator
Toll = CommunicationCost

__all__ = [
    "OBJECTIVES",
    "TOPIC",
    "Channel",
    "CommunicationCost",
    "Exchange",
    "MessageFaults",
    "Negotiator",
    "ProtocolAgreement",
    "Team",
    "Toll",
    "agreement_for",
    "make_agreement",
    "play_together",
]
