"""Collects the environment details that `camac_dra.migrations` needs to migrate a version 1 checkpoint.

No environment is created, so no code named by the checkpoint is imported.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import numpy as np

from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.dynamics import make_dynamics
from camac_dra.environment.foreign import group_of
from camac_dra.environment.topology import Topology
from camac_dra.migrations import checkpoints as earlier
from camac_dra.migrations.models import COMMIT, InexactError
from camac_dra.migrations.observations import Problem
from camac_dra.models.files import fitting
from camac_dra.models.team import PolicyMapping
from camac_dra.utils.config.config_loader import as_yaml, build_config
from camac_dra.utils.errors import CheckpointError
from camac_dra.utils.schema import Config, EnvironmentConfig
from camac_dra.utils.schema.environment import OBJECTIVES, SAMPLED


@contextmanager
def reporting_inexact_migration(name: str) -> Iterator[None]:
    """Convert ``InexactError`` to a ``CheckpointError`` that names the commit that can load the file."""
    try:
        yield
    except InexactError as error:
        raise CheckpointError(
            f"{name}: today's code cannot do exactly what it did: {error}; commit {COMMIT} can"
        ) from None


def migrate_parts(
    then: Mapping[str, Any], settings: dict[str, Any], name: str, problem: EnvironmentConfig | None
) -> dict[str, Any]:
    """Migrate the parts of a version 1 `Checkpoint` to the current format (see `read_checkpoint`).

    If agents that shared a policy now observe in different units, each kind of agent gets its own copy of it.

    Raises:
        CheckpointError: the checkpoint is corrupt or cannot be migrated exactly.
    """
    team: PolicyMapping = then["team"]
    with fitting(name), reporting_inexact_migration(name):
        found, gone = earlier.without_retired(settings, to_act=not then["state"])
        config = build_config(found)
        team = _with_policies(team, config)
        seen = None
        if (own := config.environment).factory is None:
            team = replace(team, observation_shape=_observation_parameters(own, own, settings).shape)
            here = own if problem is None or problem.resource_ids != own.resource_ids else problem
            if len(team.policies) > 1 and here.agent_ids != own.agent_ids:
                here = own  # the mismatch is reported later, when the agents are compared
            seen = _observation_parameters(own, here, settings)
        kinds = earlier.kinds(team.policies, team.assignment, seen)
        policies = {
            kind: earlier.Policy(
                weights=then["weights"][policy],
                problem=seen,
                agents=agents,
                components=getattr(team.action_space, "nvec", np.ones(1)).size,
                model=settings["model"],
            )
            for kind, (policy, agents) in kinds.items()
        }
        if len(kinds) > len(team.policies):
            deciding = {
                agent: number for number, (_, agents) in enumerate(kinds.values()) for agent in agents
            }
            assignment = tuple(deciding[agent] for agent in range(len(deciding)))
            team = replace(team, policies=tuple(kinds), assignment=assignment)
        parts: dict[str, Any] = {"weights": {kind: one.migrated() for kind, one in policies.items()}}
        if then["state"]:
            parts |= earlier.training(then["optimizers"], then["state"], then["metrics"], policies)
        if "lost" in parts:
            parts["lost"] = ". ".join(
                [parts["lost"], *(f"{path} is gone: {instead}" for path, instead in gone.items())]
            )
    return {"team": team, "config": as_yaml(config), **parts}


def _with_policies(team: PolicyMapping, config: Config) -> PolicyMapping:
    """Return the team with policies assigned by ``training.policies``, without creating an environment."""
    groups: dict[str, Any] = {"agent_groups": [group_of(agent) for agent in team.agent_ids]}
    if config.environment.factory is None:
        groups = {"constraints": Constraints.from_config(config.environment)}
    env = SimpleNamespace(
        agent_ids=team.agent_ids,
        single_observation_space=SimpleNamespace(shape=team.observation_shape),
        single_action_space=team.action_space,
        resource_ids=team.resources,
        **groups,
    )
    return PolicyMapping.of(env, config.training.policies)


def _observation_parameters(trained: EnvironmentConfig, here: EnvironmentConfig, settings: dict[str, Any]) -> Problem:
    """Return the parameters that determine the trained agents' observations in ``here``; imports no code."""
    constraints = Constraints.from_config(here)
    topology = Topology.generate(here.topology, here.agent_ids, here.topology_options)
    days = False
    if trained.dynamics.kind == "replay":
        days = any(map(np.any, make_dynamics(trained, Constraints.from_config(trained), 1).clock(0)))
    graph = trained.observation_type == "graph"
    return Problem(
        settings=settings["environment"],
        rows=1 + topology.neighbor_arrays(here.max_neighbors)[0].shape[1] if graph else 0,
        objectives=len(OBJECTIVES) if trained.objective_weights == SAMPLED else 0,
        days=days,
        neighbours=topology.degrees,
        membership=constraints.membership,
        sizes=constraints.groups.sizes,
        capacity=constraints.capacity,
        agent_limit=constraints.agent_limit,
        mean_weight=here.mean_weight,
    )
