"""Fork the workers and agents of the tests' Rays from a process that has already imported the libraries.

A new interpreter spends seconds on importing Ray, torch and SciPy, and the tests start hundreds of actors.
Each worker is still a separate process that runs Ray's own script. On a node of ``tests/tools/nodes.sh``, it
has the node's network, processes, host name and files.
"""

import atexit
import fcntl
import gc
import importlib
import json
import os
import runpy
import select
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any
from unittest import mock

from tests.bytecode_cache import reuse_bytecode
from tests.stack_cache import skip_module_searches
from tests.tools import forked_worker, light_ray, minimal_agent

ROOT = Path(__file__).resolve().parent.parent
LIBRARIES = (
    "aiohttp.web",
    "filelock",
    "fsspec",
    "google.protobuf.json_format",
    "gymnasium",
    "jsonschema",
    "networkx",
    "pandas",
    "pydantic.main",
    "requests",
    "rich.console",
    "scipy.linalg",
    "scipy.signal",
    "scipy.sparse",
    "torch",
    "torch._dynamo",
    "torch._inductor.config",
    "yaml",
)
# For the workers of a local Ray, which need not ship this package
LOCAL_MODULES = (
    "camac_dra.training.experiment",
    "hypothesis",  # workers import test modules for their classes
    "numba",
    "pytest",
)
# Imported at the first worker's request, because Ray reads its settings from that worker's environment
RAY_MODULES = (
    "ray",
    "ray.rllib.algorithms.ppo.torch.ppo_torch_learner",
    "camac_dra.rllib.runs",
    "camac_dra.deployment.runtime.deploy",
    "camac_dra.training.distributed.worker",
)
STREAMS = 3  # standard input, output and error


@contextmanager
def ray_with_forked_workers(**options: Any) -> Iterator[None]:
    """Run a local Ray during the block; ``options`` go to `start_ray`."""
    import pytest
    import ray

    from camac_dra.cluster.ray_settings import start_ray

    with fork_server([*LIBRARIES, *LOCAL_MODULES, *RAY_MODULES]) as folder:
        with light_ray.light_ray(folder), pytest.MonkeyPatch.context() as patch:
            for name, value in light_ray.WITHOUT_MONITORING.items():
                patch.setenv(name, value)
            start_ray(**options)
        try:
            yield
        finally:
            ray.shutdown()


@contextmanager
def fork_server(modules: Sequence[str]) -> Iterator[Path]:
    """Run `serve` in a child process, and yield a folder with its socket and the scripts that use it.

    The server imports ``modules``. They may include `RAY_MODULES` only if it serves one job on one node,
    because Ray reads their ids on import. Only Linux can fork torch safely; elsewhere, the folder has no
    socket.
    """
    with tempfile.TemporaryDirectory() as folder, socket.socket(socket.AF_UNIX) as listener:
        for script in (forked_worker, light_ray, minimal_agent):
            shutil.copy(script.__file__, folder)
        if sys.platform != "linux":
            yield Path(folder)
            return
        listener.bind(os.path.join(folder, forked_worker.SOCKET))
        listener.listen()
        # Ray writes a worker's process title over its command line, so that must be long enough.
        command = [sys.executable, "-m", __name__, str(listener.fileno()), " " * 200, *modules]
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
            yield Path(folder)


def serve(listener: socket.socket, modules: Sequence[str]) -> None:
    """Import ``modules``, then fork a process for each connection, until standard input closes."""
    atexit.register(os._exit, 0)  # runs last; unloading the libraries would take each worker a second
    skip_module_searches()
    _preload([name for name in modules if name not in RAY_MODULES])
    if "camac_dra" not in sys.modules:
        reuse_bytecode(ROOT / "camac_dra")
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # the kernel reaps the workers
    print("ready", flush=True)
    while sys.stdin not in select.select([listener, sys.stdin], [], [])[0]:
        connection, _ = listener.accept()
        with connection, connection.makefile() as reader:
            _, descriptors, _, _ = socket.recv_fds(connection, 1, STREAMS + len(forked_worker.NAMESPACES))
            line = reader.readline()
            if line.endswith("\n"):  # Ray may have killed the client
                request = json.loads(line)
                if "ray" in modules:
                    _preload_ray(request["environ"])
                if os.fork() == 0:
                    listener.close()
                    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
                    reports = connection if request["argv"][0] == "-m" else None
                    _enter_node(descriptors[STREAMS:], request["folder"], reports)
                    os.chdir(request["working_directory"] or ".")
                    _end_with_client(connection)
                    _run_script(descriptors[:STREAMS], request["argv"], request["environ"])
                    return
        for descriptor in descriptors:
            os.close(descriptor)


