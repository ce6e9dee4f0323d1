"""The kinds of problem. `task_for` is the only place where training checks the kind of problem."""

from collections.abc import Callable

from camac_dra.config.schema import Config, EnvironmentConfig
from camac_dra.config.schema.scenarios import built_in_base
from camac_dra.environment.dynamics import dynamics_class
from camac_dra.training.evaluation.tasks.allocation import AllocationTask
from camac_dra.training.evaluation.tasks.competitive import CompetitiveTask
from camac_dra.training.evaluation.tasks.priced import PricedTask
from camac_dra.training.evaluation.tasks.scheduling import OrderBookTask, SchedulingTask
from camac_dra.training.evaluation.tasks.task import Task
from camac_dra.training.evaluation.tasks.third_party import ThirdPartyTask


def _is_competitive(problem: EnvironmentConfig) -> bool:
    if problem.factory is None:
        return False
    from camac_dra.training.evaluation.third_party.sides import find_sides  # loads torch

    return bool(find_sides(problem))


def _trains_as_team(config: Config) -> bool:
    if config.environment.factory is None:
        return False
    from camac_dra.training.evaluation.third_party.sides import trains_as_team  # loads torch

    return trains_as_team(config)


KINDS: dict[type[Task], Callable[[EnvironmentConfig], bool]] = {
    CompetitiveTask: _is_competitive,
    ThirdPartyTask: lambda problem: problem.factory is not None,
    PricedTask: lambda problem: problem.held_out().dynamics.has_price_trace,
    OrderBookTask: lambda problem: built_in_base(dynamics_class(problem)) == "order_book",
    SchedulingTask: lambda problem: dynamics_class(problem).makes_schedules,
    AllocationTask: lambda problem: True,
}
"""Each kind of problem with the test that recognises it. The first match wins."""


def task_for(config: Config, *, probe: bool = True) -> Task:
    """Return the task of the configured problem.

    Recognising a competitive game takes some episodes of random play, once per run. Without ``probe``,
    no episode runs, and such a game counts as a `ThirdPartyTask`. Its environment and heuristics are the
    same, but its scores are not.

    Raises:
        ConfigurationError: the environment fails while it is probed, or cannot be split into sides.
    """
    may_be_game = probe and not _trains_as_team(config)
    kinds = (kind for kind in KINDS if may_be_game or kind is not CompetitiveTask)
    return next(kind for kind in kinds if KINDS[kind](config.environment))(config)
