"""Demand with deadlines, compared with simulations that track work by age."""

from pathlib import Path
from typing import Any

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from camac_dra.apps.planning.queues import Work, simulate_queues
from camac_dra.apps.planning.rules import SHARING_RULES
from camac_dra.environment.oracle import record_episodes, solve_oracle
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.heuristics import heuristics_of
from camac_dra.utils.errors import ConfigurationError
from tests.apps.planning.test_queues import work_of

RULES = ["fixed_quotas", "quotas_lent", "first_come", "least_slack", "worth_first"]
CALM = {"contention": 0.0, "holding_cost": 0.0}


def problem_of(work: Work, units: float, folder: Path) -> dict[str, Any]:
    """Return the problem for ``work``, with enough idle steps at the end for every deadline to pass."""
    steps, agents = work.amounts.shape
    names = [f"agent_{number}" for number in range(agents)]
    trace = folder / "demand.csv"
    rows = [
        f"{step},{name},gpus,{float(work.amounts[step, agent]) if step < steps else 0.0!r}"
        for step in range(steps + int(work.patience.max()))
        for agent, name in enumerate(names)
    ]
    trace.write_text("\n".join(["timestamp,agent_id,resource_type,amount", *rows]))
    teams = [
        {
            "name": f"team {team}",
            "agents": [name for name, one in zip(names, work.team, strict=True) if one == team],
            "limits": {"gpus": float(quota)},
            "lent": True,
        }
        for team, quota in enumerate(work.quotas)
    ]
    return {
        **CALM,
        "num_agents": agents,
        "num_resources": 1,
        "resource_limits": {"gpus": units},
        "max_episode_length": steps + int(work.patience.max()),
        "patience": dict(zip(names, map(int, work.patience), strict=True)),
        "weights": work.worth.tolist(),
        "loss_cost": 0.0,
        "constraints": {"groups": teams},
        "dynamics": {"kind": "replay", "replay": {"demand": str(trace)}},
    }


def run_baseline(problem: dict[str, Any], rule: str) -> tuple[VectorEnvironment, dict[str, float]]:
    env = VectorEnvironment(problem, autoreset=False)
    env.reset(0)
    policy = heuristics_of(env.config)[rule]()
    policy.begin(env)
    episodes: list[dict[str, float]] = []
    while not episodes:
        episodes = env.step_requests(policy.requests(env)).episodes
    return env, episodes[0]


@pytest.mark.slow
@pytest.mark.parametrize("rule", RULES)
def test_each_baseline_matches_the_planning_simulator(rule: str, tmp_path: Path) -> None:
    for seed in range(3):
        work = work_of(seed, steps=30)
        units = 0.8 * work.mean_demand
        _, metrics = run_baseline(problem_of(work, units, tmp_path), rule)
        expected = simulate_queues(work, SHARING_RULES[rule].rule(work), np.array([units])).total_in_time[0]
        assert 1.0 - metrics["lost_share"] == pytest.approx(expected)
        assert metrics["lost_share"] > 0.01


@pytest.mark.slow
def test_least_slack_baseline_is_optimal_when_all_work_is_equally_valuable(tmp_path: Path) -> None:
    for seed in range(3):
        work = work_of(seed, steps=30)
        work.worth[:] = 1.0
        problem = problem_of(work, 0.8 * work.mean_demand, tmp_path)
        best = solve_oracle(record_episodes(problem, 1, 0))
        assert best.gap < 1e-9
        earned = {rule: run_baseline(problem, rule)[1]["efficiency"] for rule in RULES}
        assert earned["least_slack"] == pytest.approx(best.efficiency[0])
        assert max(earned.values()) <= best.efficiency[0] * (1.0 + 1e-9)


