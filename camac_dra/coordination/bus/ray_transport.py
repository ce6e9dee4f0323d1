"""The Ray transport: the threads that connect a process to the shard actors.

Each process runs two threads per shard, one that pushes and one that polls, so ``send`` never calls Ray.
"""

import logging
import pickle
import threading
import time
from collections.abc import Callable, Sequence
from typing import Any

import ray
from ray.exceptions import ActorDiedError, GetTimeoutError, RayError

from camac_dra.coordination.bus.client import BusClient
from camac_dra.coordination.bus.ray_connection import RayConnection
from camac_dra.coordination.bus.shard import shard_of
from camac_dra.coordination.bus.shard_actor import HELLO_REQUIRED
from camac_dra.coordination.bus.wire import Latest, Slot
from camac_dra.utils.errors import BusArgumentError

POLL_SECONDS = 1.0  # how long a shard holds a poll open when it has no data
CALL_TIMEOUT_SECONDS = 2.5  # needed because a call to a dying actor may hang forever
MAX_POLL_TIMEOUT_SECONDS = 20.0  # the poll timeout doubles after each miss, up to this limit
TIMEOUT_SCALE_BYTES = 2**24  # an upload gets one extra call timeout per this many bytes
RESTART_SECONDS = 10.0  # how long to wait for an actor to restart
REPLY_SECONDS = 0.25  # added to a query's timeout for the reply to arrive
RETRY_SECONDS = 0.05
CHECK_SECONDS = 0.1
BATCH_SECONDS = 0.005  # under load, the delay before each push to collect a larger batch
BUSY_MESSAGES = 32  # a push with more messages than this indicates load
SHUT_DOWN = "ray.shutdown() was called while the bus was open. Close the bus first"
_log = logging.getLogger(__name__)


