"""The decision loop: observe, decide, agree, allocate, step; whatever fails, it goes on.

Axes: N agents, R resources, K capacity groups.
"""

from __future__ import annotations

import contextlib
import logging
import math
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import ray

from camac_dra.coordination.agreement import OBJECTIVES, agreement_for
from camac_dra.coordination.message_bus import MessageBus
from camac_dra.coordination.plant import Effect, Plant, PlantState, SimulatedPlant
from camac_dra.deployment.learning.store import LearningStore
from camac_dra.deployment.runtime.agent_actor import BatchPolicy, HostSpec
from camac_dra.deployment.runtime.chaos import Chaos, ChaosSpec
from camac_dra.deployment.runtime.decision import ABSENT, RULE, Decided, Inputs, assemble
from camac_dra.deployment.runtime.fleet import Fleet
from camac_dra.deployment.runtime.ledger import DecisionLog, DecisionMetrics, Entry, Shortfalls
from camac_dra.deployment.runtime.placement import usable_cores
from camac_dra.deployment.runtime.plant_thread import PlantThread, Result, note
from camac_dra.deployment.runtime.telemetry import Summary, Telemetry
from camac_dra.environment.agreement import AgreementContext
from camac_dra.environment.allocation.market import PRICES, clear_market
from camac_dra.environment.heuristic import Heuristic
from camac_dra.environment.observations.observer import with_premium
from camac_dra.environment.observations.slack import hide_price
from camac_dra.models.heuristics import PRICE_HEURISTICS
from camac_dra.training.evaluation.baselines import at_once_rule
from camac_dra.utils.errors import (
    AgentError,
    ConfigurationError,
    OutputError,
    PlantError,
    check_instance,
    check_one_of,
)
from camac_dra.utils.schema import CoordinationConfig

_ROUNDING = 1e-9
_LOOK = 0.2  # seconds between two looks at whether to stop
_STARTING = 5.0  # seconds that a new process takes, about: nobody is replaced who is silent for less
_RESTARTING = 60.0  # seconds that fast motion waits for a lost process
_FOR_AGENTS = 0.8  # share of the message timeout in which agents agree, so that they answer in time

_log = logging.getLogger(__name__)

Report = Callable[[int, dict[str, float]], None]
"""Gets the number of a decision and its figures by tag."""


@dataclass(frozen=True, slots=True)
class Options:
    """How a deployment runs."""

    agents_per_actor: int | None = 1  # None: as many as make one process for each core of the cluster
    quorum: float = 0.5  # share of the present agents without whose answers everybody gets the fair share
    patience: float = 3.0  # message timeouts, and 5 s at least, of silence until a process is replaced
    interval: float = 0.0  # seconds from one decision to the next that `run` keeps, at least
    shadow: bool = False  # decide without writing to the plant
    chaos: ChaosSpec = field(default_factory=ChaosSpec)
    outage: float = 180.0  # seconds that the plant, or the next process to start, may keep it waiting

    def __post_init__(self) -> None:
        """Raise `ConfigurationError` where an option is out of range."""
        for name, value, fits, rule in (
            (
                "agents_per_actor",
                self.agents_per_actor,
                self.agents_per_actor is None or self.agents_per_actor >= 1,
                "at least 1",
            ),
            ("quorum", self.quorum, 0.0 <= self.quorum <= 1.0, "from 0 to 1"),
            ("interval", self.interval, 0.0 <= self.interval < math.inf, "a number of seconds, zero or more"),
            ("patience", self.patience, 1.0 <= self.patience < math.inf, "a number, at least 1"),
            ("outage", self.outage, 0.0 < self.outage < math.inf, "a number of seconds above zero"),
        ):
            if not fits:
                raise ConfigurationError(f"{name} must be {rule}, got {value}")


