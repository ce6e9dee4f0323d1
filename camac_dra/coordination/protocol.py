"""Coordination of agents that run in a single process.

In each step, the agents read their messages, choose actions and agree on their requests. The environment
then allocates the resources.
"""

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
from camac_dra.environment.agreement import AgreementContext
from camac_dra.environment.request_reader import RequestReader
from camac_dra.utils.config.validation import validated
from camac_dra.utils.errors import ProtocolError, check_instance, check_list, check_one_of
from camac_dra.utils.schema import CoordinationConfig

Strategy = Literal["centralized", "distributed_consensus", "gossip"]
STRATEGIES: tuple[Strategy, ...] = get_args(Strategy)

_MAX_LOGGED_FAULTS = 5  # agents named in one warning
_POLL_FRACTION = 0.5  # fraction of the timeout for reading messages; the rest wait for the next step

_log = logging.getLogger(__name__)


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
        resolver: the resolver used by `resolve_conflicts`.
        scheduler: determines the order in which the agents act.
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
        """Create a protocol.

        Args:
            strategy: `centralized`, `distributed_consensus` or `gossip`.
            objective: how to reduce requests that exceed the capacity. `proportional` scales them all
                equally, `weighted` cuts low-weight agents more, and `max_weight` favours agents with a high
                product of weight and queue length.
            timeout: seconds allowed for all agents to choose their actions in one step. The agents are asked
                one at a time. Those that have not been asked when the time runs out request their fair share.
                A model that is already running is not interrupted.
            resolver: the resolver for `resolve_conflicts`; None uses `weighted_random`.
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
        settings = {"protocol": strategy, "objective": objective, "message_timeout": timeout}
        self._settings: CoordinationConfig = validated({"coordination": settings}).coordination
        self.resolver = check_instance(
            "resolver", resolver or ConflictResolver(), ConflictResolver, ProtocolError
        )
        self.scheduler = check_instance("scheduler", scheduler or Scheduler(), Scheduler, ProtocolError)
        self._team: list[Agent] = []
        self._indices: dict[str, int] = {}  # each agent's index in the environment, ascending
        self._agreement: ProtocolAgreement
        self._topology_version = 0  # topology version that the agreement was built for

    def initiate(self, agents: Sequence[Agent] | None = None) -> bool:
        """Prepare to coordinate a group of agents. `coordinate` calls this automatically.

        Args:
            agents: the agents to coordinate; None reuses the previous group.

        Returns:
            True if the protocol is ready, False if there are no agents.

        Raises:
            ProtocolError: the agents use different environments or buses, an agent appears twice, or the
                environment's action type is `bids`.
            ConfigurationError: the strategy is `distributed_consensus` and the topology is not connected.
        """
        team = self._team if agents is None else _check_agents(agents)
        if not team:
            return False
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
        self._agreement = agreement_among(indices, self._settings, core.constraints, core.topology)
        self._team = team
        self._topology_version = core.topology.version
        return True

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
            ProtocolError, ConfigurationError: see `initiate`.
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
        """Return the amount of a contested resource granted to each agent; see `ConflictResolver.resolve`."""
        return self.resolver.resolve(conflicts)

    def synchronize(self) -> bool:
        """Share every coordinated agent's current state with all the others.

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
        """Let each agent read its pending messages, stopping early if the monotonic clock reaches ``until``.

        Unread messages stay queued.
        """
        for agent in self._team:
            while time.monotonic() < until and agent.poll():
                pass

    def _decide(self, env: Environment, deadline: float) -> tuple[np.ndarray, dict[str, str], int]:
        """Ask each agent for its action, one at a time, and convert the actions to resource requests.

        An agent fails if its model raises an error, if its action is invalid, or if ``deadline`` passes
        before it is asked. Such an agent requests its fair share.

        Returns three values:

        - The requests (N, R), not yet reduced to fit the capacity.
        - An error message for each agent that failed, by agent ID.
        - The number of agents that failed because the deadline had passed.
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

    def _agree(self, env: Environment, intended: np.ndarray) -> np.ndarray:
        """Reduce the agents' requests so that they fit the capacity, using the agreement protocol.

        ``intended`` holds the original requests. Both it and the result have shape (N, R).
        """
        core = env.core
        state = env.core.state
        context = AgreementContext.build(core.constraints, state.capacity, state.weights, state.offer.most)
        return self._agreement(intended[None], context)[0]


def _check_agents(agents: Sequence[Agent]) -> list[Agent]:
    return [
        check_instance("each item of agents", agent, Agent, ProtocolError)
        for agent in check_list("agents", agents, "Agent", ProtocolError)
    ]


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
