"""The sharing rules that a plan compares."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

import numpy as np

from camac_dra.environment.allocation.deadlines import Keys, Order, least_slack, oldest_first, worth_first
from camac_dra.planning.learning import learned
from camac_dra.planning.queues import Rule, Work


@dataclass(frozen=True)
class Way:
    """A sharing rule's display title, and a factory that builds the rule for a workload."""

    title: str
    rule: Callable[[Work], Rule]


def _by(keys: Keys, work: Work) -> Order:
    """Return the service order that ``keys`` defines for the work."""
    classes = work.classes
    return Order.of(classes.patience, [keys(classes.patience, classes.worth)])


def _bids(work: Work) -> Rule:
    """Return the rule of learned bids.

    If all work has the same value, bids depend only on slack, so this is least slack first without learning.
    """
    return learned(work) if np.ptp(work.worth) > 0.0 else Rule(_by(least_slack, work))


TODAY = "fixed_quotas"
POOL = "least_slack"
WAYS = {
    TODAY: Way("a fixed share for each team", lambda work: Rule(_by(least_slack, work), fixed=True)),
    "quotas_lent": Way("fixed shares, idle ones lent", lambda work: Rule(_by(least_slack, work), lent=True)),
    "first_come": Way("one pool, first come first served", lambda work: Rule(_by(oldest_first, work))),
    POOL: Way("one pool, urgent work first", lambda work: Rule(_by(least_slack, work))),
    "worth_first": Way("one pool, valuable work first", lambda work: Rule(_by(worth_first, work))),
    "learned": Way("one pool, learned bids", _bids),
}
