"""Fits a policy from a third-party environment to other agents, another order of them, or another graph."""

from dataclasses import replace

from camac_dra.config.schema import EnvironmentConfig
from camac_dra.config.schema.third_party import GRAPH_SETTINGS
from camac_dra.config.validation import plain
from camac_dra.environment.third_party.neighbours import LinkTable, communication_graph
from camac_dra.models.acting import JointPolicy
from camac_dra.models.base import EntityModel
from camac_dra.models.team import PolicyMapping
from camac_dra.utils.errors import CheckpointError


def network_of(policy: JointPolicy) -> object:
    """Return the model in a policy's torso, before any GRU; None for plain layers."""
    torso = policy.actors[0].torso
    return getattr(getattr(torso, "mlp", torso), "model", None)


def transferred_team(
    policy: JointPolicy, found: PolicyMapping, problem: EnvironmentConfig, name: str | None
) -> PolicyMapping:
    """Return the mapping with which ``policy`` controls the agents ``found`` in the environment ``problem``.

    The agents of training keep their policies and ids in any order, and their graph unless its settings
    differ.

    Raises:
        CheckpointError: the policy, which the message calls ``name``, does not fit.
    """
    trained = policy.team
    assert trained is not None
    assert policy.config is not None
    has_same_agents = trained.indices.keys() == found.indices.keys()
    obstacle = None if has_same_agents else _obstacle(trained, found)
    team = trained
    if obstacle is None:
        team = _reordered(trained, found) if has_same_agents else _resized(trained, found)
    if differing := "; ".join(team.differences(found).values()):
        advice = "" if obstacle is None else f". To transfer a policy to other agents, {obstacle}"
        raise CheckpointError(f"{name}: belongs to another environment: {differing}{advice}")
    if trained.neighbours is None:
        return team
    stored = policy.config.environment
    problem = problem if problem.observes_neighbours else stored  # it may be configured for another network
    changed = {
        key for key in GRAPH_SETTINGS if plain(problem.model_dump()[key]) != plain(stored.model_dump()[key])
    }
    if has_same_agents and changed <= {"max_neighbors"}:  # a ring follows the order of training
        team = _reordered(_connected(trained, problem, None if changed else trained.neighbours), found)
    else:
        team = _connected(team, problem, None)
    if team.observation_shape != trained.observation_shape and not isinstance(
        network_of(policy), EntityModel
    ):
        raise CheckpointError(
            f"{name}: was trained with up to {trained.observation_shape[0] - 1} neighbours, but this "
            f"topology has {team.observation_shape[0] - 1}. Only an EntityModel accepts another number"
        )
    return team


def _connected(team: PolicyMapping, problem: EnvironmentConfig, kept: LinkTable | None) -> PolicyMapping:
    neighbours, channel = communication_graph(problem, team.agent_ids, team.channel.competitive, kept)
    shape = (1 + len(neighbours[0]), team.observation_shape[1])
    return replace(team, neighbours=neighbours, channel=channel, observation_shape=shape)


def _obstacle(trained: PolicyMapping, found: PolicyMapping) -> str | None:
    """Return the requirement that keeps a policy from controlling other agents, if there is one."""
    if len(trained.policies) > 1 or trained.num_ids:
        return (
            "train it with training.policies shared and training.agent_ids false, or start a run from it "
            "with training.initial_checkpoint"
        )
    if trained.own_spaces is None or found.own_spaces is None:
        return None
    known = set(map(repr, trained.own_spaces.descriptions))
    if not known.issuperset(map(repr, found.own_spaces.descriptions)):
        return "they must have the observation and action spaces of training"
    kinds = trained.kinds
    if (
        kinds is not None
        and found.kinds is not None
        and kinds.tells_agents_apart
        and not kinds.knows(found.kinds)
    ):
        return "each must have the name prefix or the observation bounds of an agent of training"
    return None


def _resized(trained: PolicyMapping, found: PolicyMapping) -> PolicyMapping:
    return replace(
        trained,
        agent_ids=found.agent_ids,
        assignment=found.assignment,
        own_spaces=found.own_spaces,
        masked_agents=frozenset(found.agent_ids if trained.masked_agents else ()),
        kinds=trained.kinds and found.kinds and trained.kinds.for_agents_of(found.kinds),
    )


def _reordered(trained: PolicyMapping, found: PolicyMapping) -> PolicyMapping:
    if trained.agent_ids == found.agent_ids:
        return trained
    before = [trained.indices[agent] for agent in found.agent_ids]
    now = [*(found.indices[agent] for agent in trained.agent_ids), -1]  # padding stays padding
    neighbours: LinkTable | None = trained.neighbours and tuple(
        tuple(now[other] for other in trained.neighbours[agent]) for agent in before
    )
    spaces, delays, kinds = trained.own_spaces, trained.channel.delays, trained.kinds
    return replace(
        trained,
        agent_ids=found.agent_ids,
        assignment=tuple(trained.assignment[agent] for agent in before),
        own_spaces=spaces and type(spaces)(found.agent_ids, [spaces.descriptions[agent] for agent in before]),
        neighbours=neighbours,
        channel=replace(trained.channel, delays=delays and tuple(delays[agent] for agent in before)),
        id_positions=tuple(before),
        kinds=kinds and replace(kinds, indices=tuple(kinds.indices[agent] for agent in before)),
    )
