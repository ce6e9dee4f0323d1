"""Detect total and subtotal rows in a quotas file, and distinguish them from teams that have no demand.

Axes: Q rows, R resources.
"""

import re
from collections.abc import Collection, Sequence
from dataclasses import dataclass

import numpy as np

from camac_dra.tables.cells.headings import has_topic, is_total_label
from camac_dra.utils.errors import TraceError

# Extends the table reader's words for a total. A total under any other name is detected by its value.
_TOTAL = re.compile(
    r"(?i)\b(\w*summ[ae]|suma|somm[ae]|soma|insgesamt|razem|celkem|yhteensä|összesen|toplam|i alt|всего"
    r"|σύνολο)\b|[总總小][计計]|합계|소계"
    r"|^(used|in use|average|mean|median|capacity|[cg]pus)$"  # other summary rows
)
# A fraction of all units. Subtotals that cover less are coincidences, common in long lists.
_MIN_SUBTOTAL_COVERAGE = 0.25
_ROUNDING = 2e-3  # relative tolerance of a total


@dataclass(frozen=True, eq=False)
class QuotaRow:
    """One row of a quotas file: a name, such as a team's, and its quota for each resource."""

    name: str
    units: np.ndarray  # (R,) NaN: not given
    place: str = ""  # location in the file, for messages
    labels: Collection[str] = ()  # its other cells in lower case, such as a department

    def __str__(self) -> str:
        name = repr(self.name) if self.name else "the row without a name"
        return f"{name} ({self.place})" if self.place else name


def is_named_total(name: str) -> bool:
    """Whether a row's name is empty or contains a word such as "total" or "sum"."""
    return not name or is_total_label(name) or has_topic(name, "total") or _TOTAL.search(name) is not None


def drop_totals(
    source: str, rows: Sequence[QuotaRow], teams: Collection[str]
) -> tuple[list[QuotaRow], list[str]]:
    """Drop total and subtotal rows; return the remaining rows and notes on the rows that were dropped.

    Teams that have a quota but no demand are kept.

    Raises:
        TraceError: a total differs from the sum of its rows.
    """
    labels = {label for row in rows for label in row.labels if not label.isdecimal()}
    extras = [row for row in rows if row.name not in teams]
    named = [row for row in extras if is_named_total(row.name) or row.name.casefold() in labels]
    unnamed = _unnamed_totals(_except(rows, named), named, teams)
    remarks = [f"{total} is ignored, because it is a total." for total in named]
    kept = _except(rows, [*named, *unnamed])
    if unnamed and _stack_quotas(unnamed).sum() < _MIN_SUBTOTAL_COVERAGE * _stack_quotas(kept).sum():
        kept = _except(rows, named)
        remarks += [f"{row} counts as a team. If it is a subtotal, remove it." for row in unnamed]
    else:
        advice = "If it is a team, add a row named 'Total' with the sum of all teams' quotas."
        remarks += [f"{row} is ignored, because it equals the sum of other rows. {advice}" for row in unnamed]
    for total in named:
        _check_total(source, total, rows, kept, named)
    if not named:
        _check_largest(source, kept, teams)
    return kept, remarks


def _except(rows: Sequence[QuotaRow], others: Collection[QuotaRow]) -> list[QuotaRow]:
    dropped = set(others)
    return [row for row in rows if row not in dropped]


def _stack_quotas(rows: Sequence[QuotaRow]) -> np.ndarray:
    """Stack the quotas of one or more rows into an array (Q, R), with 0 for missing values."""
    return np.nan_to_num([row.units for row in rows])


def _equals(total: QuotaRow, sums: np.ndarray) -> np.ndarray:
    """Return whether each of the ``sums`` (..., R) matches all the quotas that ``total`` states."""
    return np.asarray((np.isclose(sums, total.units, _ROUNDING) | np.isnan(total.units)).all(axis=-1))


def _is_sum_of(total: QuotaRow, parts: Sequence[QuotaRow], min_parts: int = 1) -> bool:
    """Whether the rows ``parts``, at least ``min_parts`` of them nonzero, add up to the row ``total``."""
    if not parts:
        return False
    units = _stack_quotas(parts)
    return bool(units.any(axis=1).sum() >= min_parts and _equals(total, units.sum(axis=0)))


