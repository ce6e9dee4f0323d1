"""Detection of silent Ray actors, for libraries that wait for their actors without a deadline.

Ray takes up to a minute to notice a lost machine, and never notices a suspended process. A call cannot tell
either from a busy actor, because it queues behind the actor's work. The watch therefore checks each actor's
gRPC server, which answers whatever the actor's Python code is doing. Killing an actor ends all waits for it.
"""

import errno
import logging
import socket
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor

import ray
from ray.actor import ActorHandle

from camac_dra.cluster.nodes import node_name
from camac_dra.cluster.ray_internals import ActorRecord, actor_id, job_actors, kill_actor
from camac_dra.cluster.ray_session import HTTP2_PREFACE
from camac_dra.cluster.ray_settings import unresponsive_nodes

CHECK_INTERVAL = 2.0  # seconds
ANSWER_TIMEOUT = 4.0  # seconds
EXIT_NOTICE = 1.0  # seconds for Ray to record the end of a process
MAX_MISSED = 4  # consecutive checks that an actor may leave unanswered
PLACEMENT_TIMEOUT = 600.0  # seconds for Ray to find room for an actor, before `ActorWatch.started`
LOCAL_ERRORS = {errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM}  # which say nothing of an actor

logger = logging.getLogger(__name__)


class ActorWatch:
    """A thread that watches the actors that this process creates from now until `started`.

    A silent actor is killed, and Ray restarts it if it may. Once an essential actor is lost, all essential
    actors are killed, because they may be waiting for each other. Until `started`, every actor is essential.

    Attributes:
        lost: a description of the first essential actor that was lost, or None.
        restarts: how often Ray has restarted each actor, by id.
    """

    def __init__(self, role: Callable[[ActorRecord], str], essential: Callable[[ActorRecord], bool]) -> None:
        """Start watching. ``role`` returns an actor's name for messages, such as ``a learner``."""
        self.lost: str | None = None
        self.restarts = Counter[str]()
        self._role = role
        self._essential = essential
        self._earlier = {actor.id for actor in job_actors()}
        self._ids: set[str] | None = None  # known once `started`
        self._nodes = {node["NodeID"]: node_name(node) for node in ray.nodes() if node["Alive"]}
        self._responsive = self._nodes.keys() - unresponsive_nodes()
        self._first_places: dict[str, str] = {}  # by id; Ray forgets where a restarted actor was
        self._missed = Counter[str]()
        self._placement_deadline = time.monotonic() + PLACEMENT_TIMEOUT
        self._closed = threading.Event()
        self._thread = threading.Thread(target=self._watch, name="actor watch", daemon=True)
        self._thread.start()

    def started(self, latecomers: Iterable[ActorHandle] = ()) -> None:
        """Limit the watch to the actors that exist now, and ``latecomers``, which Ray may not list yet."""
        self._ids = {actor.id for actor in self._actors()} | set(map(actor_id, latecomers))

    def first_loss(self, known_restarts: Mapping[str, int] | None = None) -> str | None:
        """Describe an actor that has died or does not answer now; None if all is well.

        ``known_restarts`` counts, by id, the deaths that the caller has dealt with.
        """
        actors = self._actors()
        silent = _silent(actors)
        known = Counter(known_restarts)
        died = [a for a in actors if a.was_lost and (a.dead or a.restarts > known[a.id])]
        missing = died + silent
        missing.sort(key=self._essential, reverse=True)
        return self.lost or (self._describe(missing[0], missing[0] in silent) if missing else None)

    def kill_unavailable(self) -> None:
        """Kill the actors that are silent or have no process, so that an orderly shutdown skips them."""
        _kill(actor for actor in self._actors() if self._missed[actor.id] or not actor.port)

    def kill_all(self) -> None:
        """Kill all actors. Another thread may be waiting for them."""
        _kill(self._actors())

    def close(self) -> None:
        """Stop watching."""
        self._closed.set()
        self._thread.join(2 * ANSWER_TIMEOUT)

    def _actors(self) -> list[ActorRecord]:
        ids = self._ids
        own = [actor for actor in job_actors() if actor.is_own]
        actors = [a for a in own if (a.id not in self._earlier if ids is None else a.id in ids)]
        for actor in actors:
            if actor.port:
                self._first_places.setdefault(actor.id, self._place(actor))
        return actors

    def _watch(self) -> None:
        while not self._closed.wait(CHECK_INTERVAL) and self._ids != set() and ray.is_initialized():
            try:
                self._check()
            except Exception:  # a wait without the watch might never end
                logger.debug("A check of the actors has failed", exc_info=True)

    def _check(self) -> None:
        starting = self._ids is None
        actors = self._actors()
        self.restarts = Counter({actor.id: actor.restarts for actor in actors})
        silent = _silent(actors)
        self._missed = Counter({actor.id: self._missed[actor.id] + 1 for actor in silent})
        essential = [actor for actor in actors if starting or self._essential(actor)]
        for actor in actors:
            gone = self._missed[actor.id] >= MAX_MISSED
            if actor in essential and (gone or actor.was_lost):
                self.lost = self.lost or self._describe(actor, gone)
            elif self._missed[actor.id] == MAX_MISSED:
                logger.warning("Replacing %s", self._describe(actor, silent=True))
                kill_actor(actor.id, restart=True)
            elif starting and not actor.port and not actor.dead and self._room_is_gone():
                self.lost = self.lost or f"{self._role(actor)}, for which no machine has room"
        if self.lost:
            _kill(essential)

    def _room_is_gone(self) -> bool:
        dead = {node["NodeID"] for node in ray.nodes() if not node["Alive"]}
        return bool(dead & self._responsive) or time.monotonic() > self._placement_deadline

    def _place(self, actor: ActorRecord) -> str:
        return f" on {self._nodes.get(actor.node_id, actor.host)}"

    def _describe(self, actor: ActorRecord, silent: bool) -> str:
        if silent:
            return f"{self._role(actor)}{self._place(actor)}, which does not respond"
        return f"{self._role(actor)}{self._first_places.get(actor.id, '')}, which has died"


