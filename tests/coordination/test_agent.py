"""In-process agents: acting, messaging and input validation."""

import numpy as np
import pytest
import torch

from camac_dra.config.config_loader import build_config
from camac_dra.coordination import agent as module
from camac_dra.coordination.agent import Agent
from camac_dra.coordination.message_bus import MessageBus
from camac_dra.environment import Environment
from camac_dra.models import AttentionNetwork, DQNAgent, JointPolicy
from camac_dra.models.factory import make_actor
from camac_dra.models.team import PolicyMapping
from camac_dra.utils.errors import AgentError, ModelError

RING = {"num_agents": 4, "topology": "ring"}


@pytest.fixture
def bus():
    with MessageBus(timeout=1.0, backend="local") as opened:
        yield opened


@pytest.fixture
def env():
    settings = {"environment.num_agents": 4, "environment.topology": "ring"}
    return Environment(build_config(None, settings).environment)


def team(env: Environment, bus: MessageBus) -> list[Agent]:
    size = env.observation_space.shape[0]
    model = DQNAgent(size, int(env.action_space.n), seed=0)
    return [Agent(name, env, model, bus=bus) for name in env.agent_ids]


def test_actions_chosen_by_agents_can_be_passed_to_environment_step(env, bus) -> None:
    agents = team(env, bus)
    assert list(env.agents.values()) == agents
    observations = env.step(None)
    actions = {agent.id: agent.act(observations[agent.id]) for agent in agents}
    assert all(type(action) is int for action in actions.values())
    env.step(actions)
    np.testing.assert_array_equal(agents[1].state, observations["agent_1"])
    assert agents[0].get_status()["decisions"] == 1


def test_agent_accepts_every_supported_kind_of_model(env, bus) -> None:
    size = env.observation_space.shape[0]
    actions = int(env.action_space.n)
    observation = env.reset()["agent_0"]
    plain = torch.nn.Linear(size, actions)

    class Fixed:
        def act(self, observation: np.ndarray) -> int:
            return 3

    models = [AttentionNetwork(input_dim=size, num_heads=8), plain, Fixed(), DQNAgent(size, actions)]
    for name, model in zip(env.agent_ids, models, strict=True):
        assert env.action_space.contains(Agent(name, env, model, bus=bus, seed=1).act(observation))
    assert env.agents["agent_2"].act(observation) == 3
    with torch.no_grad():
        assert env.agents["agent_1"].act(observation) == int(plain(torch.from_numpy(observation)).argmax())


def test_state_update_messages_reach_neighbours(env, bus) -> None:
    agents = team(env, bus)
    agents[0].update_state(np.full_like(agents[0].state, 2.0))
    assert agents[0].neighbors == ["agent_1", "agent_3"]
    for neighbor in agents[0].neighbors:
        assert agents[0].send_message(neighbor, {"type": "state_update", "data": agents[0].state})
    assert agents[1].poll(timeout=1.0) == 1
    np.testing.assert_array_equal(agents[1].neighbor_states["agent_0"], agents[0].state)
    assert agents[2].poll() == 0
    assert agents[0].get_status()["sent"] == 2
    assert agents[0].get_status()["not_sent"] == 0


class TickingClock:
    """A clock that advances by one second on every read."""

    def __init__(self) -> None:
        self.now = 0.0

    def time(self) -> float:
        self.now += 1.0
        return self.now


def filled_state(agent: Agent, number: float) -> np.ndarray:
    return np.full_like(agent.state, number)


def known_states(agent: Agent) -> dict[str, float]:
    """Return the first element of each neighbour state that an agent knows."""
    return {name: float(state[0]) for name, state in agent.neighbor_states.items()}


def test_neighbours_see_published_states_every_sync_interval(bus) -> None:
    env = Environment({"environment": RING, "coordination": {"sync_interval": 3}})
    agents = team(env, bus)
    assert agents[0].get_status()["known_states"] == 0
    for step in range(5):
        for agent in agents:
            agent.update_state(filled_state(agent, step))
    for agent in agents:
        assert known_states(agent) == dict.fromkeys(agent.neighbors, 3.0)
        status = agent.get_status()
        assert (status["known_states"], status["neighbors"], status["received"]) == (2, 2, 0)


def test_rejoining_agent_exchanges_states_with_its_neighbours(bus) -> None:
    env = Environment({"environment": RING, "coordination": {"sync_interval": 3}})
    agents = team(env, bus)
    for agent in agents:
        agent.update_state(filled_state(agent, 1.0))
    agents[1].close()
    agents[1].update_state(filled_state(agents[1], 2.0))
    assert "agent_1" not in bus.broadcast("agent_0", {"note": "who is there?"})
    back = Agent("agent_1", env, agents[1].model, bus=bus)
    assert known_states(back) == {"agent_0": 1.0, "agent_2": 1.0}
    for step in range(3):  # one sync interval, so that every agent publishes again
        for agent in (back, *agents[::2]):
            agent.update_state(filled_state(agent, 5.0 + step))
    assert known_states(agents[0])["agent_1"] == 5.0
    assert set(known_states(back).values()) == {7.0}