@pytest.mark.slow
@given(st.integers(0, 10_000), st.integers(1, 6))
def test_queued_work_is_lost_when_its_deadline_passes(seed: int, patience: int) -> None:
    """Each batch of arrivals is served oldest first, and is lost when its deadline passes."""
    problem = {**CALM, "num_agents": 3, "num_resources": 3, "patience": patience, "max_episode_length": 20}
    env = VectorEnvironment(problem)
    env.reset(seed)
    rng = np.random.default_rng(seed)
    lots = np.zeros((0, *env.state.pending.shape))  # oldest first
    actual = []
    expected = []
    for _ in range(19):
        lots = np.concatenate([lots, env.state.draw.arrivals[None]])
        info = env.step_requests(env.state.offer.most * rng.random(env.state.pending.shape)).info
        before = np.cumsum(lots, axis=0) - lots
        lots = lots - np.clip(info["served"] - before, 0.0, lots)
        old = max(0, len(lots) - patience + 1)
        late = lots[:old].sum(axis=0)
        lots = lots[old:]
        actual.append(np.stack([info["lost"], info["backlog"]]))
        expected.append([late, lots.sum(axis=0)])
    np.testing.assert_allclose(actual, expected, atol=1e-9 * env.constraints.unit.max())


def test_least_slack_baseline_serves_each_agent_until_one_of_its_groups_is_full() -> None:
    """An agent is left unsatisfied only if one of its groups is full."""
    groups = [
        {"name": "a", "agents": [0, 1], "limits": {"cpu": 100.0}},
        {"name": "b", "agents": [1, 2], "limits": {}},
    ]
    problem = {**CALM, "num_agents": 3, "patience": 3, "constraints": {"groups": groups}}
    env = VectorEnvironment(problem)
    env.reset(0)
    policy = heuristics_of(env.config)["least_slack"]()
    policy.begin(env)
    for _ in range(50):
        asked = policy.requests(env)
        load = env.constraints.groups.load(asked)
        capacity = env.state.capacity
        assert (load <= capacity * (1.0 + 1e-9)).all()
        full = (load >= capacity * (1.0 - 1e-9)).astype(float)
        stuck = env.constraints.groups.sum_over_groups(full) > 0.0
        assert (stuck | (asked >= env.state.offer.most * (1.0 - 1e-9))).all()
        env.step_requests(asked)


def test_deadline_durations_are_converted_to_steps(tmp_path: Path) -> None:
    rows = [f"2024-01-0{1 + hour // 24}T{hour % 24:02}:00,agent_0,gpus,1.0" for hour in range(48)]
    trace = tmp_path / "hours.csv"
    trace.write_text("\n".join(["timestamp,agent_id,resource_type,amount", *rows]))
    problem = {
        "num_agents": 1,
        "num_resources": 1,
        "resource_limits": {"gpus": 1.0},
        "max_episode_length": 24,
        "dynamics": {"kind": "replay", "replay": {"demand": str(trace)}},
    }
    dynamics: Any = VectorEnvironment({**problem, "patience": "12h"}).dynamics
    assert dynamics.patience.tolist() == [12]
    with pytest.raises(
        ConfigurationError, match=r"patience: must be at least one step, got '30min'\. .* is 1 or 1h"
    ):
        VectorEnvironment({**problem, "patience": "30min"}).reset()


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        (
            {"patience": "12h"},
            "patience: must be a number of steps, got '12h'. .* the step length is unknown",
        ),
        ({"patience": "soon"}, "patience.*steps or a duration such as 30min, 12h or 2d, got 'soon'"),
        (
            {"patience": {"agent_0": 3}},
            "patience: must be a single value or have exactly one entry per agent, but .* is missing",
        ),
        (
            {"patience": 3, "dynamics": {"kind": "iot"}},
            "patience: must be null, got 3. The scenario 'iot' .* has no queues",
        ),
    ],
)
def test_invalid_deadline_settings_are_rejected(settings: dict[str, Any], message: str) -> None:
    with pytest.raises(ConfigurationError, match=message):
        VectorEnvironment(settings).reset()
