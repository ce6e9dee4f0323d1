"""Memory measurement for a deployment's processes."""

import importlib
from contextlib import suppress

MIB = 2**20


def private_mib() -> float:
    """Return the private memory of this process and its children, including Ray's, in MiB."""
    psutil = importlib.import_module("psutil")  # bundled with Ray
    total = 0
    for process in [psutil.Process(), *psutil.Process().children(recursive=True)]:
        with suppress(psutil.NoSuchProcess):  # a killed agent
            total += process.memory_full_info().uss
    return total / MIB
