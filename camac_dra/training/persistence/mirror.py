"""Mirroring of a local run directory to a `Store`, so that the run survives the loss of its machine.

The store has the same layout as the run directory. Each checkpoint has a manifest, a file that lists the
hashes of its other files. The manifest is uploaded last, so a stored checkpoint is complete if it has one.

Only one process may write to a stored run, but object stores have no locks. The writing process therefore
claims the run by creating a lease file in the store. It updates that file regularly to show that it is alive.
"""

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

from camac_dra.models.checkpoints import FOLDER, MANIFEST
from camac_dra.training.persistence.run_directory import (
    CONFIG,
    METRICS,
    PROVENANCE,
    has_only_startup_files,
    parse_sessions,
)
from camac_dra.training.persistence.stores import Store
from camac_dra.utils.errors import CamacError, CheckpointError, OutputError, first_line
from camac_dra.utils.files import atomic_directory, atomic_write_bytes
from camac_dra.utils.time_limit import in_thread

LEASE = ".lease"
RENEW_SECONDS = 2.0  # interval between lease renewals
STALE_SECONDS = 10.0  # a lease unchanged for this long has a dead owner; clocks are never compared
PUSH_SECONDS = 5.0  # interval between uploads of changed files
ANSWER_SECONDS = 8.0  # timeout for the store's first response; its client would retry for minutes
TRANSFER_SECONDS = 600.0  # timeout for a download and for the final upload
RELEASE_SECONDS = 2.0  # timeout for releasing the lease, which otherwise simply expires
RESULT = "result.json"  # written by benchmark runs

logger = logging.getLogger(__name__)


@contextmanager
def mirrored(open_store: Callable[[], Store], folder: Path, label: str) -> Iterator[None]:
    """Keep a stored run in sync with the local ``folder`` for the duration of a ``with`` block.

    On entry, the run is downloaded from the store that ``open_store`` returns. Local changes are then
    uploaded periodically, and once more on exit. If a periodic upload fails, a warning is logged and the
    upload is retried. ``label`` is the store's name in warnings and error messages.

    Raises:
        OutputError: the store cannot be reached or written on entry or exit.
        CheckpointError: another process is using the run, or has taken it over.
    """
    with _as_output_error(f"{label}: cannot be opened"):
        store = _with_timeout(ANSWER_SECONDS, open_store)
    with closing(store), _leased(store, label) as lease:
        with _as_output_error(f"{label}: cannot be read"):
            mirror = _with_timeout(TRANSFER_SECONDS, lambda: _Mirror(store, folder, lease))
        try:
            with _run_periodically(PUSH_SECONDS, mirror.push, label):
                yield
        finally:
            _final_upload(mirror, folder, label)


def fetch(url: str, folder: Path) -> None:
    """Copy a run or a checkpoint from a URL into ``folder``; raise `OutputError` if that fails."""
    with (
        _as_output_error(f"{url}: cannot be read"),
        closing(_with_timeout(ANSWER_SECONDS, lambda: Store(url))) as store,
    ):
        if _with_timeout(ANSWER_SECONDS, lambda: store.read(CONFIG)) is None:
            raise CheckpointError(f"{url}: no such run or checkpoint")
        fetched = _with_timeout(
            TRANSFER_SECONDS, lambda: _download(store, folder, _complete_files(store.names()))
        )
        for stale in _checkpoints(folder) - set(map(_checkpoint_of, fetched)):
            shutil.rmtree(folder / stale)
        if folder.parent.name == FOLDER:
            _with_timeout(TRANSFER_SECONDS, lambda: _fetch_run_status(url, folder.parents[1]))


def _fetch_run_status(checkpoint_url: str, run: Path) -> None:
    """Copy the files that tell whether a stored checkpoint's run has finished, if they are readable."""
    base, mark, options = checkpoint_url.partition("?")
    run_url = base.rstrip("/").rsplit("/", 2)[0] + mark + options
    with suppress(OSError), closing(Store(run_url)) as store:  # access may be limited to the checkpoint
        for name in (METRICS, PROVENANCE, CONFIG):
            if (data := store.read(name)) is not None:
                atomic_write_bytes(run / name, data)


