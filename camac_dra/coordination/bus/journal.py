"""A journal of admitted messages, for the case that a sender and the bus die together.

Each process has an SQLite database of its own in the journal's folder, locked as long as it lives, with what
it admitted and what is not settled. A process that starts takes over the databases of those that are dead.
Messages are plain data: what is read from the disk cannot run code.

Guarantee: what ``sync`` returned for is on the disk, as far as the disk keeps what it has synced.
"""

from __future__ import annotations

import contextlib
import ctypes
import itertools
import math
import os
import pickle
import sqlite3
import threading
import time
import uuid
from collections import defaultdict, deque
from collections.abc import Iterable, Sequence
from io import BytesIO
from operator import attrgetter
from pathlib import Path
from typing import Any, BinaryIO, NamedTuple

from filelock import lock_descriptor

from camac_dra.coordination.bus import definitions
from camac_dra.coordination.bus.wire import EnvelopeRun, RawEnvelope
from camac_dra.migrations import journal as legacy
from camac_dra.utils.errors import JournalError, MessageError
from camac_dra.utils.file_handler import StrPath

SUFFIX = ".sqlite"
LEGACY_SUFFIX = ".journal"  # of files that buses wrote before they had a database
SYNC_SECONDS = 30.0
WRITE_INTERVAL_SECONDS = 1.0  # after which is written what is settled, for which nobody waits
_SCHEMA = """
PRAGMA page_size = 16384;
PRAGMA locking_mode = EXCLUSIVE;
PRAGMA journal_mode = WAL;
PRAGMA synchronous = FULL;
BEGIN;
CREATE TABLE marks (recipient, life, settled, PRIMARY KEY (recipient, life));
CREATE TABLE runs (recipient, life, first, length, block, PRIMARY KEY (recipient, life, first));
COMMIT;
"""
_COLUMNS = ("recipient", "life", "first", "length", "block")
"""Of ``runs``: formats are told apart by them, so that another content needs other names."""

_SCALAR_TYPES = frozenset({str, int, float, bool, type(None), bytes})
_ALLOWED_GLOBALS = {
    *(("builtins", name) for name in ("set", "frozenset", "complex", "bytearray", "slice", "range")),
    *(("datetime", name) for name in ("date", "datetime", "time", "timedelta", "timezone")),
    ("collections", "OrderedDict"),
    ("numpy", "dtype"),
    ("numpy", "ndarray"),
    ("numpy._core.multiarray", "_reconstruct"),
    ("numpy._core.multiarray", "scalar"),
    ("numpy._core.numeric", "_frombuffer"),
    ("torch._utils", "_rebuild_tensor_v2"),
}


class _DataOnlyUnpickler(pickle.Unpickler):
    """Reads data, and nothing that could run code: numbers, text, containers, arrays and tensors."""

    def find_class(self, module: str, name: str) -> Any:
        if (module, name) == ("torch.storage", "_load_from_bytes"):
            return _load_tensor_storage
        if module == definitions.__name__:
            raise pickle.UnpicklingError("a local class or function is no plain data")
        if (module, name) not in _ALLOWED_GLOBALS:
            raise pickle.UnpicklingError(f"{module}.{name} is no plain data")
        return super().find_class(module, name)


def _load_tensor_storage(stored: bytes) -> Any:
    import torch

    return torch.load(BytesIO(stored), weights_only=True)


class RecoveredStream(NamedTuple):
    """What a dead process has said to a recipient, as far as it is not settled."""

    recipient: str
    runs: list[EnvelopeRun]
    settled: int  # up to which message


