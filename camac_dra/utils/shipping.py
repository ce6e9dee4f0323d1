"""What travels with a run to the other nodes of a cluster: this package, the user's modules, and data files.

All of it goes as ``py_modules`` of Ray's runtime environment, so nodes need no shared folder.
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
from camac_dra.utils.shipped_data import local_copy as local_copy

MOST_BYTES = 90 * 2**20  # of data files; they pass through the memory of Ray's head

logger = logging.getLogger(__name__)


@contextmanager
def packed(files: Iterable[str] = ()) -> Iterator[list[str]]:
    """Yield the ``py_modules`` of a run that reads these files; they exist until the block ends."""
    with tempfile.TemporaryDirectory() as folder:
        data = Path(folder) / DATA
        room = MOST_BYTES
        for file in sorted(set(files), key=os.path.getsize):
            room -= os.path.getsize(file)
            if room < 0:
                rule = f"only {MOST_BYTES // 2**20} MiB of data travel with a run"
                logger.warning("%s must be at this path on every node: %s (gzip helps)", file, rule)
                continue
            with output_errors(data):
                data.mkdir(exist_ok=True)
                shutil.copyfile(file, data / shipped_name(file))
        yield [*code_here(), *([str(data)] if data.exists() else [])]


def data_files(config: Config) -> list[str]:
    """Return the paths of the files that a configuration's problem is read from."""

    def among(value: Any) -> list[str]:
        if isinstance(value, Mapping):
            return [file for part in value.values() for file in among(part)]
        return [value] if isinstance(value, str) and os.path.isfile(value) else []

    return among(config.environment.model_dump(include={"dynamics", "topology_options"}))


def data_digests(config: Config) -> dict[str, str]:
    """Return the SHA-256 of each of those files, by path."""
    digests = {}
    for path in data_files(config):
        with open(path, "rb") as file:
            digests[path] = hashlib.file_digest(file, "sha256").hexdigest()
    return digests


def replaced(settings: Any, paths: Mapping[str, str]) -> Any:
    """Return nested settings with other values in place of these paths."""
    if isinstance(settings, Mapping):
        return {name: replaced(value, paths) for name, value in settings.items()}
    return paths.get(settings, settings) if isinstance(settings, str) else settings


def code_here() -> list[str]:
    """Return the folder of this package, and the modules that were imported from the user's own folders:
    the current one and that of the running script.
    """
    found = {str(Path(__file__).parents[1])}
    own = {Path.cwd(), Path(sys.path[0]).absolute()}
    for name, module in sys.modules.copy().items():
        file = getattr(module, "__file__", None) or next(iter(getattr(module, "__path__", ())), None)
        if file is not None and "." not in name and name not in ("__main__", "__mp_main__"):
            path = Path(file)
            path = path.parent if path.name == "__init__.py" else path
            if path.parent in own and (path.suffix == ".py" or path.is_dir()):
                found.add(str(path))
    return sorted(found)