def _final_upload(mirror: _Mirror, folder: Path, label: str) -> None:
    """Upload the last changes, also to a slow store, since the local folder may go when the job ends."""
    local_note = f"the run is in {folder.absolute()}"
    pushed = in_thread(lambda: mirror.push(last=True))
    if not wait([pushed], ANSWER_SECONDS).done:
        logger.warning("%s: waiting for the last upload; press Ctrl-C to abandon it; %s", label, local_note)
    with _as_output_error(f"{label}: cannot be written; {local_note}"):
        _result(pushed, TRANSFER_SECONDS)


@contextmanager
def _leased(store: Store, label: str) -> Iterator[_Lease]:
    """Hold and keep renewing the exclusive right to write to a stored run (its lease) within a block."""
    with _as_output_error(f"{label}: cannot be opened"):
        lease = _Lease(store, label)
    try:
        with _run_periodically(RENEW_SECONDS, lease.renew, label):
            yield lease
    finally:
        with suppress(OSError, CheckpointError):
            _with_timeout(RELEASE_SECONDS, lease.release)


class _Lease:
    """A time-limited lock that gives one process the right to write to a run in a remote store."""

    def __init__(self, store: Store, label: str) -> None:
        self._store = store
        self._label = label
        self._owner = f"process {os.getpid()} on {socket.gethostname()}\n{secrets.token_hex(8)}\n".encode()
        self._write_lock = threading.Lock()
        self._released = False
        initial = _with_timeout(ANSWER_SECONDS, lambda: store.read(LEASE))
        stale = time.monotonic() + STALE_SECONDS
        while initial is not None and time.monotonic() < stale:
            time.sleep(RENEW_SECONDS / 4)
            if (current := _with_timeout(ANSWER_SECONDS, lambda: store.read(LEASE))) is None:
                break
            if current != initial:
                raise CheckpointError(
                    f"{label}: {_lease_holder(current)} is working on this run. "
                    "Wait for it to finish, or stop it"
                )
        _with_timeout(ANSWER_SECONDS, self._write)

    def _write(self) -> None:
        self._store.write(LEASE, self._owner + str(time.time()).encode())

    def check(self) -> None:
        """Raise `CheckpointError` if another process has taken over the right to write to the run.

        This can happen if an outage kept this process from renewing its lease in time.
        """
        lease = self._store.read(LEASE)
        if lease is not None and not lease.startswith(self._owner):
            raise CheckpointError(
                f"{self._label}: {_lease_holder(lease)} has taken over this run. The current process has "
                "stopped uploading the run's files"
            )

    def renew(self) -> None:
        with self._write_lock:
            if not self._released:
                self.check()
                self._write()

    def release(self) -> None:
        self._released = True
        with self._write_lock:  # a concurrent renewal would recreate the lease
            self.check()
            self._store.delete(LEASE)


def _lease_holder(lease: bytes) -> str:
    return lease.partition(b"\n")[0][:100].decode(errors="replace")


