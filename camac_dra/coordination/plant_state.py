"""The snapshot of a plant that agent processes receive. They need not import the plants to read it.

Axes: N agents, R resources, K capacity groups, L action levels.
"""

from dataclasses import dataclass, replace
from typing import Any

import numpy as np

from camac_dra.utils.errors import PlantError, check_array, check_each

_MAX_AMOUNT = 1e15  # a larger amount is treated as a measurement error


@dataclass(frozen=True, slots=True)
class PlantState:
    """A snapshot of the plant, taken before a decision."""

    step: int  # number of decisions so far
    observations: np.ndarray  # (N, *shape) float32, one observation per agent
    present: np.ndarray  # (N,) bool
    askable: np.ndarray  # (N, R) the largest request that each agent may make in this step
    fair_share: np.ndarray  # (N, R) the unit in which actions express requests
    capacity: np.ndarray  # (K, R) capacity of each group; infinite if unlimited
    weights: np.ndarray  # (N,) value of a served unit
    menu: np.ndarray | None = None  # (N, L, R) the request for each action level, if levels select plans
    pending: np.ndarray | None = None  # (N, R) demand waiting to be served; None means `askable`
    price_known: bool = True  # if False, the price repeats the last valid reading

    def __post_init__(self) -> None:
        """Raise `PlantError` if a request limit, fair share, weight or capacity is NaN or negative.

        The observations are not checked, because a bad observation affects only the agent that receives it.
        """
        for name in ("askable", "fair_share", "weights", "capacity"):
            check_amounts(f"observed {name}", getattr(self, name), getattr(self, name).shape)

    def of(self, agents: np.ndarray) -> PlantState:
        """Return a copy of this snapshot that contains only the agents with the given indices.

        Non-finite values in the observations are replaced by zero.
        """
        rows = ("observations", "present", "askable", "fair_share", "weights", "menu", "pending")
        subset = {name: value[agents] for name in rows if (value := getattr(self, name)) is not None}
        subset["observations"][~np.isfinite(subset["observations"])] = 0.0
        return replace(self, **subset)


def check_amounts(name: str, value: Any, shape: tuple[int, ...]) -> np.ndarray:
    """Return a validated copy of measured values. Capacities may be infinite, and prices negative."""
    values = check_array(name, value, PlantError, shape).copy()  # plants may reuse their buffers
    if name.endswith("price"):
        check_each(name, values, np.isfinite(values), "finite", PlantError)
        return values
    valid = (values >= 0.0) & (np.isfinite(values) | name.endswith("capacity"))
    check_each(name, values, valid, "non-negative and not NaN", PlantError)
    if name.endswith(("demand", "used")):
        check_each(name, values, values <= _MAX_AMOUNT, f"at most {_MAX_AMOUNT:g}", PlantError)
    return values
