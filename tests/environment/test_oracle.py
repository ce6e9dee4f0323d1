"""The oracle: its bound holds, its grants earn the reported value, and it agrees with enumeration."""

import itertools
from typing import Any

import numpy as np
import pytest
from highspy import Highs, HighsModelStatus
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from scipy.optimize import linprog

from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.dynamics import make_dynamics, queue_plan
from camac_dra.environment.dynamics.queues import Draw
from camac_dra.environment.oracle import Episodes, OracleSolution, record_episodes, solve_oracle
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.utils.errors import OracleError
from tests.environment.problems import CONSTANT, EVENTFUL, problem, sections

SEED = 3
OVERLAPPING = {
    "groups": [
        {"name": "left", "agents": [0, 1, 2], "limits": {"cpu": 12.0}},
        {"name": "right", "agents": [2, 3], "limits": {"cpu": 9.0, "memory": 2.0}},
    ],
    "agent_limits": {"memory": 1.5},
    "access": {"cpu": [0, 1, 2]},
}
# Each problem, with the largest allowed gap between the bound and the attained value.
PROBLEMS: dict[str, tuple[EnvironmentConfig, float]] = {
    "one pool": (problem(max_episode_length=40), 3e-4),
    "racks": (problem(num_agents=6, constraints={"num_groups": 3}, max_episode_length=40), 1e-3),
    "overlapping groups, limits, access": (problem(constraints=OVERLAPPING, max_episode_length=40), 3e-3),
    "leaving, outages, yields": (problem(EVENTFUL, max_episode_length=20), 1.5e-3),
    "no backlog limit": (problem(EVENTFUL, backlog_limit=None, max_episode_length=20), 1e-6),
    "tight backlog limit": (problem({"load": 1.2}, backlog_limit=1.0, max_episode_length=40), 1e-3),
    "bundles": (problem(EVENTFUL, coupling="leontief", backlog_limit=None, max_episode_length=20), 1e-6),
}


def efficiency_of_grants(config: EnvironmentConfig, grants: np.ndarray, seed: int = SEED) -> np.ndarray:
    """Return the efficiency (B,) of requesting ``grants`` (T, B, N, R) in the environment."""
    env = VectorEnvironment(config, grants.shape[1], autoreset=False)
    env.reset(seed)
    for requests in grants:
        result = env.step_requests(requests)
    return np.array([episode["efficiency"] for episode in result.episodes])


@pytest.fixture(scope="module", params=PROBLEMS)
def solved(request: pytest.FixtureRequest) -> tuple[EnvironmentConfig, Episodes, OracleSolution, float]:
    config, gap = PROBLEMS[request.param]
    episodes = record_episodes(config, 3, SEED)
    return config, episodes, solve_oracle(episodes), gap


Solved = tuple[EnvironmentConfig, Episodes, OracleSolution, float]


@pytest.mark.slow
def test_replaying_the_oracle_solution_achieves_its_reported_value(solved: Solved) -> None:
    config, _, solution, _ = solved
    np.testing.assert_allclose(
        efficiency_of_grants(config, solution.grants), solution.attained, rtol=1e-6, atol=1e-6
    )


def test_oracle_value_is_close_to_its_upper_bound(solved: Solved) -> None:
    _, _, solution, gap = solved
    assert (solution.attained <= solution.efficiency + 1e-6).all()
    shortfall = (solution.efficiency - solution.attained).sum()
    assert shortfall <= gap * np.abs(solution.efficiency).sum()
    assert solution.gap == pytest.approx(shortfall / np.abs(solution.efficiency).sum())


def test_oracle_grants_are_feasible_at_every_step(solved: Solved) -> None:
    _, episodes, solution, _ = solved
    constraints = episodes.dynamics.constraints
    load = constraints.membership @ solution.grants  # (T, B, K, R)
    for now, draw in zip(load, episodes.draws, strict=True):
        capacity = constraints.capacity if draw.capacity is None else draw.capacity
        assert (now <= capacity * (1.0 + 1e-6) + 1e-9).all()
    assert (solution.grants <= constraints.agent_limit * (1.0 + 1e-6)).all()
    assert (solution.grants >= 0.0).all()
    if constraints.access is not None:
        assert (solution.grants[:, :, constraints.access == 0.0] == 0.0).all()


@pytest.mark.slow
def test_solving_the_problem_in_parts_gives_the_same_upper_bound(
    solved: Solved, monkeypatch: pytest.MonkeyPatch
) -> None:
    _, episodes, solution, _ = solved
    monkeypatch.setattr(queue_plan, "CALL_CELLS", 1)
    apart = solve_oracle(episodes)
    np.testing.assert_allclose(apart.efficiency, solution.efficiency, rtol=1e-6, atol=1e-6)


