"""A table of mechanism properties; each entry is tested on random instances or has a counterexample."""

from collections.abc import Callable
from dataclasses import dataclass, replace
from enum import StrEnum
from functools import lru_cache

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from hypothesis.extra import numpy as arrays

from camac_dra.environment.allocation import STRATEGIES, allocate

TOLERANCE = 1e-6  # of the largest amount
WEIGHTED = ("weighted_max_min", "proportional_fair")  # fair per unit of weight


class Holds(StrEnum):
    """The conditions under which a property holds."""

    ALWAYS = "always"
    DISJOINT = "disjoint"  # while no agent is in two groups
    NEVER = "never"  # a counterexample with one group exists


_ALWAYS = Holds.ALWAYS
_DISJOINT = Holds.DISJOINT
_NEVER = Holds.NEVER

_COLUMNS = (
    "within_request",  # 0 <= grant <= request
    "feasible",  # every group's load is within its capacity
    "work_conserving",  # per resource, an unmet request has a full group (or no access)
    "equivariant",  # renumbering the agents renumbers the grants
    "capacity_monotone",  # raising a capacity never lowers a grant
    "request_monotone",  # raising a request never lowers that agent's grants
    "envy_free",  # no agent prefers the grants of another with the same groups
    "scale_invariant",  # changing the units does not change the grants
)

_TABLE = {
    "proportional": (_ALWAYS, _ALWAYS, _DISJOINT, _ALWAYS, _ALWAYS, _ALWAYS, _NEVER, _ALWAYS),
    "equal": (_ALWAYS, _ALWAYS, _NEVER, _ALWAYS, _ALWAYS, _ALWAYS, _ALWAYS, _ALWAYS),
    "max_min": (_ALWAYS, _ALWAYS, _ALWAYS, _ALWAYS, _DISJOINT, _ALWAYS, _ALWAYS, _ALWAYS),
    "weighted_max_min": (_ALWAYS, _ALWAYS, _ALWAYS, _ALWAYS, _DISJOINT, _ALWAYS, _ALWAYS, _ALWAYS),
    "proportional_fair": (_ALWAYS, _ALWAYS, _ALWAYS, _ALWAYS, _DISJOINT, _ALWAYS, _ALWAYS, _ALWAYS),
    "drf": (_ALWAYS, _ALWAYS, _NEVER, _ALWAYS, _NEVER, _NEVER, _ALWAYS, _ALWAYS),
    "priority": (_ALWAYS, _ALWAYS, _DISJOINT, _ALWAYS, _DISJOINT, _ALWAYS, _NEVER, _ALWAYS),
    "first_come": (_ALWAYS, _ALWAYS, _DISJOINT, _ALWAYS, _DISJOINT, _ALWAYS, _NEVER, _ALWAYS),
    "whole": (_ALWAYS, _ALWAYS, _NEVER, _NEVER, _NEVER, _NEVER, _NEVER, _ALWAYS),
    "highest_bid": (_ALWAYS, _ALWAYS, _NEVER, _NEVER, _NEVER, _NEVER, _NEVER, _ALWAYS),
    "weighted_random": (_ALWAYS, _ALWAYS, _ALWAYS, _NEVER, _DISJOINT, _ALWAYS, _NEVER, _ALWAYS),
}

PROPERTIES = {name: dict(zip(_COLUMNS, row, strict=True)) for name, row in _TABLE.items()}
"""`PROPERTIES[strategy][property]` gives the conditions under which the property holds.

Notes. `work_conserving` fails for the ranked mechanisms only where equal ranks share over overlapping groups.
`drf` keeps bundles whole: it is work-conserving for bundles (an unsatisfied agent uses a full resource) and
envy-free for bundles. `weighted_random` is equivariant in distribution; its other entries compare the same
draw. `envy_free` for `weighted_max_min` and `proportional_fair` is of grants per unit of
weight, for `equal`, `max_min` and `drf` of grants.
"""


