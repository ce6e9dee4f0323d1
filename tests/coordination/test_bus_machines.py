"""The bus's state machines keep the delivery guarantee under arbitrary crashes, reordering and loss."""

import pickle

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from camac_dra.coordination.bus.outbox import encode
from tests.coordination.bus_world import World

AGENTS = "abc"
SHARDS = 2
CAPACITY = 5
agents = st.sampled_from(AGENTS)
shards = st.integers(0, SHARDS - 1)


class BusMachine(RuleBasedStateMachine):
    """Three agents with one process each, on two shards, with queues of five messages."""

    def __init__(self) -> None:
        super().__init__()
        self.world = World(AGENTS, SHARDS, CAPACITY)

    @rule(sender=agents, recipient=agents, count=st.integers(1, 4))
    def send(self, sender: str, recipient: str, count: int) -> None:
        for _ in range(count):
            self.world.send(sender, recipient)

    @rule(agent=agents, max_count=st.integers(1, 4), reject=st.booleans())
    def handle(self, agent: str, max_count: int, reject: bool) -> None:
        self.world.handle(agent, max_count, reject)

    @rule(agent=agents)
    def snapshot(self, agent: str) -> None:
        self.world.snapshot(agent)

    @rule(agent=agents, number=shards)
    def push(self, agent: str, number: int) -> None:
        self.world.push(agent, number)

    @rule(agent=agents, number=shards)
    def deliver_upload(self, agent: str, number: int) -> None:
        self.world.deliver_upload(agent, number)

    @rule(agent=agents, number=shards)
    def deliver_download(self, agent: str, number: int) -> None:
        self.world.deliver_download(agent, number)

    @rule(seconds=st.sampled_from([0.1, 1.5, 30.0]))
    def pass_time(self, seconds: float) -> None:
        self.world.pass_time(seconds)

    @rule()
    def deliver_everything(self) -> None:
        for agent in AGENTS:
            for number in range(SHARDS):
                self.world.push(agent, number)
                self.world.deliver_upload(agent, number)
        for agent in AGENTS:
            for number in range(SHARDS):
                self.world.deliver_download(agent, number)

    @rule(number=shards)
    def kill_shard(self, number: int) -> None:
        self.world.kill_shard(number)

    @rule(agent=agents)
    def kill_agent(self, agent: str) -> None:
        self.world.kill_agent(agent)

    @rule(agent=agents)
    def leave_and_return(self, agent: str) -> None:
        self.world.leave_and_return(agent)

    @rule(agent=agents, number=shards)
    def lose_connection(self, agent: str, number: int) -> None:
        """Lose the data in flight while both ends stay alive."""
        self.world.processes[agent].in_flight[number].clear()
        self.world.connect(agent, number)

    @rule(agent=agents, number=shards)
    def connect(self, agent: str, number: int) -> None:
        if not self.world.processes[agent].core.links[number].ready:
            self.world.connect(agent, number)

    @invariant()
    def every_queue_is_bounded(self) -> None:
        """A process holds at most five unacknowledged messages per recipient."""
        for process in self.world.processes.values():
            assert all(queue.outstanding <= CAPACITY for queue in process.core.outbox.queues.values())

    def teardown(self) -> None:
        self.world.heal()
        assert self.world.unsettled() == 0
        self.world.check()


TestBusMachine = pytest.mark.slow(BusMachine.TestCase)
TestBusMachine.settings = settings(max_examples=60, stateful_step_count=60, deadline=None)


def test_rejected_message_is_redelivered_if_the_recipient_crashes_before_acknowledging() -> None:
    """If the recipient crashes before acknowledging, the message is redelivered, so it cannot be dead yet."""
    machine = BusMachine()
    machine.send(sender="a", recipient="a", count=2)
    machine.deliver_everything()
    machine.lose_connection(agent="a", number=1)
    machine.handle(agent="a", max_count=1, reject=True)
    machine.deliver_everything()
    machine.kill_agent(agent="a")
    machine.teardown()


