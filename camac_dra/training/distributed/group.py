"""Collective operations between workers, over the Gloo backend of ``torch.distributed``.

Gloo neither authenticates nor encrypts. Its ports are bound to the address of the Ray node, which is loopback
for a local Ray instance.

Each group is a ``ProcessGroupGloo`` of its own. Torch's default group is global to a process, so it is left
to the user's code, and a group that has lost a member can be replaced without affecting that code.
"""

from __future__ import annotations

import ipaddress
import os
import socket
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

import torch
from torch import distributed

from camac_dra.training.distributed.messages import Message, decode, encode
from camac_dra.utils.errors import ConfigurationError, PeerLostError

INTERFACE_VARIABLE = "GLOO_SOCKET_IFNAME"
THREADS_PER_DEVICE = 2  # as in torch's default groups
USE_LIBUV = False  # torch for Windows lacks it, and it pays off only with thousands of members

_device_arguments = [{"hostname": "127.0.0.1"}]  # where this process listens; see `listen_on`


@dataclass(frozen=True)
class Membership:
    """The members of a group, and the address at which they find each other."""

    workers: tuple[int, ...]  # worker indices, in the order of their ranks
    host: str
    port: int
    timeout: float  # seconds to wait for a silent member


def open_rendezvous(host: str) -> distributed.TCPStore:
    """Return a store in which the members of one group publish their addresses. It listens on ``host``."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    listener = socket.create_server((host, 0), family=family)  # torch would listen on all interfaces
    port = listener.getsockname()[1]
    return distributed.TCPStore(
        host,
        port,
        is_master=True,
        wait_for_workers=False,
        master_listen_fd=listener.detach(),
        use_libuv=USE_LIBUV,
    )


def listen_on(host: str) -> None:
    """Make this process's groups listen on the address ``host`` only.

    On a cluster, interfaces that the user has chosen with ``GLOO_SOCKET_IFNAME`` take precedence.

    Raises:
        ConfigurationError: this machine does not have that address or interface.
    """
    is_loopback = ipaddress.ip_address(socket.getaddrinfo(host, None)[0][4][0]).is_loopback
    interfaces = "" if is_loopback else os.environ.get(INTERFACE_VARIABLE, "")
    # Given an interface, Gloo takes its first address, which may be a public one.
    arguments = [{"interface": name} for name in interfaces.split(",") if name] or [{"hostname": host}]
    try:
        _create_devices(arguments)
    except RuntimeError as error:
        wanted = f"the interface {interfaces}" if interfaces else f"its Ray address {host}"
        raise ConfigurationError(
            f"{socket.gethostname()} cannot listen on {wanted}. Set {INTERFACE_VARIABLE} to the interface "
            "that reaches the other nodes before you run `ray start`"
        ) from error
    _device_arguments[:] = arguments


def _create_devices(arguments: list[dict[str, str]]) -> list[distributed.ProcessGroupGloo.Device]:
    return [distributed.ProcessGroupGloo.create_device(**each) for each in arguments]


def _connect(store: distributed.Store, rank: int, size: int, timeout: timedelta) -> Any:
    """Return a Gloo group. Only torch's private options can bind it to an address."""
    gloo: Any = distributed.ProcessGroupGloo
    options = gloo._Options()
    options._devices = _create_devices(_device_arguments)
    options._threads = THREADS_PER_DEVICE * len(_device_arguments)
    options._timeout = timeout
    return gloo(store, rank, size, options)


class Group:
    """One worker's connections to the other members. A group of one has none.

    If a member is lost or stays silent beyond the timeout, operations raise `PeerLostError`. The group is
    then unusable.

    Attributes:
        rank: this worker's position among the members.
        size: the number of members.
    """

    def __init__(self, membership: Membership, worker_index: int) -> None:
        """Connect to the other members, which must do the same within the timeout."""
        self.rank = membership.workers.index(worker_index)
        self.size = len(membership.workers)
        self._backend: Any = None
        if self.size == 1:
            return
        timeout = timedelta(seconds=membership.timeout)
        try:
            store = distributed.TCPStore(
                membership.host, membership.port, timeout=timeout, use_libuv=USE_LIBUV
            )
            self._backend = _connect(store, self.rank, self.size, timeout)
        except RuntimeError as error:
            raise PeerLostError(_first_line(error)) from None

    def close(self) -> None:
        """Close the connections, so that members that are waiting for this one fail at once."""
        self._backend = None

    def all_reduce(self, tensor: torch.Tensor) -> None:
        """Replace a tensor by its sum over the members, which is bit for bit the same in all of them."""
        self._run("allreduce", [tensor])

    def all_gather(self, tensor: torch.Tensor) -> torch.Tensor:
        """Return the members' tensors, stacked by rank. Their shapes must be equal."""
        gathered = tensor.expand(self.size, *tensor.shape).clone(memory_format=torch.contiguous_format)
        self._run("allgather", [list(gathered)], [tensor])
        return gathered

    def all_to_all(self, messages: Sequence[Message]) -> list[Message]:
        """Send ``messages[rank]`` to each member, and return the messages received, by rank."""
        if self.size == 1:
            return list(messages)
        parts = [encode({} if rank == self.rank else message) for rank, message in enumerate(messages)]
        sizes = torch.tensor([len(part) for part in parts])
        incoming = torch.empty_like(sizes)
        self._run("alltoall_base", incoming, sizes, [], [])
        data = torch.empty(int(incoming.sum()), dtype=torch.uint8)
        self._run("alltoall_base", data, torch.cat(parts), incoming.tolist(), sizes.tolist())
        received = [decode(part) for part in data.split(incoming.tolist())]
        received[self.rank] = messages[self.rank]
        return received

    def _run(self, operation: str, *arguments: Any) -> None:
        if self.size == 1:
            return
        try:
            getattr(self._backend, operation)(*arguments).wait()
        except RuntimeError as error:
            raise PeerLostError(_first_line(error)) from None


def _first_line(error: Exception) -> str:
    return str(error).strip().partition("\n")[0]
