"""A worker's view of the driver's files. In any other process, paths stay as they are."""

import os
import pickle
import socket
import sys
from dataclasses import dataclass
from enum import Enum, auto
from functools import cache
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from camac_dra.utils.errors import ConfigurationError, format_some_names
from camac_dra.utils.upload.manifest import FILE, LIMITS, PACKAGE, Manifest, digests_of
from camac_dra.utils.upload.texts import map_paths
from camac_dra.utils.upload.user_code import source_digest

_COPY_AGAIN = (
    "Copy it to every node and name it by its absolute path, or move it where it is uploaded. If it is an "
    "output, name a path that is uploaded or on a shared disk"
)


class Severity(Enum):
    """The consequence of a `Difference`."""

    ERROR = auto()  # other contents
    ERROR_ON_USE = auto()  # a missing or extra file, which this node may never read
    WARNING = auto()  # an output, or a folder that is too large to compare


@dataclass(frozen=True)
class Difference:
    """How a node's own file or folder differs from the driver's."""

    text: str
    severity: Severity

    def error(self, node: str) -> ConfigurationError:
        """Return the error that ends the run."""
        return ConfigurationError(f"On {node}: {self.text}")


class Upload:
    """This process's upload. It extends the import path and, on a shared disk, enters the original folder."""

    def __init__(self, package: Path, working_directory: Path) -> None:
        self._package = package
        self._working_directory = working_directory
        self.manifest: Manifest = pickle.loads((package / FILE).read_bytes())  # it came with the code
        folders, created_ns = self.manifest.folders, self.manifest.created_ns
        self.is_in_place = bool(folders) and all(folder.is_shared(created_ns) for folder in folders)
        self.difference = cache(self._compare)
        self._source_digest = cache(source_digest)
        if self.is_in_place:
            os.chdir(folders[0].path)
            sys.path[:0] = [*self.manifest.import_roots, os.getcwd()]
        else:
            sys.path[:0] = map(self._absolute, self.manifest.import_roots.values())

    def local_path(self, text: str) -> str:
        """Return this process's path for the driver's path ``text``."""
        named = self.manifest.paths.get(text)
        if named is None or self._is_original(text):
            return text
        _raise_for(self.difference(text))
        return text if named.local == text else self._absolute(named.local)

    def absolute_path(self, text: str) -> str:
        """Return the `local_path` in a form that survives a change of folder, as in Ray Tune's trials."""
        if text not in self.manifest.paths:
            return text
        start = self.manifest.folders[0].path if self.is_in_place else self._working_directory
        return os.path.join(start, os.path.expanduser(self.local_path(text)))

    def module_difference(self, module: str) -> Difference | None:
        """Compare an installed top-level module with the driver's, once. Python reports a missing one."""
        expected = self.manifest.installed
        if module not in expected or self._source_digest(module) in (None, expected[module]):
            return None
        text = f"the installed {module} differs from the driver's. Install the same version on every node"
        return Difference(text, Severity.ERROR)

    def _is_original(self, text: str) -> bool:
        """Return whether ``text`` leads to the driver's own file here."""
        is_reached = self.is_in_place or os.path.isabs(os.path.expanduser(text))
        return is_reached and self.manifest.paths[text].original.is_shared(self.manifest.created_ns)

    def _absolute(self, path: str) -> str:
        base = self._package.parent if path.startswith(f"{PACKAGE}/") else self._working_directory
        return os.path.join(base, os.path.expanduser(path))

    def _compare(self, text: str) -> Difference | None:
        """Compare one of the manifest's paths with the driver's."""
        named = self.manifest.paths[text]
        if named.compared is None or self._is_original(text):
            return None
        path = Path(named.original.path)
        digests = digests_of(Path(self._absolute(named.compared)))
        if (difference := _compare_digests(path, digests, named.digests)) and named.is_output:
            return Difference(f"{path} differs from the driver's, but counts as an output", Severity.WARNING)
        return difference


def _compare_digests(
    path: Path, digests: dict[str, str] | None, expected: dict[str, str] | None
) -> Difference | None:
    if expected is None or digests is None:
        return Difference(f"{path} exceeds {LIMITS}, and was not compared", Severity.WARNING)
    if changed := [name for name in digests if expected.get(name, digests[name]) != digests[name]]:
        text = f"{path / changed[0]} differs from the driver's file. {_COPY_AGAIN}"
        return Difference(text, Severity.ERROR)
    if "." in expected.keys() - digests.keys():
        return Difference(f"{path} is missing or unreadable. {_COPY_AGAIN}", Severity.ERROR_ON_USE)
    if unmatched := format_some_names(sorted(digests.keys() ^ expected.keys())):
        text = f"{path} differs from the driver's folder: only one of the two has {unmatched}"
        return Difference(f"{text}. {_COPY_AGAIN}", Severity.ERROR_ON_USE)
    return None


def _raise_for(difference: Difference | None) -> None:
    if difference is not None and difference.severity is not Severity.WARNING:
        raise difference.error(socket.gethostname())


@cache
def received_upload() -> Upload | None:
    """Return this process's upload, if it is a cluster's worker. The first call enters it."""
    spec = find_spec(PACKAGE)
    if spec is None or not spec.submodule_search_locations:
        return None
    # Ray's shell has entered the working directory; the user's code may have left it since.
    return Upload(Path(spec.submodule_search_locations[0]), Path(os.environ.get("PWD") or Path.cwd()))


def differences() -> list[Difference]:
    """Compare all that the settings name and that was not uploaded with the driver's."""
    if (upload := received_upload()) is None:
        return []
    files = map(upload.difference, upload.manifest.paths)
    modules = map(upload.module_difference, upload.manifest.installed)
    return list(dict.fromkeys(filter(None, [*files, *modules])))


def missing_files() -> list[str]:
    """Describe the driver's files that this process cannot see, with a line for each reason."""
    upload = received_upload()
    return [] if upload is None or upload.is_in_place else upload.manifest.omitted


def check_installed(name: str) -> None:
    """Check the code with a dotted ``name``, if it is installed instead of uploaded.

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
    return path if upload is None else upload.absolute_path(path)


def with_local_paths(options: Any) -> Any:
    """Return nested options for the user's code, with this process's path for each of the driver's.

    A text that is valid as it is stays unchanged, since it may be a word that only resembles a path.
    """
    upload = received_upload()
    return options if upload is None else map_paths(options, upload.local_path)


if find_spec(PACKAGE) is not None:  # before Ray unpickles an actor's arguments, which imports the user's code
    received_upload()
