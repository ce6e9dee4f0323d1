"""The fast path for proportional sharing, compared with the general mechanism."""

import math
from typing import Any

import numpy as np
import pytest

from camac_dra.environment.allocation import get_mechanism
from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.allocation.contention import ContentionModel, Resolution
from tests.environment.problems import problem

NUM_ENVS = 3
AGENTS = 5
# Membership matrices; in "loners", agents 0 and 4 are in no group.
MEMBERSHIPS: dict[str, Any] = {
    "one pool": [[1, 1, 1, 1, 1]],
    "racks": [[1, 1, 0, 0, 0], [0, 0, 1, 1, 1]],
    "overlapping": [[1, 1, 1, 0, 0], [0, 1, 1, 1, 1]],
    "loners": [[0, 1, 1, 0, 0], [0, 0, 0, 1, 0]],
}


def resolve_random_requests(
    capacity: Any, membership: Any, now: Any = None, contention: float = 1.0
) -> tuple[Resolution, np.ndarray]:
    """Return the resolution of random requests, and the requests (B, N, R).

    ``capacity`` (K, R) is the nominal capacity, and ``now`` the capacity of this step if it differs.
    """
    members = np.array(membership, float)
    nominal = np.array(capacity, float)
    constraints = Constraints.build(members, nominal, np.full((AGENTS, 2), 9.0))
    model = ContentionModel(problem(num_agents=AGENTS, contention=contention), constraints)
    requests = np.random.default_rng(0).uniform(0.0, 4.0, (NUM_ENVS, AGENTS, 2))
    in_force = None if now is None else np.array(now, float)[None]
    return model.resolve(requests, in_force, np.ones((NUM_ENVS, AGENTS)), None), requests


@pytest.mark.parametrize("membership", MEMBERSHIPS.values(), ids=MEMBERSHIPS)
@pytest.mark.parametrize("contention", [0.0, 0.3, 5.0])
@pytest.mark.parametrize("scale", [0.5, 3.0, 100.0])
def test_fast_path_gives_the_same_grants_as_the_general_allocation_mechanism(
    membership: Any, contention: float, scale: float
) -> None:
    capacity = np.outer(np.arange(1, len(membership) + 1), [1.0, math.inf]) * scale
    fast, _ = resolve_random_requests(capacity, membership, contention=contention)
    general, _ = resolve_random_requests(capacity, membership, now=capacity, contention=contention)
    np.testing.assert_allclose(fast.grants, general.grants, rtol=1e-12, atol=1e-12)


@pytest.mark.parametrize("membership", MEMBERSHIPS.values(), ids=MEMBERSHIPS)
def test_fraction_of_requests_granted_in_each_group_matches_proportional_allocation(membership: Any) -> None:
    capacity = np.outer(
        np.arange(1, len(membership) + 1), [1.0, 20.0]
    )  # the first overloaded, not the second
    now, requests = resolve_random_requests(capacity, membership, now=capacity, contention=0.0)
    for k, row in enumerate(np.array(membership, bool)):
        alone = requests * row[:, None]
        groups = Constraints.build(np.ones((1, AGENTS)), capacity[[k]]).groups
        grants = get_mechanism("proportional")(alone, capacity[None, [k]], groups)
        np.testing.assert_allclose(alone * now.share[:, [k]], grants, rtol=1e-12)


@pytest.mark.parametrize(("nominal", "now"), [(0.0, None), (5.0, 0.0)], ids=["never", "not in this step"])
def test_zero_capacity_grants_nothing(nominal: float, now: float | None) -> None:
    pool = MEMBERSHIPS["one pool"]
    now, _ = resolve_random_requests([[nominal, 5.0]], pool, now=None if now is None else [[now, 5.0]])
    assert (now.grants[..., 0] == 0.0).all()
    assert (now.grants[..., 1] > 0.0).all()
