"""Agents that tell each other what they see: learned messages, and attention over those received."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import numpy as np
import torch
from torch import nn
from torch.nn import functional

from camac_dra.models.acting import JointPolicy
from camac_dra.models.base import EntityModel
from camac_dra.models.layers import (
    HIDDEN_GAIN,
    MLP,
    Seed,
    generator_of,
    linear,
    split_entities,
)
from camac_dra.models.networks.attention import attend
from camac_dra.utils.errors import ConfigurationError, check_integer

_ENCODER_SIZE = 64  # units of the encoder's hidden layer


class CommunicationNetwork(EntityModel):
    """Each agent makes a message of its own row; whoever receives messages attends to them and decides.

    As in CommNet (Sukhbaatar et al. 2016) messages are numbers that gradients pass through, from the
    receiver's loss to the sender's encoder; as in TarMAC (Das et al. 2019) the receiver's attention, asked by
    its own row, decides whom it listens to. Messages do not depend on who receives them, and the result does
    not depend on their order.

    In training, where ``graph`` observations show the neighbours' rows as they were when they were sent, the
    messages are made from those: so they are as late as the rows, and lost where those are.

    ``message_size`` numbers between -1 and 1 are a message. ``width`` is that of all ``num_heads`` heads
    together.
    """

    def __init__(
        self,
        input_dim: int,
        message_size: int = 8,
        *,
        num_heads: int = 4,
        width: int = 64,
        output_size: int | None = None,
        hidden_sizes: Sequence[int] = (128,),
        activation: str = "relu",
        seed: Seed = None,
    ) -> None:
        """With ``output_size`` a linear output follows: scores of so many actions.

        ``seed`` decides the initial weights.
        """
        super().__init__(
            input_dim,
            hidden_sizes[-1],
            output_size,
            message_size=message_size,
            num_heads=num_heads,
            width=width,
            hidden_sizes=list(hidden_sizes),
            activation=activation,
        )
        self.message_size = check_integer("message_size", message_size, 1, ConfigurationError)
        self.num_heads = num_heads
        if width % num_heads:
            raise ConfigurationError(f"num_heads must divide the width {width}, got {num_heads}")
        generator = generator_of(seed)
        self.encoder = nn.ModuleList(
            [
                linear(input_dim, _ENCODER_SIZE, HIDDEN_GAIN, generator),
                linear(_ENCODER_SIZE, message_size, HIDDEN_GAIN, generator),
            ]
        )
        self.query = linear(input_dim, width, 1.0, generator)
        self.key, self.value = (linear(message_size, width, 1.0, generator) for _ in range(2))
        self.mixer = MLP(input_dim + width, hidden_sizes, activation, generator)
        self.output = (
            None if output_size is None else linear(self.mixer.output_size, output_size, 1.0, generator)
        )

    # Speaking

    def encode(self, rows: torch.Tensor) -> torch.Tensor:
        """Map agents' own rows (..., F) to their messages (..., C), between -1 and 1."""
        hidden, last = self.encoder
        return functional.softsign(last(functional.relu(hidden(rows))))

    # Listening

    def forward(  # type: ignore[override]
        self, rows: torch.Tensor, messages: torch.Tensor, mask: torch.Tensor
    ) -> torch.Tensor:
        """Map own rows (B, F) and messages received (B, M, C) to (B, output_size).

        Where ``mask`` (B, M) is false no message was received, whatever stands there; whoever received none
        attends to nothing.
        """
        messages = messages.masked_fill(~mask[..., None], 0.0)  # what was not received may hold NaN
        query = self.query(rows)[:, None]
        found, _ = attend(query, self.key(messages), self.value(messages), self.num_heads, mask)
        result = self.mixer(torch.cat([rows, found[:, 0]], dim=-1))
        return result if self.output is None else self.output(result)

    def outputs(self, observations: torch.Tensor) -> torch.Tensor:
        """Map observations to (rows, output_size): what the observer decides on all that its neighbours say.

        ``observations`` are (rows, F) or, as ``graph`` observations are, (rows, E, F + 1).
        """
        entities, mask = split_entities(observations, self.input_size)
        return self(entities[:, 0], self.encode(entities[:, 1:]), mask[:, 1:])


class Listener:
    """Agents of a policy that tell each other what they see, from different processes.

    Attributes:
        message_size: C, numbers of a message, float32.
    """

    def __init__(self, policy: JointPolicy) -> None:
        """Speak and act as the policy does; see `of`."""
        self._policy = policy
        self._actor = policy.actors[0]
        self._network = self._actor.torso.model
        self.message_size = self._network.message_size

    @classmethod
    def of(cls, policy: Any) -> Listener | None:
        """Return what makes and takes in the messages of a policy's agents; None: they send none."""
        if not isinstance(policy, JointPolicy):
            return None
        actor = policy.actors[0]  # one policy decides for all who communicate
        communicates = isinstance(getattr(actor.torso, "model", None), CommunicationNetwork)
        return cls(policy) if communicates else None

    def per_decision(self, env: Any) -> tuple[int, int]:
        """Return how many messages the agents of an environment send per decision, and their bytes."""
        neighbors, _ = env.topology.neighbor_arrays(env.config.max_neighbors)  # (N, M), -1 for none
        messages = int((neighbors >= 0).sum())
        return messages, messages * self.message_size * np.float32().itemsize

    def _own(self, rows: np.ndarray) -> torch.Tensor:
        features = torch.from_numpy(np.ascontiguousarray(rows[:, :-1], np.float32)).to(self._actor.device)
        scaler = self._actor.observation_scaler
        return features if scaler is None else scaler.features(features)

    @torch.no_grad()
    def speak(self, rows: np.ndarray) -> np.ndarray:
        """Return the messages (n, C) of agents with these own rows (n, F + 1), to be sent."""
        return self._network.encode(self._own(rows)).cpu().numpy()

    @torch.no_grad()
    def act(
        self, rows: np.ndarray, messages: np.ndarray, mask: np.ndarray, agents: np.ndarray | None = None
    ) -> np.ndarray:
        """Return the environment's actions (n, *action_shape) of agents that see only themselves.

        Args:
            rows: (n, F + 1) float32, the first rows of their observations.
            messages: (n, M, C) that they received, as `speak` made them.
            mask: (n, M) false where none was received.
            agents: (n,) their numbers; None: all N in order.
        """
        received = (torch.from_numpy(array).to(self._actor.device) for array in (messages, mask))
        features = self._network(self._own(rows), *received)
        inputs = self._actor.from_features(features).t()[None].cpu()  # (1, n, O)
        return self._policy.choose(inputs, agents, None, self._policy.action_mode)[0]
