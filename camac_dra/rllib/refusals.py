"""The parts of RLlib that do not work with arrays, each refused by name before training."""

from collections.abc import Iterator
from functools import partial
from typing import Any

from gymnasium import spaces
from ray.rllib.algorithms.algorithm_config import AlgorithmConfig
from ray.rllib.callbacks.callbacks import RLlibCallback
from ray.rllib.core.rl_module.multi_rl_module import MultiRLModule
from ray.rllib.utils import force_list

from camac_dra.environment.third_party.action_parts import MixedSpace, choices
from camac_dra.environment.third_party.spaces import CommonSpaces
from camac_dra.rllib.episodes import MASK
from camac_dra.rllib.internals import custom_connectors
from camac_dra.rllib.modules import MODULES, is_centralized
from camac_dra.rllib.third_party import env_creator, is_vectorized
from camac_dra.utils.errors import CapabilityError

NEVER_CALLED = ("on_episode_created", "on_episode_start", "on_episode_step")
RECURRENT_UNSUPPORTED = (
    "model.recurrent_size: PPOArrays, APPOArrays and IMPALAArrays do not support recurrent networks, nor "
    "RLlib's use_lstm. Set it to null, or use a standard RLlib configuration such as PPOConfig. If agents "
    "join and leave, RLlib's own may fail too: train with training.trainer 'own'"
)
_CONNECTORS = "does not call connectors"
_FIXED_SETTINGS = {  # the only supported value, and the reason
    "enable_env_runner_and_connector_v2": (True, "needs RLlib's current API stack"),
    "add_default_connectors_to_env_to_module_pipeline": (True, _CONNECTORS),
    "add_default_connectors_to_module_to_env_pipeline": (True, _CONNECTORS),
    "add_default_connectors_to_learner_pipeline": (False, _CONNECTORS),
    "clip_rewards": (None, "does not clip rewards. Clip them in the environment"),
    "observation_filter": ("NoFilter", "calls no filters. Use the callback ObservationScaling"),
    "use_gae": (True, "always uses GAE or V-trace. For plain returns in PPO, set lambda_ to 1"),
    "input_": ("sampler", "learns only from its environment"),
    "output": (None, "cannot record episodes"),
}


def unsupported_settings(config: AlgorithmConfig) -> Iterator[str]:
    """Yield an error message for each setting that a configuration with arrays cannot honour."""
    name = type(config).__name__
    base_name = next(cls.__name__ for cls in type(config).__mro__ if cls.__module__.startswith("ray."))
    vectorized = is_vectorized(config.env)
    if config.env is not None and not vectorized and env_creator(config.env) is None:
        yield (
            f"environment: {name} needs a class with a vectorized(config, num_envs, seed) method, a "
            f"MultiAgentEnv or PettingZoo class, or a name from register_env, got {config.env!r}. Use "
            f"{base_name} for other environments"
        )
    if vectorized and (method := _find_ignored_override(config.env)):
        yield (
            f"environment: {config.env.__name__}.{method} is never called with {name}. {name} runs only "
            "the environment that vectorized(config, num_envs, seed) returns. Override the vectorized "
            f"method too, or use {base_name}"
        )
    for connector in custom_connectors(config):
        yield f"{connector}: {name} {_CONNECTORS}. Remove this setting, or use {base_name}"
    for setting, (supported, reason) in _FIXED_SETTINGS.items():
        if (value := getattr(config, setting, supported)) != supported and (value or supported):
            yield f"{setting}: must be {supported!r}, got {value!r}. {name} {reason}"
    mode = config.gym_env_vectorize_mode
    if str(getattr(mode, "value", mode)).lower() != "sync":
        yield f"gym_env_vectorize_mode: must be 'sync', got {mode!r}. For more processes, add env runners"
    if config.num_aggregator_actors_per_learner and is_centralized(config.rl_module_spec):
        yield (
            "num_aggregator_actors_per_learner: must be 0 with critic 'centralized', whose inputs are scaled "
            f"by the learner's networks, got {config.num_aggregator_actors_per_learner}"
        )
    yield from _uncalled_callbacks(config, name, base_name)


def _uncalled_callbacks(config: AlgorithmConfig, name: str, base_name: str) -> Iterator[str]:
    callback_classes = [_callback_class(callback) for callback in force_list(config.callbacks_class)]
    for method in NEVER_CALLED:
        default_hook = getattr(RLlibCallback, method)
        if getattr(config, f"callbacks_{method}") or any(
            getattr(k, method, default_hook) is not default_hook for k in callback_classes
        ):
            yield (
                f"callbacks: {method} is never called with {name}, which has no episode objects. Use "
                f"on_episode_end, or switch to {base_name}, which calls all callbacks"
            )


