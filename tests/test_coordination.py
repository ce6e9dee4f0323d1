"""The main guarantees of the coordination package. Detailed tests are in ``tests/coordination``."""

from collections.abc import Iterator
from typing import Any

import numpy as np
import pytest

from camac_dra.coordination import Agent, ConflictResolver, MessageBus, Protocol, Scheduler, StateSync
from camac_dra.environment import Environment

PROBLEM = {"num_agents": 4, "topology": "ring", "max_episode_length": 10}


class GreedyPolicy:
    """A policy that always requests the maximum."""

    def act(self, observation: np.ndarray) -> int:
        return 9


@pytest.fixture
def bus() -> Iterator[MessageBus]:
    with MessageBus(timeout=1.0, backend="local") as opened:
        yield opened


def team(bus: MessageBus) -> list[Agent]:
    env = Environment(PROBLEM)
    return [Agent(agent_id, env, GreedyPolicy(), bus=bus) for agent_id in env.agent_ids]


def test_messages_arrive_once_and_in_order(bus: MessageBus) -> None:
    for agent_id in ("a", "b", "c"):
        bus.register(agent_id)
    assert bus.send("a", "b", {"number": 1})
    assert bus.send("a", "b", {"number": 2})
    assert bus.get_message_queue("b") == [{"number": 1}, {"number": 2}]
    assert [bus.receive("b"), bus.receive("b")] == [{"number": 1}, {"number": 2}]
    assert bus.receive("b", timeout=0.0) is None
    assert sorted(bus.broadcast("a", {"hello": True})) == ["b", "c"]
    assert bus.receive("c") == {"hello": True}


def test_agents_exchange_states_by_message(bus: MessageBus) -> None:
    first, second, *_ = agents = team(bus)
    observations = first.env.step(None)
    assert [agent.act(observations[agent.id]) for agent in agents] == [9] * 4
    first.send_message(second.id, {"type": "state_update", "data": first.state})
    second.poll(timeout=1.0)
    np.testing.assert_array_equal(second.neighbor_states[first.id], first.state)
    assert second.get_status()["received"] == 1


@pytest.mark.parametrize("strategy", ["centralized", "distributed_consensus", "gossip"])
def test_agreed_requests_and_grants_fit_the_capacity(bus: MessageBus, strategy: Any) -> None:
    agents = team(bus)
    protocol = Protocol(strategy)
    assert protocol.initiate(agents)
    for _ in range(12):  # beyond the end of an episode
        outcome = protocol.coordinate(agents)
        for resource, capacity in agents[0].env.resources.capacities.items():
            asked = sum(amounts[resource] for amounts in outcome["requests"].values())
            assert asked <= capacity * 1.01
            assert sum(a[resource] for a in outcome["allocation"].values()) <= capacity * (1 + 1e-9)
    assert protocol.synchronize()


@pytest.mark.parametrize("strategy", ["centralized", "distributed_consensus", "gossip"])
def test_residual_is_near_zero_when_all_agents_agree(bus: MessageBus, strategy: Any) -> None:
    """All agents act in time here, so their requests add up to the capacity or to their full demand."""
    outcome = Protocol(strategy).coordinate(team(bus))
    assert outcome["residual"] <= 0.01


def test_shares_from_every_conflict_strategy_fit_the_capacity() -> None:
    conflict = [("a", "cpu", 6.0, 1.0), ("b", "cpu", 6.0, 3.0)]
    for strategy in ConflictResolver().get_available_strategies():
        shares = ConflictResolver(strategy).resolve(conflict)
        assert shares.keys() == {"a", "b"}
        assert 0.0 < sum(shares.values()) <= 6.0 * (1 + 1e-9)


def test_scheduler_gives_every_agent_a_turn() -> None:
    scheduler = Scheduler("round_robin", slots=1)
    assert [scheduler.schedule(["a", "b"]) for _ in range(3)] == [[("a",)], [("b",)], [("a",)]]


def test_state_sync_delivers_the_state_of_one_agent_to_another(bus: MessageBus) -> None:
    first = StateSync("a", bus)
    second = StateSync("b", bus)
    first.update({"load": 0.5})
    first.tick(0, ["b"])
    second.tick(0, ["a"])
    assert second.get("a") == {"load": 0.5}
