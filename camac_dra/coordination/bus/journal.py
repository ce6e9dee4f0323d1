"""An on-disk journal that preserves sent messages even if both the sender and the bus crash.

Each process keeps its unacknowledged messages in its own SQLite database in the journal folder. The process
holds a lock on that database for as long as it runs. When a process starts, it takes over the databases of
any dead processes. Messages are restricted to plain data, so reading a journal cannot execute code.

In the database, the ``life`` column identifies the process that sent a message. The ``marks`` table holds
the sequence number of the last acknowledged message for each pair of sending process and recipient.

Guarantee: when ``sync`` returns, all previously added messages are on disk, provided that the disk honours
fsync.
"""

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
from camac_dra.coordination.bus.locks import interrupt_safe
from camac_dra.coordination.bus.tensor_storage import load_storage
from camac_dra.coordination.bus.wire import EnvelopeRun, RawEnvelope
from camac_dra.migrations import journal as legacy
from camac_dra.utils.errors import JournalError, MessageError
from camac_dra.utils.files import StrPath

SUFFIX = ".sqlite"
SYNC_SECONDS = 30.0
WRITE_INTERVAL_SECONDS = 1.0  # between background writes of settled offsets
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
"""The columns of ``runs``. They identify the format, so a new format must use different names."""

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
    """An unpickler that cannot execute code: it loads only numbers, text, containers, arrays and tensors."""

    def find_class(self, module: str, name: str) -> Any:
        if (module, name) == ("torch.storage", "_load_from_bytes"):
            return load_storage
        if module == definitions.__name__:
            raise pickle.UnpicklingError(
                "a class or function defined in a script, notebook or function is not allowed in a journal"
            )
        if (module, name) not in _ALLOWED_GLOBALS:
            raise pickle.UnpicklingError(
                f"{module}.{name} is not allowed in a journal, because loading it could run code"
            )
        return super().find_class(module, name)


class RecoveredStream(NamedTuple):
    """The unacknowledged messages that a process sent to one recipient before the process died."""

    recipient: str
    runs: list[EnvelopeRun]
    settled: int  # sequence number of the last settled message


