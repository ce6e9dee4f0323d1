"""Customisations of the classes in `camac_dra.coordination`."""

import contextlib
import itertools
import time
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest import mock

import numpy as np
import torch

from camac_dra.coordination import Agent, ConflictResolver, MessageBus, Protocol, Scheduler, StateSync
from camac_dra.coordination.bus.wire import DELIVERED, REJECTED
from camac_dra.environment import Environment
from camac_dra.models import AttentionNetwork, DQNAgent
from tests.customisations.table import Reached, Subject

PROBLEM = {"num_agents": 4, "weights": [1, 2, 5, 9], "topology": "ring", "seed": 0}
ONES = np.ones(64, np.float32)
NOTE = {"offer": 5}
CLAIMS = [("a", "cpu", 4.0, 1.0), ("b", "cpu", 5.0, 3.0)]
NAMES = ["a", "b", "c", "d", "e"]


def local_bus(kind: type = MessageBus, **options: Any) -> MessageBus:
    return kind(**{"backend": "local", "timeout": 0.01, **options})


def constant(action: int) -> Any:
    return SimpleNamespace(act=lambda observation: action)


def waited(call: Any) -> int:
    """Return the ticks of a virtual clock that a call waits for. Each look at the clock is one tick."""
    ticks = itertools.count()
    clock = SimpleNamespace(monotonic=lambda: 0.02 * next(ticks), sleep=time.sleep)
    with contextlib.ExitStack() as stack:
        for module in ("message_bus", "bus.opening", "bus.inbox"):
            stack.enter_context(mock.patch(f"camac_dra.coordination.{module}.time", clock))
        stack.enter_context(contextlib.suppress(TimeoutError))
        call()
    return next(ticks)


# Agent


def agent_arguments() -> dict[str, Any]:
    return {"agent_id": "agent_0", "env": Environment(PROBLEM), "model": constant(9), "bus": local_bus()}


def in_team(one: Agent) -> Any:
    """Coordinate the agent with a neighbour that writes to it, and return their messages and states."""
    other = Agent("agent_1", one.env, constant(9), bus=one.bus)
    protocol = Protocol()
    for number in range(2):
        other.send_message(one.id, {"number": number})
    intended = protocol.coordinate([one, other])["intended"]
    protocol.synchronize()
    return intended, list(one.messages), one.neighbor_states, other.neighbor_states, one.get_status()


def known(one: Agent, call: Any) -> Any:
    """Make a call after two other agents have published and written, and return messages and states."""
    others = [Agent(name, one.env, constant(0), bus=one.bus) for name in ("agent_1", "agent_2")]
    for other in others:
        other.update_state(ONES)
        other.send_message(one.id, NOTE)
    call()
    return (
        one.state,
        list(one.messages),
        one.neighbor_states,
        [one.bus.get_message_queue(a.id) for a in others],
    )


def with_model(**methods: Any) -> Any:
    return lambda custom: agent.build(
        model=type("Mine", (DQNAgent,), methods if custom else {})(64, 10, hidden_sizes=[4], seed=0)
    ).act(ONES)


def with_own_act(custom: bool) -> Any:
    kind = type("Mine", (torch.nn.Linear,), {"act": lambda self, observation: 0} if custom else {})
    return agent.build(model=kind(64, 10)).act(ONES)


def with_added_head(custom: bool) -> Any:
    one = agent.build(model=AttentionNetwork(64, seed=0), seed=1 + custom)
    return [one.act(row) for row in np.eye(64, dtype=np.float32)[:12]]


def after_sharing(one: Agent) -> Any:
    one.share_state()
    return Agent("agent_1", one.env, constant(0), bus=one.bus).neighbor_states


agent = Subject(Agent, in_team, agent_arguments)
agent.constructor(agent_id="agent_2", model=constant(0), keep_messages=1)
agent.row(
    "__init__(env)", lambda custom: in_team(agent.build(env=Environment({**PROBLEM, "seed": int(custom)})))
)
agent.row(
    "__init__(bus)",
    lambda custom: agent.build(bus=local_bus(max_queue_size=1 + custom)).bus.send_many("a", [("b", {})] * 2),
)
agent.row("__init__(seed)", with_added_head)
agent.row("__init__(model)", with_model(select_action=lambda self, state, epsilon: -1))
agent.row("__init__(model)", with_model(get_q_values=lambda self, state: -DQNAgent.get_q_values(self, state)))
agent.row("__init__(model)", with_own_act, warns="does not call Mine.act")
agent.override("act update_state share_state read_states poll receive_message")
agent.override("close", lambda one: repr(Agent(one.id, Environment(PROBLEM), constant(0), bus=one.bus)))
agent.called_by_users("send_message get_status")
agent.results("infos")
agent.assign("model", constant(0))
agent.assign("state", ONES, after_sharing)
agent.assign("state", "idle", warns="state is overwritten by each observation")
agent.assign("messages", lambda _: [("earlier", NOTE)])
agent.assign("neighbor_states", lambda _: {"agent_9": ONES})
for name, value in {"id": "other", "agent_id": "other", "env": None, "bus": None}.items():
    agent.assign(name, value, repr, refused=f"Agent.{name} cannot be changed")