def silent_actors(handles: Sequence[ActorHandle]) -> list[ActorHandle]:
    """Return the actors that leave two checks unanswered. A busy actor answers, however long it works."""
    ids = set(map(actor_id, handles))
    suspects = [actor for actor in job_actors() if actor.id in ids] if ids else []
    silent = {actor.id for actor in _silent(_silent(suspects))}
    return [handle for handle in handles if actor_id(handle) in silent]


def _kill(actors: Iterable[ActorRecord]) -> None:
    for actor in actors:
        if not actor.dead:
            kill_actor(actor.id, restart=False)


def _silent(actors: Sequence[ActorRecord]) -> list[ActorRecord]:
    """Return the actors that should have a process, but do not answer."""
    running = [actor for actor in actors if actor.port and not actor.dead]
    deadline = time.monotonic() + EXIT_NOTICE
    with ThreadPoolExecutor(128) as pool:
        suspects = [actor for actor, up in zip(running, pool.map(_answers, running), strict=True) if not up]
    return _without_exits(suspects, deadline) if suspects else []


def _without_exits(suspects: list[ActorRecord], deadline: float) -> list[ActorRecord]:
    """Drop the actors that have ended without being lost, as after an error in the constructor.

    Their ports close before Ray lists them as dead, so wait for its verdict until the ``deadline``.
    """
    while True:
        records = job_actors()
        if time.monotonic() >= deadline or not any(actor in records for actor in suspects):
            exits = {actor.id for actor in records if actor.dead and not actor.was_lost}
            return [actor for actor in suspects if actor.id not in exits]
        time.sleep(EXIT_NOTICE / 20.0)


def _answers(actor: ActorRecord) -> bool:
    """Return whether an actor's server reacts at all. With TLS, it does so by closing the connection.

    Connecting is not enough, because the kernel does that for a suspended process.
    """
    try:
        with socket.create_connection((actor.host, actor.port), ANSWER_TIMEOUT) as connection:
            connection.sendall(HTTP2_PREFACE)
            connection.recv(64)
    except OSError as error:
        return isinstance(error, ConnectionResetError) or error.errno in LOCAL_ERRORS
    return True