class Journal:
    """One process's on-disk journal of unacknowledged messages.

    The methods ``add`` and ``settle`` only queue a change, and return immediately. The method ``sync``
    waits until the queued changes are on disk.

    Raises:
        JournalError: the folder cannot be created, or a file cannot be written.
    """

    def __init__(self, folder: StrPath) -> None:
        try:
            self.folder = Path(folder).absolute()
            self.folder.mkdir(parents=True, exist_ok=True)
            self._path = self.folder / f"{uuid.uuid4().hex}{SUFFIX}"
            self._database = _open(self._path)
        except (OSError, TypeError, sqlite3.Error) as error:
            raise JournalError(f"journal: cannot use {folder!r} as the journal folder: {error}") from error
        self._added: deque[tuple[str, str, int, Sequence[RawEnvelope]]] = deque()
        self._settled: deque[tuple[str, str, int]] = deque()
        self._order = itertools.count(1)  # tickets: a write covers all calls with an earlier ticket
        self._written: float = 0
        self._write_lock = interrupt_safe(threading.Lock())  # held for the duration of a write
        self._failed: Exception | None = None
        self._closing = threading.Event()
        self._thread = threading.Thread(
            target=self._write_periodically, name="camac-bus-journal", daemon=True
        )

    def recover(self) -> list[RecoveredStream]:
        """Move the unacknowledged messages of dead processes into this journal, and return those messages.

        Raises:
            JournalError: a file is damaged, contains objects that are not plain data, or was written by a
                later version of this package.
        """
        streams: dict[tuple[str, str], RecoveredStream] = {}
        with contextlib.ExitStack() as locks:
            files = _lock_legacy_files(self.folder, locks)
            databases = _lock_databases(self.folder, self._path, locks)
            candidates = itertools.chain(
                _read_legacy_files(files), *itertools.starmap(_read, databases.items())
            )
            for recovered in candidates:  # a stream is in two files if a takeover was interrupted
                stream = recovered.recipient, recovered.runs[0].sender_session
                streams[stream] = max(streams.get(stream, recovered), recovered, key=attrgetter("settled"))
            for recipient, runs, settled in streams.values():
                self.settle(recipient, runs[0].sender_session, settled)
                for run in runs:
                    self.add(recipient, run.sender_session, run.first, pickle.loads(run.block))
            self._thread.start()
            if streams:
                self.sync()
            for file in files.values():  # empty them first: another process may open them before removal
                file.truncate(0)
                os.fsync(file)
            for database in databases.values():
                database.execute("DROP TABLE IF EXISTS runs")
        for path in (*files, *databases):
            _remove(path)
        return list(streams.values())

    # -- recording messages ----

    @staticmethod
    def check_data(message: dict[str, Any], payload: bytes) -> None:
        """Raise `MessageError` if ``message`` contains anything other than plain data.

        Plain data means numbers, text, containers, arrays and tensors. ``payload`` is the pickled message.
        """
        if type(message) is dict and _SCALAR_TYPES.issuperset(map(type, (*message, *message.values()))):
            return
        try:
            _DataOnlyUnpickler(BytesIO(payload)).load()
        except Exception as error:
            raise MessageError(
                "message: a bus with a journal accepts only numbers, text, containers, arrays and tensors. "
                f"The message with keys {sorted(map(str, message))} was rejected: {error}. Convert the "
                "object to these types before sending it, for example with dataclasses.asdict"
            ) from error

    def add(self, recipient: str, sender_session: str, first: int, envelopes: Sequence[RawEnvelope]) -> None:
        """Queue messages, numbered from ``first``, for writing. Add each recipient's messages in order."""
        self._added.append((recipient, sender_session, first, envelopes))

    def settle(self, recipient: str, sender_session: str, offset: int) -> None:
        """Record that a recipient has acknowledged a sender's messages up to sequence number ``offset``.

        A crash may lose this record. The messages are then resent, which is safe because recipients drop
        duplicates.
        """
        self._settled.append((recipient, sender_session, offset))

    def sync(self) -> None:
        """Wait until all previously added messages are on disk.

        If several threads call this method at once, a single disk write can serve them all.

        Raises:
            JournalError: the write fails, or an earlier write is still unfinished after a wait of 30 seconds.
        """
        ticket = next(self._order)
        if not self._write_lock.acquire(timeout=SYNC_SECONDS):
            raise JournalError(
                f"journal: {self.folder} cannot be written: an earlier write is still unfinished after "
                f"{SYNC_SECONDS:g} s. Check that the disk is responding"
            )
        try:
            if self._written < ticket:
                self._write()
        finally:
            self._write_lock.release()
        self.check()

    def check(self) -> None:
        """Raise `JournalError` if the last write failed. A failed write is retried every second."""
        if self._failed is not None:
            raise JournalError(f"journal: {self.folder} cannot be written: {self._failed}")

    def close(self) -> None:
        """Flush and close the journal. The database is deleted unless it holds unacknowledged messages."""
        self._closing.set()
        if self._thread.is_alive():
            self._thread.join(SYNC_SECONDS)
        with self._write_lock:
            self._failed = self._failed or OSError("the journal is closed")
            self._written = math.inf
            settled = self._database.execute("SELECT 1 FROM runs").fetchone() is None
            self._database.close()
            if settled:
                _remove(self._path)

    def abandon(self) -> None:
        """Leak the database connection on purpose, so that this process never closes it.

        Call this method in a forked child process. The child inherits its parent's connection, and closing
        that connection would damage the database file.
        """
        ctypes.pythonapi.Py_IncRef(ctypes.py_object(self._database))

    # -- writing, under the write lock ----

    def _write_periodically(self) -> None:
        while True:
            closing = self._closing.wait(WRITE_INTERVAL_SECONDS)
            with self._write_lock:
                if self._added or self._settled:
                    self._write()
            if closing:
                return

    def _write(self) -> None:
        """Write the queued changes to disk. They stay queued if the write fails or is interrupted."""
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
        """Write the first ``added`` batches and ``settled`` acknowledgements in one transaction."""
        runs: dict[tuple[str, str], tuple[int, list[RawEnvelope]]] = {}
        for recipient, sender_session, start, more in (self._added[index] for index in range(added)):
            first, envelopes = runs.get((recipient, sender_session), (start, []))
            if start != first + len(envelopes):  # everything before a gap is settled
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
    """Create a database that stays exclusively locked until it is closed."""
    database = sqlite3.connect(path, timeout=0.0, isolation_level=None, check_same_thread=False)
    try:
        database.executescript(_SCHEMA)
    except BaseException:
        database.close()
        raise
    return database


def _remove(path: Path) -> None:
    """Delete a journal file without messages, unless another process on Windows has it open."""
    with contextlib.suppress(FileNotFoundError, PermissionError):
        path.unlink()


