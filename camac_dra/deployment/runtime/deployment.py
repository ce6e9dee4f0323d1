"""The decision loop of the allocation problem: observe, decide, agree, allocate, step.

Axes: N agents, R resources, K capacity groups.
"""

import logging
import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pkgutil import resolve_name
from typing import Any

import numpy as np
import ray

from camac_dra.config.schema import CoordinationConfig
from camac_dra.config.schema.observations import observer_spec
from camac_dra.coordination.agreement import OBJECTIVES, agreement_for
from camac_dra.coordination.plant import Effect, Plant, PlantState, SimulatedPlant
from camac_dra.deployment.learning.store import LearningStore
from camac_dra.deployment.runtime.allocation_host import AgentHost
from camac_dra.deployment.runtime.decision import ABSENT, AGENTS, BASELINE, Decision, merge_answers
from camac_dra.deployment.runtime.host import BatchPolicy
from camac_dra.deployment.runtime.ledger import COLUMNS, DecisionRecord, shortfalls_for
from camac_dra.deployment.runtime.loop import DecisionLoop, Options
from camac_dra.deployment.runtime.plant_thread import PlantThread
from camac_dra.deployment.runtime.ray_metrics import DecisionMetrics
from camac_dra.deployment.runtime.telemetry import Summary, Telemetry
from camac_dra.environment.agreement import AgreementContext
from camac_dra.environment.allocation.market import PRICES, clear_market
from camac_dra.environment.allocation.serving import load_compiled_loops
from camac_dra.environment.heuristic import Heuristic
from camac_dra.environment.observations.observer import with_premium
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.acting import JointPolicy
from camac_dra.models.heuristics import PRICE_HEURISTICS
from camac_dra.training.evaluation.tasks.priced import at_once_rule
from camac_dra.utils.errors import AgentError, FleetError, PlantError, check_instance, check_one_of

__all__ = ["Deployment", "Options"]

_CAPACITY_TOLERANCE = 1e-9
_RESTART_TIMEOUT = 60.0  # seconds that a simulation waits for a lost process
_MANY_NEIGHBOURS = 100

_log = logging.getLogger(__name__)


