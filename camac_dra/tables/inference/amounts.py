"""Choose the columns of amounts, by their ranks and by how they relate to each other.

A columns, J rows.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from itertools import permutations, product

import numpy as np
import pandas as pd

from camac_dra.tables.cells.headings import are_measures, came_of, is_count, named_by, quantities, says, words
from camac_dra.tables.columns import Column
from camac_dra.tables.inference.evidence import COMPARED, Sample
from camac_dra.tables.inference.ranks import (
    CALENDAR,
    CAPACITY,
    CONTEXT,
    DOUBT,
    DURATION,
    LIKELY,
    MONEY,
    NEGATIVE,
    QUANTITY,
    SECONDARY,
    SPARE,
    TOTAL,
    UNKNOWN,
    ZERO,
    Rank,
    by_heading,
    rank_of,
)
from camac_dra.tables.inference.sums import is_multiple, products_among, shares_among, sums_among

_EQUAL = 0.15  # points by which equally likely columns may differ
_SUMMED = 300  # most columns among which sums are searched
_COVERED = 0.25  # least share of the rows in which a total is at least the sum of the others
_OVER = 0.1  # largest share of the rows in which more is used than the capacity
_MANY = 10  # agents among which one may have a name that means something else
_NEAR = 0.1  # relative difference between the means of a column and its adjusted copy
_TINY = 0.05  # of the median agent, below which a count is probably of something else
_RESOURCES = 6  # more columns than these are rarely all resources
_TOGETHER = 0.8  # correlation of a quantity with what is paid for it, at varying prices
_AGAIN = Rank(LIKELY, "says the same again")
_PAID = Rank(LIKELY, "price times quantity")
_GRANTED = Rank(LIKELY, "granted, not requested")


class Amounts:
    """The ranks of the columns of numbers in a sample.

    Args:
        sample: the rows.
        numbers: its columns of numbers that have no other role.
        who: its column of agents.
        readings: whether rows are readings rather than events.
    """

    def __init__(
        self, sample: Sample, numbers: Sequence[Column], who: Column | None, *, readings: bool
    ) -> None:
        self.readings, self.wide = readings, readings and who is None  # wide: columns may be agents
        self.ranks = {column: rank_of(column, sample, who, readings=readings) for column in numbers}
        self._confirmed = set[Column]()  # parts of a total, and columns named after agent and resource
        self._compare_headings()
        self._compare_factors()
        self._compare_sums()
        if self.wide:
            self._drop_named_totals()
            self._drop_means()
            self._drop_conversions()
        if who is None and 0 < len(numbers) < _SUMMED and len(named_by([one.name for one in numbers])[1]) > 1:
            self._confirm([one for one, rank in self.ranks.items() if rank.points >= LIKELY or rank == ZERO])

    @property
    def top(self) -> float:
        """The points of the most likely column."""
        return max((rank.points for rank in self.ranks.values()), default=0.0)

    def one(self) -> tuple[list[Column], list[Column]]:
        """Return the best column of amounts, if there is one, and another that is as likely."""
        best = sorted(self._best(), key=_asked_for, reverse=True)
        return best[:1], best[1:2]

    def several(self) -> tuple[list[Column], list[Column]]:
        """Return the columns of amounts, and others that might be meant instead."""
        chosen = self._best()
        top = self.top
        others = self._with(UNKNOWN) if self.wide and top > UNKNOWN.points else []
        context = sum(rank.why in (CONTEXT.why, CALENDAR.why) for rank in self.ranks.values())
        if others and len(others) >= 2 * (len(chosen) + context):  # probably the names of agents
            alone = len(others) < _MANY and not self._confirmed and len(chosen) == 1
            return self._with_doubted(self._from(UNKNOWN.points)), chosen if alone else []
        topic = "core" if self.wide or any(one.says("core") for one in chosen) else "energy"
        if top >= QUANTITY.points and any(one.says(topic) for one in chosen):
            others += [one for one in chosen if not one.says(topic) and one not in self._confirmed]
        if self.readings and top == QUANTITY.points and len(money := self._with(MONEY)) == 1:
            plain = [one for one in chosen if one not in others]
            if len(plain) == 1 and _go_together(plain[0], money[0]):
                self.ranks[money[0]] = _PAID
            else:
                chosen = self._without_repeats([*chosen, *money])
        chosen = [one for one in self.ranks if one in chosen and one not in others]
        if self.wide and (variants := _variants(chosen)):
            return [one for one in chosen if one not in variants], chosen
        if len(chosen) == len(others) == 1 and is_multiple(chosen[0].rows(), others[0].rows()):
            return chosen, others  # both together would count the same twice
        if not self.wide and len(chosen) > _RESOURCES:
            plainest = [max(chosen, key=_plainness)]  # many measures overlap; products do not
            return (plainest, chosen) if are_measures([one.name for one in chosen]) else (chosen, plainest)
        if others:
            return chosen, [one for one in self.ranks if one in chosen or one in others]
        if not self.wide:
            return chosen, self._broader(chosen)
        chosen = self._with_doubted(chosen)
        aside = [one for one in _small_counts(chosen) if one not in self._confirmed]
        return [one for one in chosen if one not in aside], chosen if aside else []

    def _broader(self, chosen: Sequence[Column]) -> list[Column]:
        """Return a column that includes a chosen one by heading and cells, as "total" does "total ICU"."""
        return [
            whole
            for whole in self._from(UNKNOWN.points)[:COMPARED]
            for part in chosen[:COMPARED]
            if whole not in chosen
            and set() < {*words(whole.name)} < {*words(part.name)}
            and not (part.rows() > whole.rows()).any()
        ][:1]

    def _with(self, rank: Rank) -> list[Column]:
        return [column for column, own in self.ranks.items() if own == rank]

    def _from(self, points: float) -> list[Column]:
        return [column for column, own in self.ranks.items() if own.points >= points]

    def _best(self) -> list[Column]:
        least = CONTEXT.points if self.readings else LIKELY
        return self._without_repeats(self._from(max(least, self.top - _EQUAL)))

    def _confirm(self, columns: Sequence[Column]) -> None:
        self.ranks |= dict.fromkeys(columns, QUANTITY)
        self._confirmed |= {*columns}

    def _compare_headings(self) -> None:
        """Sales beside a quantity are money, and a total beside free or occupied units is their capacity."""
        likely = self._from(LIKELY)
        pieces = any(one.says("pieces") for one in likely)
        limited = self._with(SPARE) or any(one.says("taken") and one.says("gauge") for one in likely)
        rated = self.readings and any(
            one.says("share") and "occupancy" in words(one.name) for one in self.ranks
        )
        for column in likely:
            if rated and is_count(column.name) and _are_all(column, "number of", "held"):
                self.ranks[column] = CAPACITY  # "No. of beds"
            elif pieces and column.says("sales") and not column.says("pieces"):
                self.ranks[column] = MONEY
            elif limited and column.says("total") and not (column.says("taken") or column.says("consumed")):
                self.ranks[column] = CAPACITY
        if any(one.says("consumed") and self.ranks[one] == QUANTITY for one in likely):
            self.ranks |= {one: min(self.ranks[one], SECONDARY) for one in likely if _is_utilization(one)}
        taken = {_without(one, "taken"): one for one in likely if self.readings and one.says("taken")}
        for column in likely:  # "beds" beside "beds used"
            part = taken.get(words(column.name), column)
            if part is not column and (part.rows() > column.rows()).mean() <= _OVER:
                self.ranks[column] = CAPACITY
        counted = {*taken} & {_without(one, "spare") for one in self._with(SPARE)}
        for column in likely:  # "ICU beds" beside "occupied beds" and "free beds"
            if words(column.name)[-1:] in counted and not (column.says("taken") or column.says("asked")):
                self.ranks[column] = Rank(LIKELY, "a limit, or a part of another")

    def _compare_factors(self) -> None:
        """Tell quantity from price by their product, and demand from capacity by their ratio."""
        able = [one for one in self._from(CONTEXT.points) if self.ranks[one].why != DURATION.why][:COMPARED]
        if len(able) < 3:
            return
        amounts = np.array([one.rows() for one in able])
        points = [self.ranks[one].points for one in able]
        for quantity, price, paid in products_among(amounts):
            if points[quantity] >= UNKNOWN.points and max(points[price], points[paid]) < QUANTITY.points:
                self.ranks[able[quantity]], self.ranks[able[price]] = QUANTITY, Rank(0.4, "a price")
                self.ranks[able[paid]] = _PAID
        for part, whole, share in shares_among(amounts):
            if points[part] >= UNKNOWN.points:
                self.ranks[able[share]] = Rank(CONTEXT.points, "the ratio of two others")
                if points[whole] <= UNKNOWN.points:
                    self.ranks[able[whole]] = CAPACITY

    def _compare_sums(self) -> None:
        """Count a sum or its parts, never both: the parts if they may be agents, else the sum."""
        able = [
            one for one, rank in self.ranks.items() if one.distinct > 1 and (rank.points or rank == NEGATIVE)
        ]
        if not 2 < len(able) < _SUMMED:
            return
        amounts = np.array([one.rows() for one in able])  # (A, J)
        complete = np.isfinite(amounts).all(axis=0)
        sums = sums_among(amounts[:, complete] if complete.mean() > 0.2 else amounts)
        grand = any(all({*own} >= {*other} for other in sums.values()) for own in sums.values())
        for place, own in sums.items():
            total = able[place]
            parts = [able[part] for part in own if self.ranks[able[part]].points]
            rank = self.ranks[total]
            again = [one for one in parts if is_multiple(one.rows(), total.rows())]
            self.ranks |= dict.fromkeys(again if len(again) < len(parts) - 1 else (), TOTAL)
            parts = [one for one in parts if self.ranks[one] != TOTAL]
            if rank == CAPACITY or any(self.ranks[one] == SPARE for one in parts):
                self.ranks[total] = CAPACITY
            elif self.wide and rank.points >= CONTEXT.points:
                self.ranks[total] = TOTAL
                self.ranks |= {
                    one: max(self.ranks[one], MONEY if rank == MONEY else UNKNOWN) for one in parts
                }
                group = not grand and rank == UNKNOWN  # a subtotal: other agents may be in no group
                if rank.points >= UNKNOWN.points and not (rank == MONEY or group or total.says("secondary")):
                    self._confirm(parts)
            elif rank.points >= UNKNOWN.points:
                lesser = [one for one in parts if self.ranks[one].points <= rank.points]
                self.ranks |= dict.fromkeys(lesser, Rank(LIKELY, "a part of a total"))

    def _drop_named_totals(self) -> None:
        """Drop columns that are called a total and cover the others, even if they include more than these."""
        likely = self._from(UNKNOWN.points)
        totals = [one for one in likely if one.says("total")]
        if not totals or len(likely) - len(totals) < max(2, len(totals)):
            return
        parts = [one for one in likely if one not in totals]
        parts = [
            one for one in parts if not any(is_multiple(one.rows(), total.rows()) for total in totals[:3])
        ]
        together = sum(np.nan_to_num(one.rows()) for one in parts)
        said = [quantities(one.name) for one in parts]
        for total in totals:
            alike = not any(said) or quantities(total.name) <= frozenset().union(*said)
            if len(parts) > 1 and alike and (together <= 1.001 * total.rows()).mean() > _COVERED:
                again = [one for one in likely if one not in parts and is_multiple(one.rows(), total.rows())]
                self.ranks |= dict.fromkeys([total, *again], TOTAL)

    def _drop_means(self) -> None:
        """Drop a column that is called an average, and is the mean of the others' filled cells."""
        likely = self._from(UNKNOWN.points - DOUBT)
        for mean in [one for one in likely if one.says("statistic")][: 2 * (2 < len(likely) < _SUMMED)]:
            others = np.ma.masked_invalid([one.rows() for one in likely if one is not mean])
            if np.ma.allclose(others.mean(axis=0), np.ma.masked_invalid(mean.rows()), rtol=0.01):
                self.ranks[mean] = Rank(0.0, "the mean of the others")

    def _drop_conversions(self) -> None:
        """Drop columns with an unknown heading that are a named quantity in another unit."""
        if len(self.ranks) <= COMPARED:
            for column, named in product(self._with(UNKNOWN), self._with(QUANTITY)):
                if named not in self._confirmed and is_multiple(column.rows(), named.rows()):
                    self.ranks[column] = _AGAIN

    def _with_doubted(self, agents: Sequence[Column]) -> list[Column]:
        """Return columns that are named after agents, together with doubted ones of a similar size.

        An agent may always need the same, or nothing. Among many, one may be called Port or Capacity Road.
        """
        if self._confirmed or sum(by_heading(one) == UNKNOWN for one in agents) < max(1, len(agents) / 2):
            return list(agents)
        sizes = [np.nanmean(one.rows()) for one in agents]
        known = {*agents}
        many = len(agents) >= max(_MANY, 0.8 * len(self.ranks))
        shared = set.intersection(*({*words(one.name)} for one in agents)) if len(agents) > 2 else set()

        def fits(column: Column, rank: Rank) -> bool:
            heading = by_heading(column)
            if rank == ZERO:
                return heading == UNKNOWN and len(agents) > 1
            doubted = heading == UNKNOWN and rank.points == UNKNOWN.points - DOUBT
            alike = many or (bool(shared) and shared <= {*words(column.name)})  # zone_a, zone_b, zone_h
            misnamed = alike and rank == heading and rank not in (CONTEXT, CALENDAR)
            return (doubted or misnamed) and min(sizes) / 3 <= np.nanmean(column.rows()) <= 3 * max(sizes)

        return [one for one, rank in self.ranks.items() if one in known or fits(one, rank)]

    def _without_repeats(self, chosen: Sequence[Column]) -> list[Column]:
        """Return columns without those that repeat another, or hold what was granted of another's request."""
        if len(chosen) > COMPARED:
            return list(chosen)
        names = [one.name for one in chosen]
        left = list[Column]()
        for column in sorted(chosen, key=lambda one: (-self.ranks[one].points, -one.filled, len(one.name))):
            # Agents may be alike by chance.
            related = [
                one for one in left if not self.wide or self.ranks[column] == MONEY or _related(column, one)
            ]
            # Jobs often get so many CPUs per GPU, yet GPUs are a resource of their own.
            if _names_gpus(column) and self.ranks[column] != MONEY:
                related = [one for one in related if _names_gpus(one) or not one.says("held")]
            again = any(_heading(one) == _heading(column) for one in left)
            again = again or any(_are_statistics(column, one) for one in left)
            if came_of(column.name, names):
                self.ranks[column] = _GRANTED
            elif again or any(is_multiple(column.rows(), one.rows()) for one in related):
                self.ranks[column] = _AGAIN
            else:
                left.append(column)
        return left


