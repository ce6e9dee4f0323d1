"""The ``graph`` rows for a user's own calls of a policy that reads neighbours in a third-party environment.

Axes: B environments, N agents, M neighbours, F features.
"""

from collections.abc import Callable, Hashable, Iterable, Mapping, Set
from itertools import islice
from typing import Any

import numpy as np

from camac_dra.environment.third_party.hearing import graph_rows, present_senders
from camac_dra.environment.third_party.named_neighbours import sender_indices
from camac_dra.environment.third_party.values import to_real_array
from camac_dra.models.team import PolicyMapping
from camac_dra.utils.errors import ModelError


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
    table = to_real_array(senders)
    if (
        table is None
        or table.shape != shape
        or table.dtype.kind == "b"
        or not np.isin(table, range(-1, shape[1])).all()
    ):
        raise ModelError(
            f"actions needs senders: the neighbours' indices, padded with -1, in the shape {shape}"
        )
    table = table.astype(int)
    table[table == np.arange(shape[1])[:, None]] = -1  # an agent does not hear itself
    return graph_rows(features, present_senders(table, present))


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
        extra = ', senders=infos[agent]["neighbors"]' * team.channel.moving
        missing = "the agent's senders too" if isinstance(observations, Mapping) else "them by agent id"
        raise ModelError(
            f"the policy reads the observations of an agent's neighbours. Pass {missing}, as in "
            f"act(observations[agent], agent, neighbours=observations{extra})"
        )
    assert team.neighbours is not None
    if any(not isinstance(agent, str) for agent in islice(observations, 1)):  # numbers as ids
        observations = {str(agent): observation for agent, observation in observations.items()}
    if not observations.keys() <= team.indices.keys():
        unknown = next(agent for agent in observations if agent not in team.indices)
        raise ModelError(
            f"neighbours has the key {unknown!r}, which is not one of the agents. For another team, load the "
            "policy with camac_dra.models.policy_loading.load_policy_for"
        )
    slots = list(team.neighbours[index])
    if senders is not None:
        as_text = (
            senders
            if isinstance(senders, str)
            else (set if isinstance(senders, Set) else list)(map(str, senders))
        )
        named = sender_indices(as_text, index, team.indices, "senders", ModelError)
        slots = (named + [-1] * len(slots))[: len(slots)]
    agents = np.array([index, *slots])
    rows = np.zeros((1, len(agents), row.size))
    rows[0, 0] = row.ravel()
    heard = np.full((1, 1, len(slots)), -1)
    for slot, other in enumerate(slots):
        if other >= 0 and (agent := team.agent_ids[other]) in observations:
            rows[0, 1 + slot] = read(observations[agent], agent, other).ravel()
            heard[0, 0, slot] = 1 + slot
    return graph_rows(team.features(rows, agents.clip(min=0)), heard)[0, 0]
