"""Fair mechanisms compared with the optima that define them, and ranked ones with sequential service."""

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from hypothesis.extra import numpy as arrays
from scipy.optimize import Bounds, LinearConstraint, milp, minimize

from camac_dra.environment.allocation import allocate

AMOUNTS = st.integers(0, 8).map(float) | st.floats(1e-2, 8.0)


def minimum(cost: np.ndarray, rows: np.ndarray, limits: np.ndarray, bounds: Bounds) -> float:
    """Return the minimum of cost @ x with rows @ x <= limits. ``milp`` starts faster than ``linprog``."""
    result = milp(cost, constraints=LinearConstraint(rows, ub=limits), bounds=bounds)
    assert result.status == 0, result.message
    return result.fun


def levels_by_linear_programmes(top: np.ndarray, coefficients: np.ndarray, limits: np.ndarray) -> np.ndarray:
    """Return the max-min fair levels (n,) with level <= top and coefficients @ level <= limits.

    One LP finds the highest level that all open agents can reach together. One more LP per agent then checks
    whether it could get more, and the agents that could not are closed.
    """
    size = len(top)
    low = np.zeros(size)
    open_agents = np.ones(size, dtype=bool)
    bounded = np.isfinite(limits)
    rows = coefficients[bounded]
    ceilings = limits[bounded]

    def highest(objective: np.ndarray, common: bool) -> float:
        """Maximise over levels and, last, the common level of all open agents."""
        floors = np.where(open_agents & common, 0.0, low)
        ceiling = np.where(open_agents, top, low)
        above_common = np.hstack([-np.eye(size)[open_agents], np.ones((open_agents.sum(), 1))])
        return -minimum(
            -objective,
            np.vstack(
                [np.hstack([rows, np.zeros((len(rows), 1))]), above_common if common else above_common * 0]
            ),
            np.concatenate([ceilings + 1e-12, np.zeros(open_agents.sum())]),
            Bounds(np.append(np.minimum(floors, ceiling), 0), np.append(ceiling, np.inf if common else 0)),
        )

    while open_agents.any():
        level = highest(np.append(np.zeros(size), 1.0), common=True)
        low[open_agents] = level
        could = [
            highest(np.append(np.eye(size)[agent], 0.0), common=False) if open_agents[agent] else low[agent]
            for agent in range(size)
        ]
        closing = open_agents & (np.array(could) <= level + 1e-7)
        assert closing.any()
        open_agents &= ~closing
    return low


@st.composite
def instances(
    draw: st.DrawFn, max_resources: int = 2
) -> tuple[np.ndarray, np.ndarray, np.ndarray, np.ndarray]:
    """Draw requests (N, R), capacity (K, R), membership (K, N) and weights (N,)."""
    num_agents = draw(st.integers(1, 5))
    num_resources = draw(st.integers(1, max_resources))
    num_groups = 3
    return (
        draw(arrays.arrays(float, (num_agents, num_resources), elements=AMOUNTS)),
        draw(arrays.arrays(float, (num_groups, num_resources), elements=AMOUNTS | st.just(np.inf))),
        draw(arrays.arrays(float, (num_groups, num_agents), elements=st.sampled_from([0.0, 1.0, 1.0]))),
        draw(arrays.arrays(float, (num_agents,), elements=st.sampled_from([1.0, 2.0, 4.0]))),
    )


@pytest.mark.slow
@pytest.mark.parametrize("strategy", ["max_min", "weighted_max_min"])
@settings(max_examples=25, deadline=None, derandomize=True)
@given(instance=instances())
def test_max_min_matches_sequential_linear_programmes(
    strategy: str, instance: tuple[np.ndarray, ...]
) -> None:
    requests, capacity, membership, weights = instance
    weights = weights if strategy == "weighted_max_min" else np.ones_like(weights)
    grants = allocate(requests, capacity, strategy, weights, membership)  # (N, R)
    for resource in range(requests.shape[1]):
        asked = requests[:, resource]
        limits = capacity[:, resource]
        levels = levels_by_linear_programmes(asked / weights, membership * weights, limits)  # (N,)
        np.testing.assert_allclose(grants[:, resource], levels * weights, atol=1e-5)


