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

import psutil
import torch
from torch import distributed

from camac_dra.training.distributed.messages import Message, decode, encode
from camac_dra.utils.errors import ConfigurationError, PeerLostError

INTERFACE_VARIABLE = "GLOO_SOCKET_IFNAME"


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
        host, port, is_master=True, wait_for_workers=False, master_listen_fd=listener.detach()
    )


def listen_on(host: str) -> None:
    """Make Gloo use the network interface that has the address ``host``.

    On a cluster, an interface that the user has chosen with ``GLOO_SOCKET_IFNAME`` takes precedence.

    Raises:
        ConfigurationError: no interface has this address.
    """
    is_loopback = ipaddress.ip_address(socket.getaddrinfo(host, None)[0][4][0]).is_loopback
    if not is_loopback and os.environ.get(INTERFACE_VARIABLE):
        return
    wanted = {"127.0.0.1"} if is_loopback else {info[4][0] for info in socket.getaddrinfo(host, None)}
    for interface, addresses in psutil.net_if_addrs().items():
        if wanted & {address.address for address in addresses}:
            os.environ[INTERFACE_VARIABLE] = interface
            return
    raise ConfigurationError(
        f"no network interface of {socket.gethostname()} has its Ray address {host}. Set "
        f"{INTERFACE_VARIABLE} to the interface that reaches the other nodes before you run `ray start`"
    )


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
            store = distributed.TCPStore(membership.host, membership.port, timeout=timeout)
            self._backend = distributed.ProcessGroupGloo(store, self.rank, self.size, timeout)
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
