"""A child process that exchanges pickled messages with its parent, and never outlives it."""

import inspect
import os
import pickle
import subprocess
import sys
from collections.abc import Mapping
from contextlib import suppress
from typing import IO, Any, cast

from camac_dra.utils import child_main

EXIT_SECONDS = 5.0  # to wait for a killed child


class ChildProcess:
    """Runs ``serve(receive, send)`` in a new interpreter, out of reach of the terminal's Ctrl-C and hangup.

    The child exits when ``serve`` returns, and at once when the parent ends, however it ends. It loads the
    module of ``serve`` without importing the packages above it. What it prints goes to standard error.

    Attributes:
        process: the child's process.
    """

    def __init__(
        self, serve: child_main.Serve, *, variables: Mapping[str, str] | None = None, quiet: bool = False
    ) -> None:
        """Start the child, or raise `OSError`.

        Args:
            serve: a module-level function. Its arguments are the child's own ``receive`` and ``send``.
            variables: environment variables to set in the child.
            quiet: whether to discard the child's standard error.
        """
        location = serve.__module__, inspect.getfile(serve), serve.__name__
        self.process = subprocess.Popen(
            [sys.executable, "-P", child_main.__file__, *location],  # -P: its folder must not shadow modules
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL if quiet else None,
            env={**os.environ, **(variables or {})},
            start_new_session=True,
            creationflags=getattr(subprocess, "CREATE_NEW_PROCESS_GROUP", 0),  # the same, on Windows
        )
        self._to_child = cast("IO[bytes]", self.process.stdin)
        self._from_child = cast("IO[bytes]", self.process.stdout)

    def send(self, message: object) -> None:
        """Send a message. Raise `OSError` if the child has exited."""
        try:
            pickle.dump(message, self._to_child)
            self._to_child.flush()
        except ValueError as error:  # a closed pipe
            raise OSError("the child process has exited") from error

    def receive(self) -> Any:
        """Wait for the child's next message. Raise `OSError` if it exits without sending one."""
        try:
            return pickle.load(self._from_child)
        except (EOFError, ValueError, pickle.UnpicklingError) as error:
            raise OSError("the child process has exited") from error

    def close(self) -> None:
        """Kill the child, which aborts any `send` or `receive` in another thread."""
        self.process.kill()
        try:
            self.process.wait(EXIT_SECONDS)
        except subprocess.TimeoutExpired:
            return  # closing a pipe would wait for the thread that uses it
        self._from_child.close()
        with suppress(OSError):  # part of a message may be unsent
            self._to_child.close()
