"""Reads the held actions of a training state up to version 0.3.0, which has at most one for each agent."""

from typing import Any

import numpy as np


def read_held_actions(state: dict[str, Any]) -> dict[str, Any]:
    """Return a state of ``RewardCredit`` in today's format. Its arrays start with the axes (envs, agents)."""
    if "held" not in state:
        return state
    held = state["held"]
    envs, agents = np.nonzero(held)
    rows = {name: column[held] for name, column in state["rows"].items()}
    outcomes = {
        "outcome/rewards": state["rewards"][held],
        "outcome/terminated": state["terminated"][held],
        "outcome/active": held[held],
    }
    return {
        "accounts": {
            "early_rewards": np.where(held, 0.0, state["rewards"]),
            "weights": state["discounts"],
            "terminated": state["terminated"] & held,
            "left": state["terminated"] & held,
            "num_actions": held.astype(int),
        },
        "held_rows": {
            "rows": rows | outcomes if held.any() else {},
            "indices": np.stack([np.zeros_like(envs), envs, agents]),
        },
        "pays_leavers": False,
        "agents_leave": state["agents_leave"],
    }
