"""Episode metrics, compared with hand-computed values."""

from pathlib import Path
from typing import Any

import numpy as np
import pytest

from camac_dra.environment.rewards import metrics as module
from camac_dra.environment.rewards.metrics import jain_index, service_ratios
from camac_dra.environment.vector_environment import VectorEnvironment
from tests.environment.problems import CONSTANT, EVENTFUL, problem

ALL_COUNTED = np.ones((1, 4), bool)


@pytest.mark.parametrize(
    ("ratios", "expected"),
    [
        ([1.0, 1.0, 1.0, 1.0], 1.0),
        ([0.5, 0.5, 0.5, 0.5], 1.0),
        ([1.0, 0.0, 0.0, 0.0], 0.25),
        ([1.0, 1.0, 0.0, 0.0], 0.5),
        ([1.0, 0.5, 0.0, 0.0], 1.5**2 / (4 * 1.25)),
        ([0.0, 0.0, 0.0, 0.0], 1.0),
    ],
)
def test_jain_index_matches_known_values(ratios: list[float], expected: float) -> None:
    assert jain_index(np.array([ratios]), ALL_COUNTED) == pytest.approx([expected])


def test_jain_index_ignores_masked_agents() -> None:
    ratios = np.array([[1.0, 0.5, 0.0, 1.0], [1.0, 1.0, 1.0, 1.0]])  # (B, N)
    counted = np.array([[True, True, False, False], [False, False, False, False]])
    np.testing.assert_allclose(jain_index(ratios, counted), [1.5**2 / (2 * 1.25), 1.0])


@pytest.mark.parametrize("num_agents", [1, 4])
def test_calling_get_state_at_every_step_does_not_change_metrics(num_agents: int) -> None:
    config = problem(
        EVENTFUL, num_agents=num_agents, num_resources=1, resource_limits={"cpu": 40.0}, max_episode_length=60
    )
    seen = []
    for often in (False, True):
        env = VectorEnvironment(config, 1, seed=0)
        env.reset()
        while not (result := env.step_requests(env.state.offer.most)).episodes:
            if often:
                env.get_state()
        seen.append(result.episodes)
    assert seen[0] == seen[1]


def test_service_ratios_normalise_each_resource_by_its_fair_share() -> None:
    fair_share = np.array([[10.0, 2.0], [10.0, 2.0], [10.0, 2.0]])  # (N, R)
    demanded = np.array([[[10.0, 2.0], [20.0, 0.0], [0.0, 0.0]]])  # (B, N, R)
    served = np.array([[[10.0, 0.0], [5.0, 0.0], [0.0, 0.0]]])
    ratios, had = service_ratios(served, demanded, fair_share)
    np.testing.assert_allclose(ratios, [[0.5, 0.25, 1.0]])
    np.testing.assert_array_equal(had, [[True, True, False]])


def run_episode(requests: list[list[float]], load: float = 1.0, **settings: Any) -> dict[str, float]:
    """Return the metrics of two agents that share 10 units and each demand 5 * ``load`` per step."""
    config = problem(
        CONSTANT | {"load": load, "price_base": 0.5},
        num_agents=2,
        num_resources=1,
        resource_limits={"cpu": 10.0},
        max_episode_length=len(requests),
        weights=[1.0, 2.0],
        contention=0.0,
        holding_cost=0.0,
        **settings,
    )
    env = VectorEnvironment(config)
    env.reset()
    for wanted in requests:
        result = env.step_requests(np.array(wanted).reshape(1, 2, 1))
    return result.episodes[0]


def test_metrics_match_a_hand_computed_episode() -> None:
    # Agent 0 gets all of its 10 units. Agent 1 gets 5 of its 10, too late to avoid overflowing its backlog.
    metrics = run_episode([[5, 0], [5, 5]], backlog_limit=0.6)
    expected = {
        "demanded": 4.0,
        "served": 3.0,
        "granted": 3.0,
        "lost": 0.4,  # agent 1 leaves 5 in the first step, and only 3 may wait
        "served_share": 0.75,
        "lost_share": 0.1,
        "waiting_share": 0.15,
        "waited": (3 + 3) / 5 / 4.0,  # fair shares waiting in each step / fair shares demanded
        "cost": 1.5,
        "success_rate": 0.5,
        "jain": 1.5**2 / (2 * 1.25),
        "utilisation": 0.75,
        "conflict_rate": 0.0,
        "efficiency": (10 * 1 + 5 * 2 - 15 * 0.5 - 2 * 2) / 5,
        "reward": (10 * 1 + 5 * 2 - 15 * 0.5 - 2 * 2) / 5,
        "earned": (10 * 1 + 5 * 2 - 15 * 0.5 - 2 * 2) / 5,
        "objective_service": (10 * 1 + 5 * 2 - 2 * 2) / 5,
        "objective_cost": -15 * 0.5 / 5,
        "objective_fairness": 3 * 1.5**2 / (2 * 1.25),
    }
    assert metrics == pytest.approx(expected)


def test_load_equal_to_capacity_is_not_a_conflict() -> None:
    assert run_episode([[5, 5], [5, 5]])["conflict_rate"] == 0.0
    assert run_episode([[0, 0], [10, 5]])["conflict_rate"] == 0.5
    assert run_episode([[0, 0], [10, 5]])["utilisation"] == pytest.approx(0.5)


@pytest.mark.parametrize("seed", range(8))
def test_demand_served_in_many_parts_counts_as_a_success_despite_rounding(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "SERVED", 1.0)
    settings: dict[str, Any] = {"load": 0.07, "backlog_limit": None}
    parts = np.random.default_rng(seed).random((50, 2)).tolist() + [[10.0, 10.0]] * 20
    assert run_episode(parts, **settings)["success_rate"] == 1.0
    assert run_episode([*parts, [0.0, 0.0]], **settings)["success_rate"] == 0.0


