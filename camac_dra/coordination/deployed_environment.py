"""The environment as an agent in a Ray actor sees it: names, spaces and topology, without a simulation."""

from collections.abc import Callable
from typing import Any, NoReturn

from gymnasium import spaces

from camac_dra.coordination.message_bus import MessageBus
from camac_dra.environment.adapters.dicts import Environment
from camac_dra.environment.topology import Topology
from camac_dra.utils.errors import AgentError
from camac_dra.utils.schema import CoordinationConfig, EnvironmentConfig


class DeployedEnvironment(Environment):
    """The ``env`` of a deployed `Agent`. The plant is in another process, so it cannot be read or stepped.

    Attributes:
        agents: the agents of this process only.
        episodes_begun: rises by one before this process's first decision in each episode.
        bus_of: returns an agent's bus, given its ID.
    """

    def __init__(
        self,
        config: EnvironmentConfig,
        coordination: CoordinationConfig,
        topology: Topology,
        observation_space: spaces.Box,
        action_space: spaces.Space[Any],
        bus_of: Callable[[str], MessageBus],
    ) -> None:
        """Describe the problem; no simulation is built."""
        self.config = config.model_dump()
        self.coordination = coordination
        self.agents = {}
        self.agent_ids = config.agent_ids
        self.resource_ids = config.resource_ids
        self.observation_space = observation_space
        self.action_space = action_space
        self.running = True
        self.episodes_begun = 1
        self.bus_of = bus_of
        self._topology = topology
        topology.add_edge = _refuse_topology_change  # type: ignore[method-assign]

    @property
    def topology(self) -> Topology:
        """The communication graph, which cannot be changed."""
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
