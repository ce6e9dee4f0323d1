"""Choose the columns that hold the amounts of demand.

The `ranks` module gives each numeric column a rank, which says how likely the column is to hold demand. This
module adjusts the ranks by comparing the columns with each other, and chooses the highest-ranked columns.
Physical quantities are preferred to money, and money is preferred to columns with an unrecognized heading.
The following columns are ignored unless there is no other candidate:

- identifiers, row and receipt numbers, coordinates, durations and parts of the date;
- prices, weather, ratios, per-capita amounts and forecasts;
- a cost that is strongly correlated with the table's only quantity column;
- capacities, such as ``beds`` next to ``beds used``;
- columns that repeat another column in a different unit or as another statistic (``_avg`` and ``_sum``);
- sums and products of other columns, which the `sums` module detects;
- numbers that are constant for each agent, or the same for all agents at each time.

Two more kinds of column are ignored by default, but the user is always offered the option to include them:

- variants, such as seasonally adjusted values, if every column has such a variant;
- tiny counts, such as ``# of lines``, in a table with one column per agent.

If there are more than six resource columns, the user can choose all of them or only the likeliest column. The
default is the likeliest column if the headings name different quantities, and all columns otherwise.

Shapes: A columns, J rows.
"""

import re
from collections.abc import Sequence
from itertools import permutations, product

import numpy as np
import pandas as pd