agent.call("act", {"observation": ONES}, known, observation=2 * ONES)
agent.call("update_state", {"new_state": ONES}, known, new_state=2 * ONES)
agent.call("read_states", {"agent_ids": []}, known, agent_ids=["agent_2"])
agent.call(
    "send_message", {"recipient_id": "agent_1", "content": NOTE}, known, recipient_id="agent_2", content={}
)
agent.call("receive_message", {"message": NOTE}, known, message={}, sender_id="agent_1")
agent.call("poll", {}, known, max_messages=1)
agent.call("poll", {}, lambda _, call: waited(call), timeout=0.05)


# Protocol


def team(**settings: Any) -> list[Agent]:
    env, bus = Environment({**PROBLEM, **settings}), local_bus()
    return [Agent(name, env, constant(9), bus=bus) for name in env.agent_ids]


def coordinated(one: Protocol, agents: list[Agent] | None = None) -> Any:
    agents = agents or team()
    return [one.coordinate(agents) for _ in range(6)]


def with_change(name: str, value: Any) -> Any:
    """Return a row that assigns an attribute between two steps of the same agents."""

    def run(custom: bool) -> Any:
        one, agents = Protocol(), team()
        one.coordinate(agents)
        if custom:
            setattr(one, name, value)
        return coordinated(one, agents)

    return run


def initiate_without_arguments(self: Protocol) -> bool:
    raise Reached


def with_edited_resolver(custom: bool) -> Any:
    one = Protocol()
    if custom:
        one.resolver.strategy = "first_come"
    return coordinated(one)


def with_own_step(custom: bool) -> Any:
    methods = {"step": lambda self, actions: self.observations()} if custom else {}
    env = type("Mine", (Environment,), methods)(PROBLEM)
    return coordinated(Protocol(), [agent.build(env=env)])


def with_resolver(one: Protocol) -> Any:
    one.resolver = "proportional"
    return coordinated(one)


protocol = Subject(Protocol, coordinated)
protocol.constructor(strategy="centralized", objective="weighted", timeout=1e-9, resolver="priority")
protocol.constructor(scheduler=Scheduler("priority", slots=1))
protocol.row(
    "__init__(objective)",
    lambda custom: coordinated(Protocol(), team(agreement="weighted" if custom else None)),
)
protocol.row(
    "__init__(objective)",
    lambda custom: coordinated(Protocol(objective="weighted", resolver="drf" if custom else None)),
    warns="objective: has no effect",
)
for name, value in {
    "strategy": "centralized",
    "resolver": "priority",
    "scheduler": Scheduler("priority", slots=1),
}.items():
    protocol.row(name, with_change(name, value))
protocol.row("strategy", with_change("strategy", "auction"), refused="strategy must be one of")
protocol.row(
    "resolver", with_change("resolver", SimpleNamespace(resolve=dict)), warns="ignores SimpleNamespace"
)
protocol.row("resolver", with_edited_resolver)
protocol.row("coordinate(agents)", with_own_step, warns="not by Mine.step")
protocol.override("initiate")
protocol.override("initiate", by=initiate_without_arguments)
protocol.override("initiate", by=lambda self: False, refused="returned False")
protocol.override("resolve_conflicts", with_resolver)
protocol.override("resolve_conflicts", warns="only if the protocol has a resolver")
protocol.called_by_users("coordinate synchronize")
protocol.row("initiate(agents)", lambda custom: Protocol().initiate(team() if custom else None))
protocol.row("coordinate(agents)", lambda custom: Protocol().coordinate(team()[custom:]))
protocol.call("resolve_conflicts", {"conflicts": []}, conflicts=CLAIMS)


# ConflictResolver


def in_environment(one: ConflictResolver) -> Any:
    env = Environment({**PROBLEM, "mechanism": one})
    env.reset()
    return [env.step(dict.fromkeys(env.agent_ids, 9))[3]["agent_0"]["granted"] for _ in range(6)]


