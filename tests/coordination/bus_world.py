"""A simulation of processes and shards, without I/O or clocks, in which anything can crash at any moment.

The simulated network delivers one upload or download at a time, in the order that the test chooses, and loses
data in flight when either end dies. Recipients keep a snapshot (their handled messages and offsets), and
senders keep a journal. Both survive a crash.
"""

import pickle
from collections import defaultdict
from typing import Any

from camac_dra.coordination.bus.client import NO_OFFSETS, BusClient
from camac_dra.coordination.bus.outbox import encode, pack
from camac_dra.coordination.bus.shard import Shard
from camac_dra.coordination.bus.wire import EnvelopeRun, Upload
from tests.coordination.message_histories import History

GRACE = 1.0


class Journal:
    """An in-memory stand-in for one process's journal."""

    def __init__(self) -> None:
        self.messages: dict[Any, dict[int, Any]] = defaultdict(dict)

    def add(self, recipient: str, sender_session: str, first: int, envelopes: Any) -> None:
        self.messages[recipient, sender_session].update(enumerate(envelopes, first))

    def settle(self, recipient: str, sender_session: str, offset: int) -> None:
        log = self.messages[recipient, sender_session]
        for number in [number for number in log if number <= offset]:
            del log[number]

    def streams(self) -> list[tuple[str, list[EnvelopeRun], int]]:
        return [
            (
                recipient,
                [EnvelopeRun(sender_session, min(log), len(log), pack([log[n] for n in sorted(log)]))],
                min(log) - 1,
            )
            for (recipient, sender_session), log in self.messages.items()
            if log
        ]


class Process:
    """One process: a client, and the agents that it hosts."""

    def __init__(self, world: World, name: str, journal: Journal) -> None:
        self.world = world
        self.journal = journal
        self.core = BusClient(name, len(world.shards), world.max_queue_size, lambda shard: None, journal)
        self.in_flight: list[list[Upload]] = [[] for _ in world.shards]


