"""The module paths that stored files name, and where their classes are now."""

import sys
from functools import partial
from importlib import import_module
from importlib.machinery import ModuleSpec
from importlib.util import module_from_spec
from typing import Any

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
    "camac_dra.utils.loaded_config": {"LoadedConfig": "camac_dra.utils.config.loaded_config"},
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
