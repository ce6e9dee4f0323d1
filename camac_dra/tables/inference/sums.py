"""Columns and agents that are calculated from others: sums, products and multiples.

A columns or agents, J rows.
"""

from __future__ import annotations

from itertools import combinations, permutations

import numpy as np

_ROUNDED, _EXACT = 0.01, 1e-12  # tolerance of a total, relative to its smaller parts and to itself
_EXACT_ENOUGH = 1e-4  # relative tolerance of a sum of rounded parts
_NEARLY = 0.005  # tolerance of a total over all rows, relative to its smaller parts
_WRONG = 0.02  # share of the rows in which a total may be wrong
_COMPARED, _MULTIPLIED = 40, 16  # columns searched for sums, and for products
_SAMPLE = 1_000  # rows
_FEW = 8  # rows too few to show anything


def total_of(amounts: np.ndarray) -> int | None:
    """Return which row of amounts (A, J) is the sum of two or more others; None: none is.

    Where all are multiples of one another, as where each is always the same, there may be one by chance.
    """
    amounts = amounts if np.isfinite(amounts).all() else np.nan_to_num(amounts)  # no copy of a large table
    place = int(amounts.sum(axis=1).argmax())
    if len(amounts) < 3:
        return None
    own = amounts[place]
    others = (np.arange(len(amounts)) != place)[:, None]
    total = amounts.sum(axis=0, where=others)
    # Beside the largest: two clocks and a small number are no sum.
    rest = total - amounts.max(axis=0, where=others, initial=-np.inf)
    wrong = np.abs(own - total) > _ROUNDED * np.abs(rest) + _EXACT * own
    exact = wrong.sum() <= _WRONG * ((own != 0) | (total != 0)).sum()  # 0 = 0 + 0 shows nothing
    # With negative parts, it is more likely a balance, such as production less exports.
    positive = amounts.min(where=others, initial=0.0) >= 0
    nearly = positive and np.abs(own - total).sum() <= _NEARLY * rest.sum()
    if not rest.any() or not (exact or nearly):
        return None
    shares = np.delete(amounts, place, axis=0)[:, total > 0] / total[total > 0]
    return place if shares.size and np.ptp(shares, axis=1).max() > _ROUNDED else None


def sums_among(amounts: np.ndarray) -> dict[int, list[int]]:
    """Return which rows of amounts (A, J) are sums of others, and of which; sums of sums name what these add.

    Where no row is the sum of all others, each is compared with what smaller ones add up to.
    """
    place = total_of(amounts)
    if place is not None:
        return {place: _needed(np.nan_to_num(amounts), place)}
    if not 2 < len(amounts) <= _COMPARED:
        return {}
    some = np.linspace(0, amounts.shape[1] - 1, min(amounts.shape[1], _SAMPLE)).astype(int)
    amounts = np.nan_to_num(amounts[:, some])
    found = dict[int, list[int]]()
    parts = list[int]()
    for one in np.argsort(amounts.sum(axis=1), kind="stable").tolist():  # a sum comes after its parts
        shares = np.linalg.lstsq(amounts[parts].T, amounts[one], rcond=None)[0] if parts else []
        own = [part for part, share in zip(parts, shares, strict=True) if share > 0.5]
        for adds in (own, _side_by_side(amounts, one)):
            if total_of(amounts[[one, *adds]]) == 0:
                found[one] = adds
                break
        else:
            parts.append(one)
    return found


def _needed(amounts: np.ndarray, total: int) -> list[int]:
    """Return the rows of amounts (A, J) that make up a total, except one without which the sum is exact."""
    excess = amounts.sum(axis=0) - 2 * amounts[total]  # (J,)
    apart = np.abs(excess).sum()
    return [
        n for n, one in enumerate(amounts) if n != total and np.abs(excess - one).sum() >= _NEARLY * apart
    ]


def _side_by_side(amounts: np.ndarray, one: int) -> list[int]:
    """Return the rows of amounts (A, J) just before or after one that add up to it; none if they do not.

    Costs are sums of others also where each is so many times what it is the cost of.
    """
    for run in ([*range(one - 1, -1, -1)], [*range(one + 1, len(amounts))]):
        apart = np.abs(np.cumsum(amounts[run], axis=0) - amounts[one]).sum(axis=1)
        near = np.flatnonzero(apart <= _EXACT_ENOUGH * amounts[one].sum())
        if len(near):
            return run[: near[0] + 1]
    return []


def products_among(amounts: np.ndarray) -> list[tuple[int, int, int]]:
    """Return the rows of amounts (A, J) that are a whole quantity, a price, and the product of both."""
    amounts = amounts[:_MULTIPLIED, :_SAMPLE]
    found = []
    varied = [one for one, row in enumerate(amounts) if len(np.unique(row[row > 0])) > 2]
    for pair in combinations(varied, 2):
        quantity, price = sorted(pair, key=lambda one: np.nanmax(amounts[one]))
        product = amounts[quantity] * amounts[price]
        telling = (product > 0) & (amounts[quantity] != 1)
        if telling.sum() > _FEW and not (amounts[quantity, telling] % 1).any():
            near = np.isclose(amounts[:, telling], product[telling], rtol=_ROUNDED).mean(axis=1)
            found += [(quantity, price, int(one)) for one in np.flatnonzero(near > 1 - _WRONG)]
    return found


def shares_among(amounts: np.ndarray) -> list[tuple[int, int, int]]:
    """Return the rows of amounts (A, J) that are a part, a whole, and their ratio, perhaps in percent."""
    amounts = amounts[:_MULTIPLIED, :: 1 + amounts.shape[1] // _SAMPLE]
    found = []
    for part, whole in permutations(range(len(amounts)), 2):
        some = amounts[:, (amounts[part] > 0) & (amounts[whole] > 0)]
        ratio = some[part] / some[whole]
        # Whole and ratio could swap places, unless units are counted or the whole is fixed.
        plain = not (some[[part, whole]] % 1).any() or len(np.unique(some[whole])) == 1
        if len(np.unique(ratio)) > _FEW and np.median(ratio) < 1 and plain:
            near = np.minimum(np.abs(some - ratio), np.abs(some / 100 - ratio)) < np.minimum(
                0.006, 0.1 * ratio.std()
            )
            shares = np.flatnonzero(near.mean(axis=1) > 1 - _WRONG)
            found += [(part, whole, int(one)) for one in shares if one not in (part, whole)]
    return found


def is_multiple(one: np.ndarray, other: np.ndarray) -> bool:
    """Whether amounts (J,) are the same as others, perhaps in another unit."""
    both = np.isfinite(one) & np.isfinite(other)
    one = one[both]
    other = other[both]
    if len(one) <= _FEW or not np.ptp(one) or not other.any():
        return False
    small, large = sorted((one, other), key=np.sum)
    rounded = (np.abs(large / 1000 - small) < 1)[(small >= 1) | (large >= 1000)]
    if len(rounded) > _FEW and np.ptp(small) > _FEW and rounded.mean() > 1 - _WRONG:
        return True  # whole kWh beside Wh
    apart = np.abs(one - other * (one.sum() / other.sum()))
    return bool(apart.sum() <= _ROUNDED * np.abs(one - one.mean()).sum())