@pytest.mark.slow
@settings(max_examples=30, deadline=None, derandomize=True)
@given(instance=instances(max_resources=3))
def test_drf_matches_sequential_linear_programmes(instance: tuple[np.ndarray, ...]) -> None:
    requests, capacity, membership, _ = instance
    grants = allocate(requests, capacity, "drf", membership=membership)  # (N, R)
    drawn = (
        membership.T[:, :, None] * requests[:, None, :]
    )  # (N, K, R), what each bundle takes of each capacity
    shares = np.where(drawn > 0, drawn / np.where(capacity > 0, capacity, 1e-300), 0.0)  # (N, K, R)
    dominant = shares.max(axis=(1, 2))  # (N,)
    starved = dominant > 1e100
    free = dominant == 0.0
    np.testing.assert_array_equal(grants[starved], 0.0)
    np.testing.assert_array_equal(grants[free], requests[free])
    rest = ~starved & ~free
    if rest.any():
        coefficients = (drawn[rest] / dominant[rest, None, None]).reshape(rest.sum(), -1).T  # (K * R, n)
        levels = levels_by_linear_programmes(dominant[rest], coefficients, capacity.ravel())  # (n,)
        np.testing.assert_allclose(
            grants[rest], requests[rest] * (levels / dominant[rest])[:, None], atol=1e-5
        )


def assert_kkt_conditions(
    grants: np.ndarray, asked: np.ndarray, limits: np.ndarray, membership: np.ndarray, weights: np.ndarray
) -> None:
    """Assert that grants (N,) maximise the sum of weights * log(grants).

    By the KKT conditions, they do if they are feasible and the full groups have prices at which each agent
    pays exactly its weight for its grant, or less if its request is met in full.
    """
    load = membership @ grants  # (K,)
    assert (load <= limits * (1 + 1e-9)).all()
    full = np.isfinite(limits) & (limits > 0) & (load >= limits * (1 - 1e-9))
    fits = np.where(membership == 1, limits[:, None], np.inf).min(axis=0) > 0  # (N,)
    live = (asked > 0) & fits
    np.testing.assert_array_equal(grants[~live], 0.0)
    paid = (membership[full] * grants / weights)[:, live].T  # (n, full groups), in weights, by price
    paid /= np.maximum(paid.max(axis=0, initial=0.0), 1e-300)  # prices in units that suit the solver
    unmet = (grants < asked * (1 - 1e-9))[live]
    error = np.ones((len(paid), 1))
    rows = np.vstack([np.hstack([paid, -error]), np.hstack([-paid, -error])[unmet]])
    ceilings = np.concatenate([np.ones(len(paid)), -np.ones(unmet.sum())])
    assert minimum(np.eye(paid.shape[1] + 1)[-1], rows, ceilings, Bounds(0.0)) < 1e-6


SIZES = st.just(0.0) | st.integers(1, 8).map(float) | st.floats(-6, 6).map(lambda power: 10.0**power)


@pytest.mark.slow
@settings(max_examples=150, deadline=None, derandomize=True)
@given(data=st.data())
def test_proportional_fair_meets_the_optimality_conditions(data: st.DataObject) -> None:
    num_agents = data.draw(st.integers(1, 6))
    num_groups = data.draw(st.integers(1, 4))
    cells = (num_groups, num_agents)
    membership = data.draw(arrays.arrays(float, cells, elements=st.sampled_from([0.0, 1.0, 1.0])))
    requests = data.draw(arrays.arrays(float, (2, num_agents, 1), elements=SIZES))  # (B, N, R)
    capacity = data.draw(arrays.arrays(float, (2, num_groups, 1), elements=SIZES | st.just(np.inf)))
    weights = data.draw(
        arrays.arrays(float, (2, num_agents), elements=st.sampled_from([1.0, 2.0, 30.0, 1e3]))
    )
    grants = allocate(requests, capacity, "proportional_fair", weights, membership)
    for copy in range(2):
        assert_kkt_conditions(
            grants[copy, :, 0], requests[copy, :, 0], capacity[copy, :, 0], membership, weights[copy]
        )


