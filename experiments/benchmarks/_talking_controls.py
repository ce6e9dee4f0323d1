"""The networks of the talking shop's controls, which are trained like the agents themselves."""

from collections.abc import Sequence

import torch

from camac_dra.models import Reading, TimelineNetwork


class FrozenNotes(TimelineNetwork):
    """Agents whose notes come from their random starting weights. They keep the hand-made tallies."""

    def __init__(
        self, input_size: int, output_size: int, hidden_sizes: Sequence[int], activation: str
    ) -> None:
        super().__init__(input_size, output_size, hidden_sizes=hidden_sizes, activation=activation)
        for layer in (self.write, self.refine):
            layer.requires_grad_(False)


class Silent(TimelineNetwork):
    """Agents that post nothing, and read boards with only their own notes."""

    def sum_notes(
        self, features: torch.Tensor, at_stake: torch.Tensor, board: torch.Tensor, num_boards: int
    ) -> torch.Tensor:
        """Return empty boards."""
        return features.new_zeros(num_boards, 1)

    def scores(self, reading: Reading) -> torch.Tensor:
        """Give each bidder a step of its own."""
        pairs, board = (reading.bidder * len(reading.boards) + reading.board).unique(return_inverse=True)
        at_stake = torch.zeros_like(reading.features[:, 0]).index_fill_(0, reading.at_stake, 1.0)
        alone = reading._replace(
            boards=super().sum_notes(reading.features, at_stake, board, len(pairs)),
            counts=torch.bincount(board).to(reading.counts),
            step=pairs // len(reading.boards),
            board=board,
            heard=torch.zeros_like(reading.heard),
        )
        return super().scores(alone)
