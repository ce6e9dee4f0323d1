"""A worker's view of the driver's files. In any other process, paths stay as they are."""

from __future__ import annotations

import copy
import os
import socket
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum, auto
from functools import cache
from importlib.util import find_spec
from pathlib import Path, PurePath
from typing import Any

from camac_dra.utils.errors import ConfigurationError, format_some_names
from camac_dra.utils.upload.manifest import (
    MAX_COMPARED_BYTES,
    MAX_COMPARED_FILES,
    PACKAGE,
    Manifest,
    NamedPath,
    digests_of,
    source_digest,
)

_COPY_AGAIN = (
    "Copy it to every node again, or keep it in the folder that is uploaded. If it is an output, name a path "
    "in that folder or on a shared disk"
)


class Severity(Enum):
    """The consequence of a `Difference`."""

    ERROR = auto()  # other contents
    ERROR_ON_USE = auto()  # a missing or extra file, which this node may never read
    WARNING = auto()  # an output, or a folder that has no file in common with the driver's


@dataclass(frozen=True)
class Difference:
    """How a node's own file or folder differs from the driver's."""

    text: str
    severity: Severity

    def error(self, node: str) -> ConfigurationError:
        """Return the error that ends the run."""
        return ConfigurationError(f"On {node}: {self.text}")


class Upload:
    """The upload that this process has received."""

    def __init__(self, package: Path, working_directory: Path) -> None:
        self._package = package
        self._working_directory = working_directory
        self.manifest = Manifest.read(package)
        self._differences: dict[str, Difference | None] = {}
        self._source_digests: dict[str, str | None] = {}

    def link_omitted(self) -> None:
        """Link what stayed behind into the working directory, if this node shares it with the driver."""
        since_ns = self.manifest.created_ns
        shared = [folder.path for folder in self.manifest.folders if folder.is_shared(since_ns)]
        for path, original in self.manifest.omitted.items():
            if any(map(Path(original.path).is_relative_to, shared)) and original.is_shared(since_ns):
                with suppress(OSError):  # another worker was first
                    (self._working_directory / path).symlink_to(original.path)

    def local_path(self, text: str) -> str:
        """Return the path at which this process finds what ``text`` names on the driver."""
        if (named := self.manifest.paths.get(text)) is None:
            return text
        _raise_for(self.difference(text))
        is_absolute = os.path.isabs(os.path.expanduser(text))
        is_original = is_absolute and named.original.is_shared(self.manifest.created_ns)
        return text if is_original or named.local == text else self._absolute(named.local)

    def difference(self, text: str) -> Difference | None:
        """Compare one of the manifest's paths with the driver's, once."""
        if text not in self._differences:
            self._differences[text] = self._compare(self.manifest.paths[text])
        return self._differences[text]

    def module_difference(self, module: str) -> Difference | None:
        """Compare an installed top-level module with the driver's, once. Python reports a missing one."""
        if module in self.manifest.installed and module not in self._source_digests:
            self._source_digests[module] = source_digest(module)
        if self._source_digests.get(module) in (None, self.manifest.installed.get(module)):
            return None
        text = f"the installed {module} differs from the driver's. Install the same version on every node"
        return Difference(text, Severity.ERROR)

    def _absolute(self, path: str) -> str:
        base = self._package.parent if path.startswith(f"{PACKAGE}/") else self._working_directory
        return os.path.join(base, os.path.expanduser(path))

    def _compare(self, named: NamedPath) -> Difference | None:
        if named.compared is None:
            return None
        path = Path(self._absolute(named.compared))
        is_at_original = os.path.realpath(path) == os.path.realpath(named.original.path)
        if is_at_original and named.original.is_shared(self.manifest.created_ns):
            return None
        if (difference := _compare_contents(path, named.digests)) and named.is_output:
            text = f"{path} differs from the driver's, but counts as an output, since this run has changed it"
            return Difference(text, Severity.WARNING)
        return difference


def _compare_contents(path: Path, expected: dict[str, str] | None) -> Difference | None:
    if expected is None or (digests := digests_of(path)) is None:
        limits = f"{MAX_COMPARED_FILES:,} files or {MAX_COMPARED_BYTES // 2**30} GiB"
        return Difference(f"{path} exceeds {limits}, and was not compared", Severity.WARNING)
    if changed := [name for name in digests if expected.get(name, digests[name]) != digests[name]]:
        text = f"{path / changed[0]} differs from the driver's file. {_COPY_AGAIN}"
        return Difference(text, Severity.ERROR)
    if "." in expected.keys() - digests.keys():
        return Difference(f"{path} is missing or unreadable. {_COPY_AGAIN}", Severity.ERROR_ON_USE)
    if unmatched := format_some_names(sorted(digests.keys() ^ expected.keys())):
        text = f"{path} differs from the driver's folder: only one of the two has {unmatched}"
        if digests.keys() & expected.keys():
            return Difference(f"{text}. {_COPY_AGAIN}", Severity.ERROR_ON_USE)
        return Difference(text, Severity.WARNING)
    return None


def _raise_for(difference: Difference | None) -> None:
    if difference is not None and difference.severity is not Severity.WARNING:
        raise difference.error(socket.gethostname())


@cache
def received_upload() -> Upload | None:
    """Return this process's upload, if it is a cluster's worker. The first call links what stayed behind."""
    spec = find_spec(PACKAGE)
    if spec is None or not spec.submodule_search_locations:
        return None
    # Ray's shell has entered the working directory; the user's code may have left it since.
    upload = Upload(Path(spec.submodule_search_locations[0]), Path(os.environ.get("PWD") or Path.cwd()))
    upload.link_omitted()
    return upload


def differences() -> list[Difference]:
    """Compare all that the settings name and that was not uploaded with the driver's."""
    if (upload := received_upload()) is None:
        return []
    files = map(upload.difference, upload.manifest.paths)
    modules = map(upload.module_difference, upload.manifest.installed)
    return list(dict.fromkeys(filter(None, [*files, *modules])))


def prepare_import(name: str) -> None:
    """Link the files that the code with a dotted ``name`` may read, and check it if it is installed.

    Raises:
        ConfigurationError: this node has another version of the code than the driver.
    """
    if (upload := received_upload()) is not None:
        _raise_for(upload.module_difference(name.partition(".")[0]))


def local_copy(path: str) -> str:
    """Return the path at which this process finds a file or folder that the settings name.

    Raises:
        ConfigurationError: it was not uploaded, and this node's own is missing or differs from the driver's.
    """
    upload = received_upload()
    return path if upload is None else upload.local_path(path)


def with_local_paths(options: Any) -> Any:
    """Return nested options for the user's code, with the `local_copy` of each path in them."""
    if received_upload() is None:
        return options
    if isinstance(options, str):
        return local_copy(options)
    if isinstance(options, PurePath):
        return type(options)(local_copy(str(options)))
    if isinstance(options, dict):
        result = copy.copy(options)
        result.update((name, with_local_paths(value)) for name, value in options.items())
        return result
    if type(options) in (list, tuple, set, frozenset):
        return type(options)(map(with_local_paths, options))
    return options
