"""The rules for sharing capacity that a plan compares.

Each rule is either one of the environment's queue disciplines or an auction with learned bids.
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

import numpy as np

from camac_dra.apps.planning.learning import learn_bidding_rule
from camac_dra.apps.planning.queues import Rule, Work
from camac_dra.environment.allocation.deadlines import Order
from camac_dra.environment.dynamics.queue_heuristics import (
    PATIENCE_HEURISTICS,
    FixedQuotas,
    LeastSlack,
    QuotasLent,
)


@dataclass(frozen=True)
class RuleFactory:
    """A sharing rule's display title, and a factory that builds the rule for a workload."""

    title: str
    rule: Callable[[Work], Rule]


def _static_rule(discipline: type[LeastSlack], work: Work) -> Rule:
    """Return a sharing rule that serves ``work`` in the priority order defined by ``discipline``."""
    classes = work.classes
    order = Order.of(classes.patience, [discipline.sort_keys(classes.patience, classes.worth)])
    return Rule(order, fixed=discipline is FixedQuotas, lent=discipline is QuotasLent)


def _bidding_rule(work: Work) -> Rule:
    """Return the rule of learned bids. If all work has the same value, that is least slack first."""
    return learn_bidding_rule(work) if np.ptp(work.worth) > 0.0 else _static_rule(LeastSlack, work)


FIXED_QUOTAS = FixedQuotas.name
POOL = LeastSlack.name
SHARING_RULES = {
    **{
        discipline.name: RuleFactory(discipline.description, partial(_static_rule, discipline))
        for discipline in PATIENCE_HEURISTICS
    },
    "learned": RuleFactory("one pool, learned bids", _bidding_rule),
}
