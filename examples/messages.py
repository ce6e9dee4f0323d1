r"""Your own network, whose agents send each other messages.

    python -m camac_dra.run --model.type examples.messages.SumOfMessages \
        --environment.observation_type graph --training.num_episodes 192

Expect a table after about a minute, in which the trained agents beat the untrained ones and lose to the best
rule. ``deploy --checkpoint runs/NAME --trust`` then runs them as Ray actors, and counts their messages in its
line "Exchanged:".
"""

from typing import Any, Final

import numpy as np
import torch
from torch import nn

from camac_dra.models import BaseModel, Heard, Prepared


class SumOfMessages(BaseModel):
    """An agent acts on its own observation and the sum of its neighbours' messages."""

    def __init__(self, input_size: int, output_size: int) -> None:
        super().__init__(input_size, output_size)
        self.encoder = nn.Linear(input_size, 4)
        self.head = nn.Linear(input_size + 4, output_size)

    def receive(self, own: torch.Tensor, messages: torch.Tensor, mask: torch.Tensor) -> torch.Tensor:
        """Return the logits, given the messages (..., neighbours, 4) and their mask (..., neighbours)."""
        return self.head(torch.cat([own, (messages * mask[..., None]).sum(-2)], -1))

    def forward(self, state: torch.Tensor) -> torch.Tensor:
        """Return the logits in training. Row 0 is the agent's own, and the last column is a mask."""
        own, neighbours = state[..., 0, :-1], state[..., 1:, :-1]
        return self.receive(own, self.encoder(neighbours), state[..., 1:, -1])

    def make_decider(self, actor: Any) -> SumDecider:
        """Return the two halves of `forward`, for a deployment."""
        return SumDecider(self, actor)


class SumDecider:
    """Messages travel over the bus between `prepare` and `act`."""

    audience: Final = "neighbours"

    def __init__(self, network: SumOfMessages, actor: Any) -> None:
        self.network = network
        self.actor = actor

    def prepare(self, observations: np.ndarray) -> Prepared:
        """Return the messages for unscaled observations (environments, agents, rows, input_size + 1)."""
        scaled = self.actor.scaled(torch.tensor(observations)).view(observations.shape)
        own = scaled[:, :, 0, :-1]
        return Prepared(own, message=self.network.encoder(own).numpy())

    def act(self, prepared: Prepared, heard: Heard) -> np.ndarray:
        """Return the logits, given the messages that arrived."""
        messages, mask = torch.tensor(heard.messages), torch.tensor(heard.mask)
        return self.network.receive(prepared.inputs, messages, mask).numpy()
