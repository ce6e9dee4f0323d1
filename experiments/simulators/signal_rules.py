"""A traffic signal's observations, and baselines that choose its next green phase from them alone."""

from typing import Any

import numpy as np

MAX_PHASES = 4
BANDS = (25.0, 50.0, 100.0, 150.0)  # where each band ends, in metres before the stop line
# An observation is (MAX_PHASES, NUM_FEATURES), flattened. The columns count the vehicles that a phase would
# let through: those in each band, and those that stand. The last two are flags.
STANDING, EXISTS, GREEN = range(len(BANDS), len(BANDS) + 3)
NUM_FEATURES = GREEN + 1


def best_phases(
    observations: dict[str, np.ndarray], bands: tuple[float, ...], standing: float, hold: float
) -> dict[str, int]:
    """Choose the phases with the highest weighted count. ``hold`` is the bonus of the phase that is green."""
    actions = {}
    for signal, observation in observations.items():
        phases = observation.reshape(MAX_PHASES, NUM_FEATURES)
        scores = phases[:, :STANDING] @ bands + standing * phases[:, STANDING] + hold * phases[:, GREEN]
        actions[signal] = int(np.where(phases[:, EXISTS], scores, -np.inf).argmax())
    return actions


def greedy(env: Any, observations: dict[str, np.ndarray]) -> dict[str, int]:
    """Give green to the most vehicles within 50 m."""
    return best_phases(observations, (1, 1, 0, 0), standing=0, hold=0)


def look_ahead(env: Any, observations: dict[str, np.ndarray]) -> dict[str, int]:
    """Also count vehicles from 50 to 100 m by half, favour moving ones, and keep the phase in a tie."""
    return best_phases(observations, (1, 1, 0.5, 0), standing=-0.3, hold=0.1)
