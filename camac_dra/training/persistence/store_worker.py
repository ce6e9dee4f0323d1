"""PyArrow file operations on a store, and the function that runs them for `StoreProcesses`.

This module avoids importing ``camac_dra``, because that import would triple a worker's start-up time.
"""

import signal
from collections.abc import Callable
from contextlib import suppress
from pathlib import PurePath
from typing import Any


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


def serve(receive: Callable[[], Any], send: Callable[[object], None]) -> None:
    """Answer the parent process's requests by calling `ArrowFolder` methods, until this process ends.

    Each request is a tuple ``(url, method, arguments)``. The reply is the method's result, or the exception
    that it raised.
    """
    # Slurm and systemd signal every process of a job, and the parent has yet to upload its last checkpoint.
    for name in ("SIGINT", "SIGTERM", "SIGHUP"):
        if hasattr(signal, name):
            signal.signal(getattr(signal, name), signal.SIG_IGN)
    folder = None
    while True:
        url, method, arguments = receive()
        try:
            folder = folder or ArrowFolder(url, is_url=True)
            reply = None if method == "open" else getattr(folder, method)(*arguments)
        except Exception as error:  # noqa: BLE001 (raised in the parent)
            reply = error
        send(reply)
