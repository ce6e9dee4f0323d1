"""Checkpoints of version 1: what `camac_dra.migrations` has to know of their problem, found without making an
environment, so that no code that a checkpoint names is imported.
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
from camac_dra.models.team import Team
from camac_dra.utils.config.config_loader import as_yaml, build_config
from camac_dra.utils.errors import CheckpointError
from camac_dra.utils.schema import Config, EnvironmentConfig
from camac_dra.utils.schema.environment import OBJECTIVES, SAMPLED


@contextmanager
def exactly(name: str) -> Iterator[None]:
    """Say which commit can do what today's code cannot, as ``CheckpointError``."""
    try:
        yield
    except InexactError as error:
        raise CheckpointError(
            f"{name}: today's code cannot do exactly what it did: {error}; commit {COMMIT} can"
        ) from None


def parts_of_today(
    then: Mapping[str, Any], settings: dict[str, Any], name: str, problem: EnvironmentConfig | None
) -> dict[str, Any]:
    """Return the parts of a `Checkpoint` as today's code would have written them, see `read_checkpoint`.

    Where agents of one policy see in units that differ today, each kind of them has a copy of it.

    Raises:
        CheckpointError: it is damaged, or today's code cannot do exactly what it did.
    """
    team: Team = then["team"]
    with fitting(name), exactly(name):
        found, gone = earlier.without_retired(settings, to_act=not then["state"])
        config = build_config(found)
        team = _with_policies(team, config)
        seen = None
        if (own := config.environment).factory is None:
            team = replace(team, observation_shape=_seen(own, own, settings).shape)
            here = own if problem is None or problem.resource_ids != own.resource_ids else problem
            if len(team.policies) > 1 and here.agent_ids != own.agent_ids:
                here = own  # what is wrong is said where the agents are compared
            seen = _seen(own, here, settings)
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


def _with_policies(team: Team, config: Config) -> Team:
    """Return a team with the policies that ``training.policies`` means; no environment is made for it."""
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
    return Team.of(env, config.training.policies)


def _seen(trained: EnvironmentConfig, here: EnvironmentConfig, settings: dict[str, Any]) -> Problem:
    """Return what decides how agents of a training see the problem ``here``; no code is imported for it."""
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
