"""Compilation of the simulators' inner loops with Numba."""

from __future__ import annotations

import hashlib
import pickle
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, TypeVar, cast

import numba
from numba.core.caching import FunctionCache, IndexDataCacheFile

Function = TypeVar("Function", bound=Callable[..., Any])

_CHECKSUM_BYTES = hashlib.sha256().digest_size


def compiled(function: Function) -> Function:
    """Compile a function at its first call, and cache the machine code on disk if possible.

    The compiled function releases the GIL. Ctrl-C takes effect only after the function returns, so keep calls
    short. Numba refreshes the cache only when the function's own file changes, so a compiled function must
    not call functions in other files.
    """
    dispatcher: Any = numba.njit(function, nogil=True)
    with suppress(RuntimeError, OSError):  # neither the package's folder nor the user's cache is writable
        dispatcher._cache = _OptionalCache(function)
    return cast(Function, dispatcher)


def inlined(function: Function) -> Function:
    """Compile a helper for inlining into other compiled functions. The result cannot be called from Python.

    The helper must not allocate arrays, because reference counting is disabled to keep tight loops fast.
    """
    options: dict[str, Any] = {"no_cpython_wrapper": True, "no_cfunc_wrapper": True, "_nrt": False}
    return cast(Function, numba.njit(function, error_model="numpy", forceinline=True, **options))


class _OptionalCache(FunctionCache):
    """Numba's cache, except that a full disk or a damaged or outdated file only costs a compilation."""

    def __init__(self, function: Callable[..., Any]) -> None:
        super().__init__(function)
        source_stamp = self._impl.locator.get_source_stamp()
        self._cache_file = _CheckedFiles(self.cache_path, self._impl.filename_base, source_stamp)

    def load_overload(self, sig: Any, target_context: Any) -> Any:
        try:
            return super().load_overload(sig, target_context)
        except Exception:  # noqa: BLE001 (unpickling can raise anything)
            with suppress(OSError):
                self.flush()  # saving reads the index too
            return None

    def save_overload(self, sig: Any, data: Any) -> None:
        with suppress(Exception):
            super().save_overload(sig, data)


class _CheckedFiles(IndexDataCacheFile):
    """Cache files whose machine code ends in a checksum of itself and of the source.

    Numba writes the index first, and reuses file names. If the disk fills in between, the new index points
    to the code of the old source.
    """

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
