"""The communication graph: ``environment.topology`` and its options."""

from enum import Enum
from typing import Annotated, Any, Literal

from pydantic import BeforeValidator, Field

from camac_dra.config.schema.base import (
    Count,
    File,
    NonNegative,
    Positive,
    Probability,
    Section,
    Seed,
    Text,
    Whole,
    setting,
)
from camac_dra.config.schema.conditions import If
from camac_dra.utils.names import respelled

TopologyKind = Literal[
    "fully_connected", "ring", "grid", "random", "star", "tree", "geometric", "graphml", "edges"
]
SIMULATOR = "simulator"  # the topology that a third-party environment names in its infos
MAX_NAMED_NEIGHBOURS = 32  # per agent, without ``max_neighbors``
_IMPLIED = {  # by option; edges come last, since they can extend any topology
    "file": "graphml",
    "edge_probability": "random",
    "branching": "tree",
    "radius": "geometric",
    "edges": "edges",
}


def num_slots(num_agents: int, max_neighbors: int | None) -> int:
    """Return the number of neighbours that an agent has room for, if the simulator names them."""
    return min(num_agents - 1, max_neighbors or MAX_NAMED_NEIGHBOURS)


def _as_agent(value: Any) -> Any:
    """Convert an agent's id that is a tuple or a member of an enum to text. A tuple may arrive as a list."""
    if isinstance(value, list | tuple):
        return respelled(repr(value))
    return str(value) if isinstance(value, Enum) and not isinstance(value, int) else value


class EdgeConfig(Section):
    """An edge of the topology."""

    agents: list[Annotated[Whole | Text, BeforeValidator(_as_agent)]] = Field(
        min_length=2,
        max_length=2,
        description="Give the two ends of the edge, by index (from 0) or by agent id.",
    )
    weight: NonNegative = setting(1.0, "Set the length of the edge. Messages take longer over longer edges.")


def _as_edge(value: Any) -> Any:
    """Convert a pair of agents, or a pair and a weight, to the settings of an edge."""
    if not isinstance(value, list | tuple):
        return value
    if len(value) not in (2, 3):
        raise ValueError(f"must be two agents and an optional weight, such as [0, 1], got {value!r}")
    return dict(zip(("agents", "weight"), (list(value[:2]), *value[2:]), strict=False))


Edge = Annotated[EdgeConfig, BeforeValidator(_as_edge, json_schema_input_type=EdgeConfig | list[float | str])]


class TopologyOptions(Section):
    """Parameters of the topology generators. Each parameter applies only to the topologies it mentions."""

    edge_probability: Probability = setting(
        0.3,
        "The random topology includes each edge with this probability, and adds a ring through all agents.",
        If.RANDOM_GRAPH,
    )
    branching: Count = setting(2, "The tree topology gives each agent this many children.", If.TREE)
    radius: Positive = setting(
        0.35,
        "The geometric topology connects agents within this distance of each other in the unit square.",
        If.GEOMETRIC,
    )
    seed: Seed = setting(
        0, "The random and geometric topologies are generated from this seed.", If.SEEDED_GRAPH
    )
    file: File | None = setting(
        None, "Give the path of the GraphML file. Its edges may have a 'weight' attribute.", If.GRAPHML
    )
    edges: list[Edge] = setting(
        list,
        "List the graph's edges, each as [a, b], [a, b, weight] or a section. With a topology, they are "
        "added to it, or give its edges a new weight.",
    )

    @property
    def implied_topology(self) -> str | None:
        """The topology that the changed options describe, or else the only given option, or None."""
        changed = [name for name in _IMPLIED if getattr(self, name) != self.default_at(name)]
        given = [name for name in _IMPLIED if name in self.model_fields_set and getattr(self, name)]
        return _IMPLIED[(changed or given)[0]] if changed or len(given) == 1 else None