def _names_gpus(column: Column) -> bool:
    return any(word in ("gpu", "gpus") for word in words(column.name))


def _without(column: Column, topic: str) -> tuple[str, ...]:
    """Return the words of a heading that are not of a topic."""
    return tuple(word for word in words(column.name) if not says(word, topic))


def _are_all(column: Column, *topics: str) -> bool:
    """Whether a heading only has words of these topics."""
    return all(word == "of" or any(says(word, topic) for topic in topics) for word in words(column.name))


def _are_statistics(one: Column, other: Column) -> bool:
    """Whether headings name the same quantity, and only differ in a word such as average or sum."""
    numbers = [re.findall(r"\d+", column.name) for column in (one, other)]
    named = words(one.name) != words(other.name) and one.says("quantity") and numbers[0] == numbers[1]
    return named and _without(one, "statistic") == _without(other, "statistic")


def _is_utilization(column: Column) -> bool:
    """Whether a column says how full something is, rather than how much of a resource is in use."""
    full = column.says("gauge") and column.says("core") and not column.says("held")
    ratio = column.says("share") or any(word.startswith("utili") for word in words(column.name))
    return full and (ratio or ("occupancy" in words(column.name) and np.nanmax(column.values) <= 1.0))


def _go_together(one: Column, other: Column) -> bool:
    """Whether two columns are strongly correlated."""
    return bool(pd.Series(one.rows()).corr(pd.Series(other.rows())) > _TOGETHER)


