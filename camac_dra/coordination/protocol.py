"""Coordination of agents that run in a single process.

In each step, the agents read their messages, choose actions and agree on their requests. The environment
then allocates the resources.
"""

import contextlib
import logging
import sys
import time
from collections.abc import Callable, Sequence
from itertools import chain, islice
from typing import Any, Literal, get_args

import numpy as np

from camac_dra.config.schema import CoordinationConfig
from camac_dra.config.validation import validated
from camac_dra.coordination.agent import Agent
from camac_dra.coordination.agreement.protocols import ProtocolAgreement, agreement_among
from camac_dra.coordination.conflict_resolver import Conflict, ConflictResolver
from camac_dra.coordination.scheduler import Scheduler
from camac_dra.environment.adapters.dicts import Environment
from camac_dra.environment.agreement import AgreementContext
from camac_dra.environment.allocation import get_mechanism
from camac_dra.environment.request_reader import RequestReader
from camac_dra.utils.customisation import Default, accepts, overridden_methods
from camac_dra.utils.errors import AllocationError, ProtocolError, check_instance, check_list, check_one_of
from camac_dra.utils.logger import warn_once

Strategy = Literal["centralized", "distributed_consensus", "gossip"]
STRATEGIES: tuple[Strategy, ...] = get_args(Strategy)

_MAX_LOGGED_FAULTS = 5  # agents named in one warning
_POLL_FRACTION = 0.5  # fraction of the timeout for reading messages; the rest wait for the next step

_log = logging.getLogger(__name__)


_PROPORTIONAL: Any = Default("proportional")


