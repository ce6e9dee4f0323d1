"""Remote folders on S3, Google Cloud Storage, or any other file system that PyArrow supports."""

import os
import re
import sys
import threading
import weakref
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from camac_dra.training.persistence.store_worker import ArrowFolder, serve
from camac_dra.utils.child_process import ChildProcess
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.files import atomic_write_bytes
from camac_dra.utils.urls import keys_in

_USE_PROVIDERS_VARIABLES = "Set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or your provider's equivalent"


def is_url(location: str) -> bool:
    """Return whether a location is a URL rather than a path."""
    return re.match(r"[A-Za-z][A-Za-z0-9+.-]+://", location) is not None


def url_below(url: str, name: str) -> str:
    """Append ``name`` to the path of a folder's URL, keeping the query string."""
    base, mark, options = url.partition("?")
    return f"{base.rstrip('/')}/{name}{mark}{options}"


def check_no_credentials(url: str, option: str, remedy: str = _USE_PROVIDERS_VARIABLES) -> None:
    """Raise `ConfigurationError` if a URL contains credentials, which would be saved with the run."""
    if keys_in(url):
        raise ConfigurationError(
            f"{option}: the URL must not contain credentials, because it is saved with the run. {remedy}"
        )


def working_copy(url: str, folder: str) -> Path:
    """Return the local path of a remote folder's copy: ``<folder>/s3/bucket/x`` for ``s3://bucket/x``."""
    parts = urlsplit(url)
    names = [parts.scheme, parts.netloc, *parts.path.split("/")]
    if sys.platform == "win32":  # HOST:PORT is not a valid folder name, and C: would restart the path
        names = [re.sub(r'[<>:"|?*\\]', "_", name) for name in names]
    return Path(folder).joinpath(*(name for name in names if name not in ("", ".", "..")))


class Store:
    """File access to a local or remote folder, given as an absolute path or a URL.

    Files are named by their path relative to the folder. Methods raise `OSError` on failure. Writes are
    atomic. A call in progress never delays process exit.
    """

    def __init__(self, location: str) -> None:
        """Open the store; raise `ValueError` for a URL that PyArrow does not support."""
        remote = is_url(location) and not location.startswith("file:")
        self._backend = StoreProcesses(location) if remote else _LocalFolder(location)
        weakref.finalize(self, self._backend.close)  # at exit, at the latest

    def names(self) -> list[str]:
        """Return the relative paths of all files, at any depth.

        Paths that could point outside the folder (absolute, or containing ``..``) are skipped.
        """
        return self._call("names")

    def read(self, name: str) -> bytes | None:
        """Return a file's content, or None if there is no such file."""
        return self._call("read", name)

    def write(self, name: str, data: bytes) -> None:
        """Write a file."""
        self._call("write", name, data)

    def delete(self, name: str) -> None:
        """Delete a file, or a folder and its contents, if it exists."""
        self._call("delete", name)

    def close(self) -> None:
        """Abort pending calls to a remote store. Any further call to a remote store raises `OSError`."""
        self._backend.close()

    def _call(self, method: str, *arguments: object) -> Any:
        return self._backend.call(method, *arguments)


class StoreProcesses:
    """A pool of child processes that run `ArrowFolder` methods on a remote folder, and can be aborted.

    Each process handles one call at a time. Processes are reused, and replaced if they die. They exit when
    `close` is called or the parent exits.

    A call to an unresponsive store blocks for minutes, and PyArrow cannot cancel it. The calling process
    cannot even exit normally: PyArrow's exit handler waits for a lock held by S3 calls
    (``S3ClientFinalizer::Finalize`` in ``s3fs.cc``), and its thread pool for pending uploads and listings.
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
            worker = ChildProcess(serve)
            self._workers.append(worker)
            return worker


class _LocalFolder(ArrowFolder):
    """A local folder, accessed without a worker process."""

    def __init__(self, location: str) -> None:
        super().__init__(location, is_url=is_url(location))

    def write(self, name: str, data: bytes) -> None:
        atomic_write_bytes(os.path.join(self.root, name), data)

    def call(self, method: str, *arguments: object) -> Any:
        return getattr(self, method)(*arguments)

    def close(self) -> None:
        """Do nothing: there are no pending calls to abort."""


class StoreHost:
    """A Ray actor that reads and writes stores on behalf of other machines.

    It is defined in this module so that the actor's process does not have to import torch.
    """

    def call(self, location: str, method: str, *arguments: object) -> object:
        """Call a method of the `Store` at ``location`` and return its result."""
        return getattr(Store(location), method)(*arguments)
