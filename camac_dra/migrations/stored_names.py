"""The module paths that stored files and the manual of 0.5.0 name, and where their contents are now."""

import sys
from importlib import import_module
from importlib.abc import Loader
from importlib.machinery import ModuleSpec
from types import ModuleType

_SCHEMA = ("base", "constraints", "environment", "model", "scenarios", "topology", "traces", "training")
STORED_NAMES = {  # below camac_dra
    # RLlib's checkpoints, and the dynamics in configuration files
    "environment.faces.rllib": "environment.adapters.rllib",
    "environment.scenarios.gpu_carbon": "apps.carbon.gpu_carbon",
    # Pickled plans, demands and comparisons
    "scheduling.plan": "apps.shop.scheduling",
    "tables.demand": "apps.planning.demand.series",
    "tables.inference.units": "apps.planning.demand.inference.units",
    "tables.rows.jobs": "apps.planning.demand.rows.jobs",
    "utils.reporting.statistics": "reporting.statistics",
    # Pickled configurations
    "utils.loaded_config": "config.loaded_config",
    "utils.config.loaded_config": "config.loaded_config",
    "utils.schema": "config.schema",
    **{f"utils.schema.{module}": f"config.schema.{module}" for module in _SCHEMA},
    # Users' scripts, and their copies of cluster/slurm.sh
    "deployment.plants": "apps.plants",
    "utils.cluster.ray_internals": "cluster.ray_internals",
    "utils.cluster.ray_session": "cluster.ray_session",
    "utils.command_line": "config.command_line",
    "utils.config.config_loader": "config.config_loader",
}
_PARENTS = (
    "environment.faces",
    "scheduling",
    "tables.rows",
    "utils.cluster",
    "utils.config",
    "utils.reporting",
)
_PATHS = {f"camac_dra.{path}" for path in (*STORED_NAMES, *_PARENTS)}


class _StoredPaths(Loader):
    """Imports a stored path as a module with the public names of its successor."""

    def find_spec(self, name: str, *_: object) -> ModuleSpec | None:
        return ModuleSpec(name, self, is_package=True) if name in _PATHS else None

    def exec_module(self, module: ModuleType) -> None:
        if successor := STORED_NAMES.get(module.__name__.removeprefix("camac_dra.")):
            names = vars(import_module(f"camac_dra.{successor}"))
            vars(module).update({name: value for name, value in names.items() if not name.startswith("_")})


def register_stored_names() -> None:
    """Make the stored paths importable, even where an upgrade has left their empty folders behind."""
    sys.meta_path.insert(0, _StoredPaths())
