"""The networks of the talking shop's controls, which are trained like the agents themselves."""

from collections.abc import Sequence

import torch

from camac_dra.models import BoardNetwork


class FrozenNotes(BoardNetwork):
    """Agents whose notes come from their random starting weights."""

    def __init__(
        self, input_size: int, output_size: int, hidden_sizes: Sequence[int], activation: str
    ) -> None:
        super().__init__(input_size, output_size, hidden_sizes=hidden_sizes, activation=activation)
        for layer in (self.encoder, self.amounts, self.levels):
            layer.requires_grad_(False)


class Silent(FrozenNotes):
    """Agents whose notes are empty."""

    def notes(self, features: torch.Tensor) -> torch.Tensor:
        """Return zeros."""
        return features.new_zeros(len(features), self.digest.in_features)
