"""The files that a configuration names, and their digests."""

from __future__ import annotations

import glob
import hashlib
import os
from collections.abc import Mapping
from contextlib import suppress
from itertools import chain, islice
from pathlib import Path
from typing import Any

from camac_dra.utils.code_files import code_digests
from camac_dra.utils.imports import CODE_SETTINGS
from camac_dra.utils.schema import Config
from camac_dra.utils.upload.manifest import MAX_COMPARED_FILES, file_digest
from camac_dra.utils.upload.texts import possible_paths


def data_files(config: Config) -> list[str]:
    """Return the paths of the data files, such as traces and graphs, that the environment reads."""
    return _find_files(config.environment.model_dump(include={"dynamics", "topology_options"}))


def data_digests(config: Config) -> dict[str, str]:
    """Return the SHA-256 digest of each data file of a configuration, by path."""
    return {path: file_digest(path) for path in data_files(config)}


def input_digests(config: Config) -> dict[str, str]:
    """Return the digests of a configuration's data files, its `option_paths` and its code, by path."""
    options = {}
    for path in option_paths(config):
        with suppress(OSError):  # unreadable, or a temporary file
            options[path] = _listing_digest(path) if os.path.isdir(path) else file_digest(path)
    return options | data_digests(config) | code_digests(config)


def _listing_digest(folder: str) -> str:
    names = sorted({*glob.glob("*", root_dir=folder)} - {"__pycache__"})
    return hashlib.sha256(repr(names).encode()).hexdigest()


def option_paths(config: Config) -> dict[str, int]:
    """Return the files and folders that the options of the user's code name, with their times of change.

    The contents of folders and the matches of patterns are included, except hidden ones. Any may be outputs.
    """
    times = {}
    for text in possible_paths([config.value_at(name) for name in chain(*CODE_SETTINGS.values())]):
        path = os.path.expanduser(text)
        if not path.strip("./*") or "\0" in path:  # a decimal point, a separator or a wildcard
            continue
        inside = os.path.join(glob.escape(path), "**") if os.path.isdir(path) else path
        named = os.path.dirname(path) if "*" in path else path  # a pattern's folder shows new matches
        for found in (named, *islice(glob.iglob(inside, recursive=True), MAX_COMPARED_FILES)):
            if (os.path.isfile(found) or os.path.isdir(found)) and "__pycache__" not in found:
                with suppress(OSError):
                    times[os.path.normpath(found)] = os.stat(found).st_mtime_ns
    return times


def _find_files(value: Any) -> list[str]:
    if isinstance(value, Mapping):
        return [file for part in value.values() for file in _find_files(part)]
    return [os.fspath(value)] if isinstance(value, str | Path) and os.path.isfile(value) else []


def replaced(settings: Any, paths: Mapping[str, str]) -> Any:
    """Return a copy of nested settings with new file paths. ``paths`` maps each old path to its new one."""
    if isinstance(settings, Mapping):
        return {name: replaced(value, paths) for name, value in settings.items()}
    return paths.get(settings, settings) if isinstance(settings, str) else settings
