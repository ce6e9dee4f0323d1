"""Tests of edge computing: a worked slot, the plan against min-cost flow, and transfer to other sizes."""

import json
from pathlib import Path
from typing import Any

import networkx as nx
import numpy as np
import pytest

from camac_dra.config.config_loader import build_config
from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.environment import VectorEnvironment
from camac_dra.environment.scenarios.edge import Edge, best_split
from camac_dra.models.heuristics import heuristics_of
from camac_dra.run import main
from camac_dra.training.evaluation.episodes import evaluate
from camac_dra.utils.errors import ConfigurationError, TraceError

SMALL = {"num_agents": 6, "num_resources": 3, "action_size": 2, "max_episode_length": 8}


def problem(options: dict[str, Any] | None = None, **settings: Any) -> EnvironmentConfig:
    changes = {**SMALL, "dynamics.options": options or {}, **settings}
    overrides = {f"environment.{name}": value for name, value in changes.items()}
    return build_config("rllib_configs/edge.yaml", overrides).environment


def test_rewards_in_each_time_slot_match_a_manual_calculation() -> None:
    env = VectorEnvironment(problem(credit="individual", loss_cost=0.5), num_envs=3, seed=1)
    env.reset()
    rng = np.random.default_rng(0)
    overloaded = 0
    for _ in range(6):
        draw = env.state.draw
        actions = rng.integers(0, 2, (3, 6))
        result = env.step(actions)
        for b in range(3):
            sent = np.zeros(3)
            for user, choice in enumerate(actions[b]):
                if draw["possible"][b, user, choice]:
                    sent[draw["server"][b, user, choice]] += draw["demand"][b, user]
            load = sent / draw["capacity"][b]
            for user, choice in enumerate(actions[b]):
                server = draw["server"][b, user, choice]
                demand = draw["demand"][b, user]
                # Context switching costs half of the overload, capped at 70 %.
                over = max(load[server] - 1.0, 0.0)
                done = demand * max(1.0 - 0.5 * over, 0.3) / max(load[server], 1.0)
                done *= draw["possible"][b, user, choice]
                worth = done * (1.0 - 0.3 * draw["distance"][b, user, choice]) - 0.5 * (demand - done)
                unit = 1000.0 / 6 * 3  # a fair share, over all servers
                assert result.rewards[b, user] == pytest.approx(worth / unit)
                overloaded += over > 0.0
    assert overloaded > 10


def test_served_demand_plus_lost_demand_equals_total_demand() -> None:
    env = VectorEnvironment(problem(), num_envs=4, seed=2, autoreset=False)
    env.reset()
    rng = np.random.default_rng(0)
    for asks in (0.0, 0.3, 1.0):  # request from all servers in range at once, as only planners do
        demand = env.state.draw["demand"]
        most = env.state.offer.most
        info = env.step_requests(most * asks * (rng.random(most.shape) < 0.7)).info
        np.testing.assert_allclose((info["served"] + info["lost"]).sum(axis=2), demand)
        assert (info["served"] <= info["grants"] + 1e-9).all()


def test_closed_form_credit_matches_counterfactual_replay(monkeypatch: pytest.MonkeyPatch) -> None:
    rewards = []
    for closed_form in (True, False):
        if not closed_form:
            monkeypatch.setattr(Edge, "useful", lambda *_: None)
        env = VectorEnvironment(problem(loss_cost=1.0), num_envs=8, seed=3)
        env.reset()
        rewards.append(np.stack([env.step(np.full((8, 6), choice)).rewards for choice in (0, 1, 0)]))
    np.testing.assert_allclose(*rewards, atol=1e-12)


def test_best_split_of_demand_among_servers_matches_the_min_cost_flow_solution() -> None:
    rng = np.random.default_rng(0)
    server = np.array([[0, 1], [1, 2], [2, 0], [0, 1]])
    for _ in range(5):
        city = {
            "server": server,
            "possible": rng.random((4, 2)) < 0.8,
            "demand": rng.integers(1, 9, 4),
            "capacity": rng.integers(1, 9, 3),
        }
        gain = rng.integers(1, 100, (4, 2))
        graph = nx.DiGraph()
        for user, choice in np.argwhere(city["possible"]):
            graph.add_edge(f"user {user}", f"server {server[user, choice]}", weight=-int(gain[user, choice]))
        for user, demand in enumerate(city["demand"]):
            graph.add_edge("all", f"user {user}", capacity=int(demand))
        for number, capacity in enumerate(city["capacity"]):
            graph.add_edge(f"server {number}", "done", capacity=int(capacity))
        graph.add_edge("all", "done")  # lost
        graph.add_node("all", demand=-int(city["demand"].sum()))
        graph.add_node("done", demand=int(city["demand"].sum()))
        assert best_split(city, gain)[1] == pytest.approx(-nx.min_cost_flow_cost(graph))


