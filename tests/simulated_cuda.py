"""A CUDA device simulated on the CPU, to find code that would mix up devices on a real one.

All arithmetic runs on the CPU. The simulator remembers which storages count as device memory, and applies the
rules of https://pytorch.org/docs/stable/notes/cuda.html to every torch call. It also covers newly started
threads, but does not look inside the backward pass or simulate kernels, streams or memory limits.
"""

import io
import pickle
import threading
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest
import torch
from torch.optim.optimizer import register_optimizer_step_pre_hook
from torch.overrides import TorchFunctionMode

from camac_dra.training.algorithms.optimization import Optimizer

CUDA = torch.device("cuda:0")

_PROPERTIES = {"device": CUDA, "is_cuda": True, "is_cpu": False}
# These accept arguments from another device; their result stays with the first argument.
_CROSS_DEVICE = {"copy_", "expand_as", "view_as", "reshape_as", "_has_compatible_shallow_copy_type"}


def _tensors(*values: Any) -> list[torch.Tensor]:
    found = []
    for value in values:
        if isinstance(value, (list, tuple)):
            found += _tensors(*value)
        elif isinstance(value, dict):
            found += _tensors(*value.values())
        elif isinstance(value, torch.Tensor):
            found.append(value)
    return found


class SimulatedCuda(TorchFunctionMode):
    """A torch function mode that raises the same device errors as CUDA.

    Attributes:
        optimizer_steps: for each step of any optimiser, whether all its parameters were on the device.
    """

    def __init__(self) -> None:
        super().__init__()
        self.optimizer_steps: list[bool] = []
        self._memory: weakref.WeakSet[torch.UntypedStorage] = weakref.WeakSet()

    def holds(self, tensor: torch.Tensor) -> bool:
        """Return whether a tensor is on the device."""
        with torch._C.DisableTorchFunction():
            # The tensors inside torch.func transforms have no storage.
            return torch._C._has_storage(tensor) and tensor.untyped_storage() in self._memory

    def count_in(self, value: Any) -> int:
        """Return how many tensors on the device a pickle of ``value`` would contain."""
        found: list[torch.Tensor] = []

        class Collector(pickle.Pickler):
            def persistent_id(self, item: Any) -> int | None:
                if not isinstance(item, torch.Tensor):
                    return None
                found.append(item)
                return len(found)

        Collector(io.BytesIO()).dump(value)
        return sum(map(self.holds, found))

    def record_step(self, optimizer: torch.optim.Optimizer, *_: Any) -> None:
        parameters = [parameter for group in optimizer.param_groups for parameter in group["params"]]
        self.optimizer_steps.append(all(map(self.holds, parameters)))

    def __torch_function__(
        self, func: Callable[..., Any], types: Any, args: tuple[Any, ...] = (), kwargs: Any = None
    ) -> Any:
        kwargs = kwargs or {}
        name = func.__name__
        if name == "_parse_to":
            return func(*args, **kwargs)
        if name in ("to", "cuda", "cpu", "type_as"):
            return self._transfer(name, args, kwargs)
        if kwargs.get("device") is not None:
            return self._create(func, args, kwargs)
        tensors = _tensors(*args, *kwargs.values())
        on_cpu = [tensor for tensor in tensors if not self.holds(tensor)]
        if len(on_cpu) == len(tensors):
            return func(*args, **kwargs)
        if name == "__get__" and func.__self__.__name__ in _PROPERTIES:
            return _PROPERTIES[func.__self__.__name__]
        if name == "__set__":  # tensor.data = ... and tensor.grad = ... take over the storage
            return func(*args)
        if name in ("__getitem__", "__setitem__"):
            self._check_indexing(args)
        elif name not in _CROSS_DEVICE and name != "__deepcopy__":
            self._check_operation(name, args, kwargs, on_cpu)
        elif not self.holds(args[0]):
            return func(*args, **kwargs)
        return self._allocate(func(*args, **kwargs))

    def _check_operation(
        self, name: str, args: tuple[Any, ...], kwargs: dict[str, Any], on_cpu: list[torch.Tensor]
    ) -> None:
        if name in ("numpy", "__array__"):
            raise TypeError("can't convert cuda:0 device type tensor to numpy")
        self._check_generator(kwargs)
        in_place = name.endswith("_") and not name.endswith("__")
        # A scalar on the CPU may be read, but not written to.
        if any(tensor.ndim or (in_place and tensor is args[0]) for tensor in on_cpu):
            raise RuntimeError(f"{name}: expected all tensors to be on the same device")

    def _check_indexing(self, args: tuple[Any, ...]) -> None:
        tensor, index, *assigned = args
        if not self.holds(tensor) and any(self.holds(part) and part.ndim for part in _tensors(index)):
            raise RuntimeError("indices should be on the CPU or on the same device as the indexed tensor")
        scatters = any(part.ndim for part in _tensors(index))  # assignment to a slice is a copy
        if scatters and any(v.ndim and self.holds(v) != self.holds(tensor) for v in _tensors(assigned)):
            raise RuntimeError("index_put: expected all tensors to be on the same device")

    @staticmethod
    def _check_generator(kwargs: dict[str, Any]) -> None:
        if kwargs.get("generator") is not None:
            raise RuntimeError("expected a 'cuda' device type for generator but found 'cpu'")

    def _create(self, func: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        device = torch.device(kwargs["device"])
        if device.type != "cuda":
            created = func(*args, **kwargs)
            return created.clone() if any(map(self.holds, _tensors(created))) else created
        self._check_generator(kwargs)
        created = func(*args, **{**kwargs, "device": "cpu"})
        return created if self.holds(created) else self._allocate(created.clone())  # it may share its input

    def _transfer(self, name: str, args: tuple[Any, ...], kwargs: dict[str, Any]) -> torch.Tensor:
        tensor, *rest = args
        options = {key: value for key, value in kwargs.items() if key != "copy"}
        dtype = tensor.dtype
        if name in ("cuda", "cpu"):
            to_device = name == "cuda"
        elif rest and isinstance(rest[0], torch.Tensor):
            to_device = self.holds(rest[0])
            dtype = rest[0].dtype
        else:
            device, wanted, *_ = torch._C._nn._parse_to(*rest, **options)
            to_device = self.holds(tensor) if device is None else device.type == "cuda"
            dtype = wanted or dtype
        result = tensor.to(dtype, copy=kwargs.get("copy", False) or to_device != self.holds(tensor))
        return self._allocate(result) if to_device else result

    def _allocate(self, result: Any) -> Any:
        for tensor in _tensors(result):
            self._memory.add(tensor.untyped_storage())
        return result


@contextmanager
def simulate_cuda(monkeypatch: pytest.MonkeyPatch) -> Iterator[SimulatedCuda]:
    """Make torch see one simulated GPU within the block."""
    monkeypatch.setattr(torch.cuda, "device_count", lambda: 1)
    monkeypatch.setattr(torch.cuda, "get_device_name", lambda index: "simulated")
    monkeypatch.setattr(torch.cuda, "Stream", lambda device: None)  # RLlib then loads batches without one
    monkeypatch.setattr(torch.Tensor, "pin_memory", lambda tensor: tensor)
    simulator = SimulatedCuda()
    start = threading.Thread.start

    def start_simulated(thread: threading.Thread) -> None:
        """Enter the simulator in a new thread, such as APPO's learner: torch's modes are thread-local."""
        run = thread.run

        def simulated() -> None:
            with simulator:
                run()

        thread.run = simulated
        start(thread)

    def apply_recorded(optimizer: Optimizer) -> float:
        simulator.optimizer_steps.append(all(map(simulator.holds, optimizer.parameters)))
        return apply_gradients(optimizer)

    apply_gradients = Optimizer.apply_gradients
    monkeypatch.setattr(Optimizer, "apply_gradients", apply_recorded)
    monkeypatch.setattr(threading.Thread, "start", start_simulated)
    with simulator, register_optimizer_step_pre_hook(simulator.record_step):
        yield simulator
