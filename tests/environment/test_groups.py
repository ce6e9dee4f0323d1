"""Capacity groups, compared with explicit sums and minima."""

import pickle

import numpy as np
import pytest

from camac_dra.environment.allocation.groups import Groups
from camac_dra.utils.errors import AllocationError

# Two racks under one feeder; agent 4 is under the feeder alone, agent 5 nowhere, and the last group is empty.
TREE = np.array([[1, 1, 0, 0, 0, 0], [0, 0, 1, 1, 0, 0], [1, 1, 1, 1, 1, 0], [0, 0, 0, 0, 0, 0]])  # (K, N)


def random_membership(shape: tuple[int, int], density: float) -> np.ndarray:
    return (np.random.default_rng(3).random(shape) < density).astype(int)  # (K, N)


MEMBERSHIPS = {
    "one": np.ones((1, 5), dtype=int),
    "one, not all in it": np.array([[1, 0, 1]]),
    "disjoint": np.array([[1, 0, 1, 0], [0, 1, 0, 1]]),
    "disjoint, not all covered": np.array([[1, 0, 0, 0], [0, 1, 0, 1]]),
    "tree": TREE,
    "nobody anywhere": np.zeros((2, 3), dtype=int),
    "large and sparse": random_membership((150, 200), 0.02),
    "large and disjoint": np.eye(150, dtype=int)[:, np.arange(300) % 150],
}


@pytest.fixture(params=MEMBERSHIPS, ids=str)
def membership(request: pytest.FixtureRequest) -> np.ndarray:
    return MEMBERSHIPS[request.param]


def test_sums_and_minima_over_groups_match_a_dense_matrix_calculation(membership: np.ndarray) -> None:
    groups = Groups.from_membership(membership)
    num_groups, num_agents = membership.shape
    rng = np.random.default_rng(0)
    amounts = rng.random((2, num_agents, 3))  # (B, N, R)
    values = rng.random((2, num_groups, 3))  # (B, K, R)
    is_member = membership[None, :, :, None] == 1  # (1, K, N, 1)

    np.testing.assert_allclose(groups.load(amounts), np.einsum("kn,bnr->bkr", membership, amounts))
    np.testing.assert_allclose(groups.sum_over_groups(values), np.einsum("kn,bkr->bnr", membership, values))
    least = np.where(is_member, values[:, :, None], np.inf).min(axis=1)  # (B, N, R)
    np.testing.assert_array_equal(np.broadcast_to(groups.min_over_groups(values), least.shape), least)
    lowest = np.where(is_member, amounts[:, None], np.inf).min(axis=2)  # (B, K, R)
    np.testing.assert_array_equal(groups.min_over_members(amounts), lowest)
    np.testing.assert_array_equal(groups.members, membership)


def test_single_disjoint_and_covered_flags_describe_the_group_structure() -> None:
    flags = {name: (g.single, g.disjoint, g.covered) for name, g in built().items()}
    assert flags["one"] == (True, True, True)
    assert flags["one, not all in it"] == (False, True, False)
    assert flags["disjoint"] == (False, True, True)
    assert flags["disjoint, not all covered"] == (False, True, False)
    assert flags["tree"] == (False, False, False)
    assert flags["large and disjoint"] == (False, True, True)


def built() -> dict[str, Groups]:
    return {name: Groups.from_membership(matrix) for name, matrix in MEMBERSHIPS.items()}


def test_fair_share_of_an_agent_is_set_by_its_most_constrained_group() -> None:
    groups = Groups.from_membership(TREE)
    capacity = np.array([[[4.0], [10.0], [15.0], [1.0]]])  # (B, K, R)
    share = groups.equal_share(capacity)  # (B, N, R)
    np.testing.assert_allclose(share[0, :, 0], [2, 2, 3, 3, 3, np.inf])


def test_capacity_is_shared_equally_among_present_agents_that_may_use_it() -> None:
    access = np.array([[1, 1], [1, 0], [0, 1]])  # (N, R)
    groups = Groups.from_membership(np.ones((1, 3)), access)
    np.testing.assert_array_equal(groups.sizes, [[2, 2]])
    capacity = np.full((1, 1, 2), 6.0)  # (B, K, R)
    np.testing.assert_allclose(groups.equal_share(capacity), [[[3, 3]]])
    present = np.array([[1.0, 1.0, 0.0]])  # (B, N)
    np.testing.assert_allclose(groups.equal_share(capacity, present), [[[3, 6]]])
    np.testing.assert_allclose(groups.equal_share(capacity, np.zeros((1, 3))), [[[6, 6]]])


def test_groups_restricted_to_some_agents_match_groups_built_from_scratch(
    membership: np.ndarray,
) -> None:
    kept = np.arange(0, membership.shape[1], 2)
    restricted = Groups.from_membership(membership).among(kept)
    rebuilt = Groups.from_membership(membership[:, kept])
    np.testing.assert_array_equal(restricted.members, rebuilt.members)
    assert (restricted.single, restricted.disjoint, restricted.covered) == (
        rebuilt.single,
        rebuilt.disjoint,
        rebuilt.covered,
    )
    amounts = np.random.default_rng(1).random((2, len(kept), 2))  # (B, N, R)
    np.testing.assert_array_equal(restricted.load(amounts), rebuilt.load(amounts))


def test_restricting_groups_to_some_agents_keeps_their_access_rights() -> None:
    access = np.array([[1, 1], [1, 0], [0, 1]])  # (N, R)
    restricted = Groups.from_membership(np.ones((1, 3)), access).among(np.array([1, 2]))
    np.testing.assert_array_equal(restricted.access, access[1:])
    np.testing.assert_array_equal(restricted.sizes, [[1, 1]])


def test_groups_can_be_pickled() -> None:
    groups = pickle.loads(pickle.dumps(Groups.from_membership(TREE)))
    amounts = np.ones((1, 6, 1))  # (B, N, R)
    np.testing.assert_array_equal(groups.load(amounts)[0, :, 0], [2, 2, 5, 0])


@pytest.mark.parametrize(
    ("membership", "access", "message"),
    [
        ([1, 1], None, r"membership must be a non-empty matrix of shape \(K, N\).*got shape \(2,\)"),
        (np.ones((0, 3)), None, r"membership must be a non-empty matrix.*got shape \(0, 3\)"),
        ([[1, 2]], None, r"membership must be 0 or 1 in every entry \(use weights .*\), got 2.0 at \[0, 1\]"),
        ([[1, np.nan]], None, r"membership must be 0 or 1 .* got nan at \[0, 1\]"),
        ([["a"]], None, r"membership must be an array of numbers, got \[\['a'\]\]"),
        ([[1, 1]], [[1], [0.5]], r"access must be 0 or 1 .* got 0.5 at \[1, 0\]"),
        (
            [[1, 1]],
            [[1]],
            r"access must have one row per agent, got shape \(1, 1\).*membership has 2 columns",
        ),
    ],
)
def test_invalid_groups_are_rejected(membership: object, access: object, message: str) -> None:
    with pytest.raises(AllocationError, match=message):
        Groups.from_membership(membership, access)
