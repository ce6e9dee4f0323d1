"""Tells a worker that cannot be built from one that is lost, and describes its error.

A replacement for a lost worker may succeed. One whose constructor has raised would only raise again.
"""

import re
import traceback

import ray
from ray.exceptions import ObjectLostError, RayActorError, RayTaskError

from camac_dra.cluster.nodes import node_name
from camac_dra.utils.errors import BusError, WorkerStartError

_LOSSES = (RayActorError, ObjectLostError, BusError)  # of other processes, which a constructor may call
_HEADER = re.compile(r"^.*(?:Traceback \(most recent call last\):|\(pid=\d+, ip=.*)\n", re.MULTILINE)
_ADDRESS = re.compile(r"\(pid=\d+, ip=([^,)]+)")  # in Ray's version of the header
_FRAME = re.compile(r'^  File "(.+)", line (\d+)', re.MULTILINE)
_EXCEPTION = re.compile(r"^\w.*?(?=\n\n|\s*\Z)", re.MULTILINE | re.DOTALL)  # frames are indented
_WRAPPERS = ("camac_dra.", "ray.")
_FRAMEWORK = re.compile(r"^<|^python/ray/|-packages[/\\]ray[/\\]|[/\\](camac_dra|importlib)[/\\]")
_LIBRARY = re.compile(r"[/\\](lib(64)?/python3[\w.]*|Lib|site-packages|dist-packages)[/\\]")


def constructor_failure(role: str, error: BaseException) -> WorkerStartError | None:
    """Describe Ray's ``error`` of a call if the actor's constructor has raised; None if something was lost.

    ``role`` names the actor, such as ``worker 2``.
    """
    if not (isinstance(error, RayActorError) and error.actor_init_failed):
        return None
    return remote_failure(role, error.args[0])


def remote_failure(role: str, error: RayTaskError) -> WorkerStartError | None:
    """Describe the ``error`` of a call that builds an actor's parts; None if something was lost."""
    if isinstance(error.cause, _LOSSES):
        return None
    if isinstance(error.cause, WorkerStartError):  # of the actor's own workers
        return error.cause
    address = _ADDRESS.search(str(error))
    return _failure(role, address[1] if address else "its node", str(error))


def local_failure(role: str, error: BaseException) -> WorkerStartError:
    """Describe the ``error`` with which this Ray actor has failed to build its parts."""
    return _failure(role, ray.util.get_node_ip_address(), "".join(traceback.format_exception(error)))


def _failure(role: str, address: str, trace: str) -> WorkerStartError:
    names = {node["NodeManagerAddress"]: node_name(node) for node in ray.nodes()}
    return WorkerStartError(
        f"{role} failed to start on {names.get(address, address)}: {original_error(trace)}. Check that "
        "this node has the same files and packages as the main process, and that several processes can "
        "run your code at once"
    )


def original_error(trace: str) -> str:
    """Return the user's exception in a formatted traceback, with its file and line if it has any.

    Only the text keeps an exception's frames and causes on the way from another process.
    """
    blocks = [
        (exception[0], _FRAME.findall(block))
        for block in _HEADER.split(trace)[1:]
        if (exception := _EXCEPTION.search(block))
    ]
    originals = [block for block in blocks if not block[0].startswith(_WRAPPERS)]
    message, frames = (originals or blocks or [(trace, [])])[-1]
    message = " ".join(message.split()).removeprefix("camac_dra.utils.errors.").rstrip(".")
    outside = [frame for frame in frames if not _FRAMEWORK.search(frame[0])]
    own = [frame for frame in outside if not _LIBRARY.search(frame[0])]
    if not outside:
        return message
    file, line = (own or outside)[-1]
    return f"{message} ({file}, line {line})"
