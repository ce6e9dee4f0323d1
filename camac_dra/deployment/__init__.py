"""Deployment of agents, which run on Ray actors and allocate the resources of a real or simulated system.

This package holds the decision loop, online learning, and the adapters (*plants*) for real systems.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from camac_dra.deployment.agents import deploy_agent as deploy_agent

__all__ = ["deploy_agent"]


def __getattr__(name: str) -> Any:
    """Import `deploy_agent` on first use, since the plants need neither torch nor Ray."""
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from camac_dra.deployment.agents import deploy_agent

    return deploy_agent