def check_actions(config: AlgorithmConfig, core: Any) -> None:
    """Raise `CapabilityError` if a user's environment would get other continuous actions than from RLlib."""
    space = core.single_action_space
    if (
        is_vectorized(config.env)
        or config.normalize_actions
        or not isinstance(space, spaces.Box | MixedSpace)
    ):
        return
    if (
        isinstance(space, MixedSpace)
        or core.spaces.composite
        or any(own != space for own in core.spaces.own_actions)
    ):
        raise CapabilityError(
            "normalize_actions: must be True with arrays if the agents' action spaces differ, or have "
            "several parts or a Simplex"
        )
    if not config.clip_actions and (space.bounded_below.any() or space.bounded_above.any()):
        raise CapabilityError(
            "clip_actions: must be True with arrays if normalize_actions is False, because the environment "
            f"gets only actions in {space}"
        )


def check_module(name: str, module: Any, parent: MultiRLModule, config: AlgorithmConfig, core: Any) -> None:
    """Raise `CapabilityError` if a policy cannot act on the arrays of the vector environment ``core``."""
    if module.is_stateful():  # the hidden state would be stored in RLlib's episode objects
        raise CapabilityError(RECURRENT_UNSUPPORTED)
    ignores_masks = not is_vectorized(config.env) and type(module) not in MODULES.values()
    if ignores_masks and (core.spaces.masked or (core.masked_agents and _fits_any_space(module))):
        raise CapabilityError(
            f"rl_module_spec: {type(module).__name__} would not see the action masks. "
            "Build the policy with network_spec"
        )
    if not is_vectorized(config.env) and not _fits_any_space(module) and not _keeps_spaces(core.spaces):
        raise CapabilityError(
            f"rl_module_spec: {type(module).__name__} would get flattened observations or renumbered "
            "actions. With arrays, your own module needs the same Box of observations and the same action "
            "space without Dicts or Tuples, counted from 0, for all agents. Use network_spec, or a standard "
            "configuration such as PPOConfig"
        )
    if ignores_masks and any(choices(own) != choices(core.spaces.action) for own in core.spaces.own_actions):
        raise CapabilityError(
            f"rl_module_spec: {type(module).__name__} does not mask the padding of smaller action spaces, so "
            "it would choose actions that their agents lack. Build the policy with network_spec"
        )
    observations, actions = module.observation_space, module.action_space
    if isinstance(observations, spaces.Dict) and type(module) in MODULES.values():
        observations = next(part for key, part in observations.items() if key != MASK)
    encoded = type(parent) is not MultiRLModule  # a subclass may put a shared encoder in front
    if not encoded and observations.shape != core.single_observation_space.shape:
        raise _space_error("observation_space", name, observations, core.single_observation_space)
    common = core.single_action_space
    if actions != common and not (isinstance(actions, spaces.Box) and actions.shape == common.shape):
        raise _space_error("action_space", name, actions, common)


def _fits_any_space(module: Any) -> bool:
    """Return whether a module is one of ours, one of RLlib's defaults, or RLlib's random one."""
    origins = ("camac_dra.", "ray.rllib.algorithms.", "ray.rllib.examples.rl_modules.classes.random_rlm")
    return type(module).__module__.startswith(origins)


def _keeps_spaces(common: CommonSpaces) -> bool:
    return (
        common.keeps_observations
        and not common.composite
        and all(own == common.action for own in common.own_actions)
    )


def _space_error(setting: str, policy: str, space: Any, common: Any) -> CapabilityError:
    return CapabilityError(
        f"{setting}: with arrays, all policies have the space {common}, but {policy!r} has {space}. Remove "
        "it from the PolicySpec or RLModuleSpec, or use a standard RLlib configuration such as PPOConfig"
    )


def _find_ignored_override(env: Any) -> str | None:
    """Return the name of a method of the class ``env`` that `ArrayEnvRunner` would bypass, or None.

    That runner creates its environments by calling ``env.vectorized``. It never calls the class's own
    ``__init__``, ``reset`` or ``step``. A subclass's changes to these methods therefore have no effect,
    unless the subclass overrides ``vectorized`` too.
    """
    for cls in env.__mro__ if isinstance(env, type) else ():
        if "vectorized" in vars(cls):
            return None
        for name in ("__init__", "reset", "step"):
            if name in vars(cls):
                return name
    return None


def _callback_class(callback: Any) -> Any:
    """Return the class of a callback, which may be given as a class, a ``partial`` or a factory."""
    target = callback.func if isinstance(callback, partial) else callback
    return target if isinstance(target, type) else type(callback())
