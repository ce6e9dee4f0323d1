"""The script that `Guard` runs as a child process, to clean up after the parent process exits.

The script is run by its file path, and imports only the standard library until the cleanup starts. It prints
an empty line to signal that it is ready, and reads the cleanup job from stdin as one line of JSON. It runs
the job when stdin closes. The operating system closes stdin no matter how the parent exits.
"""

import contextlib
import json
import os
import signal
import sys
import time
from importlib import import_module
from typing import Any

RETRY_SECONDS = 600.0  # seconds
_PAUSE = 2.0  # seconds between attempts
_IGNORED = ("SIGHUP", "SIGINT", "SIGQUIT", "SIGTERM", "SIGBREAK")  # systemd signals every process of a unit


def main() -> None:
    """Signal readiness, wait for the parent to exit, and run the cleanup job."""
    _outlive_parent()
    print(flush=True)  # noqa: T201
    with open(os.devnull, "wb") as null:
        os.dup2(null.fileno(), sys.stdout.fileno())
    if job := sys.stdin.buffer.read():
        _retry(*json.loads(job))


def _outlive_parent() -> None:
    """Ignore termination signals, and take a process name that ``killall -9 python`` does not match."""
    for name in _IGNORED:
        if hasattr(signal, name):
            signal.signal(getattr(signal, name), signal.SIG_IGN)
    if sys.platform == "linux":
        with contextlib.suppress(OSError), open("/proc/self/comm", "wb") as file:
            file.write(b"limits-guard")


def _retry(module: str, name: str, arguments: list[Any]) -> None:
    """Call a module-level function, retrying on `PlantError` for up to `RETRY_SECONDS`."""
    from camac_dra.utils.errors import PlantError

    undo = getattr(import_module(module), name)
    deadline = time.monotonic() + RETRY_SECONDS
    while time.monotonic() < deadline:
        with contextlib.suppress(PlantError):
            undo(*arguments)
            return
        time.sleep(_PAUSE)


if __name__ == "__main__":
    main()