def _is_sum_of_adjacent_rows(total: QuotaRow, index: int, units: np.ndarray, min_parts: int) -> bool:
    """Whether a row equals the sum of at least ``min_parts`` consecutive rows directly above or below it.

    ``units`` (Q, R) holds the quotas of all rows, and ``index`` is the row's index.
    """
    return any(
        (_equals(total, side.cumsum(axis=0)) & (side.any(axis=1).cumsum() >= min_parts)).any()
        for side in (units[:index][::-1], units[index + 1 :])
    )


def _have_same_sum(totals: Sequence[QuotaRow], parts: Sequence[QuotaRow]) -> bool:
    """Whether the rows in ``totals`` add up to the same quotas as the rows in ``parts``."""
    return bool(totals) and _is_sum_of(QuotaRow("", _stack_quotas(totals).sum(axis=0)), parts)


def _unnamed_totals(
    rows: Sequence[QuotaRow], named: Sequence[QuotaRow], teams: Collection[str]
) -> list[QuotaRow]:
    """Return the rows that are not labelled as totals but equal the sum of two or more other rows."""
    extras = [row for row in rows if row.name not in teams and np.nansum(row.units)]
    if not extras or any(_is_sum_of(total, rows) for total in named):
        return []
    extras.sort(key=lambda row: np.nansum(row.units))  # subtotals before the totals that span them
    if _is_sum_of(extras[-1], _except(rows, extras[-1:]), min_parts=2):
        return extras[-1:]
    active = [row for row in rows if row.name in teams]
    for subtotals in (extras, extras[:-1] * _is_sum_of(extras[-1], active)):
        if 1 < len(subtotals) < len(active) and _have_same_sum(subtotals, active):
            return extras
    units = _stack_quotas(rows)
    indices = {row: index for index, row in enumerate(rows)}
    totals = []
    for row in extras:
        if _is_sum_of_adjacent_rows(row, indices[row], units, min_parts=2):
            totals.append(row)
            units[indices[row]] = 0.0
    rest = _except(extras, totals)[-1:]
    return totals + [row for row in rest if _is_sum_of(row, _except(rows, [row, *totals]), min_parts=2)]


def _check_total(
    source: str,
    total: QuotaRow,
    rows: Sequence[QuotaRow],
    kept: Sequence[QuotaRow],
    named: Sequence[QuotaRow],
) -> None:
    """Reject a row named like a total or a group, unless it is the sum over all teams or a subtotal."""
    members = [row for row in kept if total.name.casefold() in row.labels]
    if _is_sum_of(total, kept) or _is_sum_of(total, members) or not np.nansum(total.units):
        return
    if len(named) > 1 or not re.fullmatch(r"(?i)(grand )?total:?", total.name):  # it may be a subtotal
        counted = set(kept)
        units = _stack_quotas(rows) * np.array([row in counted for row in rows])[:, None]
        subtotals = [row for row in named if not _is_sum_of(row, kept)]
        if _is_sum_of_adjacent_rows(total, rows.index(total), units, min_parts=1) or _have_same_sum(
            subtotals, kept
        ):
            return
    expected = _stack_quotas(members or kept).sum(axis=0)
    worst = int(np.nanargmax(np.abs(total.units - expected)))
    raise TraceError(
        f"{source}: {total} looks like a total row, but does not match the teams' quotas: it is "
        f"{total.units[worst]:g} and the teams add up to {expected[worst]:g}. Correct or remove this row. "
        "If some capacity belongs to no team, put that amount in a row named 'spare'"
    )


def _check_largest(source: str, rows: Sequence[QuotaRow], teams: Collection[str]) -> None:
    """Reject the row with the largest quota if that row is probably a total rather than a team."""
    largest = max(rows, key=lambda row: np.nansum(row.units))
    others = _except(rows, [largest])
    if is_named_total(largest.name) and _is_sum_of(largest, others, min_parts=2):
        raise TraceError(
            f"{source}: {largest} is the sum of the other rows, not a team. Remove it from both the quotas "
            "and the demand table"
        )
    if largest.name in teams or len(others) < 2 or np.nansum(largest.units) <= _stack_quotas(others).sum():
        return
    if not has_topic(largest.name, "spare"):
        raise TraceError(
            f"{source}: {largest} has no demand, but its quota exceeds all other rows combined, so it may "
            "not be a team. If this row is a total or a parent group, remove the row. If it is capacity "
            "that belongs to no team, rename the row to 'spare'"
        )
