"""Conversion of RLlib's env runner connectors into checkpoint weights.

A checkpoint has no connectors. `MeanStdFilter` becomes the actor's observation scaler, and unnormalised
actions are handled by rescaling its output layer. Any other connector is rejected.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import numpy as np
import torch
from ray.rllib.connectors import env_to_module, module_to_env
from ray.rllib.connectors.common.flatten_observations import FlattenObservations
from ray.rllib.utils.filter import RunningStat
from ray.rllib.utils.numpy import SMALL_NUMBER
from torch import nn

from camac_dra.models.actor import Actor
from camac_dra.models.distributions import GaussianHead, SquashedGaussianHead
from camac_dra.rllib.env_runner import ArrayEnvRunner
from camac_dra.utils.errors import CapabilityError

Weights = dict[str, torch.Tensor]

USE_RLLIB = "keep this policy with RLlib's algorithm.save_to_path"
SCALER_CLIP = 10.0  # clip range of a checkpoint's observation scaler, in standard deviations

_DEFAULT_ENV_TO_MODULE = (
    env_to_module.AddObservationsFromEpisodesToBatch,
    env_to_module.AddTimeDimToBatchAndZeroPad,
    env_to_module.AddStatesFromEpisodesToBatch,
    env_to_module.AgentToModuleMapping,
    env_to_module.BatchIndividualItems,
    env_to_module.NumpyToTensor,
)
_DEFAULT_MODULE_TO_ENV = (
    module_to_env.GetActions,
    module_to_env.TensorToNumpy,
    module_to_env.UnBatchToIndividualItems,
    module_to_env.ModuleToAgentUnmapping,
    module_to_env.RemoveSingleTsTimeRankFromBatch,
    module_to_env.NormalizeAndClipActions,
    module_to_env.ListifyDataForVectorEnv,
)
_SAVED_PREPROCESSORS = (env_to_module.MeanStdFilter, FlattenObservations)


@dataclass(frozen=True)
class Connectors:
    """The effect of an env runner's connectors.

    Attributes:
        scalers: per agent, the weights of an observation scaler equivalent to its `MeanStdFilter`; empty if
            there is no filter.
        normalize_actions: whether networks output continuous actions in [-1, 1], as checkpoints do.
    """

    scalers: dict[str, Weights]
    normalize_actions: bool


def inspect_connectors(runner: Any) -> Connectors:
    """Return the effect of the connectors that an env runner calls.

    Raises:
        CapabilityError: a connector cannot be represented in a checkpoint.
    """
    if isinstance(runner, ArrayEnvRunner):  # it calls none
        return Connectors({}, runner.config.normalize_actions)
    for pipeline in ("env_to_module", "module_to_env"):
        setting = f"add_default_connectors_to_{pipeline}_pipeline"
        if not getattr(runner.config, setting):
            raise CapabilityError(f"{setting}: must be True for a checkpoint, got False; {USE_RLLIB}")
    inputs = _flattened(runner._env_to_module)
    outputs = _flattened(runner._module_to_env)
    _check_known("env_to_module_connector", inputs, _DEFAULT_ENV_TO_MODULE, _SAVED_PREPROCESSORS)
    _check_known("module_to_env_connector", outputs, _DEFAULT_MODULE_TO_ENV, ())
    filters = [each for each in inputs if isinstance(each, env_to_module.MeanStdFilter)]
    (actions,) = (each for each in outputs if isinstance(each, module_to_env.NormalizeAndClipActions))
    return Connectors(_scalers_of(filters[0]) if filters else {}, actions.normalize_actions)


def _flattened(pipeline: Any) -> list[Any]:
    """Return the connectors of a possibly nested pipeline as a flat list."""
    if type(pipeline) not in (env_to_module.EnvToModulePipeline, module_to_env.ModuleToEnvPipeline):
        return [pipeline]
    return [connector for part in pipeline.connectors for connector in _flattened(part)]


def _check_known(
    setting: str, connectors: list[Any], defaults: tuple[type, ...], optional: tuple[type, ...]
) -> None:
    """Check that a pipeline is RLlib's default, preceded by each optional connector at most once."""
    kinds = [type(connector) for connector in connectors]
    leading = kinds[: -len(defaults)]
    for kind in optional:
        if kind in leading:
            kinds.remove(kind)
    if tuple(kinds) == defaults:
        return
    added = list(kinds)
    for kind in defaults:
        if kind in added:
            added.remove(kind)
    rule = " or ".join(["left out", *(kind.__name__ for kind in optional)])
    names = ", ".join(kind.__name__ for kind in added or kinds)
    raise CapabilityError(
        f"{setting}: must be {rule} for a checkpoint, got {names}; train without it, or {USE_RLLIB}"
    )


def _scalers_of(connector: env_to_module.MeanStdFilter) -> dict[str, Weights]:
    scalers = {}
    for agent, state in connector.get_state().items():
        if state["clip_by_value"] != SCALER_CLIP:
            raise CapabilityError(
                f"MeanStdFilter: clip_by_value must be {SCALER_CLIP:g} for a checkpoint, got "
                f"{state['clip_by_value']}; train with the default, or {USE_RLLIB}"
            )
        moments = RunningStat.from_state(state["running_stats"][0])
        mean = moments.mean if state["de_mean_to_zero"] else np.zeros(moments.shape)
        scale = 1.0 / (moments.std + SMALL_NUMBER) if state["de_std_to_one"] else np.ones(moments.shape)
        scalers[agent] = {
            "observation_scaler.mean": torch.tensor(mean, dtype=torch.float32).flatten(),
            "observation_scaler.scale": torch.tensor(scale, dtype=torch.float32).flatten(),
        }
    return scalers


def check_filter_is_supported(actor: Actor, scales: bool) -> None:
    """Check that the actor's observation scaler can replace a `MeanStdFilter`.

    ``scales`` is True if the scaler is already in use.
    """
    if scales:
        raise CapabilityError(
            "MeanStdFilter: must not be combined with ObservationScaling for a checkpoint, which scales "
            f"once; train with one of them, or {USE_RLLIB}"
        )
    if len(actor.input_shape) > 1:
        raise CapabilityError(
            "MeanStdFilter: must be left out for a checkpoint of a network that reads rows, since it also "
            f"scales their mask; train with ObservationScaling instead, or {USE_RLLIB}"
        )


def with_normalized_actions(actor: Actor, weights: Weights, space: Any) -> Weights:
    """Return the weights rescaled to output actions in [-1, 1] instead of in the units of ``space``.

    Raises:
        CapabilityError: the actor does not end in the built-in linear output layer.
    """
    if not isinstance(actor.head, GaussianHead):  # RLlib normalizes continuous actions only
        return weights
    if isinstance(actor.head, SquashedGaussianHead) or type(actor.output) is not nn.Linear:
        raise CapabilityError(
            "normalize_actions: must be True for a checkpoint of SAC or of a network class of your own, got "
            f"False; train with the default, or {USE_RLLIB}"
        )
    center = torch.tensor((space.high + space.low) / 2.0)  # (D,)
    half_range = torch.tensor((space.high - space.low) / 2.0)  # (D,)
    return weights | {
        "output.weight": weights["output.weight"] / half_range[:, None],
        "output.bias": (weights["output.bias"] - center) / half_range,
        "log_std": weights["log_std"] - half_range.log(),
    }
