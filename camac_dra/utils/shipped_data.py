"""Find this node's copies of the data files that the driver sent to the cluster.

The files are sent by `utils.shipping`.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Iterable, Iterator
from importlib.util import find_spec
from pathlib import Path

DATA = "_camac_dra_data"  # folder of shipped data files; it is on each node's import path


def local_copy(path: str) -> str:
    """Return the path of this node's shipped copy of a data file, or ``path`` if there is no such copy."""
    return next(local_copies([path]))


def local_copies(paths: Iterable[str]) -> Iterator[str]:
    """Yield the `local_copy` of each path, searching the import path only once."""
    spec = find_spec(DATA)
    folders = list((spec and spec.submodule_search_locations) or ())
    for path in paths:
        copies = (Path(folder) / shipped_name(path) for folder in folders)
        yield next((str(copy) for copy in copies if copy.is_file()), path)


def shipped_name(path: str) -> str:
    """Return the file name to use for a data file's copy on the cluster's nodes.

    The name is a hash of the original path, followed by the original file extension.
    """
    return hashlib.sha256(os.fsencode(path)).hexdigest()[:16] + Path(path).suffix
