"""Size limits for tables."""

from camac_dra.utils.errors import TraceError

MAX_BYTES = 2**28  # of a file, unpacked; about ten million rows
MAX_COLUMNS = 10_000
MAX_CELLS = 100_000_000


def check_size(name: str, rows: int, columns: int) -> None:
    """Raise `TraceError` if a table has too many columns or too many cells."""
    if columns > MAX_COLUMNS:
        raise TraceError(f"{name}: has {columns:,} columns, but the limit is {MAX_COLUMNS:,}")
    if rows * columns > MAX_CELLS:
        size = f"{rows:,} rows x {columns:,} columns"
        raise TraceError(f"{name}: has {size}, but the limit is {MAX_CELLS:,} cells")