class _Mirror:
    """Downloads a stored run into a folder, then keeps the store in sync with that folder."""

    def __init__(self, store: Store, folder: Path, lease: _Lease) -> None:
        self._store = store
        self._folder = folder
        self._lease = lease
        self._push_lock = threading.Lock()
        self._finished = False
        names = list(filter(_is_run_file, store.names()))
        complete = _complete_files(names)
        if PROVENANCE in complete and has_only_startup_files(complete):
            complete = []  # the first upload was interrupted
        if complete and not self._continues_store():
            aside = folder.with_name(f"{folder.name}.replaced_{datetime.now():%Y%m%d_%H%M%S_%f}")
            folder.rename(aside)
            logger.warning("The local copy differs from the stored run and was moved to %s", aside)
        local = _checkpoints(folder)
        ahead = max(local, default="") > max(map(_checkpoint_of, complete), default="")
        kept = [name for name in complete if ahead and _checkpoint_of(name) in local]
        wanted = [name for name in complete if not ahead or _checkpoint_of(name) not in {*local, ""}]
        synced = [*kept, *_download(store, folder, wanted)]
        self._sent = {name: self._stamp(name) for name in synced if (folder / name).exists()}
        if PROVENANCE in names:  # never delete from a folder that is not a run
            for partial in set(map(_checkpoint_of, names)) - set(map(_checkpoint_of, complete)) - {""}:
                store.delete(partial)

    def _continues_store(self) -> bool:
        """Return whether the local folder is new, or its provenance begins with that of the stored run."""
        if not (self._folder / PROVENANCE).exists():
            return True
        stored = parse_sessions(self._store.read(PROVENANCE) or b"")
        return parse_sessions((self._folder / PROVENANCE).read_bytes())[: len(stored)] == stored

    def _stamp(self, name: str) -> tuple[int, int]:
        info = (self._folder / name).stat()
        return info.st_size, info.st_mtime_ns

    def push(self, *, last: bool = False) -> None:
        """Upload the changed files, newest checkpoint first, then delete the pruned checkpoints."""
        # A file that vanishes while the folder is listed ends this round, and the next one starts afresh.
        with self._push_lock, suppress(FileNotFoundError):
            if self._finished:
                return  # the final upload already ran, and the folder may be partly deleted
            self._finished = last
            files = (path.relative_to(self._folder) for path in self._folder.rglob("*") if path.is_file())
            now = {
                name: self._stamp(name) for name in (file.as_posix() for file in files) if _is_run_file(name)
            }
            if not any(name.endswith((MANIFEST, RESULT)) for name in now):
                return  # the run may still fail validation, or its folder was deleted
            changed = [name for name in now if self._sent.get(name) != now[name]]
            pruned = set(map(_checkpoint_of, self._sent)) - set(map(_checkpoint_of, now)) - {""}
            if changed or pruned:
                self._lease.check()
            loose = [name for name in changed if not _checkpoint_of(name) and name != RESULT]
            for name in sorted(loose, key=lambda name: name != PROVENANCE):  # the run's marker goes first
                self._upload({name: now[name]})
            checkpoints = sorted(set(map(_checkpoint_of, changed)) - {""}, reverse=True)
            sent = [
                self._upload({n: now[n] for n in now if _checkpoint_of(n) == folder})
                for folder in checkpoints
            ]
            for checkpoint in pruned if any(sent) or not sent else ():
                self._delete_checkpoint(checkpoint)
            if RESULT in changed:  # last, because it marks the run as complete
                self._upload({RESULT: now[RESULT]})

    def _upload(self, stamps: dict[str, tuple[int, int]]) -> bool:
        """Upload one file or one checkpoint. If a local file has vanished, upload nothing and return False.

        A checkpoint's manifest is uploaded last, because it marks the checkpoint as complete.
        """
        try:  # read everything first: on a slow link, training may prune a checkpoint during its upload
            contents = {name: (self._folder / name).read_bytes() for name in stamps}
        except FileNotFoundError:
            return False
        for checkpoint in {_checkpoint_of(name) for name in stamps if name in self._sent} - {""}:
            self._delete_checkpoint(checkpoint)  # it was rewritten to add its score
        for name in sorted(stamps, key=lambda name: name.endswith(MANIFEST)):
            self._store.write(name, contents[name])
            self._sent[name] = stamps[name]
        return True

    def _delete_checkpoint(self, checkpoint: str) -> None:
        self._store.delete(f"{checkpoint}/{MANIFEST}")
        self._store.delete(checkpoint)
        self._sent = {name: stamp for name, stamp in self._sent.items() if _checkpoint_of(name) != checkpoint}


