"""Coordination of in-process agents with each strategy."""

import time
from collections import Counter
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest

from camac_dra.config.config_loader import build_config
from camac_dra.config.validation import validated
from camac_dra.coordination import protocol as module
from camac_dra.coordination.agent import Agent
from camac_dra.coordination.agreement import (
    OBJECTIVES,
    TOPIC,
    Channel,
    Negotiator,
    make_agreement,
    play_together,
)
from camac_dra.coordination.conflict_resolver import ConflictResolver
from camac_dra.coordination.message_bus import MessageBus
from camac_dra.coordination.protocol import STRATEGIES, Protocol
from camac_dra.coordination.scheduler import Scheduler
from camac_dra.environment import Environment
from camac_dra.environment.agreement import in_fair_shares
from camac_dra.utils.errors import ConfigurationError, ProtocolError

SETTINGS = {
    "environment.num_agents": 5,
    "environment.topology": "ring",
    "environment.max_episode_length": 8,
    "environment.credit": "individual",
}
OVERLAPPING = (("one", [0, 1, 2, 3]), ("two", [3, 4, 5, 6]))


class Greedy:
    """A policy that always requests the maximum."""

    def act(self, observation: np.ndarray) -> int:
        return 9


@pytest.fixture
def bus():
    with MessageBus(timeout=1.0, backend="local") as opened:
        yield opened


def make_env(**more) -> Environment:
    return Environment(build_config(None, {**SETTINGS, **more}).environment)


def team(env: Environment, bus: MessageBus, names=None) -> list[Agent]:
    return [Agent(name, env, Greedy(), bus=bus) for name in names or env.agent_ids]


@pytest.mark.parametrize("strategy", STRATEGIES)
def test_protocol_matches_the_agreement_built_into_the_environment(bus, strategy: str) -> None:
    env = make_env()
    agents = team(env, bus)
    protocol = Protocol(strategy)
    section = env.core.config.model_dump()
    full_config = {"environment": section, "coordination": {"protocol": strategy}}
    other = Environment(section, agreement=make_agreement(full_config))
    other.reset()
    for _ in range(3):
        outcome = protocol.coordinate(agents)
        _, rewards, _, info = other.step(dict.fromkeys(env.agent_ids, 9))
        requested = np.array([list(outcome["requests"][name].values()) for name in env.agent_ids])
        expected = np.array([info[name]["requested"] for name in env.agent_ids])
        np.testing.assert_allclose(requested, expected, rtol=1e-9)
        assert outcome["residual"] == 0.0
        assert list(outcome["rewards"].values()) == pytest.approx(list(rewards.values()))
        assert outcome["rounds"] == other.core.agreement.rounds > 0
        assert outcome["messages"] == other.core.agreement.messages > 0


@pytest.mark.slow
@pytest.mark.parametrize("strategy", ["distributed_consensus", "gossip"])
@pytest.mark.parametrize("objective", OBJECTIVES)
@pytest.mark.parametrize("present", [range(7), [0, 2, 3, 6]])
def test_protocol_gives_the_same_result_as_agents_negotiating_over_the_bus(
    bus, strategy: str, objective: str, present
) -> None:
    """Deployed agents negotiate this way, each in its own process."""
    groups = [{"name": name, "agents": members, "limits": {"cpu": 10.0}} for name, members in OVERLAPPING]
    problem = {
        "environment.num_agents": 7,
        "environment.constraints.groups": groups,
        "environment.dynamics.synthetic.load": 20.0,
    }
    env = make_env(**problem)
    core = make_env(**problem).core
    names = [env.agent_ids[number] for number in present]
    outcome = Protocol(strategy, objective=objective).coordinate(team(env, bus, names))

    settings = validated({"coordination": {"protocol": strategy, "objective": objective}}).coordination
    core.reset()
    state = core.state
    homes = {name: name for name in core.agent_ids}
    intended = np.array([list(outcome["intended"][name].values()) for name in names])
    queues = in_fair_shares(state.offer.most[0], core.constraints.fair_share)[list(present)]
    demand = OBJECTIVES[objective].demand(intended, state.weights[0, list(present)], queues)
    gone = frozenset(core.agent_ids) - set(names)
    with MessageBus(backend="local") as other:
        negotiators = [
            Negotiator(Channel([number], homes, TOPIC, other), settings, core.topology, core.constraints)
            for number in present
        ]
        deadline = time.monotonic() + 60.0
        results = play_together(
            negotiator.agree(0, wanted[None], state.capacity[0], deadline, gone=gone)
            for negotiator, wanted in zip(negotiators, demand, strict=True)
        )
    requested = [list(outcome["requests"][name].values()) for name in names]
    np.testing.assert_allclose(requested, np.concatenate([taken for taken, _ in results]), rtol=1e-12)
    assert (np.array(requested) < intended).any()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("strategy", "topology", "rounds", "messages"),
    [
        ("centralized", "grid", 2, 2 * 300),
        ("gossip", "random", 9, 9 * 300),
        ("distributed_consensus", "fully_connected", 1, 300 * 299),
        ("distributed_consensus", "ring", 150, 150 * 2 * 300),
        ("distributed_consensus", "star", 2, 2 * 2 * 299),
        ("distributed_consensus", "tree", 15, 15 * 2 * 299),
    ],
)
def test_agreement_within_one_process_only_simulates_its_message_cost(
    bus, monkeypatch, strategy: str, topology: str, rounds: int, messages: int
) -> None:
    calls = Counter[str]()

    def counted(name: str) -> Callable[..., Any]:
        method = getattr(MessageBus, name)

        def call(*arguments: Any, **more: Any) -> Any:
            calls[name] += 1
            return method(*arguments, **more)

        return call

    for name in ("send", "publish", "latest_many"):
        monkeypatch.setattr(MessageBus, name, counted(name))
    env = make_env(**{"environment.num_agents": 300, "environment.topology": topology})
    agents = team(env, bus)
    protocol = Protocol(strategy)
    for _ in range(3):
        outcome = protocol.coordinate(agents)
    assert (outcome["rounds"], outcome["messages"], outcome["residual"]) == (rounds, messages, 0.0)
    assert calls == {"publish": 300}  # only the periodic state sharing


