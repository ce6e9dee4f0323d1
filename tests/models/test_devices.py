"""Tensors outside parameters and buffers move, and are copied, with their network."""

from types import SimpleNamespace

import torch

from camac_dra.models.base import BaseModel
from camac_dra.models.devices import copy_to_cpu, move_to
from tests.simulated_cuda import SimulatedCuda


class ModelWithPlainTensors(BaseModel):
    """Stores constants in plain attributes, and caches its last activation with the autograd graph."""

    def __init__(self, input_size: int, output_size: int) -> None:
        super().__init__(input_size, output_size)
        self.layer = torch.nn.Linear(input_size, output_size)
        self.scale = torch.ones(output_size)
        self.shifts = {"all": [(torch.zeros(output_size),)]}
        self.last = SimpleNamespace()

    def forward(self, state: torch.Tensor) -> torch.Tensor:
        self.last.scores = self.layer(state) * self.scale + self.shifts["all"][0][0]
        return self.last.scores


def test_constant_tensors_move_to_the_same_device_as_their_network(cuda: SimulatedCuda) -> None:
    network = torch.nn.Sequential(ModelWithPlainTensors(3, 2))
    assert cuda.holds(move_to(network, "cuda")(torch.ones(3, device="cuda")))
    assert not cuda.holds(move_to(network, "cpu")(torch.ones(3)))


def test_copy_to_cpu_returns_a_cpu_network_and_leaves_the_original_on_the_gpu(cuda: SimulatedCuda) -> None:
    network = move_to(ModelWithPlainTensors(3, 2), "cuda")
    scores = network(torch.ones(3, device="cuda"))
    copied = copy_to_cpu(network)
    assert (cuda.count_in(network), cuda.count_in(copied)) == (5, 0)
    assert torch.equal(copied(torch.ones(3)), scores.cpu())
