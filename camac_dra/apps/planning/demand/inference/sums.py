"""Detect columns or agents whose amounts are sums, products, ratios or multiples of other amounts.

A total need not equal the sum of its parts exactly. Its error is the absolute difference between the two,
added up over all rows. This error may be up to 0.5 % of the sum of the parts, leaving out the largest part in
each row. For example, the parts 1000, 150 and 50 allow an error of 0.5 % of 200, which is 1.

Shapes: A columns or agents, J rows.
"""

from itertools import combinations, permutations

import numpy as np

_ROUNDED = 0.01  # tolerance of a total, relative to its smaller parts
_EXACT = 1e-12  # tolerance of a total, relative to itself
_EXACT_ENOUGH = 1e-4  # relative tolerance of a sum of rounded parts
_NEARLY = 0.005  # tolerance of a total over all rows, relative to its smaller parts
_MAX_WRONG_SHARE = 0.02  # share of the rows in which a total may be wrong
_MAX_SUM_COLUMNS = 40
_MAX_PRODUCT_COLUMNS = 16
_SAMPLE = 1_000  # rows
_FEW_ROWS = 8  # this many rows or fewer are inconclusive


def total_of(amounts: np.ndarray) -> int | None:
    """Return the index of the series in ``amounts`` (A, J) that is the sum of all the other series.

    Return None if there is no such series. Also return None if the series keep the same proportions
    throughout, as constant series do. One of them could then equal the sum of the others by coincidence.
    """
    amounts = amounts if np.isfinite(amounts).all() else np.nan_to_num(amounts)  # no copy of a large table
    place = int(amounts.sum(axis=1).argmax())
    if len(amounts) < 3:
        return None
    own = amounts[place]
    others = (np.arange(len(amounts)) != place)[:, None]
    total = amounts.sum(axis=0, where=others)
    # Exclude the largest part from the tolerance, or two timestamps and a small number would pass as a sum.
    rest = total - amounts.max(axis=0, where=others, initial=-np.inf)
    wrong = np.abs(own - total) > _ROUNDED * np.abs(rest) + _EXACT * own
    exact = wrong.sum() <= _MAX_WRONG_SHARE * ((own != 0) | (total != 0)).sum()  # 0 = 0 + 0 shows nothing
    # With negative parts, it is more likely a balance, such as production less exports.
    positive = amounts.min(where=others, initial=0.0) >= 0
    nearly = positive and np.abs(own - total).sum() <= _NEARLY * rest.sum()
    if not rest.any() or not (exact or nearly):
        return None
    shares = np.delete(amounts, place, axis=0)[:, total > 0] / total[total > 0]
    return place if shares.size and np.ptp(shares, axis=1).max() > _ROUNDED else None


def sums_among(amounts: np.ndarray) -> dict[int, list[int]]:
    """Find the series in amounts (A, J) that are sums of other series.

    Return a mapping from the index of each sum to the indices of its parts. A part that is itself a sum is
    replaced by its own parts. The search first looks for one series that is the sum of all the others. If
    there is none, it compares each series with combinations of smaller series.
    """
    place = total_of(amounts)
    if place is not None:
        return {place: _parts_of_total(np.nan_to_num(amounts), place)}
    if not 2 < len(amounts) <= _MAX_SUM_COLUMNS:
        return {}
    sampled = np.linspace(0, amounts.shape[1] - 1, min(amounts.shape[1], _SAMPLE)).astype(int)
    amounts = np.nan_to_num(amounts[:, sampled])
    sums = dict[int, list[int]]()
    parts = list[int]()
    for index in np.argsort(amounts.sum(axis=1), kind="stable").tolist():  # a sum comes after its parts
        shares = np.linalg.lstsq(amounts[parts].T, amounts[index], rcond=None)[0] if parts else []
        own = [part for part, share in zip(parts, shares, strict=True) if share > 0.5]
        for adds in (own, _adjacent_parts(amounts, index)):
            if total_of(amounts[[index, *adds]]) == 0:
                sums[index] = adds
                break
        else:
            parts.append(index)
    return sums


def _parts_of_total(amounts: np.ndarray, total: int) -> list[int]:
    """Return the indices of the series in ``amounts`` (A, J) that add up to ``amounts[total]``.

    The result normally lists every other series. A series is left out if the remaining ones match
    ``amounts[total]`` much more closely without it.
    """
    excess = amounts.sum(axis=0) - 2 * amounts[total]  # (J,)
    error = np.abs(excess).sum()
    return [
        n for n, one in enumerate(amounts) if n != total and np.abs(excess - one).sum() >= _NEARLY * error
    ]


