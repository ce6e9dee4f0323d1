"""Tests for converting grants to quotas in whole pods."""

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from camac_dra.apps.plants.capacity import UNLIMITED, Capacity
from camac_dra.apps.plants.kubernetes.snapshot import Namespace, WaitingPods
from camac_dra.apps.plants.kubernetes.whole_pods import compute_quotas


def make_namespace(held: object, *waiting: tuple[object, int]) -> Namespace:
    """Return a namespace with usage ``held`` and ``waiting`` pods, given as (size, count) pairs."""
    amounts = np.array(held, float, ndmin=1)
    pods = [WaitingPods(np.array(pod, float, ndmin=1), count, "controller") for pod, count in waiting]
    largest = np.max([np.minimum(amounts, 10.0), *(item.pod for item in pods)], axis=0)
    return Namespace("team", amounts, largest, np.full_like(amounts, UNLIMITED), "Active", pods)


def quotas(
    capacity: float, grants: list[float], *namespaces: Namespace, turn: int = 0, allowed: float = UNLIMITED
) -> list[float]:
    pool = Capacity(np.ones((1, len(namespaces))), np.array([[capacity]]))
    amounts = np.array(grants, float)[:, None]
    return compute_quotas(amounts, namespaces, pool, np.full_like(amounts, allowed), turn)[:, 0].tolist()


def test_grants_are_rounded_up_to_whole_pods_only_while_capacity_remains() -> None:
    assert quotas(70, [35, 35], make_namespace(10, (10, 9)), make_namespace(20, (10, 9))) == [40, 30]


def test_full_cluster_blocks_new_pods_while_one_namespace_exceeds_its_grant() -> None:
    assert quotas(40, [20, 20], make_namespace(30, (10, 9)), make_namespace(10, (10, 9))) == [20, 10]


def test_quota_does_not_exceed_the_grant_even_if_there_is_spare_capacity() -> None:
    assert quotas(90, [20], make_namespace(10, (10, 9))) == [20]


def test_empty_namespace_may_start_one_pod_even_with_a_zero_grant() -> None:
    assert quotas(40, [40, 0], make_namespace(30, (10, 9)), make_namespace(0, (20, 1), (10, 1))) == [30, 10]
    assert quotas(40, [0], make_namespace(0, (10, 1)), allowed=5) == [0]


def test_capacity_is_reserved_for_a_large_pod() -> None:
    large = make_namespace(0, (40, 1))
    above = make_namespace(40)
    small = make_namespace(10, (10, 9))
    assert quotas(80, [40, 25, 15], large, above, small) == [0, 25, 10]


def test_spare_capacity_rotates_among_idle_namespaces() -> None:
    namespaces = make_namespace(20), make_namespace(0), make_namespace(0)
    seen = np.array([quotas(70, [20, 0, 0], *namespaces, turn=turn) for turn in range(12)])
    assert seen.min(axis=0).tolist() == [30, 10, 10]
    assert seen.max(axis=0).tolist() == [50, 30, 30]


def test_spare_capacity_raises_a_quota_to_at_most_an_equal_share() -> None:
    namespaces = make_namespace(20), make_namespace(0), make_namespace(0)
    for item in namespaces:
        item.has_controllers = True
    seen = np.array([quotas(120, [20, 0, 0], *namespaces, turn=turn) for turn in range(12)])
    assert seen.max(axis=0).tolist() == [40, 40, 40]


amounts = st.lists(st.integers(0, 6), min_size=2, max_size=2)
teams = st.tuples(
    amounts, amounts, st.lists(st.tuples(amounts, st.integers(1, 4)), max_size=2), st.booleans()
)


@pytest.mark.slow
@given(st.lists(teams, min_size=1, max_size=4), amounts, st.integers(0, 5))
def test_quotas_never_exceed_a_capacity_or_starve_a_namespace(drawn, rack: list[int], turn: int) -> None:
    namespaces = [make_namespace(held, *waiting) for held, _, waiting, _ in drawn]
    membership = np.array([[1] * len(drawn), [in_rack for *_, in_rack in drawn]], float)
    capacity = np.array([[10, 10], rack], float)
    held = np.array([item.held for item in namespaces])
    grants = np.array([grant for _, grant, _, _ in drawn], float)
    result = compute_quotas(
        grants, namespaces, Capacity(membership, capacity), np.full_like(held, UNLIMITED), turn
    )
    assert (result >= 0.0).all()
    for row, quota in enumerate(result):
        worst = np.maximum(result, held)
        worst[row] = quota
        assert ((membership @ worst <= capacity) | (quota == 0.0))[membership[:, row] > 0].all()
    free = capacity - membership @ held
    starving = [
        (row, item.pod)
        for row, team in enumerate(namespaces)
        for item in team.waiting
        if item.pod.any() and not team.held.any() and (item.pod <= free[membership[:, row] > 0].clip(0)).all()
    ]
    if starving:  # it is served first, unless another namespace that lacks a resource took the capacity
        assert any(
            ((result[row] > 0.0) & (held[row] == 0.0)).any()
            for row, team in enumerate(namespaces)
            if team.waiting
        )
