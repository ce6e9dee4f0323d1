"""Mechanisms on hand-computed instances, and the shapes, defaults and input checks of `allocate`."""

import numpy as np
import pytest

from camac_dra.environment.allocation import STRATEGIES, allocate, get_mechanism, is_deterministic
from camac_dra.environment.allocation.groups import Groups
from camac_dra.environment.allocation.serving import in_whole_units
from camac_dra.utils.errors import AllocationError

# Two groups, and the middle one of three agents is in both.
CHAIN = np.array([[1, 1, 0], [0, 1, 1]])  # (K, N)


def column(*values: float) -> np.ndarray:
    """Return one resource's amounts, (N, 1)."""
    return np.array(values, dtype=float)[:, None]


def granted(strategy: str, requests: list[float], capacity: object, **rest: object) -> list[float]:
    """Return the grants of one resource as a list."""
    return allocate(column(*requests), capacity, strategy, **rest)[:, 0].tolist()


class TestHandComputed:
    def test_proportional_mechanism_scales_all_requests_by_the_same_factor(self) -> None:
        assert granted("proportional", [1, 2, 5], [4]) == pytest.approx([0.5, 1, 2.5])
        # Group 0 can grant 1 / 4 of its requests and group 1 3 / 4; the tighter one binds agent 1.
        assert granted("proportional", [2, 2, 2], [[1], [3]], membership=CHAIN) == pytest.approx(
            [0.5, 0.5, 1.5]
        )

    def test_equal_mechanism_does_not_redistribute_unused_shares(self) -> None:
        assert granted("equal", [1, 2, 5], [6]) == pytest.approx([1, 2, 2])
        assert granted("equal", [9, 9, 9], [[2], [6]], membership=CHAIN) == pytest.approx([1, 1, 3])
        # An agent without access to a resource gets no share of it.
        assert granted("equal", [9, 9, 9], [6], access=[[1], [0], [1]]) == pytest.approx([3, 0, 3])

    def test_max_min_redistributes_unused_shares(self) -> None:
        assert granted("max_min", [1, 2, 5], [6]) == pytest.approx([1, 2, 3])
        assert granted("max_min", [2, 4, 8], [9]) == pytest.approx([2, 3.5, 3.5])
        assert granted("max_min", [9, 9, 9], [[1], [4]], membership=CHAIN) == pytest.approx([0.5, 0.5, 3.5])

    def test_weighted_max_min_shares_in_proportion_to_weights(self) -> None:
        assert granted("weighted_max_min", [9, 9], [8], weights=[1, 3]) == pytest.approx([2, 6])
        assert granted("weighted_max_min", [9, 3], [8], weights=[1, 3]) == pytest.approx([5, 3])
        chain = granted("weighted_max_min", [9, 9, 9], [[3], [9]], weights=[1, 2, 3], membership=CHAIN)
        assert chain == pytest.approx([1, 2, 7])

    def test_proportional_fair_matches_hand_computed_grants(self) -> None:
        assert granted("proportional_fair", [9, 9], [8], weights=[1, 3]) == pytest.approx([2, 6])
        # The middle agent uses both groups: 1 / x = 2 / (1 - x). Max-min fairness would give it a half.
        assert granted("proportional_fair", [9, 9, 9], [[1], [1]], membership=CHAIN) == pytest.approx(
            [2 / 3, 1 / 3, 2 / 3]
        )
        # A smaller request leaves the rest to others: 1 / x = 1 / (1 - x) in the other group.
        assert granted("proportional_fair", [0.5, 9, 9], [[1], [1]], membership=CHAIN) == pytest.approx(
            [0.5, 0.5, 0.5]
        )

    def test_drf_reproduces_the_example_in_its_paper(self) -> None:
        # 9 CPUs and 18 GB, tasks of (1 CPU, 4 GB) and (3 CPUs, 1 GB): three and two of them, shares of 2 / 3.
        requests = np.array([[10.0, 40.0], [30.0, 10.0]])  # (N, R)
        np.testing.assert_allclose(allocate(requests, [9, 18], "drf"), [[3, 12], [6, 2]])

    def test_drf_keeps_serving_other_agents_after_one_agent_runs_out_of_a_resource(self) -> None:
        requests = np.array([[4.0, 0.0], [4.0, 4.0], [0.0, 4.0]])  # (N, R)
        # Levels rise to 1 / 2, where resource 0 is full; agent 2 uses only resource 1 and keeps growing.
        np.testing.assert_allclose(allocate(requests, [4, 8], "drf"), [[2, 0], [2, 2], [0, 4]], rtol=1e-12)

    def test_drf_measures_an_agents_dominant_share_against_its_smallest_group_capacity(self) -> None:
        # Agent 1's dominant share is of the small group: both reach 1 / 2 there, agent 2 takes the rest.
        grants = granted("drf", [9, 9, 9], [[2], [10]], membership=CHAIN)
        assert grants == pytest.approx([1, 1, 9])

    def test_priority_mechanism_serves_the_agent_with_the_highest_weight_first(self) -> None:
        assert granted("priority", [3, 3, 3], [5], weights=[1, 4, 2]) == pytest.approx([0, 3, 2])
        assert granted("priority", [3, 6, 3], [6], weights=[1, 1, 4]) == pytest.approx([1, 2, 3])
        assert granted("priority", [3, 3], [4]) == pytest.approx([2, 2])

    def test_first_come_mechanism_serves_agents_in_arrival_order(self) -> None:
        assert granted("first_come", [3, 3, 3], [5]) == pytest.approx([3, 2, 0])
        assert granted("first_come", [3, 3, 3], [5], order=[2, 1, 0]) == pytest.approx([0, 2, 3])
        assert granted("first_come", [3, 3, 3], [5], order=[1, 1, 0]) == pytest.approx([1, 1, 3])

    def test_all_or_nothing_mechanism_grants_only_complete_requests(self) -> None:
        assert granted("whole", [3, 3, 2], [5]) == pytest.approx([3, 0, 2])
        assert granted("whole", [3, 3, 2], [5], order=[2, 1, 0]) == pytest.approx([0, 3, 2])
        both = allocate([[1, 9], [1, 1], [1, 1]], [2, 2], "whole")  # agent 0's second request does not fit
        assert both.tolist() == [[0, 0], [1, 1], [1, 1]]

    def test_all_or_nothing_mechanism_matches_serving_agents_one_by_one(self) -> None:
        rng = np.random.default_rng(0)
        requests = rng.uniform(1.0, 9.0, 50)
        order = rng.permutation(50)
        left = 100.0
        expected = np.zeros(50)
        for agent in np.argsort(order):
            if requests[agent] <= left:
                left = left - requests[agent]
                expected[agent] = requests[agent]
        assert granted("whole", requests.tolist(), [100], order=order.tolist()) == pytest.approx(expected)

    def test_grants_are_rounded_to_whole_units(self) -> None:
        capacity = np.array([[[7.0]]])
        groups = Groups.from_membership(np.ones((1, 4)))
        requests = np.array([[[6.0], [3.0], [5.0], [0.0]]])
        shares = requests * 7.0 / 14.0  # 3, 1.5, 2.5: ties go to the lower index
        assert in_whole_units(shares, requests, capacity, groups)[0, :, 0].tolist() == [3, 2, 2, 0]
        wanted = np.array([[[0.4], [2.0], [0.0], [1.2]]])  # everything fits, so requests are rounded up
        assert in_whole_units(wanted, wanted, capacity, groups)[0, :, 0].tolist() == [1, 2, 0, 2]

    def test_highest_bidder_wins_the_auction(self) -> None:
        assert granted("highest_bid", [1, 3, 2], [4]) == pytest.approx([1, 3, 0])
        offered = np.array([[[4.0, 0.0], [4.0, 8.0], [4.0, 8.0]]])  # (B, N, R) maximum requests
        bids = np.array([[[0.2], [0.5], [0.5]]]) * offered
        arguments = (bids, np.array([[[4.0, 8.0]]]), Groups.from_membership(np.ones((1, 3))))
        won = get_mechanism("highest_bid")(*arguments, most=offered)
        assert won[0].tolist() == [[0, 0], [4, 8], [0, 0]]
        won = get_mechanism("highest_bid")(*arguments, most=offered, order=np.array([[0.0, 2.0, 1.0]]))
        assert won[0].tolist() == [[0, 0], [0, 0], [4, 8]]

    def test_first_come_mechanism_respects_the_capacity_of_every_group(self) -> None:
        # Agent 1 finds 1 left in group 0, so that agent 2 finds 3 - 1 left in group 1.
        assert granted("first_come", [2, 2, 9], [[3], [3]], membership=CHAIN) == pytest.approx([2, 1, 2])

    def test_lottery_serves_agents_sequentially(self) -> None:
        grants = granted("weighted_random", [3, 3, 3], [5], rng=np.random.default_rng(0))
        assert sorted(grants) == pytest.approx([0, 2, 3])

    def test_lottery_odds_are_proportional_to_weights(self) -> None:
        draws = 4000
        requests = np.ones((draws, 3, 1))  # (B, N, R)
        weights = [1.0, 2.0, 5.0]
        grants = allocate(requests, [2.0], "weighted_random", weights=weights, rng=np.random.default_rng(7))
        first = allocate(requests, [1.0], "weighted_random", weights=weights, rng=np.random.default_rng(7))
        np.testing.assert_allclose(first.mean(axis=0)[:, 0], [1 / 8, 2 / 8, 5 / 8], atol=0.03)
        # With two units, agent 0 loses if it is drawn last: 2/8 * 5/6 + 5/8 * 2/3.
        assert 1 - grants.mean(axis=0)[0, 0] == pytest.approx(2 / 8 * 5 / 6 + 5 / 8 * 2 / 3, abs=0.03)

    def test_lottery_without_weights_is_uniform(self) -> None:
        grants = allocate(np.ones((4000, 4, 1)), [1.0], "weighted_random", rng=np.random.default_rng(1))
        np.testing.assert_allclose(grants.mean(axis=0)[:, 0], 0.25, atol=0.03)


