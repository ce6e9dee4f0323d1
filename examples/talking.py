r"""Your own network, with which a job shop's orders talk through boards.

    python -m camac_dra.run --config talking_shop --deploy --model.type examples.talking.Workloads \
        --model.options.width 24 --training.num_episodes 12800

Expect a table after about three minutes, in which the trained agents beat the best rule, and end a few
points ahead of the row ``no_messages``. The line "Exchanged:" counts the messages of the actors.
"""

import torch
from torch import nn

from camac_dra.models import BoardModel, Reading


class Workloads(BoardModel):
    """A bidder judges each of its operations by how its machine's board compares with the fullest one."""

    def __init__(self, input_size: int, output_size: int, width: int = 32) -> None:
        super().__init__(input_size, output_size, width=width)
        self.writer = nn.Sequential(
            nn.Linear(input_size, width), nn.ReLU(), nn.Linear(width, 8), nn.Softplus()
        )
        self.reader = nn.Sequential(nn.Linear(input_size + 8, width), nn.ReLU(), nn.Linear(width, width))
        self.head = nn.Sequential(nn.ReLU(), nn.Linear(2 * width, width), nn.ReLU(), nn.Linear(width, 1))

    def notes(self, features: torch.Tensor) -> torch.Tensor:
        """Return 8 positive numbers for each unfinished operation of every order, weighted by its time."""
        time = features[:, :1] + 1.0
        return time * self.writer(features)

    def scores(self, reading: Reading) -> torch.Tensor:
        """Score each bidder by the operation at stake and by the sum over its route."""
        # Ratios within a step keep a large shop's sums near those of training.
        loads = reading.boards.log1p()
        step = reading.step[:, None].expand_as(loads)
        fullest = loads.new_zeros(int(step.max()) + 1, 8).scatter_reduce(0, step, loads, "amax")
        news = (1.0 + 4.0 * (loads - fullest[reading.step])).tanh()[reading.board]
        operations = self.reader(torch.cat([reading.features, news], dim=1))
        at_stake = operations[reading.at_stake]
        route = torch.zeros_like(at_stake).index_add_(0, reading.bidder, operations.relu())
        return self.head(torch.cat([at_stake, route / 4.0], dim=1))[:, 0]
