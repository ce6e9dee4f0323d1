"""A network that compares actions: each is seen by a row of its own, and scored by the same weights.

So it takes any number of actions, in any order: what is learned with 8 servers in reach works with 100
(Zaheer et al. 2017, "Deep sets").
"""

from __future__ import annotations

from collections.abc import Sequence

import torch

from camac_dra.models.base import BaseModel
from camac_dra.models.distributions import IMPOSSIBLE
from camac_dra.models.layers import MLP, POLICY_GAIN, Seed, generator_of, linear


class ChoiceNetwork(BaseModel):
    """Scores L actions by their features, and by the mean over all that are possible.

    With one output it is a critic: the value of having all these to choose from.
    """

    def __init__(
        self,
        input_size: int,
        output_size: int,
        hidden_sizes: Sequence[int] = (64, 64),
        activation: str = "tanh",
        seed: Seed = None,
    ) -> None:
        """``input_size`` is the number of features of an action, ``output_size`` L, or 1."""
        super().__init__(input_size, output_size, hidden_sizes=list(hidden_sizes), activation=activation)
        generator = generator_of(seed)
        self.mlp = MLP(2 * input_size, hidden_sizes, activation, generator)
        gain = 1.0 if output_size == 1 else POLICY_GAIN
        self.score = linear(self.mlp.output_size, 1, gain, generator)

    def forward(self, state: torch.Tensor) -> torch.Tensor:
        """Map rows of actions (..., L, input_size + 1), whose last column says which are possible, to scores
        (..., L), or to a value (..., 1).
        """
        rows = state[..., :-1]
        possible = state[..., -1:] > 0.5
        number = possible.sum(dim=-2, keepdim=True).clamp(min=1)
        usual = (rows * possible).sum(dim=-2, keepdim=True) / number  # (..., 1, F)
        scores = self.score(self.mlp(torch.cat([rows, usual.expand_as(rows)], dim=-1)))  # (..., L, 1)
        if self.output_size == 1:
            return (scores * possible).sum(dim=-2) / number[..., 0]
        return scores.masked_fill(~possible, IMPOSSIBLE)[..., 0]
