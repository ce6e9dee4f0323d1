"""Gives the agents of a third-party environment ``graph`` observations: their own and their neighbours'.

Axes: B parallel environments, N agents, M neighbours, F features.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from camac_dra.environment.topology import Topology
from camac_dra.utils.config.validation import warn_once
from camac_dra.utils.errors import TopologyError
from camac_dra.utils.schema import EnvironmentConfig

Neighbours = tuple[tuple[int, ...], ...]  # (N, M) agents' indices in ascending order, padded with -1


def neighbour_table(problem: EnvironmentConfig, agent_ids: Sequence[str]) -> Neighbours:
    """Return each agent's neighbours according to the topology settings.

    Numbers in edges and GraphML files are indices, unless an agent's id is a number. Weights only decide
    which neighbours are nearest.

    Raises:
        TopologyError: the settings do not match the agents.
    """
    by_index = not any(agent.removeprefix("-").isdecimal() for agent in agent_ids)
    try:
        topology = Topology.generate(problem.topology, agent_ids, problem.topology_options, by_index=by_index)
    except TopologyError as error:
        raise TopologyError(f"environment.topology_options: {error}") from error
    max_degree = int(topology.degrees.max())
    if not max_degree and len(agent_ids) > 1:
        warn_once("environment.topology_options: the topology has no edge, so no agent has a neighbour")
    index, _ = topology.neighbor_arrays(min(max_degree, problem.max_neighbors or max_degree))
    return tuple(map(tuple, index.tolist()))


def graph_rows(features: np.ndarray, neighbours: Neighbours, present: np.ndarray | None) -> np.ndarray:
    """Arrange features (B, N, F) as rows (B, N, 1 + M, F + 1): the agent's own, then its neighbours'.

    The last column is 1. Padding, and the rows of neighbours that are not ``present`` (B, N), are all zero.
    """
    num_envs, num_agents, size = features.shape
    sent = np.zeros((num_envs, num_agents + 1, size + 1), np.float32)  # index -1 selects the last, empty row
    sent[:, :-1, :-1] = features
    sent[:, :-1, -1] = 1.0
    own = sent[:, :-1, None].copy()
    if present is not None:
        sent[:, :-1][~present] = 0.0
    return np.concatenate([own, sent[:, np.array(neighbours, int)]], axis=2)
