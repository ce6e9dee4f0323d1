r"""Your own network, trained by PPO on the default problem.

    python -m camac_dra.run --model.type examples.network.MyNetwork --model.options.width 32 \
        --training.num_episodes 192

Expect a table after about a minute. The trained agents beat the untrained ones and lose to the best rule, as
the built-in networks do on this problem (docs/results.md).
"""

import torch
from torch import nn

from camac_dra.models import BaseModel


class MyNetwork(BaseModel):
    """One hidden layer. ``model.options`` supplies its ``width``."""

    def __init__(self, input_size: int, output_size: int, width: int = 64) -> None:
        super().__init__(input_size, output_size)
        self.layers = nn.Sequential(nn.Linear(input_size, width), nn.ReLU(), nn.Linear(width, output_size))

    def forward(self, state: torch.Tensor) -> torch.Tensor:
        """Map observations (..., input_size) to logits (..., output_size)."""
        return self.layers(state)
