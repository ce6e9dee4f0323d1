"""Market clearing."""

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from scipy.optimize import LinearConstraint, linprog, minimize

from camac_dra.environment.allocation.groups import Groups
from camac_dra.environment.allocation.market import (
    PRICES,
    clear_market,
    demand_curves,
    interpolate_at_length,
    non_increasing,
)
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.utils.errors import ActionError

RACKS = np.array([[1, 1, 1, 0, 0, 0], [0, 0, 0, 1, 1, 1]])
NESTED = np.array([[1, 1, 1, 1, 1, 1], [1, 1, 1, 0, 0, 0]])


def falling_demand(rng: np.random.Generator, agents: int, resources: int = 2) -> np.ndarray:
    """Return demand (1, N, P, R) that falls with the price."""
    drops = rng.random((1, agents, len(PRICES), resources)) ** 4
    return np.cumsum(drops[:, :, ::-1], axis=2)[:, :, ::-1]


@settings(max_examples=60, deadline=None)
@given(st.integers(0, 10_000), st.sampled_from([RACKS, NESTED]), st.floats(0.0, 8.0))
def test_market_allocates_all_capacity_when_demand_exceeds_it(
    seed: int, members: np.ndarray, room: float
) -> None:
    rng = np.random.default_rng(seed)
    groups = Groups.from_membership(members)
    demand = falling_demand(rng, members.shape[1])
    capacity = np.full((1, len(members), 2), room)
    taken, paid = clear_market(demand, capacity, groups)
    load = groups.load(taken)
    assert (load <= capacity + 1e-9).all()
    assert (taken <= demand[:, :, 0] + 1e-12).all()
    assert (paid >= 0.0).all()
    free = np.broadcast_to(paid == 0.0, taken.shape)
    np.testing.assert_allclose(taken[free], demand[:, :, 0][free])
    if members is RACKS:
        wanted = groups.load(demand[:, :, 0])
        np.testing.assert_allclose(load, np.minimum(wanted, capacity), atol=1e-9)


def test_clearing_price_matches_bisection() -> None:
    rng = np.random.default_rng(3)
    demand = falling_demand(rng, 5, 1)
    indices = np.arange(len(PRICES))
    _, paid = clear_market(demand, np.array([[[2.0]]]), Groups.from_membership(np.ones((1, 5))))

    def load(level: float) -> float:
        return sum(np.interp(level, indices, demand[0, i, :, 0]) for i in range(5))

    low = 0.0
    high = len(PRICES) - 1.0
    for _ in range(60):
        middle = (low + high) / 2.0
        low, high = (middle, high) if load(middle) > 2.0 else (low, middle)
    assert paid[0, 0, 0] == pytest.approx(np.interp(low, indices, PRICES))


def test_units_go_to_the_agents_that_value_them_most() -> None:
    """With truthful bids, the market reaches the optimum of the linear programme."""
    rng = np.random.default_rng(8)
    values = PRICES[rng.integers(2, len(PRICES) - 1, 12)]  # of one unit of each agent
    demand = (values[:, None] >= PRICES).astype(float)[None, :, :, None]  # (1, N, P, 1)
    taken, _ = clear_market(demand, np.array([[[5.0]]]), Groups.from_membership(np.ones((1, 12))))
    best = linprog(-values, A_ub=np.ones((1, 12)), b_ub=[5.0], bounds=(0, 1))
    assert (taken[0, :, 0] * values).sum() == pytest.approx(-best.fun)


def test_nested_groups_have_separate_prices() -> None:
    """Three agents share 3 kW, and a and b share a 2 kW panel. Each bids for 2 kW up to its value."""
    values = np.array([6.0, 4.0, 1.0])
    demand = 2.0 * (values[:, None] > PRICES)[None, :, :, None]  # (1, N, P, 1)
    groups = Groups.from_membership([[1, 1, 1], [1, 1, 0]])
    taken, paid = clear_market(demand, np.array([[[3.0], [2.0]]]), groups)
    assert taken[0, :, 0] == pytest.approx([2.0, 0.0, 1.0], abs=0.15)  # the price grid is coarse
    assert (groups.load(taken)[0, :, 0] <= [3.0 + 1e-9, 2.0 + 1e-9]).all()
    a, b, c = np.broadcast_to(paid, taken.shape)[0, :, 0]
    assert a == b
    assert 4.0 <= a <= 6.0  # high enough to exclude b
    assert 0.0 < c <= 1.5  # only the transformer's price


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_agent_in_two_groups_pays_the_prices_of_both_groups(seed: int) -> None:
    rng = np.random.default_rng(seed)
    members = np.zeros((3, 30))
    members[0, :14] = 1
    members[1, 8:24] = 1
    members[2] = 1
    room = np.array([4.0, 5.0, 12.0])
    values = rng.uniform(0.3, 5.0, 30)
    # Each agent's demand falls linearly from two units to zero at its value.
    demand = 2.0 * np.clip(1.0 - PRICES / values[:, None], 0.0, 1.0)[None, :, :, None]  # (1, N, P, 1)
    taken, paid = clear_market(demand, room[None, :, None], Groups.from_membership(members))
    assert (members @ taken[0, :, 0] <= room + 1e-9).all()
    gain = minimize(
        lambda x: -(values * (x - x**2 / 4.0)).sum(),
        np.full(30, 0.1),
        jac=lambda x: -values * (1.0 - x / 2.0),
        bounds=[(0.0, 2.0)] * 30,
        constraints=LinearConstraint(members, ub=room),
        method="trust-constr",
    )
    earned = (values * (taken[0, :, 0] - taken[0, :, 0] ** 2 / 4.0)).sum()
    assert earned == pytest.approx(-gain.fun, rel=0.025)  # the price grid is coarse
    # Agents with the same groups pay the same, and more groups cost more.
    assert len(np.unique(np.round(paid[0, 8:14], 9))) == 1
    assert paid[0, 8, 0] >= max(paid[0, 0, 0], paid[0, 20, 0]) - 1e-9