def _plainness(column: Column) -> tuple[bool, bool, int]:
    """Return whether a column is named as demand and as in use, and how few words narrow it down."""
    return column.says("core"), column.says("taken"), -len(words(column.name))


def _related(one: Column, other: Column) -> bool:
    """Whether a heading is another with more words, or names an amount that is used up beside a rate."""
    own = {*words(one.name)}
    others = {*words(other.name)}
    kinds = (one.says("consumed") and other.says("gauge")) or (one.says("gauge") and other.says("consumed"))
    return kinds or (bool(others) and own > others)


def _small_counts(columns: Sequence[Column]) -> list[Column]:
    """Return the few columns among agents that are tiny and named as a count, such as "# of lines"."""
    counts = [one for one in columns if one.whole and (one.name.startswith("#") or is_count(one.name))]
    if not 0 < len(counts) < len(columns) / 2:
        return []
    usual = np.median([np.nanmean(one.rows()) for one in columns if one not in counts])
    return [one for one in counts if np.nanmean(one.rows()) < _TINY * usual]


def _variants(columns: Sequence[Column]) -> list[Column]:
    """Return the second version of each column, such as a seasonally adjusted one; none unless all have one.

    Its heading is the first one's with something added, the same for all, and its mean is about the same.
    """
    added = dict[str, list[Column]]()
    for one, other in permutations(columns if len(columns) <= COMPARED else (), 2):
        short = one.name.casefold()
        long = other.name.casefold()
        longer = short in long and {*words(one.name)} < {*words(other.name)}
        if longer and np.isclose(np.nanmean(other.rows()), np.nanmean(one.rows()), rtol=_NEAR):
            added.setdefault(long.replace(short, "", 1), []).append(other)
    return next((found for found in added.values() if 2 * len(found) == len(columns)), [])


def _heading(column: Column) -> str:
    """Return a heading without the number that tells it from an earlier one of the same name."""
    return re.sub(r" \(\d+\)$", "", column.name)


def _asked_for(column: Column) -> tuple[bool, int, float]:
    """Return whether a column is named as demand, how many rows ask for something, and for how much."""
    values = np.nan_to_num(column.rows())
    return column.says("core"), int(np.count_nonzero(values)), float(values.sum())