class Journal:
    """The journal of one process. ``add`` and ``settle`` are quick; ``sync`` waits for the disk.

    Raises:
        JournalError: the folder cannot be made, or a file cannot be written.
    """

    def __init__(self, folder: StrPath) -> None:
        try:
            self.folder = Path(folder).absolute()
            self.folder.mkdir(parents=True, exist_ok=True)
            self._path = self.folder / f"{uuid.uuid4().hex}{SUFFIX}"
            self._database = _open(self._path)
        except (OSError, TypeError, sqlite3.Error) as error:
            raise JournalError(
                f"journal: must be a folder that can be written, got {folder!r}: {error}"
            ) from error
        self._added: deque[tuple[str, str, int, Sequence[RawEnvelope]]] = deque()
        self._settled: deque[tuple[str, str, int]] = deque()
        self._order = itertools.count(1)  # of calls: a write is for all that were made before it
        self._written: float = 0
        self._write_lock = threading.Lock()  # held by who writes
        self._failed: Exception | None = None
        self._closing = threading.Event()
        self._thread = threading.Thread(
            target=self._write_periodically, name="camac-bus-journal", daemon=True
        )

    def recover(self) -> list[RecoveredStream]:
        """Return the unsettled streams of dead processes; they are in this journal from now on.

        Raises:
            JournalError: a file is damaged, holds more than data, or is of a later version.
        """
        streams: dict[tuple[str, str], RecoveredStream] = {}
        with contextlib.ExitStack() as locks:
            files = _lock_legacy_files(self.folder, locks)
            databases = _lock_databases(self.folder, self._path, locks)
            candidates = itertools.chain(
                _read_legacy_files(files), *itertools.starmap(_read, databases.items())
            )
            for recovered in candidates:  # in two files where its heir died before it was done
                stream = recovered.recipient, recovered.runs[0].sender_session
                streams[stream] = max(streams.get(stream, recovered), recovered, key=attrgetter("settled"))
            for recipient, runs, settled in streams.values():
                self.settle(recipient, runs[0].sender_session, settled)
                for run in runs:
                    self.add(recipient, run.sender_session, run.first, pickle.loads(run.block))
            self._thread.start()
            if streams:
                self.sync()
            for file in files.values():  # somebody else may open them before they are gone
                file.truncate(0)
                os.fsync(file)
            for database in databases.values():
                database.execute("DROP TABLE IF EXISTS runs")
        for path in (*files, *databases):
            _remove(path)
        return list(streams.values())

    # -- the life of a message ----

    @staticmethod
    def check_data(message: dict[str, Any], payload: bytes) -> None:
        """Raise `MessageError` where a message holds more than data: what is pickled in ``payload``."""
        if type(message) is dict and _SCALAR_TYPES.issuperset(map(type, (*message, *message.values()))):
            return
        try:
            _DataOnlyUnpickler(BytesIO(payload)).load()
        except Exception as error:
            raise MessageError(
                "message: must be plain data (numbers, text, containers, arrays, tensors) where the bus has "
                f"a journal, got {sorted(map(str, message))}: {error}; send its values instead, for example "
                "with dataclasses.asdict"
            ) from error

    def add(self, recipient: str, sender_session: str, first: int, envelopes: Sequence[RawEnvelope]) -> None:
        """Note admitted messages and the number of the first; call it in the order of the stream."""
        self._added.append((recipient, sender_session, first, envelopes))

    def settle(self, recipient: str, sender_session: str, offset: int) -> None:
        """Note that a stream needs no log up to a mark. It may be lost in a crash: marks weed out the
        doubles.
        """
        self._settled.append((recipient, sender_session, offset))

    def sync(self) -> None:
        """Wait until everything that was added before is on the disk; one thread writes for all who wait.

        Raises:
            JournalError: it cannot be written, or is not within 30 s.
        """
        ticket = next(self._order)
        if not self._write_lock.acquire(timeout=SYNC_SECONDS):
            raise JournalError(
                f"journal: {self.folder} cannot be written: no answer within {SYNC_SECONDS:g} s"
            )
        try:
            if self._written < ticket:
                self._write()
        finally:
            self._write_lock.release()
        self.check()

    def check(self) -> None:
        """Raise `JournalError` where it could not be written last; that is tried again every second."""
        if self._failed is not None:
            raise JournalError(f"journal: {self.folder} cannot be written: {self._failed}")

    def close(self) -> None:
        """Write what is left; keep the database of unsettled messages for whoever comes next."""
        self._closing.set()
        if self._thread.is_alive():
            self._thread.join(SYNC_SECONDS)
        with self._write_lock:
            self._failed = self._failed or OSError("it was closed")
            self._written = math.inf
            settled = self._database.execute("SELECT 1 FROM runs").fetchone() is None
            self._database.close()
            if settled:
                _remove(self._path)

    def abandon(self) -> None:
        """Never touch the database again, in a process that was forked: closing it would damage it."""
        ctypes.pythonapi.Py_IncRef(ctypes.py_object(self._database))

    # -- writing: by whoever holds the disk ----

    def _write_periodically(self) -> None:
        while True:
            closing = self._closing.wait(WRITE_INTERVAL_SECONDS)
            with self._write_lock:
                if self._added or self._settled:
                    self._write()
            if closing:
                return

    def _write(self) -> None:
        """Write what was added. What fails or is interrupted forgets nothing: the next write has it too."""
        ticket = next(self._order)  # drawn first, so that the counts cover every call with an earlier ticket
        settled = len(self._settled)
        added = len(self._added)
        try:
            self._commit(added, settled)
        except BaseException as error:
            if self._database.in_transaction:
                self._database.execute("ROLLBACK")
            if not isinstance(error, sqlite3.Error):
                raise
            self._failed = error
            return
        self._written = ticket
        self._failed = None
        for queue, count in ((self._added, added), (self._settled, settled)):
            for _ in range(count):
                queue.popleft()

    def _commit(self, added: int, settled: int) -> None:
        """Write the first so many messages, those of a stream together as one run, and what is settled."""
        runs: dict[tuple[str, str], tuple[int, list[RawEnvelope]]] = {}
        for recipient, sender_session, start, more in (self._added[index] for index in range(added)):
            first, envelopes = runs.get((recipient, sender_session), (start, []))
            if start != first + len(envelopes):  # there is a gap only after what is settled
                first = start
                envelopes = []
            envelopes += more
            runs[recipient, sender_session] = first, envelopes
        rows = [
            (*stream, first, len(envelopes), pickle.dumps(envelopes, 5))
            for stream, (first, envelopes) in runs.items()
        ]
        done = [self._settled[index] for index in range(settled)]
        offsets = {(recipient, sender_session): offset for recipient, sender_session, offset in done}
        database = self._database
        database.execute("BEGIN")
        database.executemany("INSERT OR REPLACE INTO runs VALUES (?, ?, ?, ?, ?)", rows)
        database.executemany(
            "INSERT OR REPLACE INTO marks VALUES (?, ?, ?)",
            [(*stream, offset) for stream, offset in offsets.items()],
        )
        database.executemany(
            "DELETE FROM runs WHERE recipient = ? AND life = ? AND first <= ? AND first + length - 1 <= ?",
            [(*stream, offset, offset) for stream, offset in offsets.items()],
        )
        database.execute("COMMIT")


