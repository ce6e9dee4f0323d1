"""Check that environment wrappers and subclasses do not modify observations or actions.

A checkpoint stores the environment's settings, not the user's classes. Classes that only shape rewards or log
data are harmless, so a copy of the environment is run for a few steps to distinguish them from the rest.
"""

from __future__ import annotations

import copy
from collections.abc import Iterator
from typing import Any

import numpy as np
from gymnasium import Wrapper
from gymnasium.wrappers import OrderEnforcing

from camac_dra.environment.adapters.rllib import RLlibEnvironment
from camac_dra.environment.vector_api import StepResult
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.rllib.connectors import USE_RLLIB
from camac_dra.rllib.env_runner import ArrayEnvRunner
from camac_dra.utils.errors import CapabilityError
from camac_dra.utils.schema import EnvironmentConfig

MAX_TRIAL_STEPS = 32


def get_environment_config(runner: Any) -> EnvironmentConfig:
    """Return the settings of an env runner's environment, including its conflict resolution mechanism.

    Raises:
        CapabilityError: the environment is not the allocation problem, or modifies observations or actions.
    """
    arrays = isinstance(runner, ArrayEnvRunner)
    env = runner.env.core if arrays else runner.env.unwrapped.envs[0]
    core = env if arrays else getattr(env.unwrapped, "core", None)
    own = [kind.__name__ for kind in _own_classes(env, core)]
    names = " around ".join(own)
    if not isinstance(core, VectorEnvironment):
        raise CapabilityError(
            f"environment: must be RLlibEnvironment or a subclass for a checkpoint, got {names}; {USE_RLLIB}"
        )
    if not own:
        return core.config
    try:
        changed = next(_changes(copy.deepcopy(env), arrays), None)
    except Exception as error:  # a custom class can raise anything
        raise CapabilityError(
            f"environment: a copy of {names} must play the problem's own observations and actions for a "
            f"checkpoint, but raised {type(error).__name__}: {error}; {USE_RLLIB}"
        ) from error
    if changed is not None:
        raise CapabilityError(
            f"environment: must leave {changed} as they are for a checkpoint, which holds only the problem's "
            f"settings, got {names}, which changes them; train without that change, or {USE_RLLIB}"
        )
    return core.config


def _own_classes(env: Any, core: Any) -> list[type]:
    """Return the custom classes in an environment's wrapper stack, outermost first."""
    kinds = []
    while isinstance(env, Wrapper):
        kinds.append(type(env))
        env = env.env
    kinds += [type(env), type(core)]
    plain = (OrderEnforcing, RLlibEnvironment, VectorEnvironment, type(None))
    return [kind for kind in dict.fromkeys(kinds) if kind not in plain]


class _Recording(VectorEnvironment):
    """Environment that records the base class's observations and requests, underneath any subclass."""

    shown: np.ndarray  # (B, N, ...)
    requested: np.ndarray  # (B, N, R)

    def _observe(self) -> np.ndarray:
        observations = super()._observe()
        self.shown = observations.copy()
        return observations

    def _advance(self, requests: np.ndarray) -> StepResult:
        self.requested = requests.copy()
        return super()._advance(requests)


def _changes(env: Any, arrays: bool) -> Iterator[str]:
    """Take random actions and yield "observations" or "actions" whenever a custom class modifies them."""
    core = env if arrays else env.unwrapped.core
    kind = type(core)
    core.__class__ = _Recording if kind is VectorEnvironment else type(kind.__name__, (kind, _Recording), {})
    space = core.single_action_space
    space.seed(0)
    observations = env.reset(seed=0) if arrays else env.reset(seed=0)[0]
    for _ in range(min(MAX_TRIAL_STEPS, core.episode_length)):
        if not _are_shown(observations, core):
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
        if not np.array_equal(core.requested, expected):
            yield "actions"
        if not arrays and (terminated["__all__"] or truncated["__all__"]):
            break
    if not _are_shown(observations, core):
        yield "observations"


def _are_shown(observations: Any, core: _Recording) -> bool:
    """Return whether observations, (B, N, ...) or a per-agent dict, match the base environment's latest."""
    if not isinstance(observations, dict):
        return np.array_equal(observations, core.shown)
    shown = dict(zip(core.agent_ids, core.shown[0], strict=True))
    return all(np.array_equal(seen, shown[agent]) for agent, seen in observations.items())
