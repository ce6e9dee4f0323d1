"""Data files by their format, and files and folders that are there in full or not at all.

Everything is written aside in the same folder, forced to the disk (fsync), and renamed. A crash leaves at
most a leftover whose name begins with a dot and ends in ``.partial``.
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
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

from camac_dra.utils.errors import ConfigurationError, OutputError, TraceError, did_you_mean

if TYPE_CHECKING:
    import numpy as np
    import pandas as pd

SUFFIXES = (".json", ".csv", ".hdf5")
_READ_ONLY_TABLE_SUFFIXES = (".csv.gz", ".tsv", ".tsv.gz", ".xlsx", ".xls")  # that are read, but not written
PARTIAL = ".partial"
REPLACED = ".replaced"
OPEN_SECONDS = 5.0  # to wait on Windows for another program to close a file
StrPath = str | os.PathLike[str]
Result = TypeVar("Result")

_DISK_FULL = ", the disk is full: free space or write elsewhere"
_PERMISSION_DENIED = ", permission is missing: choose another place"
_OPEN_ELSEWHERE = ", another program has it open or permission is missing: close it, or choose another place"
_REASONS = dict.fromkeys((errno.ENOSPC, errno.EDQUOT, errno.EFBIG), _DISK_FULL) | dict.fromkeys(
    (errno.EACCES, errno.EPERM, errno.EROFS), _PERMISSION_DENIED
)


class FileHandler:
    """Reads and writes whole data files, in the format that their suffix says.

    ``.json`` holds plain values, ``.csv`` a table (a pandas ``DataFrame``), ``.hdf5`` arrays by name.
    """

    @staticmethod
    def load(path: StrPath, dataset: str | None = None) -> Any:
        """Return what a file holds; of an HDF5 file all arrays by name, or the one named ``dataset``.

        Raises:
            TraceError: there is no such file or dataset, or it is damaged; also where JSON has NaN.
        """
        suffix = ".csv" if _is_table(path) else _suffix(path)
        try:
            if suffix == ".json":
                text = Path(path).read_text(encoding="utf-8")
                return json.loads(text, parse_constant=_reject_non_finite)
            if suffix == ".csv":
                from camac_dra.utils.tabular.frames import read_frame  # pandas takes long to import

                return read_frame(Path(path).expanduser())
            return _read_arrays(path, dataset)
        except TraceError:
            raise
        except (OSError, ValueError, RecursionError, MemoryError) as error:
            reason = getattr(error, "strerror", None) or str(error).partition("\n")[0] or type(error).__name__
            raise TraceError(f"{path}: must be a readable {suffix} file, got: {reason}") from None

    @staticmethod
    def save(data: Any, path: StrPath) -> None:
        """Write a file; afterwards it has all of ``data``, or is as it was.

        Raises:
            OutputError: it cannot be written there, the disk is full, or ``data`` does not fit the format.
        """
        suffix = _suffix(path)
        try:
            if suffix == ".json":
                content = json_bytes(data)
            elif suffix == ".csv":
                content = data.to_csv(index=False).encode()
            else:
                content = _arrays_bytes(data)
        except (TypeError, AttributeError) as error:
            raise OutputError(f"{path}: data must fit a {suffix} file, got: {error}") from None
        atomic_write_bytes(path, content)


class DataLoader:
    """The tables, JSON and arrays of one folder; errors are those of `FileHandler`."""

    def __init__(self, data_path: StrPath) -> None:
        self.data_path = Path(data_path)

    def load_csv(self, filename: str) -> pd.DataFrame:
        """Return a table, such as ``resources.csv``; also of a ``.tsv``, ``.gz`` or ``.xlsx`` file.

        The separator, decimal sign, encoding and title rows are detected.
        """
        path = self.data_path / filename if _is_table(filename) else self._path(filename, ".csv")
        return FileHandler.load(path)

    def load_json(self, filename: str) -> dict[str, Any]:
        """Return the object of a JSON file, such as ``metrics.json``."""
        data = FileHandler.load(self._path(filename, ".json"))
        if not isinstance(data, dict):
            raise TraceError(f"{filename}: must hold values by name, got {type(data).__name__}")
        return data

    def load_hdf5(self, filename: str, dataset: str) -> np.ndarray:
        """Return one array, such as ``/trajectories/agent_0`` of ``trajectories.hdf5``."""
        return FileHandler.load(self._path(filename, ".hdf5"), dataset)

    def save_csv(self, data: pd.DataFrame, filename: str) -> None:
        """Write a table, without its index."""
        FileHandler.save(data, self._path(filename, ".csv"))

    def save_json(self, data: dict[str, Any], filename: str) -> None:
        """Write plain values by name; NaN becomes null."""
        FileHandler.save(data, self._path(filename, ".json"))

    def _path(self, filename: str, suffix: str) -> Path:
        if Path(filename).suffix.lower() != suffix:
            raise ConfigurationError(f"filename must end in {suffix}, got {filename!r}")
        return self.data_path / filename


def _is_table(path: StrPath) -> bool:
    return os.fspath(path).lower().endswith((".csv", *_READ_ONLY_TABLE_SUFFIXES))


def _suffix(path: StrPath) -> str:
    suffix = Path(path).suffix.lower()
    if suffix not in SUFFIXES:
        raise ConfigurationError(f"{path}: must end in {', '.join(SUFFIXES)}, got {suffix!r}")
    return suffix


def _reject_non_finite(name: str) -> None:
    raise ValueError(f"{name}, which JSON does not have: write null")


def _read_arrays(path: StrPath, dataset: str | None) -> Any:
    import h5py

    with h5py.File(path, "r") as file:
        names: list[str] = []
        file.visititems(lambda name, item: names.append(name) if isinstance(item, h5py.Dataset) else None)
        if dataset is None:
            return {f"/{name}": file[name][()] for name in names}
        if dataset.strip("/") not in names:
            raise TraceError(
                f"{path}: must have a dataset {dataset!r}, got {len(names)} others."
                f"{did_you_mean(dataset, [f'/{name}' for name in names])}"
            )
        return file[dataset][()]


def _arrays_bytes(arrays: Mapping[str, Any]) -> bytes:
    import h5py

    buffer = io.BytesIO()
    with h5py.File(buffer, "w") as file:
        for name, array in arrays.items():
            file[name] = array
    return buffer.getvalue()


def json_bytes(value: Any) -> bytes:
    """Return plain data and arrays as JSON, a line for each entry of a mapping, for each list, and for each
    mapping of mere values in a list.

    NaN and infinities, which JSON does not have, become null.
    """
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


_encode = json.JSONEncoder(allow_nan=False).encode  # `json.dumps` would make one for every value


def _inline_json(value: Any) -> str:
    try:
        return _encode(value)
    except (TypeError, ValueError):  # there is an array in it, or something that is not finite
        return _encode(_to_json_compatible(value))


def _to_json_compatible(value: Any) -> Any:
    if hasattr(value, "tolist"):  # of NumPy
        value = value.tolist()
    if isinstance(value, float):
        return value if math.isfinite(value) else None
    if isinstance(value, dict):
        return {str(key): _to_json_compatible(entry) for key, entry in value.items()}
    if isinstance(value, list | tuple):
        return [_to_json_compatible(entry) for entry in value]
    return value


def atomic_write_text(path: StrPath, text: str) -> None:
    """Write text in UTF-8, as `atomic_write_bytes` does."""
    atomic_write_bytes(path, text.encode("utf-8"))


def atomic_write_bytes(path: StrPath, data: bytes) -> None:
    """Write bytes; afterwards the file has all of them on the disk, or is as it was.

    Missing folders above it are made. An existing file keeps its permissions; one that is a link is written
    to where it points. A device or a pipe, such as ``/dev/stdout``, is written to, and stays what it is.

    Raises:
        OutputError: it cannot be written there, or the disk is full.
    """
    with output_errors(path):
        if os.path.exists(path) and not os.path.isfile(path):
            Path(path).write_bytes(data)
            return
        target = Path(os.path.realpath(path))
        target.parent.mkdir(parents=True, exist_ok=True)
        temporary = _temporary_path(target)
        try:
            with temporary.open("xb") as file:
                file.write(data)
            if target.exists() and sys.platform != "win32":  # there a read-only copy could not be removed
                shutil.copymode(target, temporary)
            _sync(temporary)
            retry_while_open(temporary.replace, target)
            _sync(target.parent)
        except BaseException:
            temporary.unlink(missing_ok=True)
            raise


@contextmanager
def atomic_directory(path: StrPath, *, replace: bool = False) -> Iterator[Path]:
    """Give an empty folder to fill; when the block ends without an error, it becomes ``path``.

    All files in it are forced to the disk before the renaming. An error in the block, Ctrl-C too, removes it
    and leaves ``path`` as it was. With ``replace`` an existing folder is first renamed aside; a crash just
    between the two renamings leaves it there, and ``recover_directory`` brings it back.

    Raises:
        OutputError: it cannot be written, the disk is full, or ``path`` exists and is not to be replaced.
    """
    target = Path(os.path.abspath(path))
    temporary = _temporary_path(target)
    old = target.with_name(f".{target.name}{REPLACED}")
    with output_errors(path):
        recover_directory(target)
        if os.path.lexists(target) and not (replace and target.is_dir()):
            raise OutputError(f"{path}: must not exist yet, or be a folder that is to be replaced")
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
    """Finish what replacing a folder left: remove the old one, or bring it back where there is no new one."""
    target = Path(os.path.abspath(path))
    old = target.with_name(f".{target.name}{REPLACED}")
    if target.exists():
        shutil.rmtree(old, ignore_errors=True)
    elif old.is_dir():
        retry_while_open(old.rename, target)


def writable_directory(path: StrPath) -> Path:
    """Make the folder if need be, prove by writing that it can be written, and return it.

    Raises:
        OutputError: it cannot be made or written, or the disk is full.
    """
    folder = Path(path)
    with output_errors(path):
        folder.mkdir(parents=True, exist_ok=True)
        # Not tempfile: on Windows it answers a missing permission by trying two billion other names.
        probe = _temporary_path(folder / "probe")
        try:
            probe.write_bytes(bytes(4096))
            _sync(probe)
        finally:
            with suppress(OSError):
                probe.unlink()
    return folder


def retry_while_open(operation: Callable[[Path], Result], path: Path) -> Result:
    """Return ``operation(path)``, which renames or removes files.

    Windows refuses that while a reader, such as a virus scanner or an upload, has one of them open. There
    a `PermissionError` is raised only after `OPEN_SECONDS`.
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
    """Force a file, or a folder's own entries, to the disk; Windows cannot do the latter."""
    windows = sys.platform == "win32"
    if windows and path.is_dir():
        return
    descriptor = os.open(path, os.O_RDWR if windows else os.O_RDONLY)  # Windows syncs only for a writer
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


@contextmanager
def output_errors(path: StrPath) -> Iterator[None]:
    """Say of every error of the system in the block that ``path`` cannot be written, and what would help."""
    try:
        yield
    except OutputError:
        raise
    except OSError as error:
        reason = _REASONS.get(error.errno or 0, f": {error.strerror or error}")
        if sys.platform == "win32" and error.errno == errno.EACCES:
            reason = _OPEN_ELSEWHERE
        raise OutputError(f"{path}: cannot be written{reason}") from error
