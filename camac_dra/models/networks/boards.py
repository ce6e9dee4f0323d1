"""The network of ``model.type: boards``, with which orders that know only their own routes talk.

Axes are those of `camac_dra.models.boards`. H is the width of the layers.
"""

from collections.abc import Sequence
from itertools import pairwise

import torch
from torch import nn

from camac_dra.models.boards import BoardModel, Reading, sum_by
from camac_dra.models.layers import make_activation
from camac_dra.utils.errors import ConfigurationError, check_integer

_SHARPNESS = 3.0  # of the soft maxima
_MAX_EXPONENT = 60.0  # sums of such exponentials fit into float32
_EMPTY_LEVEL = 1e-3  # added to a sum before its logarithm is taken
_TYPICAL_COUNT = 3.0  # of the terms of a sum


class BoardNetwork(BoardModel):
    """Writes a note for each operation, and relates the boards to a bidder's route.

    Half of a note adds up to amounts, weighted by the operation's time. The other half adds up to soft
    maxima, as sums of exponentials. Readers scale a crowded shop's boards down, and see them through bounded
    functions, so that a large shop looks like one of training.
    """

    def __init__(
        self,
        input_size: int,
        output_size: int = 1,
        message_size: int = 32,
        hidden_sizes: Sequence[int] = (32, 64),
        activation: str = "relu",
        max_mean_notes: int = 12,
    ) -> None:
        """Build the layers.

        Args:
            input_size: the number of a row's features, of which the first is its time minus 1.
            output_size: 1.
            message_size: the length of a note, at least 2.
            hidden_sizes: the width of the layers for each row and board, and then those for each bid.
            activation: that of the hidden layers.
            max_mean_notes: the mean number of notes per board above which readers scale the boards down.
        """
        super().__init__(
            input_size,
            output_size,
            message_size=check_integer("model.message_size", message_size, 2, ConfigurationError),
            hidden_sizes=list(hidden_sizes),
            activation=activation,
            max_mean_notes=check_integer("max_mean_notes", max_mean_notes, 1, ConfigurationError),
        )
        self.max_mean_notes = max_mean_notes
        width, *bid_sizes = hidden_sizes
        self.activation = make_activation(activation)
        self.encoder = nn.Linear(input_size, width)
        self.amounts = nn.Linear(width, message_size // 2)
        self.levels = nn.Linear(width, message_size - message_size // 2)
        self.digest = nn.Linear(message_size, width)
        self.compare = nn.Linear(2 * message_size + width, width)
        self.shift, self.scale = nn.Linear(width, width), nn.Linear(width, width)
        self.base, self.query = nn.Linear(input_size, width), nn.Linear(input_size, width)
        self.judge = nn.Linear(width, width)
        self.bid = nn.Sequential()
        sizes = [2 * width, *bid_sizes]
        for inputs, outputs in pairwise(sizes):
            self.bid.extend([nn.Linear(inputs, outputs), make_activation(activation)])
        self.bid.append(nn.Linear(sizes[-1], 1))

    def notes(self, features: torch.Tensor) -> torch.Tensor:
        """Return the amounts and the exponentials of the levels, (P, C) together."""
        hidden = self.activation(self.encoder(features))
        amounts = self.amounts(hidden).relu_() * (features[:, :1] + 1.0)
        exponents = (_SHARPNESS * self.levels(hidden)).clamp(max=_MAX_EXPONENT)
        return torch.cat([amounts, exponents.exp_()], dim=1)

    def scores(self, reading: Reading) -> torch.Tensor:
        """Judge each of a bidder's rows by its board, and score the row at stake with the whole route."""
        news = self._news(_scaled_down(reading, self.max_mean_notes), reading.step)
        shift = self.shift(news).index_select(0, reading.board)
        scale = self.scale(news).index_select(0, reading.board)
        related = self.base(reading.features) + shift + self.query(reading.features) * scale
        rows = self.activation(self.judge(self.activation(related)))
        route = sum_by(rows, reading.bidder, len(reading.at_stake)) / _TYPICAL_COUNT
        return self.bid(torch.cat([rows.index_select(0, reading.at_stake), route], dim=1))[:, 0]

    def _news(self, boards: torch.Tensor, step: torch.Tensor) -> torch.Tensor:
        """Describe each board (K, H) by itself, against the highest of its step, and by their mean."""
        amounts, levels = boards.split([self.amounts.out_features, self.levels.out_features], dim=1)
        seen = torch.cat([amounts / _TYPICAL_COUNT, (levels + _EMPTY_LEVEL).log() / _SHARPNESS], dim=1)
        counts = torch.bincount(step)  # (S,)
        lowest = seen.new_full((len(counts), seen.shape[1]), -torch.inf)
        highest = lowest.scatter_reduce(0, step[:, None].expand_as(seen), seen, "amax")
        bounded = _bounded(seen)
        mean = sum_by(self.activation(self.digest(bounded)), step, len(counts)) / counts.clamp(min=1)[:, None]
        parts = [bounded, _bounded(seen - highest.index_select(0, step)), mean.index_select(0, step)]
        return self.activation(self.compare(torch.cat(parts, dim=1)))


def _scaled_down(reading: Reading, max_mean_notes: int) -> torch.Tensor:
    """Return the boards (K, C) as if those of each step had at most ``max_mean_notes`` on average."""
    step = reading.step
    mean_notes = torch.bincount(step, reading.counts)[step] / torch.bincount(step)[step]  # (K,)
    return reading.boards / (mean_notes / max_mean_notes).clamp(min=1.0).to(reading.boards)[:, None]


def _bounded(values: torch.Tensor) -> torch.Tensor:
    return 2.0 * (values / 2.0).tanh()
