"""A disk cache for the results of baselines, with one JSON file per result.

The key covers the problem's settings and data, this package's code and shipped weights, and the versions of
the numerical libraries. A cache that is damaged or cannot be written only costs time. Processes may share it.
"""

import hashlib
import importlib.metadata
import json
import os
import platform
from contextlib import suppress
from dataclasses import fields, is_dataclass
from functools import cache
from pathlib import Path
from typing import Any

import numpy as np

import camac_dra
from camac_dra.config.code_settings import find_code_settings, iter_strings
from camac_dra.config.schema import Config
from camac_dra.environment.dynamics.queues import CostUnit
from camac_dra.environment.score_metric import ScoreMetric
from camac_dra.training.evaluation.episodes import EvaluationResult, Reference
from camac_dra.training.evaluation.ledger import Ledger
from camac_dra.utils.errors import OutputError
from camac_dra.utils.files import atomic_write_bytes
from camac_dra.utils.shop import Schedule, Shop
from camac_dra.utils.timeline import Calendar, Timeline
from camac_dra.utils.upload.local_files import local_copy
from camac_dra.utils.upload.manifest import file_digest

FOLDER_VARIABLE = "CAMAC_DRA_CACHE_DIR"  # an empty value disables the cache
MAX_BYTES = 64 * 2**20  # beyond this total, the least recently used results are deleted
PACKAGE = Path(camac_dra.__file__).parent

_LIBRARIES = ("numpy", "scipy", "highspy", "pandas", "pyarrow", "networkx", "torch")
_CLASSES = (EvaluationResult, Reference, Ledger, CostUnit, ScoreMetric, Schedule, Shop, Timeline, Calendar)
_RECORDS = {record.__name__: record for record in _CLASSES}
_FILE_PATTERN = "[0-9a-f]" * 64 + ".json"

Result = EvaluationResult | Reference


def cache_folder() -> Path | None:
    """Return the folder of the cached results, or None if the cache is disabled or has no location."""
    if (chosen := os.environ.get(FOLDER_VARIABLE)) is not None:
        return Path(chosen) / "baselines" if chosen else None
    root = os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")
    return Path(root) / "camac-dra" / "baselines" if os.path.isabs(root) else None


def uses_own_code(config: Config) -> bool:
    """Return whether the baselines run code from outside this package, which no cache key can cover."""
    return any(not setting.startswith("model.") for setting in find_code_settings(config))


def problem_digest(config: Config) -> str | None:
    """Return a digest of the settings and data files that the baselines depend on.

    Returns None if the problem uses the user's own code, or if a data file cannot be read.
    """
    if uses_own_code(config):
        return None
    settings = config.model_dump(include={"environment", "coordination"})
    try:
        paths = [local_copy(os.path.expanduser(text)) for text in iter_strings(settings)]
        data = [file_digest(path) for path in paths if os.path.isfile(path)]
        return _digest([settings, data, config.training.evaluation_episodes, config.training.evaluation_seed])
    except OSError, TypeError, ValueError:  # the latter two: a setting is not plain data
        return None


def cache_file(config: Config, label: str) -> Path | None:
    """Return the cache file for the result called ``label``, or None if the result must not be cached."""
    folder = cache_folder()
    if folder is None or (problem := problem_digest(config)) is None or (code := _code_digest()) is None:
        return None
    return folder / f"{_digest([label, problem, code])}.json"


def load(file: Path) -> Result | None:
    """Return the result in a cache file, or None if the file is missing or damaged."""
    try:
        entry = json.loads(file.read_bytes())
        if entry["checksum"] != _digest([file.stem, entry["result"]]):
            return None
        result = _decode(entry["result"])
    except OSError, ValueError, TypeError, KeyError, RecursionError:
        return None
    with suppress(OSError):
        os.utime(file)
    return result


def store(file: Path, result: Result) -> None:
    """Write a result atomically and keep the cache within `MAX_BYTES`. Write errors are ignored."""
    plain = _encode(result)
    data = json.dumps({"checksum": _digest([file.stem, plain]), "result": plain}).encode()
    if len(data) <= MAX_BYTES:
        with suppress(OutputError, OSError):
            atomic_write_bytes(file, data)
            _evict(file.parent)


def _evict(folder: Path) -> None:
    """Delete the least recently used results until the rest fit into `MAX_BYTES`."""
    statuses = {}
    for file in folder.glob(_FILE_PATTERN):
        with suppress(FileNotFoundError):  # another process deleted it
            statuses[file] = file.stat()
    total = 0
    for file in sorted(statuses, key=lambda file: statuses[file].st_mtime_ns, reverse=True):
        total += statuses[file].st_size
        if total > MAX_BYTES:
            file.unlink(missing_ok=True)


# Keys


def _digest(value: Any) -> str:
    return hashlib.sha256(json.dumps(value).encode()).hexdigest()


def _code_digest() -> str | None:
    """Return a digest of this package's files and of the libraries' versions.

    Returns None if either is unknown, or if the files changed after the package was imported.
    """
    try:
        files, contents = _package_contents(PACKAGE)
        statuses = [file.stat() for file in files]
        versions = _versions()
    except OSError, importlib.metadata.PackageNotFoundError:
        return None
    # Copying tools may preserve a file's mtime, but not its ctime.
    edited = any(max(status.st_mtime, status.st_ctime) > camac_dra._IMPORT_TIME for status in statuses)
    return None if edited or not files else _digest([contents, versions])


@cache
def _package_contents(package: Path) -> tuple[list[Path], str]:
    """Return the files of a package, and a digest of their names and contents."""
    files = sorted(file for file in package.rglob("*") if "__pycache__" not in file.parts and file.is_file())
    return files, _digest([(file.relative_to(package).as_posix(), file_digest(file)) for file in files])


@cache
def _versions() -> list[str]:
    return [platform.python_version(), platform.machine(), *map(importlib.metadata.version, _LIBRARIES)]


# Results as plain data


def _encode(value: Any) -> Any:
    """Convert a result to JSON values. A container becomes a pair of its type's name and its contents."""
    if is_dataclass(value):
        parts = {each.name: _encode(getattr(value, each.name)) for each in fields(value)}
        return [type(value).__name__, parts]
    if isinstance(value, np.ndarray):
        return ["array", {"dtype": value.dtype.name, "values": value.tolist()}]
    if isinstance(value, dict):
        return ["dict", {name: _encode(part) for name, part in value.items()}]
    if isinstance(value, tuple):
        return ["tuple", [_encode(part) for part in value]]
    return value.item() if isinstance(value, np.generic) else value


def _decode(value: Any) -> Any:
    """Invert `_encode`."""
    if not isinstance(value, list):
        return value
    kind, contents = value
    if kind == "array":
        return np.array(contents["values"], contents["dtype"])
    if kind == "tuple":
        return tuple(map(_decode, contents))
    parts = {name: _decode(part) for name, part in dict(contents).items()}
    return parts if kind == "dict" else _RECORDS[kind](**parts)
