"""Compilation of the simulators' inner loops with Numba."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar, cast

import numba

Function = TypeVar("Function", bound=Callable[..., Any])


def compiled(function: Function) -> Function:
    """Compile a function at its first call, and cache the machine code on disk if possible.

    The compiled function releases the GIL. Ctrl-C takes effect only after the function returns, so keep calls
    short. Numba refreshes the cache only when the function's own file changes, so a compiled function must
    not call functions in other files.
    """
    try:
        return cast(Function, numba.njit(function, cache=True, nogil=True))
    except RuntimeError:  # neither the package's folder nor the user's cache is writable
        return cast(Function, numba.njit(function, nogil=True))


def inlined(function: Function) -> Function:
    """Compile a helper for inlining into other compiled functions. The result cannot be called from Python.

    The helper must not allocate arrays, because reference counting is disabled to keep tight loops fast.
    """
    options: dict[str, Any] = {"no_cpython_wrapper": True, "no_cfunc_wrapper": True, "_nrt": False}
    return cast(Function, numba.njit(function, error_model="numpy", forceinline=True, **options))
