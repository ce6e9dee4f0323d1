"""Chooses how a simulator's observations reach the networks. The choice is fixed for the whole run."""

from collections import defaultdict
from dataclasses import replace

from camac_dra.config.schema import Config
from camac_dra.environment.third_party import ThirdPartyEnvironment
from camac_dra.environment.third_party.kinds import AgentKinds
from camac_dra.environment.third_party.pictures import Picture
from camac_dra.models.team import PolicyMapping
from camac_dra.training.initial_agents import initial_team


def input_scaling(
    config: Config,
    env: ThirdPartyEnvironment,
    team: PolicyMapping | None,
    *,
    has_ids: bool,
    has_neighbours: bool,
) -> tuple[AgentKinds | None, Picture | None]:
    """Return the kinds and the picture of a `TrainingView`.

    They are those of the run's ``team``, or else of its initial agents, or else follow from the spaces.
    """
    space = env.single_observation_space
    picture = Picture.of(space) if config.reads_pictures else None
    trained = team or initial_team(config)
    if trained is None:
        if picture is not None or not config.training.normalize_observations:
            return None, picture
        return _new_kinds(config, env, has_ids=has_ids, has_neighbours=has_neighbours), None
    if picture is not None and trained.picture is not None and trained.picture.channels == picture.channels:
        picture = replace(picture, ranges=trained.picture.ranges, compressed=trained.picture.compressed)
    if trained.kinds is None or not _has_same_features(trained, env):  # which loading the weights reports
        return None, picture
    if list(trained.agent_ids) == env.agent_ids:
        return trained.kinds, picture
    kinds = trained.kinds.for_agents_of(AgentKinds.of(env.spaces, env.agent_groups))
    known = dict(zip(trained.agent_ids, trained.kinds.indices, strict=True))
    indices = map(known.get, env.agent_ids, kinds.indices, strict=True)
    return replace(kinds, indices=tuple(indices)), picture


def _has_same_features(trained: PolicyMapping, env: ThirdPartyEnvironment) -> bool:
    shape = env.single_observation_space.shape
    return trained.environment_shape == shape or (
        env.shows_rows and trained.environment_shape[1:] == shape[1:]
    )


def _new_kinds(
    config: Config, env: ThirdPartyEnvironment, *, has_ids: bool, has_neighbours: bool
) -> AgentKinds:
    sharing = config.training.policies
    are_anonymous = sharing == "shared" and not has_ids and not has_neighbours
    kinds = AgentKinds.of(env.spaces, None if are_anonymous else env.agent_groups)
    kinds_by_policy = defaultdict(set)
    for policy, kind in zip(PolicyMapping.of(env, sharing).assignment, kinds.indices, strict=True):
        kinds_by_policy[0 if has_neighbours else policy].add(kind)
    is_flat = has_ids or has_neighbours or len(env.single_observation_space.shape) == 1
    return replace(kinds, has_moments=is_flat and max(map(len, kinds_by_policy.values())) > 1)
