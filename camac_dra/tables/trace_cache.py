"""A cache of parsed traces, since a run builds dozens of environments from the same small files."""

import copy
import hashlib
import pickle
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import Any

from camac_dra.tables.strict_csv import resolve_path
from camac_dra.utils.errors import TraceError

_MAX_BYTES = 2**22  # of a file; the tables of larger ones are not kept in memory


def read_cached[Result](paths: Sequence[str | None], read: Callable[..., Result], *arguments: Any) -> Result:
    """Return ``read(*arguments)``, which may depend only on the arguments and on the files at ``paths``.

    A recent result is reused if the files have the same contents. The caller owns the returned copy.
    """
    digests = tuple(_digest(path) for path in paths if path is not None)
    if None in digests:
        return read(*arguments)
    return copy.deepcopy(_recent(read, pickle.dumps(arguments), digests))


@lru_cache(maxsize=16)
def _recent(read: Callable[..., Any], arguments: bytes, digests: tuple[bytes, ...]) -> Any:
    return read(*pickle.loads(arguments))


def _digest(path: str) -> bytes | None:
    """Return the hash of a small, readable regular file, or None. Errors are left to the reader."""
    with suppress(OSError, TraceError):
        file = Path(resolve_path(path))
        if file.is_file() and file.stat().st_size <= _MAX_BYTES:
            return hashlib.sha256(file.read_bytes()).digest()
    return None
