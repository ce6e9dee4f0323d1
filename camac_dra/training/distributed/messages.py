"""The format of messages between workers: a JSON header, followed by the bytes of plain tensors.

Nothing is unpickled, so a message cannot run code.
"""

from __future__ import annotations

import json
import math

import torch

from camac_dra.training.algorithms.peers import Columns

Message = dict[str, Columns]  # tensors by policy and column

_DTYPES = {
    str(dtype): dtype
    for dtype in (torch.bool, torch.uint8, torch.int32, torch.int64, torch.float32, torch.float64)
}
_ALIGNMENT = 8  # bytes; a tensor can only be viewed at a multiple of its element size


def encode(message: Message) -> torch.Tensor:
    """Return a message as a uint8 vector, whose length is a multiple of 8."""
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
