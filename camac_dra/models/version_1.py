"""Collects the environment details that `camac_dra.migrations` needs to migrate a version 1 checkpoint.

No environment is created, so no code named by the checkpoint is imported.
"""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import numpy as np

from camac_dra.config.code_settings import stored_config
from camac_dra.config.config_loader import as_yaml
from camac_dra.config.schema import Config, EnvironmentConfig
from camac_dra.config.schema.environment import OBJECTIVES, SAMPLED
from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.dynamics import make_dynamics
from camac_dra.environment.third_party import group_of
from camac_dra.environment.topology import Topology
from camac_dra.migrations import checkpoints as legacy
from camac_dra.migrations.models import COMMIT, InexactError
from camac_dra.migrations.observations import Problem
from camac_dra.models.files import reporting_corruption
from camac_dra.models.team import PolicyMapping
from camac_dra.utils.errors import CheckpointError


@contextmanager
def reporting_inexact_migration(name: str) -> Iterator[None]:
    """Convert the block's ``InexactError`` to a ``CheckpointError`` that names a commit which can load it."""
    try:
        yield
    except InexactError as error:
        raise CheckpointError(
            f"{name}: this version cannot reproduce the checkpoint's behaviour: {error}; commit {COMMIT} can "
            "load the checkpoint. Check out that commit from this project's git repository"
        ) from None


def migrate_parts(
    old_parts: Mapping[str, Any], settings: dict[str, Any], name: str, problem: EnvironmentConfig | None
) -> dict[str, Any]:
    """Convert the fields of a version 1 `Checkpoint` to the current format, for `read_checkpoint`.

    The current format scales observations differently, and the scale can vary between agents. A policy's
    weights can be converted for only one scale. If the agents that shared a policy have different scales, the
    policy is therefore split into one copy per scale.

    Raises:
        CheckpointError: the checkpoint is corrupt or cannot be migrated exactly.
    """
    team: PolicyMapping = old_parts["team"]
    with reporting_corruption(name), reporting_inexact_migration(name):
        current_settings, retired = legacy.drop_retired_settings(settings, to_act=not old_parts["state"])
        config = stored_config(current_settings)
        team = _with_policies(team, config)
        observed = None
        if (trained := config.environment).factory is None:
            team = replace(team, observation_shape=_observation_parameters(trained, trained, settings).shape)
            target = trained if problem is None or problem.resource_ids != trained.resource_ids else problem
            if len(team.policies) > 1 and target.agent_ids != trained.agent_ids:
                target = trained  # the mismatch is reported later, when the agents are compared
            observed = _observation_parameters(trained, target, settings)
        kinds = legacy.split_policies(team.policies, team.assignment, observed)
        policies = {
            kind: legacy.LegacyPolicy(
                weights=old_parts["weights"][policy],
                problem=observed,
                agents=agents,
                components=getattr(team.action_space, "nvec", np.ones(1)).size,
                model=settings["model"],
            )
            for kind, (policy, agents) in kinds.items()
        }
        if len(kinds) > len(team.policies):
            policy_of_agent = {
                agent: index for index, (_, agents) in enumerate(kinds.values()) for agent in agents
            }
            assignment = tuple(policy_of_agent[agent] for agent in range(len(policy_of_agent)))
            team = replace(team, policies=tuple(kinds), assignment=assignment)
        parts: dict[str, Any] = {
            "weights": {kind: migration.migrate() for kind, migration in policies.items()}
        }
        if old_parts["state"]:
            parts |= legacy.convert_training_state(
                old_parts["optimizers"], old_parts["state"], old_parts["metrics"], policies
            )
        if "lost" in parts:
            parts["lost"] = ". ".join(
                [parts["lost"], *(f"{path} is gone: {replacement}" for path, replacement in retired.items())]
            )
    return {"team": team, "config": as_yaml(config), **parts}


def _with_policies(team: PolicyMapping, config: Config) -> PolicyMapping:
    """Reassign agents to policies according to ``training.policies``, without creating an environment."""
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


def _observation_parameters(
    trained: EnvironmentConfig, target: EnvironmentConfig, settings: dict[str, Any]
) -> Problem:
    """Return the environment properties, such as capacities, that are needed to convert observations.

    ``trained`` is the training environment, which determines the kind of observation. ``target`` is the
    environment that the policies will act in, which determines the capacities, groups and neighbours. No code
    that the checkpoint names is imported.
    """
    constraints = Constraints.from_config(target)
    topology = Topology.generate(target.topology, target.agent_ids, target.topology_options)
    days = False
    if trained.dynamics.kind == "replay":
        days = any(map(np.any, make_dynamics(trained, Constraints.from_config(trained), 1).clock(0)))
    graph = trained.observation_type == "graph"
    return Problem(
        settings=settings["environment"],
        rows=1 + topology.neighbor_arrays(target.max_neighbors)[0].shape[1] if graph else 0,
        objectives=len(OBJECTIVES) if trained.objective_weights == SAMPLED else 0,
        days=days,
        neighbours=topology.degrees,
        membership=constraints.membership,
        sizes=constraints.groups.sizes,
        capacity=constraints.capacity,
        agent_limit=constraints.agent_limit,
        mean_weight=target.mean_weight,
    )