from camac_dra.apps.planning.demand.inference.ranks import (
    CALENDAR,
    CAPACITY,
    CONTEXT,
    DOUBT_PENALTY,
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
from camac_dra.apps.planning.demand.inference.sums import (
    is_multiple,
    products_among,
    shares_among,
    sums_among,
)
from camac_dra.tables.cells.headings import (
    are_metrics,
    has_topic,
    is_count,
    is_grant_for,
    quantities,
    split_headings,
    words,
)
from camac_dra.tables.columns import Column
from camac_dra.tables.inference.evidence import MAX_COMPARED, Sample

_TIE_MARGIN = 0.15  # columns within this many points are equally likely
_MAX_SUM_COLUMNS = 300  # sums are only searched for among fewer columns than this
_MIN_COVERED_SHARE = 0.25  # of the rows, in which a total is at least the sum of the others
_MAX_OVERLOAD_SHARE = 0.1  # of the rows, in which usage exceeds the capacity
_MANY_AGENTS = 10  # among this many agents, one may have a name that is also a vocabulary word
_VARIANT_TOLERANCE = 0.1  # relative difference between the means of a column and its adjusted copy
_TINY_SHARE = 0.05  # a count below this share of the median agent probably measures something else
_MAX_RESOURCES = 6  # more columns than these are rarely all resources
_MIN_COST_CORRELATION = 0.8  # between a quantity and its cost, at varying prices
_DUPLICATE = Rank(LIKELY, "repeats another column")
_PAID = Rank(LIKELY, "price times quantity")
_GRANTED = Rank(LIKELY, "granted, not requested")


class Amounts:
    """Ranks the numeric columns of a table by how likely they are to hold the amounts of demand.

    Args:
        sample: the sampled rows.
        numbers: the numeric columns that are not already used for something else, such as the time.
        agent: the agent column, if any.
        readings: whether the rows are repeated measurements, such as hourly usage, rather than individual
            events, such as job submissions.
    """

    def __init__(
        self, sample: Sample, numbers: Sequence[Column], agent: Column | None, *, readings: bool
    ) -> None:
        self.readings = readings
        self.wide = readings and agent is None  # whether the columns may be agents
        self.ranks = {column: rank_of(column, sample, agent, readings=readings) for column in numbers}
        self._confirmed = set[Column]()  # parts of a total, and columns named after agent and resource
        self._compare_headings()
        self._compare_factors()
        self._compare_sums()
        if self.wide:
            self._drop_named_totals()
            self._drop_means()
            self._drop_conversions()
        if (
            agent is None
            and 0 < len(numbers) < _MAX_SUM_COLUMNS
            and len(split_headings([one.name for one in numbers])[1]) > 1
        ):
            self._confirm([one for one, rank in self.ranks.items() if rank.points >= LIKELY or rank == ZERO])

    @property
    def top(self) -> float:
        """The score of the best column."""
        return max((rank.points for rank in self.ranks.values()), default=0.0)

    def one(self) -> tuple[list[Column], list[Column]]:
        """Choose a single amount column, and report a runner-up that is about equally likely.

        Return ``([best], [runner_up])``. Either list is empty if there is no such column.
        """
        best = sorted(self._best(), key=_demand_order, reverse=True)
        return best[:1], best[1:2]

    def several(self) -> tuple[list[Column], list[Column]]:
        """Choose the columns that hold demand, allowing more than one column.

        Return two lists of columns. The first is the default choice. The second is an alternative to offer
        the user, and is empty if the choice is clear.
        """
        chosen = self._best()
        top = self.top
        others = self._with_rank(UNKNOWN) if self.wide and top > UNKNOWN.points else []
        context = sum(rank.why in (CONTEXT.why, CALENDAR.why) for rank in self.ranks.values())
        if others and len(others) >= 2 * (len(chosen) + context):  # probably the names of agents
            alone = len(others) < _MANY_AGENTS and not self._confirmed and len(chosen) == 1
            return self._add_similar_columns(self._at_least(UNKNOWN.points)), chosen if alone else []
        topic = "core" if self.wide or any(one.has_topic("core") for one in chosen) else "energy"
        if top >= QUANTITY.points and any(one.has_topic(topic) for one in chosen):
            others += [one for one in chosen if not one.has_topic(topic) and one not in self._confirmed]
        if self.readings and top == QUANTITY.points and len(money := self._with_rank(MONEY)) == 1:
            plain = [one for one in chosen if one not in others]
            if len(plain) == 1 and _are_correlated(plain[0], money[0]):
                self.ranks[money[0]] = _PAID
            else:
                chosen = self._without_repeats([*chosen, *money])
        chosen = [one for one in self.ranks if one in chosen and one not in others]
        if self.wide and (variants := _find_variants(chosen)):
            return [one for one in chosen if one not in variants], chosen
        if len(chosen) == len(others) == 1 and is_multiple(chosen[0].rows(), others[0].rows()):
            return chosen, others  # both together would count the same twice
        if not self.wide and len(chosen) > _MAX_RESOURCES:
            plainest = [max(chosen, key=_preference_key)]  # many measures overlap; products do not
            return (plainest, chosen) if are_metrics([one.name for one in chosen]) else (chosen, plainest)
        if others:
            return chosen, [one for one in self.ranks if one in chosen or one in others]
        if not self.wide:
            return chosen, self._find_superset(chosen)
        chosen = self._add_similar_columns(chosen)
        aside = [one for one in _small_counts(chosen) if one not in self._confirmed]
        return [one for one in chosen if one not in aside], chosen if aside else []

    def _find_superset(self, chosen: Sequence[Column]) -> list[Column]:
        """Return at most one column that includes a ``chosen`` one and more, as "total" does "total ICU"."""
        return [
            whole
            for whole in self._at_least(UNKNOWN.points)[:MAX_COMPARED]
            for part in chosen[:MAX_COMPARED]
            if whole not in chosen
            and set() < {*words(whole.name)} < {*words(part.name)}
            and not (part.rows() > whole.rows()).any()
        ][:1]

    def _with_rank(self, rank: Rank) -> list[Column]:
        return [column for column, own in self.ranks.items() if own == rank]

    def _at_least(self, points: float) -> list[Column]:
        return [column for column, own in self.ranks.items() if own.points >= points]

    def _best(self) -> list[Column]:
        min_points = CONTEXT.points if self.readings else LIKELY
        return self._without_repeats(self._at_least(max(min_points, self.top - _TIE_MARGIN)))

    def _confirm(self, columns: Sequence[Column]) -> None:
        self.ranks |= dict.fromkeys(columns, QUANTITY)
        self._confirmed |= {*columns}

    def _compare_headings(self) -> None:
        """Adjust each column's rank according to the headings of the other columns."""
        likely = self._at_least(LIKELY)
        pieces = any(one.has_topic("pieces") for one in likely)
        limited = self._with_rank(SPARE) or any(
            one.has_topic("taken") and one.has_topic("gauge") for one in likely
        )
        rated = self.readings and any(
            one.has_topic("share") and "occupancy" in words(one.name) for one in self.ranks
        )
        for column in likely:
            if rated and is_count(column.name) and _has_only_topics(column, "number of", "held"):
                self.ranks[column] = CAPACITY  # "No. of beds"
            elif pieces and column.has_topic("sales") and not column.has_topic("pieces"):
                self.ranks[column] = MONEY
            elif (
                limited
                and column.has_topic("total")
                and not (column.has_topic("taken") or column.has_topic("consumed"))
            ):
                self.ranks[column] = CAPACITY
        if any(one.has_topic("consumed") and self.ranks[one] == QUANTITY for one in likely):
            self.ranks |= {one: min(self.ranks[one], SECONDARY) for one in likely if _is_utilization(one)}
        taken = {
            _words_outside_topic(one, "taken"): one
            for one in likely
            if self.readings and one.has_topic("taken")
        }
        for column in likely:  # "beds" beside "beds used"
            part = taken.get(words(column.name), column)
            if part is not column and (part.rows() > column.rows()).mean() <= _MAX_OVERLOAD_SHARE:
                self.ranks[column] = CAPACITY
        counted = {*taken} & {_words_outside_topic(one, "spare") for one in self._with_rank(SPARE)}
        for column in likely:  # "ICU beds" beside "occupied beds" and "free beds"
            if words(column.name)[-1:] in counted and not (
                column.has_topic("taken") or column.has_topic("asked")
            ):
                self.ranks[column] = Rank(LIKELY, "a limit, or part of another column")

    def _compare_factors(self) -> None:
        """Adjust the ranks of columns that are related by a product or a ratio."""
        candidates = [one for one in self._at_least(CONTEXT.points) if self.ranks[one].why != DURATION.why][
            :MAX_COMPARED
        ]
        if len(candidates) < 3:
            return
        amounts = np.array([one.rows() for one in candidates])
        points = [self.ranks[one].points for one in candidates]
        for quantity, price, paid in products_among(amounts):
            if points[quantity] >= UNKNOWN.points and max(points[price], points[paid]) < QUANTITY.points:
                self.ranks[candidates[quantity]] = QUANTITY
                self.ranks[candidates[price]] = Rank(0.4, "a price")
                self.ranks[candidates[paid]] = _PAID
        for part, whole, share in shares_among(amounts):
            if points[part] >= UNKNOWN.points:
                self.ranks[candidates[share]] = Rank(CONTEXT.points, "the ratio of two others")
                if points[whole] <= UNKNOWN.points:
                    self.ranks[candidates[whole]] = CAPACITY

    def _compare_sums(self) -> None:
        """Adjust the ranks if one column is the sum of other columns, so that no demand is counted twice."""
        candidates = [
            one for one, rank in self.ranks.items() if one.distinct > 1 and (rank.points or rank == NEGATIVE)
        ]
        if not 2 < len(candidates) < _MAX_SUM_COLUMNS:
            return
        amounts = np.array([one.rows() for one in candidates])  # (A, J)
        complete = np.isfinite(amounts).all(axis=0)
        sums = sums_among(amounts[:, complete] if complete.mean() > 0.2 else amounts)
        grand = any(all({*own} >= {*other} for other in sums.values()) for own in sums.values())
        for place, own in sums.items():
            total = candidates[place]
            parts = [candidates[part] for part in own if self.ranks[candidates[part]].points]
            rank = self.ranks[total]
            duplicates = [one for one in parts if is_multiple(one.rows(), total.rows())]
            self.ranks |= dict.fromkeys(duplicates if len(duplicates) < len(parts) - 1 else (), TOTAL)
            parts = [one for one in parts if self.ranks[one] != TOTAL]
            if rank == CAPACITY or any(self.ranks[one] == SPARE for one in parts):
                self.ranks[total] = CAPACITY
            elif self.wide and rank.points >= CONTEXT.points:
                self.ranks[total] = TOTAL
                self.ranks |= {
                    one: max(self.ranks[one], MONEY if rank == MONEY else UNKNOWN) for one in parts
                }
                group = not grand and rank == UNKNOWN  # a subtotal: other agents may be in no group
                if rank.points >= UNKNOWN.points and not (
                    rank == MONEY or group or total.has_topic("secondary")
                ):
                    self._confirm(parts)
            elif rank.points >= UNKNOWN.points:
                lesser = [one for one in parts if self.ranks[one].points <= rank.points]
                self.ranks |= dict.fromkeys(lesser, Rank(LIKELY, "a part of a total"))

    def _drop_named_totals(self) -> None:
        """Drop each column that is headed as a total, if its values are at least the sum of the others."""
        likely = self._at_least(UNKNOWN.points)
        totals = [one for one in likely if one.has_topic("total")]
        if not totals or len(likely) - len(totals) < max(2, len(totals)):
            return
        parts = [one for one in likely if one not in totals]
        parts = [
            one for one in parts if not any(is_multiple(one.rows(), total.rows()) for total in totals[:3])
        ]
        together = sum(np.nan_to_num(one.rows()) for one in parts)
        part_quantities = [quantities(one.name) for one in parts]
        for total in totals:
            alike = not any(part_quantities) or quantities(total.name) <= frozenset().union(*part_quantities)
            if len(parts) > 1 and alike and (together <= 1.001 * total.rows()).mean() > _MIN_COVERED_SHARE:
                duplicates = [
                    one for one in likely if one not in parts and is_multiple(one.rows(), total.rows())
                ]
                self.ranks |= dict.fromkeys([total, *duplicates], TOTAL)

    def _drop_means(self) -> None:
        """Drop a column that is labelled as an average and equals the mean of the other columns."""
        likely = self._at_least(UNKNOWN.points - DOUBT_PENALTY)
        for mean in [one for one in likely if one.has_topic("statistic")][
            : 2 * (2 < len(likely) < _MAX_SUM_COLUMNS)
        ]:
            others = np.ma.masked_invalid([one.rows() for one in likely if one is not mean])
            if np.ma.allclose(others.mean(axis=0), np.ma.masked_invalid(mean.rows()), rtol=0.01):
                self.ranks[mean] = Rank(0.0, "the mean of the others")

    def _drop_conversions(self) -> None:
        """Drop columns with unrecognized headings that repeat a known quantity in another unit."""
        if len(self.ranks) <= MAX_COMPARED:
            for column, named in product(self._with_rank(UNKNOWN), self._with_rank(QUANTITY)):
                if named not in self._confirmed and is_multiple(column.rows(), named.rows()):
                    self.ranks[column] = _DUPLICATE

    def _add_similar_columns(self, agents: Sequence[Column]) -> list[Column]:
        """Return ``agents``, plus lower-ranked columns with a similar mean, or zeros under a plain heading.

        An agent's column ranks low if its demand is constant, or its heading misleads, as "Port" does.
        """
        if self._confirmed or sum(by_heading(one) == UNKNOWN for one in agents) < max(1, len(agents) / 2):
            return list(agents)
        sizes = [np.nanmean(one.rows()) for one in agents]
        known = {*agents}
        many = len(agents) >= max(_MANY_AGENTS, 0.8 * len(self.ranks))
        shared = set.intersection(*({*words(one.name)} for one in agents)) if len(agents) > 2 else set()

        def fits(column: Column, rank: Rank) -> bool:
            heading = by_heading(column)
            if rank == ZERO:
                return heading == UNKNOWN and len(agents) > 1
            doubted = heading == UNKNOWN and rank.points == UNKNOWN.points - DOUBT_PENALTY
            alike = many or (bool(shared) and shared <= {*words(column.name)})  # zone_a, zone_b, zone_h
            misnamed = alike and rank == heading and rank not in (CONTEXT, CALENDAR)
            return (doubted or misnamed) and min(sizes) / 3 <= np.nanmean(column.rows()) <= 3 * max(sizes)

        return [one for one, rank in self.ranks.items() if one in known or fits(one, rank)]

    def _without_repeats(self, chosen: Sequence[Column]) -> list[Column]:
        """Return the ``chosen`` columns, except those that would count the same demand twice."""
        if len(chosen) > MAX_COMPARED:
            return list(chosen)
        names = [one.name for one in chosen]
        left = list[Column]()
        for column in sorted(chosen, key=lambda one: (-self.ranks[one].points, -one.filled, len(one.name))):
            # Agents may be alike by chance.
            related = [
                one
                for one in left
                if not self.wide or self.ranks[column] == MONEY or _are_related(column, one)
            ]
            # Jobs often get a fixed number of CPUs per GPU, yet GPUs are a resource of their own.
            if _names_gpus(column) and self.ranks[column] != MONEY:
                related = [one for one in related if _names_gpus(one) or not one.has_topic("held")]
            duplicates = any(_base_heading(one) == _base_heading(column) for one in left)
            duplicates = duplicates or any(_are_statistics(column, one) for one in left)
            if is_grant_for(column.name, names):
                self.ranks[column] = _GRANTED
            elif duplicates or any(is_multiple(column.rows(), one.rows()) for one in related):
                self.ranks[column] = _DUPLICATE
            else:
                left.append(column)
        return left


def _names_gpus(column: Column) -> bool:
    return any(word in ("gpu", "gpus") for word in words(column.name))


def _words_outside_topic(column: Column, topic: str) -> tuple[str, ...]:
    """Return the words of a column's heading, except those listed in ``vocabulary.WORDS[topic]``."""
    return tuple(word for word in words(column.name) if not has_topic(word, topic))


def _has_only_topics(column: Column, *topics: str) -> bool:
    """Return whether a heading consists only of "of" and words of the ``topics`` in `vocabulary.WORDS`."""
    return all(word == "of" or any(has_topic(word, topic) for topic in topics) for word in words(column.name))


def _are_statistics(one: Column, other: Column) -> bool:
    """Return whether two columns are different statistics of one quantity, such as cpu_avg and cpu_sum."""
    numbers = [re.findall(r"\d+", column.name) for column in (one, other)]
    named = words(one.name) != words(other.name) and one.has_topic("quantity") and numbers[0] == numbers[1]
    return named and _words_outside_topic(one, "statistic") == _words_outside_topic(other, "statistic")


def _is_utilization(column: Column) -> bool:
    """Return whether a column is a utilization ratio rather than an absolute amount in use."""
    full = column.has_topic("gauge") and column.has_topic("core") and not column.has_topic("held")
    ratio = column.has_topic("share") or any(word.startswith("utili") for word in words(column.name))
    return full and (ratio or ("occupancy" in words(column.name) and np.nanmax(column.values) <= 1.0))


def _are_correlated(one: Column, other: Column) -> bool:
    """Return whether two columns are strongly correlated."""
    return bool(pd.Series(one.rows()).corr(pd.Series(other.rows())) > _MIN_COST_CORRELATION)


def _preference_key(column: Column) -> tuple[bool, bool, int]:
    """Return a sort key that is largest for the column whose heading most plainly names demand."""
    return column.has_topic("core"), column.has_topic("taken"), -len(words(column.name))


def _are_related(one: Column, other: Column) -> bool:
    """Return whether two headings may name one quantity, like "net sales" and "sales", or kWh and kW."""
    own = {*words(one.name)}
    others = {*words(other.name)}
    kinds = (one.has_topic("consumed") and other.has_topic("gauge")) or (
        one.has_topic("gauge") and other.has_topic("consumed")
    )
    return kinds or (bool(others) and own > others)


def _small_counts(columns: Sequence[Column]) -> list[Column]:
    """Return the count columns, such as "# of lines", whose values are far below those of other columns."""
    counts = [one for one in columns if one.whole and (one.name.startswith("#") or is_count(one.name))]
    if not 0 < len(counts) < len(columns) / 2:
        return []
    usual = np.median([np.nanmean(one.rows()) for one in columns if one not in counts])
    return [one for one in counts if np.nanmean(one.rows()) < _TINY_SHARE * usual]


def _find_variants(columns: Sequence[Column]) -> list[Column]:
    """Return variants of other columns, such as "North adjusted" beside "North", if each has one.

    Variants have about the means of their originals, and all add the same prefix or suffix to the heading.
    """
    added = dict[str, list[Column]]()
    for one, other in permutations(columns if len(columns) <= MAX_COMPARED else (), 2):
        short = one.name.casefold()
        long = other.name.casefold()
        longer = short in long and {*words(one.name)} < {*words(other.name)}
        if longer and np.isclose(np.nanmean(other.rows()), np.nanmean(one.rows()), rtol=_VARIANT_TOLERANCE):
            added.setdefault(long.replace(short, "", 1), []).append(other)
    return next((found for found in added.values() if 2 * len(found) == len(columns)), [])


def _base_heading(column: Column) -> str:
    """Return a column's heading without any suffix, such as " (2)", that was added to make it unique."""
    return re.sub(r" \(\d+\)$", "", column.name)


def _demand_order(column: Column) -> tuple[bool, int, float]:
    """Return a column's sort key: (whether its heading names demand, number of non-zero values, sum)."""
    values = np.nan_to_num(column.rows())
    return column.has_topic("core"), int(np.count_nonzero(values)), float(values.sum())