def test_agents_without_demand_do_not_count_as_successes(tmp_path: Path) -> None:
    trace = tmp_path / "demand.csv"
    wanted = {"cpu": 5, "memory": 0}
    rows = [f"{step},agent_0,{name},{amount}" for step in range(4) for name, amount in wanted.items()]
    trace.write_text("\n".join(["timestamp,agent_id,resource_type,amount", *rows]))
    replayed = {"kind": "replay", "replay": {"demand": str(trace)}}
    env = VectorEnvironment(problem(dynamics=replayed, max_episode_length=4))
    env.reset()
    for _ in range(4):
        result = env.step_requests(np.zeros((1, 4, 2)))
    assert result.episodes[0]["success_rate"] == 0.0


def test_metrics_have_neutral_values_in_an_episode_without_demand() -> None:
    env = VectorEnvironment(problem(CONSTANT | {"load": 0.0}), 2)
    env.reset()
    for _ in range(12):
        result = env.step(np.full((2, 4), 9))
    for metrics in result.episodes:
        assert metrics["success_rate"] == metrics["jain"] == 1.0
        for name in ("served", "lost", "lost_share", "utilisation", "conflict_rate", "efficiency"):
            assert metrics[name] == 0.0, name


def test_metrics_ignore_groups_with_unlimited_capacity() -> None:
    groups = [{"name": "cell", "agents": [0, 1], "limits": {"cpu": 4.0}}]  # its memory does not bind
    config = problem(
        CONSTANT | {"load": 1.0}, constraints={"groups": groups}, max_episode_length=1, contention=0.0
    )
    env = VectorEnvironment(config)
    env.reset()
    # Agents 0 and 1 request 8 cpu of their cell's 4. The others request their 10 of the pool's 40.
    requests = np.array([[[4.0, 0.0], [4.0, 0.0], [10.0, 2.0], [10.0, 2.0]]])
    env.state.pending[...] = requests
    metrics = env.step_requests(requests).episodes[0]
    assert metrics["conflict_rate"] == pytest.approx(1 / 3)  # pool cpu, pool memory, cell cpu
    assert metrics["utilisation"] == pytest.approx((24 / 40 + 4 / 8 + 4 / 4) / 3)


def test_episode_metrics_match_sums_of_the_per_step_values() -> None:
    env = VectorEnvironment(problem(EVENTFUL, constraints={"num_groups": 2}), 2)
    env.reset()
    share = env.constraints.fair_share
    sums = dict.fromkeys(("demanded", "served", "granted", "lost", "cost", "efficiency", "reward"), 0.0)
    conflicts = 0.0
    granted = 0.0
    capacity = 0.0
    for _ in range(12):
        arrivals = env.state.draw.arrivals
        result = env.step(np.full((2, 4), 5))
        info = result.info
        amounts = {"demanded": arrivals, **{name: info[name] for name in ("served", "lost")}}
        amounts |= {"granted": info["grants"], "cost": info["grants"] * info["price"]}
        for name, amount in amounts.items():
            sums[name] += (amount / share).sum(axis=(1, 2))
        sums["efficiency"] += info["values"].sum(axis=1)
        sums["reward"] += result.rewards.sum(axis=1)
        conflicts += (info["overload"] > 1e-9).mean(axis=(1, 2)) / 12
        granted += env.constraints.groups.load(info["grants"])
        capacity += info["capacity"]
    sums |= {"conflict_rate": conflicts, "utilisation": (granted / capacity).mean(axis=(1, 2))}
    for env_index, metrics in enumerate(result.episodes):
        expected = {name: values[env_index] for name, values in sums.items()}
        assert {name: metrics[name] for name in expected} == pytest.approx(expected)
        assert metrics["lost_share"] == pytest.approx(expected["lost"] / expected["demanded"])


def test_calling_get_state_occasionally_does_not_change_metrics() -> None:
    def metrics(save_state: bool) -> list[dict[str, float]]:
        env = VectorEnvironment(problem(EVENTFUL, max_episode_length=40), 20)
        env.reset()
        for step in range(40):
            if save_state and step % 7 == 3:
                env.get_state()
            result = env.step(np.full((20, 4), 5))
        return result.episodes

    assert metrics(save_state=True) == metrics(save_state=False)


@pytest.mark.parametrize(
    "rewarded",
    [
        {},
        {"reward_function": "fairness"},
        {"reward_function": "hybrid"},
        {"reward_function": "weighted", "objective_weights": {"service": 2.0, "fairness": 1.0}},
        {"reward_function": "weighted", "objective_weights": "sampled"},
        {"reward_fn": lambda agent, allocation, resources: float(allocation.sum())},
    ],
    ids=", ".join,
)
def test_total_earnings_are_the_same_for_every_credit_assignment_method(rewarded: dict[str, Any]) -> None:
    episodes = {}
    for credit in ("individual", "team", "marginal"):
        env = VectorEnvironment(problem(EVENTFUL, credit=credit, **rewarded), 2)
        env.set_deferral_price(0.9 if credit == "marginal" else None)
        env.reset()
        for _ in range(12):
            result = env.step(np.full((2, 4), 5))
        episodes[credit] = result.episodes
    for env_index, alone in enumerate(episodes["individual"]):
        assert alone["earned"] == pytest.approx(alone["reward"])
        for others in episodes.values():
            assert others[env_index]["earned"] == pytest.approx(alone["earned"])
