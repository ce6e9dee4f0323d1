"""Remote folders: S3, Google Cloud Storage, and whatever else PyArrow opens."""

from __future__ import annotations

import os
import re
import sys
import weakref
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from camac_dra.training.runs.store_processes import StoreProcesses
from camac_dra.training.runs.store_worker import ArrowFolder
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.file_handler import atomic_write_bytes


def is_url(place: str) -> bool:
    """Return whether a place is a URL rather than a path."""
    return re.match(r"[A-Za-z][A-Za-z0-9+.-]+://", place) is not None


def url_below(url: str, name: str) -> str:
    """Return the URL of an entry of a folder, with the folder's options."""
    base, mark, options = url.partition("?")
    return f"{base.rstrip('/')}/{name}{mark}{options}"


def refuse_password(url: str, option: str) -> None:
    """Raise `ConfigurationError` if a URL has a password, which a run would record with its command."""
    if re.match(r"[^/]*//[^/?]*:[^?]*@", url) or re.search(
        r"(?i)[?&][\w-]*(sig|token|secret|key|password)", url
    ):
        raise ConfigurationError(
            f"{option}: must not contain keys, since runs record their command; set AWS_ACCESS_KEY_ID and "
            "AWS_SECRET_ACCESS_KEY, or the like for your storage"
        )


def working_copy(url: str, folder: str) -> Path:
    """Return the place under ``folder`` for a local copy of what a URL names: ``runs/s3/bucket/prefix``."""
    parts = urlsplit(url)
    names = [parts.scheme, parts.netloc, *parts.path.split("/")]
    if sys.platform == "win32":  # HOST:PORT is no folder's name there, and C: would restart the path
        names = [re.sub(r'[<>:"|?*\\]', "_", name) for name in names]
    return Path(folder).joinpath(*(name for name in names if name not in ("", ".", "..")))


class Store:
    """The files below a URL or an absolute path, by their relative names. Methods raise `OSError`.

    A file is written whole or not at all. A call that is under way never delays the exit of the process.
    """

    def __init__(self, place: str) -> None:
        """Open it; raise `ValueError` for a URL that PyArrow does not know."""
        remote = is_url(place) and not place.startswith("file:")
        self._backend = StoreProcesses(place) if remote else _LocalFolder(place)
        weakref.finalize(self, self._backend.close)  # at exit, at the latest

    def names(self) -> list[str]:
        """Return the names of all files, at any depth, except names that would lead out of a folder."""
        return self._call("names")

    def read(self, name: str) -> bytes | None:
        """Return a file's content, or None if there is no such file."""
        return self._call("read", name)

    def write(self, name: str, data: bytes) -> None:
        """Write a file."""
        self._call("write", name, data)

    def delete(self, name: str) -> None:
        """Delete a file, or a folder with all that is in it, if it is there."""
        self._call("delete", name)

    def close(self) -> None:
        """Give up the calls to a remote store that are under way, and refuse later ones."""
        self._backend.close()

    def _call(self, method: str, *arguments: object) -> Any:
        return self._backend.call(method, *arguments)


class _LocalFolder(ArrowFolder):
    """A folder of this machine, which needs no other process."""

    def __init__(self, place: str) -> None:
        super().__init__(place, is_url=is_url(place))

    def write(self, name: str, data: bytes) -> None:
        atomic_write_bytes(os.path.join(self.root, name), data)

    def call(self, method: str, *arguments: object) -> Any:
        return getattr(self, method)(*arguments)

    def close(self) -> None:
        """Do nothing: no call is left to give up."""


class StoreHost:
    """Works on stores for processes on other machines, as a Ray actor. It is here so as not to load torch."""

    def call(self, place: str, method: str, *arguments: object) -> object:
        """Return what a method of the `Store` at ``place`` returns."""
        return getattr(Store(place), method)(*arguments)
