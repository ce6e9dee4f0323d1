"""The old names of modules, classes and attributes that have moved or been renamed."""

from __future__ import annotations

import sys
import warnings
from collections.abc import Callable
from importlib import import_module
from importlib.machinery import ModuleSpec
from importlib.util import module_from_spec
from typing import Any, TypeVar

_Class = TypeVar("_Class", bound=type)

_ERRORS = (
    "ActionError AllocationError CapabilityError CheckpointError ExperienceError OracleError OutputError "
    "ResourceError StatisticsError TopologyError TraceError TrainingDivergedError"
)
MOVED = {  # {old module: {new module: names}}
    "camac_dra.coordination.plants": {
        "camac_dra.deployment.plants": "PLANTS CgroupPlant KubernetesPlant WebPlant clean"
    },
    "camac_dra.coordination.plants.cgroups": {"camac_dra.deployment.plants.cgroups": "CgroupPlant"},
    "camac_dra.coordination.plants.kubernetes": {"camac_dra.deployment.plants.kubernetes": "KubernetesPlant"},
    "camac_dra.coordination.plants.web": {"camac_dra.deployment.plants.web": "WebPlant"},
    "camac_dra.coordination.runtime": {},
    "camac_dra.coordination.runtime.chaos": {"camac_dra.deployment.runtime.chaos": "ChaosSpec"},
    "camac_dra.coordination.runtime.deployment": {
        "camac_dra.deployment.runtime.deployment": "Deployment Options"
    },
    "camac_dra.coordination.runtime.telemetry": {
        "camac_dra.deployment.runtime.telemetry": "Summary format_summary"
    },
    "camac_dra.deployment.running_shop": {
        "camac_dra.apps.shop.running_shop": "Auction Dispatcher Operation ShopRequest deploy_shop read_state"
    },
    "camac_dra.environment.constraints": {"camac_dra.environment.allocation.constraints": "Constraints"},
    "camac_dra.environment.dynamics.base": {
        "camac_dra.environment.dynamics": "Dynamics Offer Outcome Plan World dynamics_class make_dynamics "
        "repeated"
    },
    # RLlib's checkpoints store the path of their environment's class.
    "camac_dra.environment.faces": {},
    "camac_dra.environment.faces.dicts": {"camac_dra.environment.adapters.dicts": "Environment ResourcePool"},
    "camac_dra.environment.faces.pettingzoo": {
        "camac_dra.environment.adapters.pettingzoo": "ParallelEnvironment parallel_env"
    },
    "camac_dra.environment.faces.rllib": {"camac_dra.environment.adapters.rllib": "RLlibEnvironment"},
    # Users subclass this scenario, and configurations may name its path.
    "camac_dra.environment.scenarios.gpu_carbon": {
        "camac_dra.apps.carbon.gpu_carbon": "GpuCarbon GpuCarbonSettings"
    },
    "camac_dra.environment.scenarios.manufacturing": {
        "camac_dra.environment.scenarios.dispatching": "DispatchingRule"
    },
    "camac_dra.planning": {"camac_dra.apps.planning": "make_plan"},
    "camac_dra.scheduling": {"camac_dra.apps.shop.scheduling": "Plan schedule_orders"},
    # Pickled plans store this path.
    "camac_dra.scheduling.plan": {"camac_dra.apps.shop.scheduling": "Plan"},
    "camac_dra.training.deploy": {"camac_dra.deployment.runtime.deploy": "Deployed Request deploy"},
    "camac_dra.training.evaluation": {"camac_dra.training.evaluation.comparison": "compare"},
    "camac_dra.training.ray_session": {
        "camac_dra.utils.cluster.ray_session": "in_short quiet_ray ray_session resources_of"
    },
    "camac_dra.training.rllib": {},
    "camac_dra.training.rllib.algorithm": {
        "camac_dra.training.algorithm": "ArrayAlgorithm build_algorithm",
        "camac_dra.training.metrics": "Counters",
    },
    "camac_dra.training.rllib.env_runner": {
        "camac_dra.training.rollout.sampling": "EnvironmentFactory EpisodeManager"
    },
    "camac_dra.training.rllib.session": {
        "camac_dra.utils.cluster.ray_session": "in_short quiet_ray ray_session resources_of"
    },
    "camac_dra.training.sampling": {
        "camac_dra.training.rollout.sampling": "EnvironmentFactory EpisodeManager"
    },
    "camac_dra.utils": {"camac_dra.utils.errors": _ERRORS},
    "camac_dra.utils.config_loader": {
        "camac_dra.utils.config.config_loader": "ConfigLoader EnvironmentValidator build_config"
    },
    # Pickled configurations store this path.
    "camac_dra.utils.loaded_config": {"camac_dra.utils.config.loaded_config": "LoadedConfig"},
    "camac_dra.utils.reports": {"camac_dra.utils.reporting.reports": "MetricsExporter Visualizer"},
}


def moved_names(module: str) -> list[str]:
    """Return the names that moved out of ``module``, as the ``__all__`` of its stub."""
    return [name for names in MOVED[module].values() for name in names.split()]


def moved_from(module: str) -> Callable[[str], Any]:
    """Return a module-level ``__getattr__`` that lets old code import names that moved out of ``module``.

    The returned function imports such a name from its new module. It also issues a deprecation warning that
    gives the new location.
    """
    new_modules = {name: new_module for new_module, names in MOVED[module].items() for name in names.split()}

    def __getattr__(name: str) -> Any:  # noqa: N807 (a module's own, PEP 562)
        if name not in new_modules:
            raise AttributeError(f"module {module!r} has no attribute {name!r}")
        new = f"{new_modules[name]}.{name}"
        warnings.warn(f"{module}.{name} is {new} now. Update the import", DeprecationWarning, stacklevel=2)
        value = getattr(import_module(new_modules[name]), name)
        setattr(sys.modules[module], name, value)  # so that the warning appears once
        return value

    return __getattr__


def keep_importable(module: str) -> None:
    """Register a stub in place of a removed module, so that old imports from that module still work.

    `MOVED` lists the names that the stub provides.
    """
    old = module_from_spec(ModuleSpec(module, loader=None))
    vars(old).update(__all__=moved_names(module), __getattr__=moved_from(module))
    sys.modules[module] = old
    package, _, name = module.rpartition(".")
    setattr(sys.modules[package], name, old)


def keep_old_names(**new_names: str) -> Callable[[_Class], _Class]:
    """Return a class decorator that keeps renamed attributes readable under their old names.

    For example, ``keep_old_names(size="length")`` adds a read-only property ``size``, which issues a
    deprecation warning and returns ``length``.
    """

    def add_aliases(cls: _Class) -> _Class:
        for old, new in new_names.items():
            setattr(cls, old, _deprecated_alias(cls.__name__, old, new))
        return cls

    return add_aliases


def _deprecated_alias(class_name: str, old: str, new: str) -> property:
    def get(instance: object) -> Any:
        warnings.warn(f"{class_name}.{old} is deprecated. Use {new}", DeprecationWarning, stacklevel=2)
        return getattr(instance, new)

    return property(get, doc=f"A deprecated alias of `{new}`.")
