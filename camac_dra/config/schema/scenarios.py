"""The built-in scenarios with their defaults, and the traits that a scenario's class declares.

The defaults of `EnvironmentConfig` describe the synthetic problem: overload wastes capacity, and queues and
requests are limited to a few fair shares. On recorded data, they would drop demand that the real system
serves. Runs store every setting, so a change here does not affect them.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from pydantic import Field

from camac_dra.config.schema.base import Section, Text, setting
from camac_dra.utils.imports import import_object

OPTIONS = "environment.dynamics.options"
TEST_OPTIONS = f"{OPTIONS}.evaluation"
READING = "reading_version"  # the option that says by which rules a table of orders is read
CURRENT_READING: Final = 2


@dataclass(frozen=True)
class ScenarioSpec:
    """The dotted path of a scenario's class, and its defaults, which validation reads without an import."""

    path: str
    defaults: Mapping[str, Any] = field(default_factory=dict)


_FULL_REQUESTS: dict[str, Any] = {"contention": 0.0, "max_multiple": None}
_UNLIMITED = {**_FULL_REQUESTS, "backlog_limit": None}
_RECORDED = {**_UNLIMITED, "holding_cost": 0.0}  # waiting is free
_AUCTION = {"mechanism": "highest_bid", "contention": 0.0, "holding_cost": 0.0}

# Built-in values of ``dynamics.kind``. Write a new scenario in environment/scenarios/ and list it here.
# Contention is part of the models of edge and iot, whose requests and queues have their own limits.
KINDS = {
    "synthetic": ScenarioSpec("camac_dra.environment.dynamics.synthetic.SyntheticDynamics"),
    "replay": ScenarioSpec("camac_dra.environment.dynamics.replay.ReplayDynamics", _UNLIMITED),
    "sessions": ScenarioSpec(
        "camac_dra.environment.scenarios.smart_grid.sessions.SessionsDynamics", _RECORDED
    ),
    "cloud": ScenarioSpec("camac_dra.environment.scenarios.cloud.Cloud", _FULL_REQUESTS | _AUCTION),
    "manufacturing": ScenarioSpec(
        "camac_dra.environment.scenarios.manufacturing.Manufacturing", _FULL_REQUESTS | _AUCTION
    ),
    "job_shop": ScenarioSpec("camac_dra.environment.scenarios.job_shop.dynamics.JobShop", _AUCTION),
    "order_book": ScenarioSpec(
        "camac_dra.environment.scenarios.job_shop.order_book.dynamics.OrderBook", _AUCTION
    ),
    "supply_chain": ScenarioSpec(
        "camac_dra.environment.scenarios.supply_chain.SupplyChain",
        _FULL_REQUESTS | {"holding_cost": 1.0, "loss_cost": 0.0},  # its costs are in money
    ),
    "edge": ScenarioSpec("camac_dra.environment.scenarios.edge.Edge"),
    "iot": ScenarioSpec("camac_dra.environment.scenarios.iot.Iot"),
    "gpu_carbon": ScenarioSpec("camac_dra.apps.carbon.gpu_carbon.GpuCarbon", _RECORDED),
}
_KIND_OF_PATH = {spec.path: kind for kind, spec in KINDS.items()}


class ScenarioTraits(Section):
    """The declarations of a scenario's class. A run stores them, so that it opens without importing it."""

    kind: str = Field(description="This is the scenario that the traits were read from.")
    extends: Text | None = setting(None, "This is the built-in scenario whose defaults the class inherits.")
    has_price_trace: bool = setting(False, "This is the class attribute of the same name.")
    length_option: Text | None = setting(None, "This is the class attribute of the same name.")


def built_in_base(scenario: type) -> str | None:
    """Return the name of the nearest built-in scenario among a class and its bases, or None."""
    paths = (f"{base.__module__}.{base.__name__}" for base in scenario.__mro__)
    return next((_KIND_OF_PATH[path] for path in paths if path in _KIND_OF_PATH), None)


def declared_traits(kind: str) -> ScenarioTraits | None:
    """Import a scenario's class, and return its traits.

    The result is None if that fails or is refused. Building the environment then reports the cause.
    """
    try:
        scenario = import_object(KINDS[kind].path if kind in KINDS else kind, "environment.dynamics.kind")
        return ScenarioTraits(
            kind=kind,
            extends=built_in_base(scenario),
            has_price_trace=bool(scenario.has_price_trace),
            length_option=scenario.length_option,
        )
    except Exception:  # noqa: BLE001 (third-party code can raise anything)
        return None


def pin_traits(settings: Any) -> None:
    """Give stored settings the traits of their scenario, in place, so that its class is not consulted.

    A run that stored none was trained without any.
    """
    dynamics = dynamics_section(settings)
    if "." in str(dynamics.get("kind")):
        stored = dynamics.get("traits")
        dynamics["traits"] = {**(stored if isinstance(stored, dict) else {}), "kind": dynamics["kind"]}


def dynamics_section(settings: Any) -> dict[str, Any]:
    """Return ``environment.dynamics`` of unvalidated settings, or a new dict if that is no mapping."""
    for name in ("environment", "dynamics"):
        settings = settings.get(name) if isinstance(settings, dict) else None
    return settings if isinstance(settings, dict) else {}