def with_own_strategy(custom: bool) -> Any:
    kind = type("Mine", (ConflictResolver,), {"get_available_strategies": lambda self: ["mine"]})
    return kind("mine" if custom else "equal").strategy


resolver = Subject(
    ConflictResolver, lambda one: [one.resolve(CLAIMS) for _ in range(20)], lambda: {"seed": 0}
)
resolver.constructor(strategy="equal", capacity=1.0, seed=1)
resolver.row(
    "__init__(capacity)",
    lambda custom: in_environment(ConflictResolver("equal", 1.0 if custom else None)),
    warns="capacity applies only if you call resolve",
)
resolver.assign("strategy", "equal")
resolver.row(
    "strategy",
    lambda custom: type("Mine", (ConflictResolver,), {"strategy": "equal"} if custom else {})().strategy,
)
resolver.override("resolve resolve_all capacity_for", in_environment)
resolver.row("get_available_strategies", with_own_strategy)
for method in ("resolve", "resolve_all", "capacity_for"):
    resolver.call(method, {"conflicts": CLAIMS}, conflicts=CLAIMS[:1])


# Scheduler

scheduler = Subject(
    Scheduler, lambda one: [one.schedule(NAMES) for _ in range(3)], lambda: {"order": "random", "seed": 0}
)
scheduler.constructor(order="round_robin", slots=2, seed=1)
scheduler.row(
    "__init__(seed)", lambda custom: Scheduler(seed=0 if custom else None).order, warns="seed: has no"
)
scheduler.assign("order", "round_robin")
scheduler.assign("order", "fastest", refused="order must be one of")
scheduler.override("schedule", lambda one: coordinated(Protocol(scheduler=one)))
scheduler.call("schedule", {"agents": NAMES}, agents=NAMES[1:])
scheduler.row(
    "schedule(priorities)", lambda custom: Scheduler("priority").schedule(NAMES, priorities={"e": custom + 0})
)
scheduler.row(
    "schedule(priorities)",
    lambda custom: Scheduler().schedule(NAMES, priorities={"e": 1} if custom else None),
    warns="priorities: have no effect",
)


# StateSync


def sync_arguments() -> dict[str, Any]:
    bus = local_bus()
    bus.publish("b", "shared state", NOTE)
    return {"agent_id": "a", "bus": bus}


def ticked(one: StateSync, call: Any = None) -> Any:
    one.update({"load": 1})
    result = one.tick(10, ["b"]) if call is None else call()
    return result, one.get("a"), one.get("b"), one._bus.latest("a", "shared state")


sync = Subject(StateSync, ticked, sync_arguments)
sync.constructor(agent_id="c", sync_interval=3, topic="other")
sync.row("__init__(bus)", lambda custom: ticked(sync.build(**({"bus": local_bus()} if custom else {}))))
sync.assign("sync_interval", 3)
sync.assign("agent_id", "c", lambda _: None, refused="StateSync.agent_id cannot be changed")
sync.override("share read")
sync.called_by_users("update get tick")
sync.call("update", {"state": {}}, ticked, state=NOTE)
sync.call("get", {"agent_id": "a"}, ticked, agent_id="b")
sync.call("tick", {"step": 0}, ticked, step=1, others=["b"])
sync.call("read", {"others": []}, ticked, others=["b"])


# MessageBus


def traffic(one: MessageBus, call: Any = None) -> Any:
    """Make a call on a bus with messages, values and dead letters, and return all that it then holds."""
    one.register("b", acknowledge="manual")
    for sender in "ac":
        one.send(sender, "b", {"from": sender})
        one.publish(sender, "topic", {"from": sender})
    one.register("gone")
    one.unregister("gone")
    one.send("a", "gone", NOTE)
    result = call and call()
    queues = {name: [(e.sender, e.message) for e in one.receive_envelopes(name, timeout=0)] for name in "abc"}
    values = one.latest_many([(sender, topic) for sender in "ac" for topic in ("topic", "other")])
    if isinstance(result, list):
        result = [getattr(each, "message", each) for each in result]
    return result, queues, values, one.stats(shards=False), [each.reason for each in one.dead_letters()]


def blocked(one: MessageBus, call: Any) -> Any:
    one.send_many("a", [("b", NOTE)] * 1000)
    return waited(call)


def with_agent(one: MessageBus) -> Any:
    member = agent.build(bus=one)
    Agent("agent_3", Environment(PROBLEM), constant(0), bus=one).act(ONES)
    member.send_message(member.id, {"type": "state_update", "data": "text"})
    member.poll()
    member.act(ONES)
    member.close()
    return member.neighbor_states


