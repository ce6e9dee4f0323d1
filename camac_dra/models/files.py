"""Saves and loads tensors, plain values and model files, without ever executing code from a file."""

import io
import logging
import pickletools
import sys
import zipfile
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import numpy as np
import torch
from torch import nn

from camac_dra.migrations import models
from camac_dra.utils.errors import CamacError, CheckpointError
from camac_dra.utils.files import StrPath, atomic_write_bytes, read_file
from camac_dra.utils.machine import made_by, memory_bytes

logger = logging.getLogger(__name__)

MAX_EXPANSION = 8  # maximum ratio of loaded size to file size; allows shared memory, such as tied weights
# Callables that a pickle may use to build tensors and bytes. Torch's own allowlist is wider: it includes
# `bytearray`, which can allocate gigabytes from a single integer.
ALLOWED_CALLABLES = ("torch._utils _rebuild_tensor_v2", "collections OrderedDict", "_codecs encode")


def to_plain(value: Any, path: str = "state") -> Any:
    """Return a copy of a nested ``value`` in which every array and tensor is replaced by a CPU tensor.

    Raises:
        CheckpointError: ``value`` holds anything other than numbers, strings, None, arrays and containers.
            The message gives the path of the offending item.
    """
    if value is None or type(value) in (bool, int, float, str, bytes):
        return value
    if isinstance(value, torch.Tensor):
        return value.detach().to("cpu", copy=True)
    if isinstance(value, np.ndarray):
        return torch.from_numpy(value.copy())
    if isinstance(value, np.generic):
        return value.item()
    if isinstance(value, dict):
        return {key: to_plain(item, f"{path}.{key}") for key, item in value.items()}
    if isinstance(value, (list, tuple)):
        return type(value)(to_plain(item, f"{path}[{i}]") for i, item in enumerate(value))
    raise CheckpointError(
        f"{path} must consist of numbers, strings, arrays and containers, got {type(value).__name__}"
    )


def tensors_to_arrays(value: Any) -> Any:
    """Return ``value`` with its tensors copied to NumPy arrays; the inverse of `to_plain` for arrays."""
    if isinstance(value, torch.Tensor):
        return value.numpy(force=True).copy()
    if isinstance(value, dict):
        return {key: tensors_to_arrays(item) for key, item in value.items()}
    if isinstance(value, (list, tuple)):
        return type(value)(tensors_to_arrays(item) for item in value)
    return value


def dump_tensors(value: Any, name: str) -> bytes:
    """Serialise ``value`` to bytes for `load_tensors`. It may be any value that `to_plain` accepts."""
    buffer = io.BytesIO()
    torch.save(to_plain(value, name), buffer)
    return buffer.getvalue()


def load_tensors(data: bytes, name: str) -> Any:
    """Deserialise tensors (onto the CPU) and plain values written by ``torch.save``.

    Raises:
        CheckpointError: the data is corrupt or holds other objects, such as a pickle that would run code.
    """
    try:
        with zipfile.ZipFile(io.BytesIO(data)) as parts:  # torch stores them uncompressed
            _check_size(sum(part.file_size for part in parts.infolist()), len(data))
            if not data.startswith(b"PK"):
                # torch would parse the other bytes
                raise ValueError("the file does not start with a zip header, as a PyTorch file should")
            if (damaged := parts.testzip()) is not None:
                raise ValueError(f"checksum mismatch in {damaged}")
            if any(name.endswith("/archive_format") for name in parts.namelist()):
                raise ValueError(
                    "the file is an exported model, not a weights file. It is a program that export_model "
                    "wrote, which torch.export.load runs. Open it with torch.export.load instead"
                )
            for part in parts.infolist():
                if part.filename.lower().endswith(".pkl"):
                    _check_pickle(parts.read(part))
        value = torch.load(io.BytesIO(data), map_location="cpu", weights_only=True)
        _check_expanded_size(value, MAX_EXPANSION * len(data))
        return value
    except Exception as error:  # noqa: BLE001 (torch raises many types for invalid files)
        reason = str(error).splitlines()[0] if str(error) else type(error).__name__
        raise CheckpointError(
            f"{name}: is damaged or contains objects other than tensors: {reason}"
        ) from None


def _check_pickle(pickled: bytes) -> None:
    """Reject a pickle that builds objects other than tensors, or that refers to the same tuple twice.

    Repeated references let a small file describe a huge nested tuple. Hashing that tuple as a dict key could
    take years, and no signal can interrupt the hashing.
    """
    tuples: set[Any] = set()  # their indices in the pickle's memo
    last_is_tuple = False
    for operation, value, _ in pickletools.genops(pickled):
        if operation.name == "GLOBAL" and not _is_allowed_callable(str(value)):
            raise ValueError(
                f"the file is unsafe to load: unpickling the file would call {str(value).replace(' ', '.')}, "
                "which is not an allowed function"
            )
        if "PUT" in operation.name:
            if last_is_tuple:
                tuples.add(value)
            continue
        if "GET" in operation.name and value in tuples:
            raise ValueError(
                "the file is unsafe to load: its pickle data refers to the same tuple more than once, "
                "which could make loading hang"
            )
        last_is_tuple = operation.name.startswith("TUPLE")