def _preload(modules: Sequence[str]) -> None:
    gc.disable()  # importing leaves little garbage, but triggers many collections
    for name in modules:
        importlib.import_module(name)
    gc.freeze()  # a collection in a worker would copy the shared pages
    gc.enable()


def _preload_ray(environ: dict[str, str]) -> None:
    """Import `RAY_MODULES` once, in the environment of a worker."""
    if "ray" in sys.modules or "RAY_JOB_ID" not in environ:
        return
    os.environ.update(environ)
    _preload(["ray"])
    import ray

    def class_id() -> ray.ActorClassID:
        return ray.ActorClassID(os.urandom(ray.ActorClassID.size()))

    # The ids of RLlib's actor classes would seed Ray's generator, and all workers would draw the same ids.
    with mock.patch("ray.actor.ActorClassID", from_random=class_id):
        _preload(RAY_MODULES)


def _enter_node(namespaces: Sequence[int], folder: str, reports: socket.socket | None) -> None:
    """Continue in the client's namespaces and working folder, if it runs on a node.

    ``reports`` receives a line with the process id on that node, and later one with the exit code.
    """
    if os.path.samefile(namespaces[0], f"/proc/self/ns/{forked_worker.NAMESPACES[0]}"):
        return
    for namespace in namespaces:
        os.setns(namespace)
    os.chdir(folder)
    if os.fork() != 0:  # only children join the node's processes
        _, status = os.wait()
        if reports:
            with suppress(OSError):  # the client died with its node
                reports.sendall(b"%d\n" % os.waitstatus_to_exitcode(status))
        os._exit(0)
    if reports:
        reports.sendall(b"%d\n" % os.getpid())


def _end_with_client(connection: socket.socket) -> None:
    """Have the kernel kill this process when its client ends, because Ray stops an agent by killing that."""
    fcntl.fcntl(connection, fcntl.F_SETOWN, os.getpid())
    fcntl.fcntl(connection, fcntl.F_SETSIG, signal.SIGKILL)
    fcntl.fcntl(connection, fcntl.F_SETFL, os.O_ASYNC)
    if select.select([connection], [], [], 0)[0]:  # it has ended already
        os._exit(0)


def _run_script(streams: Sequence[int], argv: list[str], environ: dict[str, str]) -> None:
    """Give a forked process the state of a new one, and run Ray's script or a driver's module in it."""
    import numpy as np
    import torch

    os.setpgid(0, 0)  # Ray kills a worker's whole process group
    for number, stream in enumerate(streams):
        os.dup2(stream, number)
        os.close(stream)
    # Equal generators would hide a missing seed, or weights that were never synchronised.
    np.random.seed()  # noqa: NPY002 (RLlib uses the global generator)
    torch.seed()
    os.environ.clear()
    os.environ.update(environ)
    sys.path[:0] = map(os.path.abspath, filter(None, environ.get("PYTHONPATH", "").split(os.pathsep)))
    if argv[0] == "-m":
        atexit.unregister(os._exit)  # tests read a driver's exit code and last words
        atexit.register(gc.unfreeze)  # Triton would add a report of its frozen objects as leaks
        sys.path.insert(0, os.getcwd())
        sys.argv = argv[1:]
        runpy.run_module(argv[1], run_name="__main__", alter_sys=True)
    else:
        sys.argv = argv
        runpy.run_path(argv[0], run_name="__main__")


if __name__ == "__main__":
    serve(socket.socket(fileno=int(sys.argv[1])), sys.argv[3:])
