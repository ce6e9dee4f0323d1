"""The metrics of finished order books.

Axes: B environments, N orders.
"""

import numpy as np

from camac_dra.environment.dynamics import World
from camac_dra.utils.shop import tardiness


def objective(world: World, envs: np.ndarray | slice = slice(None)) -> np.ndarray:
    """Return the weighted tardiness in ``envs``, or the makespan where there are no due dates."""
    lateness = tardiness(world["ready"][envs], world["due"][envs])  # (B, N)
    weighted = (world["weight"][envs] * lateness).sum(axis=1)
    return np.where(world["has_due_dates"][envs], weighted, world["clock"][envs])


def order_metrics(world: World) -> dict[str, np.ndarray]:
    """Return the weighted tardiness, the share of due dates met and the mean flow time, (B,) each."""
    num_late = np.count_nonzero(tardiness(world["ready"], world["due"]), axis=1)
    return {
        "tardiness": objective(world) * world["has_due_dates"],
        "on_time": 1.0 - num_late / np.maximum(np.isfinite(world["due"]).sum(axis=1), 1),
        "flow_time": (world["ready"] - world["release"]).clip(0.0).mean(axis=1, where=world["length"] > 0),
    }
