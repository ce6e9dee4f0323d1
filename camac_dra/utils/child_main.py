"""The script that a `ChildProcess` runs. It imports only the standard library, in order to start quickly."""

import importlib.util
import os
import pickle
import queue
import signal
import sys
import threading
import traceback
from collections.abc import Callable
from contextlib import suppress
from typing import Any, BinaryIO

Serve = Callable[[Callable[[], Any], Callable[[object], None]], None]  # takes `receive` and `send`
_CUT_OFF = "pickle data was truncated"  # the pipe closed in the middle of a message


def _take_pipes() -> tuple[BinaryIO, BinaryIO]:
    """Return the pipes from and to the parent, and detach them from the standard streams."""
    from_parent = os.fdopen(os.dup(0), "rb")
    with open(os.devnull, "rb") as null:  # on Windows, loading a library can hang while a thread reads stdin
        os.dup2(null.fileno(), 0)
    to_parent = os.fdopen(os.dup(1), "wb")
    os.dup2(2, 1)  # stray output must not corrupt the messages
    return from_parent, to_parent


def _load(module_name: str, file: str, function_name: str) -> Serve:
    """Load a function from a module's file, without importing the packages above that module."""
    spec = importlib.util.spec_from_file_location(module_name, file)
    assert spec is not None
    assert spec.loader is not None
    module = sys.modules[module_name] = importlib.util.module_from_spec(spec)  # pickle looks there
    spec.loader.exec_module(module)
    return getattr(module, function_name)


def _read_until_closed(from_parent: BinaryIO, messages: queue.SimpleQueue[Any]) -> None:
    """Queue the parent's messages. The pipe closes when the parent ends, which ends this process at once."""
    status = 0
    try:
        while True:
            messages.put(pickle.load(from_parent))
    except Exception as error:  # noqa: BLE001 (unpickling can raise anything)
        if not isinstance(error, EOFError) and str(error) != _CUT_OFF:
            status = 1
            traceback.print_exc()
    finally:
        if sys.platform != "win32":
            with suppress(OSError):
                os.killpg(os.getpid(), signal.SIGHUP)  # ends the processes that this one has started
        os._exit(status)


def _main() -> None:
    from_parent, to_parent = _take_pipes()
    if sys.platform != "win32":
        signal.signal(signal.SIGHUP, lambda number, frame: None)  # unlike SIG_IGN, programs do not inherit it
    messages: queue.SimpleQueue[Any] = queue.SimpleQueue()

    def send(message: object) -> None:
        pickle.dump(message, to_parent)
        to_parent.flush()

    status = 0
    try:
        serve = _load(*sys.argv[1:])
        threading.Thread(target=_read_until_closed, args=(from_parent, messages), daemon=True).start()
        serve(messages.get, send)
    except BrokenPipeError:
        pass  # the parent has ended
    except Exception:  # noqa: BLE001 (the parent only learns that this process has ended)
        traceback.print_exc()
        status = 1
    os._exit(status)  # a normal exit could wait for a library's threads, such as PyArrow's


if __name__ == "__main__":
    _main()
