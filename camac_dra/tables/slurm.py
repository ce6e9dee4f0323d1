"""Handle Slurm's cell formats: truncated cells, and memory such as 4000M, 4Gn (per node) or 4Gc (per core).

Shapes: J rows.
"""

import re
from collections.abc import Iterable, Sequence
from dataclasses import replace

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from camac_dra.tables.cells.numbers import SLURM_MEMORY, SLURM_SIZE
from camac_dra.tables.cells.texts import share
from camac_dra.tables.columns import Column, Kind, numeric_column
from camac_dra.tables.io.files import Cells

_EACH = {  # by the suffix of memory: the field to export, and the headings that serve
    "n": ("NNodes", r"(?i)(req|alloc|n)?nodes|\w+TRES node"),
    "c": ("NCPUS", r"(?i)(req|alloc|n)?cpus|\w+TRES cpu"),
}
_TRES = r"(Alloc|Req)TRE[S+]"
_OWNER = r"Account|User|Group|Partition|QOS"


def is_sacct(headings: Iterable[str]) -> bool:
    """Return whether a table has one of the fields in which ``sacct`` gives the size of a job."""
    return any(map(SLURM_SIZE.match, headings))


def drop_truncated_amounts(cells: Cells) -> tuple[Cells, list[str]]:
    """Clear every resource column, such as AllocTRES, that contains cells truncated by ``sacct``.

    Return the updated cells and the headings of the cleared columns.

    ``sacct`` truncates long cells and ends them with a plus sign, unless it is run with ``--parsable2``.
    Columns of names, such as user names, are kept even if they are truncated, but cause a warning.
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
    return replace(cells, columns=columns, notes=[*cells.notes, *map(truncation_warning, cut)]), amounts


def truncation_warning(heading: str) -> str:
    """Return the warning to show if ``sacct`` truncated the cells of a column."""
    has_amounts = re.fullmatch(_TRES, heading)
    effect = "the column cannot be used" if has_amounts else "different names may have been merged"
    return f"sacct truncated cells in {heading!r}, so {effect}. Export the jobs with --parsable2."


def memory_of_jobs(column: Column, columns: Sequence[Column]) -> Column:
    """Convert a column of memory per node or per core to each job's total memory."""
    if column.kind is not Kind.NUMBER or not SLURM_MEMORY.search(column.name):
        return column
    factor = np.ones(len(column.codes))  # (J,)
    for suffix, (field, heading) in _EACH.items():
        each = column.rows(pc.ends_with(column.texts, suffix).to_numpy(zero_copy_only=False)) == 1
        counts = [one.rows() for one in columns if one.whole and re.fullmatch(heading, one.name)]
        if counts:  # a job that never started was allocated none
            factor[each] = np.fmax.reduce([*counts, factor])[each]
        elif each.any():
            doubt = f"{column.name!r} is given per node or CPU, so the export needs the field {field}"
            return replace(column, doubt=f"{doubt}. Add it, or select other resources with --amount COLUMN")
    if (factor == 1).all():
        return column
    return replace(numeric_column(column.name, column.rows() * factor), unit=column.unit)
