"""Heuristic baselines that learned policies are compared against."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from types import MappingProxyType

from camac_dra.environment.dynamics import dynamics_class
from camac_dra.environment.heuristic import Heuristic, RequestPolicy
from camac_dra.models.heuristics.market_planner import MarketPlanner
from camac_dra.models.heuristics.planners import CentralMyopic, RecedingHorizon
from camac_dra.models.heuristics.price_rules import CheapHours, PriceRank
from camac_dra.models.heuristics.rules import (
    AIMD,
    CongestionPrice,
    FairShare,
    Greedy,
    GreedyAgreed,
    RandomRequests,
    TunedAIMD,
)
from camac_dra.models.heuristics.trace_planner import TracePlanner
from camac_dra.utils.errors import ConfigurationError, check_one_of
from camac_dra.utils.schema import Config, EnvironmentConfig

_CLASSES: tuple[type[Heuristic], ...] = (
    RandomRequests,
    Greedy,
    FairShare,
    AIMD,
    TunedAIMD,
    CongestionPrice,
    GreedyAgreed,
    MarketPlanner,
    CentralMyopic,
    RecedingHorizon,
)

HEURISTICS: Mapping[str, Callable[[], Heuristic]] = MappingProxyType({kind.name: kind for kind in _CLASSES})
"""The general heuristics by name, from the simplest to the most informed; call a value to create one."""

PRICE_HEURISTICS: Mapping[str, type[Heuristic]] = MappingProxyType(
    {kind.name: kind for kind in (CheapHours, PriceRank, TracePlanner)}
)
"""The heuristics for price traces by name; there they replace a general one of the same name."""


def heuristics_of(problem: EnvironmentConfig) -> dict[str, type[Heuristic]]:
    """Return the heuristics that support ``problem``, by name: general ones, then scenario-specific ones.

    The general heuristics request amounts, so they do not apply if agents bid or make discrete choices.
    """
    field = dynamics_class(problem)
    amounts = field.num_choices is None and problem.mechanism != "highest_bid"
    known = (*(_CLASSES if amounts else (RandomRequests,)), *field.heuristics, *PRICE_HEURISTICS.values())
    return {kind.name: kind for kind in known if kind.lacks(problem) is None}


def make_heuristic(name: str, config: Config) -> Heuristic:
    """Return a heuristic ready for the held-out period, tuned on the training period if necessary.

    ``config`` is the full configuration, not the result of `Config.held_out`.

    Raises:
        ConfigurationError: no heuristic of this name supports the problem.
        OutOfTimeError: tuning exceeds the active time limit.
    """
    known = heuristics_of(config.environment.held_out())
    heuristic = known[check_one_of("--policy:", name, known, ConfigurationError)]()
    heuristic.tune(config.environment)
    return heuristic


__all__ = ["HEURISTICS", "PRICE_HEURISTICS", "Heuristic", "RequestPolicy", "heuristics_of", "make_heuristic"]
