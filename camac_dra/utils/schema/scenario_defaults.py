"""The environment settings whose default depends on the scenario.

The defaults of `EnvironmentConfig` describe the synthetic problem: overload wastes capacity, and queues and
requests are limited to a few fair shares. On recorded data, they would drop demand that the real system
serves. Runs store every setting, so a change here does not affect them.
"""

from __future__ import annotations

import math
from typing import Any

from camac_dra.utils.schema.traces import KINDS, DynamicsConfig, SessionsConfig

_DAY_MINUTES = 1440
_FULL_REQUESTS: dict[str, Any] = {"contention": 0.0, "max_multiple": None}
_RECORDED = {**_FULL_REQUESTS, "backlog_limit": None, "holding_cost": 0.0}  # waiting is free
_AUCTION = {"mechanism": "highest_bid", "contention": 0.0, "holding_cost": 0.0}

# Contention is part of the models of edge and iot, whose requests and queues have their own limits.
# A replayed trace only supplies the demand of the synthetic problem, whose other settings it keeps.
_BY_KIND: dict[str, dict[str, Any]] = {
    "sessions": _RECORDED,
    "gpu_carbon": _RECORDED,
    "cloud": {**_FULL_REQUESTS, **_AUCTION},
    "manufacturing": {**_FULL_REQUESTS, **_AUCTION},
    "job_shop": _AUCTION,
    "supply_chain": {**_FULL_REQUESTS, "holding_cost": 1.0, "loss_cost": 0.0},  # its costs are in money
}
_KIND_OF_CLASS = {path: kind for kind, path in KINDS.items()}


def scenario_defaults(kind: str, dynamics: DynamicsConfig) -> dict[str, Any]:
    """Return the defaults of a built-in scenario, given its name or the dotted path of its class."""
    kind = _KIND_OF_CLASS.get(kind, kind)
    defaults = dict(_BY_KIND.get(kind, {}))
    if kind == "sessions" and dynamics.sessions is not None:
        defaults["max_episode_length"] = slots_per_day(dynamics.sessions)
    return defaults


def slots_per_day(sessions: SessionsConfig) -> int:
    """Return the number of steps that cover 24 hours."""
    return math.ceil(_DAY_MINUTES / sessions.slot_minutes)