def test_agents_in_other_processes_share_states_over_the_bus(bus, monkeypatch) -> None:
    monkeypatch.setattr(module, "time", TickingClock())
    first, second = (Environment(RING) for _ in range(2))  # each process has its own environment
    model = DQNAgent(64, 10, seed=0)
    reader = Agent("agent_0", first, model, bus=bus)
    other = Agent("agent_1", second, model, bus=bus)
    for number in (1.0, 2.0):
        other.update_state(filled_state(other, number))
    assert known_states(reader) == {"agent_1": 1.0}
    other.share_state()
    assert known_states(reader) == {"agent_1": 2.0}  # even though the reader has published nothing
    reader.receive_message({"type": "state_update", "data": filled_state(reader, 3.0)}, "agent_1")
    assert known_states(reader) == {"agent_1": 3.0}  # the more recent state wins
    other.update_state(filled_state(other, 4.0))
    other.share_state()
    assert known_states(reader) == {"agent_1": 4.0}


def test_agents_keep_acting_after_the_bus_is_closed(env) -> None:
    with MessageBus(backend="local") as bus:
        agents = team(env, bus)
    for agent in agents:
        agent.act(filled_state(agent, 1.0))
        assert agent.get_status()["decisions"] == 1


def test_agent_stores_messages_that_are_not_state_updates(env, bus) -> None:
    agents = team(env, bus)
    agents[0].send_message("agent_1", {"note": "hello"})
    assert agents[1].poll(timeout=1.0) == 1
    assert list(agents[1].messages) == [("agent_0", {"note": "hello"})]
    agents[1].receive_message({"note": "by hand"})
    assert agents[1].messages[-1] == (None, {"note": "by hand"})


def test_invalid_message_becomes_a_dead_letter_and_the_agent_continues(env, bus) -> None:
    agents = team(env, bus)
    agents[0].send_message("agent_1", {"type": "state_update", "data": "no numbers"})
    agents[0].send_message("agent_1", {"note": "fine"})
    while agents[1].get_status()["received"] < 1:
        assert agents[1].poll(timeout=1.0)
    bus.flush(1.0)
    (letter,) = bus.dead_letters("agent_0")
    assert letter.message == {"type": "state_update", "data": "no numbers"}
    assert "state_update data must be numeric" in letter.reason
    assert agents[1].get_status()["rejected"] == 1


def test_recreating_agents_in_a_new_environment_closes_the_old_agents(env, bus) -> None:
    """This happens when a notebook cell is run twice."""
    again = Environment(env.config)
    model = DQNAgent(env.observation_space.shape[0], 10)
    before = [Agent(name, env, model, bus=bus) for name in env.agent_ids]
    after = [Agent(name, again, model, bus=bus) for name in again.agent_ids]
    assert (env.agents, list(again.agents.values())) == ({}, after)
    assert after[0].send_message(after[1].id, {"for": "the new one"})
    assert after[1].poll(timeout=1.0)
    assert not before[1].messages


def test_replacement_agent_keeps_working_when_the_old_agent_is_closed_twice(env, bus, caplog) -> None:
    before = team(env, bus)
    for agent in before:
        agent.close()
    after = team(env, bus)
    for agent in before:
        agent.close()
    assert list(env.agents.values()) == after
    assert after[0].send_message(after[1].id, {"for": "the new one"})
    assert after[1].poll(timeout=1.0)
    for agent in after:
        agent.close()
    team(Environment(env.config), bus)
    assert not caplog.messages  # no agent had to be closed automatically


def test_user_topic_named_state_is_separate_from_the_shared_agent_state(env, bus) -> None:
    agents = team(env, bus)[:2]
    elsewhere = Environment(env.config)
    agents[0].close()
    other = Agent("agent_0", elsewhere, agents[0].model, bus=bus)
    bus.publish("agent_0", "state", {"mine": 1})
    assert known_states(agents[1]) == {}
    other.act(filled_state(other, 2.0))
    assert bus.latest("agent_0", "state") == (1, {"mine": 1})
    agents[1].neighbor_states = {}
    agents[1].share_state()
    assert known_states(agents[1]) == {"agent_0": 2.0}


def test_close_removes_the_agent_from_environment_and_bus(env, bus) -> None:
    agents = team(env, bus)
    agents[3].close()
    agents[3].close()
    assert list(env.agents) == ["agent_0", "agent_1", "agent_2"]
    assert bus.broadcast("agent_0", {"note": "hello"}) == ["agent_1", "agent_2"]
    Agent("agent_3", env, agents[0].model, bus=bus)


@pytest.mark.parametrize(
    ("state", "message"),
    [
        (np.zeros(3), r"agent_0: state must have the shape \(64,\), got \(3,\)"),
        ("full", "agent_0: state must be an array of numbers, got 'full'"),
        (np.full(64, np.nan), r"agent_0: state must be finite, got nan at \[0\]"),
    ],
)
def test_invalid_state_is_rejected_and_the_old_state_is_kept(
    env, bus, state: np.ndarray, message: str
) -> None:
    agent = team(env, bus)[0]
    before = agent.state
    for act in (agent.update_state, agent.act):
        with pytest.raises(AgentError, match=message):
            act(state)
    assert agent.state is before


