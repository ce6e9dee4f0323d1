"""Your own conflict resolvers, which turn the agents' requests into grants.

    python -m camac_dra.run --config fast --environment.mechanism examples.resolver.smallest_first

Expect a table after about a minute. The resolver decides for the agents and the rules alike, so `greedy`
has a fairness near 0.6, against 0.97 with the default resolver.

Requests and grants are (B, N, R): environments, agents, resources. ``capacity`` is (B, K, R), for the K
``groups`` of agents that share a limit. A function that accepts ``weights`` or ``order`` also receives each
agent's value per unit, or the order of arrival. Grants above a request or a capacity are scaled down. With
claims, B is 1, and R counts the resources claimed in this step, in no fixed order. docs/coordination.md has
the other rules.
"""

from typing import Any

import numpy as np

from camac_dra.environment.allocation import get_mechanism


def smallest_first(requests: np.ndarray, capacity: np.ndarray, groups: Any) -> np.ndarray:
    """Serve the agents from the smallest request up."""
    return get_mechanism("first_come")(requests, capacity, groups, order=requests.sum(axis=2))


def lowest_bid(requests: np.ndarray, capacity: np.ndarray, groups: Any, most: np.ndarray) -> np.ndarray:
    """Serve an auction's bidders from the lowest bid up. A request is the bid times ``most``."""
    bids = requests.sum(axis=2) / most.sum(axis=2).clip(min=1e-9)
    return get_mechanism("whole")(most * (requests > 0), capacity, groups, order=bids)
