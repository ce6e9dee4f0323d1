"""Fork the workers of the tests' Ray from a process that has already imported the libraries.

A new interpreter spends seconds on importing torch and SciPy, and the tests start hundreds of actors. Each
worker is still a separate process that runs Ray's own script. Workers with a runtime environment, and those
of any other Ray instance, start in a new interpreter.
"""

from __future__ import annotations

import gc
import importlib
import json
import os
import runpy
import select
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from tests.tools import forked_worker

ROOT = Path(__file__).resolve().parent.parent
PRELOADED = (
    "camac_dra.training.experiment",
    "pandas",  # RLlib imports this and the following
    "scipy.signal",
    "torch._dynamo",
)
# No test reads Ray's metrics, and collecting them takes a third of an idle Ray's CPU time.
WITHOUT_METRICS = {"RAY_enable_metrics_collection": "0", "REPORTER_UPDATE_INTERVAL_MS": "3600000"}


@contextmanager
def ray_with_forked_workers(**options: Any) -> Iterator[None]:
    """Run Ray during the block; ``options`` go to `start_ray`. Only Linux can fork torch safely."""
    import pytest
    import ray
    from ray._private import parameter

    from camac_dra.utils.cluster.ray_settings import start_ray

    with _server() as address:
        with pytest.MonkeyPatch.context() as patch:
            for name, value in WITHOUT_METRICS.items():
                patch.setenv(name, value)
            if sys.platform == "linux":
                script = Path(parameter.__file__).with_name("workers") / "default_worker.py"
                patch.setenv(forked_worker.RAY_SCRIPT, str(script))
                patch.setenv(forked_worker.SERVER_SOCKET, address)
                patch.setattr(
                    parameter, "RayParams", partial(parameter.RayParams, worker_path=forked_worker.__file__)
                )
            start_ray(**options)
        try:
            yield
        finally:
            ray.shutdown()


@contextmanager
def _server() -> Iterator[str]:
    """Run `serve` in a child process, and yield the path of its socket."""
    with tempfile.TemporaryDirectory() as folder, socket.socket(socket.AF_UNIX) as listener:
        address = os.path.join(folder, "socket")
        listener.bind(address)
        listener.listen()
        # Ray writes a worker's process title over its command line, so that must be long enough.
        command = [sys.executable, "-m", __name__, str(listener.fileno()), " " * 200]
        with subprocess.Popen(
            command,
            cwd=ROOT,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            pass_fds=[listener.fileno()],
            process_group=0,
        ) as server:
            listener.close()  # if the server fails, workers are refused instead of waiting
            assert server.stdout.readline() == b"ready\n", "the fork server did not start"
            yield address


def serve(listener: socket.socket) -> None:
    """Fork a worker for each connection, until standard input closes."""
    _preload()
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # the kernel reaps the workers
    print("ready", flush=True)
    while sys.stdin not in select.select([listener, sys.stdin], [], [])[0]:
        connection, _ = listener.accept()
        with connection, connection.makefile() as reader:
            _, outputs, _, _ = socket.recv_fds(connection, 1, 2)
            line = reader.readline()
            if line.endswith("\n"):  # Ray may have killed the client
                request = json.loads(line)
                _preload_ray(request["environ"])
                if os.fork() == 0:
                    listener.close()
                    _run_worker(*outputs, **request)
                    return
        for output in outputs:
            os.close(output)


def _preload() -> None:
    for name in PRELOADED:
        importlib.import_module(name)
    gc.freeze()  # a collection in a worker would copy the shared pages


def _preload_ray(environ: dict[str, str]) -> None:
    """Import Ray once, in a worker's environment, from which it reads its settings.

    RLlib must stay out: it seeds Ray's generator of ids, so that all workers would draw the same ones.
    """
    if "ray" not in sys.modules:
        os.environ.update(environ)
        importlib.import_module("ray")
        gc.freeze()


def _run_worker(stdout: int, stderr: int, argv: list[str], environ: dict[str, str]) -> None:
    """Give a forked process the state of a new one, and run Ray's worker script in it."""
    import numpy as np
    import torch

    os.setpgid(0, 0)  # Ray kills a worker's whole process group
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    os.dup2(stdout, sys.stdout.fileno())
    os.dup2(stderr, sys.stderr.fileno())
    # Equal generators would hide a missing seed, or weights that were never synchronised.
    np.random.seed()  # noqa: NPY002 (RLlib uses the global generator)
    torch.seed()
    os.environ.clear()
    os.environ.update(environ)
    sys.argv = argv
    runpy.run_path(argv[0], run_name="__main__")


if __name__ == "__main__":
    serve(socket.socket(fileno=int(sys.argv[1])))
