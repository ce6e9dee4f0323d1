"""Journals that earlier message buses left are delivered, whole, once and in order.

In each, `coordinator` and `planner` wrote to `site_1` and `site_2` in two lives of their process, both
killed: messages 0 to 5, then 6 to 11. `site_1` had acknowledged messages 0 to 4 of the coordinator. `site_2`
had been handed eight messages, kept its marks (`marks.json`) and acknowledged nothing. The journal of commit
05a069e also holds a large array, and a message that has expired.
"""

import fcntl
import json
import pickle
import shutil
import sqlite3
import struct
import zlib
from collections import defaultdict
from datetime import date
from pathlib import Path, PurePosixPath
from typing import Any

import numpy as np
import pytest

from camac_dra.coordination import MessageBus
from camac_dra.migrations.journal import from_files
from camac_dra.utils.errors import JournalError

HERE = Path(__file__).parent
ALL = list(range(12))
LEFT = {
    ("coordinator", "site_1"): ALL[5:],
    ("planner", "site_1"): ALL,
    ("coordinator", "site_2"): ALL,
    ("planner", "site_2"): ALL,
}


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """Return a copy of the journal of commit 05a069e."""
    shutil.copytree(HERE / "journal-05a069e", tmp_path / "journal")
    return tmp_path / "journal"


def received(bus: MessageBus, *recipients: str, timeout: float = 0.2) -> dict[tuple[str, str], list[int]]:
    """Receive until nothing comes; return the numbers of messages by sender and recipient."""
    found = defaultdict(list)
    for recipient in recipients or ("site_1", "site_2"):
        while envelopes := bus.receive_envelopes(recipient, timeout=timeout):
            for sender, _, message, _ in envelopes:
                assert message["from"] == sender
                assert message["plan"].tolist() == [message["n"] + step for step in range(3)]
                found[sender, recipient].append(message["n"])
    return dict(found)


def test_messages_of_dead_senders_arrive_once_and_in_order(folder: Path) -> None:
    with MessageBus(backend="local", journal=folder) as bus:
        assert received(bus) == LEFT
        (expired,) = bus.dead_letters()
        assert expired[:2] == ("planner", "site_1")
        bus.flush()
    assert [path.name for path in folder.iterdir()] == ["marks.json"], "what is not a journal's stays"


def test_they_arrive_over_ray(folder: Path, ray_cluster: None) -> None:
    with MessageBus(journal=folder) as bus:
        assert received(bus, timeout=3.0) == LEFT


def test_a_recipient_goes_on_from_the_marks_that_it_kept(folder: Path) -> None:
    marks = json.loads((folder / "marks.json").read_text())
    with MessageBus(backend="local", journal=folder) as bus:
        bus.register("site_2", acknowledge="manual", marks=marks)
        assert received(bus, "site_2") == {("coordinator", "site_2"): ALL[6:], ("planner", "site_2"): ALL[2:]}


@pytest.mark.parametrize("commit", ["fca7edf", "5daca37"])
def test_tables_by_sender(tmp_path: Path, commit: str) -> None:
    with sqlite3.connect(tmp_path / "left.sqlite") as database:
        database.executescript((HERE / f"journal-{commit}.sql").read_text())
    database.close()
    with MessageBus(backend="local", journal=tmp_path) as bus:
        assert received(bus) == LEFT
        bus.flush()
    assert list(tmp_path.iterdir()) == []


def test_an_heir_that_dies_loses_and_doubles_nothing(folder: Path) -> None:
    old = (folder / "left.journal").read_bytes()
    MessageBus(backend="local", journal=folder).close()
    assert not (folder / "left.journal").exists()
    (folder / "left.journal").write_bytes(old)  # as when it had written its own, and not yet deleted this one
    with MessageBus(backend="local", journal=folder) as bus:
        assert received(bus) == LEFT


