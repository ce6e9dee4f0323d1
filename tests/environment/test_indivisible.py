"""All-or-nothing allocation of claims on several resources."""

from collections import defaultdict

import numpy as np
import pytest

from camac_dra.coordination import ConflictResolver
from camac_dra.environment.allocation import STRATEGIES, allocate, get_mechanism
from camac_dra.environment.allocation.indivisible import Arbitration
from camac_dra.utils.errors import ConfigurationError


class Delegating(ConflictResolver):
    def resolve(self, conflicts):
        return super().resolve(conflicts)


class NobodyInAConflict(ConflictResolver):
    def resolve(self, conflicts):
        return {agent: amount for agent, _, amount, _ in conflicts} if len(conflicts) == 1 else {}


class KeepsAReserve(ConflictResolver):
    def capacity_for(self, conflicts):
        return super().capacity_for(conflicts) - 1


class BansFirstFromX(ConflictResolver):
    def resolve(self, conflicts):
        return super().resolve([claim for claim in conflicts if claim[:2] != ("a0", "x")])


def smallest_first(requests, capacity, groups):
    return get_mechanism("first_come")(requests, capacity, groups, order=requests.sum(axis=2))


def losers(mechanism, claims, limits=None, weights=None, held=None, seed=0):
    claims = claims if isinstance(claims, dict) else dict(enumerate(claims))
    count = max(claims) + 1
    arbitration = Arbitration(
        claims,
        defaultdict(lambda: 1.0, limits or {}),
        lambda agent: (held or {}).get(agent, {}),
        [f"a{agent}" for agent in range(count)],
        np.ones(count) if weights is None else np.array(weights, float),
        np.random.default_rng(seed),
    )
    return set(arbitration.losers(mechanism))


def over_capacity(claims, limits):
    return {
        name
        for name, limit in limits.items()
        if sum(claim.get(name, 0) for claim in claims.values()) > limit + 1e-6
    }


def random_claim(rng, resources):
    chosen = rng.choice(resources, rng.integers(1, min(3, resources) + 1), replace=False).tolist()
    return {resource: float(rng.choice([0.1, 0.5, 1.0, 2.0, rng.uniform(0.01, 3)])) for resource in chosen}


@pytest.mark.parametrize("has_yield_claims", [False, True])
@pytest.mark.parametrize("mechanism", [*STRATEGIES, Delegating("max_min"), Delegating(), smallest_first])
def test_no_capacity_is_exceeded_and_no_loser_would_fit(mechanism, has_yield_claims):
    rng = np.random.default_rng(0)
    num_losers = 0
    for seed in range(150 if isinstance(mechanism, str) else 25):
        agents, resources = rng.integers(1, 10), rng.integers(1, 6)
        claims = {agent: random_claim(rng, resources) for agent in rng.permutation(agents).tolist()}
        held = {
            agent: random_claim(rng, resources) for agent in claims if has_yield_claims and rng.random() < 0.4
        }
        limits = dict(enumerate(rng.choice([0.3, 1.0, 2.0, 4.0], resources).tolist()))
        lost = losers(mechanism, claims, limits, rng.choice([1, 2, 5], agents), held, seed)
        applied = {agent: held.get(agent, {}) if agent in lost else claim for agent, claim in claims.items()}
        overloaded = over_capacity(applied, limits)
        for agent in claims.keys() - lost:
            kept = held.get(agent, {})
            assert all(kept.get(name, 0) >= claims[agent].get(name, 0) for name in overloaded)
        assert has_yield_claims or not overloaded
        for agent in lost if isinstance(mechanism, str) else ():
            instead = applied | {agent: claims[agent]}
            assert over_capacity(instead, limits) & claims[agent].keys()
        num_losers += len(lost)
    assert num_losers > 25


