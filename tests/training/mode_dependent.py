"""A network with one layer that behaves differently in training mode and in evaluation mode."""

from collections.abc import Callable

import torch
from torch import nn
from torch.nn import functional

from camac_dra.models import BaseModel

WIDTH = 8


class AsSequence(nn.Module):
    """Applies a layer to each row as a sequence of two steps."""

    def __init__(self, layer: nn.Module) -> None:
        super().__init__()
        self.layer = layer

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        outputs = self.layer(x.unflatten(1, (2, -1)))
        return (outputs[0] if isinstance(outputs, tuple) else outputs).flatten(1)


class FunctionalDropout(nn.Module):
    def __init__(self, always: bool = False) -> None:
        super().__init__()
        self.always = always

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        return functional.dropout(x, 0.5, training=self.training or self.always)


LAYERS: dict[str, Callable[[], nn.Module]] = {
    "LayerNorm": lambda: nn.LayerNorm(WIDTH),
    "Dropout": nn.Dropout,
    "Dropout1d": lambda: AsSequence(nn.Dropout1d()),
    "AlphaDropout": nn.AlphaDropout,
    "RReLU": nn.RReLU,
    "BatchNorm1d": lambda: nn.BatchNorm1d(WIDTH),
    "InstanceNorm1d": lambda: AsSequence(nn.InstanceNorm1d(2, track_running_stats=True)),
    "MultiheadAttention": lambda: AsSequence(nn.TransformerEncoderLayer(4, 2, 8, 0.5, batch_first=True)),
    "GRU": lambda: AsSequence(nn.GRU(4, 4, 2, dropout=0.5, batch_first=True)),
    "self.training": FunctionalDropout,
    "always dropout": lambda: FunctionalDropout(always=True),
    "batch statistics": lambda: nn.BatchNorm1d(WIDTH, track_running_stats=False),
}


class ModeDependent(BaseModel):
    def __init__(self, input_size: int, output_size: int, layer: str = "Dropout") -> None:
        super().__init__(input_size, output_size, layer=layer)
        self.layers = nn.Sequential(
            nn.Linear(input_size, WIDTH), LAYERS[layer](), nn.Linear(WIDTH, output_size)
        )

    def forward(self, state: torch.Tensor) -> torch.Tensor:
        return self.layers(state.flatten(0, -2)).unflatten(0, state.shape[:-1])
