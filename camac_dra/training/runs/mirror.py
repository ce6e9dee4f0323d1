"""A run that works in a local folder and is kept in a `Store`, so that it outlives its machine.

The store has the layout of a run's folder. A checkpoint counts once its manifest is there, which is written
last. Object stores have no locks, so the writer holds a lease: a file that it keeps changing.
"""

from __future__ import annotations

import hashlib
import json
import logging
import os
import secrets
import shutil
import socket
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, wait
from contextlib import closing, contextmanager, nullcontext, suppress
from datetime import datetime
from pathlib import Path, PurePosixPath
from typing import TypeVar

from camac_dra.models.checkpoints import FOLDER, MANIFEST
from camac_dra.training.runs.run_directory import CONFIG, PROVENANCE, barely_begun, sessions_in
from camac_dra.training.runs.stores import Store
from camac_dra.utils.errors import CamacError, CheckpointError, OutputError
from camac_dra.utils.file_handler import atomic_directory, atomic_write_bytes

Result = TypeVar("Result")

LEASE = ".lease"
RENEW_SECONDS = 2.0  # between changes of the lease
STALE_SECONDS = 10.0  # after which an unchanged lease is that of a dead process; no clocks are compared
PUSH_SECONDS = 5.0  # between uploads of what has changed
ANSWER_SECONDS = 8.0  # for a store's first answer; its client would retry for minutes
TRANSFER_SECONDS = 600.0  # for a download, and for the last upload
RELEASE_SECONDS = 2.0  # for giving up the lease, which otherwise just goes stale
RESULT = "result.json"  # of a benchmark's run

logger = logging.getLogger(__name__)


@contextmanager
def mirrored(open_store: Callable[[], Store], folder: Path, shown: str) -> Iterator[None]:
    """Fetch a run into ``folder``, and copy changes back while the block runs and when it ends.

    A store that fails meanwhile costs a warning, and is tried again. ``shown`` names it in messages.

    Raises:
        OutputError: the store cannot be reached or written, at the start or at the end.
        CheckpointError: another process works on the run, or has taken it over.
    """
    with _errors(f"{shown}: cannot be opened"):
        store = _within(ANSWER_SECONDS, open_store)
    with closing(store), _leased(store, shown) as lease:
        with _errors(f"{shown}: cannot be read"):
            mirror = _within(TRANSFER_SECONDS, lambda: _Mirror(store, folder, lease))
        try:
            with _repeated(PUSH_SECONDS, mirror.push, shown):
                yield
        finally:
            _push_last(mirror, folder, shown)


def fetch(url: str, folder: Path) -> None:
    """Copy a run or a checkpoint from a URL into ``folder``; raise `OutputError` if that fails."""
    with _errors(f"{url}: cannot be read"), closing(_within(ANSWER_SECONDS, lambda: Store(url))) as store:
        if _within(ANSWER_SECONDS, lambda: store.read(CONFIG)) is None:
            raise CheckpointError(f"{url}: no such run or checkpoint")
        fetched = _within(TRANSFER_SECONDS, lambda: _download(store, folder, _whole(store.names())))
        for stale in _checkpoints(folder) - set(map(_checkpoint_of, fetched)):
            shutil.rmtree(folder / stale)


def _push_last(mirror: _Mirror, folder: Path, shown: str) -> None:
    """Upload the remaining changes. A slow store is waited for, since the folder may not outlive the job."""
    where = f"the run is in {folder.absolute()}"
    pushed = _in_thread(lambda: mirror.push(last=True))
    if not wait([pushed], ANSWER_SECONDS).done:
        logger.warning("%s: waiting for the last upload; Ctrl-C gives it up, and %s", shown, where)
    with _errors(f"{shown}: cannot be written; {where}"):
        _result(pushed, TRANSFER_SECONDS)


@contextmanager
def _leased(store: Store, shown: str) -> Iterator[_Lease]:
    """Hold the run's lease while the block runs."""
    with _errors(f"{shown}: cannot be opened"):
        lease = _Lease(store, shown)
    try:
        with _repeated(RENEW_SECONDS, lease.renew, shown):
            yield lease
    finally:
        with suppress(OSError, CheckpointError):
            _within(RELEASE_SECONDS, lease.release)


