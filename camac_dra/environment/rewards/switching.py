"""The training penalty for a change of resource.

Axes, always in this order: B parallel environments, N agents, R resources.
"""

import numpy as np


def switched_shares(last_grants: np.ndarray, grants: np.ndarray, unit: np.ndarray) -> np.ndarray:
    """Return the grants (B, N, R) of resources that an agent did not have in the previous step.

    They are scaled like the objective: by ``unit`` (R,) and by the number of resources. An agent that had no
    grant at all does not switch.
    """
    is_switch = (last_grants == 0.0) & last_grants.any(axis=2, keepdims=True)
    return grants * is_switch / (unit * len(unit))