@dataclass(frozen=True, eq=False)
class Problem:
    """The arguments of `allocate` for one environment, and the perturbations that the properties apply."""

    requests: np.ndarray  # (N, R)
    capacity: np.ndarray  # (K, R)
    membership: np.ndarray  # (K, N)
    weights: np.ndarray  # (N,)
    order: np.ndarray  # (N,)
    access: np.ndarray  # (N, R)
    seed: int = 0
    more: np.ndarray | float = 0.0  # (K, R), increase in capacity
    raised: tuple[int, int, float] = (0, 0, 0.0)  # agent, resource, increase in its request
    permutation: tuple[int, ...] = ()
    scale: float = 1.0

    @lru_cache(maxsize=32)  # noqa: B019 - most checks begin with the same grants
    def grants(self, strategy: str) -> np.ndarray:
        """Return the grants (N, R)."""
        return allocate(
            self.requests,
            self.capacity,
            strategy,
            weights=self.weights,
            membership=self.membership,
            access=self.access,
            order=self.order,
            rng=np.random.default_rng(self.seed),
        )

    @property
    def size(self) -> float:
        """Return the largest request."""
        return float(self.requests.max(initial=0.0))


# Each check returns the size of a property's violation, or zero if the property holds.


def within_request(strategy: str, problem: Problem) -> float:
    grants = problem.grants(strategy)
    asked = problem.requests * problem.access  # (N, R)
    return float(np.maximum(grants - asked, -grants).max()) * 1e9  # exact: no tolerance for rounding


def feasible(strategy: str, problem: Problem) -> float:
    load = problem.membership @ problem.grants(strategy)  # (K, R)
    excess = np.where(np.isinf(problem.capacity), 0.0, load - problem.capacity * (1 + 1e-9))
    return float(excess.max()) * 1e6  # nothing beyond a relative 1e-9


def work_conserving(strategy: str, problem: Problem) -> float:
    grants = problem.grants(strategy)
    room = problem.capacity - problem.membership @ grants  # (K, R)
    is_member = problem.membership[:, :, None] == 1  # (K, N, 1)
    usable = np.where(is_member, room[:, None], np.inf).min(axis=0)  # (N, R)
    unmet = problem.requests * problem.access - grants  # (N, R)
    return float(np.minimum(usable, unmet).max())


def equivariant(strategy: str, problem: Problem) -> float:
    turn = list(problem.permutation)
    turned = replace(
        problem,
        requests=problem.requests[turn],
        membership=problem.membership[:, turn],
        weights=problem.weights[turn],
        order=problem.order[turn],
        access=problem.access[turn],
    )
    return float(np.abs(turned.grants(strategy) - problem.grants(strategy)[turn]).max())


def capacity_monotone(strategy: str, problem: Problem) -> float:
    larger = replace(problem, capacity=problem.capacity + problem.more)
    return float((problem.grants(strategy) - larger.grants(strategy)).max())


def request_monotone(strategy: str, problem: Problem) -> float:
    agent, resource, amount = problem.raised
    requests = problem.requests.copy()
    requests[agent, resource] += amount
    greedier = replace(problem, requests=requests)
    return float((problem.grants(strategy)[agent] - greedier.grants(strategy)[agent]).max())


def envy_free(strategy: str, problem: Problem) -> float:
    grants = problem.grants(strategy)  # (N, R)
    asked = problem.requests * problem.access
    weights = problem.weights if strategy in WEIGHTED else np.ones_like(problem.weights)
    worst = 0.0
    for mine in range(len(asked)):
        for other in range(len(asked)):
            if not np.array_equal(problem.membership[:, mine], problem.membership[:, other]):
                continue
            theirs = np.minimum(asked[mine], grants[other] * weights[mine] / weights[other])  # (R,)
            wanted = asked[mine] > 0  # (R,)
            if strategy != "drf":
                worst = max(worst, float((theirs - grants[mine]).max()))
            elif wanted.any():  # the share of its bundle that the other's grants would cover
                envied, own = ((part[wanted] / asked[mine, wanted]).min() for part in (theirs, grants[mine]))
                worst = max(worst, float(envied - own) * problem.size)
    return worst


