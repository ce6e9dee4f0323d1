"""A journal reads tensors without letting their storages run code."""

import pickle
import random
from io import BytesIO

import pytest
import torch

from camac_dra.coordination.bus.journal import _DataOnlyUnpickler
from camac_dra.coordination.bus.tensor_storage import load_storage


@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16, torch.int64, torch.bool, torch.complex64])
def test_tensors_of_any_shape_come_back(dtype):
    rng = random.Random(0)
    for _ in range(20):
        shape = [rng.randrange(4) for _ in range(rng.randrange(4))]
        tensor = torch.randint(3, shape, generator=torch.Generator().manual_seed(0)).to(dtype)
        loaded = _DataOnlyUnpickler(BytesIO(pickle.dumps(tensor))).load()
        assert loaded.dtype == dtype
        assert torch.equal(loaded, tensor)


def stored_bytes():
    _, (storage, *_) = torch.ones(3).__reduce_ex__(5)
    return storage.__reduce__()[1][0]


def test_a_storage_cannot_name_code():
    with pytest.raises(pickle.UnpicklingError, match=r"builtins\.print is not allowed"):
        load_storage(stored_bytes().replace(b"torch\nFloatStorage", b"builtins\nprint"))


def test_a_truncated_storage_is_refused():
    with pytest.raises(pickle.UnpicklingError, match="damaged"):
        load_storage(stored_bytes()[:-1])
