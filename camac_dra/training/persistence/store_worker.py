"""PyArrow file operations on a store, and the worker script that runs them for `StoreProcesses`.

The script avoids importing ``camac_dra``, because that import would triple the script's start-up time.
"""

from __future__ import annotations

import os
import pickle
import queue
import signal
import threading
import traceback
from contextlib import suppress
from pathlib import PurePath
from typing import Any, BinaryIO


class ArrowFolder:
    """Accesses a folder through PyArrow, directly in the calling process.

    The folder is given as a URL or an absolute path. The methods correspond to those of `Store`.
    """

    def __init__(self, location: str, *, is_url: bool) -> None:
        from pyarrow import fs  # imported late, to keep command start-up fast

        self._fs, root = fs.FileSystem.from_uri(location) if is_url else (fs.LocalFileSystem(), location)
        self.root = root.rstrip("/")
        self._selector = fs.FileSelector(self.root, allow_not_found=True, recursive=True)

    def names(self) -> list[str]:
        """Return the relative paths of all files, skipping any path that is absolute or contains ``..``."""
        entries = self._fs.get_file_info(self._selector)
        names = [info.path[len(self.root) + 1 :] for info in entries if info.is_file]
        return [name for name in names if not PurePath(name).anchor and ".." not in PurePath(name).parts]

    def read(self, name: str) -> bytes | None:
        """Return a file's content, or None if there is no such file."""
        try:
            with self._fs.open_input_stream(f"{self.root}/{name}", compression=None) as file:
                return file.read()
        except FileNotFoundError:
            return None

    def write(self, name: str, data: bytes) -> None:
        """Write a file, atomically only if the folder is in an object store such as S3."""
        with self._fs.open_output_stream(f"{self.root}/{name}", compression=None) as file:
            file.write(data)

    def delete(self, name: str) -> None:
        """Delete a file or a folder, if it exists."""
        path = f"{self.root}/{name}"
        with suppress(FileNotFoundError):
            (self._fs.delete_file if self._fs.get_file_info(path).is_file else self._fs.delete_dir)(path)


def _serve(requests: queue.SimpleQueue[Any], replies: BinaryIO) -> None:
    """Answer the parent process's requests by calling `ArrowFolder` methods, until this process ends.

    Each request is a tuple ``(url, method, arguments)``. The reply is the method's result, or the exception
    that it raised.
    """
    folder = None
    while True:
        url, method, arguments = requests.get()
        try:
            folder = folder or ArrowFolder(url, is_url=True)
            reply = None if method == "open" else getattr(folder, method)(*arguments)
        except Exception as error:  # noqa: BLE001 (raised in the parent)
            reply = error
        pickle.dump(reply, replies)
        replies.flush()


def _receive(source: BinaryIO, requests: queue.SimpleQueue[Any]) -> None:
    """Put the parent process's requests in the queue.

    When the parent exits, end this process immediately, even if a store call is in progress.
    """
    try:
        while True:
            requests.put(pickle.load(source))
    finally:
        os._exit(0)


def _main() -> None:
    # Slurm and systemd signal every process of a job, and the parent has yet to upload its last checkpoint.
    for name in ("SIGINT", "SIGTERM", "SIGHUP"):
        if hasattr(signal, name):
            signal.signal(getattr(signal, name), signal.SIG_IGN)
    replies = os.fdopen(os.dup(1), "wb")
    os.dup2(2, 1)  # the AWS client logs to standard output
    source = os.fdopen(os.dup(0), "rb")
    with open(os.devnull, "rb") as null:  # on Windows, loading a library can hang while a thread reads stdin
        os.dup2(null.fileno(), 0)
    requests: queue.SimpleQueue[Any] = queue.SimpleQueue()
    threading.Thread(target=_receive, args=(source, requests), daemon=True).start()
    try:
        _serve(requests, replies)
    except BrokenPipeError:
        pass  # the parent has ended
    except Exception:  # noqa: BLE001 (the parent only learns that this process has ended)
        traceback.print_exc()
    os._exit(1)  # a normal exit could wait for PyArrow


if __name__ == "__main__":
    _main()
