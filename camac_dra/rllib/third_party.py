"""A user's ``MultiAgentEnv`` in an RLlib configuration, as a third-party environment of this project."""

from collections.abc import Callable, Hashable, Mapping
from dataclasses import replace
from typing import Any

import numpy as np
from gymnasium import spaces
from ray.rllib.utils.numpy import flatten_inputs_to_1d_tensor
from ray.rllib.utils.spaces.space_utils import get_base_struct_from_space

from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import EnvironmentConfig
from camac_dra.environment.third_party import ThirdPartyEnvironment, ThirdPartyFactory
from camac_dra.environment.third_party.conflicts import ClaimSettings
from camac_dra.environment.third_party.env_context import CONFIG, is_multi_agent_class
from camac_dra.environment.third_party.neighbours import check_can_hear, communication_graph
from camac_dra.environment.third_party.spaces import CommonSpaces, without_mask
from camac_dra.environment.third_party.training_view import TrainingView
from camac_dra.rllib.internals import registered_creator
from camac_dra.training.evaluation.third_party.sides import find_sides
from camac_dra.utils.imports import SCRIPT, portable_path
from camac_dra.utils.run_scope import run_scope

MIN_EPISODE_LIMIT = 10_000  # steps; RLlib has no limit, but environment.factory needs one
ORDER_TRIALS = 8  # random observations per agent, on which two ways of flattening must agree


def is_vectorized(env: Any) -> bool:
    """Return whether ``config.env`` supplies its own vector environment, as `RLlibEnvironment` does."""
    return hasattr(env, "vectorized")


def env_creator(env: Any) -> Callable[..., Any] | None:
    """Return the user's class or the registered creator that ``config.env`` stands for, if any."""
    if isinstance(env, str):
        return registered_creator(env)
    return env if is_multi_agent_class(env) or _is_pettingzoo_class(env) else None


def _is_pettingzoo_class(env: Any) -> bool:
    bases = env.__mro__ if isinstance(env, type) and not is_multi_agent_class(env) else ()
    return any(base.__module__ == "pettingzoo.utils.env" for base in bases)  # an optional dependency


def factory_of(config: Any) -> ThirdPartyFactory:
    """Return the factory of an RLlib configuration whose environment has an `env_creator`."""
    creator = env_creator(config.env)
    assert creator is not None
    options = dict(config.env_config)
    return ThirdPartyFactory(
        portable_path(creator), options if _is_pettingzoo_class(config.env) else {CONFIG: options}
    )


def script_problem(settings: Mapping[str, Any]) -> EnvironmentConfig:
    """Validate ``topology_settings`` or ``claim_settings``, or raise `ConfigurationError`."""
    section = {"factory": f"{SCRIPT}env", "max_episode_length": MIN_EPISODE_LIMIT, **settings}
    return build_config({"environment": section, "model": {"type": "attention"}}).environment


@run_scope()
def settle_sides(config: Any) -> None:
    """Let random play decide ``competitive`` in the ``topology_settings``, if the graph depends on it.

    A configuration from an earlier release lacks that entry, and keeps its graph.
    """
    settings = getattr(config, "topology_settings", {})
    is_open = settings.get("competitive", False) is None and settings["topology"] == "fully_connected"
    if is_open and env_creator(config.env) is not None:
        factory = factory_of(config)
        section = {"factory": factory.path, "factory_options": factory.options, **config.claim_settings}
        settings["competitive"] = bool(find_sides(script_problem(section)))


def vector_environment(config: Any, num_envs: int, seed: int) -> ThirdPartyEnvironment | TrainingView:
    """Return the instances of a configuration's ``MultiAgentEnv``, with neighbours if it has a topology."""
    claims = ClaimSettings.of(script_problem(config.claim_settings)) if config.claim_settings else None
    factory = replace(factory_of(config), claims=claims)
    if not (settings := config.topology_settings):
        return factory(num_envs, seed)
    problem = script_problem(settings)
    if problem.has_moving_neighbours:
        factory = replace(factory, topology=settings["topology"], max_neighbors=problem.max_neighbors)
    env = factory(num_envs, seed)
    check_can_hear(env, "topology: the agents")
    neighbours, channel = communication_graph(problem, env.agent_ids, bool(problem.competitive))
    return TrainingView(
        env, agent_ids=False, team_reward=False, picture=None, neighbours=neighbours, channel=channel
    )


def differently_flattened(common: CommonSpaces) -> Hashable | None:
    """Return an agent whose observations RLlib's own env runner arranges differently from ``common``."""
    row = np.zeros(common.observation.shape, common.observation.dtype)
    for index, (name, space) in enumerate(zip(common.names, common.own_observations, strict=True)):
        key, features = without_mask(space)
        for _ in range(ORDER_TRIALS):
            observation = space.sample()
            common.fill(row, index, observation)
            value = observation if key is None else observation[key]
            if not isinstance(features, spaces.Box):
                structure = get_base_struct_from_space(space if key is None else features)
                value = flatten_inputs_to_1d_tensor(value, structure, batch_axis=False)
            if np.size(value) != row.size or not np.allclose(np.ravel(value), row.ravel()):
                return name
    return None
