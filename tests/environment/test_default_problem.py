"""The default problem must not change, and each heuristic reaches a known fraction of its optimum."""

import numpy as np
import pytest

from camac_dra.config.schema import Config
from camac_dra.environment.oracle import record_episodes, solve_oracle
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.heuristics import HEURISTICS, Heuristic

SEED = 1_000_000
EPISODES = 8
# The efficiency of agents that always request their fair share. A change here invalidates all results
# measured so far.
FROZEN = [1027.4904371572554, 1173.1585153567792]


def test_default_problem_gives_the_recorded_efficiency_values() -> None:
    env = VectorEnvironment({"credit": "individual"}, len(FROZEN), autoreset=False)
    env.reset(SEED)
    while not (result := env.step(np.full((len(FROZEN), 10), 3))).episodes:
        pass
    assert [episode["efficiency"] for episode in result.episodes] == pytest.approx(FROZEN, rel=1e-9)


@pytest.fixture(scope="module")
def optimum() -> np.ndarray:
    solution = solve_oracle(record_episodes(Config().environment, EPISODES, SEED))
    assert solution.gap < 1e-4  # the bound is tight at the precision of these shares
    return solution.efficiency  # (B,)


# Shares of the optimum in percent: first the problem's design targets, then the stronger heuristics.
BANDS: dict[str, tuple[Heuristic, float, float]] = {
    "random": (HEURISTICS["random"](), -95.0, -55.0),
    "greedy": (HEURISTICS["greedy"](), -95.0, -55.0),
    "aimd": (HEURISTICS["aimd"](), 20.0, 55.0),
    "fair share": (HEURISTICS["fair_share"](), 42.0, 54.0),
    "greedy under perfect agreement": (HEURISTICS["greedy_agreed"](), 80.0, 90.0),
    "tuned aimd": (HEURISTICS["aimd_tuned"](), 60.0, 72.0),
    "price": (HEURISTICS["price"](), 64.0, 76.0),
    "myopic": (HEURISTICS["myopic"](), 85.0, 94.0),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", BANDS)
def test_heuristics_reach_their_expected_fraction_of_the_optimum(name: str, optimum: np.ndarray) -> None:
    policy, low, high = BANDS[name]
    problem = {"credit": "individual"}
    env = VectorEnvironment(problem, EPISODES, agreement=policy.agreement, autoreset=False)
    env.reset(SEED)
    policy.begin(env)
    while True:
        result = env.step_requests(policy.requests(env))
        if result.episodes:
            break
    efficiency = np.array([episode["efficiency"] for episode in result.episodes])  # (B,)
    assert (efficiency <= optimum).all()
    assert low <= 100.0 * efficiency.sum() / optimum.sum() <= high
