"""Reads with a size limit, atomic writes of files and folders, and the encodings of JSON and HDF5.

Every write goes to a temporary name in the same folder, is flushed to disk (fsync), and is then renamed. A
crash leaves at most a temporary entry whose name starts with a dot and ends in ``.partial``.
"""

from __future__ import annotations

import errno
import io
import json
import math
import os
import secrets
import shutil
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from camac_dra.utils.errors import OutputError

if TYPE_CHECKING:
    pass

import stat

PARTIAL = ".partial"
REPLACED = ".replaced"
OPEN_SECONDS = 5.0  # how long to wait on Windows for another program to close a file
StrPath = str | os.PathLike[str]

_DISK_FULL = ", the disk is full. Free up space or write elsewhere"
_PERMISSION_DENIED = ", permission was denied. Choose another location"
_OPEN_ELSEWHERE = ", another program has it open or permission was denied. Close it or write elsewhere"
_REASONS = dict.fromkeys((errno.ENOSPC, errno.EDQUOT, errno.EFBIG), _DISK_FULL) | dict.fromkeys(
    (errno.EACCES, errno.EPERM, errno.EROFS), _PERMISSION_DENIED
)


def hdf5_bytes(arrays: Mapping[str, Any]) -> bytes:
    """Encode named arrays as an HDF5 file."""
    import h5py

    buffer = io.BytesIO()
    with h5py.File(buffer, "w") as file:
        for name, array in arrays.items():
            file[name] = array
    return buffer.getvalue()


def json_bytes(value: Any) -> bytes:
    """Encode plain data and arrays as indented JSON; NaN and infinities become null."""
    return (_json(value, "\n") + "\n").encode()


def _json(value: Any, newline: str) -> str:
    deeper = f"{newline}  "
    if isinstance(value, Mapping) and value:
        entries = [f"{json.dumps(str(key))}: {_json(entry, deeper)}" for key, entry in value.items()]
        return "{" + deeper + f",{deeper}".join(entries) + newline + "}"
    if isinstance(value, list | tuple) and value and isinstance(value[0], Mapping):
        entries = [_inline_json(entry) if _is_flat(entry) else _json(entry, deeper) for entry in value]
        return "[" + deeper + f",{deeper}".join(entries) + newline + "]"
    return _inline_json(value)


def _is_flat(value: Any) -> bool:
    return isinstance(value, dict) and not any(isinstance(e, (dict, list, tuple)) for e in value.values())


_encode = json.JSONEncoder(allow_nan=False).encode  # `json.dumps` would build an encoder per call


def _inline_json(value: Any) -> str:
    try:
        return _encode(value)
    except TypeError, ValueError:  # it contains an array or a non-finite number
        return _encode(_to_json_compatible(value))


def _to_json_compatible(value: Any) -> Any:
    if hasattr(value, "tolist"):  # a NumPy array or scalar
        value = value.tolist()
    if isinstance(value, float):
        return value if math.isfinite(value) else None
    if isinstance(value, dict):
        return {str(key): _to_json_compatible(entry) for key, entry in value.items()}
    if isinstance(value, list | tuple):
        return [_to_json_compatible(entry) for entry in value]
    return value


def atomic_write_text(path: StrPath, text: str) -> None:
    """Write UTF-8 text atomically; see `atomic_write_bytes`."""
    atomic_write_bytes(path, text.encode("utf-8"))


def atomic_write_bytes(path: StrPath, data: bytes) -> None:
    """Write bytes atomically: the file ends up either complete and flushed to disk, or unchanged.

    Missing parent folders are created. An existing file keeps its permissions, and symbolic links are
    followed. A device or pipe, such as ``/dev/stdout``, is written to directly and is not replaced.

    Raises:
        OutputError: the path is not writable, or the disk is full.
    """
    with _staged(path, data):
        pass


def atomic_write_files(files: Mapping[Path, bytes]) -> None:
    """Write several files as `atomic_write_bytes` does, but put none in place before all are on disk."""
    with ExitStack() as stack:
        for path, data in files.items():
            stack.enter_context(_staged(path, data))


def is_stream(path: StrPath) -> bool:
    """Return whether ``path`` exists and is no regular file, such as a device or a pipe."""
    return os.path.exists(path) and not os.path.isfile(path)


@contextmanager
def _staged(path: StrPath, data: bytes) -> Iterator[None]:
    """Write a temporary file, and rename it to ``path`` if the block succeeds."""
    with output_errors(path):
        if is_stream(path):
            yield
            Path(path).write_bytes(data)
            return
        target = Path(os.path.realpath(path))
        target.parent.mkdir(parents=True, exist_ok=True)
        temporary = _temporary_path(target)
        try:
            with temporary.open("xb") as file:
                file.write(data)
            # On Windows, a read-only temporary file could not be deleted.
            if target.exists() and sys.platform != "win32":
                shutil.copymode(target, temporary)
            _sync(temporary)
            yield
            retry_while_open(temporary.replace, target)
            _sync(target.parent)
        except BaseException:
            temporary.unlink(missing_ok=True)
            raise


