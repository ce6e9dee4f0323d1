"""Detects overridden methods on the objects passed to a `Trainer`, so no override is silently ignored."""

from typing import Any

import numpy as np
import torch

from camac_dra.coordination.agreement import ProtocolAgreement
from camac_dra.environment.adapters.dicts import Environment, check_unused_parts
from camac_dra.environment.agreement import AGREEMENTS
from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.dynamics import dynamics_class
from camac_dra.environment.observations.observer import GraphObserver
from camac_dra.environment.rewards.reward import Rewarder
from camac_dra.environment.topology import Topology
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.base import BaseModel, has_own_forward
from camac_dra.models.devices import device_of
from camac_dra.models.dqn_agent import DQNAgent
from camac_dra.models.policy_network import PolicyNetwork
from camac_dra.models.value_networks import QNetwork
from camac_dra.training.custom.dynamics import has_changed_attributes
from camac_dra.utils.customisation import function_of, overridden_methods
from camac_dra.utils.errors import ConfigurationError, ModelError

# The methods that an episode calls. They are captured at import time, to detect patches of the class too.
_EPISODE_METHODS = {
    name: getattr(Environment, name)
    for name in ("step", "reset", "advance", "observations", "infos", "_rows", "_keep", "_by_agent")
}
_REQUIRED_ATTRIBUTES = (
    "step",
    "reset",
    "core",
    "topology",
    "agent_ids",
    "resource_ids",
    "observation_space",
    "action_space",
)
_PROBE_ROWS = 64


# Environments


def check_environment(env: Any) -> None:
    """Raise `ConfigurationError` unless ``env`` has an `Environment`'s attributes, its own or forwarded."""
    if missing := [name for name in _REQUIRED_ATTRIBUTES if not hasattr(env, name)]:
        raise ConfigurationError(
            f"env must be an Environment or a wrapper around one, but {type(env).__name__} has no attribute "
            f"{missing[0]!r}. A wrapper must use __getattr__ to expose the Environment's attributes. To "
            "train on a PettingZoo environment, start a run with environment.factory"
        )


def find_environment_change(env: Environment) -> str | None:
    """Return the name of a part of ``env`` that its configuration would not reproduce, or None."""
    inner = getattr(env.step, "__self__", env)  # unwraps a wrapper that only forwards step
    for name, function in _EPISODE_METHODS.items():
        if function_of(env if name in ("step", "reset") else inner, name) is not function:
            return name
    core = env.core
    if env.observation_space != core.single_observation_space or env.action_space != core.single_action_space:
        return "spaces"
    return find_core_change(core)


def find_core_change(core: VectorEnvironment) -> str | None:
    """Return the name of a part of ``core`` that its configuration would not reproduce, or None."""
    config = core.config
    configured = Constraints.from_config(config)
    limits = ("capacity", "agent_limit", "access")
    builtin_agreement = (
        core.agreement in (None, *AGREEMENTS.values()) or type(core.agreement) is ProtocolAgreement
    )
    unchanged = {
        "core": _is_plain(core, VectorEnvironment),
        "core.dynamics": _is_plain(core.dynamics, dynamics_class(config))
        and not has_changed_attributes(core),
        "core.rewarder": _is_plain(core.rewarder, Rewarder)
        and core.rewarder.credit == (config.credit or "individual"),
        "core.constraints": all(
            np.array_equal(getattr(core.constraints, name), getattr(configured, name)) for name in limits
        ),
        "topology": _is_plain(core.topology, Topology),
        "core.agreement": builtin_agreement,
        "preference": core._preferences.fixed is None,
        "deferral price": core._deferral_price is None,
        "switch cost": not core.switch_cost,
    }
    return next((name for name, same in unchanged.items() if not same), None)


def _is_plain(instance: Any, kind: Any) -> bool:
    """Return whether ``instance`` is exactly of the class ``kind``, with no monkey-patched method."""
    return type(instance) is kind and not any(callable(getattr(kind, name, None)) for name in vars(instance))


def check_unused_changes(env: Environment) -> None:
    """Raise a `CamacError` for changes that training would ignore, such as edits to ``env.config``."""
    if not isinstance(env, Environment):
        return
    name = type(env).__name__
    if overridden_methods(env, Environment, ["step", "step_requests"]) == ["step_requests"]:
        raise ConfigurationError(f"{name}.step_requests is not called by a Trainer. Override step() instead")
    if isinstance(env.core._observer, GraphObserver):
        env.core._observer.check_topology()
    check_unused_parts(env)


# Models


def changes_outputs(model: BaseModel) -> bool:
    """Return whether user code makes a model's outputs differ from those of its built-in layers."""
    base = _built_in_base(model)
    if base is None:
        return False
    if isinstance(model, DQNAgent) and overridden_methods(model.online, QNetwork, ["forward"]):
        return True
    if not has_own_forward(model, base):
        return False
    built_in = ("online.", "target.") if base is DQNAgent else ("actor.", "value.")
    if any(not name.startswith(built_in) for name, _ in model.named_parameters()):
        return True  # an added layer may start at zero, and so pass the comparison below
    states = torch.randn(_PROBE_ROWS, model.input_size, generator=torch.Generator().manual_seed(0))
    states = (states * torch.logspace(-2, 2, _PROBE_ROWS)[:, None]).to(device_of(model))
    with torch.no_grad():
        expected = base.forward(model, states)  # type: ignore[arg-type]
        outputs = model.outputs(states)
    return not (isinstance(outputs, torch.Tensor) and torch.equal(outputs, expected))


def check_model(model: BaseModel) -> None:
    """Raise `ModelError` if a `Trainer`, which uses a built-in model's layers, would skip the user's code."""
    base = _built_in_base(model)
    if base is None:
        return
    name = type(model).__name__
    skipped = ["update", "select_action", "get_q_values"] if base is DQNAgent else ["values"]
    if not changes_outputs(model):
        skipped += ["forward", "outputs"]
    elif base is DQNAgent:
        raise ModelError(
            f"{name}.forward changes the Q-values, which is not supported. A Trainer trains only the "
            "built-in layers of a DQNAgent. Put custom layers into the agent's online.torso and "
            "target.torso. Alternatively, subclass BaseModel to train a custom forward() with PPO"
        )
    if methods := overridden_methods(model, base, skipped):
        raise ModelError(
            f"{name} overrides {', '.join(methods)}, which a Trainer does not call: it uses the model's "
            "layers directly. Rename or remove the override, or write your own loop around env.step"
        )


def _built_in_base(model: BaseModel) -> type[DQNAgent | PolicyNetwork] | None:
    return next((base for base in (DQNAgent, PolicyNetwork) if isinstance(model, base)), None)
