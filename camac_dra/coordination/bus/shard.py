"""The state machine of a shard, which routes messages to a subset of the agents.

Agents are assigned to shards by a hash of their names. This module does no I/O and never reads the clock.

A shard only forwards messages, and keeps no copy of them. A message in transit may be lost when its
recipient registers or moves to another process, when a connection breaks, or when the shard dies. Each
sender therefore keeps its messages until they are acknowledged. After any of these events, senders resend
all unacknowledged messages, and recipients drop the duplicates.

Each process talks to the shards through a *client*. A client numbers its successive connections to a shard,
and each connection is called a *session*. The shard accepts uploads only from the client's latest session.
Messages within a session arrive in order.
"""

import zlib
from collections import deque
from dataclasses import dataclass, field

from camac_dra.coordination.bus.wire import (
    DELIVERED,
    MAX_TRANSFER_BYTES,
    REJECTED,
    Ack,
    Download,
    Hello,
    Offsets,
    Rejection,
    Segment,
    TopicStore,
    Upload,
)

CHALLENGE_SECONDS = 2.0  # time for a live host to answer a ping
DEAD_AFTER_SECONDS = 20.0  # of silence; live clients poll every second
TICK_SECONDS = 0.1
MAX_UNREGISTERED = 10_000  # unregistered agents whose offsets are kept
GONE = "recipient gone"


def shard_of(name: str, num_shards: int) -> int:
    """Return the index of an agent's shard, which is the same in every process."""
    return zlib.crc32(name.encode()) % num_shards


@dataclass(slots=True)
class _Session:
    number: int
    last_seen: float
    out: Download
    segments: deque[Segment] = field(default_factory=deque)  # queued for the agents that the client hosts


@dataclass(slots=True)
class _Recipient:
    """The information that a shard needs to route messages to one agent.

    Attributes:
        host: the client (process) that holds the agent's inbox, or None if there is no such client.
        senders: a flag for each client that has sent messages to the agent. True means that all of that
            client's messages were forwarded to ``host``. False means that some may be missing. The shard asks
            such a client to resend its messages as soon as the agent has a host.
    """

    host: str | None = None  # the client that holds the agent's inbox
    challenged: float | None = None  # when the host was pinged, if a ping is pending
    senders: dict[str, bool] = field(default_factory=dict)


