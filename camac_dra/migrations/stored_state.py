"""Complete the state that earlier releases stored with the entries that they did not write."""

import hashlib
from collections.abc import Mapping
from typing import Any

import numpy as np

_NO_METRICS = hashlib.sha256(b"{}\n").hexdigest()


def complete_manifest(record: Mapping[str, Any]) -> dict[str, Any]:
    """Return a checkpoint's manifest with the entries that version 3 lacks."""
    return {"action_mode": "most_likely", "custom_environment": None, **record}


def complete_team(description: Mapping[str, Any]) -> dict[str, Any]:
    """Return the ``team`` of a manifest with all entries. See also `paused_absent_agents`."""
    inputs = {"rows": True, "unflattened_shape": None, "picture": None, "num_ids": 0, "state_size": 0}
    return {**inputs, "own_spaces": None, "pauses_absent_agents": False, **description}


def paused_absent_agents(metrics_hash: str | None, settings: Mapping[str, Any]) -> bool:
    """Return ``pauses_absent_agents`` for a checkpoint whose manifest lacks it.

    Only RLlib paused them, in a run or for ``save_policies``, which stores no metrics.
    """
    training = settings.get("training")
    return metrics_hash == _NO_METRICS or (isinstance(training, dict) and training.get("trainer") == "rllib")


def complete_metrics(metrics: Mapping[str, Any]) -> dict[str, Any]:
    """Return a run's ``metrics.json`` with all entries."""
    iterations = len(metrics["curves"].get("iteration", ()))
    return {"iterations": iterations, "by_policy": {}, "by_agent": {}, **metrics}


def complete_sampling_state(state: Mapping[str, Any], earned: np.ndarray) -> dict[str, Any]:
    """Return an env runner's state with all entries. Unknown returns are NaN, in the shape of ``earned``."""
    return {"earned": np.full_like(earned, np.nan), "credit": None, "reward_scale": {}, **state}


def complete_credit_state(state: Mapping[str, Any], probation: int) -> dict[str, Any]:
    """Return a state of ``RewardCredit`` in the current format. ``probation`` stands in for a missing one."""
    return {"probation": probation, **(_convert_held_actions(state) if "held" in state else state)}


def _convert_held_actions(state: Mapping[str, Any]) -> dict[str, Any]:
    """Convert a state up to 0.3.0, with at most one held action per agent. Arrays are (envs, agents, ...)."""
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


def complete_holding_history(names: Mapping[str, Any]) -> dict[str, Any]:
    """Return the JSON part of a holding deployment's history with all entries."""
    return {"unit": None, "overdue": {}, "abandoned": 0, **names}


def unrecorded_holding_unit(plant: str, report: bytes) -> str | None:
    """Return the unit of a history that names none: CPUs on Slurm, or else the one in its HTML ``report``."""
    if plant.startswith("slurm"):
        return "CPUs"
    return next((unit for unit in ("CPUs", "GPUs") if f"x {unit} x".encode() in report), None)