class TestShapes:
    @pytest.mark.parametrize("strategy", STRATEGIES)
    def test_batched_allocation_matches_allocating_each_environment_separately(self, strategy: str) -> None:
        rng = np.random.default_rng(5)
        requests = rng.random((3, 6, 2))  # (B, N, R)
        capacity = rng.random((3, 4, 2)) * 2  # (B, K, R)
        membership = rng.integers(0, 2, (4, 6))  # (K, N)
        weights = rng.integers(1, 4, (3, 6))
        order = rng.integers(0, 4, (3, 6))
        together = allocate(
            requests, capacity, strategy, weights, membership, None, order, np.random.default_rng(9)
        )
        one_rng = np.random.default_rng(9)
        apart = [
            allocate(requests[b], capacity[b], strategy, weights[b], membership, None, order[b], one_rng)
            for b in range(3)
        ]
        np.testing.assert_allclose(together, apart, rtol=1e-12, atol=1e-12)
        assert together.dtype == np.float64

    @pytest.mark.parametrize("strategy", STRATEGIES)
    def test_unbatched_arguments_broadcast_over_environments(self, strategy: str) -> None:
        rng = np.random.default_rng(6)
        requests = rng.random((2, 5, 3))  # (B, N, R)
        weights = rng.integers(1, 4, 5)  # (N,)
        short = allocate(requests, [1, 2, 0.5], strategy, weights, rng=np.random.default_rng(0))
        long = allocate(
            requests,
            np.tile([1, 2, 0.5], (2, 1, 1)),
            strategy,
            np.tile(weights, (2, 1)),
            np.ones((1, 5)),
            rng=np.random.default_rng(0),
        )
        np.testing.assert_array_equal(short, long)

    @pytest.mark.parametrize("strategy", STRATEGIES)
    def test_arguments_are_not_modified_or_aliased(self, strategy: str) -> None:
        requests = np.full((4, 2), 0.5)  # (N, R)
        capacity = np.full((1, 2), 10.0)  # (K, R)
        given = [requests, capacity, np.ones(4), np.ones((1, 4)), np.ones((4, 2)), np.arange(4.0)]
        copies = [array.copy() for array in given]
        requests, capacity, weights, membership, access, order = given
        grants = allocate(
            requests, capacity, strategy, weights, membership, access, order, np.random.default_rng(0)
        )
        grants += 1.0
        for array, copy in zip(given, copies, strict=True):
            np.testing.assert_array_equal(array, copy)

    def test_lists_and_integers_are_accepted(self) -> None:
        np.testing.assert_allclose(allocate([[1, 1], [3, 1]], [2, 9], "proportional"), [[0.5, 1], [1.5, 1]])


