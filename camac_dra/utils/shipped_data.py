"""Find the data files that were shipped to this node with a run; `utils.shipping` sends them."""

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
    """Return the name under which a data file is shipped: a hash of its path, plus its suffix."""
    return hashlib.sha256(os.fsencode(path)).hexdigest()[:16] + Path(path).suffix
