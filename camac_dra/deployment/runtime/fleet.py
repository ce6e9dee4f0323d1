"""Starts, queries, supervises and stops the agent processes on a Ray cluster."""

import contextlib
import pickle
import time
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

import numpy as np
import ray
from ray import cloudpickle
from ray.exceptions import GetTimeoutError, RayActorError, RayError, RayTaskError

from camac_dra.coordination.bus.pickling import dumps
from camac_dra.coordination.message_bus import MessageBus
from camac_dra.deployment.learning.background import LearningProgress
from camac_dra.deployment.learning.store import LearningStore
from camac_dra.deployment.runtime.decision import AgentAnswer, DecisionInputs
from camac_dra.deployment.runtime.host import AgentActor, HostSpec
from camac_dra.deployment.runtime.placement import Placement, is_head_reachable, usable_cores
from camac_dra.deployment.runtime.plant_thread import count_problem
from camac_dra.training.worker_start import constructor_failure
from camac_dra.utils.errors import FleetError

_MIN_CONCURRENT_STARTS = 4  # lower bound on the limit of concurrent process starts
_PROBE_AFTER_SECONDS = 1.0  # seconds without an answer after which a process's node is checked
_PROGRESS_SECONDS = 5.0  # seconds between startup progress messages
_POLL_SECONDS = 0.05  # seconds between two checks for a replacement
_RESTART_DELAY = 5.0  # seconds between attempts to restart a failing process
_ROLE = "an agent process"


@dataclass(slots=True)
class _Process:
    """The state of one agent process: its Ray actor, and the remote call that it is working on, if any."""

    actor: Any = None
    call: Any = None  # pending start or decision; None: the process is idle
    called_at: float = 0.0  # when that call was made
    lost_at: float | None = None  # when the process was lost; None once its replacement is ready
    updating: bool = False  # whether its agents have an update with an uncollected result