@pytest.mark.parametrize("strategy", [name for name in STRATEGIES if name not in ("whole", "highest_bid")])
class TestEdgeCases:
    def allocated(self, strategy: str, requests: object, capacity: object, **rest: object) -> np.ndarray:
        size = np.shape(requests)[-2]
        rest = {"weights": np.arange(1.0, size + 1), "rng": np.random.default_rng(0)} | rest
        return allocate(requests, capacity, strategy, **rest)

    def test_zero_capacity_grants_nothing(self, strategy: str) -> None:
        np.testing.assert_array_equal(self.allocated(strategy, np.ones((3, 2)), [0, 0]), np.zeros((3, 2)))
        several = self.allocated(strategy, np.ones((3, 2)), np.zeros((2, 2)), membership=CHAIN)
        np.testing.assert_array_equal(several, np.zeros((3, 2)))

    def test_zero_requests_get_zero_grants(self, strategy: str) -> None:
        np.testing.assert_array_equal(self.allocated(strategy, np.zeros((3, 2)), [1, 0]), np.zeros((3, 2)))
        several = self.allocated(strategy, np.zeros((3, 2)), [[1, 0], [np.inf, 2]], membership=CHAIN)
        np.testing.assert_array_equal(several, np.zeros((3, 2)))

    def test_infinite_capacity_grants_all_requests(self, strategy: str) -> None:
        requests = np.arange(6.0).reshape(3, 2)  # (N, R)
        np.testing.assert_array_equal(self.allocated(strategy, requests, [np.inf, np.inf]), requests)
        loose = self.allocated(strategy, requests, np.full((2, 2), np.inf), membership=CHAIN)
        np.testing.assert_array_equal(loose, requests)

    def test_sufficient_capacity_grants_all_requests(self, strategy: str) -> None:
        requests = np.array([[1.0, 2.0], [2.0, 2.0], [2.0, 0.0]])  # (N, R)
        np.testing.assert_allclose(self.allocated(strategy, requests, [6, 6]), requests, rtol=1e-12)
        several = self.allocated(strategy, requests, [[4, 4], [4, 5]], membership=CHAIN)
        np.testing.assert_allclose(several, requests, rtol=1e-12)

    def test_single_agent_and_resource_are_supported(self, strategy: str) -> None:
        np.testing.assert_allclose(self.allocated(strategy, [[5.0]], [2]), [[2.0]], rtol=1e-12)
        np.testing.assert_allclose(self.allocated(strategy, [[1.0]], [2]), [[1.0]], rtol=1e-12)

    def test_agents_in_no_group_are_unconstrained(self, strategy: str) -> None:
        membership = [[1, 1, 0], [1, 0, 0]]
        grants = self.allocated(strategy, np.full((3, 1), 4.0), [[2], [1]], membership=membership)
        assert grants[2, 0] == 4.0
        assert grants[:2].sum() <= 2.0 * (1 + 1e-9)
        ungrouped = self.allocated(strategy, np.full((3, 1), 4.0), [[2], [1]], membership=np.zeros((2, 3)))
        np.testing.assert_array_equal(ungrouped, np.full((3, 1), 4.0))

    def test_empty_groups_have_no_effect(self, strategy: str) -> None:
        membership = [[0, 0, 0], [1, 1, 1], [0, 0, 0]]
        grants = self.allocated(strategy, np.full((3, 1), 4.0), [[0], [6], [0]], membership=membership)
        assert grants.sum() == pytest.approx(6.0)

    def test_agents_without_access_get_nothing(self, strategy: str) -> None:
        access = [[1, 0], [0, 1], [1, 1]]
        grants = self.allocated(strategy, np.full((3, 2), 4.0), [6, 6], access=access)
        assert grants[0, 1] == grants[1, 0] == 0.0
        assert (grants.sum(axis=0) > 5.9).all() or strategy == "drf"

    def test_total_granted_stays_the_same_when_a_group_is_listed_twice(self, strategy: str) -> None:
        grants = self.allocated(strategy, np.full((2, 1), 4.0), [[3], [3]], membership=np.ones((2, 2)))
        assert grants.sum() == pytest.approx(3.0)

    @pytest.mark.parametrize("membership", [np.ones((1, 3)), CHAIN], ids=["one", "chain"])
    def test_tiny_amounts_count_as_zero(self, strategy: str, membership: np.ndarray) -> None:
        limits = np.full((len(membership), 2), [1e-310, 1.0])  # (K, R)
        requests = np.array([[5e-324, 5e-324], [1e-308, 0.25], [1.0, 1e-160]])  # (N, R)
        grants = self.allocated(strategy, requests, limits, membership=membership)
        assert grants[1, 1] == 0.25
        np.testing.assert_array_equal(grants[:, 0], 0.0)
        assert grants[0, 1] == grants[2, 1] == 0.0


