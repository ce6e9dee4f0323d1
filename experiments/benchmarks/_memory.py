"""The memory of a deployment's processes."""

import importlib
from contextlib import suppress

MIB = 2**20


def private_mib() -> float:
    """Return the private memory of this process and all of Ray's."""
    psutil, total = importlib.import_module("psutil"), 0  # which Ray brings along
    for process in [psutil.Process(), *psutil.Process().children(recursive=True)]:
        with suppress(psutil.NoSuchProcess):  # a killed agent
            total += process.memory_full_info().uss
    return total / MIB