def _open(path: Path) -> sqlite3.Connection:
    """Return a new database that nobody else can open until it is closed."""
    database = sqlite3.connect(path, timeout=0.0, isolation_level=None, check_same_thread=False)
    try:
        database.executescript(_SCHEMA)
    except BaseException:
        database.close()
        raise
    return database


def _remove(path: Path) -> None:
    """Remove an emptied file. Windows refuses while another process has it open; it is then left."""
    with contextlib.suppress(FileNotFoundError, PermissionError):
        path.unlink()


def _lock_databases(folder: Path, own: Path, locks: contextlib.ExitStack) -> dict[Path, sqlite3.Connection]:
    """Return the databases of dead processes, locked and as they are."""
    databases = {}
    for path in sorted(folder.glob(f"*{SUFFIX}")):
        try:
            if path == own or path.stat().st_size == 0:  # its process is just making it
                continue
            database = sqlite3.connect(path, timeout=0.0, isolation_level=None)
            locks.callback(database.close)
            database.executescript("PRAGMA locking_mode = EXCLUSIVE; BEGIN EXCLUSIVE; COMMIT;")
            databases[path] = database
        except FileNotFoundError:  # its process has just ended
            continue
        except sqlite3.Error as error:
            # Its process lives, or has ended since.
            if not error.sqlite_errorname.startswith(("SQLITE_BUSY", "SQLITE_IOERR_FSTAT")):
                raise _invalid_file_error(f"{path}: {error}") from error
    return databases


