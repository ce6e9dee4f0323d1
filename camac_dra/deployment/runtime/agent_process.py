"""The driver's calls to one agent process, which go through Ray or through a local socket."""

from __future__ import annotations

import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

import ray
from ray.exceptions import RayError

from camac_dra.coordination.bus.local_socket import Incoming, LocalSockets, await_replies
from camac_dra.coordination.bus.pickling import dumps
from camac_dra.deployment.runtime.decision import DecisionInputs


@dataclass(slots=True)
class AgentProcess:
    """The state of one agent process: its Ray actor, and the call that it is working on, if any.

    While the socket is connected, the actor is inside one long Ray call, `AgentActor.serve_socket`. Call
    `disconnect` before any other Ray call, which would otherwise wait for that one.
    """

    actor: Any = None
    socket_name: str = ""  # of that actor
    call: Any = None  # the pending `Incoming` or Ray call; None: the process is idle
    called_at: float = 0.0  # when that call was made
    lost_at: float | None = None  # when the process was lost; None once its replacement is ready
    updating: bool = False  # whether its agents have an update with an uncollected result
    _sockets: LocalSockets = field(default_factory=LocalSockets)
    _serving: Any = None  # the long Ray call

    def request_decision(self, inputs: DecisionInputs) -> None:
        """Begin a call through the socket if possible, and otherwise through Ray."""
        request = dumps(inputs, portable=True)
        self.call = self._sockets.send(self.socket_name, request)
        if self.call is None:
            self.disconnect()
            self.call = self.actor.decide_pickled.remote(request)
        elif self._serving is None:
            self._serving = self.actor.serve_socket.remote()
        self.called_at = time.monotonic()

    def follow_failed_reply(self) -> None:
        """If the socket has closed without a reply, await the long Ray call, whose error gives the cause."""
        if isinstance(self.call, Incoming) and self.call.has_failed:
            serving = self._serving
            self.disconnect()
            self.call = serving

    def end_call(self) -> None:
        """Forget the pending call, whether or not it has finished."""
        if isinstance(self.call, Incoming):
            self._sockets.release(self.call)
        self.call = None

    def disconnect(self) -> None:
        """Forget the pending call, and close the socket, which ends the long Ray call."""
        self.end_call()
        self._sockets.close()
        self._serving = None


def await_results(
    processes: Mapping[int, AgentProcess], seconds: float, transfer_seconds: float
) -> dict[int, Any]:
    """Wait at most ``seconds`` for pending calls; return the value or Ray error of each finished one.

    A large reply that keeps arriving through a socket may extend the wait to ``transfer_seconds``.
    """
    started = time.monotonic()
    replies = {key: each.call for key, each in processes.items() if isinstance(each.call, Incoming)}
    await_replies(replies.values(), started + seconds, started + transfer_seconds)
    results = {key: reply.data for key, reply in replies.items() if reply.data is not None}
    for key in replies:
        processes[key].follow_failed_reply()
    if calls := {each.call: key for key, each in processes.items() if not isinstance(each.call, Incoming)}:
        remaining = max(started + seconds - time.monotonic(), 0.0)
        ready, _ = ray.wait(list(calls), num_returns=len(calls), timeout=remaining)
        results.update(zip((calls[call] for call in ready), _fetch_results(ready), strict=True))
    return results


def _fetch_results(refs: list[Any]) -> list[Any]:
    """Return the value or the error of each ready Ray object reference.

    The references are fetched in one batch. If the batch raises an error, they are fetched one by one.
    """
    try:
        return list(ray.get(refs))
    except RayError:
        return [_fetch_result(ref) for ref in refs]


def _fetch_result(ref: Any) -> Any:
    try:
        return ray.get(ref)
    except RayError as error:
        return error