class RayTransport:
    """Connects one process to the shard actors."""

    def __init__(self, actors: Sequence[Any], *, owner: bool = False, started_ray: bool = False) -> None:
        """Create a transport that connects this process to the given shard actors.

        Two flags control `close`. If ``owner`` is true, `close` kills the actors. If ``started_ray`` is true,
        it shuts Ray down.
        """
        self.client: BusClient
        self.num_shards = len(actors)
        self._actors = list(actors)
        self._owner = owner
        self._started_ray = started_ray
        self._closing = threading.Event()
        self._stopped = False
        self._events = [threading.Event() for _ in actors]
        self._threads: list[threading.Thread] = []
        self._connection = RayConnection(self._interrupt)

    def start(self, client: BusClient) -> None:
        """Attach a client, and start the push and poll threads."""
        self.client = client
        for index in range(len(self._actors)):
            for work in (self._poll, self._push):
                name = f"camac-bus-{work.__name__}-{index}"
                thread = threading.Thread(target=self._run, args=(work, index), name=name, daemon=True)
                thread.start()
                self._threads.append(thread)

    def wake(self, index: int) -> None:
        """Wake the thread that uploads data to the shard with the given index."""
        event = self._events[index]
        if not event.is_set():
            event.set()

    def pump(self, index: int) -> None:
        """Do nothing, because the background threads move the data."""

    # -- the two threads of a shard ----

    def _run(self, work: Callable[[int], None], index: int) -> None:
        """Run a shard's upload or download loop. If `ray.shutdown` ends it, wake all blocked threads."""
        with self._connection.in_use():
            work(index)
        if self._connection.ended:
            self.client.close(SHUT_DOWN)

    def _push(self, index: int) -> None:
        """Send the client's uploads to a shard one at a time, so that they arrive in order."""
        event = self._events[index]
        client = self.client
        busy = False
        while not self._closing.is_set():
            event.wait(CHECK_SECONDS)
            event.clear()
            if self._ray_is_shutting_down():
                return
            if busy:
                time.sleep(BATCH_SECONDS)
            if index == 0:
                client.clean_up(time.monotonic())
            upload = client.collect(index)
            if upload is None:
                busy = False
                continue
            busy = sum(segment.run.length for segment in upload.segments) > BUSY_MESSAGES
            size = sum(len(segment.run.block) for segment in upload.segments)
            try:
                pushed = self._actors[index].push.remote(upload)
                seconds = CALL_TIMEOUT_SECONDS * (1 + size / TIMEOUT_SCALE_BYTES)
                known = self._wait_for_push(pushed, index, upload.session, seconds)
                if client.has_upload(index):
                    event.set()
            except RayError:
                known = False
            if not known and client.links[index].session == upload.session:
                client.suspend(index)  # the polling thread begins a new session

    def _wait_for_push(self, pushed: Any, index: int, session: int, seconds: float) -> bool:
        """Return whether a shard accepts an upload in time, and before the connection ``session`` ends."""
        deadline = time.monotonic() + seconds
        link = self.client.links[index]
        while link.ready and link.session == session and time.monotonic() < deadline:
            if ray.wait([pushed], timeout=RETRY_SECONDS)[0]:
                return bool(ray.get(pushed))
            if self._ray_is_shutting_down():
                break
        return False

    def _poll(self, index: int) -> None:
        actor = self._actors[index]
        client = self.client
        link = client.links[index]
        poll_timeout = CALL_TIMEOUT_SECONDS
        while not self._closing.is_set() and not self._ray_is_shutting_down():
            try:
                if not link.ready:
                    reply = actor.hello.remote(client.begin_session(index))
                    client.activate_session(index, ray.get(reply, timeout=CALL_TIMEOUT_SECONDS))
                reply = actor.poll.remote(client.name, link.session, POLL_SECONDS)
                download = ray.get(reply, timeout=POLL_SECONDS + poll_timeout)
                poll_timeout = CALL_TIMEOUT_SECONDS
                if download == HELLO_REQUIRED:
                    client.suspend(index)
                elif download is not None:
                    client.deliver(index, download)
                if client.has_upload(index):
                    self.wake(index)
            except RayError as error:
                if isinstance(error, GetTimeoutError) and link.ready:
                    # The reply may be large or the network slow.
                    poll_timeout = min(2 * poll_timeout, MAX_POLL_TIMEOUT_SECONDS)
                client.suspend(index)
                if isinstance(error, ActorDiedError) and not self._wait_for_restart(actor):
                    self._close_client(
                        f"the actor for shard {index} has stopped permanently (was the bus closed elsewhere?)"
                    )
                    return
                self._closing.wait(RETRY_SECONDS)

    def _wait_for_restart(self, actor: Any) -> bool:
        """Wait for a dead actor to restart; return whether it did."""
        deadline = time.monotonic() + RESTART_SECONDS
        while not self._ray_is_shutting_down() and not self._closing.is_set() and time.monotonic() < deadline:
            try:
                ray.get(actor.call_shard.remote("stats"), timeout=CALL_TIMEOUT_SECONDS)
                return True
            except ActorDiedError as error:
                if "ray.kill" in str(error) or "out of scope" in str(error) or "owner" in str(error):
                    return False
            except RayError:
                pass
            self._closing.wait(RETRY_SECONDS)
        return False

    def _ray_is_shutting_down(self) -> bool:
        """Return whether `ray.shutdown` has begun. Once it has, no thread may start a new Ray call."""
        return self._connection.ended

    def _interrupt(self) -> None:
        """Close the bus as Ray shuts down. Takes no client lock, because a signal handler may call it."""
        if self._threads:
            self.client.closed = self.client.closed or SHUT_DOWN
        self._stop_threads()

    def _stop_threads(self) -> None:
        """Signal the background threads to stop, and tell each shard that this client has disconnected."""
        running = bool(self._threads) and not self._stopped
        self._stopped = True
        self._closing.set()
        for event in self._events:
            event.set()
        if running:
            for actor in self._actors:
                actor.call_shard.remote("forget", self.client.name)  # wakes the polls too

    def _close_client(self, reason: str) -> None:
        if not self._closing.is_set():
            self._closing.set()
            self.client.close(reason)

    # -- queries ----

    def _query(self, indices: Sequence[int], call: Callable[[int], Any], timeout: float) -> dict[int, Any]:
        """Send an idempotent query to shards, with retries; return the timely replies by shard."""
        with self._connection.in_use():  # around the call: dropping an object reference enters Ray too
            return self._gather(indices, call, timeout)

    def _gather(self, indices: Sequence[int], call: Callable[[int], Any], timeout: float) -> dict[int, Any]:
        links = [self.client.links[index] for index in indices]
        down = any(link.incarnation and not link.ready for link in links)  # if so, expect no reply
        deadline = time.monotonic() + timeout + (0.0 if down else REPLY_SECONDS)
        replies: dict[int, Any] = {}
        missing = list(indices)
        while missing and not self._ray_is_shutting_down():
            requests = {index: call(index) for index in missing}
            self._wait_for(list(requests.values()), deadline)
            if self._ray_is_shutting_down():
                break
            for index, reply in requests.items():
                try:
                    replies[index] = ray.get(reply, timeout=0)
                except RayError as error:
                    if not isinstance(error, GetTimeoutError):
                        _log.debug("Shard %d did not answer: %s", index, error)
            missing = [index for index in missing if index not in replies]
            if time.monotonic() + RETRY_SECONDS > deadline or self._closing.is_set():
                break
            if missing:
                time.sleep(RETRY_SECONDS)
        return replies

    def _wait_for(self, replies: list[Any], deadline: float) -> None:
        """Wait until all ``replies`` are ready, the ``deadline`` passes, or the bus is closed."""
        while True:
            remaining = max(deadline - time.monotonic(), 0.0)
            _, pending = ray.wait(replies, num_returns=len(replies), timeout=min(remaining, CHECK_SECONDS))
            if not pending or remaining <= CHECK_SECONDS or self._closing.is_set():
                return

    def call_shard(self, method: str, *arguments: Any, timeout: float, shard: int | None = None) -> list[Any]:
        """Call a method on one shard or on all of them; return the results that arrive in time."""
        indices = range(self.num_shards) if shard is None else [shard]
        replies = self._query(
            indices, lambda n: self._actors[n].call_shard.remote(method, *arguments), timeout
        )
        return list(replies.values())

    def register(self, index: int, agent_id: str) -> tuple[str, int]:
        """Register an agent with a shard.

        Returns the status from `Shard.register`, and a session number. The client numbers its successive
        connections to the shard, and the session number says on which connection the request was sent.
        """
        session = self.client.links[index].session
        actor = self._actors[index]
        client = self.client.name
        replies = self._query(
            [index], lambda _: actor.register.remote(client, session, agent_id), CALL_TIMEOUT_SECONDS
        )
        return replies.get(index, "wait"), session

    def read_latest(self, slots: Sequence[Slot], at_least: int | None, timeout: float) -> dict[Slot, Latest]:
        """Wait until all given topics have reached version ``at_least``, then return their latest values.

        If the wait exceeds ``timeout`` seconds, the available values are returned anyway. The call to a
        shard also carries the values that this process has not uploaded there yet.
        """
        deadline = time.monotonic() + timeout
        requests: dict[int, list[Slot]] = {}
        for slot in slots:
            requests.setdefault(shard_of(slot[0], self.num_shards), []).append(slot)
        uploads = {index: self.client.collect_values(index) for index in requests}
        self.client.release_values()  # those for other shards

        def exchange(index: int) -> Any:
            remaining = max(deadline - time.monotonic(), 0.0)
            request = uploads[index], requests[index], at_least, remaining
            return self._actors[index].exchange.remote(pickle.dumps(request))

        latest: dict[Slot, Latest] = {}
        try:
            for index, reply in self._query(list(requests), exchange, timeout).items():
                latest.update(zip(requests[index], pickle.loads(reply), strict=True))
                del uploads[index]
        finally:
            for index, upload in uploads.items():
                if upload is not None:
                    self.client.requeue_values(index, upload)
        return latest

    def kill(self, index: int) -> None:
        """Kill an actor to simulate a crash."""
        if not isinstance(index, int) or not 0 <= index < self.num_shards:
            raise BusArgumentError(
                f"number: must be the index of a shard actor (0 to {self.num_shards - 1}), got {index!r}"
            )
        with self._connection.in_use():
            if self._ray_is_shutting_down():
                self.client.check_open()
            ray.kill(self._actors[index], no_restart=False)

    def handle(self) -> list[Any]:
        """Return the actor handles that another process needs to join the bus."""
        return self._actors

    def close(self) -> None:
        """Disconnect from the shards and stop the threads. If this transport owns the actors, kill them."""
        with self._connection.in_use():
            if not self._ray_is_shutting_down():
                self._stop_threads()
            for thread in self._threads:
                if thread is not threading.current_thread():
                    thread.join(POLL_SECONDS + CALL_TIMEOUT_SECONDS)
            if self._owner and not self._ray_is_shutting_down():
                for actor in self._actors:
                    ray.kill(actor, no_restart=True)
        if self._started_ray and not self._ray_is_shutting_down():
            ray.shutdown()
