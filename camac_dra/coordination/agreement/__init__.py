"""Agreement on resource requests, with one definition shared by environments and deployed agents."""

from camac_dra.coordination.agreement.exchange import (
    TOPIC,
    Channel,
    Exchange,
    MessageFaults,
    Negotiator,
    CommunicationCost,
    play_together,
)
from camac_dra.coordination.agreement.protocols import (
    OBJECTIVES,
    ProtocolAgreement,
    agreement_for,
    make_agreement,
)

Team = Negotiator  # alias kept for backward compatibility

__all__ = [
    "OBJECTIVES",
    "TOPIC",
    "Channel",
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
