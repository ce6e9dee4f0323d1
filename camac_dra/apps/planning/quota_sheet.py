"""Parse the cells of a quotas file and arrange them with one team per row. Axes: J rows."""

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

import numpy as np
import pyarrow as pa

from camac_dra.tables.cells.headings import has_topic
from camac_dra.tables.cells.texts import abridge
from camac_dra.tables.columns import Column, Kind, parse_columns
from camac_dra.tables.io.files import Cells
from camac_dra.tables.text.decimals import REMEDY, Clues, DecimalRule
from camac_dra.utils.errors import TraceError

Fields = list[tuple[str, list[str]]]  # the heading and the cells (J,) of each column


@dataclass(frozen=True)
class QuotaSheet:
    """The contents of a quotas file: a column of team names and the remaining columns."""

    path: Path
    names: list[str]  # (J,) spelt as in the demand table, if they occur there
    fields: Fields
    place_of: Callable[[int], str]  # describes a row's location in the file
    decimal: DecimalRule
    axis: str = "column"  # whether a field is a "column" or a "row" of the file
    notes: list[str] = field(default_factory=list)  # on the numbers parsed so far

    def parse(self, heading: str, texts: Sequence[str]) -> Column:
        """Parse ``texts`` as one column, using the same parser as for demand tables."""
        cells = pa.chunked_array([pa.array(texts, pa.string()).dictionary_encode()])
        return parse_columns(Cells([heading], [cells]), self.decimal)[0]

    def numbers(self, heading: str, texts: Sequence[str], rows: Sequence[int]) -> np.ndarray:
        """Parse the cells of the given ``rows`` as numbers; empty cells become NaN.

        Raises:
            TraceError: a cell is non-numeric, negative or ambiguous.
        """
        column = self.parse(heading, texts)
        values = column.rows() if column.kind is Kind.NUMBER else np.full(len(texts), np.nan)
        invalid = [n for n, text in enumerate(texts) if text and not values[n] >= 0.0]
        if invalid:  # one word among a few numbers makes the whole column parse as text
            n = next((n for n in invalid if not re.fullmatch(r"[\d.,]+", texts[n])), invalid[0])
            got = f"{values[n]:g}" if values[n] < 0.0 else repr(texts[n])
            raise self.error(rows[n], f"must have a quota of at least 0, got {got}")
        if column.unclear:
            raise self.error(
                rows[texts.index(column.unclear)],
                f"has the ambiguous quota {column.unclear!r}: its separator could mark thousands or "
                "decimals. Remove a thousands separator, or add a fourth decimal place",
            )
        if column.decimal.doubtful:
            where = f"{self.path.name}, {self.axis} {heading}"
            self.notes.append(f"{column.decimal.describe(where)} To settle it, {REMEDY}.")
        return values

    def error(self, row: int, text: str) -> TraceError:
        """Return a `TraceError` that gives the row's location and team name, followed by ``text``."""
        return TraceError(f"{self.path}, {self.place_of(row)}: {self.names[row]!r} {text}")


def has_numbers(cells: Sequence[str]) -> bool:
    """Whether any cell holds a number, with or without a unit."""
    return any(re.fullmatch(r"\W{0,2}\d[\d.,'’ ]*(?:[eE][+-]?\d+)?\D{0,12}", cell) for cell in cells)


def arrange_by_team(path: Path, cells: Cells, teams: Sequence[str]) -> QuotaSheet:
    """Arrange a file's cells with one team per row. Team names may be in any column or in the top row."""
    team_names = _TeamNames(teams)
    columns = parse_columns(cells)
    fields = [(_original_heading(column.name, cells.names), _texts(column)) for column in columns]
    headings = [heading for heading, _ in fields]
    has_headings = headings[0] != "column 1" or headings[-1] != f"column {len(fields)}"
    top = headings if has_headings else [texts[0] for _, texts in fields]
    clues = [Clues().add(column.texts) for column in columns if column.kind is Kind.NUMBER]
    sheet = QuotaSheet(path, [], fields, cells.place_of, DecimalRule(cells.separator, clues))
    if team_names.count(top) > max(team_names.count([heading, *texts]) for heading, texts in fields):
        return _transposed(sheet, [team_names.canonical(name) for name in top], teams, skip=not has_headings)
    best = max(fields, key=lambda one: (team_names.count(one[1]), has_topic(one[0], "who")))
    if team_names.count(best[:1]) and team_names.count([best[0], *best[1]]) > team_names.count(best[1]):
        # The first team has no number, so the table reader took its row for the headings.
        got = ", ".join(repr(heading) for heading in headings if heading != best[0])
        raise TraceError(f"{path}: team {best[0]!r} must have a quota of at least 0, got {got}")
    if not team_names.count(best[1]):
        raise TraceError(
            f"{path}: has no column with team names such as {teams[0]!r}. The columns are {abridge(headings)}"
        )
    others = [one for one in fields if one is not best]
    return replace(sheet, names=[team_names.canonical(name) for name in best[1]], fields=others)


def _transposed(sheet: QuotaSheet, names: list[str], teams: Sequence[str], *, skip: bool) -> QuotaSheet:
    """Turn a column per team into a row per team. ``skip`` omits a first row that holds their names."""
    columns = [texts[skip:] for _, texts in sheet.fields]
    labelled = names[0] not in teams and sheet.parse(names[0], columns[0]).kind is not Kind.NUMBER
    headings = columns[0] if labelled else ["units"] * len(columns[0])
    rows = zip(*columns[labelled:], strict=True)
    return replace(
        sheet,
        names=[re.sub(r"^column \d+$", "", name) for name in names[labelled:]],
        fields=[(heading, list(texts)) for heading, texts in zip(headings, rows, strict=True)],
        place_of=lambda row: f"column {row + 1 + labelled}",
        axis="row",
    )


def _original_heading(name: str, names: Sequence[str]) -> str:
    """Return a heading without the numeric suffix that the table reader adds to duplicate headings."""
    plain = re.sub(r" \(\d+\)$", "", name)
    return plain if plain in names else name


def _texts(column: Column) -> list[str]:
    texts = [*column.texts.to_pylist(), ""]
    return [texts[code] for code in column.codes]


class _TeamNames:
    """Maps team names to their spelling in the demand table: "Web" to "web", "7.0" and "007" to "7"."""

    def __init__(self, teams: Sequence[str]) -> None:
        self._teams = set(teams)
        self._by_key = {self._key(team): team for team in teams}

    @staticmethod
    def _key(name: str) -> str:
        return re.sub(r"^0*(\d+)(\.0+)?$", r"\1", name.casefold().rstrip("."))

    def canonical(self, name: str) -> str:
        return name if name in self._teams else self._by_key.get(self._key(name), name)

    def count(self, names: Sequence[str]) -> int:
        return len(self._teams.intersection(map(self.canonical, set(names))))
