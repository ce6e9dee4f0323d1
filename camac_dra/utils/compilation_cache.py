"""The cache of machine code on disk."""

import hashlib
import pickle
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any

from numba.core.caching import FunctionCache, IndexDataCacheFile
from numba.core.runtime import rtsys

_CHECKSUM_BYTES = hashlib.sha256().digest_size


class OptionalCache(FunctionCache):
    """Numba's cache, except that a full disk or a damaged or outdated file only costs a compilation."""

    def __init__(self, function: Callable[..., Any], source_stamp: str) -> None:
        """Use only machine code that was saved with the same ``source_stamp``."""
        super().__init__(function)
        self._cache_file = _CheckedFiles(self.cache_path, self._impl.filename_base, source_stamp)

    def load_overload(self, sig: Any, target_context: Any) -> Any:
        """Return the machine code for a signature, or None."""
        rtsys.initialize(target_context)  # Numba's own method loads the whole compiler, which takes a second
        try:
            if (code := self._load_overload(sig, target_context)) is not None:
                return code
        except Exception:  # noqa: BLE001 (unpickling can raise anything)
            with suppress(OSError):
                self.flush()  # saving reads the index too
        _announce_compilation()
        return None

    def save_overload(self, sig: Any, data: Any) -> None:
        """Save the machine code for a signature, if possible."""
        with suppress(Exception):
            super().save_overload(sig, data)


@cache
def _announce_compilation() -> None:
    if sys.stderr is not None and sys.stderr.isatty():
        sys.stderr.write("Compiling inner loops; later runs reuse them\n")


class _CheckedFiles(IndexDataCacheFile):
    """Cache files whose machine code ends in a checksum of itself and of the source.

    Numba writes the index first, and reuses file names. If the disk fills in between, the new index points
    to the code of the old source. Two concurrent writers may also pick one name for different code.
    """

    def save(self, key: Any, data: Any) -> None:
        super().save(key, (key, data))

    def load(self, key: Any) -> Any:
        saved_key, data = super().load(key) or (None, None)
        return data if saved_key == key else None

    def _save_data(self, name: str, data: Any) -> None:
        pickled = self._dump(data)
        with self._open_for_write(self._data_path(name)) as file:
            file.write(pickled + self._checksum(pickled))

    def _load_data(self, name: str) -> Any:
        contents = Path(self._data_path(name)).read_bytes()
        pickled, checksum = contents[:-_CHECKSUM_BYTES], contents[-_CHECKSUM_BYTES:]
        return pickle.loads(pickled) if checksum == self._checksum(pickled) else None

    def _checksum(self, pickled: bytes) -> bytes:
        return hashlib.sha256(repr((self._version, self._source_stamp)).encode() + pickled).digest()