def test_rejected_message_becomes_a_dead_letter_once_acknowledged() -> None:
    machine = BusMachine()
    machine.send(sender="a", recipient="b", count=2)
    machine.deliver_everything()
    machine.handle(agent="b", max_count=1, reject=True)
    machine.snapshot(agent="b")
    machine.deliver_everything()
    assert len(machine.world.processes["a"].core.outbox.dead_letters()) == 1
    machine.kill_agent(agent="b")
    machine.teardown()


def test_delivery_continues_after_a_disconnected_agent_acknowledges_messages() -> None:
    machine = BusMachine()
    machine.send(sender="c", recipient="c", count=1)
    machine.world.heal_connections()
    machine.handle(agent="c", max_count=1, reject=False)
    machine.send(sender="b", recipient="c", count=4)
    for number in range(SHARDS):
        machine.lose_connection(agent="c", number=number)
    machine.send(sender="a", recipient="c", count=3)
    machine.snapshot(agent="c")
    machine.send(sender="c", recipient="c", count=1)
    machine.teardown()


def test_reregistered_agent_receives_no_duplicates() -> None:
    machine = BusMachine()
    for agent in AGENTS:
        machine.send(sender="a", recipient=agent, count=1)
    machine.world.heal_connections()
    for agent in AGENTS:
        machine.handle(agent=agent, max_count=1, reject=False)
        machine.leave_and_return(agent=agent)
    for number in range(SHARDS):
        machine.kill_shard(number=number)
    machine.teardown()


def test_unacknowledged_messages_survive_repeated_sender_crashes() -> None:
    """The sender crashes twelve times before the recipient acknowledges anything."""
    world = World("ab", 1, 100)
    for _ in range(12):
        world.send("a", "b")
        world.heal_connections()
        world.handle("b", 100)
        world.kill_agent("a")
    world.connect("b", 0)
    world.heal()
    world.check()


def test_restarted_sender_can_overwrite_its_published_value_with_a_lower_version() -> None:
    """A restarted agent's value is visible at once, even with a lower version (from a slow clock, say)."""
    world = World("ab", 1, 100)
    for sender_session, version in enumerate([1000, 1]):
        world.processes["a"].core.publish("a", "state", encode({"session": sender_session}), version)
        world.heal_connections()
        ((seen_version, value),) = filter(None, world.shards[0].topics.read([("a", "state")]))
        assert (seen_version, pickle.loads(value)) == (version, {"session": sender_session})
        world.kill_agent("a")


def test_state_is_resent_to_a_restarted_shard_in_bounded_batches() -> None:
    """Each upload and download stays small, however much data is pending."""
    world = World("ab", 1, 1000)
    large = encode({"x": b"z" * 2**20})
    core = world.processes["a"].core
    for number in range(40):
        core.publish("a", f"topic {number}", large, 1)
        core.outbox.send("a", "b", [large])
    world.heal_connections()
    world.kill_shard(0)
    world.connect("a", 0)
    world.connect("b", 0)
    uploads = 0
    while (upload := core.collect(0)) is not None:
        assert len(pickle.dumps(upload)) < 7 * 2**20
        assert uploads or (upload.segments and upload.values), "the first upload carries both kinds"
        world.shards[0].push(world.now, upload)
        uploads += 1
    assert uploads > 10
    answers = 0
    while (answer := world.shards[0].collect(world.processes["b"].core.name)) is not None:
        assert len(pickle.dumps(answer)) < 6 * 2**20
        answers += len(answer.segments)
    assert answers == 40
    assert len(world.shards[0].topics) == 40


def test_bus_frees_its_records_of_agents_that_unregister() -> None:
    world = World("ab", 1, 1000)
    core = world.processes["b"].core
    sizes = []
    for number in range(300):
        name = f"guest {number}"
        core.outbox.send("b", name, [encode({})])
        core.outbox.send(name, "a", [encode({"from": name, "value": 0})])
        core.publish(name, "state", encode({}), 1)
        world.heal_connections()
        world.shards[0].unregister(core.name, name, core.unregister(name))
        if number % 100 == 99:
            world.heal()
            world.pass_time(10.0)
            world.pass_time(10.0)
            shard_stats = world.shards[0].stats()
            sizes.append(
                (len(core.outbox.queues), len(core.outbox.names), len(core.topics), shard_stats["recipients"])
            )
    assert sizes == [sizes[0]] * 3
