"""Journals of earlier message buses, as rows of today's tables ``marks`` and ``runs``.

Each sender used to have a stream of its own to a recipient, where now a process has one for all of its
senders. Such a stream goes on under the name of a life of its own, see `life_of`.

Reading runs no code: whatever is more than plain data raises `pickle.UnpicklingError`.
"""

from __future__ import annotations

import pickle
import struct
import zlib
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from io import BytesIO
from itertools import chain
from typing import Any, NamedTuple, TypeAlias

Letter: TypeAlias = tuple[str, bytes]  # sender, and message pickled
Marks: TypeAlias = list[tuple[str, str, int]]
"""(recipient, life, up to which message the stream is settled)"""
Runs: TypeAlias = list[tuple[str, str, int, int, bytes]]
"""(recipient, life, number of the first message, how many, their letters pickled)"""

TABLES = {
    ("id", "length", "block"): (
        "SELECT recipient, sender, client, settled, runs.id % (1 << 40), length, block "
        "FROM streams JOIN runs ON runs.id >> 40 = streams.id ORDER BY runs.id"
    ),
    ("stream", "last", "length", "block"): (
        "SELECT recipient, sender, client, settled, last, length, block "
        "FROM streams JOIN runs ON stream = streams.id ORDER BY stream, last"
    ),
}
"""By the columns that ``runs`` had: what selects the rows that `from_tables` takes."""

_HEADER = struct.Struct("<II")  # length and CRC-32 of the record that follows
_PICKLE = b"\x80\x05"  # how each record begins
_BUS = "camac_dra.coordination.bus.payloads"
_DATA = {
    *(("builtins", name) for name in ("set", "frozenset", "complex", "bytearray", "slice", "range")),
    *(("datetime", name) for name in ("date", "datetime", "time", "timedelta", "timezone")),
    ("collections", "OrderedDict"),
    ("numpy", "dtype"),
    ("numpy", "ndarray"),
    ("numpy._core.multiarray", "_reconstruct"),
    ("numpy._core.multiarray", "scalar"),
    ("numpy._core.numeric", "_frombuffer"),
}


class _Parcel(NamedTuple):
    """A message with its large arrays beside it, or with a time at which it expires."""

    head: bytes
    arrays: tuple[Any, ...]
    expiry: float | None = None  # seconds since the epoch of ``time.time``


def _tensor(numbers: Any, dtype: str, shape: tuple[int, ...]) -> Any:
    import torch

    return torch.from_numpy(numbers.copy()).view(getattr(torch, dtype)).reshape(shape)


class _DataOnly(pickle.Unpickler):
    def find_class(self, module: str, name: str) -> Any:
        if module == _BUS and name in _OF_THE_BUS:
            return _OF_THE_BUS[name]
        if (module, name) not in _DATA:
            raise pickle.UnpicklingError(f"{module}.{name} is no plain data")
        return super().find_class(module, name)


_OF_THE_BUS = {"Parcel": _Parcel, "Blob": memoryview, "_rebuild_tensor": _tensor}


def _read(data: bytes, arrays: Iterable[Any] = ()) -> Any:
    return _DataOnly(BytesIO(data), buffers=arrays).load()


def life_of(sender: str, client: str) -> str:
    """Return the name under which the stream of a sender goes on; ``client`` was its process on the bus."""
    return f"{client}/{sender}"


def marks_of(marks: Mapping[str, Any]) -> dict[str, Any]:
    """Return what a recipient has kept of how far it had come as it is kept today."""
    handed: dict[str, Any] = {}
    for name, mark in marks["handed"].items():
        if isinstance(mark, Mapping):  # of a sender, by client
            handed |= {life_of(name, client): number for client, number in mark.items()}
        else:
            handed[name] = mark
    returned = [[life_of(*row[:2]), *row[2:]] if len(row) == 4 else row for row in marks["returned"]]
    return {"handed": handed, "returned": returned}


def from_files(files: Mapping[str, bytes], now: float) -> tuple[Marks, Runs]:
    """Return what dead processes have left in files of records; files by name.

    Pass all of them: what a process admitted may be in one, and up to where it is settled in another. What
    has expired by ``now`` (as of ``time.time``) becomes an empty message, which no recipient can read: it
    goes back to its sender.

    Raises:
        ValueError: a file is damaged, or holds something else; the message begins with its name.
    """
    settled: dict[tuple[str, str], int] = defaultdict(int)
    said: dict[tuple[str, str], dict[int, Letter]] = defaultdict(dict)
    name = ""
    try:
        for name in files:
            for recipient, key, mark in chain.from_iterable(marks for _, marks in _records(files[name])):
                stream = recipient, life_of(*key)
                settled[stream] = max(settled[stream], mark)
        for name in files:
            for recipient, key, first, _, block in chain.from_iterable(
                added for added, _ in _records(files[name])
            ):
                stream = recipient, life_of(*key)
                said[stream].update(_letters(key[0], block, first, settled[stream], now))
    except Exception as error:
        raise ValueError(f"{name}: {error}") from error
    for stream, letters in said.items():
        if missing := set(range(min(letters, default=0), max(letters, default=0))) - letters.keys():
            settled[stream] = max(missing)  # their file is gone, so they and all before them were settled
    runs = [
        (*stream, number, 1, pickle.dumps([letter], 5))
        for stream, letters in sorted(said.items(), key=_age)
        for number, letter in sorted(letters.items())
        if number > settled[stream]
    ]
    return [(*stream, mark) for stream, mark in settled.items()], runs


def _age(stream: tuple[tuple[str, str], Any]) -> str:
    """Return what sorts streams by age: names of clients began with the time at which they were made."""
    return stream[0][1]


def from_tables(rows: Iterable[tuple[Any, ...]]) -> tuple[Marks, Runs]:
    """Return what a dead process has left in tables, from the rows that `TABLES` selects."""
    marks = []
    runs = []
    for recipient, sender, client, settled, last, length, block in rows:
        stream = recipient, life_of(sender, client)
        letters = dict(_letters(sender, block, last - length + 1, settled))
        marks.append((*stream, settled))
        if letters:
            runs.append((*stream, min(letters), len(letters), pickle.dumps(list(letters.values()), 5)))
    return marks, runs


def _records(data: bytes) -> Iterator[tuple[list[Any], list[Any]]]:
    """Yield the records of a file. The last may be cut off: nobody was told that it is there."""
    position = 0
    data = data.rstrip(b"\0")
    while position < len(data):
        start = position + _HEADER.size
        length, checksum = _HEADER.unpack(data[position:start].ljust(_HEADER.size, b"\0"))
        record = data[start : start + length]
        position = start + length
        if len(record) == length and zlib.crc32(record) == checksum:
            yield _read(record)
        elif position < len(data) or not record.startswith(_PICKLE[: len(record)]):
            raise ValueError(f"byte {start} begins no record of a message bus")


def _letters(
    sender: str, block: Any, first: int, settled: int, now: float = 0.0
) -> Iterator[tuple[int, Letter]]:
    """Yield number, sender and pickled message of what is not settled in a block."""
    for number, payload in enumerate(_read(block) if isinstance(block, bytes) else block, first):
        if number > settled:
            yield number, (sender, _message(payload, now))


def _message(payload: Any, now: float) -> bytes:
    """Return a message as it is pickled today."""
    if isinstance(payload, _Parcel):
        if payload.expiry is not None and payload.expiry <= now:
            return b""
        payload = _read(payload.head, payload.arrays)
    elif isinstance(payload, bytes):
        payload = _read(payload)
    return pickle.dumps(payload, 5)
