"""The parts of the decision loop that all problems share: the bus, the agent processes, pacing and faults."""

import contextlib
import logging
import math
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Self

import numpy as np

from camac_dra.config.schema import CoordinationConfig, EnvironmentConfig
from camac_dra.coordination.message_bus import MessageBus
from camac_dra.deployment.learning.store import LearningStore
from camac_dra.deployment.runtime.chaos import Chaos, ChaosSpec
from camac_dra.deployment.runtime.decision import AGENTS, FALLBACKS, OUTDATED, AgentAnswer, DecisionInputs
from camac_dra.deployment.runtime.fleet import Fleet
from camac_dra.deployment.runtime.host import BatchPolicy, Host, HostSpec
from camac_dra.deployment.runtime.ledger import FILE, log_rows
from camac_dra.deployment.runtime.placement import usable_cores
from camac_dra.deployment.runtime.plant_thread import count_problem
from camac_dra.deployment.runtime.runtime_telemetry import MessageCounts, RuntimeSummary, RuntimeTelemetry
from camac_dra.deployment.runtime.user_agents.host import AgentSpec, UserAgentHost
from camac_dra.deployment.runtime.user_agents.supervisor import Supervisor
from camac_dra.utils.errors import (
    AgentError,
    CamacError,
    ConfigurationError,
    OutputError,
    PlantError,
    counted,
)

_STOP_POLL_SECONDS = 0.2  # seconds between checks for a stop request
_STARTUP_SECONDS = 5.0  # approximate startup time in seconds; a shorter silence never triggers a replacement
_AGENTS_TIME_SHARE = 0.8  # of the message timeout; the rest lets the answers arrive in time
_SPARE_BATCHES = 1000  # room in a queue for batches whose acknowledgement is still on its way

_log = logging.getLogger(__name__)

Report = Callable[[int, dict[str, float]], None]
"""Callback that receives the index of a decision and its metrics by TensorBoard tag."""


@dataclass(frozen=True, slots=True)
class Options:
    """Runtime options of a deployment."""

    agents_per_actor: int | None = 1  # None: one process per cluster core
    quorum: float = 0.5  # fraction of present agents that must answer, or all get their fair share
    patience: float = 3.0  # silence before a process is replaced, in message timeouts (at least 5 s)
    interval: float = 0.0  # minimum seconds between decisions in `run`
    shadow: bool = False  # decide without writing to the plant
    chaos: ChaosSpec = field(default_factory=ChaosSpec)
    outage: float = 180.0  # maximum seconds to wait for the plant, or for the next process to start

    def __post_init__(self) -> None:
        """Raise `ConfigurationError` if an option is out of range."""
        if self.agents_per_actor is not None and not self.agents_per_actor >= 1:
            raise ConfigurationError(f"--agents_per_actor must be at least 1, got {self.agents_per_actor}")
        if not 0.0 <= self.quorum <= 1.0:
            raise ConfigurationError(f"--quorum must be from 0 to 1, got {self.quorum}")
        is_number = isinstance(self.interval, int | float) and not isinstance(self.interval, bool)
        if not (is_number and 0.0 <= self.interval < math.inf):
            raise ConfigurationError(
                f"--interval must be a finite number of seconds of at least 0, got {self.interval!r}"
            )
        if not 1.0 <= self.patience < math.inf:
            raise ConfigurationError(f"patience must be a finite number of at least 1, got {self.patience}")
        if not 0.0 < self.outage < math.inf:
            raise ConfigurationError(f"outage must be a finite number of seconds above 0, got {self.outage}")


