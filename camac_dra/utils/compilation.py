"""Compilation of inner loops with Numba, which is imported only at the first call: it takes a second."""

import hashlib
import pickle
from collections.abc import Callable, Iterator
from contextlib import suppress
from enum import EnumType
from functools import cached_property, update_wrapper
from pathlib import Path
from types import CodeType
from typing import Any, cast

import numpy as np


def compiled[Function: Callable[..., Any]](function: Function) -> Function:
    """Compile a function at its first call, and cache the machine code on disk if possible.

    The compiled function releases the GIL, divides by zero as NumPy does, and checks no index. Ctrl-C takes
    effect only after it returns, so keep calls short. Each new type or layout of an array compiles it again.
    """
    return cast(Function, CompiledFunction(function))


def inlined[Function: Callable[..., Any]](function: Function) -> Function:
    """Compile a helper for inlining into other compiled functions.

    The helper must not allocate arrays, because reference counting is disabled to keep tight loops fast.
    """
    return cast(Function, CompiledFunction(function, forceinline=True, _nrt=False))


def subroutine[Function: Callable[..., Any]](function: Function) -> Function:
    """Like `inlined`, but as a real call. That shortens the compilation of a large helper's callers."""
    return cast(Function, CompiledFunction(function, _nrt=False))


def dense(values: np.ndarray, dtype: type = np.float64) -> np.ndarray:
    """Return a writable array in C order, copied if necessary, so that a compiled function gets one type."""
    is_ready = values.flags.carray and values.dtype == dtype
    return values if is_ready else np.array(values, dtype, order="C")


class CompiledFunction:
    """A function that both Python and other compiled functions can call."""

    def __init__(self, function: Callable[..., Any], **callee_options: bool) -> None:
        update_wrapper(self, function)
        self._function = function
        self._callee_options = callee_options
        # The file may have changed by the time of the first call.
        self._source_digest = hashlib.sha256(Path(function.__code__.co_filename).read_bytes()).digest()

    def __call__(self, *arguments: Any, **options: Any) -> Any:
        """Run the machine code."""
        return self.dispatcher(*arguments, **options)

    @cached_property
    def dispatcher(self) -> Any:
        """Numba's entry point for calls from Python."""
        from camac_dra.utils.compilation_cache import OptionalCache

        dispatcher = self._jit(nogil=True)
        stamp = hashlib.sha256(b"".join(self._dependencies(set()))).hexdigest()
        with suppress(RuntimeError, OSError):  # neither the package's folder nor the user's cache is writable
            dispatcher._cache = OptionalCache(self._function, stamp)
        return dispatcher

    @cached_property
    def _callee(self) -> Any:
        return self._jit(no_cpython_wrapper=True, **self._callee_options)

    @property
    def _numba_type_(self) -> Any:
        """The type under which other compiled functions see this one."""
        return self._callee._numba_type_

    def _jit(self, **options: Any) -> Any:
        import numba

        options.update(error_model="numpy", no_cfunc_wrapper=True)
        return numba.njit(self._function, **options)

    def _dependencies(self, visited: set[CompiledFunction]) -> Iterator[bytes]:
        """Yield the sources and constants in the machine code. Numba itself would watch only one file."""
        visited.add(self)
        yield self._source_digest
        for value in map(self._function.__globals__.get, _names_in(self._function.__code__)):
            if isinstance(value, CompiledFunction) and value not in visited:
                yield from value._dependencies(visited)
            elif isinstance(value, EnumType):
                yield repr(value.__members__).encode()
            elif isinstance(value, int | float | tuple | np.generic | np.ndarray):
                yield pickle.dumps(value)


def _names_in(code: CodeType) -> Iterator[str]:
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _names_in(constant)
