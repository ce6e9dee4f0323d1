"""The order book's dispatching rules and its central search.

Their constants were tuned on the random shops of ``--config order_book``, by
``experiments/data/tune_order_book_rivals.py``. If the agents train on a file, they are tuned again on that.

Axes: B environments, N agents.
"""

from typing import ClassVar

import numpy as np

from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.environment.dynamics import dynamics_class
from camac_dra.environment.heuristic import Heuristic
from camac_dra.environment.scenarios.job_shop.order_book.annealing import TIE_BREAKERS, Margins
from camac_dra.environment.scenarios.job_shop.order_book.priorities import Formula, Rule, rule_bids
from camac_dra.environment.scenarios.job_shop.order_book.replanning import RollingPlan, planned_bids
from camac_dra.environment.scenarios.job_shop.order_book.settings import Settings
from camac_dra.environment.scenarios.job_shop.order_book.tuning import TrainingShops, tune_margins, tune_rule
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.utils.errors import TraceError
from camac_dra.utils.logger import warn_once

_TUNING_SIZE = 800  # operations; unlike the agents, the rules do better after long episodes


class TunedRule(Heuristic):
    """A dispatching rule with routing; see `priorities`."""

    rule: Rule
    needs_due_dates: ClassVar[bool] = True

    @classmethod
    def lacks(cls, problem: EnvironmentConfig) -> str | None:
        """Refuse shops with the other objective."""
        if _settings(problem).has_due_dates() == cls.needs_due_dates:
            return None
        return f"is a rule for orders {'with' if cls.needs_due_dates else 'without'} due dates"

    def tune(self, training: EnvironmentConfig) -> None:
        """Tune the constants on the agents' training file, if they have one with this rule's objective."""
        if (shops := _training_file(training)) is not None and self.lacks(training) is None:
            self.rule = tune_rule(type(self).rule, shops)

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Return bids (B, N, 1)."""
        return rule_bids(env.state.world, self.rule, env.num_agents)[..., None]


class EarliestDueDate(TunedRule):
    """The rule EDD."""

    name = "edd"
    description = "the earliest due date first, with a tuned penalty on set-ups"
    rule = Rule(Formula.EDD, queue_odds=0.0578, detour=0.239, setup=22.6)


class TardinessCostWithSetups(TunedRule):
    """The rule ATCS (Lee, Bhaskaran and Pinedo 1997), with an allowance for waits on the later route."""

    name = "atcs"
    description = "apparent tardiness cost with set-ups, with tuned constants"
    rule = Rule(Formula.ATCS, queue_odds=0.180, detour=0.232, setup=0.579, horizon=2.33, waits=0.0431)


class Expert(TunedRule):
    """ATCS with COVERT's look-ahead, the next queue, family sizes and waiting for urgent orders."""

    name = "expert"
    description = "a composite of several textbook rules, with 12 tuned constants"
    rule = Rule(
        Formula.EXPERT,
        queue_odds=1.05,
        detour=0.0410,
        setup=0.996,
        horizon=2.04,
        own_horizon=0.218,
        waits=0.140,
        arrival=5.72,
        waste=11.6,
        next_queue=0.0238,
        tail=0.137,
        shared_setup=0.948,
        sharing=0.179,
    )


class MostWorkRemaining(TunedRule):
    """The rule MWKR, with penalties on long operations, set-ups, slow machines and waiting."""

    name = "mwkr"
    description = "the order with the most work remaining first, with tuned penalties"
    needs_due_dates = False
    rule = Rule(
        Formula.MWKR, queue_odds=2.25, detour=0.0516, setup=4.91, arrival=14.4, waste=9.10, duration=0.499
    )


class LocalSearch(Heuristic):
    """Plans all open operations, follows that plan, and revises it; see `RollingPlan`."""

    name = "search"
    description = "a central local search that replans"
    central = True
    has_even_steps = False
    has_validation_line = False  # it would take as long as the training
    margins = Margins(flow_time=0.01, machine_time=0.03, stretch=1.0)

    def __init__(self) -> None:
        self._drafters = {drafter.needs_due_dates: drafter() for drafter in (Expert, MostWorkRemaining)}

    def tune(self, training: EnvironmentConfig) -> None:
        """Tune the margins and the rule for first drafts on the agents' training file, if they have one."""
        if (shops := _training_file(training)) is not None:
            drafter = self._drafters[shops.settings.has_due_dates()]
            drafter.tune(training)
            self.margins = tune_margins(drafter.rule, shops)

    def begin(self, env: VectorEnvironment) -> None:
        """Have every operation auctioned."""
        dynamics = self.field(env)
        dynamics.auction_lone_orders()
        settings = dynamics.settings
        self._plans = []
        for index, shop in enumerate(dynamics.shops):
            has_arrivals = shop.release is not None and shop.release.max() > shop.opening
            margins = self.margins if has_arrivals or settings.sigma else TIE_BREAKERS
            rule = self._drafters[shop.due is not None].rule
            self._plans.append(RollingPlan(env.state.world, index, rule, margins, settings.search_moves))

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Return bids (B, N, 1)."""
        return planned_bids(env.state.world, self._plans, env.num_agents)[..., None]


def _settings(problem: EnvironmentConfig) -> Settings:
    return dynamics_class(problem).options_of(problem)


def _training_file(training: EnvironmentConfig) -> TrainingShops | None:
    settings = _settings(training)
    if settings.orders is None:
        return None
    try:
        return TrainingShops.of(settings.model_copy(update={"sizes": [max(*settings.sizes, _TUNING_SIZE)]}))
    except TraceError as error:
        warn_once(f"The baselines are not tuned on the agents' training data: {error}")
        return None