class Fleet:
    """A pool of Ray actors that host agents. Each actor is one process.

    Every wait has a timeout, and an actor's death never raises an exception in the caller. A process has at
    most one pending call, so a busy process is sent no new call. A dead, unreachable or hung process is
    replaced, on another node if possible. If the constructor of a replacement raises, so does `supervise`.

    Calling `close` stops all actors. Not thread-safe.

    Attributes:
        deaths: number of processes that had to be replaced.
        recoveries: seconds from each loss until the new process was ready.
        problems: counts of the errors raised by processes.
        on_answer: a callback for every answer and the index of its process, even if the answer is too late.
        on_loss: a callback for the index of every process that is lost.
        replaces: whether a lost process is replaced.
    """

    def __init__(
        self,
        specs: Sequence[HostSpec],
        bus: MessageBus,
        hang_timeout: float,
        start_timeout: float,
        say: Callable[[str], None] = lambda text: None,
        learning: LearningStore | None = None,
    ) -> None:
        """Start an actor per spec and wait until all are up.

        Actors start a few at a time, since further concurrent starts would only compete for cores.

        Args:
            specs: the startup arguments of each process.
            bus: the message bus that connects the processes.
            hang_timeout: seconds that a process may spend on one decision before it is replaced.
            start_timeout: the longest time, in seconds, that may pass without another process becoming ready.
            say: receives messages about startup progress and lost or recovered processes.
            learning: stores the agents' online learning progress, so that a replacement process can resume
                from it. None if the agents do not learn.

        Raises:
            FleetError: an actor failed to start, or ``start_timeout`` expired. All actors are stopped.
        """
        self._bus = bus
        self._hang_timeout = hang_timeout
        self._start_timeout = start_timeout
        self._placement = Placement()
        self._say = say
        # Sent by value at every start: Ray may try to fetch a shared object from its copy on the lost node.
        self._specs = list(specs)
        self._learning = learning
        self._processes = [_Process() for _ in specs]
        self.replaces = True
        self.deaths = 0
        self.recoveries: list[float] = []
        self.problems: Counter[str] = Counter()
        self.on_answer: Callable[[int, AgentAnswer], None] = lambda index, answer: None
        self.on_loss: Callable[[int], None] = lambda index: None
        self._start_failure: Exception | None = None  # of a replacement
        try:
            if specs:
                self._start_all()
        except BaseException as error:
            self.close()
            if not isinstance(error, RayError):
                raise
            up = sum(process.actor is not None and process.call is None for process in self._processes)
            raise FleetError(_format_startup_error(error, up, len(specs), start_timeout)) from error

    def _start_all(self) -> None:
        max_concurrent = max(_MIN_CONCURRENT_STARTS, 2 * usable_cores())
        waiting = list(range(len(self._processes)))
        starting = set[int]()
        began = reported = progressed = time.monotonic()
        while waiting or starting:
            while waiting and len(starting) < max_concurrent:
                starting.add(waiting[0])
                self._start(waiting.pop(0))
            calls = {self._processes[index].call: index for index in starting}
            ready, _ = ray.wait(
                list(calls), num_returns=1, timeout=min(self._start_timeout, _PROGRESS_SECONDS)
            )
            now = time.monotonic()
            progressed = now if ready else progressed
            if now - progressed >= self._start_timeout:
                raise GetTimeoutError
            ray.get(ready)
            for call in ready:
                self._processes[calls[call]].call = None
                starting.discard(calls[call])
            if now - reported >= _PROGRESS_SECONDS:
                reported, num_up = now, len(self) - len(waiting) - len(starting)
                self._say(f"{num_up} of {len(self)} processes are up after {now - began:.0f} s")

    def __len__(self) -> int:
        return len(self._processes)

    @property
    def idle(self) -> list[int]:
        """The indices of the agent processes that are running and are not busy with a remote call."""
        return [
            n for n, process in enumerate(self._processes) if process.call is None and process.lost_at is None
        ]

    @property
    def dead(self) -> list[int]:
        """The indices of the agent processes that have failed and whose replacements are not ready yet."""
        return [index for index, process in enumerate(self._processes) if process.lost_at is not None]

    def supervise(self) -> None:
        """Collect finished calls, and replace unreachable or hung processes.

        Raises:
            FleetError: the constructor of a replacement has raised.
        """
        self._collect(range(len(self)), 0.0)
        if self._start_failure is not None:
            raise FleetError(str(self._start_failure))
        now = time.monotonic()
        busy = [n for n, process in enumerate(self._processes) if process.call is not None]
        silent = [n for n in busy if now - self._processes[n].called_at > _PROBE_AFTER_SECONDS]
        for index in self._placement.unreachable_processes(silent):
            self._replace(index)
        self._placement.probe(silent)
        for index, process in enumerate(self._processes):
            waited = now - process.called_at
            limit = self._hang_timeout
            if process.lost_at is not None:
                limit = _RESTART_DELAY if process.call is None else self._start_timeout
            if waited > limit and (process.call is not None or process.lost_at is not None):
                self._replace(index)

    def request_decisions(
        self, inputs: Mapping[int, DecisionInputs], seconds: float
    ) -> dict[int, AgentAnswer]:
        """Ask the idle processes for a decision, and return the answers that arrive within ``seconds``.

        ``inputs`` has one entry per idle process. Both ``inputs`` and the result are keyed by process index.

        The other processes may still be busy with the previous decision. Their late answers are included if
        they have arrived, but the method normally does not wait for them. It does wait if all processes are
        busy. That wait ends at most ``1.5 * seconds`` after the previous decision was requested.
        """
        busy = [index for index in range(len(self)) if index not in inputs]
        end = max(
            (self._processes[n].called_at for n in busy if self._processes[n].lost_at is None), default=0.0
        )
        grace = 0.0 if inputs else max(0.0, end + 1.5 * seconds - time.monotonic())
        for index, process_inputs in inputs.items():
            process = self._processes[index]
            process.call = process.actor.decide_pickled.remote(dumps(process_inputs, portable=True))
            process.called_at = time.monotonic()
        deadline = time.monotonic() + seconds
        answers = self._collect(inputs, min(seconds, _PROBE_AFTER_SECONDS))
        silent = [
            n for n in inputs if self._processes[n].call is not None and self._processes[n].lost_at is None
        ]
        self._placement.probe(silent)
        answers |= self._collect(silent, max(0.0, deadline - time.monotonic()))
        return {**self._collect(busy, grace), **answers}

    def finish_updates(self, seconds: float, *, all_processes: bool = False) -> None:
        """Wait at most ``seconds`` for the agents' online learning updates to finish, and store the results.

        By default, only the processes that have started an update are asked for their learning progress. If
        ``all_processes`` is true, every idle process is asked.
        """
        indices = [index for index in self.idle if all_processes or self._processes[index].updating]
        for index in indices:
            process = self._processes[index]
            process.call = process.actor.call.remote("finish_update", seconds)
            process.called_at = time.monotonic()
            process.updating = False
        self._collect(indices, seconds + _PROBE_AFTER_SECONDS)

    def call(self, method: str, indices: Collection[int], seconds: float) -> dict[int, AgentAnswer]:
        """Call a method of some processes' hosts, and return the answers that arrive within ``seconds``.

        A busy process first gets as long to finish its decision.
        """
        self._collect(indices, seconds)
        asked = set(indices).intersection(self.idle)
        for index in asked:
            process = self._processes[index]
            process.call = process.actor.call_pickled.remote(method)
            process.called_at = time.monotonic()
        return self._collect(asked, seconds)

    def await_replacements(self, seconds: float, stop: Callable[[], bool]) -> None:
        """Wait until every dead or unresponsive process has been replaced by one that is ready.

        Each process has its own timeout, which expires ``seconds`` after its failure was detected. The call
        also returns early if ``stop()`` is true.
        """
        while not stop() and any(
            process.lost_at is not None and time.monotonic() - process.lost_at < seconds
            for process in self._processes
        ):
            time.sleep(_POLL_SECONDS)
            self.supervise()

    def get_status(self, index: int, agent: int, seconds: float) -> dict[str, Any] | None:
        """Return an agent's status from its process, or None if there is no answer within ``seconds``."""
        if index not in self.idle:
            return None
        try:
            return ray.get(self._processes[index].actor.call.remote("get_status", agent), timeout=seconds)
        except RayError:  # the next decision handles the failure
            return None

    def kill(self, index: int) -> None:
        """Kill an agent process to simulate a crash, without waiting for its exit.

        The fleet starts a replacement when it notices that the process has died.
        """
        ray.kill(self._processes[index].actor)

    def close(self) -> None:
        """Stop all actors."""
        self._placement.close()
        for process in self._processes:
            if process.actor is not None:
                with contextlib.suppress(RayError):
                    ray.kill(process.actor)

    def _start(self, index: int) -> None:
        process = self._processes[index]
        placed = AgentActor.options(**self._placement.place(index))  # type: ignore[attr-defined]
        spec = self._specs[index]
        if self._learning is not None:
            learned = self._learning.get_agent_state(np.array(spec.agents))
            spec = replace(spec, learning=self._learning.settings, learned=learned)
        process.actor = placed.remote(cloudpickle.dumps(spec), self._bus)
        process.updating = False
        process.call = process.actor.__ray_ready__.remote()
        process.called_at = time.monotonic()

    def _replace(self, index: int) -> None:
        """Replace a dead or unresponsive process."""
        process = self._processes[index]
        if process.lost_at is None:
            process.lost_at = time.monotonic()
            self.deaths += 1
            self.on_loss(index)
            plan = "; replacing it" * self.replaces
            self._say(f"Process {index + 1} on {self._placement.host(index)} is lost{plan}")
        if self.replaces and is_head_reachable():
            ray.kill(process.actor)
            self._start(index)
        else:  # `supervise` tries again
            process.call = None
            process.called_at = time.monotonic()

    def _collect(self, indices: Collection[int], seconds: float) -> dict[int, AgentAnswer]:
        """Wait at most ``seconds`` for some processes to reply, and return their answers by process index.

        Errors are counted in ``problems``, and a process that has died is replaced.
        """
        calls = {self._processes[n].call: n for n in indices if self._processes[n].call is not None}
        if not calls:
            return {}
        ready, _ = ray.wait(list(calls), num_returns=len(calls), timeout=seconds)
        answers = {}
        for call in ready:
            result = _fetch_result(call)
            index = calls[call]
            process = self._processes[index]
            process.call = None
            if isinstance(result, bytes):
                answer = answers[index] = pickle.loads(result)
                process.updating = answer.updating
                self._store_progress(index, answer.progress)
                self.on_answer(index, answer)
            elif isinstance(result, LearningProgress):
                self._store_progress(index, result)
            elif isinstance(result, RayTaskError):  # the actor is alive, but the call raised
                count_problem(self.problems, _last_line(result.cause) or type(result.cause).__name__)
            elif isinstance(result, RayError):
                if process.lost_at is None:
                    self._replace(index)
                elif failure := constructor_failure(_ROLE, result):
                    self._start_failure = failure
                else:
                    count_problem(self.problems, _describe_lost_start(result))
            elif process.lost_at is not None:
                self.recoveries.append(time.monotonic() - process.lost_at)
                process.lost_at = None
                host = self._placement.host(index)
                self._say(f"Process {index + 1} is back on {host} after {self.recoveries[-1]:.0f} s")
        return answers

    def _store_progress(self, index: int, progress: LearningProgress | None) -> None:
        if progress is not None and self._learning is not None:
            self._learning.add(np.array(self._specs[index].agents), progress)


def _fetch_result(ref: Any) -> Any:
    """Return the value or the error of a ready Ray object reference."""
    try:
        return ray.get(ref)
    except RayError as error:
        return error


def _last_line(error: object) -> str:
    return str(error).strip().rpartition("\n")[2]


def _format_startup_error(error: Exception, up: int, processes: int, timeout: float) -> str:
    if isinstance(error, GetTimeoutError):
        available = {name: amount for name, amount in ray.available_resources().items() if ":" not in name}
        return (
            f"only {up} of {processes} agent processes started before the startup timeout ({timeout:g} s "
            f"without progress). Available Ray resources: {available}. Use --agents_per_actor to host more "
            "agents in each process"
        )
    return str(constructor_failure(_ROLE, error) or _describe_lost_start(error))


def _describe_lost_start(error: Exception) -> str:
    if isinstance(error, RayActorError) and not error.actor_init_failed:  # which Ray says has "never run"
        return (
            f"{_ROLE} died while it was starting. Either a constructor or an import crashed it or made it "
            "exit, or it was killed, ran out of memory or lost its node"
        )
    return f"{_ROLE} failed to start: {_last_line(error)}"
