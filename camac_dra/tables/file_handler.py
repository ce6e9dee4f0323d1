"""Reading and writing of data files by their suffix: JSON, tables and HDF5."""

from __future__ import annotations

import json
import logging
import os
from pathlib import Path
from typing import TYPE_CHECKING, Any

from camac_dra.utils.errors import ConfigurationError, OutputError, TraceError, did_you_mean

if TYPE_CHECKING:
    import numpy as np
    import pandas as pd
from camac_dra.utils.files import StrPath, atomic_write_bytes, hdf5_bytes, json_bytes

_log = logging.getLogger(__name__)
SUFFIXES = (".json", ".csv", ".hdf5")
_READ_ONLY_TABLE_SUFFIXES = (".csv.gz", ".tsv", ".tsv.gz", ".xlsx", ".xls")


class FileHandler:
    """Reads and writes data files, choosing the format by suffix.

    ``.json`` holds plain values, ``.csv`` a table (a pandas ``DataFrame``), and ``.hdf5`` named arrays.
    """

    @staticmethod
    def load(path: StrPath, dataset: str | None = None) -> Any:
        """Return the contents of a file.

        For an HDF5 file, the result is the array named ``dataset``. If ``dataset`` is None, the result is a
        dict of all the arrays in the file.

        Raises:
            TraceError: the file or dataset is missing or corrupt, or a JSON file contains NaN.
        """
        suffix = ".csv" if _is_table(path) else _suffix(path)
        if dataset is not None and suffix != ".hdf5":
            _log.warning("%s: dataset %r has no effect, since only HDF5 files have datasets", path, dataset)
        try:
            if suffix == ".json":
                text = Path(path).read_text(encoding="utf-8")
                return json.loads(text, parse_constant=_reject_non_finite)
            if suffix == ".csv":
                from camac_dra.tables.text.frames import read_frame  # pandas takes long to import

                return read_frame(Path(path).expanduser())
            return _read_arrays(path, dataset)
        except TraceError:
            raise
        except (OSError, ValueError, RecursionError, MemoryError) as error:
            reason = getattr(error, "strerror", None) or str(error).partition("\n")[0] or type(error).__name__
            raise TraceError(f"{path}: cannot be read as a {suffix} file: {reason}") from None

    @staticmethod
    def save(data: Any, path: StrPath) -> None:
        """Write ``data`` to a file atomically.

        Raises:
            OutputError: the path is not writable, the disk is full, or ``data`` does not fit the format.
        """
        suffix = _suffix(path)
        try:
            if suffix == ".json":
                content = json_bytes(data)
            elif suffix == ".csv":
                content = data.to_csv(index=False).encode()
            else:
                content = hdf5_bytes(data)
        except (TypeError, AttributeError) as error:
            raise OutputError(f"{path}: the data cannot be saved as a {suffix} file: {error}") from None
        atomic_write_bytes(path, content)


class DataLoader:
    """Loads and saves tables, JSON and arrays in one folder; raises the same errors as `FileHandler`."""

    def __init__(self, data_path: StrPath) -> None:
        self.data_path = Path(data_path)

    def load_csv(self, filename: str) -> pd.DataFrame:
        """Load a table such as ``resources.csv``; ``.tsv``, ``.gz`` and ``.xlsx`` files also work.

        The separator, decimal sign, encoding and title rows are detected.
        """
        path = Path(self.data_path, filename) if _is_table(filename) else self._path(filename, ".csv")
        return FileHandler.load(path)

    def load_json(self, filename: str) -> dict[str, Any]:
        """Load a JSON object from a file such as ``metrics.json``."""
        data = FileHandler.load(self._path(filename, ".json"))
        if not isinstance(data, dict):
            raise TraceError(f"{filename}: must contain a JSON object, got {type(data).__name__}")
        return data

    def load_hdf5(self, filename: str, dataset: str) -> np.ndarray:
        """Load one array from an HDF5 file, such as ``/trajectories/agent_0`` from ``trajectories.hdf5``."""
        return FileHandler.load(self._path(filename, ".hdf5"), dataset)

    def save_csv(self, data: pd.DataFrame, filename: str) -> None:
        """Write a table, without its index."""
        FileHandler.save(data, self._path(filename, ".csv"))

    def save_json(self, data: dict[str, Any], filename: str) -> None:
        """Write a dict as JSON; NaN becomes null."""
        FileHandler.save(data, self._path(filename, ".json"))

    def _path(self, filename: str, suffix: str) -> Path:
        if Path(filename).suffix.lower() != suffix:
            raise ConfigurationError(f"filename must end in {suffix}, got {filename!r}")
        return Path(self.data_path, filename)


def _is_table(path: StrPath) -> bool:
    return os.fspath(path).lower().endswith((".csv", *_READ_ONLY_TABLE_SUFFIXES))


def _suffix(path: StrPath) -> str:
    suffix = Path(path).suffix.lower()
    if suffix not in SUFFIXES:
        raise ConfigurationError(
            f"{path}: the file extension must be one of {', '.join(SUFFIXES)}, got {suffix!r}"
        )
    return suffix


def _reject_non_finite(name: str) -> None:
    raise ValueError(f"{name} is not valid JSON. Use null instead")


def _read_arrays(path: StrPath, dataset: str | None) -> Any:
    import h5py

    with h5py.File(path, "r") as file:
        names: list[str] = []
        file.visititems(lambda name, item: names.append(name) if isinstance(item, h5py.Dataset) else None)
        if dataset is None:
            return {f"/{name}": file[name][()] for name in names}
        if dataset.strip("/") not in names:
            raise TraceError(
                f"{path}: has no dataset named {dataset!r}. The file contains "
                f"{len(names)} dataset(s).{did_you_mean(dataset, [f'/{name}' for name in names])}"
            )
        return file[dataset][()]
