"""What the environment module promises; each part's details are tested in ``tests/environment``."""

from __future__ import annotations

from typing import Any

import numpy as np
import pytest

from camac_dra.environment import Constraints, Dynamics, Environment, ResourcePool, Topology
from camac_dra.utils.errors import ActionError, TopologyError

SMALL: dict[str, Any] = {"num_agents": 4, "max_episode_length": 20}


def played(config: dict[str, Any], level: int, seed: int = 0) -> tuple[float, list[dict[str, Any]]]:
    """Return the sum of all rewards of an episode in which everybody asks for a level, and its infos."""
    env = Environment(config)
    total = 0.0
    infos = []
    observations = env.reset(seed)
    dones = {"__all__": False}
    while not dones["__all__"]:
        observations, rewards, dones, info = env.step(dict.fromkeys(observations, level))
        total += sum(rewards.values())
        infos.append(info)
    return total, infos


def test_an_episode_has_its_length_and_the_same_seed_brings_it_again() -> None:
    first, infos = played(SMALL, 3)
    assert len(infos) == 20
    assert played(SMALL, 3)[0] == first
    assert played(SMALL, 3, seed=1)[0] != first


@pytest.mark.parametrize("mechanism", ["proportional", "max_min", "priority", "weighted_random"])
def test_nobody_gets_more_than_it_asks_for_nor_all_more_than_there_is(mechanism: str) -> None:
    config = {**SMALL, "mechanism": mechanism}
    capacity = np.array([*Environment(config).resources.capacities.values()])
    for info in played(config, 9)[1]:
        granted = np.array([row["granted"] for row in info.values()])
        assert (granted.sum(axis=0) <= capacity * (1 + 1e-9)).all()
        assert (granted <= np.array([row["requested"] for row in info.values()]) * (1 + 1e-9)).all()


@pytest.mark.parametrize("reward_function", ["efficiency", "fairness", "hybrid"])
def test_a_fair_share_pays_more_than_nothing_and_than_everything(reward_function: str) -> None:
    config = {**SMALL, "reward_function": reward_function, "credit": "team"}
    nothing, fair, everything = (np.mean([played(config, n, s)[0] for s in range(5)]) for n in (0, 3, 9))
    assert fair > max(nothing, everything)


def test_the_specifications_own_reward_function_does_not_pay_for_taking_nothing() -> None:
    def custom_reward(agent_id: str, allocation: np.ndarray, resources: np.ndarray) -> np.ndarray:
        efficiency = allocation / resources
        fairness = 1.0 - np.std([allocation])
        return 0.7 * efficiency + 0.3 * fairness

    assert (
        played({**SMALL, "reward_fn": custom_reward}, 3)[0]
        > played({**SMALL, "reward_fn": custom_reward}, 0)[0]
    )


def test_wrong_actions_are_refused_and_change_nothing() -> None:
    env = Environment(SMALL)
    before = env.reset(seed=0)
    for actions in ({"agent_0": 1}, dict.fromkeys(before, 10), {**dict.fromkeys(before, 1), "agent_9": 1}):
        with pytest.raises(ActionError, match="agent_"):
            env.step(actions)
    assert all(np.array_equal(row, before[agent]) for agent, row in env.step(None).items())


def test_a_pool_gives_what_it_has() -> None:
    pool = ResourcePool({"cpu": 100.0, "memory": 50.0})
    assert pool.allocate("cpu", 60.0)
    assert not pool.allocate("cpu", 50.0)
    assert pool.get_utilization() == {"cpu": 0.6, "memory": 0.0}
    assert pool.deallocate("cpu", 70.0) == 60.0
    assert pool.get_available("cpu") == 100.0


def test_a_topology_knows_who_hears_whom() -> None:
    topology = Topology(["a", "b", "c"], [("a", "b")])
    assert not topology.is_connected()
    with pytest.raises(TopologyError, match="connected"):
        topology.get_diameter()
    topology.add_edge("b", "c")
    assert topology.is_connected()
    assert topology.get_diameter() == 2
    assert sorted(topology.get_neighbors("b")) == ["a", "c"]


def test_the_parts_that_the_specification_names_are_there() -> None:
    env = Environment(SMALL)
    assert isinstance(env.core.constraints, Constraints)
    assert isinstance(Dynamics, type)
