"""Ship this package, the user's modules and data files to the other nodes of a cluster.

Everything is sent through the ``py_modules`` option of Ray's runtime environment, so the nodes do not need a
shared folder.
"""

from __future__ import annotations

import hashlib
import logging
import os
import shutil
import sys
import tempfile
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from camac_dra.utils.file_handler import output_errors
from camac_dra.utils.schema import Config
from camac_dra.utils.shipped_data import DATA, shipped_name

MAX_BYTES = 90 * 2**20  # of data files; they pass through the memory of Ray's head

logger = logging.getLogger(__name__)


@contextmanager
def packed(files: Iterable[str] = ()) -> Iterator[list[str]]:
    """Prepare the local code and the data ``files`` to be sent to a cluster's nodes.

    Yields the list of paths to pass as ``py_modules`` in Ray's runtime environment.

    The data files are copied to a temporary folder, which is deleted when the block ends.
    """
    with tempfile.TemporaryDirectory() as folder:
        data = Path(folder) / DATA
        remaining = MAX_BYTES
        for file in sorted(set(files), key=os.path.getsize):
            remaining -= os.path.getsize(file)
            if remaining < 0:
                reason = f"at most {MAX_BYTES // 2**20} MiB of data are uploaded with a run"
                logger.warning(
                    "%s must exist at this path on every node, because %s. Compressing it with gzip may help",
                    file,
                    reason,
                )
                continue
            with output_errors(data):
                data.mkdir(exist_ok=True)
                shutil.copyfile(file, data / shipped_name(file))
        yield [*find_local_code(), *([str(data)] if data.exists() else [])]


def data_files(config: Config) -> list[str]:
    """Return the paths of the data files, such as traces and graphs, that the environment reads."""
    return _find_files(config.environment.model_dump(include={"dynamics", "topology_options"}))


def data_digests(config: Config) -> dict[str, str]:
    """Return the SHA-256 digest of each data file of a configuration, by path."""
    return {path: _digest(path) for path in data_files(config)}


def option_digests(config: Config) -> dict[str, str]:
    """Return the digests of the files that a factory gets in training or validation, which may be outputs."""
    problem = config.environment
    paths = _find_files(problem.factory_options) + _find_files(problem.validation_options)
    return {path: _digest(path) for path in paths if os.access(path, os.R_OK)}


def _find_files(value: Any) -> list[str]:
    if isinstance(value, Mapping):
        return [file for part in value.values() for file in _find_files(part)]
    return [os.fspath(value)] if isinstance(value, str | Path) and os.path.isfile(value) else []


def _digest(path: str) -> str:
    with open(path, "rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def replaced(settings: Any, paths: Mapping[str, str]) -> Any:
    """Return a copy of nested settings in which each file path in ``paths`` is replaced.

    ``paths`` maps each old path to its new path.
    """
    if isinstance(settings, Mapping):
        return {name: replaced(value, paths) for name, value in settings.items()}
    return paths.get(settings, settings) if isinstance(settings, str) else settings


def find_local_code() -> list[str]:
    """Return the paths of this package and of the user's imported modules.

    A module is included if it is located in the current folder or in the main script's folder.
    """
    paths_to_ship = {str(Path(__file__).parents[1])}
    user_folders = {Path.cwd(), Path(sys.path[0]).absolute()}
    for name, module in sys.modules.copy().items():
        file = getattr(module, "__file__", None) or next(iter(getattr(module, "__path__", ())), None)
        if file is not None and "." not in name and name not in ("__main__", "__mp_main__"):
            path = Path(file)
            path = path.parent if path.name == "__init__.py" else path
            if path.parent in user_folders and (path.suffix == ".py" or path.is_dir()):
                paths_to_ship.add(str(path))
    return sorted(paths_to_ship)
