"""The journal keeps synced messages until they are settled, and reading it cannot execute code."""

import contextlib
import os
import pickle
import shutil
import signal
import sqlite3
import subprocess
import sys
import threading
import time
from collections import Counter
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from camac_dra.coordination import MessageBus
from camac_dra.coordination.bus.journal import Journal
from camac_dra.coordination.bus.outbox import encode
from camac_dra.utils.errors import JournalError, MessageError

SENDER_SESSION = "session"
SENDER = """
import os, signal, sys
from camac_dra.coordination import MessageBus
bus = MessageBus(backend="local", journal=sys.argv[1])
bus.register("a"); bus.register("b")
for n in range(100):
    assert bus.send("a", "b", {"n": n})
assert [bus.receive("b")["n"] for _ in range(10)] == list(range(10))
bus.stats()
assert bus.send_many("a", [("b", {"n": n}) for n in range(100, 200)]) == [True] * 100
os.kill(os.getpid(), signal.SIGKILL)
"""


def add(journal: Journal, recipient: str, *numbers: int) -> None:
    """Add one message per number, using it as both the sequence number and the content."""
    for number in numbers:
        journal.add(recipient, SENDER_SESSION, number, [("a", encode({"n": number}))])


def recovered(folder: Path) -> dict[str, list[int]]:
    """Return the messages that a new journal recovers, by recipient, and leave them in the folder."""
    journal = Journal(folder)
    by_recipient = {}
    for recipient, runs, settled in journal.recover():
        numbered = [item for run in runs for item in enumerate(pickle.loads(run.block), run.first)]
        by_recipient[recipient] = [
            pickle.loads(payload)["n"] for number, (_, payload) in numbered if number > settled
        ]
    journal.close()
    return by_recipient


def test_journal_recovers_only_unacknowledged_messages(tmp_path: Path) -> None:
    journal = Journal(tmp_path)
    assert journal.recover() == []
    add(journal, "b", 1, 2, 3)
    add(journal, "c", 1)
    add(journal, "b", 4, 5)
    journal.settle("b", SENDER_SESSION, 2)
    journal.settle("c", SENDER_SESSION, 1)
    journal.sync()
    journal.close()
    for _ in range(2):
        assert recovered(tmp_path) == {"b": [3, 4, 5]}, "settled in the middle of a run"


def test_journal_file_is_removed_once_all_messages_are_acknowledged(tmp_path: Path) -> None:
    journal = Journal(tmp_path)
    journal.recover()
    add(journal, "b", 1)
    journal.settle("b", SENDER_SESSION, 1)
    journal.sync()
    journal.close()
    assert list(tmp_path.iterdir()) == []


def test_journal_can_be_taken_over_only_after_its_owner_closes_it(tmp_path: Path) -> None:
    journal = Journal(tmp_path)
    journal.recover()
    add(journal, "b", 1)
    journal.sync()
    assert recovered(tmp_path) == {}
    journal.close()
    assert recovered(tmp_path) == {"b": [1]}


