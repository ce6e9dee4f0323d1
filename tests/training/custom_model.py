"""User-defined models for tests, some of them deliberately broken."""

import torch
from torch import nn

from camac_dra.models.base import BaseModel


class CustomModel(BaseModel):
    """A two-layer model. Its constructor accepts ``hidden_sizes``, so the configuration supplies that."""

    def __init__(
        self, input_size: int, output_size: int, hidden_sizes: tuple[int, ...] = (8,), bias: float = 0.0
    ):
        super().__init__(input_size, output_size)
        self.fc1 = nn.Linear(input_size, hidden_sizes[0])
        self.fc2 = nn.Linear(hidden_sizes[0], output_size)
        self.bias = bias

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        return self.fc2(nn.functional.relu(self.fc1(x))) + self.bias


class WrongShape(CustomModel):
    def forward(self, x: torch.Tensor) -> torch.Tensor:
        return super().forward(x)[:, :1]


class Spare(CustomModel):
    """A model with an unused layer."""

    def __init__(self, input_size: int, output_size: int) -> None:
        super().__init__(input_size, output_size)
        self.spare = nn.Linear(input_size, 3)


class Raises(CustomModel):
    def forward(self, x: torch.Tensor) -> torch.Tensor:
        raise KeyError("nothing here")


class NoTensor(CustomModel):
    def forward(self, x: torch.Tensor) -> torch.Tensor:
        return None  # type: ignore[return-value]


class Unbuildable(CustomModel):
    def __init__(self, input_size: int, output_size: int) -> None:
        raise RuntimeError("no weights today")


class Convolutional(BaseModel):
    """A model for unflattened grids (H, W) or images (H, W, C)."""

    def __init__(self, input_size: int, output_size: int, observation_shape: tuple[int, ...]) -> None:
        super().__init__(input_size, output_size, observation_shape=observation_shape)
        height, width, *channels = observation_shape
        self.look = nn.Conv2d(*(channels or [1]), 4, 3, padding=1)
        self.answer = nn.Linear(4 * height * width, output_size)

    def forward(self, state: torch.Tensor) -> torch.Tensor:
        image = state[:, None] if state.ndim == 3 else state.permute(0, 3, 1, 2)
        return self.answer(nn.functional.relu(self.look(image)).flatten(1))


class ByRow(BaseModel):
    """A model that sums a linear layer over rows, using the last column as a mask."""

    def __init__(self, input_size: int, output_size: int) -> None:
        super().__init__(input_size, output_size)
        self.answer = nn.Linear(input_size, output_size)

    def forward(self, state: torch.Tensor) -> torch.Tensor:
        return (self.answer(state[..., :-1]) * state[..., -1:]).sum(-2)


class Causal(CustomModel):
    def __init__(self, input_size: int, output_size: int, persistent: bool) -> None:
        super().__init__(input_size, output_size)
        self.register_buffer("mask", torch.full((2, 2), -torch.inf).triu(1), persistent=persistent)
