"""Tests of the radio scenario: worked steps, the schedule against brute force, and link statistics."""

import itertools
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from camac_dra.config.config_loader import build_config
from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.environment import VectorEnvironment
from camac_dra.environment.scenarios.iot import Iot, draw_links, read_links
from camac_dra.models.heuristics import heuristics_of
from camac_dra.training.evaluation.comparison import compare
from camac_dra.utils.errors import ConfigurationError, TraceError

SMALL = {"num_agents": 5, "num_resources": 2, "action_size": 5, "max_episode_length": 10}


def problem(options: dict[str, Any] | None = None, **settings: Any) -> EnvironmentConfig:
    changes = {**SMALL, "dynamics.options": options or {}, **settings}
    overrides = {f"environment.{name}": value for name, value in changes.items()}
    return build_config("rllib_configs/iot.yaml", overrides).environment


def test_steps_match_a_manual_calculation() -> None:
    options = {"load": 1.2, "buffer": 2.0, "battery": 4.0, "sun": 0.8}
    env = VectorEnvironment(problem(options, credit="individual"), num_envs=3, seed=1, autoreset=False)
    env.reset()
    rng = np.random.default_rng(0)
    mean = 1.2 * 2000.0 / 5  # packets of a node in a step
    queue = np.zeros((3, 5))
    charge = np.full((3, 5), 2.0 * mean)
    lost = collided = empty = 0
    for _ in range(10):
        draw = env.state.draw
        actions = rng.integers(0, 5, (3, 5))
        result = env.step(actions)
        for b in range(3):
            asked = np.zeros((5, 2))
            for node, action in enumerate(actions[b]):
                packets = queue[b, node] + draw["new"][b, node]
                empty += charge[b, node] < packets
                if action:  # 1, 2: a quarter of the channels, 3, 4: half
                    most = 250.0 if action < 3 else 500.0
                    asked[node, (action - 1) % 2] = min(packets, charge[b, node], most)
            load = asked.sum(axis=0) / 1000.0
            usable = np.maximum(1.0 - np.maximum(load - 1.0, 0.0), 0.3) / np.maximum(load, 1.0)
            collided += (load > 1.0).sum()
            sent = asked * usable
            arrived = (sent * draw["delivery"][b]).sum(axis=1)
            left = queue[b] + draw["new"][b] - arrived
            lost += (left > 2.0 * mean).sum()
            queue[b] = np.minimum(left, 2.0 * mean)
            charge[b] = np.minimum(charge[b] - sent.sum(axis=1) + draw["sun"][b], 4.0 * mean)
            np.testing.assert_allclose(result.rewards[b], arrived / (1000.0 / 5 * 2))
        np.testing.assert_allclose(result.info["backlog"].sum(axis=2), queue)
    assert min(lost, collided, empty) > 5


def test_every_packet_is_either_delivered_or_queued_or_lost() -> None:
    env = VectorEnvironment(problem({"load": 2.0}), num_envs=4, seed=2, autoreset=False)
    env.reset()
    for asks in (0.0, 1.0, 0.4, 1.0):  # request both channels at once, as only planners do
        packets = env.state.world["queue"] + env.state.draw["new"]
        info = env.step_requests(env.state.offer.most * asks).info
        became = info["served"] + info["backlog"] + info["lost"]
        np.testing.assert_allclose(became.sum(axis=2), packets)
        assert (info["served"] <= info["grants"]).all()


def test_closed_form_credit_matches_counterfactual_replay(monkeypatch: pytest.MonkeyPatch) -> None:
    config = problem({"load": 1.5, "buffer": 0.5}, loss_cost=1.0, holding_cost=0.1)
    rewards = []
    for closed_form in (True, False):
        if not closed_form:
            monkeypatch.setattr(Iot, "useful", lambda *_: None)
        env = VectorEnvironment(config, num_envs=8, seed=3)
        env.reset()
        actions = np.random.default_rng(0).integers(0, 5, (4, 8, 5))
        rewards.append(np.stack([env.step(row).rewards for row in actions]))
    np.testing.assert_allclose(*rewards, atol=1e-12)


