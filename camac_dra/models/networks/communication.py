"""Learned communication between agents, with attention over the received messages."""

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
import torch
from torch import nn
from torch.nn import functional

from camac_dra.models.actor import Actor
from camac_dra.models.base import EntityModel
from camac_dra.models.deciding import Audience, Decider, Heard, Prepared
from camac_dra.models.layers import HIDDEN_GAIN, MLP, Seed, linear, make_generator, split_entities
from camac_dra.models.networks.attention import attend_once
from camac_dra.utils.errors import ConfigurationError, check_integer

_ENCODER_SIZE = 64  # units of the encoder's hidden layer


class CommunicationNetwork(EntityModel):
    """Encodes each agent's features as a message, and lets each agent attend to the messages it receives.

    As in CommNet (Sukhbaatar et al. 2016), messages are differentiable, so gradients flow from the
    receiver's loss to the sender's encoder. As in TarMAC (Das et al. 2019), the receiver weights the senders
    by attention, with its own row as the query. Messages do not depend on the receiver, and the output does
    not depend on the order of the messages.

    During training, the receiver computes the messages itself, from its ``graph`` observation. That
    observation has one row per neighbour, holding the features that the neighbour sent. If the environment
    delays or drops such a row, the corresponding message is delayed or dropped too.

    A message consists of ``message_size`` values between -1 and 1. ``width`` is the combined size of the
    ``num_heads`` attention heads.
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
        """Build the layers. If ``output_size`` is set, a final linear layer outputs that many action scores.

        ``seed`` determines the initial weights.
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
        generator = make_generator(seed)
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

    # Sending

    def encode(self, rows: torch.Tensor) -> torch.Tensor:
        """Encode each agent's features (..., F) as a message (..., C) of values between -1 and 1."""
        hidden, last = self.encoder
        return functional.softsign(last(hidden(rows).relu_()))

    # Receiving

    def forward(  # type: ignore[override]
        self, rows: torch.Tensor, messages: torch.Tensor, mask: torch.Tensor
    ) -> torch.Tensor:
        """Map each agent's features (B, F) and received messages (B, M, C) to outputs (B, output_size).

        Slots for which ``mask`` (B, M) is false hold no message, and their content is ignored. An agent
        without any messages gets a zero attention output.
        """
        messages = messages.masked_fill(~mask[..., None], 0.0)  # empty slots may hold NaN
        query = self.query(rows)[:, None]
        context, _ = attend_once(query, messages, self.key, self.value, self.num_heads, mask)
        result = self.mixer(torch.cat([rows, context[:, 0]], dim=-1))
        return result if self.output is None else self.output(result)

    def outputs(self, observations: torch.Tensor) -> torch.Tensor:
        """Map observations to (rows, output_size), using the messages of all visible neighbours.

        ``observations`` have shape (rows, F), or (rows, E, F + 1) for ``graph`` observations.
        """
        entities, mask = split_entities(observations, self.input_size)
        senders, is_heard = entities[:, 1:], mask[:, 1:]
        if not torch.is_grad_enabled():  # an exported graph needs fixed shapes
            return self(entities[:, 0], self.encode(senders.contiguous()), is_heard)
        links = is_heard.nonzero(as_tuple=True)
        encoded = self.encode(senders[links])
        messages = encoded.new_zeros(*is_heard.shape, encoded.shape[-1]).index_put(links, encoded)
        return self(entities[:, 0], messages, is_heard)

    def make_decider(self, actor: Actor) -> Decider:
        """Return `outputs`, split into sending and receiving."""
        return _MessageDecider(self, actor)


@dataclass(frozen=True)
class _MessageDecider:
    """Agents that read only their own row of a ``graph`` observation, and hear the rest by message."""

    network: CommunicationNetwork
    actor: Actor
    audience: Audience = "neighbours"
    reads_own_row: bool = True

    def prepare(self, observations: np.ndarray) -> Prepared:
        rows = torch.tensor(observations[:, :, 0, :-1], dtype=torch.float32, device=self.actor.device)
        scaler = self.actor.observation_scaler
        features = rows if scaler is None else scaler.features(rows)  # (B, n, F)
        messages = self.network.encode(features.flatten(0, 1))
        return Prepared(features, messages.unflatten(0, features.shape[:2]).cpu().numpy())

    def act(self, prepared: Prepared, heard: Heard) -> np.ndarray:
        features = prepared.inputs
        messages, mask = (
            torch.as_tensor(part, device=features.device) for part in (heard.messages, heard.mask)
        )
        outputs = self.network(features.flatten(0, 1), messages.flatten(0, 1), mask.flatten(0, 1))
        return outputs.unflatten(0, features.shape[:2]).cpu().numpy()