def test_a_journal_stays_until_it_is_safe_in_the_new_one(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: Any) -> None:
        raise JournalError("the disk is full")

    with monkeypatch.context() as broken:
        broken.setattr("camac_dra.coordination.bus.journal.Journal.sync", fail)
        with pytest.raises(JournalError, match="the disk is full"):
            MessageBus(backend="local", journal=folder)
    assert (folder / "left.journal").read_bytes() == (HERE / "journal-05a069e/left.journal").read_bytes()
    with MessageBus(backend="local", journal=folder) as bus:
        assert received(bus) == LEFT


def test_a_journal_that_an_old_process_writes_is_left_alone(folder: Path) -> None:
    with (folder / "left.journal").open("rb") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        with MessageBus(backend="local", journal=folder) as bus:
            assert received(bus) == {}
    with MessageBus(backend="local", journal=folder) as bus:
        assert received(bus) == LEFT


def record(added: list[Any], settled: list[Any]) -> bytes:
    """Return a record as buses of commit 05a069e wrote it."""
    data = pickle.dumps((added, settled), 5)
    return struct.pack("<II", len(data), zlib.crc32(data)) + data


def said(first: int, *messages: Any) -> tuple[Any, ...]:
    """Return what `a` said to `b`, from a number on."""
    return "b", ("a", "life"), first, len(messages), [pickle.dumps(message, 5) for message in messages]


def left(*files: bytes) -> list[int]:
    """Return the numbers of the messages that files hold and that are not settled."""
    marks, runs = from_files({str(number): data for number, data in enumerate(files)}, 0.0)
    settled = {tuple(stream): mark for *stream, mark in marks}
    assert all(settled[recipient, life] < first for recipient, life, first, *_ in runs)
    return [first for _, _, first, *_ in runs]


def test_marks_hold_for_other_files_too() -> None:
    first, second = record([said(1, {}, {}, {})], []), record([said(4, {})], [("b", ("a", "life"), 2)])
    assert left(first, second) == [3, 4]


def test_what_came_before_a_file_that_is_gone_was_settled() -> None:
    assert left(record([said(1, {}, {})], []), record([said(5, {}, {})], [])) == [5, 6]


@pytest.mark.parametrize("cut", [1, 5, 9, 20])
def test_a_record_that_was_cut_off_had_admitted_nothing(cut: int) -> None:
    whole = record([said(1, {}, {})], [])
    torn = record([said(3, {})], [])[:cut]
    assert left(whole + torn) == left(whole + torn + bytes(100)) == [1, 2]


@pytest.mark.parametrize(
    ("content", "problem"),
    [
        (b"Dear journal, today I was no message bus.", "byte 8 begins no record"),
        (record([said(1, {})], [])[:-1] + b"!" + record([said(2, {})], []), "byte 8 begins no record"),
        (record([said(1, {"at": PurePosixPath("x")})], []), r"pathlib.* is no plain data"),
    ],
)
def test_what_cannot_be_read_is_refused_and_stays(tmp_path: Path, content: bytes, problem: str) -> None:
    (tmp_path / "x.journal").write_bytes(content)
    with pytest.raises(JournalError, match=rf"got .*x\.journal: .*{problem}.*; have the version"):
        MessageBus(backend="local", journal=tmp_path)
    assert [(path.name, path.read_bytes()) for path in tmp_path.iterdir()] == [("x.journal", content)]


def test_tensors_and_dates_are_data(tmp_path: Path) -> None:
    torch = pytest.importorskip("torch")
    message = {"tensor": torch.arange(3, dtype=torch.bfloat16), "day": date(2026, 1, 1), "of": np.float32(2)}
    for _ in range(2):  # the second time it comes from the heir's journal
        with MessageBus(backend="local", journal=tmp_path) as bus:
            assert bus.send("a", "b", message)
    with MessageBus(backend="local", journal=tmp_path) as bus:
        for _ in range(2):
            got = bus.receive("b")
            assert got is not None
            assert torch.equal(got.pop("tensor"), message["tensor"])
            assert got == {"day": date(2026, 1, 1), "of": 2}