@pytest.mark.slow
@settings(max_examples=25, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(section=sections(), seed=st.integers(0, 2**20))
def test_random_requests_never_beat_the_oracle_upper_bound(section: dict[str, Any], seed: int) -> None:
    section = section | {"credit": "individual"}
    if section["coupling"] == "leontief":
        section["backlog_limit"] = None
    config = EnvironmentConfig.model_validate(section)
    bound = solve_oracle(record_episodes(config, 1, seed)).efficiency
    rng = np.random.default_rng(seed)
    for boldness in (0.0, 0.3, 1.0):
        env = VectorEnvironment(config, 1, autoreset=False)
        env.reset(seed)
        while True:
            part = np.minimum(rng.uniform(0.0, 1.0, env.state.pending.shape) + boldness, 1.0) * (
                boldness > 0.0
            )
            result = env.step_requests(np.minimum(env.state.pending * part, env.state.offer.most))
            if result.episodes:
                break
        assert result.episodes[0]["efficiency"] <= bound[0] + 1e-6


# Comparison with other solvers --------------------------------------------------------------------


def episodes_of(
    config: EnvironmentConfig,
    arrivals: np.ndarray,
    capacity: np.ndarray,
    price: np.ndarray,
    weights: np.ndarray,
) -> Episodes:
    """Build a one-resource episode from arrivals (T, N), capacity (T, K), price (T,) and weights (N,)."""
    dynamics = make_dynamics(config, Constraints.from_config(config), 1)
    steps = zip(arrivals, capacity, price, strict=True)
    draws = [
        Draw(new[None, :, None], np.full((1, 1), cost), most[None, :, None]) for new, most, cost in steps
    ]
    world = dynamics.begin(np.random.default_rng(0), 0)
    return Episodes(dynamics, weights[None], world, draws, arrivals.sum(axis=0)[None, :, None])


def test_oracle_defers_a_job_to_the_cheapest_step() -> None:
    config = problem(
        CONSTANT,
        num_agents=1,
        num_resources=1,
        resource_limits={"cpu": 10.0},
        holding_cost=0.1,
        max_episode_length=2,
    )
    arrivals = np.array([[5.0], [0.0]])  # half a fair share
    price = np.array([2.0, 0.5])
    solution = solve_oracle(episodes_of(config, arrivals, np.full((2, 1), 10.0), price, np.ones(1)))
    np.testing.assert_allclose(solution.grants.ravel(), [0.0, 5.0], atol=1e-9)
    assert solution.efficiency[0] == pytest.approx(0.5 * (1.0 - 0.1 - 0.5))
    assert solution.attained[0] == pytest.approx(solution.efficiency[0])


def test_optimum_is_zero_without_demand() -> None:
    config = problem({"load": 0.0})
    solution = solve_oracle(record_episodes(config, 2, SEED))
    np.testing.assert_array_equal(solution.efficiency, 0.0)
    np.testing.assert_array_equal(solution.grants, 0.0)
    assert solution.gap == 0.0


def best_by_enumeration(
    episodes: Episodes, membership: np.ndarray, limit: float, holding: float, loss: float
) -> float:
    """Return the best value over all integer grants, for one environment, one resource and fair share 1."""
    weights = episodes.weights[0]
    draws = episodes.draws

    def best(t: int, backlog: np.ndarray) -> float:
        if t == len(draws):
            return 0.0
        pending = backlog + draws[t].arrivals[0, :, 0]
        price = draws[t].price[0, 0]
        capacity = draws[t].capacity[0, :, 0]
        found = -np.inf
        for grant in itertools.product(*(range(int(p) + 1) for p in pending)):
            granted = np.array(grant, float)
            if (membership @ granted > capacity).any():
                continue
            rest = pending - granted
            waits = np.minimum(rest, limit)
            value = weights @ (granted - holding * waits - loss * (rest - waits)) - price * granted.sum()
            found = max(found, value + best(t + 1, waits))
        return found

    return best(0, np.zeros(len(weights)))


@pytest.mark.slow
@settings(max_examples=40, deadline=None)
@given(data=st.data())
def test_oracle_matches_brute_force_enumeration_on_small_problems(data: st.DataObject) -> None:
    steps = 3
    agents = 2
    own_pools = data.draw(st.booleans())
    membership = np.array([[1.0, 1.0], [0.0, 1.0]]) if own_pools else np.ones((1, 2))
    amounts = st.integers(0, 3).map(float)
    arrivals = np.array(data.draw(st.lists(amounts, min_size=6, max_size=6))).reshape(steps, agents)
    least = data.draw(st.sampled_from([1.0, 2.0]))
    capacity = np.full((steps, len(membership)), 2.0)
    capacity[:, 1:] = least
    price = np.array(data.draw(st.lists(st.sampled_from([0.1, 0.9, 1.5, 2.5]), min_size=3, max_size=3)))
    weights = np.array(data.draw(st.sampled_from([[1.0, 1.0], [1.0, 2.0], [4.0, 1.0]])))
    limit = data.draw(st.sampled_from([1.0, 2.0, None]))
    groups = [{"name": "second", "agents": [1], "limits": {"cpu": least}}] if own_pools else None
    config = EnvironmentConfig.model_validate(
        {
            "num_agents": agents,
            "num_resources": 1,
            "resource_limits": {"cpu": 2.0},
            "constraints": {"groups": groups},
            "backlog_limit": limit,
            "max_episode_length": steps,
        }
    )
    episodes = episodes_of(config, arrivals, capacity, price, weights)
    solution = solve_oracle(episodes)
    best = best_by_enumeration(
        episodes, membership, np.inf if limit is None else limit, config.holding_cost, config.loss_cost
    )
    assert solution.attained[0] <= best + 1e-6
    assert best <= solution.efficiency[0] + 1e-6
    # The bound may drop demand early, which saves at most its holding cost.
    slack = 0.0 if limit is None else steps * config.holding_cost * weights.max() * arrivals.sum()
    assert solution.efficiency[0] <= best + slack + 1e-6


def test_oracle_upper_bound_is_close_to_the_optimum_of_a_textbook_linear_program() -> None:
    """The textbook LP has variables for grants, queues and losses, and may drop demand at any time."""
    config = problem({"load": 1.1}, num_resources=1, resource_limits={"cpu": 40.0}, max_episode_length=30)
    episodes = record_episodes(config, 1, SEED)
    solution = solve_oracle(episodes)
    arrivals = np.array([draw.arrivals[0, :, 0] for draw in episodes.draws])  # (T, N)
    steps, agents = arrivals.shape
    fair_share = 10.0
    cells = steps * agents
    weights = np.tile(episodes.weights[0], steps)
    price = np.repeat([draw.price[0, 0] for draw in episodes.draws], agents)
    one = np.eye(cells)
    before = np.eye(cells, k=-agents)
    grant_cost = price - weights
    wait_cost = config.holding_cost * weights
    loss_cost = config.loss_cost * weights
    found = linprog(
        np.concatenate([grant_cost, wait_cost, loss_cost]),
        A_ub=np.hstack([np.kron(np.eye(steps), np.ones((1, agents))), np.zeros((steps, 2 * cells))]),
        b_ub=np.full(steps, 4.0),
        A_eq=np.hstack([one, one - before, one]),
        b_eq=arrivals.ravel() / fair_share,
        bounds=[(0, None)] * cells + [(0, config.backlog_limit)] * cells + [(0, None)] * cells,
    )
    assert solution.attained[0] <= solution.efficiency[0] <= -found.fun + 1e-6
    assert solution.efficiency[0] == pytest.approx(-found.fun, rel=1e-2)


# Recording ----------------------------------------------------------------------------------------


def test_recorded_episodes_match_the_environment() -> None:
    config = problem(EVENTFUL)
    episodes = record_episodes(config, 2, SEED)
    env = VectorEnvironment(config, 2, autoreset=False)
    env.reset(SEED)
    np.testing.assert_array_equal(episodes.weights, env.state.weights)
    demanded = np.zeros((2, 4, 2))
    for recorded in episodes.draws:
        demanded += env.state.draw.arrivals
        for name in ("arrivals", "capacity", "price", "present", "leaving", "service_yield"):
            np.testing.assert_array_equal(getattr(recorded, name), getattr(env.state.draw, name))
        env.step_requests(env.state.offer.most)
    np.testing.assert_allclose(episodes.demanded, demanded)


# Errors -------------------------------------------------------------------------------------------


def test_oracle_rejects_a_backlog_limit_under_leontief_coupling() -> None:
    config = problem(coupling="leontief")
    with pytest.raises(
        OracleError, match=r"environment\.backlog_limit: .*\(currently 8\).* Set backlog_limit to null"
    ):
        solve_oracle(record_episodes(config, 1, SEED))


def test_oracle_requires_fixed_demand_proportions_under_leontief_coupling() -> None:
    config = problem(coupling="leontief", backlog_limit=None)
    episodes = record_episodes(config, 1, SEED)
    episodes.draws[4].arrivals[0, 2, 1] *= 2.0
    with pytest.raises(OracleError, match=r"environment\.coupling: .*fixed proportions.* agent 2"):
        solve_oracle(episodes)


@pytest.mark.parametrize("flaw", ["no solution", "not optimal"])
def test_failed_or_suboptimal_lp_solution_is_rejected(flaw: str, monkeypatch: pytest.MonkeyPatch) -> None:
    if flaw == "no solution":
        monkeypatch.setattr(Highs, "getModelStatus", lambda _: HighsModelStatus.kTimeLimit)
    else:
        objective = Highs.getObjectiveValue
        monkeypatch.setattr(Highs, "getObjectiveValue", lambda highs: 0.99 * objective(highs))
    config = problem()
    with pytest.raises(
        OracleError, match="time limit reached" if flaw == "no solution" else "could not be certified"
    ):
        solve_oracle(record_episodes(config, 1, SEED))