def _is_allowed_callable(name: str) -> bool:
    return name in ALLOWED_CALLABLES or (name.startswith("torch ") and name.endswith("Storage"))


def _check_size(size: int, max_bytes: int) -> None:
    if size > max_bytes:
        raise ValueError(f"the file would unpack to at least {size} bytes, but the limit is {max_bytes}")


def _check_expanded_size(value: Any, max_bytes: int) -> None:
    """Raise ``ValueError`` if a fully expanded copy of ``value`` would be larger than ``max_bytes``.

    In such a copy, an object is duplicated each time that it is referenced. This matters because a small file
    that refers to the same objects many times can expand to terabytes.
    """
    size = 0
    stack = [value]
    while stack:
        item = stack.pop()
        size += item.nbytes if isinstance(item, torch.Tensor) else 1
        _check_size(size, max_bytes)
        if isinstance(item, dict):
            stack.extend(item.values())
        elif isinstance(item, (list, tuple)):
            stack.extend(item)


@contextmanager
def reporting_corruption(path: StrPath) -> Iterator[None]:
    """Convert the block's errors that indicate malformed state to a `CheckpointError`."""
    try:
        yield
    except CamacError:
        raise
    except (LookupError, TypeError, ValueError, AttributeError, RuntimeError, ArithmeticError) as error:
        reason = (str(error).strip() or "no message").splitlines()[0]
        raise CheckpointError(
            f"{path}: is damaged or was not written by a training run. The saved data has an "
            f"unexpected format ({type(error).__name__}: {reason})"
        ) from error


def load_weights(network: nn.Module, weights: Any, name: str) -> None:
    """Load all the weights into a network, or leave it unchanged on failure.

    Raises:
        CheckpointError: the weights do not match the network. The error message starts with ``name``.
    """
    before = to_plain(network.state_dict())
    try:
        network.load_state_dict(weights)
    except (RuntimeError, TypeError, AttributeError) as error:
        network.load_state_dict(before)
        reason = " ".join(str(error).split()[6:])
        raise CheckpointError(f"{name}: the weights do not fit this network: {reason}") from None


# Model files

FORMAT = "camac-dra model"
VERSION = 2
PARTS = ("class", "config", "weights", "training")


def write_model_file(path: StrPath, content: dict[str, Any]) -> None:
    """Atomically write a model file and sync it to disk.

    ``content`` holds the parts named in ``PARTS``: the model's class, constructor arguments, weights and
    training state.

    Raises:
        OutputError: the path is not writable, or the disk is full.
        CheckpointError: a part holds anything other than tensors and plain values.
    """
    header = {"format": FORMAT, "version": VERSION, "made_by": made_by()}
    atomic_write_bytes(path, dump_tensors({**header, **content}, content["class"]))


def read_model_file(path: StrPath) -> dict[str, Any]:
    """Read the ``PARTS`` of a model file: class, constructor arguments, weights and training state.

    Raises:
        CheckpointError: the file is missing, unrecognised or corrupt, has an unsupported version, or holds
            anything other than tensors and plain values.
    """
    try:
        data = read_file(path, memory_bytes() or sys.maxsize - 1)
    except FileNotFoundError:
        raise CheckpointError(f"{path}: no such model file") from None
    except OSError as error:
        raise CheckpointError(f"{path}: cannot be read: {error.strerror}") from None
    record = load_tensors(data, str(path))
    if not isinstance(record, dict) or record.get("format") != FORMAT or not record.keys() >= set(PARTS):
        raise CheckpointError(
            f"{path}: is not a model file. Pass a file written by BaseModel.save. To load a checkpoint's "
            "weights file, keep that file in its original checkpoint folder"
        )
    if record["version"] == models.VERSION:
        logger.warning(
            "%s: is a version 1 model file. The built-in environments now order their observations "
            "differently. If the model was trained in one of them, load its training checkpoint instead to "
            "get the original behaviour",
            path,
        )
        with reporting_corruption(path):
            try:
                record = models.migrate(record)
            except models.InexactError as error:
                raise CheckpointError(f"{path}: {error}; commit {models.COMMIT} can load this file") from None
    elif record["version"] != VERSION:
        raise CheckpointError(
            f"{path}: the model file version must be {models.VERSION} or {VERSION}, got "
            f"{record['version']!r} (written by {record.get('made_by')}; you are running {made_by()})"
        )
    return {name: record[name] for name in PARTS}