class _Lease:
    """The right to write a run."""

    def __init__(self, store: Store, shown: str) -> None:
        self._store = store
        self._shown = shown
        self._owner = f"process {os.getpid()} on {socket.gethostname()}\n{secrets.token_hex(8)}\n".encode()
        self._changing = threading.Lock()
        self._released = False
        found = _within(ANSWER_SECONDS, lambda: store.read(LEASE))
        stale = time.monotonic() + STALE_SECONDS
        while found is not None and time.monotonic() < stale:
            time.sleep(RENEW_SECONDS / 4)
            if (now := _within(ANSWER_SECONDS, lambda: store.read(LEASE))) is None:
                break
            if now != found:
                raise CheckpointError(
                    f"{shown}: {_holder(now)} is working on this run: wait for it, or stop it"
                )
        _within(ANSWER_SECONDS, self._write)

    def _write(self) -> None:
        self._store.write(LEASE, self._owner + str(time.time()).encode())

    def check(self) -> None:
        """Raise `CheckpointError` if another process has taken over, as it may after a long outage."""
        found = self._store.read(LEASE)
        if found is not None and not found.startswith(self._owner):
            raise CheckpointError(
                f"{self._shown}: {_holder(found)} has taken this run over; nothing more is stored"
            )

    def renew(self) -> None:
        with self._changing:
            if not self._released:
                self.check()
                self._write()

    def release(self) -> None:
        self._released = True
        with self._changing:  # a renewal under way would bring the lease back
            self.check()
            self._store.delete(LEASE)


def _holder(lease: bytes) -> str:
    return lease.partition(b"\n")[0][:100].decode(errors="replace")


class _Mirror:
    """Keeps a store up to date with a folder, once the folder has what the store had."""

    def __init__(self, store: Store, folder: Path, lease: _Lease) -> None:
        self._store = store
        self._folder = folder
        self._lease = lease
        self._pushing = threading.Lock()
        self._finished = False
        names = list(filter(_counts, store.names()))
        whole = _whole(names)
        if PROVENANCE in whole and barely_begun(whole):
            whole = []  # its first upload was cut short
        if whole and not self._continues_store():
            aside = folder.rename(
                folder.with_name(f"{folder.name}.replaced_{datetime.now():%Y%m%d_%H%M%S_%f}")
            )
            logger.warning("The stored run is not the one that was here, which is now in %s", aside)
        here = _checkpoints(folder)
        ahead = max(here, default="") > max(map(_checkpoint_of, whole), default="")
        kept = [name for name in whole if ahead and _checkpoint_of(name) in here]
        wanted = [name for name in whole if not ahead or _checkpoint_of(name) not in {*here, ""}]
        known = [*kept, *_download(store, folder, wanted)]
        self._sent = {name: self._stamp(name) for name in known if (folder / name).exists()}
        if PROVENANCE in names:  # never a folder of the user's
            for partial in set(map(_checkpoint_of, names)) - set(map(_checkpoint_of, whole)) - {""}:
                store.delete(partial)

    def _continues_store(self) -> bool:
        """Return whether the folder is empty, or knows every session that has worked on the stored run."""
        if not (self._folder / PROVENANCE).exists():
            return True
        there = sessions_in(self._store.read(PROVENANCE) or b"")
        return sessions_in((self._folder / PROVENANCE).read_bytes())[: len(there)] == there

    def _stamp(self, name: str) -> tuple[int, int]:
        found = (self._folder / name).stat()
        return found.st_size, found.st_mtime_ns

    def push(self, *, last: bool = False) -> None:
        """Upload what has changed, the newest checkpoint first; then delete those that were pruned."""
        # A file that vanishes while the folder is listed ends this round, and the next one starts afresh.
        with self._pushing, suppress(FileNotFoundError):
            if self._finished:
                return  # a round that was overtaken by the last one: the folder may be half deleted by now
            self._finished = last
            files = (path.relative_to(self._folder) for path in self._folder.rglob("*") if path.is_file())
            now = {name: self._stamp(name) for name in (file.as_posix() for file in files) if _counts(name)}
            if not any(name.endswith((MANIFEST, RESULT)) for name in now):
                return  # the run may still be refused, or its folder was deleted
            changed = [name for name in now if self._sent.get(name) != now[name]]
            pruned = set(map(_checkpoint_of, self._sent)) - set(map(_checkpoint_of, now)) - {""}
            if changed or pruned:
                self._lease.check()
            loose = [name for name in changed if not _checkpoint_of(name) and name != RESULT]
            for name in sorted(loose, key=lambda name: name != PROVENANCE):  # which marks the folder as a run
                self._upload({name: now[name]})
            checkpoints = sorted(set(map(_checkpoint_of, changed)) - {""}, reverse=True)
            sent = [self._upload({n: now[n] for n in now if _checkpoint_of(n) == one}) for one in checkpoints]
            for checkpoint in pruned if any(sent) or not sent else ():
                self._forget(checkpoint)
            if RESULT in changed:  # last: it vouches for the rest
                self._upload({RESULT: now[RESULT]})

    def _upload(self, stamps: dict[str, tuple[int, int]]) -> bool:
        """Upload a file or a checkpoint, its manifest last; return False if it is gone."""
        try:  # all at once: on a slow link, training prunes a checkpoint before it has arrived
            contents = {name: (self._folder / name).read_bytes() for name in stamps}
        except FileNotFoundError:
            return False
        for checkpoint in {_checkpoint_of(name) for name in stamps if name in self._sent} - {""}:
            self._forget(checkpoint)  # it was written again, with its score
        for name in sorted(stamps, key=lambda name: name.endswith(MANIFEST)):
            self._store.write(name, contents[name])
            self._sent[name] = stamps[name]
        return True

    def _forget(self, checkpoint: str) -> None:
        self._store.delete(f"{checkpoint}/{MANIFEST}")
        self._store.delete(checkpoint)
        self._sent = {name: stamp for name, stamp in self._sent.items() if _checkpoint_of(name) != checkpoint}


