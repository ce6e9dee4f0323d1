"""The inputs of a critic in RLlib's train batches. A centralised one has the same as in our own PPO.

Axes: T steps, B environments, N agents, n agents of a module, D finished episodes, F features of an agent.
"""

from collections.abc import Sequence
from functools import partial
from typing import Any

import numpy as np
import torch
from ray.rllib.core.columns import Columns
from ray.rllib.core.rl_module.rl_module import RLModule

from camac_dra.models.scaling import stack_scalers
from camac_dra.rllib.episodes import JOINT, TEAM, ArrayEpisodes
from camac_dra.rllib.modules import NetworkModule
from camac_dra.training.algorithms.learner import as_tensor, moved_steps
from camac_dra.training.algorithms.ppo import self_features

Inputs = dict[str, np.ndarray]  # by column


def has_centralized_critic(module: Any) -> bool:
    """Return whether an RLModule's critic reads the features of all agents."""
    network = module.unwrapped() if isinstance(module, RLModule) else None
    return isinstance(network, NetworkModule) and network.centralized_critic


def critic_inputs(rl_module: Any, name: str, episodes: ArrayEpisodes, agents: Any) -> tuple[Inputs, Inputs]:
    """Return the inputs of the module ``name``: (T + 1, B, n, ...) by step, and (D, n, ...) final ones.

    They hold the observations of its ``agents`` and, for a centralised critic, `JOINT` (..., n, N * F).
    """
    observations = episodes.columns[Columns.OBS]
    steps = {Columns.OBS: observations[:, :, agents]}
    finals = {Columns.OBS: episodes.finals[:, agents]}
    if rl_module is None or not has_centralized_critic(rl_module.get(name)):
        return steps, finals
    module = rl_module[name].unwrapped()
    joint = partial(_joint_features, module, [_scaler_of(rl_module.get(m), module) for m in episodes.modules])
    assignment = np.concatenate([episodes.assignment, episodes.assignment[-1:]])  # (T + 1, B, N)
    count = finals[Columns.OBS].shape[1]
    steps[JOINT] = joint(observations, assignment)[:, :, None].repeat(count, axis=2)
    finals[JOINT] = joint(episodes.finals, assignment[:-1][episodes.done])[:, None].repeat(count, axis=1)
    if TEAM in episodes.columns:
        moved = moved_steps(episodes.held_steps)
        steps[JOINT][moved] = joint(episodes.columns[TEAM][:, :, agents], assignment[moved, :, None])
    return steps, finals


def _scaler_of(policy: Any, reader: NetworkModule) -> Any:
    """Return the scaler of a policy, or that of ``reader`` if the policy has no moments for its inputs."""
    network = None if policy is None else policy.unwrapped()
    if isinstance(network, NetworkModule) and network.actor.input_shape == reader.actor.input_shape:
        scaler = network.actor.observation_scaler
        if scaler is not None and scaler.scales:
            return scaler
    return reader.actor.observation_scaler


@torch.no_grad()
def _joint_features(
    module: NetworkModule, scalers: Sequence[Any], observations: np.ndarray, assignment: np.ndarray
) -> np.ndarray:
    """Map the observations (..., N, *shape) of all agents to their features (..., N * F).

    Each is scaled as its agent's policy saw it: ``assignment`` (..., N) holds indices into ``scalers``.
    """
    actor = module.actor
    batch_shape = observations.shape[: assignment.ndim]
    x = module.network_inputs(as_tensor(observations, actor.device)).reshape(*batch_shape, *actor.input_shape)
    if actor.observation_scaler is not None:
        x = stack_scalers(scalers, assignment)(x)
    return self_features(x, actor.input_shape).flatten(-2).cpu().numpy()