def _lock_databases(folder: Path, own: Path, locks: contextlib.ExitStack) -> dict[Path, sqlite3.Connection]:
    """Lock and return the journal databases left by dead processes, without changing their contents."""
    databases = {}
    for path in sorted(folder.glob(f"*{SUFFIX}")):
        try:
            if path == own or path.stat().st_size == 0:  # our own, or still being created
                continue
            database = sqlite3.connect(path, timeout=0.0, isolation_level=None)
            locks.callback(database.close)
            database.executescript("PRAGMA locking_mode = EXCLUSIVE; BEGIN EXCLUSIVE; COMMIT;")
            databases[path] = database
        except FileNotFoundError:  # its process has just exited
            continue
        except sqlite3.Error as error:
            # These two errors mean that its process is alive, or has just exited.
            if not error.sqlite_errorname.startswith(("SQLITE_BUSY", "SQLITE_IOERR_FSTAT")):
                raise _invalid_file_error(f"{path}: {error}") from error
    return databases


def _lock_legacy_files(folder: Path, locks: contextlib.ExitStack) -> dict[Path, BinaryIO]:
    """Lock and return the legacy-format (non-SQLite) journal files left by dead processes."""
    files: dict[Path, BinaryIO] = {}
    for path in folder.glob(f"*{legacy.SUFFIX}"):
        try:
            file = locks.enter_context(path.open("r+b"))
            # Not `FileLock`, which may empty or remove the file that it locks.
            if lock_descriptor(file.fileno(), blocking=False):  # fails if its process is alive
                files[path] = file
        except FileNotFoundError:  # another process was quicker
            continue
        except OSError as error:
            raise _invalid_file_error(f"{path}: {error}") from error
    return files


def _read(path: Path, database: sqlite3.Connection) -> list[RecoveredStream]:
    """Return the unacknowledged messages in a database, grouped by sending process and recipient."""
    try:
        columns = tuple(name for _, name, *_ in database.execute("PRAGMA table_info(runs)"))
        if columns == _COLUMNS:
            offsets = database.execute("SELECT * FROM marks").fetchall()
            return _parse_streams(offsets, database.execute("SELECT * FROM runs ORDER BY rowid"))
        if columns in legacy.TABLES:
            return _parse_streams(*legacy.from_tables(database.execute(legacy.TABLES[columns])))
        tables = {name for (name,) in database.execute("SELECT name FROM sqlite_master WHERE type = 'table'")}
        if tables <= {"marks", "streams"}:  # no runs table: unused, or already taken over
            return []
        names = ", ".join(sorted(tables))
        raise ValueError(f"the database was written by another version of camac-dra (tables found: {names})")
    except Exception as error:
        raise _invalid_file_error(f"{path}: {error}") from error


def _read_legacy_files(files: dict[Path, BinaryIO]) -> list[RecoveredStream]:
    """Return the unacknowledged messages in journal files that use the legacy (non-SQLite) format."""
    try:
        return _parse_streams(
            *legacy.from_files({str(path): file.read() for path, file in files.items()}, time.time())
        )
    except ValueError as error:
        raise _invalid_file_error(str(error)) from error


def _parse_streams(
    offsets: Iterable[tuple[str, str, int]], rows: Iterable[tuple[Any, ...]]
) -> list[RecoveredStream]:
    """Rebuild the unacknowledged messages from a journal's rows, grouped by sending process and recipient.

    The journal file is untrusted, so every message is checked to contain only plain data.

    Args:
        offsets: the rows of the ``marks`` table. Each gives the sequence number of the last message that a
            recipient acknowledged to a sending process.
        rows: the rows of the ``runs`` table. Each holds a batch of consecutive messages.
    """
    settled = {(recipient, sender_session): offset for recipient, sender_session, offset in offsets}
    streams: dict[tuple[str, str], list[EnvelopeRun]] = defaultdict(list)
    for recipient, *row in rows:
        run = EnvelopeRun(*row)
        for _, payload in _DataOnlyUnpickler(BytesIO(run.block)).load():
            if payload:  # an expired message is empty; its recipient rejects it as undecodable
                _DataOnlyUnpickler(BytesIO(payload)).load()
        streams[recipient, run.sender_session].append(run)
    return [
        RecoveredStream(recipient, runs, max(settled.get((recipient, sender_session), 0), runs[0].first - 1))
        for (recipient, sender_session), runs in streams.items()
        if runs[-1].last > settled.get((recipient, sender_session), 0)
    ]


def _invalid_file_error(problem: str) -> JournalError:
    return JournalError(
        f"journal: expected valid journal files, got an unreadable one: {problem}; have the version of "
        "camac-dra that wrote the file open this journal. That version can deliver the stored messages. "
        "Alternatively, move the file out of the folder"
    )
