"""Heuristic baselines that learned policies are compared against."""

from collections.abc import Callable, Mapping
from types import MappingProxyType

from camac_dra.config.schema import Config, EnvironmentConfig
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
    NearestLevel,
    Proportional,
    RandomRequests,
    TunedAIMD,
)
from camac_dra.models.heuristics.trace_planner import TracePlanner
from camac_dra.utils.errors import ConfigurationError, check_one_of
from camac_dra.utils.logger import warn_once

CUSTOM_AUCTION_CAVEAT = (
    "The baselines bid as if the highest bid won. If your resolver prefers other ranks, they are weaker than "
    "they could be, and a win against them says little."
)

_CLASSES: tuple[type[Heuristic], ...] = (
    RandomRequests,
    Greedy,
    FairShare,
    AIMD,
    TunedAIMD,
    CongestionPrice,
    NearestLevel,
    Proportional,
    GreedyAgreed,
    MarketPlanner,
    CentralMyopic,
    RecedingHorizon,
)

HEURISTICS: Mapping[str, Callable[[], Heuristic]] = MappingProxyType(
    {heuristic_class.name: heuristic_class for heuristic_class in _CLASSES}
)
"""The general heuristics by name, from the simplest to the most informed; call a value to create one."""

PRICE_HEURISTICS: Mapping[str, type[Heuristic]] = MappingProxyType(
    {heuristic_class.name: heuristic_class for heuristic_class in (CheapHours, PriceRank, TracePlanner)}
)
"""The heuristics for problems with a price trace, by name. Each overrides a general one of the same name."""


def heuristics_of(problem: EnvironmentConfig) -> dict[str, type[Heuristic]]:
    """Return the heuristic classes that support ``problem``, keyed by name.

    General-purpose heuristics are listed before scenario-specific heuristics. The general-purpose heuristics
    request amounts of resources, so they are omitted if agents bid or make discrete choices instead. The
    exception is `RandomRequests`, which is included in those cases too.
    """
    dynamics_type = dynamics_class(problem)
    if problem.has_custom_auction and dynamics_type.heuristics:
        warn_once(f"environment.mechanism: {CUSTOM_AUCTION_CAVEAT}")
    requests_amounts = dynamics_type.num_choices is None and not problem.has_auctions
    candidates = (
        *(_CLASSES if requests_amounts else (RandomRequests,)),
        *dynamics_type.heuristics,
        *PRICE_HEURISTICS.values(),
    )
    return {
        heuristic_class.name: heuristic_class
        for heuristic_class in candidates
        if heuristic_class.lacks(problem) is None
    }


def make_heuristic(name: str, config: Config) -> Heuristic:
    """Create the heuristic called ``name``, ready to be evaluated.

    Recorded data may be split into a training period and a held-out period for evaluation. A heuristic that
    needs tuning is tuned on the training period. ``config`` must therefore be the full configuration, not the
    evaluation-only one that `Config.held_out` returns.

    Raises:
        ConfigurationError: no heuristic of this name supports the problem.
        OutOfTimeError: tuning exceeds the active time limit.
    """
    candidates = heuristics_of(config.environment.held_out())
    heuristic = candidates[check_one_of("--policy:", name, candidates, ConfigurationError)]()
    heuristic.tune(config.environment)
    return heuristic


__all__ = ["HEURISTICS", "PRICE_HEURISTICS", "Heuristic", "RequestPolicy", "heuristics_of", "make_heuristic"]
