"""Division of contested resources, with and without a known capacity."""

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from camac_dra.coordination.conflict_resolver import ConflictResolver
from camac_dra.environment.allocation import STRATEGIES
from camac_dra.utils.errors import AllocationError, ResourceError

CLAIMS = [("a", "cpu", 6.0, 1.0), ("b", "cpu", 3.0, 2.0), ("c", "cpu", 3.0, 4.0)]


@pytest.mark.parametrize(
    ("strategy", "expected"),
    [
        ("proportional", {"a": 3.0, "b": 1.5, "c": 1.5}),
        ("equal", {"a": 2.0, "b": 2.0, "c": 2.0}),
        ("max_min", {"a": 2.0, "b": 2.0, "c": 2.0}),
        ("priority", {"a": 0.0, "b": 3.0, "c": 3.0}),
        ("first_come", {"a": 6.0, "b": 0.0, "c": 0.0}),
        ("weighted_max_min", {"a": 1.0, "b": 2.0, "c": 3.0}),
    ],
)
def test_each_strategy_gives_the_expected_shares(strategy, expected):
    assert ConflictResolver(strategy, 6.0).resolve(CLAIMS) == pytest.approx(expected)
    assert ConflictResolver(strategy, 6.0).resolve(claim for claim in CLAIMS) == pytest.approx(expected)


@pytest.mark.slow
def test_weighted_random_strategy_picks_one_winner_if_no_capacity_is_set():
    resolver = ConflictResolver(seed=3)
    claims = [("a", "slot", 1.0, 1.0), ("b", "slot", 1.0, 3.0)]
    wins = [resolver.resolve(claims) for _ in range(2000)]
    assert all(sorted(win.values()) == [0.0, 1.0] for win in wins)
    share = np.mean([win["b"] for win in wins])
    assert share == pytest.approx(0.75, abs=0.04)  # four standard deviations


def test_same_seed_gives_the_same_draws():
    def draws(seed):
        resolver = ConflictResolver("weighted_random", 7.0, seed=seed)
        return [resolver.resolve(CLAIMS) for _ in range(20)]

    assert draws(1) == draws(1)
    assert draws(1) != draws(2)


def test_each_resource_can_have_its_own_capacity():
    resolver = ConflictResolver("proportional", {"cpu": 10, "memory": 4})
    assert resolver.resolve([("a", "cpu", 8.0, 1.0), ("b", "cpu", 8.0, 1.0)]) == {"a": 5.0, "b": 5.0}
    assert resolver.resolve([("a", "memory", 1.0, 1.0)]) == {"a": 1.0}


def test_resolve_all_divides_each_resource_independently():
    claims = [("a", "cpu", 8.0, 1.0), ("a", "memory", 3.0, 1.0), ("b", "cpu", 8.0, 1.0)]
    resolver = ConflictResolver("proportional", {"cpu": 10, "memory": 4})
    assert resolver.resolve_all(claims) == {"cpu": {"a": 5.0, "b": 5.0}, "memory": {"a": 3.0}}
    with pytest.raises(AllocationError, match=r"the same resource, .* Use resolve_all for several resources"):
        resolver.resolve(claims)


def test_resolving_an_empty_list_of_claims_returns_an_empty_result():
    assert ConflictResolver().resolve([]) == ConflictResolver().resolve_all([]) == {}


@pytest.mark.slow
@given(
    st.lists(st.tuples(st.floats(0, 1e6), st.floats(0.01, 100)), min_size=1, max_size=8),
    st.floats(0, 1e6),
    st.sampled_from(STRATEGIES),
)
def test_grants_never_exceed_requests_or_capacity(amounts, capacity, strategy):
    claims = [(f"a{i}", "r", amount, weight) for i, (amount, weight) in enumerate(amounts)]
    grants = ConflictResolver(strategy, capacity, seed=0).resolve(claims)
    assert list(grants) == [claim[0] for claim in claims]
    assert all(0.0 <= grants[agent] <= amount * (1 + 1e-9) for agent, _, amount, _ in claims)
    assert sum(grants.values()) <= capacity * (1 + 1e-9)


@pytest.mark.parametrize(
    ("claims", "message"),
    [
        ([("a", "cpu", 1.0, 1.0), ("b", "disk", 1.0, 1.0)], "all name the same resource, .*, got .*disk"),
        ([("a", "cpu", 1.0, 1.0), ("a", "cpu", 2.0, 1.0)], "each agent may appear only once, got"),
        ([("a", "cpu", np.nan, 1.0)], "nan.*: the requested amount must be from 0 .* weight from 1e-100"),
        ([("a", "cpu", -1.0, 1.0)], "-1.0.*: the requested amount must be from 0 .* weight from 1e-100"),
        ([("a", "cpu", 1.0, 0.0)], "0.0.*: the requested amount must be from 0 .* weight from 1e-100"),
        ([("a", "cpu", 1.0)], "must be a tuple .agent_id, resource_id, requested, weight., got"),
        ([("a", "cpu", "much", 1.0)], "must be a tuple .agent_id, resource_id, requested, weight., got"),
        ([(1, "cpu", 1.0, 1.0)], "must be a tuple .agent_id, resource_id, requested, weight., got"),
    ],
)
def test_malformed_conflicts_are_rejected(claims, message):
    with pytest.raises(AllocationError, match=message):
        ConflictResolver("proportional", 1.0).resolve(claims)


def test_invalid_settings_are_rejected():
    with pytest.raises(AllocationError, match=r"got 'weighted_randon'\. Did you mean 'weighted_random'"):
        ConflictResolver("weighted_randon")
    with pytest.raises(ResourceError, match="capacity must be an amount of at least 0, got -1"):
        ConflictResolver(capacity=-1)
    with pytest.raises(ResourceError, match="capacity must be an amount of at least 0, got nan"):
        ConflictResolver(capacity={"cpu": float("nan")})
    with pytest.raises(ResourceError, match=r"got 'cpi'\. Did you mean 'cpu'"):
        ConflictResolver(capacity={"cpu": 1}).resolve([("a", "cpi", 1.0, 1.0)])
