"""A shop's history: its two halves, and the variations that turn one half into many episodes.

Axes: N orders.
"""

from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from camac_dra.utils.errors import TraceError
from camac_dra.utils.shop import Shop

TEST_SHARE = 0.9  # of the orders, in a variation of the later half
_MIN_HALF = 0.2  # of the orders, in each part of a history that is divided by date
_TRAINING_SHARES = (0.8, 1.0)
_MAX_BACKLOG = 0.7  # the share of a period whose orders may have piled up before work begins
_JITTER = 0.2  # the log-normal sigma on an order's times in training, so that the agents cannot memorise it


def split_history(shops: Sequence[Shop], path: str) -> tuple[tuple[Shop, ...], tuple[Shop, ...]]:
    """Return the earlier and the later half of the history in the file ``path``.

    Several instances are divided by their first releases, and then by their sequence. A single one is divided
    by its orders' releases, or else by their due dates. Each half starts with an empty, available shop.

    Raises:
        TraceError: nothing tells earlier orders from later ones, or only one half has due dates.
    """
    shops = [replace(shop, running=None, available=None, machine_family=None) for shop in shops]
    if len(shops) == 1:
        shops = _split_by_date(shops[0], path)
    else:
        shops = sorted(shops, key=lambda shop: shop.opening)
    middle = (len(shops) + 1) // 2
    halves = {"earlier": tuple(shops[:middle]), "later": tuple(shops[middle:])}
    dated = [name for name, half in halves.items() if any(shop.num_due_dates for shop in half)]
    if len(dated) == 1:
        raise TraceError(
            f"{path}: only its {dated[0]} half has due dates, so training and test would have different "
            "goals. Add the missing due dates, or remove the period without them"
        )
    return halves["earlier"], halves["later"]


def _split_by_date(shop: Shop, path: str) -> tuple[Shop, Shop]:
    for dates in (shop.release, shop.due):
        if dates is None or (cut := _middle_date(dates)) is None:
            continue
        later = shop.subset("later_half", dates >= cut)
        if dates is shop.due:  # it begins as long before its first due date as the earlier half does
            lead_time = max(dates.min() - shop.opening, 0.0)
            release = np.zeros(len(later.orders)) if later.release is None else later.release
            later = replace(later, release=np.maximum(release, cut - lead_time))
        return shop.subset("earlier_half", dates < cut), later
    raise TraceError(
        f"{path}: cannot be divided into an earlier half for training and a later one for the test. That "
        f"needs several instances, or a release or due date with at least {100 * _MIN_HALF:.0f} % of the "
        "orders on each side. To plan it without training, use the command schedule"
    )


def _middle_date(dates: np.ndarray) -> float | None:
    """Return the date with half of the ``dates`` (N,) before it, or None if no date comes near that."""
    cuts = np.unique(dates[np.isfinite(dates)])
    num_before = np.sort(dates).searchsorted(cuts)
    smaller_parts = np.minimum(num_before, len(dates) - num_before)
    return cuts[smaller_parts.argmax()] if smaller_parts.max(initial=0) >= _MIN_HALF * len(dates) else None


def sample_orders(shop: Shop, name: str, share: float, rng: np.random.Generator) -> Shop:
    """Return ``shop`` with each order kept with the probability ``share``, and at least one that has work."""
    kept = rng.random(len(shop.orders)) < share
    if not shop.time[kept[shop.order]].any():
        kept[shop.order[shop.time.argmax()]] = True
    return shop.subset(name, kept)


def training_variation(shop: Shop, name: str, size: int, rng: np.random.Generator) -> Shop:
    """Return a sample of the orders with other times, from a period of at most about ``size`` operations."""
    sample = sample_orders(shop, name, rng.uniform(*_TRAINING_SHARES), rng)
    count = len(sample.orders)
    length = max(count * size // len(sample.first_option), 2)
    if length < count:
        sample = _period(sample, length, rng)
    factors = rng.lognormal(-(_JITTER**2) / 2.0, _JITTER, len(sample.orders))
    return replace(sample, time=sample.time * factors[sample.order])


def _period(shop: Shop, length: int, rng: np.random.Generator) -> Shop:
    """Return ``length`` consecutive orders, under a load like that of the whole shop.

    A late start stands in for the backlog of earlier periods. If all orders are released at once, their due
    dates shrink with their number instead.
    """
    count = len(shop.orders)
    release = np.zeros(count) if shop.release is None else shop.release
    middle = rng.integers(count)  # drawing the start would hardly ever reach the most recent orders
    first = np.clip(middle - length // 2, 0, count - length)
    kept = np.zeros(count, bool)
    kept[np.lexsort((rng.random(count), release))[first : first + length]] = True
    period = shop.subset(shop.name, kept)
    opening = period.opening
    if span := np.ptp(release[kept]):
        delay = rng.uniform(0.0, _MAX_BACKLOG) * span if first else 0.0
        return replace(period, release=np.maximum(release[kept], opening + delay))
    if period.due is None:
        return period
    share = length / np.count_nonzero(release == opening)
    return replace(period, due=opening + (period.due - opening) * share)