def test_bids_are_clipped_to_the_maximum_request() -> None:
    shares = np.ones((1, 1, 3, 1)) * np.array([1.0, 0.5, 0.0])[:, None]
    most = np.array([[[4.0]]])
    pending = np.array([[[10.0]]])
    assert demand_curves(shares, most, pending)[0, 0, :, 0].tolist() == [4.0, 4.0, 0.0]


def test_agents_observe_the_clearing_price_of_their_bids() -> None:
    env = VectorEnvironment({"action_type": "bids", "dynamics": {"synthetic": {"load": 2.0}}}, 3)
    env.reset(1)
    assert env.single_action_space.shape == (len(PRICES), env.num_resources)
    bids = np.broadcast_to(np.exp(-PRICES)[:, None], (3, 10, *env.single_action_space.shape))
    for _ in range(10):
        result = env.step(bids)
        assert result.info["load"].max() <= 1.0 + 1e-9
    paid = np.broadcast_to(env.state.last_paid, (3, 10, env.num_resources))
    assert paid.max() > 0.0
    indices = slice(2 * env.num_resources, 3 * env.num_resources)
    np.testing.assert_allclose(env.observations[:, :, indices], paid, rtol=1e-6)


def test_bids_that_ask_for_more_at_a_higher_price_are_clipped() -> None:
    shares = np.linspace(0.1, 1.0, len(PRICES))[None, None, :, None]  # rising
    demand = demand_curves(shares, np.array([[[4.0]]]), np.array([[[4.0]]]))
    np.testing.assert_allclose(demand, 0.4)
    env = VectorEnvironment({"action_type": "bids"}, 1)
    env.reset(1)
    rising = np.repeat(env.state.offer.most[:, :, None], len(PRICES), axis=2) * shares
    result = env.step_requests(rising)
    assert (result.info["requests"] <= 0.1 * result.info["pending"] + 1e-9).all()


def test_bids_above_pending_demand_are_rejected() -> None:
    env = VectorEnvironment({"action_type": "bids"}, 1)
    env.reset(1)
    with pytest.raises(ActionError, match=r"actions must be numbers from 0 to 1, got 1\.5"):
        env.step(np.full((1, 10, *env.single_action_space.shape), 1.5))


def test_effective_price_doubles_if_only_half_of_a_grant_becomes_service() -> None:
    shares = np.exp(-PRICES)  # share of pending demand, by the price per served unit
    demand = demand_curves(shares[None, None, :, None], np.array([[[8.0]]]), np.array([[[4.0]]]))
    np.testing.assert_allclose(demand[0, 0, :, 0], 8.0 * np.interp(2.0 * PRICES, PRICES, shares))


def test_non_increasing_demand_is_the_running_minimum_over_prices() -> None:
    demand = np.random.default_rng(0).random((2, 3, len(PRICES), 4))
    before = demand.copy()
    np.testing.assert_array_equal(non_increasing(demand), np.minimum.accumulate(before, axis=2))
    np.testing.assert_array_equal(demand, before)


def test_each_table_is_interpolated_at_its_own_queue_lengths() -> None:
    rng = np.random.default_rng(0)
    values = rng.random((5, 3, 2)).T  # (2, 3, 5), not contiguous
    lengths = rng.uniform(0.0, 6.0, (2, 3, 7))
    found = interpolate_at_length(values, lengths)
    for table in np.ndindex(2, 3):
        np.testing.assert_allclose(found[table], np.interp(lengths[table], np.arange(5), values[table]))


def test_the_excess_at_approximate_prices_of_overlapping_groups_comes_off_the_lowest_bids():
    groups = Groups.from_membership([[1, 1, 1, 1], [0, 1, 1, 0], [0, 0, 1, 1]])
    capacity = np.array([[[30.0], [16.0], [14.0]]])
    steps = np.random.default_rng(0).exponential(1.0, (200, 4, len(PRICES), 1))
    demand = steps.cumsum(axis=2)[:, :, ::-1] * (np.arange(len(PRICES)) < 15)[:, None]
    demand[:, 0] = 9.0
    taken, _ = clear_market(demand, capacity, groups)
    np.testing.assert_allclose(taken[:, 0], 9.0, rtol=1e-12)
    assert (groups.load(taken) <= capacity + 1e-9).all()
