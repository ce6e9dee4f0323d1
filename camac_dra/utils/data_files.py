"""The data files that a configuration names, and their digests."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from camac_dra.utils.schema import Config
from camac_dra.utils.upload.manifest import file_digest


def data_files(config: Config) -> list[str]:
    """Return the paths of the data files, such as traces and graphs, that the environment reads."""
    return _find_files(config.environment.model_dump(include={"dynamics", "topology_options"}))


def data_digests(config: Config) -> dict[str, str]:
    """Return the SHA-256 digest of each data file of a configuration, by path."""
    return {path: file_digest(path) for path in data_files(config)}


def option_digests(config: Config) -> dict[str, str]:
    """Return the digests of the files that a factory gets in training or validation, which may be outputs."""
    problem = config.environment
    paths = _find_files(problem.factory_options) + _find_files(problem.validation_options)
    return {path: file_digest(path) for path in paths if os.access(path, os.R_OK)}


def _find_files(value: Any) -> list[str]:
    if isinstance(value, Mapping):
        return [file for part in value.values() for file in _find_files(part)]
    return [os.fspath(value)] if isinstance(value, str | Path) and os.path.isfile(value) else []


def replaced(settings: Any, paths: Mapping[str, str]) -> Any:
    """Return a copy of nested settings in which each file path in ``paths`` is replaced.

    ``paths`` maps each old path to its new path.
    """
    if isinstance(settings, Mapping):
        return {name: replaced(value, paths) for name, value in settings.items()}
    return paths.get(settings, settings) if isinstance(settings, str) else settings
