"""A shop's history: its two halves, and the variations that turn one half into many episodes.

Axes: N orders.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from camac_dra.utils.errors import TraceError
from camac_dra.utils.shop import Shop

TEST_SHARE = 0.9  # of the orders, in a variation of the later half
_TRAINING_SHARES = (0.6, 1.0)
_JITTER = 0.2  # the log-normal sigma on an order's times in training, so that the agents cannot memorise it


def split_history(shops: Sequence[Shop], path: str) -> tuple[tuple[Shop, ...], tuple[Shop, ...]]:
    """Return the earlier and the later half of the history in the file ``path``.

    Several instances are divided by their first releases, and then by their sequence. A single one is divided
    by its orders' releases, or else by their due dates.

    Raises:
        TraceError: nothing tells earlier orders from later ones.
    """
    if len(shops) > 1:
        by_date = sorted(shops, key=lambda shop: 0.0 if shop.release is None else shop.release.min())
        middle = (len(shops) + 1) // 2
        return tuple(by_date[:middle]), tuple(by_date[middle:])
    (shop,) = shops
    dates = _dates(shop)
    if dates is None:
        raise TraceError(
            f"{path}: cannot be divided into an earlier half for training and a later one for the test. That "
            "needs several instances, or orders with different release or due dates. To schedule it without "
            "training, use evaluate --checkpoint builtin:order_book"
        )
    cuts = np.unique(dates[np.isfinite(dates)])[1:]
    cut = cuts[np.abs(np.sort(dates).searchsorted(cuts) - len(dates) / 2).argmin()]
    later = shop.subset("later_half", dates >= cut)
    if dates is shop.due:  # it begins as long before its first due date as the earlier half does
        opening = 0.0 if shop.release is None else shop.release[0]
        later = replace(later, release=np.full(len(later.orders), opening + cut - dates.min()))
    return (shop.subset("earlier_half", dates < cut),), (later,)


def _dates(shop: Shop) -> np.ndarray | None:
    """Return the releases (N,) if they differ, or else the due dates if they do."""
    known = (dates for dates in (shop.release, shop.due) if dates is not None)
    return next((dates for dates in known if len(np.unique(dates[np.isfinite(dates)])) > 1), None)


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
    """Return ``length`` consecutive orders. Those released at once keep the load before each due date."""
    count = len(shop.orders)
    release = np.zeros(count) if shop.release is None else shop.release
    middle = rng.integers(count)  # drawing the start would hardly ever reach the most recent orders
    first = np.clip(middle - length // 2, 0, count - length)
    kept = np.zeros(count, bool)
    kept[np.lexsort((rng.random(count), release))[first : first + length]] = True
    period = shop.subset(shop.name, kept)
    if period.due is None or np.ptp(release[kept]):
        return period
    opening = release[kept][0]
    return replace(
        period, due=opening + (period.due - opening) * length / np.count_nonzero(release == opening)
    )