@pytest.mark.slow
@settings(max_examples=40, deadline=None, derandomize=True)
@given(instance=instances(max_resources=1))
def test_proportional_fair_matches_a_general_solver(instance: tuple[np.ndarray, ...]) -> None:
    requests, capacity, membership, weights = instance
    grants = allocate(requests, capacity, "proportional_fair", weights, membership)[:, 0]  # (N,)
    live = grants > 0.0
    if not live.any():
        return
    bounded = np.isfinite(capacity[:, 0]) & (
        capacity[:, 0] > 0.0
    )  # zero-capacity groups have no live members
    rows = membership[bounded][:, live] / capacity[bounded]
    # Solve for log(grant) with relative loads: SLSQP is unreliable on small capacities otherwise.
    solution = minimize(
        lambda y: -weights[live] @ y,
        np.log(np.minimum(requests[live, 0], 1e-3)),
        jac=lambda _: -weights[live],
        bounds=[(np.log(1e-6), np.log(upper)) for upper in requests[live, 0]],
        constraints={
            "type": "ineq",
            "fun": lambda y: 1.0 - rows @ np.exp(y),
            "jac": lambda y: -rows * np.exp(y),
        },
        method="SLSQP",
        options={"maxiter": 500, "ftol": 1e-12},
    )
    achieved = (weights[live] * np.log(grants[live])).sum()
    assert achieved >= -solution.fun - 1e-6
    if solution.success:
        np.testing.assert_allclose(grants[live], np.exp(solution.x), atol=1e-3)


def random_membership(num_agents: int, num_groups: int, memberships: int, seed: int) -> np.ndarray:
    """Return a random membership matrix (K, N) with each agent in ``memberships`` groups."""
    rng = np.random.default_rng(seed)
    membership = np.zeros((num_groups, num_agents))
    for agent in range(num_agents):
        membership[rng.choice(num_groups, memberships, replace=False), agent] = 1
    return membership


LARGE = [random_membership(700, 30, 3, 0), random_membership(700, 30, 1, 1), np.ones((1, 700))]


@pytest.mark.parametrize("membership", LARGE, ids=["overlapping", "disjoint", "one"])
@pytest.mark.parametrize("strategy", ["max_min", "weighted_max_min"])
def test_max_min_limits_agents_only_at_bottlenecks_in_large_problems(
    strategy: str, membership: np.ndarray
) -> None:
    # Bertsekas and Gallager: fair iff each unsatisfied agent has the highest level in some full group.
    rng = np.random.default_rng(2)
    requests = rng.lognormal(0, 1, (700, 2))  # (N, R)
    capacity = membership @ requests * rng.uniform(0.2, 1.1, (len(membership), 2))  # (K, R)
    weights = rng.choice([1.0, 2.0, 4.0], 700) if strategy == "weighted_max_min" else np.ones(700)
    grants = allocate(requests, capacity, strategy, weights, membership)  # (N, R)
    load = membership @ grants  # (K, R)
    assert (load <= capacity * (1 + 1e-9)).all()
    assert_stopped_by_bottlenecks(
        grants / weights[:, None], grants < requests * (1 - 1e-9), load, capacity, membership
    )


@pytest.mark.parametrize("membership", LARGE, ids=["overlapping", "disjoint", "one"])
def test_drf_limits_agents_only_at_bottlenecks_in_large_problems(
    membership: np.ndarray,
) -> None:
    rng = np.random.default_rng(2)
    requests = rng.lognormal(0, 1, (700, 3)) * (rng.random((700, 3)) < 0.6)  # (N, R)
    capacity = membership @ requests * rng.uniform(0.2, 1.1, (len(membership), 3))  # (K, R)
    grants = allocate(requests, capacity, "drf", membership=membership)  # (N, R)
    load = membership @ grants  # (K, R)
    assert (load <= capacity * (1 + 1e-9)).all()
    shares = np.where(membership[:, :, None] == 1, grants / capacity[:, None], 0.0).max(axis=(0, 2))  # (N,)
    asked = requests.sum(axis=1)
    fraction = np.divide(grants.sum(axis=1), asked, out=np.ones(700), where=asked > 0)  # (N,)
    drawn = requests > 0  # (N, R)
    unmet = (fraction < 1 - 1e-9)[:, None] & drawn  # (N, R)
    levels = np.where(drawn, shares[:, None], -1.0)  # (N, R)
    stopped = bottlenecks(levels, load, capacity, membership)  # (N, R)
    assert (stopped & drawn).any(axis=1)[unmet.any(axis=1)].all()