@contextmanager
def atomic_directory(path: StrPath, *, replace: bool = False) -> Iterator[Path]:
    """Yield an empty temporary folder, and rename it to ``path`` if the block succeeds.

    The folder's files are flushed to disk before the rename. After an exception or Ctrl-C, the temporary
    folder is removed and ``path`` is unchanged.

    With ``replace``, an existing folder at ``path`` is first renamed to a backup name. If the process crashes
    before the new folder is in place, `recover_directory` can restore the backup.

    Raises:
        OutputError: the path is not writable, the disk is full, or ``path`` exists and may not be replaced.
    """
    target = Path(os.path.abspath(path))
    temporary = _temporary_path(target)
    old = target.with_name(f".{target.name}{REPLACED}")
    with output_errors(path):
        recover_directory(target)
        if os.path.lexists(target) and not (replace and target.is_dir()):
            raise OutputError(
                f"{path}: already exists and will not be overwritten. Move it, or choose another path"
            )
        try:
            temporary.mkdir(parents=True)
            yield temporary
            for written in (*temporary.rglob("*"), temporary):
                _sync(written)
            if target.exists():
                retry_while_open(target.rename, old)
            retry_while_open(temporary.rename, target)
            _sync(target.parent)
        except BaseException:
            shutil.rmtree(temporary, ignore_errors=True)
            recover_directory(target)
            raise
        recover_directory(target)


def recover_directory(path: StrPath) -> None:
    """Finish or undo an interrupted replacement of the folder ``path`` by `atomic_directory`."""
    target = Path(os.path.abspath(path))
    old = target.with_name(f".{target.name}{REPLACED}")
    if target.exists():
        shutil.rmtree(old, ignore_errors=True)
    elif old.is_dir():
        retry_while_open(old.rename, target)


def writable_directory(path: StrPath) -> Path:
    """Create the folder if necessary, verify it with a test write, and return it.

    Raises:
        OutputError: the folder cannot be created or written to, or the disk is full.
    """
    folder = Path(path)
    with output_errors(path):
        folder.mkdir(parents=True, exist_ok=True)
        # Avoid tempfile: on Windows, it tries two billion names if permission is denied.
        probe = _temporary_path(folder / "probe")
        try:
            probe.write_bytes(bytes(4096))
            _sync(probe)
        finally:
            with suppress(OSError):
                probe.unlink()
    return folder


def claim_folder(path: Path) -> Path:
    """Create and return a new folder: ``path``, or else the first free one of ``path_2``, ``path_3``, ...

    Simultaneous callers get different folders. Raises `OSError` if the folder cannot be created.
    """
    folder, number = path, 1
    while True:
        try:
            folder.mkdir(parents=True)
            return folder
        except FileExistsError:
            if not os.path.lexists(folder):  # a parent is a broken link
                raise
        number += 1
        folder = path.with_name(f"{path.name}_{number}")


def missing_folders(path: Path) -> list[Path]:
    """Return the folders that creating ``path`` would add, innermost first."""
    return [folder for folder in (path, *path.parents) if not os.path.exists(folder)]


def remove_empty(folders: Iterable[Path]) -> None:
    """Remove nested folders, given innermost first, and stop at the first one that is not empty."""
    with suppress(OSError):
        for folder in folders:
            folder.rmdir()


def retry_while_open[Result](operation: Callable[[Path], Result], path: Path) -> Result:
    """Return ``operation(path)``, retrying on Windows while the file is in use.

    Windows refuses to rename or delete a file that another program, such as a virus scanner, has open. The
    `PermissionError` is raised only if the operation still fails after `OPEN_SECONDS`.
    """
    deadline = time.monotonic() + OPEN_SECONDS
    while sys.platform == "win32" and time.monotonic() < deadline:
        with suppress(PermissionError):
            return operation(path)
        time.sleep(0.05)
    return operation(path)


def _temporary_path(target: Path) -> Path:
    return target.with_name(f".{target.name}.{secrets.token_hex(4)}{PARTIAL}")


def _sync(path: Path) -> None:
    """Flush a file or a folder's entries to disk. On Windows, which cannot flush folders, skip them."""
    windows = sys.platform == "win32"
    if windows and path.is_dir():
        return
    descriptor = os.open(path, os.O_RDWR if windows else os.O_RDONLY)  # Windows needs write access
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


@contextmanager
def output_errors(path: StrPath) -> Iterator[None]:
    """Convert any `OSError` in the block into an `OutputError` that names ``path`` and suggests a remedy."""
    try:
        yield
    except OutputError:
        raise
    except OSError as error:
        reason = _REASONS.get(error.errno or 0, f": {error.strerror or error}")
        if sys.platform == "win32" and error.errno == errno.EACCES:
            reason = _OPEN_ELSEWHERE
        raise OutputError(f"{path}: cannot be written{reason}") from error


def checked_size(path: str | os.PathLike[str], max_bytes: int) -> int:
    """Return the size in bytes of a regular file of at most ``max_bytes``, or raise `OSError`.

    Devices and pipes are refused, because they can supply an endless stream of data.
    """
    status = os.stat(path)
    if not stat.S_ISREG(status.st_mode):
        reason = "the path is a folder" if stat.S_ISDIR(status.st_mode) else "the path is not a regular file"
        raise OSError(errno.EINVAL, reason)
    if status.st_size > max_bytes:
        raise OSError(errno.EFBIG, f"the file has {status.st_size} bytes, but the limit is {max_bytes}")
    return status.st_size


def read_file(path: str | os.PathLike[str], max_bytes: int) -> bytes:
    """Return the contents of a regular file of at most ``max_bytes``, or raise `OSError`."""
    size = checked_size(path, max_bytes)
    with open(path, "rb") as file:
        return file.read(size)
