"""Convert message journals written by earlier versions of the message bus to the current database format.

A journal stores messages so that they survive the death of a process. The current format has two tables:
``marks`` records how far each recipient has acknowledged its messages, and ``runs`` holds pending messages.

Messages are numbered within streams. An old journal has one stream for each pair of sender and recipient. A
current journal has one for each pair of sending *process* and recipient. Each old stream is converted as if a
separate process had sent it. `session_name` makes up the name of that process.

Reading a journal runs no code: anything other than plain data raises `pickle.UnpicklingError`.
"""

import pickle
import struct
import zlib
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from io import BytesIO
from itertools import chain
from typing import Any, NamedTuple

type Envelope = tuple[str, bytes]  # (sender, pickled message)
type Marks = list[tuple[str, str, int]]
"""(recipient, sender session, last acknowledged sequence number)"""
type Runs = list[tuple[str, str, int, int, bytes]]
"""(recipient, sender session, first sequence number, message count, pickled envelopes)"""

SUFFIX = ".journal"  # of the record files that `from_files` reads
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
"""The query that selects rows for `from_tables`, keyed by the columns of the old ``runs`` table."""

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
    """A pickled message from an old journal, with its out-of-band array buffers and expiry time."""

    head: bytes
    arrays: tuple[Any, ...]
    expiry: float | None = None  # seconds since the epoch of ``time.time``


def _rebuild_tensor(numbers: Any, dtype: str, shape: tuple[int, ...]) -> Any:
    import torch

    return torch.from_numpy(numbers.copy()).view(getattr(torch, dtype)).reshape(shape)


class _DataOnlyUnpickler(pickle.Unpickler):
    def find_class(self, module: str, name: str) -> Any:
        if module == _BUS and name in _BUS_TYPES:
            return _BUS_TYPES[name]
        if (module, name) not in _DATA:
            raise pickle.UnpicklingError(
                f"refusing to load {module}.{name}, because unpickling it could run code. A journal may "
                "contain only basic values such as numbers, strings and arrays, and this is no plain data "
                "type of that kind"
            )
        return super().find_class(module, name)


_BUS_TYPES = {"Parcel": _Parcel, "Blob": memoryview, "_rebuild_tensor": _rebuild_tensor}


def _read(data: bytes, arrays: Iterable[Any] = ()) -> Any:
    return _DataOnlyUnpickler(BytesIO(data), buffers=arrays).load()


def session_name(sender: str, client: str) -> str:
    """Return the process name to use for an old journal's ``sender`` in the current journal format.

    The current format stores messages by sending process, and each old sender is treated as a separate
    process. The name is ``"<client>/<sender>"``, where ``client`` identifies the real process that the
    sender ran in.
    """
    return f"{client}/{sender}"


def convert_offsets(marks: Mapping[str, Any]) -> dict[str, Any]:
    """Convert a recipient's saved record of the messages that it has acknowledged to the current format.

    The record holds offsets, which are message sequence numbers. The old format keys them by sender and then
    by the sender's process. The current format uses one combined key, from `session_name`.
    """
    handed: dict[str, Any] = {}
    for name, mark in marks["handed"].items():
        if isinstance(mark, Mapping):  # old format: one offset per client of this sender
            handed |= {session_name(name, client): number for client, number in mark.items()}
        else:
            handed[name] = mark
    returned = [[session_name(*row[:2]), *row[2:]] if len(row) == 4 else row for row in marks["returned"]]
    return {"handed": handed, "returned": returned}


def from_files(files: Mapping[str, bytes], now: float) -> tuple[Marks, Runs]:
    """Convert old journal files, left by dead processes, to rows of the ``marks`` and ``runs`` tables.

    The ``marks`` rows hold the acknowledged offsets, and the ``runs`` rows hold the pending messages.

    ``files`` maps file names to file contents. Pass all files together, because a message and its
    acknowledgement may be in different files.

    ``now`` is the current ``time.time()``. If a message has expired, its payload is replaced with empty
    bytes. The recipient cannot read such a message, so the message is returned to its sender.

    Raises:
        ValueError: a file is damaged or is not a journal. The error message begins with the file's name.
    """
    settled: dict[tuple[str, str], int] = defaultdict(int)
    pending: dict[tuple[str, str], dict[int, Envelope]] = defaultdict(dict)
    name = ""
    try:
        for name in files:
            for recipient, key, mark in chain.from_iterable(marks for _, marks in _read_records(files[name])):
                stream = recipient, session_name(*key)
                settled[stream] = max(settled[stream], mark)
        for name in files:
            for recipient, key, first, _, block in chain.from_iterable(
                added for added, _ in _read_records(files[name])
            ):
                stream = recipient, session_name(*key)
                pending[stream].update(_pending_envelopes(key[0], block, first, settled[stream], now))
    except Exception as error:
        raise ValueError(f"{name}: {error}") from error
    for stream, envelopes in pending.items():
        if missing := set(range(min(envelopes, default=0), max(envelopes, default=0))) - envelopes.keys():
            settled[stream] = max(missing)  # a gap means a deleted file, which was fully settled
    by_age = sorted(pending, key=lambda stream: stream[1])  # a `session_name` starts with its creation time
    runs = [
        (*stream, number, 1, pickle.dumps([envelope], 5))
        for stream in by_age
        for number, envelope in sorted(pending[stream].items())
        if number > settled[stream]
    ]
    return [(*stream, mark) for stream, mark in settled.items()], runs


def from_tables(rows: Iterable[tuple[Any, ...]]) -> tuple[Marks, Runs]:
    """Convert an old journal's database rows to rows of the current ``marks`` and ``runs`` tables.

    ``rows`` is the result of one of the `TABLES` queries on the journal of a dead process. The ``marks`` rows
    hold the acknowledged offsets, and the ``runs`` rows hold the pending messages.
    """
    marks = []
    runs = []
    for recipient, sender, client, settled, last, length, block in rows:
        stream = recipient, session_name(sender, client)
        envelopes = dict(_pending_envelopes(sender, block, last - length + 1, settled))
        marks.append((*stream, settled))
        if envelopes:
            runs.append((*stream, min(envelopes), len(envelopes), pickle.dumps(list(envelopes.values()), 5)))
    return marks, runs


def _read_records(data: bytes) -> Iterator[tuple[list[Any], list[Any]]]:
    """Yield the records of a journal file. Skip a truncated last record, which is an unfinished write."""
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
            raise ValueError(
                "the file is damaged or is not a journal. A record failed its length or checksum check "
                f"(byte {start} begins no record that is valid)"
            )


def _pending_envelopes(
    sender: str, block: Any, first: int, settled: int, now: float = 0.0
) -> Iterator[tuple[int, Envelope]]:
    """Yield (number, envelope) for ``block``, numbered from ``first``, past the acknowledged ``settled``."""
    for number, payload in enumerate(_read(block) if isinstance(block, bytes) else block, first):
        if number > settled:
            yield number, (sender, _convert_message(payload, now))


def _convert_message(payload: Any, now: float) -> bytes:
    """Convert an old journal's payload to a current pickle; empty bytes if it has expired by ``now``."""
    if isinstance(payload, _Parcel):
        if payload.expiry is not None and payload.expiry <= now:
            return b""
        payload = _read(payload.head, payload.arrays)
    elif isinstance(payload, bytes):
        payload = _read(payload)
    return pickle.dumps(payload, 5)
