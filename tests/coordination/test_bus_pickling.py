"""The contents of messages: views of tensors, and classes that a recipient cannot import."""

import dataclasses
import enum
import gc
import pickle
import sys
import threading
import warnings
import weakref
from collections import namedtuple
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch

from camac_dra.coordination import MessageBus
from camac_dra.coordination.bus.outbox import encode
from camac_dra.utils.errors import MessageError

SMALL_BYTES = 4_000  # a batch takes 256,000


@dataclasses.dataclass
class Transition:
    states: list[Any]


class Tagged(torch.Tensor):
    pass


@pytest.fixture
def bus() -> Iterator[MessageBus]:
    with MessageBus(backend="local") as opened:
        yield opened


@pytest.fixture
def batch() -> torch.Tensor:
    return torch.arange(64_000.0).reshape(1000, 64)


def delivered(bus: MessageBus, value: Any) -> Any:
    """Send a value over the bus, and return the recipient's copy."""
    assert bus.send("a", "b", {"value": value})
    message = bus.receive("b", timeout=0)
    assert message is not None
    return message["value"]


VIEWS: dict[str, Callable[[torch.Tensor], torch.Tensor]] = {
    "row": lambda batch: batch[7],
    "element": lambda batch: batch[7, 3],
    "empty": lambda batch: batch[7:7],
    "column": lambda batch: batch[:50, 3],
    "strided": lambda batch: batch[::100, ::8].T,
    "expanded": lambda batch: batch[7].expand(2000, 64),
    "expanded to nothing": lambda batch: batch[7].expand(0, 64),
    "windows": lambda batch: batch[7].unfold(0, 4, 1),
    "requires grad": lambda batch: batch.requires_grad_()[7],
    "parameter": lambda batch: torch.nn.Parameter(batch[7]),
    "row of a parameter": lambda batch: torch.nn.Parameter(batch)[7],
    "bfloat16": lambda batch: batch.bfloat16()[7],
    "bool": lambda batch: (batch > 470)[7],
    "conjugate": lambda batch: (batch * 1j).conj()[7],
    "subclass": lambda batch: batch.as_subclass(Tagged)[7],
}


@pytest.mark.parametrize("name", VIEWS)
def test_tensor_view_is_sent_without_the_rest_of_its_storage(
    bus: MessageBus, batch: torch.Tensor, name: str
) -> None:
    view = VIEWS[name](batch)
    before = (view.data_ptr(), view.stride(), view.untyped_storage().nbytes(), view.grad_fn)
    assert len(encode({"value": view})) < SMALL_BYTES
    got = delivered(bus, view)
    assert (type(got), got.dtype, got.requires_grad) == (type(view), view.dtype, view.requires_grad)
    assert torch.equal(got, view)
    assert (view.data_ptr(), view.stride(), view.untyped_storage().nbytes(), view.grad_fn) == before


def test_nested_views_are_sent_without_the_rest_of_their_storage(
    bus: MessageBus, batch: torch.Tensor
) -> None:
    row = batch[1]
    row.source = batch[2]  # type: ignore[attr-defined]
    sparse = torch.sparse_coo_tensor([[0, 5]], batch[3, :2], (10**6,), check_invariants=True)
    value = Transition([row, row, sparse, batch.numpy()[:9, 4]])
    assert len(encode({"value": value})) < SMALL_BYTES
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", "Sparse invariant checks")  # torch's own, on any unpickling
        first, second, got_sparse, column = delivered(bus, value).states
    assert first is second
    assert torch.equal(first, batch[1])
    assert torch.equal(first.source, batch[2])
    assert torch.equal(got_sparse.to_dense(), sparse.to_dense())
    np.testing.assert_array_equal(column, batch.numpy()[:9, 4])


def test_journaled_bus_accepts_one_row_of_an_oversized_tensor(tmp_path: Path) -> None:
    batch = torch.zeros(100_000, 64)
    batch[5] = 1.0
    with MessageBus(backend="local", journal=tmp_path) as bus:
        assert bus.send("a", "b", {"state": batch[5]})
    with MessageBus(backend="local", journal=tmp_path) as bus:
        message = bus.receive("b")
    assert message is not None
    assert torch.equal(message["state"], torch.ones(64))


@pytest.mark.parametrize("order", ["C", "F"])
def test_large_array_is_copied_and_not_kept_alive(order: Any) -> None:
    array = np.arange(90_000.0).reshape(300, 300).copy(order)
    expected = array.copy()
    payload = encode({"value": array})
    array[:] = 0.0
    reference = weakref.ref(array)
    del array
    assert reference() is None
    np.testing.assert_array_equal(pickle.loads(payload)["value"], expected)


@pytest.mark.parametrize("dtype", ["?", "u1", "f2", ">i4", "c16", "U3", "M8[s]", "O", "i2,f8"])
def test_arrays_keep_their_dtype(bus: MessageBus, dtype: str) -> None:
    array = np.ones(6, dtype)
    np.testing.assert_array_equal(delivered(bus, array), array, strict=True)


def test_locally_defined_classes_and_functions_keep_their_identity_when_sent(bus: MessageBus) -> None:
    class Side(enum.Enum):
        BUY = 1

    @dataclasses.dataclass(frozen=True)
    class Offer:
        side: Side

    pair = namedtuple("pair", "offer rule")
    value = {Side.BUY: [pair({Offer(Side.BUY)}, lambda units: units + 1)]}
    got = delivered(bus, value)
    assert got == value
    assert type(got[Side.BUY][0]) is pair


def test_message_is_readable_after_its_local_class_is_garbage_collected(bus: MessageBus) -> None:
    kind = dataclasses.make_dataclass("Offer", ["units"])
    reference = weakref.ref(kind)
    bus.send("a", "b", {"offer": kind(5)})
    del kind
    gc.collect()
    assert reference() is None
    message = bus.receive("b")
    assert message is not None
    assert message["offer"].units == 5


def test_class_attributes_keep_their_current_values_when_an_instance_is_received(bus: MessageBus) -> None:
    class Counted:
        count = 0

    bus.send("a", "b", {"value": Counted()})
    Counted.count = 1
    assert bus.receive("b") is not None
    assert Counted.count == 1


def test_unpicklable_class_is_rejected_only_on_a_cross_process_bus(
    bus: MessageBus, monkeypatch: pytest.MonkeyPatch
) -> None:
    guarded = type("Guarded", (), {"__module__": "__main__", "lock": threading.Lock()})
    monkeypatch.setattr(sys.modules["__main__"], "Guarded", guarded, raising=False)
    assert type(delivered(bus, guarded())) is guarded
    with pytest.raises(
        MessageError, match=r"'offer' \(of type Guarded.*lock.*Define it in an importable module"
    ):
        encode({"offer": guarded()}, portable=True)


def test_journal_rejects_a_local_class(tmp_path: Path) -> None:
    kind = dataclasses.make_dataclass("Offer", ["units"])
    with MessageBus(backend="local", journal=tmp_path) as bus:
        with pytest.raises(MessageError, match=r"class or function defined in .* dataclasses.asdict"):
            bus.send("a", "b", {"offer": kind(5)})
        assert bus.stats()["outstanding"] == 0
