"""Find the files and folders that settings name, and decide where a worker reads each."""

import glob
import hashlib
import os
import re
import time
from collections.abc import Iterable
from pathlib import Path, PurePosixPath

from camac_dra.cluster.upload.layout import Layout
from camac_dra.cluster.upload.selection import RUNS, Omission, Selection
from camac_dra.utils.upload import manifest
from camac_dra.utils.upload.manifest import PACKAGE, NamedPath, Original, digests_of

_PLACEHOLDER = re.compile(r"\{[^{}]*\}|%\d*[ds]")  # in a template of file names


def find_paths(texts: Iterable[str]) -> dict[str, Path]:
    """Return the file or folder that each text names, if it names one.

    A pattern, or an absolute path that does not exist yet, names the nearest folder around it. A folder's
    links are resolved unless they are below the current one, where the upload follows them.
    """
    paths = {}
    for text in texts:
        expanded = os.path.expanduser(text)
        if text.strip(".") and (is_input(text) or os.path.isabs(expanded)):  # "." may be a decimal point
            path = Path(os.path.abspath(expanded))
            existing = next(each for each in (path, *path.parents) if os.path.exists(each))
            if existing.is_file() or (existing.is_dir() and existing != existing.parent):
                is_below = existing.is_relative_to(Path.cwd())
                paths[text] = existing if is_below else existing.parent.resolve() / existing.name
    return paths


def is_input(text: str) -> bool:
    """Return whether ``text`` is an existing path, or a pattern with a folder that matches one."""
    path = os.path.expanduser(text)
    if os.path.exists(path):
        return True
    pattern = _PLACEHOLDER.sub("*", path)
    return os.sep in path and "\0" not in path and any(glob.iglob(pattern, recursive=True))


def data_target(file: Path) -> PurePosixPath:
    """Return the place in `PACKAGE` of a data file that is uploaded apart from its folder."""
    return PurePosixPath(PACKAGE, hashlib.sha256(os.fsencode(file)).hexdigest()[:16], file.name)


def locate_paths(paths: dict[str, Path], layout: Layout, selection: Selection) -> dict[str, NamedPath]:
    """Return the manifest's entries for the result of `find_paths`."""
    uploaded = {os.path.realpath(path): path for path in [*selection.files, *selection.folders]}
    incomplete = {  # a subfolder that is named like a credential may be data, as ``door_key`` is
        folder
        for path, omission in selection.omitted.items()
        if omission is not Omission.UNNEEDED
        and (omission is not Omission.PRIVATE or (path.is_dir() and not path.name.startswith(".")))
        for folder in (path, *path.parents)
    } - layout.targets.keys()
    entries = {}
    for text, path in paths.items():
        source = path if path in selection else uploaded.get(os.path.realpath(path))
        if path in selection.data:
            entries[text] = NamedPath(Original.marked(path), str(data_target(path)))
        elif source is not None and source not in incomplete:
            entries[text] = NamedPath(Original.marked(path), _rebased(text, layout.targets_of(source)[0]))
        elif layout.is_jobs and (targets := layout.targets_of(path)):
            entries[text] = _compared(text, path, _rebased(text, targets[0]), str(targets[0]))
        elif path.is_file() or (os.sep in text and is_input(text)):
            entries[text] = _outside(text, path)
        elif os.sep not in text and not any(path.glob("*.py")):  # the word may have another meaning: keep it
            entries[text] = _compared(text, path, text, text)
    return entries


def _outside(text: str, path: Path) -> NamedPath:
    """Return the entry of a path at which each node needs its own copy."""
    if os.path.isabs(os.path.expanduser(text)):
        folder = text
        for _ in _missing_parts(text):
            folder = os.path.dirname(folder.rstrip(os.sep))
        return _compared(text, path, text, folder)
    return _compared(text, path, _rebased(text, path), str(path))


def _compared(text: str, path: Path, local: str, compared: str) -> NamedPath:
    if not is_input(text):
        return NamedPath(Original.marked(path), local)
    digests = digests_of(path)
    edits_ns = [(path / name).stat().st_mtime_ns for name in digests or ()]
    is_edited = any(manifest.STARTED_NS < edit_ns <= time.time_ns() for edit_ns in edits_ns)
    is_output = is_edited or digests == {} or path == Path.cwd() / RUNS
    return NamedPath(Original.marked(path), local, compared, digests, is_output)


def _rebased(text: str, target: Path | PurePosixPath) -> str:
    """Return ``text`` with its existing part replaced by ``target``, or as it is if that is the same path."""
    rebased = target.joinpath(*_missing_parts(text))
    return text if Path(text) == Path(rebased) else str(rebased) + "/" * text.endswith(os.sep)


def _missing_parts(text: str) -> tuple[str, ...]:
    path = Path(os.path.abspath(os.path.expanduser(text)))
    return path.relative_to(next(each for each in (path, *path.parents) if os.path.exists(each))).parts
