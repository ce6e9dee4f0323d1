"""Child processes that make the calls to a remote store, so that those calls can be aborted.

A call to an unresponsive store blocks for minutes, and PyArrow cannot cancel it. The calling process cannot
even exit normally while the call is pending, for two reasons:

- PyArrow's exit handler waits for a lock held by S3 calls (``S3ClientFinalizer::Finalize`` in ``s3fs.cc``).
- PyArrow's thread pool waits for pending uploads and listings.
"""

import threading
from typing import Any

from camac_dra.training.persistence import store_worker
from camac_dra.utils.child_process import ChildProcess


class StoreProcesses:
    """A pool of child processes that run `ArrowFolder` methods on a remote folder.

    Each process handles one call at a time. Processes are reused, and replaced if they die. They exit when
    `close` is called or the parent exits.
    """

    def __init__(self, url: str) -> None:
        """Start one worker process and open the URL in it. Raise PyArrow's error if opening fails."""
        self._url = url
        self._lock = threading.Lock()
        self._workers: list[ChildProcess] = []
        self._idle: list[ChildProcess] = []
        self._closed = False
        try:
            self.call("open")
        except BaseException:
            self.close()
            raise

    def call(self, method: str, *arguments: object) -> Any:
        """Call an `ArrowFolder` method in a worker process, and return the result.

        The method's exceptions are re-raised here. If the worker process dies, `OSError` is raised.
        """
        worker = self._acquire()
        try:
            worker.send((self._url, method, arguments))
            reply = worker.receive()
        except OSError as error:
            worker.close()
            raise OSError("the helper process that accesses the run's storage has exited") from error
        except BaseException:
            worker.close()  # its reply must not reach the next caller
            raise
        with self._lock:
            self._idle.append(worker)
        if isinstance(reply, Exception):
            raise reply
        return reply

    def close(self) -> None:
        """Kill the processes; pending and later calls raise `OSError`."""
        with self._lock:
            self._closed = True
        for worker in self._workers:
            worker.close()

    def _acquire(self) -> ChildProcess:
        with self._lock:
            if self._closed:
                raise OSError("the connection to the run's storage is already closed")
            while self._idle:
                worker = self._idle.pop()
                if worker.process.poll() is None:
                    return worker
                worker.close()
            worker = ChildProcess(store_worker.serve)
            self._workers.append(worker)
            return worker