def _lock_legacy_files(folder: Path, locks: contextlib.ExitStack) -> dict[Path, BinaryIO]:
    """Return the files of records that dead processes have left, locked."""
    files: dict[Path, BinaryIO] = {}
    for path in folder.glob(f"*{LEGACY_SUFFIX}"):
        try:
            file = locks.enter_context(path.open("r+b"))
            # Not `FileLock`, which may empty or remove the file that it locks.
            if lock_descriptor(file.fileno(), blocking=False):  # else its process lives
                files[path] = file
        except FileNotFoundError:  # another process was quicker
            continue
        except OSError as error:
            raise _invalid_file_error(f"{path}: {error}") from error
    return files


def _read(path: Path, database: sqlite3.Connection) -> list[RecoveredStream]:
    """Return the streams in a database."""
    try:
        columns = tuple(name for _, name, *_ in database.execute("PRAGMA table_info(runs)"))
        if columns == _COLUMNS:
            offsets = database.execute("SELECT * FROM marks").fetchall()
            return _parse_streams(offsets, database.execute("SELECT * FROM runs ORDER BY rowid"))
        if columns in legacy.TABLES:
            return _parse_streams(*legacy.from_tables(database.execute(legacy.TABLES[columns])))
        tables = {name for (name,) in database.execute("SELECT name FROM sqlite_master WHERE type = 'table'")}
        if tables <= {"marks", "streams"}:  # no runs: nothing was said, or another has taken it over
            return []
        raise ValueError(f"its tables are of another version: {', '.join(sorted(tables))}")
    except Exception as error:
        raise _invalid_file_error(f"{path}: {error}") from error


def _read_legacy_files(files: dict[Path, BinaryIO]) -> list[RecoveredStream]:
    """Return the streams in files of records."""
    try:
        return _parse_streams(
            *legacy.from_files({str(path): file.read() for path, file in files.items()}, time.time())
        )
    except ValueError as error:
        raise _invalid_file_error(str(error)) from error


def _parse_streams(
    offsets: Iterable[tuple[str, str, int]], rows: Iterable[tuple[Any, ...]]
) -> list[RecoveredStream]:
    """Return the streams in the rows of the two tables, checked: somebody may have changed them."""
    settled = {(recipient, sender_session): offset for recipient, sender_session, offset in offsets}
    streams: dict[tuple[str, str], list[EnvelopeRun]] = defaultdict(list)
    for recipient, *row in rows:
        run = EnvelopeRun(*row)
        for _, payload in _DataOnlyUnpickler(BytesIO(run.block)).load():
            if payload:  # else it had expired, and its recipient will say that it cannot be read
                _DataOnlyUnpickler(BytesIO(payload)).load()
        streams[recipient, run.sender_session].append(run)
    return [
        RecoveredStream(recipient, runs, max(settled.get((recipient, sender_session), 0), runs[0].first - 1))
        for (recipient, sender_session), runs in streams.items()
        if runs[-1].last > settled.get((recipient, sender_session), 0)
    ]


def _invalid_file_error(problem: str) -> JournalError:
    return JournalError(
        f"journal: files must hold messages of plain data, got {problem}; have the version that wrote "
        "the file deliver them, or move it away"
    )