class Shard:
    """One shard's state machine. The ``woken`` set names the clients that have new data to download."""

    def __init__(self, *, now: float, grace: float = 0.0) -> None:
        """Create an empty shard.

        The shard may be replacing one that crashed, so it gives the existing clients ``grace`` seconds to
        reconnect. Two actions are postponed until then: accepting new registrations of agents, and rejecting
        messages addressed to unregistered agents.
        """
        self.woken: set[str] = set()
        self.topics = TopicStore()
        self.published = 0
        self._ready_at = now + grace
        self._next_tick = now
        self._sessions: dict[str, _Session] = {}
        self._recipients: dict[str, _Recipient] = {}
        self._unregistered: dict[str, tuple[str, Offsets]] = {}  # agent -> (last client, final offsets)
        self._adopters: dict[str, str] = {}  # dead sender session -> the client that took over its log

    # -- sessions ----

    def hello(self, now: float, hello: Hello) -> None:
        """Process a client's handshake, which replaces the state of its previous connection."""
        client = hello.client
        self.forget(client)
        self._sessions[client] = _Session(hello.session, now, Download(hello.session))
        for name, offsets in hello.unregistered.items():
            if self._recipient(name).host is None:  # unless the agent has a new host, now or soon
                self._unregistered.setdefault(name, (client, offsets))
        for name in hello.names:
            self._recipient(name)
        for name in hello.hosted:
            if self._recipient(name).host is None:
                self._assign_host(client, name)
            else:
                self._pending_download(client).fenced.append(name)

    def knows(self, client: str, session: int) -> bool:
        """Return whether ``session`` is the number of the client's current connection to this shard."""
        return client in self._sessions and self._sessions[client].number == session

    def alive(self, now: float, client: str, session: int) -> bool:
        """Record a client's heartbeat; return False instead if ``session`` is not its current connection."""
        if known := self.knows(client, session):
            self._sessions[client].last_seen = now
        return known

    def collect(self, client: str) -> Download | None:
        """Return a client's next download (about 4 MiB at most), or None if there is nothing to send."""
        session = self._sessions.get(client)
        if session is None or not (session.out or session.segments):
            return None
        download = session.out
        session.out = Download(session.number)
        budget = MAX_TRANSFER_BYTES
        while session.segments and budget > 0:
            download.segments.append(session.segments.popleft())
            budget -= len(download.segments[-1].run.block)
        if session.segments:
            self.woken.add(client)
        return download

    def tick(self, now: float) -> None:
        """Remove clients that have been silent for too long, and the routes of agents that have left."""
        if now < self._next_tick:
            return
        self._next_tick = now + TICK_SECONDS
        for client, session in list(self._sessions.items()):
            if now - session.last_seen > DEAD_AFTER_SECONDS:
                self.forget(client)
        if now >= self._ready_at:
            for name in self._unregistered.keys() & self._recipients.keys():
                self._request_resend(name)  # the resent messages become dead letters
                del self._recipients[name]

    def forget(self, client: str) -> None:
        """Remove a client that has closed or died.

        Messages to that client's agents wait in their senders' queues until the agents register again.
        """
        self._sessions.pop(client, None)
        self.woken.add(client)
        self.topics.forget_client(client)
        self._adopters = {dead: adopter for dead, adopter in self._adopters.items() if adopter != client}
        for recipient in self._recipients.values():
            recipient.senders.pop(client, None)
            if recipient.host == client:
                recipient.host = None

    # -- recipients ----

    def register(self, now: float, client: str, session: int, name: str) -> str:
        """Try to make a client the *host* of an agent, so that the client receives the agent's messages.

        ``session`` is the number of the connection on which the client sent this request.

        Returns one of these statuses:

        - ``ok``: the client is now the host.
        - ``taken``: another live client is the host.
        - ``wait``: the client should try again. Either the shard is checking whether the current host is
          alive, or the shard has just restarted and is waiting for its clients to reconnect.
        - ``hello``: the connection is out of date, so the client must reconnect by calling `hello`.
        """
        if not self.alive(now, client, session):
            return "hello"
        recipient = self._recipient(name)
        if recipient.host in (None, client):
            status = "ok" if now >= self._ready_at else "wait"
        else:
            status = self._challenge(now, name, recipient)
        if status == "ok":
            self._assign_host(client, name)
        return status

    def _challenge(self, now: float, name: str, recipient: _Recipient) -> str:
        host = recipient.host or ""
        if recipient.challenged is None:
            recipient.challenged = now
            self._pending_download(host).ping = True
        elif self._sessions[host].last_seen > recipient.challenged:
            recipient.challenged = None
            return "taken"
        elif now - recipient.challenged > CHALLENGE_SECONDS:
            self._pending_download(host).fenced.append(name)
            return "ok"
        return "wait"

    def _assign_host(self, client: str, name: str) -> None:
        """Route the agent's messages to ``client``, and ask their senders to resend unacknowledged ones."""
        recipient = self._recipient(name)
        self._drop_queued(name)
        recipient.host = client
        recipient.challenged = None
        self.topics.forget_sender(name, keep_client=client)
        if name in self._unregistered:
            previous_host, self._pending_download(client).unregistered[name] = self._unregistered.pop(name)
            if previous_host != client:
                self._pending_download(previous_host).moved.append(name)
        self._request_resend(name)

    def _drop_queued(self, name: str) -> None:
        """Discard the messages to an agent that are still waiting in this shard to be downloaded."""
        session = self._sessions.get(self._recipient(name).host or "")
        if session is not None:
            session.segments = deque(segment for segment in session.segments if segment.recipient != name)

    def _request_resend(self, name: str) -> None:
        """Ask the clients that have sent messages to an agent to resend any that are unacknowledged."""
        senders = self._recipients[name].senders
        for client in senders:
            senders[client] = False
            self._pending_download(client).resend.append(name)

    def unregister(self, client: str, name: str, offsets: Offsets) -> None:
        """Unregister an agent. Undelivered and future messages to the agent become dead letters."""
        recipient = self._recipient(name)
        if recipient.host in (None, client):
            self._drop_queued(name)
            recipient.host = None
            self.topics.forget_sender(name)
            self._unregistered[name] = client, offsets
            if len(self._unregistered) > MAX_UNREGISTERED:
                del self._unregistered[next(iter(self._unregistered))]

    def recipients(self) -> list[str]:
        """Return the names of all agents known to this shard."""
        return [name for name in self._recipients if name not in self._unregistered]

    def _recipient(self, name: str) -> _Recipient:
        return self._recipients.get(name) or self._recipients.setdefault(name, _Recipient())

    # -- uploads ----

    def push(self, now: float, upload: Upload) -> bool:
        """Process a client's upload, and return whether it was accepted.

        An upload is refused if it was not sent on the client's current connection to this shard. The client
        must then reconnect by calling `hello`.
        """
        client = upload.client
        if not self.alive(now, client, upload.session):
            return False
        for name in upload.names:
            self._recipient(name)
        for ack in upload.acks:
            if self._recipient(ack.recipient).host == client:
                sender = self._adopters.get(ack.sender_session, ack.sender_session)
                self._pending_download(sender).acks.append(ack)
        for segment in upload.segments:
            if segment.run.sender_session != client:
                self._adopters[segment.run.sender_session] = client
            if segment.recipient in self._unregistered and now >= self._ready_at:
                self._pending_download(client).acks.append(self._reject_undelivered(segment))
            else:
                self._forward(client, segment)
        for value in upload.values:
            if self._recipient(value.sender).host in (None, client):  # ignore an agent's former host
                self.topics.put(value)
                self.published += 1
        return True

    def _forward(self, client: str, segment: Segment) -> None:
        """Forward a batch of messages to the client that holds the recipient's inbox.

        Messages must arrive in order. The batch is therefore dropped if any earlier message from the same
        sending client may have been lost. That client later resends all of its unacknowledged messages.
        """
        recipient = self._recipient(segment.recipient)
        host = self._sessions.get(recipient.host or "")
        if host is None:
            recipient.senders[client] = False
        elif segment.starts_resend or recipient.senders.get(client):
            recipient.senders[client] = True
            host.segments.append(segment)
            self.woken.add(recipient.host or "")
        elif client not in recipient.senders:
            recipient.senders[client] = False
            self._pending_download(client).resend.append(segment.recipient)

    def _reject_undelivered(self, segment: Segment) -> Ack:
        """Return an acknowledgement that rejects the undelivered messages of an unregistered recipient."""
        recipient, run, settled, _ = segment
        offsets = self._unregistered[recipient][1]
        delivered = max(settled, offsets[DELIVERED].get(run.sender_session, 0))
        rejections = [
            Rejection(n, reason)
            for sender_session, n, reason in offsets[REJECTED]
            if sender_session == run.sender_session
        ]
        rejections += [Rejection(number, GONE) for number in range(delivered + 1, run.last + 1)]
        return Ack(recipient, run.sender_session, run.last, tuple(rejections))

    def stats(self) -> dict[str, int]:
        """Return this shard's counts of recipients, queued messages and topics."""
        queued = sum(
            segment.run.length for session in self._sessions.values() for segment in session.segments
        )
        return {"recipients": len(self.recipients()), "queued": queued, "topics": len(self.topics)}

    def _pending_download(self, client: str) -> Download:
        """Return a client's next `Download` for the caller to add to, and mark the client as having data."""
        session = self._sessions.get(client)
        if session is None:
            return Download(-1)
        self.woken.add(client)
        return session.out
