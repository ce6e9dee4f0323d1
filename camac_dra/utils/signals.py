"""Handling of the stop signals: Ctrl-C (SIGINT), SIGTERM, and terminal hangup (SIGHUP).

Normally, a first signal asks for a clean stop and a second signal forces an immediate stop. However, a single
hangup sends SIGHUP twice: once from the shell and once from the kernel. SIGHUP is therefore ignored if any
signal has already arrived. Under ``nohup``, SIGHUP is always ignored.
"""

import _thread
import signal
import sys
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from types import FrameType

HANGUP: tuple[int, ...] = (signal.SIGHUP,) if hasattr(signal, "SIGHUP") else ()  # Windows has none

_received_by_block: dict[object, list[int]] = {}  # one entry per active `handling` block


@contextmanager
def handling(numbers: Iterable[int], handler: Callable[[int], None]) -> Iterator[list[int]]:
    """Call ``handler`` whenever one of the signals in ``numbers`` arrives during the block.

    Yields a live list of the signals received so far, including signals handled by nested `handling` blocks.
    Only the main thread can receive signals, so no handlers are installed in other threads.
    """
    received: list[int] = []
    if not _in_main_thread():
        yield received
        return

    def receive(number: int, frame: FrameType | None) -> None:
        if number in HANGUP and received:
            return
        for each in _received_by_block.values():
            each.append(number)
        handler(number)

    handled = [each for each in numbers if each not in HANGUP or signal.getsignal(each) is not signal.SIG_IGN]
    _received_by_block[receive] = received
    try:
        with preserve_handlers(handled):
            for number in handled:
                signal.signal(number, receive)
            yield received
    finally:
        del _received_by_block[receive]


@contextmanager
def preserve_handlers(numbers: Iterable[int]) -> Iterator[None]:
    """Save the handlers of the signals in ``numbers``, and restore them when the block ends."""
    with ExitStack() as stack:
        for number in numbers if _in_main_thread() else ():
            before = signal.getsignal(number)  # None: it was set outside Python
            stack.callback(signal.signal, number, signal.SIG_DFL if before is None else before)
        yield


def as_ctrl_c(numbers: Iterable[int]) -> AbstractContextManager[list[int]]:
    """Treat these signals as Ctrl-C during the block, and yield a live list of those received so far."""
    return handling(numbers, _raise_sigint)


def _raise_sigint(number: int) -> None:
    if not callable(signal.getsignal(signal.SIGINT)):  # ignored, as in a script's background job
        raise KeyboardInterrupt
    signal.raise_signal(signal.SIGINT)


class Interrupter:
    """Aborts the main thread's call into a library that has no deadline, as a Ctrl-C would."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._calling = False
        self._interrupted = False

    def call[Result](self, function: Callable[[], Result]) -> Result | None:
        """Return ``function()``, or None if `interrupt_after` has aborted it."""
        self._interrupted = False
        try:
            try:
                self._calling = _in_main_thread()
                return function()
            finally:
                with self._lock:  # an interruption that has begun arrives before the outer block ends
                    self._calling = False
        except KeyboardInterrupt:
            if self._interrupted:
                return None
            raise

    def interrupt_after(self, seconds: float) -> None:
        """Abort the `call` that is in progress ``seconds`` from now, if any."""
        timer = threading.Timer(seconds, self._interrupt)
        timer.daemon = True
        timer.start()

    def _interrupt(self) -> None:
        with self._lock:
            if self._calling:
                self._interrupted = True
                if sys.platform == "win32":
                    _thread.interrupt_main()
                else:  # only a real signal ends a blocking system call
                    signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGINT)


def _in_main_thread() -> bool:
    return threading.current_thread() is threading.main_thread()