class Deployment(DecisionLoop[Summary]):
    """Runs agents that allocate the resources of a plant. Call `run` or `step`, then `close`.

    Guarantees:

    - Applied grants never exceed a capacity.
    - A decision takes at most the message timeout plus the time spent in calls to the plant.
    - An agent that dies, hangs or returns invalid output affects only its own allocation. The other agents
      wait for it during at most one decision. In a shop, a dispatching rule decides the auctions that lack
      its bid.
    - Shadow mode never writes to the plant.

    Runs on Ray. Not thread-safe.

    Attributes:
        telemetry: the metrics of the decisions so far.
        fleet: the agent processes.
        bus: the agents' message bus.
        on_effect: a callback that is called after every decision with the plant's response (an `Effect`).
    """

    log_columns = COLUMNS

    def __init__(
        self,
        plant: Plant,
        policy: BatchPolicy | Heuristic | None,
        coordination: CoordinationConfig,
        options: Options | None = None,
        **keywords: Any,
    ) -> None:
        """Start the message bus and the agent processes.

        If the policy is a heuristic, it runs in this process, and no bus or agent process is started.

        The ``keywords`` are those of `DecisionLoop`. Only a user's ``agent`` can do without a policy.

        Raises:
            FleetError: the agent processes fail to start.
        """
        options = options or Options()
        self.plant = plant
        if options.shadow and type(plant).watch is Plant.watch:
            plant.watch()  # raises an error that names the missing method
        if coordination.protocol != "none" and plant.env.config.has_own_resolver:
            # The resolver needs every request, so the plant runs it in this process.
            coordination = coordination.with_value("protocol", "centralized")
            plant.env.agreement = OBJECTIVES[coordination.objective]
        # The coordinator runs in this process, which receives all answers, so it needs no extra messages.
        bids = plant.env.config.action_type == "bids"
        self._central = coordination.protocol == "centralized" or (bids and coordination.protocol == "none")
        self._num_price_levels = len(PRICES) if bids and self._central else None
        self._objective = OBJECTIVES[coordination.objective]
        self._clearing_prices: np.ndarray | None = None  # (1, N or 1, R), the coordinator's latest
        env = plant.env
        names = env.agent_ids
        self._baseline = policy if isinstance(policy, Heuristic) else None
        if isinstance(policy, Heuristic):
            default_agreement = agreement_for(coordination, env.config)
            env.agreement = None if policy.central else policy.agreement or default_agreement
        if env.config.has_indivisible_grants:
            load_compiled_loops()
        hosted = None if isinstance(policy, Heuristic) else policy
        self._fallback_rule = fallback_rule(env)
        self._quorum = options.quorum if self._fallback_rule is None else 0.0
        if self._fallback_rule is not None and options.quorum != Options().quorum:
            _log.warning("--quorum: has no effect in a shop, where a rule decides auctions that lack a bid")
        _warn_of_many_neighbours(env)
        host = partial(AgentHost, observation_space=env.single_observation_space)
        super().__init__(names, hosted, host, env.config, coordination, options, **keywords)
        if self._supervisor is None and _reads_own_rows(hosted):  # a user's agent may read all rows
            self._cleanup.enter_context(env.own_rows_only())
        self._plant_thread = PlantThread(self._is_stopped)
        self._cleanup.callback(self._plant_thread.close)
        self.telemetry = Telemetry(env.resource_ids, env.agent_ids, shadow=self.options.shadow)
        self._shortfalls = shortfalls_for(env)
        self._metrics = DecisionMetrics(names, env.resource_ids) if ray.is_initialized() else None
        if self._metrics is not None:
            self._cleanup.callback(self._metrics.close)
        self.last_decided: Decision | None = None
        self.on_effect: Callable[[Effect], None] = lambda effect: None

    def run(self, decisions: int, stop: Callable[[], bool] = lambda: False) -> Summary:
        """Run as `DecisionLoop.run` does, and then collect the agents' online updates.

        Raises:
            PlantError: the plant kept failing for longer than `Options` allows.
            FleetError: the constructor of a replacement for an agent process has raised.
        """
        try:
            super().run(decisions, stop)
        except PlantError, FleetError:
            self._collect_learning()
            raise
        self._collect_learning()
        return self.summary()

    def _collect_learning(self) -> None:
        if self._learning is not None:
            self.fleet.finish_updates(self._timeout, all_processes=True)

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
        self._sources.update(decision.sources)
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
        over_capacity |= outcome.over_capacity
        metrics = self.telemetry.add(decision, grants, outcome, latency, duration, over_capacity, shadow_gain)
        self._report_metrics(state.step, metrics)
        return outcome

    def _between_decisions(self, learning: LearningStore) -> None:
        """Save the agents' online learning progress between two decisions, if a save is due.

        If the plant is simulated, first wait for any learning updates and process restarts to finish. On a
        real plant, these finish on their own in the time between two decisions. A simulated step takes almost
        no time, so without the wait the simulation would not behave like a real plant.
        """
        if isinstance(self.plant, SimulatedPlant):
            self.fleet.finish_updates(self._timeout)
            self.fleet.await_replacements(_RESTART_TIMEOUT, self._is_stopped)
        learning.save_if_due()

    def _record(self, record: DecisionRecord) -> None:
        if self._shortfalls is not None:
            self._shortfalls.add(record)
        if self._metrics is not None:
            self._metrics.add(record)
        self._write_log(record.rows(self._agents, self.plant.env.resource_ids))

    @property
    def problems(self) -> dict[str, int]:
        """The number of times that each problem has occurred.

        The problems are errors from the agents, the plant or callbacks, and incidents that the plant reports.
        """
        learning = {} if self._learning is None else dict(self._learning.problems)
        return dict(self.fleet.problems + self._plant_thread.problems) | self.plant.incidents() | learning

    def get_status(self, agent_id: str) -> dict[str, Any] | None:
        """Return an agent's status, or None if the agent's process is dead or unresponsive.

        The result is also None if the policy is a heuristic, which has no agent processes. For a user's
        agent, it is that of `Agent.get_status`.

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

    def summary(self) -> Summary:
        """Return a summary of all decisions so far."""
        shortfalls = [] if self._shortfalls is None else self._shortfalls.worst()
        return self.telemetry.summary(self._runtime_summary(self.telemetry), shortfalls)

    def _call[Result](self, function: Callable[[], Result], kind: type[Result]) -> Result:
        """Call the plant with retries, and check that the result is an instance of ``kind``."""
        result = self._plant_thread.call_with_retries(function, self.options.outage + self.plant.interval)
        return check_instance("the plant's return value", result, kind, PlantError)

    def _decide(self, state: PlantState) -> Decision:
        """Return the resource requests of all agents for one step, as a `Decision`."""
        env = self.plant.env
        if self._baseline is not None:
            intended = self._baseline_requests(self._baseline, state)
            agreed = intended if env.agrees_by_resolver else env.agreed(intended)
            requests = np.minimum(agreed[0], state.askable)
            return Decision(requests, sources=np.where(state.present, BASELINE, ABSENT))
        if not state.price_known and (hide_price := observer_spec(env.config.observation_type).hide_price):
            state = replace(
                state, observations=resolve_name(hide_price)(state.observations, env.num_resources)
            )
        if self._clearing_prices is not None:
            state = replace(state, observations=with_premium(state.observations, self._clearing_prices[0]))
        decision = merge_answers(
            state,
            self._members,
            self._ask_agents(state),
            self.fleet.dead,
            self.plant.env.constraints.groups,
            self._quorum,
            partial(self._coordinate, state) if self._central else None,
            prices=self._num_price_levels,
        )
        rule = self._fallback_rule
        if rule is not None and decide_incomplete_auctions(decision, rule, env):
            self._note_problem(f"A bid was missing, so the rule {rule.name} decided")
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
        if self.plant.env.agrees_by_resolver:
            return requests  # `Plant.allocate` divides them
        constraints = self.plant.env.constraints
        capacity = state.capacity[None]
        if self._num_price_levels is None:
            context = AgreementContext.build(constraints, capacity, state.weights[None], state.askable[None])
            return self._objective(requests[None], context)[0]
        cleared, self._clearing_prices = clear_market(requests[None], capacity, constraints.groups)
        return cleared[0]

    def _exceeds_capacity(self, grants: np.ndarray, capacity: np.ndarray) -> bool:
        """Return whether any group's total ``grants`` (N, R) exceed that group's ``capacity`` (K, R)."""
        load = self.plant.env.constraints.groups.load(grants[None])[0]  # (K, R)
        return bool((load > capacity * (1.0 + _CAPACITY_TOLERANCE)).any())


def _reads_own_rows(policy: BatchPolicy | None) -> bool:
    """Return whether the agents need no neighbours' rows, since they hear their neighbours by message."""
    if not isinstance(policy, JointPolicy) or policy.audience != "neighbours":
        return False
    return getattr(policy.decider(), "reads_own_row", False)


