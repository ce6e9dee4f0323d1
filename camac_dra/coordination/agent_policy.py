"""The policy through which an `Agent` uses its model."""

from dataclasses import dataclass
from typing import Any

import numpy as np
from gymnasium import spaces
from torch import nn

from camac_dra.environment.adapters.dicts import Environment
from camac_dra.models.acting import Policy
from camac_dra.models.base import BaseModel
from camac_dra.models.dqn_agent import DQNAgent
from camac_dra.models.factory import as_policy, check_input_size
from camac_dra.utils.customisation import accepts, function_of, overridden_methods
from camac_dra.utils.errors import AgentError
from camac_dra.utils.logger import warn_once


def make_policy(model: Any, env: Environment, seed: int | None) -> Policy:
    """Wrap ``model`` in a policy that acts on one observation at a time.

    Raises:
        AgentError, ModelError: the model does not suit the environment's spaces.
    """
    if isinstance(model, BaseModel):
        check_input_size(model, env.observation_space.shape)
    space = env.action_space
    if not isinstance(space, spaces.Discrete):
        if isinstance(model, Policy):
            return model
        raise AgentError(
            f"model: {type(model).__name__} has no act(observation) method. The model needs this method "
            f"because the action space is {space}, not Discrete"
        )
    policy = as_policy(model, int(space.n), seed=seed)
    if isinstance(model, DQNAgent) and overridden_methods(model, DQNAgent, ("select_action", "get_q_values")):
        return _OwnSelection(model)
    if isinstance(model, nn.Module):
        _warn_of_unused_methods(model)
    return policy


@dataclass(frozen=True)
class _OwnSelection:
    """The greedy policy of a `DQNAgent` whose subclass selects actions in its own way."""

    model: DQNAgent

    def act(self, observation: np.ndarray) -> int:
        if accepts(self.model.select_action, observation, epsilon=0.0):  # its default may explore
            return self.model.select_action(observation, epsilon=0.0)
        arguments = () if accepts(self.model.select_action, observation) else (0.0,)
        return self.model.select_action(observation, *arguments)


def _warn_of_unused_methods(model: nn.Module) -> None:
    for name in ("act", "select_action"):
        method = function_of(model, name)
        if method is not None and not method.__module__.startswith("camac_dra."):
            warn_once(
                f"Agent.act takes the best of a torch module's outputs, and does not call "
                f"{type(model).__name__}.{name}. To use that method, call it in your own Agent.act"
            )