class Clock:
    """A clock that advances only when a test changes ``now``."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now = 0.0
        monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: self.now))


@pytest.mark.parametrize("strategy", STRATEGIES)
def test_agents_skipped_because_of_the_timeout_are_reported_as_faults(
    bus, monkeypatch, caplog, strategy: str
) -> None:
    clock = Clock(monkeypatch)
    env = make_env()

    class Slow(Greedy):
        def act(self, observation: np.ndarray) -> int:
            clock.now += 1.0
            return super().act(observation)

    agents = [Agent(name, env, Slow(), bus=bus) for name in env.agent_ids]
    protocol = Protocol(strategy, timeout=1.5)
    for decision in range(1, 4):
        outcome = protocol.coordinate(agents)
        assert clock.now == 2.0 * decision  # the second agent was still acting at the timeout
        assert list(outcome["faults"]) == env.agent_ids[2:]
        assert (
            outcome["faults"]["agent_4"]
            == "TimeoutError: the 1.5 s timeout expired before this agent's turn to act"
        )
        assert outcome["residual"] == 0.6
        for resource, capacity in env.resources.capacities.items():
            assert outcome["intended"]["agent_4"][resource] <= capacity / 5 * (1 + 1e-9)
            granted = sum(amounts[resource] for amounts in outcome["allocation"].values())
            assert 0.0 < granted <= capacity * (1 + 1e-9)
    assert "3 agents failed to act and fall back to their fair share" in caplog.text


def test_message_reading_resumes_in_the_next_step_when_time_runs_out(bus, monkeypatch) -> None:
    clock = Clock(monkeypatch)
    env = make_env()
    agents = team(env, bus)
    protocol = Protocol(timeout=4.0)
    for agent in agents:
        agents[0].send_message(agent.id, {"note": "hello"})

        def receive(message: Any, sender: str | None = None, agent: Agent = agent) -> None:
            clock.now += 1.0
            Agent.receive_message(agent, message, sender)

        monkeypatch.setattr(agent, "receive_message", receive)
    assert not protocol.coordinate(agents)["faults"]  # half of the time is left to decide
    assert [len(agent.messages) for agent in agents] == [1, 1, 0, 0, 0]
    protocol.coordinate(agents)
    protocol.coordinate(agents)
    assert [len(agent.messages) for agent in agents] == [1] * 5


def test_topology_changes_apply_to_the_next_agreement(bus) -> None:
    env = make_env(**{"environment.num_agents": 8})
    agents = team(env, bus)
    protocol = Protocol("distributed_consensus")
    before = protocol.coordinate(agents)
    assert (before["rounds"], before["messages"]) == (4, 4 * 2 * 8)
    for number in range(4):
        env.topology.add_edge(f"agent_{number}", f"agent_{number + 4}")
    for each in (protocol, Protocol("distributed_consensus")):
        now = each.coordinate(agents)
        assert (now["rounds"], now["messages"]) == (2, 2 * 2 * 12)


@pytest.mark.parametrize("strategy", STRATEGIES)
def test_allocation_never_exceeds_a_capacity(bus, strategy: str) -> None:
    env = make_env()
    agents = team(env, bus)
    protocol = Protocol(strategy)
    for _ in range(12):  # past the end of an episode
        outcome = protocol.coordinate(agents)
        for resource, capacity in env.resources.capacities.items():
            granted = sum(amounts[resource] for amounts in outcome["allocation"].values())
            assert granted <= capacity * (1 + 1e-9)
    assert all(agent.get_status()["decisions"] == 12 for agent in agents)


@pytest.mark.parametrize("strategy", STRATEGIES)
def test_subset_of_agents_reaches_agreement_even_if_they_are_not_neighbours(bus, strategy: str) -> None:
    env = make_env()  # a ring, in which the two omitted agents separate agent_3 from the others
    agents = team(env, bus, ["agent_0", "agent_1", "agent_3"])
    outcome = Protocol(strategy).coordinate(agents)
    assert outcome["residual"] == 0.0
    assert list(outcome["allocation"]) == ["agent_0", "agent_1", "agent_3"]
    granted = sum(amounts["cpu"] for amounts in outcome["allocation"].values())
    assert env.resources.allocated["cpu"] == pytest.approx(granted)


@pytest.mark.parametrize("answer", ["all of it", None, 99, float("nan"), [1, 2], OSError("no model")])
def test_invalid_action_affects_only_its_own_agent(bus, answer, caplog) -> None:
    class Nonsense:
        def act(self, observation: np.ndarray) -> object:
            if isinstance(answer, Exception):
                raise answer
            return answer

    env = make_env()
    first, *others = env.agent_ids
    agents = [Agent(first, env, Nonsense(), bus=bus), *team(env, bus, others)]
    outcome = Protocol("centralized").coordinate(agents)
    assert list(outcome["faults"]) == [first]
    share = env.core.state.capacity[0, 0] / len(agents)
    requested = np.array(list(outcome["intended"][first].values()))
    assert (requested > 0.0).any()
    assert (requested <= share * (1 + 1e-9)).all()
    assert "their fair share" in caplog.text


def test_messages_are_read_before_agents_act(bus) -> None:
    env = make_env()
    agents = team(env, bus)
    for agent in agents:
        for neighbor in env.topology.get_neighbors(agent.agent_id):
            agent.send_message(neighbor, {"type": "state_update", "data": agent.state})
    Protocol("centralized").coordinate(agents)
    assert all(len(agent.neighbor_states) == 2 for agent in agents)
    assert bus.get_message_queue("agent_0") == []


def test_agents_act_in_the_schedulers_order(bus) -> None:
    env = make_env()
    order: list[str] = []

    class Recording:
        def __init__(self, name: str) -> None:
            self.name = name

        def act(self, observation: np.ndarray) -> int:
            order.append(self.name)
            return 0

    agents = [Agent(name, env, Recording(name), bus=bus) for name in env.agent_ids]
    protocol = Protocol("centralized", scheduler=Scheduler("round_robin"))
    protocol.coordinate(agents)
    protocol.coordinate(agents)
    assert order == [*env.agent_ids, *env.agent_ids[1:], "agent_0"]


def test_synchronize_shares_all_states_with_all_agents(bus) -> None:
    env = make_env()
    agents = team(env, bus)
    protocol = Protocol()
    assert protocol.synchronize()  # no agents yet
    protocol.initiate(agents)
    for number, agent in enumerate(agents):
        agent.update_state(np.full_like(agent.state, number))
    assert protocol.synchronize()
    for agent in agents:
        others = {other.id: other.state for other in agents if other is not agent}
        assert set(agent.neighbor_states) == set(others)  # including non-neighbours
        for name, state in others.items():
            np.testing.assert_array_equal(agent.neighbor_states[name], state)


def test_conflicts_are_resolved_by_the_resolver() -> None:
    protocol = Protocol(resolver=ConflictResolver("equal", 4.0))
    claims = [("a", "cpu", 3.0, 1.0), ("b", "cpu", 9.0, 1.0)]
    assert protocol.resolve_conflicts(claims) == {"a": 2.0, "b": 2.0}


def test_initiate_returns_false_if_there_are_no_agents(bus) -> None:
    protocol = Protocol()
    assert not protocol.initiate()
    assert protocol.coordinate([])["allocation"] == {}
    assert protocol.initiate(team(make_env(), bus))
    assert protocol.initiate()


def test_invalid_agents_and_settings_are_rejected(bus) -> None:
    one = make_env()
    two = make_env()
    agents = team(one, bus, ["agent_0"])
    with MessageBus(backend="local") as other:
        with pytest.raises(ProtocolError, match="they use 2 environments and 2 buses"):
            Protocol().coordinate([*agents, *team(two, other, ["agent_1"])])
    with pytest.raises(ProtocolError, match="must not contain duplicates, got"):
        Protocol().coordinate([*agents, *agents])
    with pytest.raises(ProtocolError, match=r"got 'gosip'\. Did you mean 'gossip'"):
        Protocol("gosip")
    with pytest.raises(ProtocolError, match="scheduler must be a Scheduler, got 'random'"):
        Protocol(scheduler="random")
    with pytest.raises(ConfigurationError, match=r"coordination\.message_timeout: "):
        Protocol(timeout=0.0)


def test_agents_can_be_closed_after_the_bus_is_closed() -> None:
    env = make_env()
    with MessageBus(backend="local") as bus:
        agents = team(env, bus)
        protocol = Protocol("centralized")
        protocol.coordinate(agents)
    for agent in agents:
        agent.close()
    assert env.agents == {}
