"""The simulated GPU accepts and rejects the same operations as CUDA."""

import copy
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest
import torch

from tests.simulated_cuda import SimulatedCuda

Operation = Callable[[torch.Tensor, torch.Tensor], Any]  # takes a GPU vector and a CPU vector

REJECTED: dict[str, tuple[Operation, str]] = {
    "sum": (lambda gpu, cpu: gpu + cpu, "same device"),
    "result": (lambda gpu, cpu: gpu.exp()[:2] * cpu[:2], "same device"),
    "list": (lambda gpu, cpu: torch.cat([cpu, gpu]), "same device"),
    "layer": (lambda gpu, cpu: torch.nn.Linear(3, 1).to("cuda")(cpu), "same device"),
    "copied": (lambda gpu, cpu: copy.deepcopy(gpu) + cpu, "same device"),
    "written_scalar": (lambda gpu, cpu: cpu.sum().add_(gpu.sum()), "same device"),
    "scatter": (lambda gpu, cpu: gpu.__setitem__(torch.arange(3), cpu), "same device"),
    "index": (lambda gpu, cpu: cpu[gpu.long()], "indices"),
    "numpy": (lambda gpu, cpu: gpu.numpy(), "to numpy"),
    "asarray": (lambda gpu, cpu: np.asarray(gpu), "to numpy"),
    "draw": (lambda gpu, cpu: torch.rand(3, device="cuda", generator=torch.Generator()), "generator"),
    "fill": (lambda gpu, cpu: gpu.normal_(generator=torch.Generator()), "generator"),
}
ALLOWED: dict[str, tuple[Operation, str]] = {
    "scalar": (lambda gpu, cpu: gpu * cpu.sum(), "cuda"),
    "index": (lambda gpu, cpu: gpu[cpu.long()], "cuda"),
    "like": (lambda gpu, cpu: cpu.to(gpu) + torch.zeros_like(gpu), "cuda"),
    "upload": (lambda gpu, cpu: gpu.copy_(cpu), "cuda"),
    "download": (lambda gpu, cpu: cpu.copy_(gpu), "cpu"),
    "cpu": (lambda gpu, cpu: gpu.cpu() + cpu, "cpu"),
    "source": (lambda gpu, cpu: (torch.as_tensor(cpu, device="cuda"), cpu)[1], "cpu"),
    "slice": (lambda gpu, cpu: (cpu.__setitem__(slice(None), gpu), cpu)[1], "cpu"),
}

pytestmark = pytest.mark.usefixtures("cuda")


@pytest.mark.parametrize("name", REJECTED)
def test_mixing_devices_is_rejected(name: str) -> None:
    operation, message = REJECTED[name]
    with pytest.raises((RuntimeError, TypeError), match=message):
        operation(torch.ones(3, device="cuda"), torch.ones(3))


@pytest.mark.parametrize("name", ALLOWED)
def test_scalar_operands_indexing_and_copying_may_mix_cpu_and_cuda_tensors(name: str) -> None:
    operation, device = ALLOWED[name]
    assert operation(torch.ones(3, device="cuda"), torch.ones(3)).device.type == device


def test_optimizer_state_on_the_wrong_device_is_rejected() -> None:
    layer = torch.nn.Linear(3, 1)
    optimizer = torch.optim.Adam(layer.parameters(), fused=True)
    layer(torch.ones(3)).backward()
    optimizer.step()
    layer.to("cuda")
    with pytest.raises(RuntimeError, match="same device"):
        optimizer.step()


def test_cuda_tensors_are_counted_inside_nested_containers(cuda: SimulatedCuda) -> None:
    assert cuda.count_in(SimpleNamespace(kept=[torch.ones(1), {"deep": torch.ones(1).cuda()}])) == 1
