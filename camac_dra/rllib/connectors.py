"""Converts RLlib's env runner connectors into equivalent actor weights for saving in a checkpoint.

A checkpoint cannot store connectors, so the saved actor must reproduce their effect:

- A `MeanStdFilter` becomes the actor's observation scaler.
- A checkpoint expects continuous actions in [-1, 1]. If the actor was trained with
  ``normalize_actions=False``, its output layer is rescaled to that range.

Any other non-default connector is rejected.
"""

from dataclasses import dataclass
from typing import Any

import numpy as np
import torch
from gymnasium import spaces
from ray.rllib.connectors import env_to_module, module_to_env
from ray.rllib.connectors.common.flatten_observations import FlattenObservations
from ray.rllib.utils.filter import RunningStat
from ray.rllib.utils.numpy import SMALL_NUMBER
from torch import nn

from camac_dra.environment.third_party.action_parts import CONTAINERS, leaves
from camac_dra.models.actor import Actor
from camac_dra.models.distributions import GaussianHead, SquashedGaussianHead
from camac_dra.models.layers import MLP
from camac_dra.rllib.env_runner import ArrayEnvRunner
from camac_dra.rllib.internals import connector_pipelines
from camac_dra.utils.errors import CapabilityError
from camac_dra.utils.logger import warn_once

Weights = dict[str, torch.Tensor]

USE_RLLIB = "save in RLlib's own format with algorithm.save_to_path"
SCALER_CLIP = 10.0  # clip range of a checkpoint's observation scaler, in standard deviations
_SHRINK = 2.0**-30  # keeps raw observations within that range; a power of two loses no precision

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
    """The transformations applied by an env runner's connectors, in the form that a checkpoint stores.

    Attributes:
        scalers: for each agent, the weights of an observation scaler that reproduces the agent's
            `MeanStdFilter`. Empty if no such filter is used.
        normalize_actions: whether the networks output continuous actions in [-1, 1]. This is the range that
            a checkpoint expects.
    """

    scalers: dict[str, Weights]
    normalize_actions: bool


def inspect_connectors(runner: Any) -> Connectors:
    """Return the observation scaling and action normalisation that an env runner's connectors apply.

    Raises:
        CapabilityError: a connector cannot be represented in a checkpoint.
    """
    if isinstance(runner, ArrayEnvRunner):  # it calls no connectors
        return Connectors({}, runner.config.normalize_actions)
    for pipeline in ("env_to_module", "module_to_env"):
        setting = f"add_default_connectors_to_{pipeline}_pipeline"
        if not getattr(runner.config, setting):
            raise CapabilityError(
                f"{setting}: must be True to save a checkpoint, because checkpoints require RLlib's default "
                f"connectors. Train with this setting enabled, or {USE_RLLIB}"
            )
    inputs, outputs = map(_flatten_pipeline, connector_pipelines(runner))
    _check_pipeline("env_to_module_connector", inputs, _DEFAULT_ENV_TO_MODULE, _SAVED_PREPROCESSORS)
    _check_pipeline("module_to_env_connector", outputs, _DEFAULT_MODULE_TO_ENV, ())
    filters = [connector for connector in inputs if isinstance(connector, env_to_module.MeanStdFilter)]
    (actions,) = (
        connector for connector in outputs if isinstance(connector, module_to_env.NormalizeAndClipActions)
    )
    _check_action_scaling(runner.module, actions)
    return Connectors(_filter_to_scalers(filters[0]) if filters else {}, actions.normalize_actions)


def _check_action_scaling(modules: Any, connector: module_to_env.NormalizeAndClipActions) -> None:
    """Refuse continuous actions that a checkpoint would scale differently, and warn if it clips them."""
    for space in (module.action_space for module in modules.values()):
        for box in (leaf for leaf in leaves(space) if isinstance(leaf, spaces.Box)):
            if box.is_bounded() and isinstance(space, CONTAINERS) and not connector.normalize_actions:
                raise CapabilityError(
                    "normalize_actions: must be True to save a checkpoint with Dict or Tuple actions. Train "
                    f"with this setting enabled, or {USE_RLLIB}"
                )
            has_bound = box.bounded_below.any() or box.bounded_above.any()
            if (
                has_bound
                and not box.is_bounded()
                and (connector.normalize_actions or not connector.clip_actions)
            ):
                warn_once(
                    f"action_space: RLlib did not clip the actions to {box}, but the checkpoint will. "
                    "PPOArrays clips them in training too"
                )


def _flatten_pipeline(pipeline: Any) -> list[Any]:
    if type(pipeline) not in (env_to_module.EnvToModulePipeline, module_to_env.ModuleToEnvPipeline):
        return [pipeline]
    return [connector for part in pipeline.connectors for connector in _flatten_pipeline(part)]