def _complete_files(names: list[str]) -> list[str]:
    """Return the ``names`` without temporary files, and without checkpoints that lack their manifest."""
    complete = {_checkpoint_of(name) for name in names if name.endswith(f"/{MANIFEST}")} | {""}
    return [name for name in names if _is_run_file(name) and _checkpoint_of(name) in complete]


def _download(store: Store, folder: Path, names: list[str]) -> list[str]:
    """Download the named files, each checkpoint completely or not at all; return the names fetched."""
    fetched: list[str] = []
    for checkpoint in sorted(set(map(_checkpoint_of, names))):
        expected = [name for name in names if _checkpoint_of(name) == checkpoint]
        contents = {name: data for name in expected if (data := store.read(name)) is not None}
        if checkpoint and len(contents) < len(expected):
            continue  # pruned in the meantime
        if checkpoint and not _is_intact(checkpoint, contents):
            logger.warning("The stored %s is damaged, and is ignored", checkpoint)
            continue
        staging = atomic_directory(folder / checkpoint, replace=True) if checkpoint else nullcontext(folder)
        with staging as target:
            for name, data in contents.items():
                atomic_write_bytes(target / PurePosixPath(name).relative_to(checkpoint), data)
        fetched += contents
    return fetched


def _is_intact(checkpoint: str, files: dict[str, bytes]) -> bool:
    """Return whether a checkpoint's files match the hashes in its manifest."""
    try:
        listed = json.loads(files[f"{checkpoint}/{MANIFEST}"])["files"]
        return all(
            hashlib.sha256(files[f"{checkpoint}/{name}"]).hexdigest() == listed[name] for name in listed
        )
    except LookupError, TypeError, ValueError:
        return False


def _checkpoints(folder: Path) -> set[str]:
    return {path.relative_to(folder).as_posix() for path in folder.glob(f"{FOLDER}/iteration_*")}


def _is_run_file(name: str) -> bool:
    """Return whether a file is part of the run, unlike locks and partial files, which start with a dot."""
    return not any(part.startswith(".") for part in PurePosixPath(name).parts)


def _checkpoint_of(name: str) -> str:
    """Return the checkpoint folder that contains the file ``name``, or an empty string."""
    parts = PurePosixPath(name).parts
    return "/".join(parts[:2]) if len(parts) > 2 and parts[0] == FOLDER else ""


@contextmanager
def _run_periodically(seconds: float, work: Callable[[], None], label: str) -> Iterator[None]:
    """Call ``work`` at intervals of ``seconds`` in a background thread, while the ``with`` block runs.

    If several calls in a row fail, only the first failure logs a warning. Exiting the block does not wait for
    a call in progress.
    """
    stopped = threading.Event()

    def repeat() -> None:
        failing = False
        while not stopped.wait(seconds):
            try:
                work()
                failing = False
            except (OSError, CheckpointError) as error:
                if not failing and not stopped.is_set():
                    retry = f"{label}: {first_line(error)}; retrying"
                    logger.warning("%s", error if isinstance(error, CheckpointError) else retry)
                failing = True

    threading.Thread(target=repeat, daemon=True).start()
    try:
        yield
    finally:
        stopped.set()


def _with_timeout[Result](seconds: float, work: Callable[[], Result]) -> Result:
    """Return the result of ``work``, or raise `TimeoutError` and leave it running in its thread."""
    return _result(in_thread(work), seconds)


def _result[Result](future: Future[Result], seconds: float) -> Result:
    try:
        return future.result(seconds)
    except TimeoutError:
        raise TimeoutError(f"no answer within {seconds:g} s") from None


@contextmanager
def _as_output_error(prefix: str) -> Iterator[None]:
    try:
        yield
    except (OSError, ValueError, NotImplementedError) as error:
        if isinstance(error, CamacError) and not isinstance(error, OutputError):
            raise
        raise OutputError(f"{prefix}: {first_line(error)}") from error
