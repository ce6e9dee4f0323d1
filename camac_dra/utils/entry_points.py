"""The names that a layer loads from a higher one, which it may not import."""

from pkgutil import resolve_name
from typing import Any

ENTRY_POINTS = {
    "config_commands": "camac_dra.config.commands:main",
    "VectorEnvironment": "camac_dra.environment:VectorEnvironment",
    "dynamics_class": "camac_dra.environment.dynamics:dynamics_class",
    "deadline_sizes": "camac_dra.environment.observations.sizes:deadline_sizes",
    "third_party_sizes": "camac_dra.environment.third_party.factory:third_party_sizes",
    "RLlibTraining": "camac_dra.rllib.runs:RLlibTraining",
    "PLANTS": "camac_dra.apps.plants:PLANTS",
    "clean_plant": "camac_dra.apps.plants:clean",
    "PriceFile": "camac_dra.apps.plants.price_file:PriceFile",
    "schedule": "camac_dra.apps.shop.cli.schedule:COMMAND",
    "shop_request": "camac_dra.apps.shop.cli.shop_request",
    "deploy_shop": "camac_dra.apps.shop.running_shop:deploy_shop",
    "carbon": "camac_dra.apps.carbon.cli.carbon:COMMAND",
    "plan_holding": "camac_dra.apps.holding.cli.plan_prices:plan_holding",
    "deploy_jobs": "camac_dra.apps.holding.cli.deploy_jobs:deploy_jobs",
    "release_jobs": "camac_dra.apps.holding.cli.deploy_jobs:release_jobs",
    "precompile_holding": "camac_dra.apps.holding.replay:precompile",
    "init": "camac_dra.apps.planning.cli.init:COMMAND",
    "plan": "camac_dra.apps.planning.cli.plan:COMMAND",
    "precompile_planning": "camac_dra.apps.planning.report:precompile",
}


def load_entry_point(name: str) -> Any:
    """Import and return the object or module that `ENTRY_POINTS` lists under ``name``."""
    return resolve_name(ENTRY_POINTS[name])


def lazy_names(package: str, names: dict[str, list[str]]) -> tuple[Any, Any, list[str]]:
    """Return a package's ``__getattr__``, ``__dir__`` and ``__all__``, for ``names`` by module."""
    paths = {name: f"camac_dra.{module}:{name}" for module in names for name in names[module]}

    def load(name: str) -> Any:
        if name not in paths:
            raise AttributeError(f"module {package!r} has no attribute {name!r}")
        return resolve_name(paths[name])

    return load, paths.keys, sorted(paths)