def _check_pipeline(
    setting: str, connectors: list[Any], defaults: tuple[type, ...], optional: tuple[type, ...]
) -> None:
    """Check that a pipeline contains only RLlib's default connectors and the ``optional`` connectors.

    Each optional connector may occur at most once, and must come before the default connectors.
    """
    classes = [type(connector) for connector in connectors]
    leading = classes[: -len(defaults)]
    for cls in optional:
        if cls in leading:
            classes.remove(cls)
    if tuple(classes) == defaults:
        return
    added = list(classes)
    for cls in defaults:
        if cls in added:
            added.remove(cls)
    supported = " and ".join(cls.__name__ for cls in optional)
    rule = f"support only {supported}" if optional else "support no additional connectors"
    names = ", ".join(cls.__name__ for cls in added or classes)
    raise CapabilityError(
        f"{setting}: cannot save a checkpoint with these connectors: {names}. In this pipeline, checkpoints "
        f"{rule}. Train with supported connectors, or {USE_RLLIB}"
    )


def _filter_to_scalers(connector: env_to_module.MeanStdFilter) -> dict[str, Weights]:
    scalers = {}
    for agent, state in connector.get_state().items():
        if state["clip_by_value"] != SCALER_CLIP:
            raise CapabilityError(
                f"MeanStdFilter: clip_by_value must be {SCALER_CLIP:g} to save a checkpoint, got "
                f"{state['clip_by_value']}. Train with the default, or {USE_RLLIB}"
            )
        moments = RunningStat.from_state(state["running_stats"][0])
        mean = moments.mean if state["de_mean_to_zero"] else np.zeros(moments.shape)
        scale = 1.0 / (moments.std + SMALL_NUMBER) if state["de_std_to_one"] else np.ones(moments.shape)
        scalers[str(agent)] = {
            "observation_scaler.mean": torch.tensor(mean, dtype=torch.float32).flatten(),
            "observation_scaler.scale": torch.tensor(scale, dtype=torch.float32).flatten(),
        }
    return scalers


def check_filter_is_supported(actor: Actor, scales: bool) -> None:
    """Raise `CapabilityError` if a `MeanStdFilter` cannot be saved as the actor's observation scaler.

    ``scales`` is True if the actor already uses its own scaler. The filter cannot be saved in that case,
    because a checkpoint holds only one scaler per actor. Nor can it be saved if the actor takes one input row
    per entity, or pictures.
    """
    if actor.observation_scaler is None:
        raise CapabilityError(
            "MeanStdFilter: cannot be saved in a checkpoint for a network with convolutions, which scale "
            f"pictures themselves. Train without the filter, or {USE_RLLIB}"
        )
    if scales:
        raise CapabilityError(
            "MeanStdFilter: cannot be combined with ObservationScaling, because a checkpoint can store only "
            f"one observation scaler. Train with just one of the two, or {USE_RLLIB}"
        )
    if len(actor.input_shape) > 1:
        raise CapabilityError(
            "MeanStdFilter: cannot be saved in a checkpoint for a network with one input row per entity "
            "(such as an attention network). The filter also scales the mask column, which marks the valid "
            f"rows. Train with ObservationScaling instead, or {USE_RLLIB}"
        )


def with_idle_scaler(actor: Actor, weights: Weights) -> Weights:
    """Add a scaler that has no effect, for an unscaled policy in a checkpoint of scaled ones.

    The scaler shrinks the observations so that none is clipped, and the first layer undoes that.

    Raises:
        CapabilityError: the network is not fully connected.
    """
    if type(actor.torso) is not MLP or len(actor.input_shape) > 1:
        raise CapabilityError(
            "ObservationScaling: has scaled only some of the policies, which a checkpoint can store only for "
            f"fully connected networks. Train frozen policies with ObservationScaling too, or {USE_RLLIB}"
        )
    first = next(name for name, layer in actor.named_modules() if isinstance(layer, nn.Linear))
    return weights | {
        "observation_scaler.mean": torch.zeros(actor.input_shape),
        "observation_scaler.scale": torch.full(actor.input_shape, _SHRINK),
        f"{first}.weight": weights[f"{first}.weight"] / _SHRINK,
    }


def with_normalized_actions(actor: Actor, weights: Weights, space: Any) -> Weights:
    """Rescale the actor's weights so that its actions lie in [-1, 1] instead of the range of ``space``.

    Raises:
        CapabilityError: the actor does not end in the built-in linear output layer.
    """
    if not isinstance(actor.head, GaussianHead) or not space.is_bounded():  # RLlib normalizes no others
        return weights
    if isinstance(actor.head, SquashedGaussianHead) or type(actor.output) is not nn.Linear:
        raise CapabilityError(
            "normalize_actions: is False, so the policy cannot be saved as a checkpoint. A policy that uses "
            "SAC or a custom network class can be saved only with normalized actions. "
            f"Train with normalize_actions=True, or {USE_RLLIB}"
        )
    center = torch.tensor((space.high + space.low) / 2.0)  # (D,)
    half_range = torch.tensor((space.high - space.low) / 2.0)  # (D,)
    return weights | {
        "output.weight": weights["output.weight"] / half_range[:, None],
        "output.bias": (weights["output.bias"] - center) / half_range,
        "log_std": weights["log_std"] - half_range.log(),
    }