@pytest.mark.slow
def test_optimal_schedule_matches_brute_force() -> None:
    """Enumerate all plans for two nodes, one channel and three steps, in tenths of the channel."""
    config = problem(
        {"load": 1.5, "buffer": 0.5, "battery": 1.5, "sun": 0.4},
        num_agents=2,
        num_resources=1,
        action_size=3,
        max_episode_length=3,
        loss_cost=0.3,
    )
    dynamics = Iot(config, VectorEnvironment(config).constraints, 1)
    draws = [
        {"delivery": np.array([[[0.9], [0.5]]]), "new": np.array([new]), "sun": np.array([sun])}
        for new, sun in (
            ([800.0, 400.0], [100.0, 0.0]),
            ([500.0, 900.0], [0.0, 600.0]),
            ([200.0, 700.0], [0.0, 0.0]),
        )
    ]
    plan = dynamics.plan(np.ones((1, 2)), draws)
    parts = [(a, b) for a in range(11) for b in range(11 - a)]
    every = 100.0 * np.array(list(itertools.product(parts, repeat=3)), float)[..., None]  # (P, 3, 2, 1)
    world = {name: np.full((len(every), 2), amount) for name, amount in (("queue", 0.0), ("charge", 562.5))}
    value = np.zeros(len(every))
    for draw, part in zip(draws, every.swapaxes(0, 1), strict=True):
        world, outcome = dynamics.settle(world, draw, np.minimum(part, dynamics.offer(world, draw).most))
        value += (outcome.served - 0.3 * outcome.lost).sum(axis=(1, 2))
    best = value.max() / 500.0  # in fair shares
    assert best <= plan.bound[0] + 1e-9
    assert best == pytest.approx(plan.bound[0], rel=0.03)


@pytest.mark.slow
def test_baselines_rank_in_the_expected_order() -> None:
    config = problem(num_agents=13, num_resources=4, action_size=9, max_episode_length=96)
    rules = [rule() for rule in heuristics_of(config).values()]
    comparison = compare(rules, config, 4, 0)
    share = {name: row.share_of_oracle for name, row in comparison.rows.items()}
    assert list(share) == [
        "random",
        "round_robin",
        "best_channel",
        "slotted_aloha",
        "best_response",
        "max_weight",
    ]
    assert (
        max(share["best_channel"], share["slotted_aloha"]) < share["round_robin"] < share["max_weight"] < 1.0
    )
    assert comparison.reference.gap < 1e-6
    assert comparison.rows["max_weight"].measures["conflict_rate"] == 0.0


def test_sampled_links_match_the_grenoble_statistics() -> None:
    """The expected values are means over the testbed's 337 links with a delivery ratio above 0.5."""
    links = draw_links(np.random.default_rng(0), 4000)
    assert links.mean() == pytest.approx(0.890, abs=0.01)
    assert (links < 0.5).mean() == pytest.approx(0.074, abs=0.02)
    assert (links > 0.99).mean() == pytest.approx(0.719, abs=0.02)
    assert (links.max(axis=1) - links.mean(axis=1)).mean() == pytest.approx(0.110, abs=0.01)


def test_links_are_read_from_a_trace(tmp_path: Path) -> None:
    path = tmp_path / "links.csv"
    rows = [f"2017-06-20,0,1,{channel},{ratio}" for channel in range(11, 27) for ratio in (0.6, 1.0)]
    path.write_text("\n".join(["datetime,src,dst,channel,pdr", *rows, "2017-06-20,1,0,11,1.0"]))
    np.testing.assert_allclose(
        read_links(str(path)), np.full((1, 16), 0.8)
    )  # the reverse link works on one channel only, so it is dropped
    env = VectorEnvironment(problem({"links": str(path)}), seed=0)
    env.reset()
    np.testing.assert_allclose(env.state.draw["delivery"], 0.8)
    path.write_text("src,dst,channel,pdr\n0,1,11,0.5\n0,1,27,0.5\n")
    with pytest.raises(TraceError, match=r"line 3: .*channel.*must be from 11 to 26"):
        read_links(str(path))


def test_wrong_action_size_or_channel_count_is_rejected() -> None:
    with pytest.raises(ConfigurationError, match=r"action_size: must be 5 .* each with 2 actions, .* got 6"):
        VectorEnvironment(problem(action_size=6))
    with pytest.raises(ConfigurationError, match=r"num_resources: must be 16.* got 17"):
        VectorEnvironment(problem(num_resources=17, action_size=35))
