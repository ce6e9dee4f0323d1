"""Models: torch networks, normalisation, policy inference, checkpoints and heuristics.

Imports are lazy, so heuristics do not need torch and models do not need Ray. A class that is not in
``__all__`` is imported from the submodule named after it: for example, ``CustomModel`` is imported from
``custom_model.py``.
"""

from __future__ import annotations

import re
from importlib import import_module
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from camac_dra.models.acting import JointPolicy as JointPolicy
    from camac_dra.models.base import BaseModel as BaseModel
    from camac_dra.models.base import load_model as load_model
    from camac_dra.models.boards import BoardModel as BoardModel
    from camac_dra.models.boards import Reading as Reading
    from camac_dra.models.deciding import Decider as Decider
    from camac_dra.models.deciding import Heard as Heard
    from camac_dra.models.deciding import Prepared as Prepared
    from camac_dra.models.dqn_agent import DQNAgent as DQNAgent
    from camac_dra.models.factory import as_policy as as_policy
    from camac_dra.models.networks.attention import AttentionNetwork as AttentionNetwork
    from camac_dra.models.networks.boards import BoardNetwork as BoardNetwork
    from camac_dra.models.networks.communication import CommunicationNetwork as CommunicationNetwork
    from camac_dra.models.networks.graph import GraphNeuralNetwork as GraphNeuralNetwork
    from camac_dra.models.policy_loading import load_policy as load_policy
    from camac_dra.models.policy_network import PolicyNetwork as PolicyNetwork
    from camac_dra.models.value_networks import QNetwork as QNetwork
    from camac_dra.models.value_networks import ValueNetwork as ValueNetwork

_MODULES = {
    "AttentionNetwork": "networks.attention",
    "BaseModel": "base",
    "BoardModel": "boards",
    "BoardNetwork": "networks.boards",
    "CommunicationNetwork": "networks.communication",
    "DQNAgent": "dqn_agent",
    "Decider": "deciding",
    "GraphNeuralNetwork": "networks.graph",
    "Heard": "deciding",
    "JointPolicy": "acting",
    "PolicyNetwork": "policy_network",
    "Prepared": "deciding",
    "QNetwork": "value_networks",
    "Reading": "boards",
    "ValueNetwork": "value_networks",
    "as_policy": "factory",
    "load_model": "base",
    "load_policy": "policy_loading",
}

__all__ = list(_MODULES)


def __getattr__(name: str) -> Any:
    module = _MODULES.get(name) or _module_named_after(name)
    if module is None:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(f"{__name__}.{module}"), name)


def _module_named_after(name: str) -> str | None:
    """Return the name of the submodule that is named after a class, or None if it does not exist."""
    if not re.fullmatch(r"[A-Z][A-Za-z0-9]*", name):
        return None
    snake_case = re.sub(r"(?<=[a-z0-9])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z])", "_", name).lower()
    return snake_case if find_spec(f"{__name__}.{snake_case}") else None
