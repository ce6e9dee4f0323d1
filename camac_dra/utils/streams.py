"""Wrappers for standard output and error that keep a failed write from stopping the program."""

import errno
import os
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

# ValueError: the stream was closed. RuntimeError: a signal handler writes during another write.
_WRITE_ERRORS = (OSError, ValueError, RuntimeError)


class TolerantStream:
    """An output stream wrapper that never raises an error when a write fails.

    The text of a failed write is dropped, and the error is recorded. Later writes are still attempted, so a
    log continues once its disk has free space again.
    """

    def __init__(self, stream: Any, errors: dict[int | None, Exception] | None = None) -> None:
        """Wrap ``stream``.

        ``errors`` is the dict in which to record write errors, keyed by errno. By default, a new dict is
        used. The `buffer` property passes this wrapper's dict, so that text and binary writes are recorded
        together.
        """
        self._stream = stream
        self._errors = {} if errors is None else errors
        self._is_terminal = self.isatty()  # cached, since isatty() is false after a hangup

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)

    @property
    def buffer(self) -> TolerantStream:
        """The underlying binary stream."""
        return TolerantStream(self._stream.buffer, self._errors)

    def isatty(self) -> bool:
        """Return whether the stream is an open terminal."""
        try:
            return bool(self._stream.isatty())
        except AttributeError, ValueError:
            return False

    def write(self, data: Any) -> int:
        """Write ``data`` if possible, and return its length."""
        self._attempt("write", data)
        return len(data)

    def writelines(self, lines: Iterable[Any]) -> None:
        """Write each of ``lines`` if possible."""
        for line in lines:
            self.write(line)

    def flush(self) -> None:
        """Flush the stream if possible."""
        self._attempt("flush")

    def loss(self) -> Exception | None:
        """Return a write error that should be reported to the user, or None if there is none.

        A full disk is one such error. Errors that only mean that the reader has gone away are ignored. These
        occur with ``| head`` or a closed terminal, for example.
        """
        reader_closed = {errno.EPIPE, errno.ECONNRESET} | ({errno.EIO} if self._is_terminal else set())
        if sys.platform == "win32":
            reader_closed.add(errno.EINVAL)  # Windows reports a closed pipe this way
        return next((error for number, error in self._errors.items() if number not in reader_closed), None)

    def release(self) -> None:
        """Flush the stream and, if a write has failed, redirect the stream to the null device.

        Python flushes the stream again at exit. Without the redirection, that flush could fail too and
        change the exit code to 120.
        """
        self.flush()
        if self._errors:
            with suppress(AttributeError, OSError, ValueError), open(os.devnull, "wb") as null:
                os.dup2(null.fileno(), self._stream.fileno())

    def _attempt(self, method: str, *arguments: Any) -> None:
        try:
            getattr(self._stream, method)(*arguments)
        except _WRITE_ERRORS as error:
            self._errors.setdefault(getattr(error, "errno", None), error)


@contextmanager
def tolerant_output() -> Iterator[TolerantStream]:
    """Make ``sys.stdout`` and ``sys.stderr`` a `TolerantStream` during the block, and yield the first."""
    with _tolerant("stdout") as stdout, _tolerant("stderr"):
        yield stdout


@contextmanager
def _tolerant(name: str) -> Iterator[TolerantStream]:
    # If the shell closed the stream (``>&-``), the next file opened would take its descriptor and its output.
    original = getattr(sys, name) or open(os.devnull, "w", encoding="utf-8")  # noqa: SIM115 (until exit)
    stream = TolerantStream(original)
    setattr(sys, name, stream)
    try:
        yield stream
    finally:
        stream.release()
        setattr(sys, name, original)