class Protocol:
    """Coordinates agents in one environment, so that their requests fit the available capacity.

    Each call to `coordinate` runs one step. The agents read their messages, act on their observations, and
    agree on their requests using the chosen strategy. The environment then grants the requests, never
    exceeding a capacity. Agents that are not passed to `coordinate` request nothing.

    The agents share a process, so their agreed requests are computed directly, without messages. The results
    are the same as if the agents ran in separate processes and exchanged messages. `coordinate` reports how
    many rounds and messages such an exchange would need.

    Not thread-safe. A protocol coordinates one group of agents at a time.

    Attributes:
        strategy: the name of the agreement protocol.
        scheduler: determines the order in which the agents act.
    """

    def __init__(
        self,
        strategy: Strategy = "distributed_consensus",
        *,
        objective: Literal["proportional", "weighted", "max_weight"] = _PROPORTIONAL,
        timeout: float = 5.0,
        resolver: str | Callable[..., Any] | None = None,
        scheduler: Scheduler | None = None,
    ) -> None:
        """Create a protocol.

        Args:
            strategy: `centralized`, `distributed_consensus` or `gossip`.
            objective: how to reduce requests that exceed the capacity. `proportional` scales them all
                equally, `weighted` cuts low-weight agents more, and `max_weight` favours agents with a high
                product of weight and queue length. If it is omitted, the environment's objective applies.
            timeout: seconds allowed for all agents to choose their actions in one step. The agents are asked
                one at a time. Those that have not been asked when the time runs out request their fair share.
                A model that is already running is not interrupted.
            resolver: a `ConflictResolver`, or any strategy of one. It decides who gives way, in place of the
                objective, once the strategy has gathered the requests. With None, `resolve_conflicts`
                uses `weighted_random`.
            scheduler: the order in which agents act; None uses `simultaneous`.

        Raises:
            ProtocolError: the strategy is unknown, or ``resolver`` or ``scheduler`` has the wrong type.
            ConfigurationError: ``objective`` or ``timeout`` is invalid.
        """
        if str(strategy) == "none":  # valid in a configuration file, so give a specific hint
            raise ProtocolError(
                "strategy: 'none' cannot be used with a Protocol. To run agents without coordination, call "
                "the environment's step() method directly"
            )
        self.strategy: Strategy = check_one_of("strategy", strategy, STRATEGIES, ProtocolError)
        settings = {"protocol": strategy, "objective": str(objective), "message_timeout": timeout}
        self._settings: CoordinationConfig = validated({"coordination": settings}).coordination
        self._has_objective = objective is not _PROPORTIONAL
        if not (resolver is None or isinstance(resolver, ConflictResolver)):
            resolver = _as_resolver(resolver)
        self.resolver = resolver
        self.scheduler = check_instance("scheduler", scheduler or Scheduler(), Scheduler, ProtocolError)
        self._team: list[Agent] = []
        self._indices: dict[str, int] = {}  # each agent's index in the environment, ascending
        self._agreement: ProtocolAgreement
        self._prepared_for: tuple[Any, ...] = ()  # the agents, strategy and topology of that agreement

    @property
    def resolver(self) -> ConflictResolver:
        """The resolver of `resolve_conflicts`. If you set or change it, it also decides in `coordinate`."""
        return self._conflict_resolver

    @resolver.setter
    def resolver(self, resolver: Any) -> None:
        if not (resolver is None or isinstance(resolver, ConflictResolver)):
            with contextlib.suppress(ProtocolError):  # a subclass may keep an object of its own here
                resolver = _as_resolver(resolver)
        self._is_resolver_supplied = isinstance(resolver, ConflictResolver)
        if resolver is not None and not self._is_resolver_supplied:
            warn_once(
                f"coordinate() ignores {type(resolver).__name__}. Make it a subclass of ConflictResolver"
            )
        self._conflict_resolver: ConflictResolver = ConflictResolver() if resolver is None else resolver

    @property
    def _has_resolver(self) -> bool:
        """Whether the user has supplied the resolver, or has changed the default one."""
        resolver = self.resolver
        if self._is_resolver_supplied or not isinstance(resolver, ConflictResolver):
            return self._is_resolver_supplied
        return resolver.strategy != "weighted_random" or resolver._has_own_code

    def initiate(self, agents: Sequence[Agent] | None = None) -> bool:
        """Prepare to coordinate a group of agents. `coordinate` calls this automatically.

        Args:
            agents: the agents to coordinate; None reuses the previous group.

        Returns:
            True if the protocol is ready, False if there are no agents.

        Raises:
            ProtocolError: the agents use different environments or buses, an agent appears twice, the
                strategy is unknown, or the environment's action type is `bids`.
            ConfigurationError: the strategy is `distributed_consensus` and the topology is not connected.
        """
        team = self._team if agents is None else _check_agents(agents)
        if team:
            self._prepare_team(team)
        return bool(team)

    def _prepare_team(self, team: list[Agent]) -> None:
        env = _shared_environment(team)
        core = env.core
        if core.config.action_type == "bids":
            raise ProtocolError(
                "environment.action_type: 'bids' cannot be used with a Protocol. With bids, the environment "
                "computes the clearing price itself. Pass the bids directly to the environment's step() "
                "method. To have the agents compute the price by exchanging messages instead, use "
                "`python -m camac_dra.run deploy`"
            )
        names = {agent.id for agent in team}
        self._indices = {name: index for index, name in enumerate(core.agent_ids) if name in names}
        indices = list(self._indices.values())
        settings = self._current_settings(env)
        self._agreement = agreement_among(indices, settings, core.constraints, core.topology)
        self._team = team
        self._prepared_for = self._cache_key(team)
        self._warn_of_unused_choices(env)

    def _current_settings(self, env: Environment) -> CoordinationConfig:
        settings = self._settings
        if not self._has_objective:
            settings = settings.with_value(
                "objective", env.core.config.agreement or env.coordination.objective
            )
        strategy = check_one_of("strategy", self.strategy, STRATEGIES, ProtocolError)
        return settings.with_value("protocol", strategy)

    def _cache_key(self, team: list[Agent]) -> tuple[Any, ...]:
        topology = team[0].env.topology
        return team, self.strategy, topology, topology.version

    def _warn_of_unused_choices(self, env: Environment) -> None:
        if overridden_methods(env, Environment, ["step", "step_requests"]) == ["step"]:
            warn_once(
                f"coordinate() advances by step_requests, not by {type(env).__name__}.step. Override both"
            )
        if self._has_resolver and self._has_objective:
            warn_once("objective: has no effect in a Protocol with a resolver, which decides who gives way")
        if not self._has_resolver and overridden_methods(self, Protocol, ["resolve_conflicts"]):
            warn_once(
                f"coordinate() calls {type(self).__name__}.resolve_conflicts only if the protocol has a "
                "resolver. Pass one, such as resolver='proportional'"
            )

    def _initiate_for(self, agents: list[Agent]) -> None:
        """Prepare for these agents, and call an override of `initiate`, which may take no arguments."""
        self._prepare_team(agents)
        if overridden_methods(self, Protocol, ["initiate"]):
            is_ready = self.initiate(agents) if accepts(self.initiate, agents) else self.initiate()
            if is_ready is False:
                self._prepared_for = ()  # so that the next step asks again
                raise ProtocolError(f"{type(self).__name__}.initiate returned False, so no step was made")

    def coordinate(self, agents: Sequence[Agent]) -> dict[str, Any]:
        """Run one coordinated step in the agents' environment, starting a new episode if necessary.

        If an agent's model raises or returns an invalid action, that agent requests its fair share.

        Args:
            agents: the agents that take part. They must share one environment and one bus.

        Returns:
            A dict with these keys:

            - `allocation`: the granted amounts, by agent and resource.
            - `intended`: the requests before the agreement, by agent and resource.
            - `requests`: the requests after the agreement, by agent and resource.
            - `rewards`, `dones`: by agent, as returned by `Environment.step`.
            - `rounds`, `messages`, `bytes`: the cost of the agreement if each agent had its own process.
            - `residual`: the fraction of the agents that were skipped because the timeout had expired.
            - `faults`: the error for each agent that fell back to its fair share.

        Raises:
            ProtocolError, ConfigurationError: see `initiate`, an override of which must not return False.
        """
        agents = _check_agents(agents)
        if not agents:
            empty = ("allocation", "requests", "intended", "rewards", "dones")
            costs = {"rounds": 0, "messages": 0, "bytes": 0, "residual": 0.0}
            return {**{name: {} for name in empty}, **costs, "faults": {}}
        start = time.monotonic()
        seconds = self._settings.message_timeout
        if self._cache_key(agents) != self._prepared_for:
            self._initiate_for(agents)
        env = self._team[0].env
        self._poll_messages(start + _POLL_FRACTION * seconds)
        intended, faults, late = self._decide(env, start + seconds)
        agreed = self._agree(env, intended)
        requests, intentions = (dict(zip(env.agent_ids, rows, strict=True)) for rows in (agreed, intended))
        _, rewards, dones, info = env.step_requests(requests)
        names = env.resource_ids
        return {
            "allocation": {a.id: _by_name(names, info[a.id]["granted"]) for a in self._team},
            "requests": {a.id: _by_name(names, requests[a.id]) for a in self._team},
            "intended": {a.id: _by_name(names, intentions[a.id]) for a in self._team},
            "rewards": rewards,
            "dones": dones,
            "rounds": self._agreement.rounds,
            "messages": self._agreement.messages,
            "bytes": self._agreement.bytes,
            "residual": late / len(self._team),
            "faults": faults,
        }

    def resolve_conflicts(self, conflicts: Sequence[Conflict]) -> dict[str, float]:
        """Return the amount of a contested resource granted to each agent; see `ConflictResolver.resolve`."""
        return self.resolver.resolve(conflicts)

    def synchronize(self) -> bool:
        """Share every coordinated agent's current state with all the others. `coordinate` does not call it.

        Returns:
            False if any of the agents has been closed and so could not share its state. Otherwise True, even
                if there are no agents.
        """
        names = [agent.id for agent in self._team]
        for agent in self._team:
            agent.share_state()
        for agent in self._team:
            agent.read_states(names)
        return all(agent.env.agents.get(agent.id) is agent for agent in self._team)

    def _poll_messages(self, until: float) -> None:
        """Let the agents read their messages until the monotonic time ``until``. The rest stay queued."""
        for agent in self._team:
            while time.monotonic() < until and agent.poll():
                pass

    def _decide(self, env: Environment, deadline: float) -> tuple[np.ndarray, dict[str, str], int]:
        """Return the unreduced requests (N, R), error messages by agent, and the number of late agents.

        Agents act one at a time. One requests its fair share if its model raises an error, if its action is
        invalid, or if ``deadline`` passes before its turn.
        """
        observations = env.step(None) if env.running else env.reset()
        by_id = {agent.id: agent for agent in self._team if agent.id in observations}
        core = env.core
        reader = RequestReader(env.core.config, env.core.constraints, 1)
        max_request = core.state.offer.most[0]  # (N, R)
        menu = core.state.offer.menu
        share = np.broadcast_to(core.state.fair_share[0], max_request.shape)
        intended = np.zeros(max_request.shape)
        faults = dict[str, str]()
        late = 0
        for name in chain.from_iterable(self._scheduled_turns(list(by_id), core.state.weights[0])):
            index = np.array([self._indices[name]])
            agent_menu = None if menu is None else menu[0][index]
            try:
                if time.monotonic() > deadline:
                    late += 1
                    raise TimeoutError(
                        f"the {self._settings.message_timeout:g} s timeout expired before this agent's turn "
                        "to act"
                    )
                action = np.asarray(by_id[name].act(observations[name]))[None]
                intended[index] = reader.from_agent_actions(
                    action, index, max_request[index], share[index], agent_menu
                )
            except Exception as error:  # noqa: BLE001 - one failing model must not stop the others
                faults[name] = f"{type(error).__name__}: {error}"
                intended[index] = np.minimum(max_request, share)[index]
        if faults:
            shown = dict(islice(faults.items(), _MAX_LOGGED_FAULTS))
            _log.warning("%d agents failed to act and fall back to their fair share: %s", len(faults), shown)
        return intended, faults, late

    def _scheduled_turns(self, names: list[str], weights: np.ndarray) -> list[tuple[str, ...]]:
        """Return the scheduler's turns, with the agents' ``weights`` (N,) as priorities if it needs any."""
        schedule = self.scheduler.schedule
        if self.scheduler.order == "priority" and accepts(schedule, names, priorities={}):
            return schedule(names, priorities={name: float(weights[self._indices[name]]) for name in names})
        return schedule(names)

    def _agree(self, env: Environment, intended: np.ndarray) -> np.ndarray:
        """Reduce the ``intended`` requests (N, R) to fit the capacity, by the resolver or the objective."""
        core = env.core
        state = env.core.state
        if self._has_resolver:
            return self._resolve_requests(env, intended)
        if core.config.has_own_resolver and not self._has_objective:
            return core.agreed(intended[None], by_resolver=True)[0]
        context = AgreementContext.build(core.constraints, state.capacity, state.weights, state.offer.most)
        return self._agreement(intended[None], context)[0]

    def _resolve_requests(self, env: Environment, intended: np.ndarray) -> np.ndarray:
        is_overridden = overridden_methods(self, Protocol, ["resolve_conflicts"])
        resolver = _ThroughProtocol(self) if is_overridden else self.resolver
        mechanism = get_mechanism(resolver, (env.agent_ids, env.resource_ids))
        state = env.core.state
        groups = env.core.constraints.groups
        extras = {"weights": state.weights, "order": state.offer.order, "most": state.offer.most}
        return mechanism(intended[None], state.capacity, groups, rng=self.resolver._rng, **extras)[0]


