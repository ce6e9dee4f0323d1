"""Checks a user's subclass of a shop scenario, since a plan is made without an instance of it."""

from inspect import getattr_static

from camac_dra.environment.dynamics_api import dynamics_class
from camac_dra.utils.errors import CapabilityError
from camac_dra.utils.schema.environment import EnvironmentConfig

# These decide what the agents observe, and how the shop runs.
_REFUSED = (
    "features",
    "num_features",
    "offer",
    "list_bids",
    "tie_order",
    "award_machines",
    "draw",
    "settle",
    "settle_in_place",
    "is_finished",
    "schedules",
)
# The user's table, and the built-in rules and objective, replace these.
_REPLACED = ("begin", "_open", "heuristics", "score_metric")


def check_subclass(problem: EnvironmentConfig) -> list[str]:
    """Return warnings about the overrides of a shop's class that do not apply to a user's table.

    Raises:
        CapabilityError: the class changes the observations or the course of the shop.
    """
    scenario = dynamics_class(problem)
    base = dynamics_class(problem.with_value("dynamics.kind", problem.dynamics.built_in_kind))

    def overridden(names: tuple[str, ...]) -> str:
        changed = (name for name in names if getattr_static(scenario, name) != getattr_static(base, name))
        return ", ".join(changed)

    if names := overridden(_REFUSED):
        raise CapabilityError(
            f"--checkpoint: {scenario.__name__} overrides {names}, but this command runs the built-in "
            f"{base.__name__}. To play your class, use evaluate --data ORDERS --schedule FILE.csv"
        )
    if names := overridden(_REPLACED):
        return [
            f"{scenario.__name__} overrides {names}, which has no effect here: the orders are taken as they "
            "are, with the built-in rules and objective."
        ]
    return []
