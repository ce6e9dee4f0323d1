"""A check that wrappers and subclasses of the environment leave observations and actions as they are.

A checkpoint holds the problem's settings, not the user's classes. Those that only shape rewards or keep
records do no harm, so a copy of the environment is played for a few steps to tell them from the others.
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


def problem_of(runner: Any) -> EnvironmentConfig:
    """Return the problem that an env runner plays, with its way to settle conflicts.

    Raises:
        CapabilityError: the environment is another one, or changes observations or actions.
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
    except Exception as error:  # whatever a user's class raises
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
    """Return the user's classes among the layers of an environment, from the outside in."""
    kinds = []
    while isinstance(env, Wrapper):
        kinds.append(type(env))
        env = env.env
    kinds += [type(env), type(core)]
    plain = (OrderEnforcing, RLlibEnvironment, VectorEnvironment, type(None))
    return [kind for kind in dict.fromkeys(kinds) if kind not in plain]


class _Recording(VectorEnvironment):
    """Records the problem's own observations and requests, below any subclass."""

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
    """Play random actions; yield "observations" or "actions" whenever these differ from the problem's own."""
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
    """Return whether observations, (B, N, ...) or by agent, are the last ones of the problem itself."""
    if not isinstance(observations, dict):
        return np.array_equal(observations, core.shown)
    shown = dict(zip(core.agent_ids, core.shown[0], strict=True))
    return all(np.array_equal(seen, shown[agent]) for agent, seen in observations.items())