class _ThroughProtocol(ConflictResolver):
    """Passes an environment's claims to a protocol's `Protocol.resolve_conflicts`."""

    def __init__(self, protocol: Protocol) -> None:
        super().__init__("first_come")  # lists the claims in the order of their arrival
        self._protocol = protocol

    def resolve(self, conflicts: Sequence[Conflict]) -> dict[str, float]:
        with self._protocol.resolver._with_capacity({conflicts[0][1]: self.capacity_for(conflicts)}, None):
            return self._protocol.resolve_conflicts(conflicts)


def _as_resolver(strategy: str | Callable[..., Any]) -> ConflictResolver:
    try:
        return ConflictResolver(strategy)
    except AllocationError as error:
        raise ProtocolError(f"resolver must be a ConflictResolver or its strategy: {error}") from None


def _check_agents(agents: Sequence[Agent]) -> list[Agent]:
    listed = check_list("agents", agents, "Agent", ProtocolError)
    handle = getattr(sys.modules.get("ray.actor"), "ActorHandle", ())
    if any(isinstance(agent, handle) for agent in listed):
        raise ProtocolError(
            "agents: a Protocol coordinates agents in one process, but got handles of Ray actors. To run "
            "agents as actors, pass their class to camac_dra.deployment.deploy_agent"
        )
    return [check_instance("each item of agents", agent, Agent, ProtocolError) for agent in listed]


def _shared_environment(team: Sequence[Agent]) -> Environment:
    """Return the agents' environment, after checking that all agents use the same environment and bus."""
    if len({agent.id for agent in team}) != len(team):
        raise ProtocolError(f"agents must not contain duplicates, got {[agent.id for agent in team]}")
    envs = {id(agent.env) for agent in team}
    buses = {id(agent.bus) for agent in team}
    if len(envs) > 1 or len(buses) > 1:
        raise ProtocolError(
            "agents must share one environment and one bus, "
            f"but they use {len(envs)} environments and {len(buses)} buses"
        )
    return team[0].env


def _by_name(names: Sequence[str], amounts: np.ndarray) -> dict[str, float]:
    return dict(zip(names, np.asarray(amounts).tolist(), strict=True))
