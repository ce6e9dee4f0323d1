"""The environment as an agent in a Ray actor sees it: names, spaces and topology, without a simulation."""

import copy
from collections.abc import Callable
from typing import Any, NoReturn

from camac_dra.config.schema import CoordinationConfig, EnvironmentConfig
from camac_dra.coordination.message_bus import MessageBus
from camac_dra.environment.adapters.dicts import Environment
from camac_dra.environment.topology import Topology
from camac_dra.utils.errors import AgentError


class DeployedEnvironment(Environment):
    """The ``env`` of a deployed `Agent`. The plant is in another process, so it cannot be read or stepped.

    Attributes:
        agents: the agents of this process only.
        episodes_begun: the number of episodes since the deployment began, the same in all processes.
        is_third_party: whether observations and actions are those of a simulator.
        observation_space, action_space, bus: the agent's own.
        neighbors: returns the agent's neighbours in the current decision.
    """

    bus: MessageBus
    neighbors: Callable[[], list[str]]

    def __init__(
        self,
        config: EnvironmentConfig,
        coordination: CoordinationConfig,
        agent_ids: list[str],
        topology: Topology | None,
    ) -> None:
        """Describe the problem; no simulation is built."""
        self.config = config.model_dump()
        self.coordination = coordination
        self.agents = {}
        self.agent_ids = agent_ids
        self.is_third_party = config.factory is not None
        self.resource_ids = [] if self.is_third_party else config.resource_ids
        self.running = True
        self.episodes_begun = 1
        self._topology = topology
        if topology is not None:
            topology.add_edge = _refuse_topology_change  # type: ignore[method-assign]

    def of_agent(
        self, bus: MessageBus, observation_space: Any, action_space: Any, neighbors: Callable[[], list[str]]
    ) -> DeployedEnvironment:
        """Return one agent's view, which shares ``agents`` with the others."""
        view = copy.copy(self)
        view.bus, view.neighbors = bus, neighbors
        view.observation_space, view.action_space = observation_space, action_space
        return view

    @property
    def topology(self) -> Topology:
        """The communication graph, which cannot be changed."""
        if self._topology is None:
            raise AgentError("env.topology: a simulator's neighbours change. Use the agent's neighbors")
        return self._topology

    @topology.setter
    def topology(self, topology: Topology) -> None:
        _refuse_topology_change()

    def __getattr__(self, name: str) -> NoReturn:
        if name in ("core", "resources", "episode_measures", "_as_built", "_index", "_last_result"):
            raise AgentError(
                "env: the plant runs in another process, so a deployed agent cannot read or step it. Use "
                "the observation, and env.config for the settings"
            )
        raise AttributeError(f"'Environment' object has no attribute {name!r}")


def _refuse_topology_change(*arguments: Any, **keywords: Any) -> NoReturn:
    raise AgentError(
        "env.topology: cannot be changed by a deployed agent, since other processes would not see the "
        "change. Set environment.topology, or override the agent's neighbors"
    )
