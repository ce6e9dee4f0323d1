"""Checks that keep NaN and infinity from reaching a learner.

Axes: B environments, N agents.
"""

import math
from collections.abc import Iterator, Sequence

import numpy as np

from camac_dra.environment.state import EnvironmentState, Outcome
from camac_dra.utils.errors import ConfigurationError

FLOAT32_MAX = float(np.finfo(np.float32).max)  # learners compute in float32


def all_finite(values: np.ndarray) -> bool:
    """Return whether all values are finite in float32."""
    if values.dtype == np.uint8:
        return True
    # The sum of squares takes a fraction of the time of `np.isfinite`, and decides all ordinary cases.
    if math.sqrt(np.vdot(values, values)) < FLOAT32_MAX:
        return True
    return bool((np.abs(values) <= FLOAT32_MAX).all())


def check_finite(
    kind: str,
    values: np.ndarray,
    agent_ids: Sequence[str],
    state: EnvironmentState,
    outcome: Outcome | None = None,
) -> None:
    """Check that observations or rewards (B, N, ...) are finite in float32.

    A NaN in one agent's data spreads to the other agents through shared features and credit assignment, so
    ``values`` may not show where it came from. If the check fails, the arrays that the scenario returned (in
    ``state`` and ``outcome``) are therefore searched too. The error message names the first of those arrays
    that is not finite, if there is one.

    Raises:
        ConfigurationError: a value is not finite.
    """
    if all_finite(values):
        return
    suspects = [*_dynamics_arrays(state, outcome), (f"the {kind}", values)]
    name, array = next((name, array) for name, array in suspects if not all_finite(array))
    index = tuple(np.argwhere(~(np.abs(array) <= FLOAT32_MAX))[0])
    agent = repr(agent_ids[index[1]]) if array.ndim > 1 and array.shape[1] == len(agent_ids) else "all agents"
    raise ConfigurationError(
        f"environment.dynamics: {name} of {agent} is {array[index]} at step {state.time} of the episode "
        f"(parallel environment {index[0]}). All {kind}s must be finite and within the float32 range"
    )


def _dynamics_arrays(state: EnvironmentState, outcome: Outcome | None) -> Iterator[tuple[str, np.ndarray]]:
    """Yield the name and value of each array (B or 1, N or 1, ...) that the dynamics returned."""
    for name in ("most", "pending", "price", "features"):
        if (array := getattr(state.offer, name)) is not None and np.ndim(array):
            yield f"Offer.{name}", np.asarray(array, np.float64)
    for name in ("demanded", "served", "waiting", "lost") if outcome is not None else ():
        if np.ndim(array := getattr(outcome, name)):
            yield f"Outcome.{name}", np.asarray(array, np.float64)
