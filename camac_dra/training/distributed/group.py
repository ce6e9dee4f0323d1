"""Collective operations between workers.

Torch's default process group is left to the user's code, so a group that has lost a member can be replaced
without affecting that code.
"""

import json
import math
import secrets
import socket
import time
from collections.abc import Sequence
from dataclasses import dataclass, field

import numpy as np
import torch

from camac_dra.training.algorithms.peers import Columns
from camac_dra.training.distributed.connections import Address, connect, exchange
from camac_dra.utils.errors import PeerLostError, first_line

Message = dict[str, Columns]  # tensors by policy and column

_DTYPES = {
    str(dtype): dtype
    for dtype in (torch.bool, torch.uint8, torch.int32, torch.int64, torch.float32, torch.float64)
}
_ALIGNMENT = 8  # bytes; a tensor can only be viewed at a multiple of its element size


@dataclass(frozen=True)
class Membership:
    """The members of a group, and how they find and recognise each other."""

    workers: tuple[int, ...]  # worker indices, in the order of their ranks
    addresses: tuple[Address, ...]  # of their listeners, by rank
    timeout: float  # seconds to wait for a silent member
    secret: bytes = field(default_factory=secrets.token_bytes, repr=False)  # reaches members through Ray


@dataclass
class ExchangeCost:
    """A member's communication time and number of reductions."""

    seconds: float = 0.0  # including the wait for other members
    reductions: int = 0  # calls of `Group.all_reduce`


class Group:
    """One worker's connections to the other members. A group of one has none.

    If a member is lost or stays silent beyond the timeout, operations raise `PeerLostError`. The group is
    then unusable.

    Attributes:
        rank: this worker's position among the members.
        size: the number of members.
    """

    def __init__(self, membership: Membership, worker_index: int, listener: socket.socket) -> None:
        """Connect to the other members, which must do the same within the timeout."""
        self.rank = membership.workers.index(worker_index)
        self.size = len(membership.workers)
        self._timeout = membership.timeout
        self._cost = ExchangeCost()
        try:
            self._connections = connect(
                listener, membership.addresses, self.rank, self._timeout, membership.secret
            )
        except TimeoutError:
            raise PeerLostError(f"a peer did not join within the timeout of {self._timeout:.0f} s") from None
        except OSError as error:
            raise PeerLostError(first_line(error)) from None

    def close(self) -> None:
        """Close the connections, so that members that are waiting for this one fail at once."""
        for connection in self._connections.values():
            connection.close()

    def take_cost(self) -> ExchangeCost:
        """Return the cost of the exchanges since the previous call."""
        cost, self._cost = self._cost, ExchangeCost()
        return cost

    def all_reduce(self, tensor: torch.Tensor) -> None:
        """Replace a vector by its sum over the members, which is bit for bit the same in all of them.

        Each member sends less than twice the vector's size, in at most two rounds.
        """
        self._cost.reductions += 1
        vector = tensor.numpy()
        if self.size == 2:  # one round, since the order of two summands does not matter
            tensor += torch.from_numpy(self._exchange([vector, vector])[1 - self.rank])
            return
        shares = self._exchange(np.array_split(vector, self.size))
        total = torch.from_numpy(np.stack(shares)).sum(0).numpy()
        np.concatenate(self._exchange([total] * self.size), out=vector)

    def all_gather(self, tensor: torch.Tensor) -> torch.Tensor:
        """Return the members' tensors, stacked by rank. Their shapes must be equal."""
        vectors = self._exchange([tensor.numpy().ravel()] * self.size)
        return torch.from_numpy(np.stack(vectors)).view(self.size, *tensor.shape)

    def all_to_all(self, messages: Sequence[Message]) -> list[Message]:
        """Send ``messages[rank]`` to each member, and return the messages received, by rank."""
        parts = [
            encode({} if rank == self.rank else message).numpy() for rank, message in enumerate(messages)
        ]
        received = [decode(torch.from_numpy(part)) for part in self._exchange(parts)]
        received[self.rank] = messages[self.rank]
        return received

    def _exchange(self, vectors: Sequence[np.ndarray]) -> list[np.ndarray]:
        """Send ``vectors[rank]`` to each member, and return theirs by rank. All have the same type."""
        outgoing = {link: vectors[rank].view(np.uint8) for rank, link in self._connections.items()}
        started = time.perf_counter()
        try:
            incoming = exchange(outgoing, self._timeout)
        except OSError as error:
            raise PeerLostError(first_line(error)) from None
        self._cost.seconds += time.perf_counter() - started
        received = list(vectors)
        for rank, data in zip(self._connections, incoming, strict=True):
            received[rank] = data.view(vectors[rank].dtype)
        return received


def encode(message: Message) -> torch.Tensor:
    """Return a uint8 vector of a JSON header and the tensors' bytes. Unlike a pickle, it cannot run code."""
    header = {
        policy: {name: [str(column.dtype), list(column.shape)] for name, column in columns.items()}
        for policy, columns in message.items()
    }
    text = torch.frombuffer(bytearray(json.dumps(header).encode()), dtype=torch.uint8)
    tensors = [torch.tensor([len(text)]), text]
    tensors += [column for columns in message.values() for column in columns.values()]
    data = torch.zeros(sum(_padded(tensor.nbytes) for tensor in tensors), dtype=torch.uint8)
    offset = 0
    for tensor in tensors:
        data[offset : offset + tensor.nbytes].view(tensor.dtype).view(tensor.shape).copy_(tensor)
        offset += _padded(tensor.nbytes)
    return data


def decode(data: torch.Tensor) -> Message:
    """Return the message that `encode` turned into ``data``. Its tensors share the memory of ``data``."""
    length = int(data[:_ALIGNMENT].view(torch.int64))
    header = json.loads(data[_ALIGNMENT : _ALIGNMENT + length].numpy().tobytes())
    offset = _ALIGNMENT + _padded(length)
    message: Message = {policy: {} for policy in header}
    for policy, columns in header.items():
        for name, (dtype, shape) in columns.items():
            size = math.prod(shape) * _DTYPES[dtype].itemsize
            message[policy][name] = data[offset : offset + size].view(_DTYPES[dtype]).view(shape)
            offset += _padded(size)
    return message


def _padded(size: int) -> int:
    return math.ceil(size / _ALIGNMENT) * _ALIGNMENT
