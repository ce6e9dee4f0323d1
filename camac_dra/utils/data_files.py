"""The files that a configuration names, and their digests."""

import glob
import hashlib
import os
import stat
from collections.abc import Mapping
from contextlib import suppress
from itertools import chain, islice
from pathlib import Path
from typing import Any

from camac_dra.utils.code_files import code_digests, paths_in_code
from camac_dra.utils.imports import CODE_SETTINGS
from camac_dra.utils.schema import Config
from camac_dra.utils.upload.manifest import MAX_COMPARED_BYTES, MAX_COMPARED_FILES, file_digest
from camac_dra.utils.upload.texts import possible_paths


def data_files(config: Config) -> list[str]:
    """Return the paths of the data files, such as traces and graphs, that the environment reads."""
    return _find_files(config.environment.model_dump(include={"dynamics", "topology_options"}))


def data_digests(config: Config) -> dict[str, str]:
    """Return the SHA-256 digest of each data file of a configuration, by path."""
    return {path: file_digest(path) for path in data_files(config)}


def input_digests(config: Config) -> dict[str, str]:
    """Return the digests of a configuration's data files, its options' files and its code, by path."""
    return option_digests(config) | data_digests(config) | code_digests(config)


def option_digests(config: Config) -> dict[str, str]:
    """Return the digests of the files and folders that the user's code or its options name, by path.

    The contents of folders and the matches of patterns are included, except hidden ones. Any may be outputs.
    If these exceed `MAX_COMPARED_BYTES`, only their sizes count.
    """
    digests = {}
    options = [config.value_at(name) for name in chain(*CODE_SETTINGS.values())]
    for text in sorted({*possible_paths(options), *paths_in_code(config)}):
        found = _paths_named_by(os.path.expanduser(text))
        is_large = len(found) > 1 and sum(status.st_size for status in found.values()) > MAX_COMPARED_BYTES
        for path, status in found.items():
            with suppress(OSError):  # unreadable, or a temporary file
                if stat.S_ISDIR(status.st_mode) and os.listdir(path):  # an empty one awaits outputs
                    digests[path] = _listing_digest(path)
                elif stat.S_ISREG(status.st_mode):
                    digests[path] = str(status.st_size) if is_large else file_digest(path)
    return digests


def _paths_named_by(text: str) -> dict[str, os.stat_result]:
    if not text.strip("./*") or "\0" in text:  # a decimal point, a separator or a wildcard
        return {}
    if text.isidentifier() and glob.glob("*.py", root_dir=text):  # a word such as "test" resembles a package
        return {}
    inside = os.path.join(glob.escape(text), "**") if os.path.isdir(text) else text
    named = os.path.dirname(text) if "*" in text else text  # a pattern's folder shows new matches
    found = {}
    for path in (named, *islice(glob.iglob(inside, recursive=True), MAX_COMPARED_FILES)):
        if "__pycache__" not in path:
            with suppress(OSError):
                found[os.path.normpath(path)] = os.stat(path)
    return found


def _listing_digest(folder: str) -> str:
    names = sorted({*glob.glob("*", root_dir=folder)} - {"__pycache__"})
    return hashlib.sha256(repr(names).encode()).hexdigest()


def _find_files(value: Any) -> list[str]:
    if isinstance(value, Mapping):
        return [file for part in value.values() for file in _find_files(part)]
    return [os.fspath(value)] if isinstance(value, str | Path) and os.path.isfile(value) else []


def replaced(settings: Any, paths: Mapping[str, str]) -> Any:
    """Return a copy of nested settings with new file paths. ``paths`` maps each old path to its new one."""
    if isinstance(settings, Mapping):
        return {name: replaced(value, paths) for name, value in settings.items()}
    return paths.get(settings, settings) if isinstance(settings, str) else settings
