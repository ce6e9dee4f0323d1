"""Coordination of agents in one process: exchange, decide, agree, allocate, one call per step."""

from __future__ import annotations

import logging
import time
from collections.abc import Sequence
from itertools import chain, islice
from typing import Any, Literal, get_args

import numpy as np

from camac_dra.coordination.agent import Agent
from camac_dra.coordination.agreement.protocols import ProtocolAgreement, agreement_among
from camac_dra.coordination.conflict_resolver import Conflict, ConflictResolver
from camac_dra.coordination.scheduler import Scheduler
from camac_dra.environment.adapters.dicts import Environment
from camac_dra.environment.agreement import AgreementContext, in_fair_shares
from camac_dra.environment.request_reader import RequestReader
from camac_dra.utils.config.validation import validated
from camac_dra.utils.errors import ProtocolError, check_kind, check_list, check_one_of
from camac_dra.utils.schema import CoordinationConfig

Strategy = Literal["centralized", "distributed_consensus", "gossip"]
STRATEGIES: tuple[Strategy, ...] = get_args(Strategy)

_MAX_LOGGED_FAULTS = 5  # agents in a warning
_POLL_FRACTION = (
    0.5  # share of a decision's time in which messages are taken in; what is left waits for the next
)

_log = logging.getLogger(__name__)