def _whole(names: list[str]) -> list[str]:
    """Return the files of a run, without those of checkpoints that lack their manifest."""
    whole = {_checkpoint_of(name) for name in names if name.endswith(f"/{MANIFEST}")} | {""}
    return [name for name in names if _counts(name) and _checkpoint_of(name) in whole]


def _download(store: Store, folder: Path, names: list[str]) -> list[str]:
    """Download files, each checkpoint whole or not at all; return those that were still there."""
    fetched: list[str] = []
    for checkpoint in sorted(set(map(_checkpoint_of, names))):
        own = [name for name in names if _checkpoint_of(name) == checkpoint]
        found = {name: data for name in own if (data := store.read(name)) is not None}
        if checkpoint and len(found) < len(own):
            continue  # pruned meanwhile
        if checkpoint and not _intact(checkpoint, found):
            logger.warning("The stored %s is damaged, and is ignored", checkpoint)
            continue
        with (
            atomic_directory(folder / checkpoint, replace=True) if checkpoint else nullcontext(folder) as into
        ):
            for name, data in found.items():
                atomic_write_bytes(into / PurePosixPath(name).relative_to(checkpoint), data)
        fetched += found
    return fetched


def _intact(checkpoint: str, files: dict[str, bytes]) -> bool:
    """Return whether a checkpoint's files are those that its manifest lists."""
    try:
        listed = json.loads(files[f"{checkpoint}/{MANIFEST}"])["files"]
        return all(
            hashlib.sha256(files[f"{checkpoint}/{name}"]).hexdigest() == listed[name] for name in listed
        )
    except (LookupError, TypeError, ValueError):
        return False


def _checkpoints(folder: Path) -> set[str]:
    return {path.relative_to(folder).as_posix() for path in folder.glob(f"{FOLDER}/iteration_*")}


def _counts(name: str) -> bool:
    """Return whether a file belongs to a run: locks and what is half-written begin with a dot."""
    return not any(part.startswith(".") for part in PurePosixPath(name).parts)


def _checkpoint_of(name: str) -> str:
    """Return the checkpoint's folder that a file is in, or an empty string."""
    parts = PurePosixPath(name).parts
    return "/".join(parts[:2]) if len(parts) > 2 and parts[0] == FOLDER else ""


@contextmanager
def _repeated(seconds: float, work: Callable[[], None], shown: str) -> Iterator[None]:
    """Do work in a thread every so many seconds while the block runs; warn when it begins to fail.

    Work that is under way when the block ends is not waited for.
    """
    over = threading.Event()

    def repeat() -> None:
        failing = False
        while not over.wait(seconds):
            try:
                work()
                failing = False
            except (OSError, CheckpointError) as error:
                if not failing and not over.is_set():
                    retry = f"{shown}: {_first_line(error)}; trying again"
                    logger.warning("%s", error if isinstance(error, CheckpointError) else retry)
                failing = True

    threading.Thread(target=repeat, daemon=True).start()
    try:
        yield
    finally:
        over.set()


def _within(seconds: float, work: Callable[[], Result]) -> Result:
    """Return the result of work that cannot be interrupted; raise `TimeoutError` if it takes too long."""
    return _result(_in_thread(work), seconds)


def _in_thread(work: Callable[[], Result]) -> Future[Result]:
    """Start work in a thread that the process does not wait for at exit."""
    future: Future[Result] = Future()

    def run() -> None:
        try:
            future.set_result(work())
        except Exception as error:  # noqa: BLE001 (raised in the caller)
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return future


def _result(future: Future[Result], seconds: float) -> Result:
    try:
        return future.result(seconds)
    except TimeoutError:
        raise TimeoutError(f"no answer within {seconds:g} s") from None


@contextmanager
def _errors(what: str) -> Iterator[None]:
    try:
        yield
    except (OSError, ValueError, NotImplementedError) as error:
        if isinstance(error, CamacError) and not isinstance(error, OutputError):
            raise
        raise OutputError(f"{what}: {_first_line(error)}") from error


def _first_line(error: Exception) -> str:
    return str(error).strip().partition("\n")[0]
