"""Agents, the message bus between them, agreement protocols, and the interface to the controlled system.

The exported classes and functions are imported lazily, so that the bus's actor processes do not have to
load the environment package.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from camac_dra.coordination.agent import Agent as Agent
    from camac_dra.coordination.agreement import make_agreement as make_agreement
    from camac_dra.coordination.conflict_resolver import ConflictResolver as ConflictResolver
    from camac_dra.coordination.message_bus import MessageBus as MessageBus
    from camac_dra.coordination.plant import MeasuredPlant as MeasuredPlant
    from camac_dra.coordination.plant import Plant as Plant
    from camac_dra.coordination.plant import SimulatedPlant as SimulatedPlant
    from camac_dra.coordination.protocol import Protocol as Protocol
    from camac_dra.coordination.scheduler import Scheduler as Scheduler
    from camac_dra.coordination.state_sync import StateSync as StateSync

_MODULES = {
    "Agent": "agent",
    "ConflictResolver": "conflict_resolver",
    "MeasuredPlant": "plant",
    "MessageBus": "message_bus",
    "Plant": "plant",
    "Protocol": "protocol",
    "Scheduler": "scheduler",
    "SimulatedPlant": "plant",
    "StateSync": "state_sync",
    "make_agreement": "agreement",
}

__all__ = list(_MODULES)


def __getattr__(name: str) -> Any:
    if name not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(f"{__name__}.{_MODULES[name]}"), name)