ONES = np.ones((3, 2))  # (N, R)


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (
            {"requests": [[1, np.nan]] * 3},
            r"requests must be from 0 to 1e\+150, got nan at \[0, 1\]",
        ),
        ({"requests": -ONES}, r"requests must be from 0 .* got -1.0 at \[0, 0\]"),
        ({"requests": ONES * np.inf}, r"requests must be from 0 to 1e\+150, got inf at \[0, 0\]"),
        (
            {"requests": [1, 2]},
            r"requests must be .* \(agents, resources\) or \(batch, agents, resources\), got shape \(2,\)",
        ),
        ({"requests": np.ones((0, 2))}, r"requests must be a non-empty array .*, got shape \(0, 2\)"),
        ({"requests": [["a", "b"]]}, r"requests must be an array of numbers, got \[\['a', 'b'\]\]"),
        ({"requests": [[1, 2], [3]]}, r"requests must be an array of numbers"),
        ({"capacity": [1, np.nan]}, r"capacity must be from 0 .* or infinite where .* got nan at \[1\]"),
        ({"capacity": [1, -2]}, r"capacity must be from 0 .* got -2.0 at \[1\]"),
        (
            {"capacity": [1, 2, 3]},
            r"capacity must have the shape \(1, 2\) or \(1, 1, 2\) or \(2,\) to match .*, got \(3,\)",
        ),
        ({"capacity": 3.0}, r"capacity must have the shape .* got \(\)"),
        (
            {"capacity": [[1, 2], [3, 4]]},
            r"capacity must have the shape \(1, 2\) .* got \(2, 2\)",
        ),
        (
            {"membership": CHAIN},
            r"capacity must have the shape \(2, 2\) or \(1, 2, 2\) to match .* got \(2,\)",
        ),
        ({"capacity": np.ones((4, 1, 2))}, r"capacity must have the shape .* got \(4, 1, 2\)"),
        (
            {"membership": np.ones((1, 4))},
            r"membership must have the shape \(1, 3\) to match .* got \(1, 4\)",
        ),
        ({"membership": [[1, 0.5, 1]]}, r"membership must be 0 or 1 .* got 0.5 at \[0, 1\]"),
        ({"access": np.ones((3, 1))}, r"access must have the shape \(3, 2\) to match .* got \(3, 1\)"),
        ({"access": np.full((3, 2), 2)}, r"access must be 0 or 1 .* got 2.0 at \[0, 0\]"),
        ({"weights": [1, 0, 1]}, r"weights must be from 1e-100 .* got 0.0 at \[1\]"),
        ({"weights": [1, -1, 1]}, r"weights must be from 1e-100 .* got -1.0 at \[1\]"),
        ({"weights": [1, np.nan, 1]}, r"weights must be from 1e-100 .* got nan at \[1\]"),
        ({"weights": [1, 1]}, r"weights must have the shape \(3,\) or \(1, 3\) to match .* got \(2,\)"),
        ({"order": [1, np.inf, 1]}, r"order must be from -1e\+150 to 1e\+150, got inf at \[1\]"),
        (
            {"strategy": "max-min"},
            r"strategy must be one of proportional, .*, got 'max-min'. Did you mean 'max_min'\?",
        ),
        ({"strategy": None}, r"strategy must be one of .* got None"),
        (
            {"strategy": "weighted_random"},
            r"rng must be a numpy.random.Generator .* got None\. Pass rng=np.random.default",
        ),
        ({"strategy": "weighted_random", "rng": 3}, r"rng must be a numpy.random.Generator .* got 3"),
    ],
)
def test_invalid_arguments_are_rejected(arguments: dict[str, object], message: str) -> None:
    given = {"requests": ONES, "capacity": [1, 1], "strategy": "proportional"} | arguments
    with pytest.raises(AllocationError, match=message):
        allocate(**given)


def test_lottery_mechanism_requires_a_random_generator() -> None:
    with pytest.raises(AllocationError, match=r"rng must be .* for the weighted_random strategy, got None"):
        get_mechanism("weighted_random")(
            np.ones((1, 2, 1)), np.ones((1, 1, 1)), Groups.from_membership(np.ones((1, 2)))
        )


def test_unknown_strategy_is_rejected() -> None:
    with pytest.raises(AllocationError, match="Did you mean 'priority'"):
        is_deterministic("priorities")
