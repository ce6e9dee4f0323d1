"""The module paths that stored files and the manual of 0.5.0 name, and where their contents are now."""

import sys
from functools import partial
from importlib import import_module
from importlib.machinery import ModuleSpec
from importlib.util import module_from_spec
from typing import Any

_SECTIONS = {  # by module of the schema
    "": "About Config CoordinationConfig EnvironmentConfig ModelConfig Section TrainingConfig",
    ".base": "Count Section",
    ".constraints": "ConstraintsConfig GroupConfig",
    ".environment": "EnvironmentConfig ObjectiveWeights",
    ".model": "ModelConfig",
    ".scenarios": "ScenarioTraits",
    ".topology": "EdgeConfig TopologyOptions",
    ".traces": "DynamicsConfig PriceTableConfig ReplayConfig ReplayEvaluation SessionPlan SessionsConfig "
    "SessionsEvaluation SyntheticConfig",
    ".training": "TrainingConfig",
}
STORED_NAMES: dict[str, dict[str, str]] = {  # {stored module: {class: its module}}
    # RLlib's checkpoints
    "camac_dra.environment.faces": {},
    "camac_dra.environment.faces.rllib": {"RLlibEnvironment": "camac_dra.environment.adapters.rllib"},
    # The dynamics in configuration files
    "camac_dra.environment.scenarios.gpu_carbon": {"GpuCarbon": "camac_dra.apps.carbon.gpu_carbon"},
    # Pickled plans
    "camac_dra.scheduling": {},
    "camac_dra.scheduling.plan": {"Plan": "camac_dra.apps.shop.scheduling"},
    # Pickled configurations
    "camac_dra.utils.loaded_config": {"LoadedConfig": "camac_dra.config.loaded_config"},
    "camac_dra.utils.config": {},
    "camac_dra.utils.config.loaded_config": {"LoadedConfig": "camac_dra.config.loaded_config"},
    **{
        f"camac_dra.utils.schema{module}": dict.fromkeys(names.split(), f"camac_dra.config.schema{module}")
        for module, names in _SECTIONS.items()
    },
    "camac_dra.utils.config.config_loader": {
        "ScriptPath": "camac_dra.utils.imports",
        "build_config": "camac_dra.config.config_loader",
    },
    # Users' scripts and copies of cluster/slurm.sh
    "camac_dra.utils.command_line": {"run_subcommand": "camac_dra.config.command_line"},
    "camac_dra.deployment.plants": dict.fromkeys(
        ("CgroupPlant", "KubernetesPlant", "WebPlant"), "camac_dra.apps.plants"
    ),
    "camac_dra.utils.cluster": {},
    "camac_dra.utils.cluster.ray_session": {"ray_session": "camac_dra.cluster.ray_session"},
    "camac_dra.utils.cluster.ray_internals": {"drop_dashboard_process": "camac_dra.cluster.ray_internals"},
}


def register_stored_names() -> None:
    """Make the stored paths importable. Each class is loaded on first use."""
    for path in STORED_NAMES:
        module = module_from_spec(ModuleSpec(path, loader=None))
        vars(module)["__getattr__"] = partial(_stored_class, path)
        sys.modules[path] = module


def _stored_class(path: str, name: str) -> Any:
    if name not in STORED_NAMES[path]:
        raise AttributeError(f"module {path!r} has no attribute {name!r}")
    return getattr(import_module(STORED_NAMES[path][name]), name)
