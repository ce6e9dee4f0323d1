"""Choose the files of the user's folders that are uploaded, within a limit on their size."""

from __future__ import annotations

import logging
import math
import os
import stat
from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence, Set
from dataclasses import dataclass, field
from enum import Enum
from fnmatch import fnmatchcase
from pathlib import Path

from camac_dra.utils.errors import format_some_names
from camac_dra.utils.upload.ignore_rules import IgnoreRules
from camac_dra.utils.upload.user_code import OWN_PACKAGE

MAX_BYTES = 90 * 2**20  # they pass through the memory of Ray's head
BLOCK_BYTES = 4096  # the least that a file counts, which also limits their number
UNNEEDED_NAMES = (".git", ".gitignore", ".rayignore", ".*_cache", "__pycache__", "*.pyc")
# Besides hidden files. Ray's launcher leaves its private key and configuration in the home folder.
CREDENTIAL_NAMES = (
    *(
        "*.pem",
        "*.key",
        "*.key.*",
        "*.p8",
        "*.p12",
        "*.pfx",
        "*.ppk",
        "*.jks",
        "*.keystore",
        "*.keytab",
        "*.kdbx",
    ),
    *("id_rsa*", "id_dsa*", "id_ecdsa*", "id_ed25519*", "*_key", "*private_key*", "api_key*", "key.json"),
    *("*credentials*", "secret.*", "secrets.*", "client_secret*", "token.*", "auth_token", "*.env", "_netrc"),
    *("service*account*.json", "*accesskeys.csv", "rootkey.csv", "kaggle.json", "kubeconfig*", "*.tfstate*"),
    "ray_bootstrap_*",
)
CREDENTIAL_FOLDERS = ("secrets", "credentials")
RUNS = "runs"  # in the current folder
# The contents that mark a run, a virtual environment and a conda environment.
GENERATED_CONTENTS = (("provenance.json", "config.yaml"), ("pyvenv.cfg",), ("conda-meta",))

logger = logging.getLogger(__name__)


class Omission(Enum):
    """Why a file or folder stays behind, in words for the user."""

    UNNEEDED = "as unneeded"
    PRIVATE = "as hidden files or credentials"
    GENERATED = "as runs or virtual environments"
    IGNORED = "because of .gitignore or .rayignore"
    TOO_LARGE = "because of the size limit"


@dataclass
class Selection:
    """Files with their sizes in bytes, the folders that hold them, and the outermost paths left out.

    ``data`` has the data files that are uploaded apart from any folder.
    """

    files: dict[Path, int] = field(default_factory=dict)
    folders: set[Path] = field(default_factory=set)
    omitted: dict[Path, Omission] = field(default_factory=dict)
    data: dict[Path, int] = field(default_factory=dict)

    def __contains__(self, path: Path) -> bool:
        return path in self.files or path in self.folders

    def __len__(self) -> int:
        return len(self.files) + len(self.folders)

    def add(self, other: Selection) -> None:
        """Include the files, folders and omissions of ``other``."""
        self.files |= other.files
        self.folders |= other.folders
        self.omitted |= other.omitted

    def omitted_for(self, reason: Omission) -> list[Path]:
        """Return the paths that are left out for ``reason``."""
        return [
            path for path, omission in self.omitted.items() if omission is reason and path not in self.data
        ]

    def describe_omitted(self) -> list[str]:
        """Return a line for each reason for which files are left out that a worker might need."""
        omitted = {reason: self.omitted_for(reason) for reason in Omission if reason is not Omission.UNNEEDED}
        return [
            f"Not uploaded, {reason.value}: {format_some_names(map(str, paths))}"
            for reason, paths in omitted.items()
            if paths
        ]


def select_files(roots: Collection[Path], code: Set[Path], wanted: Set[Path], data: Set[Path]) -> Selection:
    """Return the files to upload, and warn of any that are left out for their size.

    Args:
        roots: the folders to search.
        code: the files of the user's modules, which no rule excludes. The folders around them stay excluded.
        wanted: the files and whole folders to upload from the roots, unless a rule excludes them. A hidden
            file or a credential is uploaded only if it is listed itself.
        data: the scenario's data files, which are uploaded from anywhere.
    """
    selection = Selection()
    for root in roots:
        inner = [other for other in roots if other != root and other.is_relative_to(root)]
        own_code = {path for path in code if not any(map(path.is_relative_to, inner))}
        selection.add(_Walk(own_code, wanted).root(root))
    too_large = [f"{path} (too many files)" for path in selection.omitted_for(Omission.TOO_LARGE)]
    selection.data = {file: file.stat().st_size for file in data if file not in selection}
    too_large += _fit(selection, roots, code, [data, wanted])
    if too_large:
        logger.warning(
            "Not uploaded, since the limit is %s: %s. Other nodes can read these only from a shared folder, "
            "or from their own copy at a path that the settings name. List what they do not need in "
            ".rayignore",
            size_text(MAX_BYTES),
            format_some_names(too_large),
        )
    return selection


def _is_credential(path: Path) -> bool:
    has_usual_name = any(fnmatchcase(path.name.lower(), name) for name in CREDENTIAL_NAMES)
    return (has_usual_name and not os.path.isdir(path)) or path.parent.name.lower() in CREDENTIAL_FOLDERS


