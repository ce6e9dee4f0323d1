"""Cells as Slurm writes them: cut short, or memory such as 4000M, 4Gn for each node, and 4Gc for each core.

J rows.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import replace

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from camac_dra.tables.cells.numbers import SLURM_MEMORY
from camac_dra.tables.cells.texts import share
from camac_dra.tables.columns import Column, Kind, of_numbers
from camac_dra.tables.io.files import Cells

_EACH = {"n": ("node", r"(?i)(req|alloc|n)?nodes"), "c": ("core", r"(?i)(req|alloc|n)?cpus")}
_TRES = r"(Alloc|Req)TRE[S+]"
_OWNER = r"Account|User|Group|Partition|QOS"


def without_cut_amounts(cells: Cells) -> tuple[Cells, list[str]]:
    """Return the cells without lists of resources that sacct cut short, and the headings of those.

    Without ``--parsable2``, it ends each cell that is too long with a plus sign. Cut names get a note.
    """
    cut = [
        name
        for name, column in zip(cells.names, cells.columns, strict=True)
        if re.fullmatch(f"{_TRES}|{_OWNER}", name)
        and any(share(chunk.dictionary, r"\+$") for chunk in column.chunks)
    ]
    amounts = [name for name in cut if re.fullmatch(_TRES, name)]
    columns = [
        pa.chunked_array([pa.array([""] * len(column)).dictionary_encode()]) if name in amounts else column
        for name, column in zip(cells.names, cells.columns, strict=True)
    ]
    return replace(cells, columns=columns, notes=[*cells.notes, *map(cut_note, cut)]), amounts


def cut_note(heading: str) -> str:
    """Return the warning about a column that sacct cut short."""
    effect = "it cannot be used" if re.fullmatch(_TRES, heading) else "different names may have become one"
    return f"sacct cut cells of {heading!r} short, so {effect}. Export the jobs with --parsable2."


def memory_of_jobs(column: Column, columns: Sequence[Column], notes: list[str]) -> Column:
    """Return memory for each node or core as that of whole jobs; other columns stay as they are."""
    if column.kind is not Kind.NUMBER or not SLURM_MEMORY.search(column.name):
        return column
    factor = np.ones(len(column.codes))  # (J,)
    for suffix, (unit, heading) in _EACH.items():
        each = column.rows(pc.ends_with(column.texts, suffix).to_numpy(zero_copy_only=False)) == 1
        counts = [one.rows() for one in columns if one.whole and re.fullmatch(heading, one.name)]
        if counts:  # a job that never started was allocated none
            factor[each] = np.fmax.reduce([*counts, factor])[each]
        elif each.any():
            notes.append(f"{column.name!r} is for each {unit}, but no column counts {unit}s: 1 is assumed.")
    if (factor == 1).all():
        return column
    return replace(of_numbers(column.name, column.rows() * factor), unit=column.unit)