def scale_invariant(strategy: str, problem: Problem) -> float:
    other = replace(
        problem, requests=problem.requests * problem.scale, capacity=problem.capacity * problem.scale
    )
    return float(np.abs(other.grants(strategy) / problem.scale - problem.grants(strategy)).max())


CHECKS: dict[str, Callable[[str, Problem], float]] = {
    check.__name__: check
    for check in (
        within_request,
        feasible,
        work_conserving,
        equivariant,
        capacity_monotone,
        request_monotone,
        envy_free,
        scale_invariant,
    )
}

# Random instances ------------------------------------------------------------------------------------------

# Round numbers make ties and groups that are exactly full; the others do not.
AMOUNTS = st.integers(0, 8).map(float) | st.floats(1e-6, 8.0)
CAPACITIES = st.one_of(AMOUNTS, AMOUNTS, AMOUNTS, st.just(np.inf))


@st.composite
def problems(draw: st.DrawFn, disjoint: bool) -> Problem:
    """Draw a problem of up to six agents, three resources and four groups."""
    num_agents = draw(st.integers(1, 6))
    num_resources = draw(st.integers(1, 3))
    num_groups = draw(st.integers(1, 4))
    if disjoint:
        of_agent = draw(st.lists(st.integers(0, num_groups), min_size=num_agents, max_size=num_agents))
        membership = (np.arange(num_groups)[:, None] == np.array(of_agent)).astype(float)  # (K, N)
    else:
        membership = draw(
            arrays.arrays(float, (num_groups, num_agents), elements=st.sampled_from([0.0, 1.0, 1.0]))
        )
    per_agent = (num_agents,)
    return Problem(
        requests=draw(arrays.arrays(float, (num_agents, num_resources), elements=AMOUNTS)),
        capacity=draw(arrays.arrays(float, (num_groups, num_resources), elements=CAPACITIES)),
        membership=membership,
        weights=draw(arrays.arrays(float, per_agent, elements=st.sampled_from([1.0, 2.0, 4.0, 0.3]))),
        order=draw(arrays.arrays(float, per_agent, elements=st.integers(0, 4).map(float))),
        access=draw(
            arrays.arrays(float, (num_agents, num_resources), elements=st.sampled_from([1.0, 1.0, 1.0, 0.0]))
        ),
        seed=draw(st.integers(0, 99)),
        more=draw(arrays.arrays(float, (num_groups, num_resources), elements=AMOUNTS)),
        raised=(draw(st.integers(0, num_agents - 1)), draw(st.integers(0, num_resources - 1)), draw(AMOUNTS)),
        permutation=tuple(draw(st.permutations(range(num_agents)))),
        scale=draw(st.sampled_from([1e-9, 0.1, 3.0, 1e12])),
    )


def strategies_with(name: str, *wanted: Holds) -> list[str]:
    """Return the strategies that the table lists under one of the given conditions for a property."""
    return [strategy for strategy in STRATEGIES if PROPERTIES[strategy][name] in wanted]


def assert_holds(problem: Problem, *wanted: Holds) -> None:
    for name, check in CHECKS.items():
        for strategy in strategies_with(name, *wanted):
            distance = check(strategy, problem)
            assert distance <= TOLERANCE * max(problem.size, 1e-9), f"{strategy} is not {name}"


@pytest.mark.slow
@settings(max_examples=60, deadline=None, derandomize=True)
@given(problem=problems(disjoint=False))
def test_mechanism_properties_hold_for_arbitrary_groups(problem: Problem) -> None:
    assert_holds(problem, Holds.ALWAYS)


@pytest.mark.slow
@settings(max_examples=60, deadline=None, derandomize=True)
@given(problem=problems(disjoint=True))
def test_mechanism_properties_hold_for_disjoint_groups(problem: Problem) -> None:
    assert_holds(problem, Holds.ALWAYS, Holds.DISJOINT)


# Counterexamples -------------------------------------------------------------------------------------------

CHAIN = np.array([[1.0, 1.0, 0.0], [0.0, 1.0, 1.0]])  # (K, N), the middle agent is in both groups


