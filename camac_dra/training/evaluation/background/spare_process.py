"""Child processes that work ahead on spare cores, while their parent does something else."""

import os
import pickle
import sys
import weakref
from collections.abc import Callable
from typing import Any

import cloudpickle

from camac_dra.utils.child_main import Serve
from camac_dra.utils.child_process import ChildProcess
from camac_dra.utils.machine import keep_freed_memory

_ONE_THREAD = dict.fromkeys(("OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS"), "1")


def start_child(serve: Serve) -> ChildProcess:
    """Start a quiet child with one thread and this process's import path, or raise `OSError`."""
    variables = {**_ONE_THREAD, "PYTHONPATH": os.pathsep.join(map(str, sys.path))}
    return ChildProcess(serve, variables=variables, quiet=True)


def plan_in_child[T](job: Callable[[], T]) -> Callable[[], T]:
    """Begin a ``job`` that `can_send` in a child, and return a function that waits for its result.

    If the child fails, that function runs the job itself, so errors are raised in this process. The child
    ends when the function is discarded.
    """
    try:
        child = start_child(_run_job)
        child.send(cloudpickle.dumps(job))  # as bytes, or this would wait for the child's imports
    except OSError:
        return job

    def result() -> T:
        try:
            return child.receive()
        except OSError:
            return job()

    weakref.finalize(result, child.close)
    return result


def _run_job(receive: Callable[[], Any], send: Callable[[object], None]) -> None:
    keep_freed_memory()
    send(pickle.loads(receive())())
