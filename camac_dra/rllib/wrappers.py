"""Check that environment wrappers and subclasses do not modify observations or actions.

A checkpoint stores the environment's settings but not the user's classes, so it cannot reproduce such
modifications. Classes that only shape rewards or log data are harmless. To detect modifications, a copy of
the environment is run for a few steps.
"""

import copy
from collections.abc import Hashable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
from gymnasium import Wrapper
from gymnasium.wrappers import OrderEnforcing

from camac_dra.config.schema import EnvironmentConfig
from camac_dra.environment.adapters.rllib import RLlibEnvironment
from camac_dra.environment.third_party import ThirdPartyVectorEnvironment
from camac_dra.environment.third_party.conflicts import ClaimSettings
from camac_dra.environment.vector_api import StepResult
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.agent_spaces import AgentSpaces
from camac_dra.models.team import PolicyMapping
from camac_dra.rllib.connectors import USE_RLLIB
from camac_dra.rllib.env_runner import ArrayEnvRunner
from camac_dra.rllib.third_party import differently_flattened, env_creator, is_vectorized
from camac_dra.utils.errors import CapabilityError, ConfigurationError

MAX_TRIAL_STEPS = 32


@dataclass(frozen=True)
class TrainedEnvironment:
    """A checkpoint's description of an env runner's environment."""

    team: PolicyMapping  # with one shared policy
    own_ids: Sequence[Hashable]  # the agents' ids as the environment gives them
    problem: EnvironmentConfig | None  # with its conflict resolution; None for a third-party environment
    claims: ClaimSettings | None = None  # a third-party environment's conflict resolution


def inspect_environment(runner: Any) -> TrainedEnvironment:
    """Describe an env runner's environment.

    Raises:
        CapabilityError: a checkpoint could not create the environment, or would get other observations from
            it or send it other actions.
    """
    arrays = isinstance(runner, ArrayEnvRunner)
    vectorized = arrays and is_vectorized(runner.config.env)
    env = runner.env.core if vectorized else runner.env.unwrapped.envs[0]
    core: Any = env if vectorized else getattr(env.unwrapped, "core", None)
    if isinstance(core, VectorEnvironment):
        _check_unmodified(env, core, vectorized)
        return TrainedEnvironment(
            PolicyMapping.of(VectorEnvironment(core.config)), core.agent_ids, core.config
        )
    if env_creator(runner.config.env) is None or vectorized:
        raise CapabilityError(
            "environment: checkpoints support only RLlibEnvironment, other MultiAgentEnv classes without a "
            f"vectorized method, and names from register_env, got {runner.config.env!r}. Instead, {USE_RLLIB}"
        )
    core = runner.env.core if arrays else _as_third_party(env)
    return TrainedEnvironment(PolicyMapping.of(core), core.spaces.names, None, core.claims)


def _as_third_party(env: Any) -> ThirdPartyVectorEnvironment:
    """Wrap an environment of RLlib's own env runner, to read its agents and spaces."""
    try:
        core = ThirdPartyVectorEnvironment(lambda: env)
    except ConfigurationError as error:
        raise CapabilityError(f"environment: {error}. Instead, {USE_RLLIB}") from error
    if (agent := differently_flattened(core.spaces)) is not None:
        raise CapabilityError(
            f"environment: a checkpoint would pad or order the observations of {agent!r} differently from "
            f"training. Train with PPOArrays, or {USE_RLLIB}"
        )
    if core.spaces.composite and not AgentSpaces.of(core.agent_ids, core.spaces).same_actions:
        raise CapabilityError(
            "environment: the agents' action spaces differ, and a checkpoint would arrange or scale their "
            f"parts differently from training. Train with PPOArrays, or {USE_RLLIB}"
        )
    return core


def _check_unmodified(env: Any, core: VectorEnvironment, arrays: bool) -> None:
    custom = [cls.__name__ for cls in _custom_classes(env, core)]
    names = " wrapping ".join(custom)
    if not custom:
        return
    try:
        changed = next(_find_modifications(copy.deepcopy(env), arrays), None)
    except Exception as error:  # a custom class can raise anything
        raise CapabilityError(
            f"environment: cannot verify that {names} leaves observations and actions unchanged. A "
            "checkpoint cannot store such changes. Copying and testing the environment failed with "
            f"{type(error).__name__}: {error}. Fix that error, or {USE_RLLIB}"
        ) from error
    if changed is not None:
        raise CapabilityError(
            f"environment: {names} modifies the {changed}. A checkpoint stores only the environment's "
            f"settings, so this modification would be lost. Train without it, or {USE_RLLIB}"
        )


def _custom_classes(env: Any, core: Any) -> list[type]:
    """Return the custom classes in an environment's wrapper stack, outermost first."""
    classes = []
    while isinstance(env, Wrapper):
        classes.append(type(env))
        env = env.env
    classes += [type(env), type(core)]
    built_in = (OrderEnforcing, RLlibEnvironment, VectorEnvironment)
    return [cls for cls in dict.fromkeys(classes) if cls not in built_in]


class _Recording(VectorEnvironment):
    """Environment that records its unmodified observations and the resource requests that it receives.

    Both are recorded at the level of the base class, so that changes made by a user's subclass can be
    detected. An observation is recorded before the subclass can modify it. A request is recorded after the
    subclass has passed it on to the base class.
    """

    recorded_observations: np.ndarray  # (B, N, ...)
    recorded_requests: np.ndarray  # (B, N, R)

    def _observe(self) -> np.ndarray:
        observations = super()._observe()
        self.recorded_observations = observations.copy()
        return observations

    def _advance(self, requests: np.ndarray) -> StepResult:
        self.recorded_requests = requests.copy()
        return super()._advance(requests)


def _find_modifications(env: Any, arrays: bool) -> Iterator[str]:
    """Play randomly, and yield "observations" or "actions" whenever a custom class modifies those."""
    core = env if arrays else env.unwrapped.core
    cls = type(core)
    core.__class__ = _Recording if cls is VectorEnvironment else type(cls.__name__, (cls, _Recording), {})
    space = core.single_action_space
    space.seed(0)
    observations = env.reset(seed=0) if arrays else env.reset(seed=0)[0]
    for _ in range(min(MAX_TRIAL_STEPS, core.episode_length)):
        if not _matches_recorded(observations, core):
            yield "observations"
        actions = np.array([[space.sample() for _ in core.agent_ids] for _ in range(core.num_envs)])
        expected = VectorEnvironment.requests_from_actions(core, actions)
        if arrays:
            observations = env.step(actions).observations
        else:
            by_agent = dict(zip(core.agent_ids, actions[0], strict=True))
            observations, _, terminated, truncated, _ = env.step(
                {name: by_agent[name] for name in observations}
            )
        if not np.array_equal(core.recorded_requests, expected):
            yield "actions"
        if not arrays and (terminated["__all__"] or truncated["__all__"]):
            break
    if not _matches_recorded(observations, core):
        yield "observations"


def _matches_recorded(observations: Any, core: _Recording) -> bool:
    """Return whether ``observations``, (B, N, ...) or by agent, equal those that the base class recorded."""
    if not isinstance(observations, dict):
        return np.array_equal(observations, core.recorded_observations)
    expected = dict(zip(core.agent_ids, core.recorded_observations[0], strict=True))
    return all(np.array_equal(observation, expected[agent]) for agent, observation in observations.items())
