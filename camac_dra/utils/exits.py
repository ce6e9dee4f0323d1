"""Turns an exit in the user's code into an error.

Otherwise ``sys.exit()`` in a simulator would end a script with success, and a worker would seem lost.
"""

import argparse
import inspect
import signal
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import wraps
from pathlib import Path
from types import FrameType
from typing import Any

from camac_dra.utils.errors import ExitError
from camac_dra.utils.upload.user_code import is_users


@contextmanager
def reporting_exits() -> Iterator[None]:
    """Raise `ExitError` in place of `SystemExit`, unless a signal or a command's own parser has caused it."""
    try:
        yield
    except SystemExit as error:
        places = list(traceback.walk_tb(error.__traceback__))
        if _is_from_signal(error, [frame for frame, _ in places]):
            raise
        last_own = max(index for index, (frame, _) in enumerate(places) if _is_own(frame))
        called = places[last_own + 1 :]
        if called and all(frame.f_globals is vars(argparse) for frame, _ in called):
            raise
        raise ExitError(_describe(error, called)) from error


def with_reported_exits[Actor](actor_class: type[Actor]) -> type[Actor]:
    """Return a subclass whose constructor and public methods run under `reporting_exits`."""
    methods = {
        name: _reporting(method)
        for name, method in inspect.getmembers_static(actor_class, inspect.isfunction)
        if name == "__init__" or not name.startswith("_")
    }
    return type(actor_class.__name__, (actor_class,), {**methods, "__module__": actor_class.__module__})


def _reporting(method: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a method in a function that can be pickled, unlike a context manager used as a decorator."""

    @wraps(method)
    def call(*arguments: Any, **options: Any) -> Any:
        with reporting_exits():
            return method(*arguments, **options)

    return call


def _is_from_signal(error: SystemExit, frames: list[FrameType]) -> bool:
    """Return whether a signal's handler exits, as Ray's or a script's own may on SIGTERM."""
    handlers = [getattr(signal.getsignal(number), "__code__", None) for number in signal.valid_signals()]
    return hasattr(error, "ray_terminate_msg") or any(frame.f_code in handlers for frame in frames)


def _is_own(frame: FrameType) -> bool:
    return str(frame.f_globals.get("__name__")).startswith("camac_dra.")


def _describe(error: SystemExit, called: list[tuple[FrameType, int]]) -> str:
    """Name the user's outermost function among the ``called`` ones, and the line of their innermost."""
    call = f"sys.exit({'' if error.code is None else repr(error.code)})"
    sources = [(frame.f_code, line) for frame, line in called]
    sources = [(code, line) for code, line in sources if not code.co_filename.startswith("<frozen")]
    users = [(code, line) for code, line in sources if is_users(Path(code.co_filename).resolve())]
    sources = users or sources
    if not sources:
        return f"compiled code called {call} before the work was done"
    (outermost, _), (innermost, line) = sources[0], sources[-1]
    name = outermost.co_qualname.rpartition("<locals>.")[2]
    return f"{name}() called {call} ({innermost.co_filename}, line {line})"