def problem_of(requests: list[list[float]], capacity: list[list[float]], **rest: object) -> Problem:
    """Return a problem that by default has one group and equal weights and ranks."""
    asked = np.array(requests, dtype=float)  # (N, R)
    size = len(asked)
    defaults: dict[str, object] = {
        "membership": np.ones((1, size)),
        "weights": np.ones(size),
        "order": np.zeros(size),
        "access": np.ones(asked.shape),
    }
    numbers = {name: np.array(value, dtype=float) for name, value in rest.items() if name in defaults}
    return Problem(asked, np.array(capacity, dtype=float), **(defaults | rest | numbers))


# Scaling down group 0 frees room in group 1, but agent 2 is scaled down there regardless.
WASTED = problem_of([[2], [2], [2]], [[1], [3]], membership=CHAIN)
# When group 0 grows, the middle agent gains at the expense of agent 2 in group 1.
MIDDLE_FIRST = {"weights": [1, 1e9, 1], "order": [1, 0, 1]}
SQUEEZED = problem_of([[9], [9], [9]], [[1], [4]], membership=CHAIN, more=np.array([[1.0], [0.0]]))
SQUEEZED_BY_RANK = problem_of(
    [[9], [9], [9]], [[1], [4]], membership=CHAIN, more=np.array([[1.0], [0.0]]), **MIDDLE_FIRST
)
# Of two agents with equal requests, one gets everything.
ALL_TO_ONE = problem_of([[1], [1]], [[1]], weights=[1, 9], order=[1, 0])

COUNTEREXAMPLES: dict[tuple[str, str], Problem] = {
    ("proportional", "work_conserving"): WASTED,
    ("proportional", "envy_free"): problem_of([[5], [10]], [[9]]),
    ("equal", "work_conserving"): problem_of([[1], [5]], [[4]]),
    ("max_min", "capacity_monotone"): SQUEEZED,
    ("weighted_max_min", "capacity_monotone"): SQUEEZED,
    ("proportional_fair", "capacity_monotone"): SQUEEZED,
    # A bundle stops at its scarcest part.
    ("drf", "work_conserving"): problem_of([[8, 8]], [[4, 8]]),
    # More of resource 0 makes agent 1's dominant share of it smaller: it may have more of resource 1 too.
    ("drf", "capacity_monotone"): problem_of([[0, 1], [2, 1]], [[1, 1]], more=np.array([[1.0, 0.0]])),
    # Asking for much of resource 1 makes that agent 0's dominant share: it gets less of resource 0.
    ("drf", "request_monotone"): problem_of([[2, 0], [2, 0]], [[2, 2]], raised=(0, 1, 4.0)),
    ("priority", "work_conserving"): WASTED,
    ("priority", "capacity_monotone"): SQUEEZED_BY_RANK,
    ("priority", "envy_free"): ALL_TO_ONE,
    ("first_come", "work_conserving"): WASTED,
    ("first_come", "capacity_monotone"): SQUEEZED_BY_RANK,
    ("first_come", "envy_free"): ALL_TO_ONE,
    # A request that does not fit entirely is skipped, and ties go to the lower index.
    ("whole", "work_conserving"): problem_of([[2]], [[1]]),
    ("whole", "equivariant"): problem_of([[1], [1]], [[1]], permutation=(1, 0)),
    ("whole", "capacity_monotone"): problem_of([[2], [1]], [[1]], more=np.array([[1.0]])),
    ("whole", "request_monotone"): problem_of([[1]], [[1]], raised=(0, 0, 1.0)),
    ("whole", "envy_free"): ALL_TO_ONE,
    ("highest_bid", "work_conserving"): problem_of([[2]], [[1]]),
    ("highest_bid", "equivariant"): problem_of([[1], [1]], [[1]], permutation=(1, 0)),
    ("highest_bid", "capacity_monotone"): problem_of([[2], [1]], [[1]], more=np.array([[1.0]])),
    ("highest_bid", "request_monotone"): problem_of([[1]], [[1]], raised=(0, 0, 1.0)),
    ("highest_bid", "envy_free"): ALL_TO_ONE,
    # Lottery tickets are tied to the index, not to the agent.
    ("weighted_random", "equivariant"): problem_of([[1], [1]], [[1]], permutation=(1, 0)),
    ("weighted_random", "capacity_monotone"): SQUEEZED_BY_RANK,
    ("weighted_random", "envy_free"): ALL_TO_ONE,
}