def handled(custom: bool, change: str) -> Any:
    """Receive two messages with manual acknowledgement, with one argument changed if ``custom``."""
    one = local_bus()
    change = change if custom else ""
    one.register("b", acknowledge="auto" if change == "register(acknowledge)" else "manual")
    one.register("c")
    one.send_many("a", [("b", {"number": 0}), ("b", {"number": 1})])
    first = one.receive_envelopes("b", 1)[0]
    marks = one.marks("c" if change == "marks(agent_id)" else "b")
    second = one.receive_envelopes("b", 1)[0]
    one.reject(
        second if change == "reject(envelope)" else first, "why" if change == "reject(reason)" else "no"
    )
    one.acknowledge(
        "c" if change == "acknowledge(agent_id)" else "b", None if change == "acknowledge(marks)" else marks
    )
    return one.stats()["outstanding"], one.dead_letters()


def restarted(custom: bool) -> Any:
    one = local_bus()
    one.send("a", "b", NOTE)
    marks = {DELIVERED: {one._client.name: 1}, REJECTED: []}
    one.register("b", marks=marks if custom else None)
    return one.receive("b", 0)


def journaled(custom: bool) -> Any:
    local_bus(journal="journal" if custom else None).send("a", "b", NOTE)
    return len(list(Path().rglob("*")))


SEND = {"sender_id": "a", "recipient_id": "b", "message": NOTE}
PUBLISH = {"sender_id": "a", "topic": "topic", "message": NOTE}
bus = Subject(MessageBus, with_agent, lambda: {"backend": "local", "timeout": 0.01})
bus.constructor(lambda one: waited(lambda: one.receive("a")), timeout=0.1)
bus.constructor(lambda one: one.send_many("a", [("b", NOTE)] * 2), max_queue_size=1)
bus.row("__init__(journal)", journaled)
bus.row(
    "__init__(num_shards)", lambda custom: local_bus(num_shards=1 + custom).num_shards, warns="num_shards"
)
bus.needs_ray("__init__(backend) kill_shard(number) latest_many(at_least) latest_many(timeout)")
bus.override("register unregister send receive_envelopes reject publish latest_many")
bus.override("receive", warns="receive is not called by receive_envelopes")
bus.override("send", lambda one: one.broadcast("a", NOTE), warns="send is not called by broadcast")
bus.override("send", lambda one: one.send_many("a", []), warns="send is not called by send_many")
bus.called_by_users("send_many broadcast acknowledge marks get_message_queue batched latest")
bus.called_by_users("flush stats dead_letters kill_shard close")
bus.call("send", SEND, traffic, sender_id="c", recipient_id="c", message={})
bus.call("send", SEND, blocked, timeout=0.2)
bus.call("send_many", {"sender_id": "a", "items": [("b", NOTE)]}, traffic, sender_id="c", items=[])
bus.call("send_many", {"sender_id": "a", "items": [("b", NOTE)]}, blocked, timeout=0.2)
bus.call("broadcast", {"sender_id": "a", "message": NOTE}, traffic, sender_id="c", message={})
bus.call("flush", {}, blocked, timeout=0.2)
for method in ("receive", "receive_envelopes"):
    bus.call(method, {"agent_id": "b"}, traffic, agent_id="c")
    bus.call(method, {"agent_id": "c"}, blocked, timeout=0.2)
bus.call("receive_envelopes", {"agent_id": "b"}, traffic, max_messages=1)
bus.call("get_message_queue", {"agent_id": "b"}, traffic, agent_id="c")
bus.call("register", {"agent_id": "d"}, lambda one, call: call() or one.broadcast("a", NOTE), agent_id="e")
bus.call("unregister", {"agent_id": "a"}, traffic, agent_id="c")
bus.row("register(marks)", restarted)
for member in ("register(acknowledge)", "marks(agent_id)", "reject(envelope)", "reject(reason)"):
    bus.row(member, lambda custom, member=member: handled(custom, member))
for member in ("acknowledge(agent_id)", "acknowledge(marks)"):
    bus.row(member, lambda custom, member=member: handled(custom, member))
bus.call("publish", PUBLISH, traffic, sender_id="c", topic="other", message={}, version=7)
bus.call("latest", {"sender_id": "a", "topic": "topic"}, traffic, sender_id="c", topic="other")
bus.call("latest_many", {"keys": []}, traffic, keys=[("a", "topic")])
bus.call("stats", {}, shards=False)
bus.call("dead_letters", {}, traffic, sender_id="c")

SUBJECTS = [agent, protocol, resolver, scheduler, sync, bus]