@pytest.mark.parametrize("strategy", [name for name in STRATEGIES if name != "weighted_random"])
def test_agents_that_a_mechanism_serves_in_full_go_ahead(strategy):
    rng = np.random.default_rng(1)
    for seed in range(40):
        amounts, weights = rng.uniform(0.1, 1.0, 6), rng.uniform(1, 4, 6)
        grants = allocate(amounts[:, None], [2.0], strategy, weights)[:, 0]
        lost = losers(strategy, [{"x": amount} for amount in amounts], {"x": 2.0}, weights, seed=seed)
        assert lost.isdisjoint(np.flatnonzero(grants >= amounts - 1e-12))


@pytest.mark.parametrize("strategy", ["proportional", "weighted_random", "equal"])
def test_ties_are_drawn_in_proportion_to_the_weights(strategy):
    wins = [losers(strategy, [{"x": 1}, {"x": 1}], weights=[1, 3], seed=seed) == {0} for seed in range(400)]
    assert np.mean(wins) == pytest.approx(0.75, abs=0.06)


def test_only_drf_counts_resources_that_are_not_contested():
    claims = [{"x": 0.3, "own": 1.0}, {"x": 0.8}]
    assert (losers("max_min", claims), losers("drf", claims)) == ({1}, {0})


def test_first_come_follows_the_order_of_the_claims():
    assert losers("first_come", {2: {"x": 1}, 0: {"x": 1}, 1: {"x": 1}}) == {0, 1}


def test_what_a_loser_cannot_use_goes_to_the_next_in_line():
    claims = [{"x": 1, "y": 1}, {"y": 1}, {"x": 1}, {"x": 1}]
    assert losers("priority", claims, weights=[3, 5, 2, 1]) == {0, 3}


def test_a_loser_keeps_its_place_and_stops_the_queue_behind_it():
    claims = [{"crossing": 1}, {"crossing": 1}, {"cell 1": 1}, {"cell 2": 1}, {"elsewhere": 1}]
    held = {agent: {f"cell {agent}": 1} for agent in range(5)}
    assert losers("first_come", claims, held=held) == {1, 2, 3}


def test_rounding_errors_stop_no_agent():
    def shaded(requests, capacity, groups):
        return requests * np.minimum(1, capacity / (requests.sum(axis=1, keepdims=True) + 1e-6))

    assert [len(losers(shaded, [{"x": 1}] * count)) for count in (1, 3)] == [0, 2]
    assert not losers("priority", [{"x": float(np.float32(0.2))}] * 5)


def test_shares_of_a_users_resolver_become_one_winner():
    assert len(losers(Delegating("proportional"), [{"x": 1}, {"x": 1}])) == 1


def test_two_agents_that_each_win_one_resource_do_not_block_each_other():
    def crosswise(requests, capacity, groups):
        return requests * np.eye(2) if requests.all() else requests

    assert len(losers(crosswise, [{"x": 1, "y": 1}, {"x": 1, "y": 1}])) == 1


def test_a_users_resolver_may_leave_capacity_unused():
    assert losers(NobodyInAConflict(), [{"x": 1}, {"x": 1}, {"y": 1}]) == {0, 1}
    assert losers(KeepsAReserve("first_come"), [{"x": 1}] * 3, {"x": 3}) == {2}


def test_a_refused_agent_does_not_inherit_a_losers_grant():
    claims = {2: {"y": 1}, 1: {"x": 1, "y": 1}, 0: {"x": 1}}
    assert losers(BansFirstFromX("first_come"), claims) == {0, 1}
    assert losers(Delegating("first_come"), claims) == {1}


@pytest.mark.parametrize(
    ("result", "message"),
    [
        ({"a0": -1.0}, "finite and 0 or more"),
        ({"a0": np.nan}, "finite"),
        ({"b": 1.0}, "agent IDs"),
        ([], "dict"),
    ],
)
def test_invalid_grants_are_refused(result, message):
    class Faulty(ConflictResolver):
        def resolve(self, conflicts):
            return result

    with pytest.raises(ConfigurationError, match=rf"environment\.mechanism: .*Faulty\.resolve.*{message}"):
        losers(Faulty(), [{"x": 1}])