@pytest.mark.slow
def test_trained_policy_runs_on_a_larger_city(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    run = str(tmp_path / "run")
    settings = {
        "environment.num_agents": 26,
        "environment.max_episode_length": 20,
        "training.num_episodes": 8,
        "training.evaluation_episodes": 4,
        "training.output_dir": str(tmp_path),
        "training.name": "run",
        "training.report": "false",
    }
    options = [word for name, value in settings.items() for word in (f"--{name}", str(value))]
    assert main(["--config", "rllib_configs/edge.yaml", "--quiet", *options]) == 0
    comparison = json.loads((tmp_path / "run" / "comparison.json").read_text())
    share = {row["name"]: row["share_of_oracle"] for row in comparison["rows"]}
    assert set(share) == {
        "trained",
        "random",
        "nearest",
        "least_loaded",
        "power_of_two",
        "best_response",
        "untrained",
    }
    assert share["nearest"] < share["power_of_two"] < 1.0
    assert share["nearest"] < share["least_loaded"] < 1.0
    assert comparison["optimum_gap"] < 1e-6
    larger = ["--environment.num_agents", "40", "--environment.num_resources", "11"]
    fewer_choices = ["--environment.action_size", "4", "--heuristics", "none"]
    assert main(["evaluate", "--checkpoint", run, "--episodes", "2", *larger, *fewer_choices]) == 0


def write_map(folder: Path, users: int) -> dict[str, str]:
    """Write three servers 100 m apart from west to east, and users beside the second one."""
    east = 100.0 / 111_194.9266 / np.cos(np.radians(-37.8))
    sites = "".join(f"{-37.8},{144.96 + k * east},x\n" for k in range(3))
    people = "".join(f"{-37.8 + 1e-7 * k},{144.96 + 1.1 * east}\n" for k in range(users))
    (folder / "sites.csv").write_text(f"LATITUDE,LONGITUDE,NAME\n{sites}")
    (folder / "users.csv").write_text(f"Latitude,Longitude\n{people}")
    return {name: str(folder / f"{name}.csv") for name in ("sites", "users")}


def test_positions_are_read_from_map_files(tmp_path: Path) -> None:
    env = VectorEnvironment(problem({**write_map(tmp_path, 6), "speed": 0.0}), seed=0)
    env.reset()
    draw = env.state.draw
    assert draw["server"].tolist() == [[[1, 2]] * 6]
    np.testing.assert_allclose(draw["distance"][0], [[10.0 / 200.0, 90.0 / 200.0]] * 6, atol=1e-3)
    asked = heuristics_of(env.config)["nearest"]().requests(env)[0] > 0.0
    assert asked.tolist() == [[False, True, False]] * 6


def test_inconsistent_settings_and_maps_are_rejected(tmp_path: Path) -> None:
    for options, settings, message in (
        (
            write_map(tmp_path, 5),
            {},
            r"options\.users: the file has 5 positions, but 6 users are configured",
        ),
        ({"users": "users.csv"}, {}, r"options\.sites: is required when users is set"),
        ({}, {"action_size": 4}, r"action_size: must be at most 3, got 4\. .* more servers than exist"),
        ({}, {"resource_limits": {"a": 1.0, "b": 2.0}}, "must be the same for all servers"),
    ):
        with pytest.raises(ConfigurationError, match=message):
            VectorEnvironment(problem(options, **settings))
    (tmp_path / "plane.csv").write_text("x,y\n1,2\n")
    with pytest.raises(TraceError, match="the header must contain LONGITUDE, LATITUDE"):
        VectorEnvironment(problem({"sites": str(tmp_path / "plane.csv")}))


def test_least_loaded_heuristic_moves_users_only_when_a_server_is_overloaded() -> None:
    env = VectorEnvironment(problem({"load": 0.2, "speed": 0.0}), num_envs=4, seed=5)
    env.reset()
    rule = heuristics_of(env.config)["least_loaded"]()
    rule.begin(env)
    env.step_requests(rule.requests(env))
    asked = env.state.last_request > 0.0
    calm = (env.state.last_load[:, 0] <= 1.0).all(axis=1)
    assert calm.any()
    np.testing.assert_array_equal((rule.requests(env) > 0.0)[calm], asked[calm])
    assert evaluate(rule, env.config, 4, 5).efficiency.min() > 0.0