class Protocol:
    """Lets agents of one environment agree on what they ask for, and carries it out.

    `coordinate` is one step: agents take in their messages, decide on what they see, agree by the strategy,
    and the environment grants what fits, never more than a capacity. Agents of the environment that are not
    among those given ask for nothing.

    These agents are in one process and need no messages to agree. They come to what the same agents come to
    that are deployed, each in a process of its own, and hear of the others' demand by messages; how many
    rounds and messages that takes is part of the outcome.

    Used from one thread. One protocol serves one team of agents at a time.

    Attributes:
        strategy: how they agree.
        resolver: what `resolve_conflicts` goes by.
        scheduler: the order in which agents decide.
    """

    def __init__(
        self,
        strategy: Strategy = "distributed_consensus",
        *,
        objective: Literal["proportional", "weighted", "max_weight"] = "proportional",
        timeout: float = 5.0,
        resolver: ConflictResolver | None = None,
        scheduler: Scheduler | None = None,
    ) -> None:
        """Agree by ``strategy``.

        Args:
            strategy: `centralized`, `distributed_consensus` or `gossip`.
            objective: what gives way where requests do not fit: all in proportion, the cheaper more,
                or what has less weight times what waits.
            timeout: seconds that a decision may take. Whoever had no turn to decide by then asks for its fair
                share; a model that is at work is waited for.
            resolver: for `resolve_conflicts`; None: by `weighted_random`.
            scheduler: None: all at once.

        Raises:
            ProtocolError: an unknown strategy.
            ConfigurationError: another setting is out of range.
        """
        if str(strategy) == "none":  # as in a configuration
            raise ProtocolError(
                "strategy: 'none' means that agents do not agree: step the environment without a Protocol"
            )
        self.strategy: Strategy = check_one_of("strategy", strategy, STRATEGIES, ProtocolError)
        settings = {"protocol": strategy, "objective": objective, "message_timeout": timeout}
        self._settings: CoordinationConfig = validated({"coordination": settings}).coordination
        self.resolver = check_kind(
            "resolver", resolver or ConflictResolver(), ConflictResolver, ProtocolError
        )
        self.scheduler = check_kind("scheduler", scheduler or Scheduler(), Scheduler, ProtocolError)
        self._team: list[Agent] = []
        self._indices: dict[str, int] = {}  # of these agents in the environment, ascending
        self._agreement: ProtocolAgreement
        self._topology_version = 0  # version of the topology that it is of

    def initiate(self, agents: Sequence[Agent] | None = None) -> bool:
        """Make ready for decisions of these agents (None: of those coordinated last); return whether it is.

        `coordinate` does it by itself. It is not ready where there are no agents.

        Raises:
            ProtocolError: agents of several environments or buses, or one twice.
            ConfigurationError: the topology does not suit the strategy.
        """
        team = self._team if agents is None else _check_agents(agents)
        if not team:
            return False
        env = _shared_environment(team)
        core = env.core
        if core.config.action_type == "bids":
            raise ProtocolError(
                "environment.action_type: 'bids' needs no Protocol: step the environment with them, and it "
                "finds the price; `python -m camac_dra.run deploy` lets agents find it by messages"
            )
        names = {agent.id for agent in team}
        self._indices = {name: index for index, name in enumerate(core.agent_ids) if name in names}
        indices = list(self._indices.values())
        self._agreement = agreement_among(indices, self._settings, core.constraints, core.topology)
        self._team = team
        self._topology_version = core.topology.version
        return True

    def coordinate(self, agents: Sequence[Agent]) -> dict[str, Any]:
        """Make one decision of these agents and carry it out in their environment.

        Returns:
            `allocation`: by agent and resource, what it was granted; `requests`: what it asked for after
            agreeing; `intended`: before; `rewards`, `dones`: by agent, as `Environment.step`; `rounds`,
            `messages`, `bytes`: what it takes these agents to agree where each is by itself; `residual`: the
            share of them that had no turn in time, so that nobody knows what they want; `faults`: by agent,
            what was wrong with its decision, instead of which its fair share is asked for. A new episode
            begins where none is running.

        Raises:
            ProtocolError: agents of several environments or buses, or one twice.
        """
        agents = _check_agents(agents)
        if not agents:
            empty = ("allocation", "requests", "intended", "rewards", "dones")
            costs = {"rounds": 0, "messages": 0, "bytes": 0, "residual": 0.0}
            return {**{name: {} for name in empty}, **costs, "faults": {}}
        start = time.monotonic()
        seconds = self._settings.message_timeout
        if agents != self._team or agents[0].env.topology.version != self._topology_version:
            self.initiate(agents)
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
        """Return how much each agent gets of a contested resource, see `ConflictResolver.resolve`."""
        return self.resolver.resolve(conflicts)

    def synchronize(self) -> bool:
        """Have every agent know the states of all; return whether they do: who has left tells none.

        Without agents there is nothing to do.
        """
        names = [agent.id for agent in self._team]
        for agent in self._team:
            agent.share_state()
        for agent in self._team:
            agent.read_states(names)
        return all(agent.env.agents.get(agent.id) is agent for agent in self._team)

    def _poll_messages(self, until: float) -> None:
        """Have agents take in what waits for them on the bus; what is left at that time waits on."""
        for agent in self._team:
            while time.monotonic() < until and agent.poll():
                pass

    def _decide(self, env: Environment, deadline: float) -> tuple[np.ndarray, dict[str, str], int]:
        """Return what each agent intends to ask for (N, R), who did not decide and why, and how many of those
        had no turn in time.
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
        for name in chain.from_iterable(self.scheduler.schedule(list(by_id))):
            index = np.array([self._indices[name]])
            agent_menu = None if menu is None else menu[0][index]
            try:
                if time.monotonic() > deadline:
                    late += 1
                    raise TimeoutError(f"no turn within {self._settings.message_timeout:g} s")
                action = np.asarray(by_id[name].act(observations[name]))[None]
                intended[index] = reader.of_agents(
                    action, index, max_request[index], share[index], agent_menu
                )
            except Exception as error:  # noqa: BLE001 - a model's fault is no reason to stop the others
                faults[name] = f"{type(error).__name__}: {error}"
                intended[index] = np.minimum(max_request, share)[index]
        if faults:
            shown = dict(islice(faults.items(), _MAX_LOGGED_FAULTS))
            _log.warning("%d agents did not decide and ask for their fair share: %s", len(faults), shown)
        return intended, faults, late

    def _agree(self, env: Environment, intended: np.ndarray) -> np.ndarray:
        """Return what the agents agree to ask for (N, R)."""
        core = env.core
        state = env.core.state
        queues = in_fair_shares(state.offer.most, core.constraints.fair_share)  # (1, N, R)
        context = AgreementContext(state.capacity, core.constraints.groups, state.weights, queues)
        return self._agreement(intended[None], context)[0]


def _check_agents(agents: Sequence[Agent]) -> list[Agent]:
    return [
        check_kind("each of agents", agent, Agent, ProtocolError)
        for agent in check_list("agents", agents, "Agent", ProtocolError)
    ]


def _shared_environment(team: Sequence[Agent]) -> Environment:
    """Return the environment that all agents share, as they do a bus."""
    if len({agent.id for agent in team}) != len(team):
        raise ProtocolError(f"agents must be given once each, got {[agent.id for agent in team]}")
    envs = {id(agent.env) for agent in team}
    buses = {id(agent.bus) for agent in team}
    if len(envs) > 1 or len(buses) > 1:
        raise ProtocolError(
            "agents must share one environment and one bus, "
            f"got {len(envs)} environments and {len(buses)} buses"
        )
    return team[0].env


def _by_name(names: Sequence[str], amounts: np.ndarray) -> dict[str, float]:
    return dict(zip(names, np.asarray(amounts).tolist(), strict=True))