class Deployment:
    """Agents at work on a plant: `run` or `step` it, then `close` it.

    Guarantees: what is applied never exceeds a capacity; no decision takes longer than the message timeout
    (and the plant's own time); an agent that dies, hangs or answers nonsense costs its own part only, and the
    others at most one late decision; in the shadow nothing is written to the plant.

    Used from one thread, on Ray.

    Attributes:
        telemetry, fleet: figures so far, and the processes of agents.
        bus: what the agents talk over.
        on_effect: is called with the effect of every decision.
    """

    def __init__(
        self,
        plant: Plant,
        policy: BatchPolicy | Heuristic,
        coordination: CoordinationConfig,
        options: Options | None = None,
        *,
        report: Report | None = None,
        say: Callable[[str], None] = lambda text: None,
        folder: Path | None = None,
        learning: LearningStore | None = None,
    ) -> None:
        """Start bus and agents. A heuristic needs neither: it decides here.

        ``say`` is told of processes that start, are lost and are back. ``folder`` gets a `DecisionLog`.
        With ``learning``, agents keep learning and report their progress to it.

        Raises:
            FleetError: processes do not start.
        """
        self.options = options or Options()
        self.plant = plant
        if self.options.shadow and type(plant).watch is Plant.watch:
            plant.watch()  # says what is missing
        self._timeout = coordination.message_timeout
        # A coordinator is here, where all answers come in: it needs no messages of its own.
        bids = plant.env.config.action_type == "bids"
        self._central = coordination.protocol == "centralized" or (bids and coordination.protocol == "none")
        self._prices = len(PRICES) if bids and self._central else None
        self._objective = OBJECTIVES[coordination.objective]
        self._paid: np.ndarray | None = None  # (1, N or 1, R) what the coordinator found last
        self._episode_start = 0
        self._report = report
        self._learning = learning
        env = plant.env
        names = plant.env.agent_ids
        chaos = self.options.chaos
        self._rule = policy if isinstance(policy, Heuristic) else None
        processes = 0 if self._rule else _processes(env.num_agents, self.options.agents_per_actor)
        if processes:
            say(f"Starting {env.num_agents} agents in {processes} process{'es' * (processes > 1)}")
        self._members = np.array_split(np.arange(env.num_agents), processes) if processes else []
        if isinstance(policy, Heuristic):
            alone = agreement_for(coordination, env.config)
            env.agreement = None if policy.central else policy.agreement or alone
        specs = [] if isinstance(policy, Heuristic) else self._host_specs(policy, coordination)
        self._start(specs, coordination.max_queue_size, say)
        self.telemetry = Telemetry(env.resource_ids, env.agent_ids, shadow=self.options.shadow)
        self._shortfalls = Shortfalls(names, env.resource_ids, env.constraints.groups)
        self._metrics = DecisionMetrics(names, env.resource_ids) if ray.is_initialized() else None
        if self._metrics is not None:
            self._undo.callback(self._metrics.close)
        self._log = None if folder is None else DecisionLog(folder, names, env.resource_ids)
        self._started = time.monotonic()
        self._chaos = Chaos(chaos, env.agent_ids, len(self.fleet), self.bus.num_shards)
        self._cut: frozenset[str] = frozenset()
        self.last_decided: Decided | None = None
        self.on_effect: Callable[[Effect], None] = lambda effect: None

    def _host_specs(self, policy: BatchPolicy, coordination: CoordinationConfig) -> list[HostSpec]:
        """Return the spec of each process of agents."""
        env = self.plant.env
        names = env.agent_ids
        # A process has the mailbox of its first agent, so an agent by itself has its own.
        homes = {names[agent]: names[agents[0]] for agents in self._members for agent in agents}
        return [
            HostSpec(tuple(agents.tolist()), env.config, coordination, policy, homes, self.options.chaos)
            for agents in self._members
        ]

    def _start(self, specs: list[HostSpec], max_queue_size: int, say: Callable[[str], None]) -> None:
        """Start the bus, the processes and the plant's thread; after a failure, none is left running."""
        with contextlib.ExitStack() as undo:
            self.bus = MessageBus(
                self._timeout, max_queue_size=max_queue_size, backend="ray" if specs else "local"
            )
            undo.callback(self.bus.close)
            patience = max(self.options.patience * self._timeout, _STARTING)
            self.fleet = Fleet(specs, self.bus, patience, self.options.outage, say, self._learning)
            undo.callback(self.fleet.close)
            self._plant_thread = PlantThread()
            undo.callback(self._plant_thread.close)
            self._undo = undo.pop_all()  # nothing went wrong: it is for `close`

    def run(self, decisions: int, stop: Callable[[], bool] = lambda: False) -> Summary:
        """Make so many decisions, or fewer where ``stop()`` is true before one; return the figures of all.

        Raises:
            PlantError: the plant failed for longer than the options allow; what was decided still counts.
        """
        self._plant_thread.stop = stop
        try:
            self._run(decisions, stop)
        except PlantError:
            self._collect_learning()
            raise
        self._collect_learning()
        return self.summary()

    def _collect_learning(self) -> None:
        if self._learning is not None:
            self.fleet.finish_updates(self._timeout, everyone=True)

    def _run(self, decisions: int, stop: Callable[[], bool]) -> None:
        for _ in range(decisions):
            if stop():
                break
            begun = time.monotonic()
            try:
                self.step()
            except PlantError:
                if stop():  # it was not waited for any longer
                    break
                raise
            self._pause(begun + self.options.interval, stop)

    def step(self) -> Effect:
        """Make one decision and apply it.

        Raises:
            PlantError: see `run`.
        """
        self._play_chaos()
        self.fleet.look_after()
        if self._learning is not None:
            self._between_decisions(self._learning)
        begun = time.monotonic()
        state = self._call(self.plant.observe, PlantState)
        observed = time.monotonic()
        decided = self.last_decided = self._decide(state)
        grants = self._call(partial(self.plant.allocate, decided.requests), np.ndarray)
        over = self._exceeds(grants, state.capacity)
        latency = time.monotonic() - observed
        entry = Entry(state, decided, grants, latency)
        worth = 0.0
        try:
            if self.options.shadow:
                worth = float(self.plant.env.worth(grants[None]).sum())
                outcome = self._call(self.plant.watch, Effect)
                worth -= float(outcome.rewards.sum())
            else:
                outcome = self._call(partial(self.plant.apply, grants), Effect)
            entry = replace(entry, used=outcome.used, limits=outcome.limits, effect=outcome)
        finally:  # also if the plant fails
            self._record(entry)
        if outcome.episodes:
            self._episode_start = state.step + 1
            self._paid = None
        self.on_effect(outcome)
        duration = time.monotonic() - begun
        figures = self.telemetry.add(decided, grants, outcome, latency, duration, over, worth)
        if self._report is not None:
            fleet = self.fleet
            figures["processes/alive"] = len(fleet) - len(fleet.dead)
            figures["processes/deaths"], figures["processes/restarts"] = fleet.deaths, len(fleet.recoveries)
            bus = {f"bus/{name}": float(value) for name, value in self.bus.stats(shards=False).items()}
            if self._learning is not None:
                figures |= self._learning.take_figures()
            with self._despite_output_errors():
                self._report(state.step, {**figures, **bus})
        return outcome

    def _between_decisions(self, learning: LearningStore) -> None:
        """Save the agents' progress. In fast motion, first let updates and restarts finish.

        On a real plant these take a small part of a step, so the simulated clock must not run ahead of them.
        """
        if isinstance(self.plant, SimulatedPlant):
            self.fleet.finish_updates(self._timeout)
            self.fleet.await_replacements(_RESTARTING, self._plant_thread.stop)
        learning.save_if_due()

    def _record(self, entry: Entry) -> None:
        self._shortfalls.add(entry)
        if self._metrics is not None:
            self._metrics.add(entry)
        if self._log is not None:
            with self._despite_output_errors():
                self._log.add(entry)

    @contextlib.contextmanager
    def _despite_output_errors(self) -> Iterator[None]:
        """Note what cannot be written in the block: a full disk is no reason to abandon the plant."""
        try:
            yield
        except OutputError as error:
            if note(self.fleet.problems, str(error)):
                _log.warning("%s", error)

    @property
    def problems(self) -> dict[str, int]:
        """What agents, the plant and listeners raised, and the plant's incidents, with counts."""
        learning = {} if self._learning is None else dict(self._learning.problems)
        return dict(self.fleet.problems + self._plant_thread.problems) | self.plant.incidents() | learning

    def get_status(self, agent_id: str) -> dict[str, Any] | None:
        """Return how an agent is; None while its process is dead or does not answer, and for a heuristic.

        Returns:
            `agent_id`; `neighbors`: how many it has; `known_states`: of how many it knows the state;
            `neighbor_states`: of those by name, what each could ask for of every resource when it last shared
            that, which agents do every ``coordination.sync_interval`` decisions; `decisions`: how many its
            process has made since it started.

        Raises:
            AgentError: there is no such agent.
        """
        check_one_of("agent_id", agent_id, self.plant.env.agent_ids, AgentError)
        agent = self.plant.env.agent_ids.index(agent_id)
        for process, agents in enumerate(self._members):
            if agent in agents:
                return self.fleet.get_status(process, agent, self._timeout)
        return None

    @staticmethod
    def _pause(until: float, stop: Callable[[], bool]) -> None:
        """Wait for a time, or until there is reason to stop."""
        while (left := until - time.monotonic()) > 0.0 and not stop():
            time.sleep(min(left, _LOOK))

    def summary(self) -> Summary:
        """Return the figures of everything so far."""
        seconds = time.monotonic() - self._started
        fleet = self.fleet
        least = self._shortfalls.worst()
        return self.telemetry.summary(seconds, fleet.deaths, fleet.recoveries, self.bus.stats(), least)

    def close(self) -> None:
        """End the agents, the bus and the refresh of the gauges."""
        self._undo.close()

    def __enter__(self) -> Deployment:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _call(self, work: Callable[[], Result], kind: type[Result]) -> Result:
        """Have the plant do something, however often that takes, and return an instance of ``kind``."""
        found = self._plant_thread.insist(work, self.options.outage + self.plant.interval)
        return check_instance("what the plant returns", found, kind, PlantError)

    def _decide(self, state: PlantState) -> Decided:
        """Ask all processes that are free, and make the best of what they answer."""
        env = self.plant.env
        if self._rule is not None:
            requests = np.minimum(env.agreed(self._rule_requests(self._rule, state))[0], state.askable)
            return Decided(requests, by=np.where(state.present, RULE, ABSENT))
        names = env.agent_ids
        seconds = _FOR_AGENTS * self._timeout
        if not state.price_known and env.config.observation_type == "slack":
            state = replace(state, observations=hide_price(state.observations, env.num_resources))
        if self._paid is not None:
            state = replace(state, observations=with_premium(state.observations, self._paid[0]))
        gone = frozenset(names[agent] for process in self.fleet.dead for agent in self._members[process])
        inputs = {
            process: Inputs(state.of(self._members[process]), seconds, gone, self._cut, self._episode_start)
            for process in self.fleet.free
        }
        answers = self.fleet.ask(inputs, self._timeout)
        decided = assemble(
            state,
            self._members,
            answers,
            self.fleet.dead,
            self.plant.env.constraints.groups,
            self.options.quorum,
            partial(self._coordinated, state) if self._central else None,
            prices=self._prices,
        )
        return decided if self._paid is None else replace(decided, prices=self._paid[0])

    def _rule_requests(self, rule: Heuristic, state: PlantState) -> np.ndarray:
        """Return a rule's requests (1, N, R); no work is held back for a price that is out of date."""
        env = self.plant.env
        if env.state.time == 0:
            rule.begin(env)
        requests = rule.requests(env)  # in every step, since it keeps a history
        if state.price_known or type(rule) not in PRICE_HEURISTICS.values():
            return requests
        at_once = at_once_rule(env.config)()
        at_once.begin(env)
        return at_once.requests(env)

    def _coordinated(self, state: PlantState, requests: np.ndarray) -> np.ndarray:
        """Return what a coordinator makes of the requests (N, R), or of bids (N, P, R)."""
        constraints = self.plant.env.constraints
        capacity = state.capacity[None]
        if self._prices is None:
            context = AgreementContext.build(constraints, capacity, state.weights[None], state.askable[None])
            return self._objective(requests[None], context)[0]
        taken, self._paid = clear_market(requests[None], capacity, constraints.groups)
        return taken[0]

    def _play_chaos(self) -> None:
        """Do what has gone wrong on purpose by now."""
        for name, what in self._chaos.due(time.monotonic() - self._started):
            if name == "kill_agents":
                self.fleet.kill(what)
            elif name == "kill_bus":
                self.bus.kill_shard(what)
            else:
                self._cut = what

    def _exceeds(self, grants: np.ndarray, capacity: np.ndarray) -> bool:
        """Return whether grants (N, R) exceed a capacity (K, R)."""
        load = self.plant.env.constraints.groups.load(grants[None])[0]  # (K, R)
        return bool((load > capacity * (1.0 + _ROUNDING)).any())


def _processes(agents: int, per_actor: int | None) -> int:
    return min(agents, usable_cores()) if per_actor is None else math.ceil(agents / per_actor)