def standard_omission(path: Path) -> Omission | None:
    """Return why ``path`` stays behind by default in any project, or None if it may be uploaded."""
    if any(map(path.match, UNNEEDED_NAMES)) or path == OWN_PACKAGE:
        return Omission.UNNEEDED
    if (
        path.name.startswith(".")
        or _is_credential(path)
        or (path.is_symlink() and _is_credential(path.resolve()))
    ):
        return Omission.PRIVATE
    is_generated = os.path.isdir(path) and (
        path == Path.cwd() / RUNS
        or any(all(os.path.exists(path / name) for name in names) for names in GENERATED_CONTENTS)
    )
    return Omission.GENERATED if is_generated else None


def size_text(size: int) -> str:
    """Return a number of bytes in KiB or MiB, rounded up."""
    return f"{math.ceil(size / 2**20):,} MiB" if size >= 2**23 else f"{math.ceil(size / 2**10):,} KiB"


class _TooManyFilesError(Exception):
    """A folder cannot fit into the upload, whatever the sizes of its files."""


class _Walk:
    """A search of one root that follows links, and takes only the code from a subfolder of too many files."""

    def __init__(self, code: Set[Path], wanted: Set[Path]) -> None:
        self._code = code
        self._wanted = code | wanted
        self._towards_code = _with_parents(code)
        self._towards_wanted = _with_parents(self._wanted)

    def root(self, root: Path) -> Selection:
        selection = Selection(folders={root})
        above = IgnoreRules.above(root)
        rules = (above or IgnoreRules()).inside(root)
        inherited = Omission.IGNORED if above is None else None
        for path in _children(root):
            part = Selection()
            try:
                self._visit(path, rules, inherited, {root}, part)
            except _TooManyFilesError:
                part = Selection()
                _Walk(self._code, set())._visit(path, rules, inherited, {root}, part)
                part.omitted[path] = Omission.TOO_LARGE
            selection.add(part)
        return selection

    def _visit(
        self,
        path: Path,
        rules: IgnoreRules,
        inherited: Omission | None,
        entered: set[Path],
        selection: Selection,
    ) -> None:
        try:
            status = path.stat()
        except OSError:  # a broken link, or a file that was just deleted
            return
        is_folder = stat.S_ISDIR(status.st_mode)
        omission = self._omission(path, status.st_mode, rules) or inherited
        if omission is not None and path not in self._towards_code:
            selection.omitted[path] = omission
        elif not is_folder:
            selection.files[path] = status.st_size
        elif (real := path.resolve()) not in entered:
            selection.folders.add(path)
            inner = rules.inside(path)
            for child in _children(path):
                self._visit(child, inner, omission, entered | {real}, selection)
        if len(selection) > MAX_BYTES // BLOCK_BYTES:
            raise _TooManyFilesError

    def _omission(self, path: Path, mode: int, rules: IgnoreRules) -> Omission | None:
        is_folder = stat.S_ISDIR(mode)
        is_wanted = path in self._towards_wanted or not self._wanted.isdisjoint(path.parents)
        is_uploadable = (is_folder or stat.S_ISREG(mode)) and os.access(path, os.R_OK) and _is_portable(path)
        if not is_wanted or not is_uploadable:
            return Omission.UNNEEDED
        omission = standard_omission(path)
        if omission is Omission.PRIVATE and (
            rules.includes_by_name(path) or (path in self._wanted and not is_folder)
        ):
            omission = None
        return omission or (Omission.IGNORED if rules.ignores(path, is_folder=is_folder) else None)


def _children(folder: Path) -> list[Path]:
    try:
        return sorted(folder.iterdir())
    except OSError:
        return []


def _with_parents(paths: Iterable[Path]) -> set[Path]:
    return {parent for path in paths for parent in (path, *path.parents)}


def _is_portable(path: Path) -> bool:
    """Return whether Ray's archives can hold the name: it has no backslash, and is valid UTF-8."""
    return not any(character == "\\" or "\ud800" <= character <= "\udfff" for character in path.name)


def _fit(
    selection: Selection, roots: Collection[Path], code: Set[Path], preferred: Sequence[Set[Path]]
) -> list[str]:
    """Omit the largest groups of files until the rest fit, and return their descriptions.

    The ``code`` always stays. The ``preferred`` files come next, in their order, and then other Python files.
    The remaining files of one type below one subfolder form a group, so that a simulator which reads them all
    fails instead of running on a part.
    """
    sizes = selection.files | selection.data
    groups: dict[tuple[int, Path], list[Path]] = defaultdict(list)
    for file in sizes.keys() - code:
        rank = next((rank for rank, files in enumerate(preferred) if file in files), None)
        if rank is None:
            groups[len(preferred) + (file.suffix != ".py"), _pattern_of(file, roots)].append(file)
        else:
            groups[rank, file].append(file)
    costs = {key: sum(max(sizes[file], BLOCK_BYTES) for file in files) for key, files in groups.items()}
    remaining = MAX_BYTES - sum(sizes[file] for file in sizes.keys() & code)
    descriptions = []
    for key in sorted(groups, key=lambda key: (key[0], costs[key], key[1])):
        if costs[key] <= remaining:
            remaining -= costs[key]
            continue
        files = groups[key]
        descriptions.append(f"{files[0] if len(files) == 1 else key[1]} ({size_text(costs[key])})")
        for file in files:
            selection.data.pop(file, None)
            selection.files.pop(file, None)
            selection.omitted[file] = Omission.TOO_LARGE
    return descriptions[::-1]


def _pattern_of(file: Path, roots: Collection[Path]) -> Path:
    root = next(parent for parent in file.parents if parent in roots)
    top, *below = file.relative_to(root).parts
    return (root / top / "**" if below else root) / f"*{file.suffix}"
