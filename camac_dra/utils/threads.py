"""Running a blocking call in a thread, so that the caller can stop waiting for it."""

import threading
from collections.abc import Callable
from concurrent.futures import Future


def in_thread[Result](work: Callable[[], Result]) -> Future[Result]:
    """Start ``work`` in a daemon thread and return its future."""
    future: Future[Result] = Future()

    def run() -> None:
        try:
            future.set_result(work())
        except Exception as error:  # noqa: BLE001 (raised in the caller)
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return future