def _adjacent_parts(amounts: np.ndarray, one: int) -> list[int]:
    """Find a run of adjacent series in ``amounts`` (A, J) that add up to ``amounts[one]``.

    The run must end directly before index ``one``, or begin directly after it. Return the indices of the
    run, or an empty list if there is none.

    This is a fallback for `sums_among`, which first looks for the parts of a sum by least squares. Least
    squares fails on collinear columns, such as costs that are each a multiple of another column.
    """
    for run in ([*range(one - 1, -1, -1)], [*range(one + 1, len(amounts))]):
        error = np.abs(np.cumsum(amounts[run], axis=0) - amounts[one]).sum(axis=1)
        near = np.flatnonzero(error <= _EXACT_ENOUGH * amounts[one].sum())
        if len(near):
            return run[: near[0] + 1]
    return []


def products_among(amounts: np.ndarray) -> list[tuple[int, int, int]]:
    """Find triples of series in ``amounts`` (A, J) in which a quantity times a price equals a third series.

    Return each triple as the indices (quantity, price, product). The quantity must consist of whole numbers.
    """
    amounts = amounts[:_MAX_PRODUCT_COLUMNS, :_SAMPLE]
    triples = []
    varied = [one for one, row in enumerate(amounts) if len(np.unique(row[row > 0])) > 2]
    for pair in combinations(varied, 2):
        quantity, price = sorted(pair, key=lambda one: np.nanmax(amounts[one]))
        product = amounts[quantity] * amounts[price]
        informative = (product > 0) & (amounts[quantity] != 1)
        if informative.sum() > _FEW_ROWS and not (amounts[quantity, informative] % 1).any():
            near = np.isclose(amounts[:, informative], product[informative], rtol=_ROUNDED).mean(axis=1)
            triples += [(quantity, price, int(one)) for one in np.flatnonzero(near > 1 - _MAX_WRONG_SHARE)]
    return triples


def shares_among(amounts: np.ndarray) -> list[tuple[int, int, int]]:
    """Find triples of series in ``amounts`` (A, J) in which one series divided by another equals a third.

    Return each triple as the indices (part, whole, ratio). The ratio may be a fraction or a percentage.
    """
    amounts = amounts[:_MAX_PRODUCT_COLUMNS, :: 1 + amounts.shape[1] // _SAMPLE]
    triples = []
    for part, whole in permutations(range(len(amounts)), 2):
        sampled = amounts[:, (amounts[part] > 0) & (amounts[whole] > 0)]
        ratio = sampled[part] / sampled[whole]
        # Whole and ratio could swap places, unless units are counted or the whole is fixed.
        plain = not (sampled[[part, whole]] % 1).any() or len(np.unique(sampled[whole])) == 1
        if len(np.unique(ratio)) > _FEW_ROWS and np.median(ratio) < 1 and plain:
            near = np.minimum(np.abs(sampled - ratio), np.abs(sampled / 100 - ratio)) < np.minimum(
                0.006, 0.1 * ratio.std()
            )
            shares = np.flatnonzero(near.mean(axis=1) > 1 - _MAX_WRONG_SHARE)
            triples += [(part, whole, int(one)) for one in shares if one not in (part, whole)]
    return triples


def is_multiple(one: np.ndarray, other: np.ndarray) -> bool:
    """Return whether two series (J,) hold the same amounts, possibly in different units."""
    both = np.isfinite(one) & np.isfinite(other)
    one = one[both]
    other = other[both]
    if len(one) <= _FEW_ROWS or not np.ptp(one) or not other.any():
        return False
    small, large = sorted((one, other), key=np.sum)
    rounded = (np.abs(large / 1000 - small) < 1)[(small >= 1) | (large >= 1000)]
    if len(rounded) > _FEW_ROWS and np.ptp(small) > _FEW_ROWS and rounded.mean() > 1 - _MAX_WRONG_SHARE:
        return True  # whole kWh beside Wh
    error = np.abs(one - other * (one.sum() / other.sum()))
    return bool(error.sum() <= _ROUNDED * np.abs(one - one.mean()).sum())
