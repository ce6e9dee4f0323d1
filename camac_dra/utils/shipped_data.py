"""Find this node's copies of the data files that the driver sent to the cluster.

The files are sent by `utils.shipping`.
"""

from __future__ import annotations

import hashlib
import os
from importlib.util import find_spec
from pathlib import Path

DATA = "_camac_dra_data"  # folder of shipped data files; it is on each node's import path


def local_copy(path: str) -> str:
    """Return the path of this node's shipped copy of a data file, or ``path`` if there is no such copy."""
    spec = find_spec(DATA)
    for folder in (spec and spec.submodule_search_locations) or ():
        if (copy := Path(folder) / shipped_name(path)).is_file():
            return str(copy)
    return path


def shipped_name(path: str) -> str:
    """Return the file name to use for a data file's copy on the cluster's nodes.

    The name is a hash of the original path, followed by the original file extension.
    """
    return hashlib.sha256(os.fsencode(path)).hexdigest()[:16] + Path(path).suffix
