"""A small process that removes a plant's limits if this process dies without doing so."""

from __future__ import annotations

import contextlib
import json
import os
import selectors
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from importlib import import_module
from typing import Any

from camac_dra.utils.errors import PlantError

KEEP_TRYING = 600.0  # seconds
_PAUSE = 2.0  # seconds between attempts
_START = 10.0  # seconds that the shell may take to start or to end
# systemd signals every process of a unit, so the signals are ignored; children inherit that. The second
# `read` returns when the pipe closes, which the kernel does however this process ends.
_SHELL = 'trap "" HUP INT QUIT TERM; echo; read -r job; read -r _; printf %s "$job" | "$@" >/dev/null'


class Guard:
    """Calls ``undo(*arguments)`` in another process once this one has ended, unless `finish` did so first.

    While it waits it is only a shell. ``undo`` must be a module's function that is safe to repeat, and its
    arguments must fit JSON.
    """

    def __init__(self, undo: Callable[..., object], *arguments: Any) -> None:
        """Return once the guard ignores signals; raise `PlantError` if it does not start."""
        self._undo, self._arguments = undo, arguments
        # -P: import from where this process does, not from whatever lies in the working directory.
        python = [sys.executable, "-P", "-c", f"from {__name__} import keep_trying; keep_trying()"]
        try:
            self._shell = subprocess.Popen(
                ["/bin/sh", "-c", _SHELL, "camac-dra-guard", *python],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.DEVNULL,
                env={**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)},
                start_new_session=True,
            )
            self._brief([undo.__module__, undo.__name__, arguments])
        except OSError as error:
            raise PlantError(
                f"the guard that removes limits after a crash must start, got: {error}"
            ) from None

    def finish(self) -> None:
        """Call ``undo`` here and end the guard. If that raises `PlantError`, the guard takes over."""
        try:
            self._undo(*self._arguments)
        except PlantError as error:
            threading.Thread(target=self._shell.communicate, daemon=True).start()  # closes the pipe
            raise PlantError(
                f"{error}. Limits are still set: a background process keeps trying to remove them for "
                f"{KEEP_TRYING / 60:g} minutes; after that, run `clean` with the same --plant"
            ) from None
        self._shell.kill()
        self._shell.communicate(timeout=_START)

    def _brief(self, job: list[Any]) -> None:
        """Wait until the shell is ready, and tell it what to do."""
        assert self._shell.stdin is not None
        assert self._shell.stdout is not None
        with selectors.DefaultSelector() as selector:
            selector.register(self._shell.stdout, selectors.EVENT_READ)
            if not selector.select(_START):
                self._shell.kill()
                raise TimeoutError(f"no sign of life within {_START:g} s")
        self._shell.stdin.write(f"{json.dumps(job)}\n".encode())
        self._shell.stdin.flush()


def keep_trying() -> None:
    """Do the job on standard input, and retry on errors for up to `KEEP_TRYING` seconds."""
    module, name, arguments = json.load(sys.stdin)
    undo, deadline = getattr(import_module(module), name), time.monotonic() + KEEP_TRYING
    while time.monotonic() < deadline:
        with contextlib.suppress(PlantError):
            undo(*arguments)
            return
        time.sleep(_PAUSE)
