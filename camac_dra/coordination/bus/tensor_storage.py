"""Reads the pickled storage of a tensor without running code.

A storage pickles itself in torch's format from before 1.6, which ``weights_only`` no longer reads.
That format is five pickles (three headers, the storage's description and its key), a count, and the data.
"""

import pickle
from io import BytesIO
from typing import Any

_NUM_HEADERS = 3
_COUNT_BYTES = 8


class _DescriptionUnpickler(pickle.Unpickler):
    """An unpickler for plain values, which gives the dtype in place of a storage."""

    def find_class(self, module: str, name: str) -> Any:
        import torch

        if module != "torch" or not name.endswith("Storage") or not name.isalnum():
            raise pickle.UnpicklingError(f"{module}.{name} is not allowed in a tensor's storage")
        return torch.serialization.StorageType(name).dtype

    def persistent_load(self, description: Any) -> Any:
        kind, dtype, *_ = description
        if kind != "storage":
            raise pickle.UnpicklingError(f"{kind!r} is not allowed in a tensor's storage")
        return dtype


def load_storage(stored: bytes) -> Any:
    """Return the storage on the CPU that ``torch.storage._load_from_bytes`` would give.

    Raises:
        pickle.UnpicklingError: ``stored`` holds anything but a storage. Damaged bytes may raise any error.
    """
    import torch

    file = BytesIO(stored)
    *_, dtype, _ = (_DescriptionUnpickler(file).load() for _ in range(_NUM_HEADERS + 2))
    count = int.from_bytes(file.read(_COUNT_BYTES), "little")
    data = bytearray(file.read())
    if not isinstance(dtype, torch.dtype) or len(data) != count * dtype.itemsize:
        raise pickle.UnpicklingError("a tensor's storage is damaged")
    values = torch.frombuffer(data, dtype=dtype) if count else torch.empty(0, dtype=dtype)
    return values._typed_storage()