class DecisionLoop[SummaryType](ABC):
    """Runs agents as Ray actors on a message bus. Call `run` or `step`, then `close`. Not thread-safe.

    Attributes:
        fleet: the agent processes.
        bus: the agents' message bus.
    """

    log_columns: Sequence[str]

    def __init__(
        self,
        agents: Sequence[str],
        policy: BatchPolicy | None,
        host: Callable[..., Host],
        environment: EnvironmentConfig,
        coordination: CoordinationConfig,
        options: Options,
        *,
        report: Report | None = None,
        say: Callable[[str], None] = lambda text: None,
        folder: Path | None = None,
        learning: LearningStore | None = None,
        agent: AgentSpec | None = None,
    ) -> None:
        """Start the bus, and processes that each run a ``host``.

        A user's ``agent`` decides in the place of the ``policy``. Without either, Ray is not needed.
        ``say`` gets status messages, such as about lost processes. The log of decisions is written to
        ``folder``. With a ``learning`` store, the agents keep learning and report their progress to it.

        Raises:
            FleetError: the agent processes fail to start.
        """
        self.options = options
        self._agents = list(agents)
        self._timeout = coordination.message_timeout
        self._report = report
        self._say = say
        self._folder = folder
        self._learning = learning
        self._stop: Callable[[], bool] = lambda: False
        self._episode_start = 0
        self._cut: frozenset[str] = frozenset()
        self._members: list[np.ndarray] = []  # the agents of each process
        self._failures: dict[str, str] = {}  # the summary of the first error of each kind
        self._sources: set[str] = set()  # of all requests, actions or bids so far
        self._supervisor: Supervisor | None = None
        specs = []
        if policy is not None or agent is not None:
            count = len(agents)
            per_actor = options.agents_per_actor
            processes = min(count, usable_cores()) if per_actor is None else math.ceil(count / per_actor)
            say(f"Starting {counted(count, 'agent')} in {processes} process{'es' * (processes > 1)}")
            self._members = np.array_split(np.arange(count), processes)
            # Each process uses the mailbox of its first agent.
            mailboxes = {agents[each]: agents[members[0]] for members in self._members for each in members}
            shared = (environment, coordination, policy, mailboxes, options.chaos)
            make_host = host if agent is None else partial(UserAgentHost, host, agent)
            specs = [HostSpec(tuple(members.tolist()), *shared, host=make_host) for members in self._members]
        # The queues carry batches of a user's messages, which may hold only one message each.
        self._start(specs, coordination.max_queue_size * len(agents) + _SPARE_BATCHES, say)
        loss = environment.message_loss
        if 0.0 < options.chaos.drop <= loss and getattr(policy, "audience", None) == "neighbours":
            _log.warning(
                "--chaos.drop: has no effect on learned messages, because environment.message_loss is %g",
                loss,
            )
        self.fleet.on_answer = self._on_answer
        if agent is not None:
            names = [[agents[each] for each in members] for members in self._members]
            self._supervisor = Supervisor(self.fleet, self.bus, names, options.chaos)
            self._cleanup.callback(self._supervisor.close_agents, self._timeout)
        self._started = time.monotonic()
        self._chaos = Chaos(options.chaos, agents, len(self.fleet), self.bus.num_shards)

    def _start(self, specs: list[HostSpec], max_queue_size: int, say: Callable[[str], None]) -> None:
        """Start the bus and the agent processes; on failure, stop both again."""
        with contextlib.ExitStack() as cleanup:
            self.bus = MessageBus(
                self._timeout, max_queue_size=max_queue_size, backend="ray" if specs else "local"
            )
            cleanup.callback(self.bus.close)
            hang_timeout = max(self.options.patience * self._timeout, _STARTUP_SECONDS)
            self.fleet = Fleet(specs, self.bus, hang_timeout, self.options.outage, say, self._learning)
            cleanup.callback(self.fleet.close)
            self._cleanup = cleanup.pop_all()  # startup succeeded: defer the cleanup to `close`

    @abstractmethod
    def step(self) -> object:
        """Make one decision and apply it."""

    @abstractmethod
    def summary(self) -> SummaryType:
        """Return a summary of all decisions so far."""

    def run(self, decisions: int, stop: Callable[[], bool] = lambda: False) -> SummaryType:
        """Make at most ``decisions`` more decisions, and return a summary of all decisions so far.

        The loop calls ``stop()`` before each decision, and ends early if the result is true.

        Raises:
            PlantError: the plant has failed for good. The decisions made before remain recorded.
        """
        self._stop = stop
        for _ in range(decisions):
            if stop():
                break
            started = time.monotonic()
            try:
                self.step()
            except PlantError:
                if stop():  # the stop request cut the wait short
                    break
                raise
            self._pause(started + self.options.interval, stop)
        return self.summary()

    @property
    def problems(self) -> dict[str, int]:
        """The number of times that each error or incident has occurred."""
        return dict(self.fleet.problems)

    @property
    def agent_messages(self) -> MessageCounts | None:
        """The counts of the messages of a user's agents, which are final after `close`."""
        return None if self._supervisor is None else self._supervisor.ledger.counts()

    @property
    def failure(self) -> CamacError | None:
        """The error to end with if an agent's code has ever failed, or if only fallbacks have decided."""
        if self._failures:
            return AgentError(f"an agent failed: {next(iter(self._failures.values()))}")
        reasons = [reason for source, reason in FALLBACKS.items() if source in self._sources]
        if reasons and self._sources.isdisjoint((AGENTS, OUTDATED)):
            return AgentError(f"no agent ever decided. Each fell back, because {' or '.join(reasons)}")
        return None

    def close(self) -> None:
        """Stop the agents, the bus and the background threads."""
        self._cleanup.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _is_stopped(self) -> bool:
        return self._stop()

    @staticmethod
    def _pause(until: float, stop: Callable[[], bool]) -> None:
        """Sleep until the monotonic time ``until``, or until ``stop()`` is true."""
        while (left := until - time.monotonic()) > 0.0 and not stop():
            time.sleep(min(left, _STOP_POLL_SECONDS))

    def _inject_faults(self) -> None:
        """Inject the faults that are due."""
        for name, target in self._chaos.due(time.monotonic() - self._started):
            if name == "kill_agents":
                self.fleet.kill(target)
            elif name == "kill_bus":
                self.bus.kill_shard(target)
            else:
                self._cut = target

    def _ask_agents(
        self, state: Any, processes: Sequence[int] | None = None, timeout: float | None = None
    ) -> dict[int, AgentAnswer]:
        """Send idle ``processes``, by default all, ``state.of`` their agents; return the timely answers."""
        timeout = self._timeout if timeout is None else timeout
        seconds = _AGENTS_TIME_SHARE * timeout
        members = self._members
        gone = frozenset(self._agents[agent] for process in self.fleet.dead for agent in members[process])
        inputs = {
            process: DecisionInputs(state.of(members[process]), seconds, gone, self._cut, self._episode_start)
            for process in (self.fleet.idle if processes is None else processes)
        }
        if self._supervisor is not None:
            inputs = self._supervisor.brief(inputs, self._cut, self._episode_start)
        return self.fleet.request_decisions(inputs, timeout)

    def _on_answer(self, process: int, answer: AgentAnswer) -> None:
        """Count the errors in an answer, even in a late one, and show one traceback for each kind."""
        if self._supervisor is not None:
            self._supervisor.note(process, answer)
        for kind, failure in answer.failures.items():
            if kind not in self._failures:
                self._failures[kind] = failure.summary
                _log.error("An agent failed: %s", f"{failure.summary}\n{failure.traceback}".strip())
            self.fleet.problems[self._failures[kind]] += failure.count

    def _runtime_summary(self, telemetry: RuntimeTelemetry) -> RuntimeSummary:
        """Return the part of `summary` that all problems share."""
        fleet, seconds = self.fleet, time.monotonic() - self._started
        return telemetry.runtime_summary(
            seconds, fleet.deaths, fleet.recoveries, self.bus.stats(), self.agent_messages
        )

    def _report_metrics(self, step: int, metrics: Mapping[str, float]) -> None:
        """Report a decision's metrics, together with those of the processes, the bus and online learning."""
        if self._report is None:
            return
        fleet = self.fleet
        runtime = {
            "processes/alive": len(fleet) - len(fleet.dead),
            "processes/deaths": fleet.deaths,
            "processes/restarts": len(fleet.recoveries),
            **{f"bus/{name}": float(value) for name, value in self.bus.stats(shards=False).items()},
            **({} if self._learning is None else self._learning.pop_metrics()),
        }
        with self._suppress_output_errors():
            self._report(step, {**metrics, **runtime})

    def _write_log(self, rows: Iterable[Sequence[object]]) -> None:
        if self._folder is not None:
            with self._suppress_output_errors():
                log_rows(self._folder / FILE, self.log_columns, rows)

    def _warn_of_message_faults(self) -> None:
        for name in ("drop", "delay", "partitions"):
            if getattr(self.options.chaos, name):
                _log.warning("--chaos.%s: has no effect, because these agents send no messages", name)

    def _note_problem(self, problem: str) -> None:
        """Count a problem that does not end the deployment, and warn of its first occurrence."""
        if count_problem(self.fleet.problems, problem):
            _log.warning("%s", problem)

    @contextlib.contextmanager
    def _suppress_output_errors(self) -> Iterator[None]:
        """Log and suppress output errors, so that a full disk does not stop the deployment."""
        try:
            yield
        except OutputError as error:
            self._note_problem(str(error))