def test_invalid_arguments_are_rejected(env, bus) -> None:
    size = env.observation_space.shape[0]
    actions = int(env.action_space.n)
    with pytest.raises(AgentError, match=r"got 'agent_9'\. Did you mean"):
        Agent("agent_9", env, DQNAgent(size, actions), bus=bus)
    Agent("agent_0", env, DQNAgent(size, actions), bus=bus)
    with pytest.raises(AgentError, match=r"'agent_0' is already in use in this environment\. Close the"):
        Agent("agent_0", env, DQNAgent(size, actions), bus=bus)
    with pytest.raises(ModelError, match=f"do not match the action space Discrete.{actions}."):
        Agent("agent_1", env, DQNAgent(size, actions + 1), bus=bus)
    assert list(env.agents) == ["agent_0"]
    model = DQNAgent(size, actions)
    for options, message in (
        ({"bus": "bus"}, "bus must be a MessageBus, got 'bus'"),
        ({"bus": bus, "keep_messages": -1}, "keep_messages must be a whole number of at least 0, got -1"),
        ({"bus": bus, "seed": "x"}, "seed must be a whole number of at least 0, .* got 'x'"),
    ):
        with pytest.raises(AgentError, match=message):
            Agent("agent_1", env, model, **options)
    with pytest.raises(AgentError, match="env must be an Environment, got None"):
        Agent("agent_1", None, model, bus=bus)
    assert list(env.agents) == ["agent_0"]
    with pytest.raises(AgentError, match="message must be a dict, got str"):
        env.agents["agent_0"].receive_message("hello")


def test_recurrent_policy_resets_its_hidden_state_each_episode(env, bus):
    team = PolicyMapping.of(env.core)
    policy = JointPolicy([make_actor(build_config(None, {"model.recurrent_size": 4}), team)], team)
    agents = [Agent(name, env, policy, bus=bus) for name in env.agent_ids]

    def hidden_states_after(steps):
        observations = env.reset(seed=0)
        for _ in range(steps):
            observations, *_ = env.step({agent.id: agent.act(observations[agent.id]) for agent in agents})
        return policy.memory.clone()

    first, third, first_again = map(hidden_states_after, (1, 3, 1))
    assert first.abs().sum(dim=2).all()  # no agent has cleared another's
    assert not torch.equal(first, third)
    assert torch.equal(first, first_again)


def test_recurrent_policy_is_refused_on_a_copy_of_the_environment(env, bus):
    team = PolicyMapping.of(env.core)
    policy = JointPolicy([make_actor(build_config(None, {"model.recurrent_size": 4}), team)], team)
    observation = env.reset(seed=0)["agent_0"]
    agent = Agent("agent_0", env, policy, bus=bus)
    agent.act(observation)
    with pytest.raises(AgentError, match=r"only once per step.*deploy_agent"):
        agent.act(observation)


@pytest.mark.parametrize(
    ("override", "expected"),
    [
        (lambda self, message: self.heard.append(message), {"offer": 5}),
        (lambda self, message, sender: self.heard.append(sender), "agent_0"),
        (lambda self, sender_id, message: self.heard.append(message), {"offer": 5}),
        (lambda self, message, *, sender=None: self.heard.append(sender), "agent_0"),
        (lambda self, message, *, sender_id: self.heard.append(sender_id), "agent_0"),
    ],
)
def test_override_of_receive_message_gets_the_message_whatever_its_signature(override, expected):
    listener = type("Listener", (Agent,), {"receive_message": override, "heard": [], "act": lambda *_: 0})
    with MessageBus(backend="local") as own_bus:
        agent = listener("agent_0", Environment({}), None, bus=own_bus)
        agent.send_message("agent_0", {"offer": 5})
        agent.poll()
        assert (agent.heard, agent.get_status()["received"]) == ([expected], 1)


def test_asynchronous_receive_message_is_an_error_and_no_delivery(caplog):
    class Waiting(Agent):
        async def receive_message(self, message):
            pass

    with MessageBus(backend="local") as own_bus:
        agent = Waiting("agent_0", Environment({}), DQNAgent(64, 10), bus=own_bus)
        agent.send_message("agent_0", {})
        agent.poll()
        assert agent.get_status()["rejected"] == 1
    assert "Waiting.receive_message is never awaited" in caplog.text


def test_own_select_action_is_called_without_exploration():
    class Exploring(DQNAgent):
        def select_action(self, state, epsilon=1.0):
            return super().select_action(state, epsilon)

    with MessageBus(backend="local") as own_bus:
        agent = Agent("agent_0", Environment({}), Exploring(64, 10, seed=0), bus=own_bus)
        assert len({agent.act(np.ones(64)) for _ in range(20)}) == 1
