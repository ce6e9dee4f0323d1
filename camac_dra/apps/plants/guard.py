"""A watchdog process that removes a plant's limits if the main process dies without removing them."""

import json
import os
import subprocess
import sys
import threading
from collections.abc import Callable
from typing import Any

from camac_dra.apps.plants import guard_process
from camac_dra.apps.plants.guard_process import RETRY_SECONDS
from camac_dra.utils.errors import PlantError

_TIMEOUT = 10.0  # seconds for the guard to start or exit

# Ctrl-C and a closing terminal must not reach the guard.
if sys.platform == "win32":
    _DETACHED: dict[str, Any] = {"creationflags": subprocess.CREATE_NO_WINDOW}  # a separate, hidden console
else:
    _DETACHED: dict[str, Any] = {"start_new_session": True}


class Guard:
    """A watchdog process that runs a cleanup function if this process exits without cleaning up.

    Creating a `Guard` starts the watchdog as a child process. If this process exits before it has called
    `finish`, the watchdog calls ``undo(*arguments)``.

    ``undo`` must be an idempotent module-level function, and its arguments must be JSON-serializable.
    """

    def __init__(self, undo: Callable[..., object], *arguments: Any) -> None:
        """Start the guard process and wait until it is ready. Raise `PlantError` if it fails to start."""
        self._undo = undo
        self._arguments = arguments
        try:
            self._process = subprocess.Popen(
                # -P: use this process's import path, without the script's folder.
                [sys.executable, "-P", guard_process.__file__],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.DEVNULL,
                env={**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)},
                **_DETACHED,
            )
            self._wait_until_ready()
            assert self._process.stdin is not None
            self._process.stdin.write(f"{json.dumps([undo.__module__, undo.__name__, arguments])}\n".encode())
            self._process.stdin.flush()
        except OSError as error:
            raise PlantError(
                f"could not start the background process that removes the resource limits if the deployment "
                f"crashes: {error}"
            ) from None

    def finish(self) -> None:
        """Call ``undo`` in this process, and then stop the guard process.

        If ``undo`` raises `PlantError`, the error is raised to the caller, and the guard process stays
        alive to retry ``undo``.
        """
        try:
            self._undo(*self._arguments)
        except PlantError as error:
            threading.Thread(target=self._process.communicate, daemon=True).start()  # closes the pipe
            raise PlantError(
                f"{error}. The resource limits are still in place. A background process will keep trying to "
                f"remove them for {RETRY_SECONDS / 60:g} minutes. If the limits remain after that, run the "
                "`clean` command with the same --plant option"
            ) from None
        self._stop()

    def _wait_until_ready(self) -> None:
        """Wait for the guard process to be ready; raise `OSError` if it exits or the wait times out."""
        assert self._process.stdout is not None
        watchdog = threading.Timer(_TIMEOUT, self._process.kill)  # Windows cannot select on a pipe
        watchdog.start()
        try:
            ready = self._process.stdout.readline()
        finally:
            watchdog.cancel()
        if not ready:
            self._stop()
            raise OSError(
                f"the Python process ({sys.executable}) exited during startup or was not ready within "
                f"{_TIMEOUT:g} s"
            )

    def _stop(self) -> None:
        self._process.kill()
        self._process.communicate(timeout=_TIMEOUT)
