"""The ``graph`` rows for a user's own calls of a policy that reads neighbours in a third-party environment.

Axes: B environments, N agents, M neighbours, F features.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Mapping
from typing import Any

import numpy as np

from camac_dra.environment.foreign.hearing import graph_rows, present_senders
from camac_dra.environment.foreign.named_neighbours import sender_indices
from camac_dra.models.team import PolicyMapping
from camac_dra.utils.errors import ModelError, check_one_of


def rows_of_team(
    team: PolicyMapping, observations: np.ndarray, agents: np.ndarray | None, present: Any, senders: Any
) -> np.ndarray:
    """Return the rows (B, N, 1 + M, F + 1) for the arguments of `JointPolicy.actions`."""
    if agents is not None and not np.array_equal(agents, np.arange(len(team.agent_ids))):
        raise ModelError(
            "the policy reads neighbours, so it needs the observations of all agents, in order. Mark those "
            "that are missing with present"
        )
    features = team.features(observations)
    batch_shape = features.shape[:2]
    present = np.ones(batch_shape, bool) if present is None else np.asarray(present, bool)
    if present.shape != batch_shape:
        raise ModelError(f"present must have the shape {batch_shape}, got {present.shape}")
    if senders is None and not team.channel.moving:
        return graph_rows(features, present_senders(np.array(team.neighbours, int), present))
    shape = (*batch_shape, team.observation_shape[0] - 1)
    senders = np.asarray(senders)
    is_valid = senders.shape == shape and senders.dtype.kind == "i"
    if not is_valid or ((senders < -1) | (senders >= shape[1])).any():
        raise ModelError(f"senders must hold the neighbours' indices, padded with -1, in the shape {shape}")
    return graph_rows(features, present_senders(senders, present))


def rows_of_agent(
    team: PolicyMapping,
    index: int,
    row: np.ndarray,
    observations: Mapping[Any, Any] | None,
    senders: Iterable[Hashable] | None,
    read: Callable[[Any, Hashable, int], np.ndarray],
) -> np.ndarray:
    """Return the rows (1 + M, F + 1) for the arguments of `JointPolicy.act`.

    ``row`` is the agent's converted observation, and ``read(observation, id, index)`` converts another's.
    """
    if not isinstance(observations, Mapping) or (team.channel.moving and senders is None):
        named = ', senders=infos[agent]["neighbors"]' * team.channel.moving
        raise ModelError(
            "the policy reads the observations of an agent's neighbours. Pass them by agent id, as in "
            f"act(observations[agent], agent, neighbours=observations{named})"
        )
    assert team.neighbours is not None
    by_id = {str(agent): observation for agent, observation in observations.items()}
    for unknown in by_id.keys() - team.indices.keys():
        check_one_of("a key of neighbours", unknown, team.agent_ids, ModelError)
    slots = np.array(team.neighbours[index], int)
    if senders is not None:
        named_ones = sender_indices(senders, index, _ByText(team.indices), "senders", ModelError)[
            : len(slots)
        ]
        slots = np.array(named_ones + [-1] * (len(slots) - len(named_ones)), int)
    agents = np.array([index, *slots])
    rows = np.zeros((1, len(agents), row.size), np.float32)
    rows[0, 0] = row.ravel()
    heard = np.full((1, 1, len(slots)), -1)
    for slot, other in enumerate(slots.tolist()):
        if other >= 0 and (agent := team.agent_ids[other]) in by_id:
            rows[0, 1 + slot] = read(by_id[agent], agent, other).ravel()
            heard[0, 0, slot] = 1 + slot
    return graph_rows(team.features(rows, agents.clip(min=0)), heard)[0, 0]


class _ByText(dict[str, int]):
    """Indices by id, which also finds an id that the simulator gives as a number."""

    def __missing__(self, agent: Hashable) -> int:
        if isinstance(agent, str):
            raise KeyError(agent)
        return self[str(agent)]