@pytest.mark.parametrize(("strategy", "name"), COUNTEREXAMPLES)
def test_each_counterexample_shows_its_mechanism_violating_the_listed_property(
    strategy: str, name: str
) -> None:
    problem = COUNTEREXAMPLES[strategy, name]
    assert CHECKS[name](strategy, problem) > 0.02 * problem.size
    one_group = len(problem.membership) == 1
    assert one_group == (PROPERTIES[strategy][name] is Holds.NEVER)


def test_every_entry_in_the_mechanism_property_table_has_a_check_or_counterexample() -> None:
    assert all(set(row) == set(CHECKS) for row in PROPERTIES.values())
    refuted = {
        (strategy, name) for name in CHECKS for strategy in strategies_with(name, Holds.DISJOINT, Holds.NEVER)
    }
    assert set(COUNTEREXAMPLES) == refuted


# Beyond the table ------------------------------------------------------------------------------------------


@pytest.mark.slow
@settings(max_examples=60, deadline=None, derandomize=True)
@given(problem=problems(disjoint=False))
def test_drf_serves_each_agent_until_it_is_satisfied_or_a_needed_resource_runs_out(problem: Problem) -> None:
    grants = problem.grants("drf")
    asked = problem.requests * problem.access  # (N, R)
    room = problem.capacity - problem.membership @ grants  # (K, R)
    is_member = problem.membership[:, :, None] == 1  # (K, N, 1)
    usable = np.where(is_member, room[:, None], np.inf).min(axis=0)  # (N, R)
    for agent in range(len(asked)):
        drawn = asked[agent] > 0
        unmet = (asked[agent] - grants[agent])[drawn]
        if unmet.max(initial=0.0) > TOLERANCE:
            assert usable[agent, drawn].min() <= TOLERANCE


@pytest.mark.slow
@settings(max_examples=60, deadline=None, derandomize=True)
@given(problem=problems(disjoint=False))
def test_priority_and_first_come_are_work_conserving_when_agents_have_distinct_ranks(
    problem: Problem,
) -> None:
    ranks = np.arange(1.0, len(problem.order) + 1)[list(problem.permutation)]  # (N,)
    untied = replace(problem, weights=ranks, order=ranks)
    for strategy in ("priority", "first_come"):
        assert work_conserving(strategy, untied) <= TOLERANCE * max(problem.size, 1e-9), strategy


EXTREMES = st.just(0.0) | st.floats(5e-324, 1e150) | st.floats(-300, 150).map(lambda power: 10.0**power)


@pytest.mark.slow
@settings(max_examples=120, deadline=None, derandomize=True)
@given(data=st.data())
def test_grants_respect_capacity_at_every_order_of_magnitude(data: st.DataObject) -> None:
    shape = (data.draw(st.integers(1, 4)), data.draw(st.integers(1, 2)))
    membership = data.draw(
        arrays.arrays(float, (2, shape[0]), elements=st.sampled_from([0.0, 1.0]))
    )  # (K, N)
    requests = data.draw(arrays.arrays(float, shape, elements=EXTREMES))  # (N, R)
    capacity = data.draw(arrays.arrays(float, (2, shape[1]), elements=EXTREMES | st.just(np.inf)))  # (K, R)
    weights = data.draw(arrays.arrays(float, shape[:1], elements=st.floats(1e-6, 1e6)))  # (N,)
    for strategy in STRATEGIES:
        grants = allocate(
            requests, capacity, strategy, weights, membership, rng=np.random.default_rng(0)
        )  # (N, R)
        assert (grants >= 0).all(), strategy
        assert (grants <= requests).all(), strategy
        assert (membership @ grants <= capacity * (1 + 1e-9)).all(), strategy
