"""The applications' entry points, which the core loads by name because it may not import them."""

from pkgutil import resolve_name
from typing import Any

ENTRY_POINTS = {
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
    "precompile_planning": "camac_dra.apps.planning.precompile:precompile",
}


def load_entry_point(name: str) -> Any:
    """Import and return the command, function or module that `ENTRY_POINTS` lists under ``name``."""
    return resolve_name(ENTRY_POINTS[name])
