"""Damped best responses in congestion games, as the edge and IoT scenarios' baselines play them.

Axes, always in this order: B parallel environments, N agents, L choices.
"""

import numpy as np

_MIN_LOAD = 1e-6  # keeps the toll of an idle agent finite


def congestion_toll(load: np.ndarray, own_load: np.ndarray, softness: float) -> np.ndarray:
    """Return the share of ``own_load`` that overloads a resource, from 0 to 1.

    Loads are shares of the capacity, and ``load`` includes ``own_load``. The other agents' next load is
    uncertain, so the kink at full capacity is smoothed over a width of about ``softness``.
    """
    with_own, without = (np.logaddexp(0.0, (total - 1.0) / softness) for total in (load, load - own_load))
    return softness * (with_own - without) / np.maximum(own_load, _MIN_LOAD)


def damped_choice(values: np.ndarray, is_current: np.ndarray, min_gain: np.ndarray) -> np.ndarray:
    """Return each agent's best choice (B, N), or its current one if a switch gains at most ``min_gain``.

    ``values`` and ``is_current`` are (B, N, L). A random ``min_gain`` (B, N) keeps the agents from all
    switching to the same resource at once. An agent without a current choice takes the best one.
    """
    current = np.where(is_current, values, -np.inf)
    switches = values.max(axis=2) - current.max(axis=2) > min_gain
    return np.where(switches, values.argmax(axis=2), current.argmax(axis=2))
