"""A simple reference simulator that tracks each batch of work by agent, arrival step and remaining amount."""

from collections.abc import Callable
from functools import partial
from itertools import groupby

from camac_dra.apps.planning.queues import Work

Lot = list  # agent, arrival step, units left


def urgent(work: Work, now: int, lot: Lot) -> tuple[float, ...]:
    return (lot[1] + work.patience[lot[0]] - now,)


def oldest(work: Work, now: int, lot: Lot) -> tuple[float, ...]:
    return (lot[1],)


def valuable(work: Work, now: int, lot: Lot) -> tuple[float, ...]:
    return (-work.worth[lot[0]], *urgent(work, now, lot))


def in_time(work: Work, rule: str, units: float) -> float:
    """Return the share of the work that is done on time at capacity ``units``."""
    first: Callable = {"first_come": oldest, "worth_first": valuable}.get(rule, urgent)
    lots: list[Lot] = []
    done = 0.0
    steps = len(work.amounts)
    for now in range(steps + int(work.patience.max())):
        if now < steps:
            lots += [[agent, now, units] for agent, units in enumerate(work.amounts[now]) if units > 0.0]
        lots = [lot for lot in lots if lot[2] > 1e-12 and now < lot[1] + work.patience[lot[0]]]
        left = units
        if rule in ("fixed_quotas", "quotas_lent"):
            for team, quota in enumerate(work.quotas):
                team_lots = [lot for lot in lots if work.team[lot[0]] == team]
                used = serve(team_lots, units * quota / work.quotas.sum(), partial(first, work, now))
                done = done + used
                left = left - used
        if rule != "fixed_quotas":
            done += serve(lots, left, partial(first, work, now))
    return done / work.amounts.sum()


def serve(lots: list[Lot], units: float, key: Callable[[Lot], tuple[float, ...]]) -> float:
    """Serve batches of work in order, splitting ties proportionally; return the units used."""
    left = units
    for _, same in groupby(sorted(lots, key=key), key):
        tied = list(same)
        demand = sum(lot[2] for lot in tied)
        share = min(1.0, left / demand) if demand > 0.0 else 1.0
        for lot in tied:
            lot[2] *= 1.0 - share
        left -= share * demand
    return units - left