class World:
    """A set of agents with one process each. ``processes`` is keyed by agent name."""

    def __init__(self, agents: str, num_shards: int, max_queue_size: int) -> None:
        self.max_queue_size = max_queue_size
        self.now = 0.0
        self.names = 0
        self.shards = [self._new_shard(0.0) for _ in range(num_shards)]
        self.history = History()
        self.processes: dict[str, Process] = {}
        self.handled: dict[str, list[tuple[str, int]]] = {agent: [] for agent in agents}  # (sender, value)
        self.snapshots: dict[str, tuple[int, dict[str, Any]]] = {}  # (number handled, offsets)
        self.values: dict[tuple[str, str], int] = defaultdict(int)
        for agent in agents:
            self._start(agent, Journal())

    def _name(self) -> str:
        self.names += 1
        return f"{self.names:06d}"

    def _new_shard(self, grace: float) -> Shard:
        return Shard(now=self.now, grace=grace)

    def _start(self, agent: str, journal: Journal) -> None:
        process = self.processes[agent] = Process(self, self._name(), journal)
        for stream in journal.streams():
            process.core.outbox.adopt(*stream)
        for number in range(len(self.shards)):
            self.connect(agent, number)
        self.register(agent)

    def register(self, agent: str) -> None:
        core = self.processes[agent].core
        count, offsets = self.snapshots.get(agent, (0, NO_OFFSETS))
        self.handled[agent] = self.handled[agent][:count]
        inbox = core.open_inbox(agent, False, offsets)
        link = core.links[inbox.shard]
        shard = self.shards[inbox.shard]
        status = "wait"
        while status != "ok":
            status = shard.register(self.now, core.name, link.session, agent)
            assert status in ("ok", "wait"), status
            self.now += 0.5
        assert core.confirm_registration(inbox, link.session)

    # -- events ----

    def connect(self, agent: str, number: int) -> None:
        """Start a new session, discarding any uploads from the previous one."""
        process = self.processes[agent]
        process.in_flight[number].clear()
        self.shards[number].hello(self.now, process.core.begin_session(number))
        process.core.activate_session(number)

    def kill_shard(self, number: int) -> None:
        self.shards[number] = self._new_shard(GRACE)
        for process in self.processes.values():
            process.in_flight[number].clear()
            process.core.suspend(number)

    def kill_agent(self, agent: str) -> None:
        """Kill a process; another one takes over its agent, its snapshot and its journal."""
        process = self.processes.pop(agent)
        self.record_dead_letters(process)
        self._start(agent, process.journal)

    def leave_and_return(self, agent: str) -> None:
        """Unregister an agent and register it again in the same process, without offsets."""
        core = self.processes[agent].core
        number = core.inboxes[agent].shard
        if not core.links[number].ready:
            self.connect(agent, number)
        count = len(self.handled[agent])
        offsets = core.inboxes[agent].offsets()
        self.shards[number].unregister(core.name, agent, core.unregister(agent))
        self.snapshots[agent] = count, NO_OFFSETS
        self.register(agent)
        self.snapshots[agent] = count, offsets  # for a restart in another process

    def send(self, sender: str, recipient: str) -> bool:
        value = self.values[sender, recipient]
        payload = encode({"from": sender, "value": value})
        if not self.processes[sender].core.outbox.send(sender, recipient, [payload]):
            return False
        self.values[sender, recipient] += 1
        self.history.sent(sender, recipient, value)
        return True

    def handle(self, agent: str, max_count: int, reject: bool = False) -> None:
        """Receive messages into the agent's state, rejecting the last one if ``reject`` is set."""
        core = self.processes[agent].core
        inbox = core.inboxes[agent]
        deliveries = inbox.take(max_count)
        for delivery in deliveries:
            message = pickle.loads(delivery.envelope[1])
            if reject and delivery is deliveries[-1]:
                inbox.reject(delivery, "no")
            else:
                self.handled[agent].append((message["from"], message["value"]))

    def snapshot(self, agent: str) -> None:
        """Save the agent's state with its offsets, then acknowledge."""
        core = self.processes[agent].core
        inbox = core.inboxes[agent]
        self.snapshots[agent] = len(self.handled[agent]), inbox.offsets()
        inbox.confirm(None)
        core.schedule_acks(inbox)

    def push(self, agent: str, number: int) -> None:
        """Start the next upload, unless one is still in flight."""
        process = self.processes[agent]
        upload = None if process.in_flight[number] else process.core.collect(number)
        if upload is not None:
            process.in_flight[number].append(upload)

    def deliver_upload(self, agent: str, number: int) -> None:
        """Deliver the upload that is in flight."""
        process = self.processes[agent]
        if process.in_flight[number]:
            upload = process.in_flight[number].pop()
            if not self.shards[number].push(self.now, upload):
                process.core.suspend(number)

    def deliver_download(self, agent: str, number: int) -> None:
        process = self.processes[agent]
        if process.core.links[number].ready:
            download = self.shards[number].collect(process.core.name)
            if download is not None:
                process.core.deliver(number, download)

    def pass_time(self, seconds: float) -> None:
        """Advance the clock for all shards and processes."""
        self.now += seconds
        for shard in self.shards:
            for process in self.processes.values():
                session = process.core.links[self.shards.index(shard)].session
                shard.alive(self.now, process.core.name, session)
            shard.tick(self.now)
        for process in self.processes.values():
            process.core.clean_up(self.now)

    # -- final checks ----

    def unsettled(self) -> int:
        return sum(process.core.stats()["outstanding"] for process in self.processes.values())

    def record_dead_letters(self, process: Process) -> None:
        for letter in process.core.outbox.dead_letters():
            assert letter.message is not None
            self.history.dead(letter.sender, letter.recipient, letter.message["value"])

    def heal_connections(self) -> None:
        """Reconnect all clients, and deliver the pending uploads and downloads."""
        for _ in range(3):
            for agent, process in self.processes.items():
                for number, link in enumerate(process.core.links):
                    if not link.ready:
                        self.connect(agent, number)
                    self.push(agent, number)
                    while process.in_flight[number]:
                        self.deliver_upload(agent, number)
                    self.deliver_download(agent, number)

    def heal(self) -> None:
        """Run until all messages are delivered, handled and acknowledged."""
        for _ in range(60):
            self.heal_connections()
            for agent in self.processes:
                self.handle(agent, 1000)
                self.snapshot(agent)
            if not self.unsettled() and not any(
                p.core.has_upload(n) for p in self.processes.values() for n in (0, 1)
            ):
                return
            self.pass_time(0.5)

    def check(self) -> None:
        """Assert that the handled messages satisfy the delivery guarantee."""
        for process in self.processes.values():
            self.record_dead_letters(process)
        for agent, handled in self.handled.items():
            for sender, value in handled:
                self.history.received(sender, agent, value)
        report = self.history.check()
        assert report.ok, str(report)