def fallback_rule(env: VectorEnvironment) -> Heuristic | None:
    """Return the first of the `Dynamics.fallback_rules` that suits the problem, if it holds auctions.

    In a subclass whose ``heuristics`` lack those rules, the first one that is no planner stands in.
    """
    scenario = env.dynamics
    if not (scenario.fallback_rules and env.config.has_auctions):
        return None
    for rule in (*scenario.fallback_rules, *scenario.heuristics):
        if rule in scenario.heuristics and not rule.central and rule.lacks(env.config) is None:
            return rule()
    return None


def decide_incomplete_auctions(decision: Decision, rule: Heuristic, env: VectorEnvironment) -> bool:
    """Replace all bids of each auction that lacks one by the ``rule``'s. The other auctions keep theirs.

    Call it in every step. A bid from the previous step counts as missing: it was meant for another auction.
    Returns whether any auction lacked a bid.
    """
    if env.state.time == 0:
        rule.begin(env)
    is_invited = env.state.offer.most[0] > 0.0  # (N, R)
    is_invited &= env.present[0, :, None]
    has_answered = decision.sources == AGENTS  # (N,)
    is_incomplete = is_invited[~has_answered].any(axis=0)  # (R,)
    if is_incomplete.any():
        decision.requests[:, is_incomplete] = rule.requests(env)[0][:, is_incomplete]
        decision.sources[has_answered & is_invited[:, is_incomplete].any(axis=1)] = BASELINE
    return bool(is_incomplete.any())


def _warn_of_many_neighbours(env: VectorEnvironment) -> None:
    neighbours = env.single_observation_space.shape[0] - 1
    if env.config.observation_type == "graph" and neighbours >= _MANY_NEIGHBOURS:
        _log.warning(
            "environment.topology: %r gives each of the %d agents up to %d neighbours to read, so a "
            "decision's cost grows with the square of the agents. Train with a sparser topology, such as "
            "'grid', or set environment.max_neighbors",
            env.config.topology,
            env.num_agents,
            neighbours,
        )