def bottlenecks(
    levels: np.ndarray, load: np.ndarray, capacity: np.ndarray, membership: np.ndarray
) -> np.ndarray:
    """Return (N, R), whether one of the agent's groups is full and has no member of a higher level."""
    full = load >= capacity * (1 - 1e-9)  # (K, R)
    is_member = membership[:, :, None] == 1  # (K, N, 1)
    highest = np.where(is_member, levels, -1.0).max(axis=1)  # (K, R)
    topmost = levels >= highest[:, None] * (1 - 1e-9)  # (K, N, R)
    return (is_member & full[:, None] & topmost).any(axis=0)


def assert_stopped_by_bottlenecks(
    levels: np.ndarray, unmet: np.ndarray, load: np.ndarray, capacity: np.ndarray, membership: np.ndarray
) -> None:
    assert unmet.any()
    assert bottlenecks(levels, load, capacity, membership)[unmet].all()


def served_one_rank_at_a_time(
    requests: np.ndarray, capacity: np.ndarray, membership: np.ndarray, order: np.ndarray
) -> np.ndarray:
    """Return the grants (N, R) of `first_come`, computed directly from its definition."""
    grants = np.zeros_like(requests)
    for rank in np.unique(order):
        agents = np.flatnonzero(order == rank)
        left = np.maximum(capacity - membership @ grants, 0.0)  # (K, R)
        asked = membership[:, agents] @ requests[agents]  # (K, R)
        part = np.minimum(np.divide(left, asked, out=np.ones_like(left), where=asked > 0), 1.0)  # (K, R)
        for agent in agents:
            mine = part[membership[:, agent] == 1]  # (its groups, R)
            grants[agent] = requests[agent] * mine.min(axis=0, initial=1.0)
    return grants


@pytest.mark.slow
@settings(max_examples=50, deadline=None, derandomize=True)
@given(instance=instances(max_resources=3), data=st.data())
def test_first_come_mechanism_matches_serving_agents_in_arrival_order(
    instance: tuple[np.ndarray, ...], data: st.DataObject
) -> None:
    requests, capacity, membership, _ = instance
    order = data.draw(arrays.arrays(float, len(requests), elements=st.integers(0, 3).map(float)))  # (N,)
    grants = allocate(requests, capacity, "first_come", membership=membership, order=order)
    expected = served_one_rank_at_a_time(requests, capacity, membership, order)
    np.testing.assert_allclose(grants, expected, rtol=1e-9, atol=1e-9)


@pytest.mark.parametrize("membership", LARGE, ids=["overlapping", "disjoint", "one"])
@pytest.mark.parametrize("ranks", [700, 20])
def test_first_come_mechanism_serves_agents_in_arrival_order_on_large_problems(
    membership: np.ndarray, ranks: int
) -> None:
    rng = np.random.default_rng(3)
    requests = rng.lognormal(0, 1, (700, 2))  # (N, R)
    capacity = membership @ requests * rng.uniform(0.2, 1.1, (len(membership), 2))  # (K, R)
    order = rng.permutation(700) % ranks  # (N,)
    grants = allocate(requests, capacity, "first_come", membership=membership, order=order)
    expected = served_one_rank_at_a_time(requests, capacity, membership, order)
    np.testing.assert_allclose(grants, expected, rtol=1e-9, atol=1e-8)


@pytest.mark.parametrize("membership", LARGE, ids=["overlapping", "disjoint", "one"])
def test_proportional_fair_meets_the_optimality_conditions_on_large_problems(membership: np.ndarray) -> None:
    rng = np.random.default_rng(4)
    requests = rng.lognormal(0, 1, 700)  # (N,)
    capacity = membership @ requests * rng.uniform(0.2, 1.1, len(membership))  # (K,)
    weights = rng.choice([1.0, 2.0, 4.0], 700)  # (N,)
    grants = allocate(requests[:, None], capacity[:, None], "proportional_fair", weights, membership)
    assert_kkt_conditions(grants[:, 0], requests, capacity, membership, weights)