def test_recovery_tolerates_processes_that_are_starting_or_exiting(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    connect = sqlite3.connect
    starting = tmp_path / "starting.sqlite"
    ending = tmp_path / "ending.sqlite"
    starting.touch()  # its process has not written the tables yet
    with contextlib.closing(connect(ending)) as database:
        database.executescript("PRAGMA journal_mode = WAL; CREATE TABLE marks (recipient);")

    def connect_late(path: Path, **options: Any) -> sqlite3.Connection:
        database = connect(path, **options)
        if path == ending:
            path.unlink()
        return database

    monkeypatch.setattr(sqlite3, "connect", connect_late)
    assert recovered(tmp_path) == {}
    assert starting.exists()


def test_journal_tracks_acknowledgements_separately_for_each_recipient(tmp_path: Path) -> None:
    """Each stream keeps its unsettled messages, however much is written and settled in between."""
    journal = Journal(tmp_path)
    journal.recover()
    add(journal, "slow", 1)  # never acknowledged
    for first in (1, 4):
        add(journal, "b", first, first + 1, first + 2)
        journal.settle("b", SENDER_SESSION, first + 2)
        for number in range(first * 100, first * 100 + 50):
            add(journal, "x", number)
            journal.settle("x", SENDER_SESSION, number)
            journal.sync()
    add(journal, "b", 7, 8, 9)
    journal.sync()
    journal.close()
    assert recovered(tmp_path) == {"slow": [1], "b": [7, 8, 9]}


def test_concurrent_syncs_lose_no_messages(tmp_path: Path) -> None:
    journal = Journal(tmp_path)
    journal.recover()

    def write(name: str) -> None:
        for number in range(1, 51):
            add(journal, name, number)
            journal.sync()

    threads = [threading.Thread(target=write, args=(name,)) for name in "bcde"]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    journal.close()
    assert recovered(tmp_path) == {name: list(range(1, 51)) for name in "bcde"}


class InterruptedDatabase:
    """A database that raises `KeyboardInterrupt` once, at the n-th statement."""

    def __init__(self, database: sqlite3.Connection, after: int) -> None:
        self._database = database
        self._remaining = after

    def __getattr__(self, name: str) -> Any:
        attribute = getattr(self._database, name)
        if name in ("execute", "executemany"):
            self._remaining -= 1
            if self._remaining == 0:
                raise KeyboardInterrupt("by hand")
        return attribute


@pytest.mark.parametrize("after", range(1, 6))
def test_interrupted_journal_write_is_completed_by_the_next_sync(tmp_path: Path, after: int) -> None:
    journal = Journal(tmp_path)
    journal.recover()
    add(journal, "b", 1, 2)
    journal.sync()
    journal.settle("b", SENDER_SESSION, 1)
    add(journal, "b", 3, 4)
    add(journal, "c", 1, 2)
    journal._database = InterruptedDatabase(journal._database, after)  # type: ignore[assignment]
    with pytest.raises(KeyboardInterrupt, match="by hand"):
        journal.sync()
    add(journal, "b", 5)
    journal.sync()
    journal.close()
    assert recovered(tmp_path) == {"b": [2, 3, 4, 5], "c": [1, 2]}


def test_write_failure_is_raised_on_every_sync(tmp_path: Path) -> None:
    journal = Journal(tmp_path)
    journal.recover()
    journal._database.execute("PRAGMA max_page_count = 4")
    journal.add("b", SENDER_SESSION, 1, [("a", b"x" * 10**6)])
    for _ in range(2):
        with pytest.raises(JournalError, match=r"journal: .* cannot be written: .* full"):
            journal.sync()
    journal.close()


def test_messages_are_not_sent_while_the_journal_is_failing(tmp_path: Path) -> None:
    """If a failed send still delivered the message, a caller that retries would send it twice."""
    with MessageBus(backend="local", journal=tmp_path) as bus:
        assert bus._journal is not None
        bus._journal._database.execute("PRAGMA max_page_count = 4")
        with pytest.raises(JournalError, match="full"):
            bus.send("a", "b", {"n": "x" * 10**6})
        bus.receive("b")
        for send in (lambda: bus.send("a", "b", {}), lambda: bus.send_many("a", [("b", {})])):
            with pytest.raises(JournalError, match="full"):
                send()
        assert bus.receive("b", timeout=0.0) is None


@pytest.mark.slow
def test_journal_accepts_writes_again_once_disk_space_is_available(tmp_path: Path) -> None:
    with MessageBus(backend="local", journal=tmp_path) as bus:
        assert bus._journal is not None
        bus._journal._database.execute("PRAGMA max_page_count = 4")
        with pytest.raises(JournalError, match="full"):
            bus.send("a", "b", {"n": "x" * 10**6})
        bus._journal._database.execute("PRAGMA max_page_count = 100000")
        deadline = time.monotonic() + 30.0
        sent = False
        while not sent and time.monotonic() < deadline:
            with contextlib.suppress(JournalError):
                sent = bus.send("a", "b", {"n": 2})
            time.sleep(0.05)
    assert recovered(tmp_path)["b"][1:] == [2]


def test_journal_keeps_only_unacknowledged_messages_across_repeated_syncs(tmp_path: Path) -> None:
    journal = Journal(tmp_path)
    journal.recover()
    for number in range(1, 4):
        add(journal, "b", number)
        journal.settle("b", SENDER_SESSION, number - 1)
        journal.sync()
    journal.close()
    assert recovered(tmp_path) == {"b": [3]}


def test_interrupted_takeover_does_not_duplicate_messages(tmp_path: Path) -> None:
    with MessageBus(backend="local", journal=tmp_path) as bus:
        bus.send_many("a", [("b", {"n": n}) for n in range(3)])
    (file,) = tmp_path.glob("*.sqlite")
    shutil.copy(file, tmp_path / "heir.sqlite")  # as if a takeover crashed before deleting the original
    with MessageBus(backend="local", journal=tmp_path) as bus:
        assert [envelope.message["n"] for envelope in bus.receive_envelopes("b")] == [0, 1, 2]
        bus.flush(5.0)


def test_recovered_messages_are_delivered_before_newer_ones(tmp_path: Path) -> None:
    for numbers in (range(5), range(5, 7)):
        with MessageBus(backend="local", journal=tmp_path) as bus:
            assert all(bus.send("a", "b", {"n": n}) for n in numbers)
            if numbers.start == 0:
                bus.receive_envelopes("b", 3)
                bus.stats()
    with MessageBus(backend="local", journal=tmp_path) as bus:
        assert [envelope.message["n"] for envelope in bus.receive_envelopes("b")] == [3, 4, 5, 6]


@pytest.mark.parametrize("table", ["runs (recipient, life, first, count, packed)", "letters (of, it)"])
def test_journal_from_a_later_version_is_rejected_and_left_intact(tmp_path: Path, table: str) -> None:
    with sqlite3.connect(tmp_path / "later.sqlite") as database:
        database.execute(f"CREATE TABLE {table}")
    database.close()
    content = (tmp_path / "later.sqlite").read_bytes()
    with pytest.raises(
        JournalError,
        match=r"later\.sqlite: the database was written by another version of camac-dra "
        r"\(tables found: \w+\); have",
    ):
        MessageBus(backend="local", journal=tmp_path)
    assert [path.read_bytes() for path in tmp_path.iterdir()] == [content]


def test_syncing_a_closed_journal_raises(tmp_path: Path) -> None:
    journal = Journal(tmp_path)
    journal.recover()
    journal.close()
    with pytest.raises(JournalError, match="cannot be written: the journal is closed"):
        journal.sync()


@pytest.mark.slow
def test_journaled_messages_are_recovered_after_the_sender_is_killed(root: Path, tmp_path: Path) -> None:
    result = subprocess.run(
        [sys.executable, "-c", SENDER, str(tmp_path)], cwd=root, capture_output=True, text=True, timeout=60
    )
    assert result.returncode == -signal.SIGKILL, result.stderr
    numbers_recovered = recovered(tmp_path)["b"]
    assert numbers_recovered[-190:] == list(range(10, 200))
    assert numbers_recovered == list(range(numbers_recovered[0], 200)), (
        "a crash may lose offsets, but not messages"
    )


def test_unwritable_folder_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    with pytest.raises(JournalError, match=r"journal: cannot use .*file.* as the journal folder"):
        Journal(tmp_path / "file")


class RunsCommand:
    """Runs a command when it is unpickled."""

    def __init__(self, command: str) -> None:
        self.command = command

    def __reduce__(self) -> tuple[Any, ...]:
        return os.system, (self.command,)


@pytest.mark.parametrize("wrap", [lambda bad: bad, lambda bad: pickle.dumps({"n": bad})])
def test_reading_a_journal_executes_no_code(tmp_path: Path, wrap: Any) -> None:
    journal = Journal(tmp_path / "journal")
    journal.recover()
    bad = RunsCommand(f"touch {tmp_path / 'ran'}")
    journal.add("b", SENDER_SESSION, 1, [("a", wrap(bad))])
    journal.sync()
    journal.close()
    with pytest.raises(
        JournalError, match=r"expected valid journal files, got .*system is not allowed in a journal, .*; "
    ):
        MessageBus(backend="local", journal=tmp_path / "journal")
    assert not (tmp_path / "ran").exists()


def test_bus_with_a_journal_accepts_only_plain_data(tmp_path: Path) -> None:
    message = {"array": np.arange(3), "set": {1}, "large": np.zeros(10**5)}
    with MessageBus(backend="local", journal=tmp_path) as bus:
        assert bus.send("a", "b", message)
        with pytest.raises(
            MessageError, match=r"only numbers, text, .* keys \['at'\] was rejected: pathlib\..* is not"
        ):
            bus.send("a", "b", {"at": tmp_path})
        with pytest.raises(MessageError, match=r"only numbers, text, .* collections\.Counter is not"):
            bus.send("a", "b", Counter("aab"))
    with MessageBus(backend="local", journal=tmp_path) as bus:
        received = bus.receive("b")
    assert received is not None
    assert received["array"].tolist() == [0, 1, 2]
    assert (received["set"], received["large"].shape) == ({1}, (10**5,))
