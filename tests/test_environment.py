"""The environment package's main guarantees; ``tests/environment`` covers the details."""

from typing import Any

import numpy as np
import pytest

from camac_dra.environment import Constraints, Dynamics, Environment, ResourcePool, Topology
from camac_dra.utils.errors import ActionError, TopologyError

SMALL: dict[str, Any] = {"num_agents": 4, "max_episode_length": 20}


def run_episode(config: dict[str, Any], level: int, seed: int = 0) -> tuple[float, list[dict[str, Any]]]:
    """Run an episode in which all agents request the same level; return the total reward and the infos."""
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


def test_same_seed_reproduces_an_episode() -> None:
    first, infos = run_episode(SMALL, 3)
    assert len(infos) == 20
    assert run_episode(SMALL, 3)[0] == first
    assert run_episode(SMALL, 3, seed=1)[0] != first


@pytest.mark.parametrize("mechanism", ["proportional", "max_min", "priority", "weighted_random"])
def test_grants_exceed_neither_requests_nor_capacity(mechanism: str) -> None:
    config = {**SMALL, "mechanism": mechanism}
    capacity = np.array([*Environment(config).resources.capacities.values()])
    for info in run_episode(config, 9)[1]:
        granted = np.array([row["granted"] for row in info.values()])
        assert (granted.sum(axis=0) <= capacity * (1 + 1e-9)).all()
        assert (granted <= np.array([row["requested"] for row in info.values()]) * (1 + 1e-9)).all()


@pytest.mark.slow
@pytest.mark.parametrize("reward_function", ["efficiency", "fairness", "hybrid"])
def test_fair_share_request_earns_more_than_the_smallest_and_largest_requests(reward_function: str) -> None:
    config = {**SMALL, "reward_function": reward_function, "credit": "team"}
    nothing, fair, everything = (np.mean([run_episode(config, n, s)[0] for s in range(5)]) for n in (0, 3, 9))
    assert fair > max(nothing, everything)


def test_custom_reward_scores_a_fair_share_above_an_empty_request() -> None:
    def even_use(agent_id: str, grant: np.ndarray, fair_share: np.ndarray) -> np.ndarray:
        """Reward resource use and penalise imbalance between resources; amounts must be in fair shares."""
        return 2 * grant / fair_share - grant.std()

    config = {**SMALL, "reward_fn": even_use}
    assert run_episode(config, 3)[0] > run_episode(config, 0)[0]


def test_invalid_actions_are_rejected_and_leave_the_state_unchanged() -> None:
    env = Environment(SMALL)
    before = env.reset(seed=0)
    for actions in ({"agent_0": 1}, dict.fromkeys(before, 10), {**dict.fromkeys(before, 1), "agent_9": 1}):
        with pytest.raises(ActionError, match="agent_"):
            env.step(actions)
    assert all(np.array_equal(row, before[agent]) for agent, row in env.step(None).items())


def test_pool_tracks_allocations_up_to_its_capacity() -> None:
    pool = ResourcePool({"cpu": 100.0, "memory": 50.0})
    assert pool.allocate("cpu", 60.0)
    assert not pool.allocate("cpu", 50.0)
    assert pool.get_utilization() == {"cpu": 0.6, "memory": 0.0}
    assert pool.deallocate("cpu", 70.0) == 60.0
    assert pool.get_available("cpu") == 100.0


def test_topology_reports_connectivity_diameter_and_neighbours() -> None:
    topology = Topology(["a", "b", "c"], [("a", "b")])
    assert not topology.is_connected()
    with pytest.raises(TopologyError, match="connected"):
        topology.get_diameter()
    topology.add_edge("b", "c")
    assert topology.is_connected()
    assert topology.get_diameter() == 2
    assert sorted(topology.get_neighbors("b")) == ["a", "c"]


def test_package_exports_constraints_and_dynamics() -> None:
    env = Environment(SMALL)
    assert isinstance(env.core.constraints, Constraints)
    assert isinstance(Dynamics, type)
