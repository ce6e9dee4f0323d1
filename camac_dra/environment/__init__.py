"""The decision problem: agents that share scarce resources.

Names that need Ray or PettingZoo are imported lazily.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

from camac_dra.environment.adapters.dicts import Environment, ResourcePool
from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.dynamics import Dynamics
from camac_dra.environment.foreign import ForeignVectorEnvironment
from camac_dra.environment.topology import Topology
from camac_dra.environment.vector_environment import VectorEnvironment

if TYPE_CHECKING:
    from camac_dra.environment.adapters.pettingzoo import parallel_env
    from camac_dra.environment.adapters.rllib import RLlibEnvironment

_LAZY = {"parallel_env": "adapters.pettingzoo", "RLlibEnvironment": "adapters.rllib"}

__all__ = [
    "Constraints",
    "Dynamics",
    "Environment",
    "ForeignVectorEnvironment",
    "RLlibEnvironment",
    "ResourcePool",
    "Topology",
    "VectorEnvironment",
    "parallel_env",
]


def __getattr__(name: str) -> Any:
    if name not in _LAZY:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(f"{__name__}.{_LAZY[name]}"), name)
