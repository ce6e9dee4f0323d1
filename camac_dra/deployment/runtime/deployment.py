"""The fault-tolerant decision loop: observe, decide, agree, allocate, step.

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
from pkgutil import resolve_name
from typing import Any

import numpy as np
import ray

from camac_dra.coordination.agreement import OBJECTIVES, agreement_for
from camac_dra.coordination.message_bus import MessageBus
from camac_dra.coordination.plant import Effect, Plant, PlantState, SimulatedPlant
from camac_dra.deployment.learning.store import LearningStore
from camac_dra.deployment.runtime.agent_actor import BatchPolicy, HostSpec
from camac_dra.deployment.runtime.chaos import Chaos, ChaosSpec
from camac_dra.deployment.runtime.decision import ABSENT, BASELINE, Decision, DecisionInputs, merge_answers
from camac_dra.deployment.runtime.fleet import Fleet
from camac_dra.deployment.runtime.ledger import DecisionLog, DecisionMetrics, DecisionRecord, shortfalls_for
from camac_dra.deployment.runtime.placement import usable_cores
from camac_dra.deployment.runtime.plant_thread import PlantThread, Result, count_problem
from camac_dra.deployment.runtime.telemetry import Summary, Telemetry
from camac_dra.environment.agreement import AgreementContext
from camac_dra.environment.allocation.market import PRICES, clear_market
from camac_dra.environment.allocation.serving import load_compiled_loops
from camac_dra.environment.heuristic import Heuristic
from camac_dra.environment.observations.observer import with_premium
from camac_dra.models.heuristics import PRICE_HEURISTICS
from camac_dra.training.evaluation.tasks.priced import at_once_rule
from camac_dra.utils.errors import (
    AgentError,
    ConfigurationError,
    OutputError,
    PlantError,
    check_instance,
    check_one_of,
)
from camac_dra.utils.schema import CoordinationConfig
from camac_dra.utils.schema.observations import observer_spec

_CAPACITY_TOLERANCE = 1e-9
_STOP_POLL_SECONDS = 0.2  # seconds between checks for a stop request
_STARTUP_SECONDS = 5.0  # approximate startup time in seconds; a shorter silence never triggers a replacement
_RESTART_TIMEOUT = 60.0  # seconds that a simulation waits for a lost process
_AGREEMENT_TIME_SHARE = 0.8  # of the message timeout; the rest lets the answers arrive in time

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
        for name, value, is_valid, rule in (
            (
                "agents_per_actor",
                self.agents_per_actor,
                self.agents_per_actor is None or self.agents_per_actor >= 1,
                "at least 1",
            ),
            ("quorum", self.quorum, 0.0 <= self.quorum <= 1.0, "from 0 to 1"),
            (
                "interval",
                self.interval,
                0.0 <= self.interval < math.inf,
                "a finite number of seconds of at least 0",
            ),
            ("patience", self.patience, 1.0 <= self.patience < math.inf, "a finite number of at least 1"),
            ("outage", self.outage, 0.0 < self.outage < math.inf, "a finite number of seconds above 0"),
        ):
            if not is_valid:
                raise ConfigurationError(f"{name} must be {rule}, got {value}")


class Deployment:
    """Runs agents against a plant. Call `run` or `step`, then `close`.

    Guarantees:

    - Applied grants never exceed a capacity.
    - A decision takes at most the message timeout plus the time spent in calls to the plant.
    - An agent that dies, hangs or returns invalid output affects only its own allocation. The other agents
      wait for it during at most one decision.
    - Shadow mode never writes to the plant.

    Runs on Ray. Not thread-safe.

    Attributes:
        telemetry: the metrics of the decisions so far.
        fleet: the agent processes.
        bus: the agents' message bus.
        on_effect: a callback that is called after every decision with the plant's response (an `Effect`).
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
        """Start the message bus and the agent processes.

        If the policy is a heuristic, it runs in this process, and no bus or agent process is started.

        ``say`` is a callback for status messages about started, lost and recovered processes. A `DecisionLog`
        is written to ``folder``. If a ``learning`` store is given, the agents keep learning and report their
        progress to the store.

        Raises:
            FleetError: the agent processes fail to start.
        """
        self.options = options or Options()
        self.plant = plant
        if self.options.shadow and type(plant).watch is Plant.watch:
            plant.watch()  # raises an error that names the missing method
        self._timeout = coordination.message_timeout
        # The coordinator runs in this process, which receives all answers, so it needs no extra messages.
        bids = plant.env.config.action_type == "bids"
        self._central = coordination.protocol == "centralized" or (bids and coordination.protocol == "none")
        self._num_price_levels = len(PRICES) if bids and self._central else None
        self._objective = OBJECTIVES[coordination.objective]
        self._clearing_prices: np.ndarray | None = None  # (1, N or 1, R), the coordinator's latest
        self._episode_start = 0
        self._report = report
        self._learning = learning
        env = plant.env
        names = plant.env.agent_ids
        chaos = self.options.chaos
        self._baseline = policy if isinstance(policy, Heuristic) else None
        processes = 0 if self._baseline else _count_processes(env.num_agents, self.options.agents_per_actor)
        if processes:
            agents = f"{env.num_agents} agent{'s' * (env.num_agents > 1)}"
            say(f"Starting {agents} in {processes} process{'es' * (processes > 1)}")
        self._members = np.array_split(np.arange(env.num_agents), processes) if processes else []
        if isinstance(policy, Heuristic):
            default_agreement = agreement_for(coordination, env.config)
            env.agreement = None if policy.central else policy.agreement or default_agreement
        specs = [] if isinstance(policy, Heuristic) else self._host_specs(policy, coordination)
        if env.config.has_indivisible_grants:
            load_compiled_loops()
        self._start(specs, coordination.max_queue_size, say)
        self.telemetry = Telemetry(env.resource_ids, env.agent_ids, shadow=self.options.shadow)
        self._shortfalls = shortfalls_for(env)
        self._metrics = DecisionMetrics(names, env.resource_ids) if ray.is_initialized() else None
        if self._metrics is not None:
            self._cleanup.callback(self._metrics.close)
        self._log = None if folder is None else DecisionLog(folder, names, env.resource_ids)
        self._started = time.monotonic()
        self._chaos = Chaos(chaos, env.agent_ids, len(self.fleet), self.bus.num_shards)
        self._cut: frozenset[str] = frozenset()
        self.last_decided: Decision | None = None
        self.on_effect: Callable[[Effect], None] = lambda effect: None

    def _host_specs(self, policy: BatchPolicy, coordination: CoordinationConfig) -> list[HostSpec]:
        """Return the startup arguments of each agent process."""
        env = self.plant.env
        names = env.agent_ids
        # Each process uses the mailbox of its first agent.
        mailboxes = {names[agent]: names[agents[0]] for agents in self._members for agent in agents}
        return [
            HostSpec(tuple(agents.tolist()), env.config, coordination, policy, mailboxes, self.options.chaos)
            for agents in self._members
        ]

    def _start(self, specs: list[HostSpec], max_queue_size: int, say: Callable[[str], None]) -> None:
        """Start the bus, the agent processes and the plant thread; on failure, stop all of them again."""
        with contextlib.ExitStack() as cleanup:
            self.bus = MessageBus(
                self._timeout, max_queue_size=max_queue_size, backend="ray" if specs else "local"
            )
            cleanup.callback(self.bus.close)
            hang_timeout = max(self.options.patience * self._timeout, _STARTUP_SECONDS)
            self.fleet = Fleet(specs, self.bus, hang_timeout, self.options.outage, say, self._learning)
            cleanup.callback(self.fleet.close)
            self._plant_thread = PlantThread()
            cleanup.callback(self._plant_thread.close)
            self._cleanup = cleanup.pop_all()  # startup succeeded: defer the cleanup to `close`

    def run(self, decisions: int, stop: Callable[[], bool] = lambda: False) -> Summary:
        """Make at most ``decisions`` more decisions, and return a summary of all decisions so far.

        The loop calls ``stop()`` before each decision, and ends early if the result is true.

        Raises:
            PlantError: the plant kept failing for longer than `Options` allows. The decisions made before
                the failure remain recorded.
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
            self.fleet.finish_updates(self._timeout, all_processes=True)

    def _run(self, decisions: int, stop: Callable[[], bool]) -> None:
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

    def step(self) -> Effect:
        """Make one decision and apply it.

        Raises:
            PlantError: see `run`.
        """
        self._inject_faults()
        self.fleet.supervise()
        if self._learning is not None:
            self._between_decisions(self._learning)
        started = time.monotonic()
        state = self._call(self.plant.observe, PlantState)
        observed = time.monotonic()
        decision = self.last_decided = self._decide(state)
        grants = self._call(partial(self.plant.allocate, decision.requests), np.ndarray)
        over_capacity = self._exceeds_capacity(grants, state.capacity)
        latency = time.monotonic() - observed
        record = DecisionRecord(state, decision, grants, latency)
        shadow_gain = 0.0
        try:
            if self.options.shadow:
                shadow_gain = float(self.plant.env.worth(grants[None]).sum())
                outcome = self._call(self.plant.watch, Effect)
                shadow_gain -= float(outcome.rewards.sum())
            else:
                outcome = self._call(partial(self.plant.apply, grants), Effect)
            record = replace(record, used=outcome.used, limits=outcome.limits, effect=outcome)
        finally:  # also if the plant fails
            self._record(record)
        if outcome.episodes:
            self._episode_start = state.step + 1
            self._clearing_prices = None
        self.on_effect(outcome)
        duration = time.monotonic() - started
        metrics = self.telemetry.add(decision, grants, outcome, latency, duration, over_capacity, shadow_gain)
        if self._report is not None:
            fleet = self.fleet
            metrics["processes/alive"] = len(fleet) - len(fleet.dead)
            metrics["processes/deaths"] = fleet.deaths
            metrics["processes/restarts"] = len(fleet.recoveries)
            bus = {f"bus/{name}": float(value) for name, value in self.bus.stats(shards=False).items()}
            if self._learning is not None:
                metrics |= self._learning.pop_metrics()
            with self._suppress_output_errors():
                self._report(state.step, {**metrics, **bus})
        return outcome

    def _between_decisions(self, learning: LearningStore) -> None:
        """Save the agents' online learning progress between two decisions, if a save is due.

        If the plant is simulated, first wait for any learning updates and process restarts to finish. On a
        real plant, these finish on their own in the time between two decisions. A simulated step takes almost
        no time, so without the wait the simulation would not behave like a real plant.
        """
        if isinstance(self.plant, SimulatedPlant):
            self.fleet.finish_updates(self._timeout)
            self.fleet.await_replacements(_RESTART_TIMEOUT, self._plant_thread.stop)
        learning.save_if_due()

    def _record(self, record: DecisionRecord) -> None:
        if self._shortfalls is not None:
            self._shortfalls.add(record)
        if self._metrics is not None:
            self._metrics.add(record)
        if self._log is not None:
            with self._suppress_output_errors():
                self._log.add(record)

    @contextlib.contextmanager
    def _suppress_output_errors(self) -> Iterator[None]:
        """Log and suppress output errors, so that a full disk does not stop the deployment."""
        try:
            yield
        except OutputError as error:
            if count_problem(self.fleet.problems, str(error)):
                _log.warning("%s", error)

    @property
    def problems(self) -> dict[str, int]:
        """The number of times that each problem has occurred.

        The problems are errors from the agents, the plant or callbacks, and incidents that the plant reports.
        """
        learning = {} if self._learning is None else dict(self._learning.problems)
        return dict(self.fleet.problems + self._plant_thread.problems) | self.plant.incidents() | learning

    def get_status(self, agent_id: str) -> dict[str, Any] | None:
        """Return an agent's status, or None if the agent's process is dead or unresponsive.

        The result is also None if the policy is a heuristic, which has no agent processes.

        Returns:
            agent_id: the agent's name.
            neighbors: the number of its neighbours.
            known_states: the number of neighbours whose published state is known.
            neighbor_states: by neighbour name, the last published state, which is the neighbour's maximum
                request per resource. Agents publish every ``coordination.sync_interval`` decisions.
            decisions: the number of decisions since the agent's process started.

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
        """Sleep until the monotonic time ``until``, or until ``stop()`` is true."""
        while (left := until - time.monotonic()) > 0.0 and not stop():
            time.sleep(min(left, _STOP_POLL_SECONDS))

    def summary(self) -> Summary:
        """Return a summary of all decisions so far."""
        seconds = time.monotonic() - self._started
        fleet = self.fleet
        shortfalls = [] if self._shortfalls is None else self._shortfalls.worst()
        return self.telemetry.summary(seconds, fleet.deaths, fleet.recoveries, self.bus.stats(), shortfalls)

    def close(self) -> None:
        """Stop the agents, the bus and the gauge refresh thread."""
        self._cleanup.close()

    def __enter__(self) -> Deployment:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _call(self, function: Callable[[], Result], kind: type[Result]) -> Result:
        """Call the plant with retries, and check that the result is an instance of ``kind``."""
        result = self._plant_thread.call_with_retries(function, self.options.outage + self.plant.interval)
        return check_instance("the plant's return value", result, kind, PlantError)

    def _decide(self, state: PlantState) -> Decision:
        """Return the resource requests of all agents for one step, as a `Decision`.

        A baseline policy computes the requests directly. Otherwise, every agent process that is not busy is
        asked for its agents' requests, and the answers are merged.
        """
        env = self.plant.env
        if self._baseline is not None:
            agreed = env.agreed(self._baseline_requests(self._baseline, state))[0]
            requests = np.minimum(agreed, state.askable)
            return Decision(requests, sources=np.where(state.present, BASELINE, ABSENT))
        names = env.agent_ids
        seconds = _AGREEMENT_TIME_SHARE * self._timeout
        if not state.price_known and (hide_price := observer_spec(env.config.observation_type).hide_price):
            state = replace(
                state, observations=resolve_name(hide_price)(state.observations, env.num_resources)
            )
        if self._clearing_prices is not None:
            state = replace(state, observations=with_premium(state.observations, self._clearing_prices[0]))
        gone = frozenset(names[agent] for process in self.fleet.dead for agent in self._members[process])
        inputs = {
            process: DecisionInputs(
                state.of(self._members[process]), seconds, gone, self._cut, self._episode_start
            )
            for process in self.fleet.idle
        }
        answers = self.fleet.request_decisions(inputs, self._timeout)
        decision = merge_answers(
            state,
            self._members,
            answers,
            self.fleet.dead,
            self.plant.env.constraints.groups,
            self.options.quorum,
            partial(self._coordinate, state) if self._central else None,
            prices=self._num_price_levels,
        )
        if self._clearing_prices is None:
            return decision
        return replace(decision, prices=self._clearing_prices[0])

    def _baseline_requests(self, baseline: Heuristic, state: PlantState) -> np.ndarray:
        """Return a baseline's requests (1, N, R).

        Some baselines defer work until the price is low, which requires a known price. In a step whose price
        is unknown, the requests come instead from a rule that never defers work.
        """
        env = self.plant.env
        if env.state.time == 0:
            baseline.begin(env)
        requests = baseline.requests(env)  # call it in every step, since it keeps a history
        if state.price_known or type(baseline) not in PRICE_HEURISTICS.values():
            return requests
        at_once = at_once_rule(env.config)()
        at_once.begin(env)
        return at_once.requests(env)

    def _coordinate(self, state: PlantState, requests: np.ndarray) -> np.ndarray:
        """Fit the agents' requests to the capacity centrally, and return the adjusted requests (N, R).

        If the agents bid in a market, ``requests`` holds their bids (N, P, R) at P prices.
        """
        constraints = self.plant.env.constraints
        capacity = state.capacity[None]
        if self._num_price_levels is None:
            context = AgreementContext.build(constraints, capacity, state.weights[None], state.askable[None])
            return self._objective(requests[None], context)[0]
        cleared, self._clearing_prices = clear_market(requests[None], capacity, constraints.groups)
        return cleared[0]

    def _inject_faults(self) -> None:
        """Inject the faults that are due."""
        for name, target in self._chaos.due(time.monotonic() - self._started):
            if name == "kill_agents":
                self.fleet.kill(target)
            elif name == "kill_bus":
                self.bus.kill_shard(target)
            else:
                self._cut = target

    def _exceeds_capacity(self, grants: np.ndarray, capacity: np.ndarray) -> bool:
        """Return whether any group's total ``grants`` (N, R) exceed that group's ``capacity`` (K, R)."""
        load = self.plant.env.constraints.groups.load(grants[None])[0]  # (K, R)
        return bool((load > capacity * (1.0 + _CAPACITY_TOLERANCE)).any())


def _count_processes(agents: int, per_actor: int | None) -> int:
    return min(agents, usable_cores()) if per_actor is None else math.ceil(agents / per_actor)
