"""Multi-head attention between agents."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence

import torch

from camac_dra.models.base import EntityModel
from camac_dra.models.distributions import IMPOSSIBLE
from camac_dra.models.layers import MLP, Seed, generator_of, linear, split_entities
from camac_dra.utils.errors import ConfigurationError, ModelError, check_integer


class AttentionNetwork(EntityModel):
    """Multi-head attention mechanism for agent interactions (Vaswani et al. 2017).

    Alone it is scaled dot-product attention with learned projections: queries (..., Q, F) attend to entities
    (..., E, F) and become (..., Q, F). With ``hidden_sizes``, fully connected layers over each query beside
    what it attended to follow, and with ``output_size`` a linear output: scores of so many actions. The
    result does not depend on the order of the entities, nor on their number beyond what they say.

    ``width`` is that of all heads together, ``input_dim`` unless given; ``num_heads`` must divide it.
    """

    def __init__(
        self,
        input_dim: int,
        num_heads: int = 8,
        *,
        output_size: int | None = None,
        hidden_sizes: Sequence[int] = (),
        activation: str = "relu",
        width: int | None = None,
        seed: Seed = None,
    ) -> None:
        """``seed`` decides the initial weights."""
        sizes = [input_dim, *hidden_sizes, *([] if output_size is None else [output_size])]
        super().__init__(
            input_dim,
            sizes[-1],
            output_size,
            num_heads=check_integer("num_heads", num_heads, 1, ConfigurationError),
            hidden_sizes=list(hidden_sizes),
            activation=activation,
            width=width or input_dim,
        )
        self.num_heads = num_heads
        self.width = width or input_dim
        if self.width % num_heads:
            raise ConfigurationError(
                f"num_heads must divide the width {self.width}, got {num_heads}; another width can be given"
            )
        generator = generator_of(seed)
        self.query, self.key, self.value = (linear(input_dim, self.width, 1.0, generator) for _ in range(3))
        self.attended = linear(self.width, input_dim, 1.0, generator)
        self.mixer = MLP(2 * input_dim, hidden_sizes, activation, generator) if len(sizes) > 1 else None
        self.output = None
        if output_size is not None and self.mixer is not None:
            self.output = linear(self.mixer.output_size, output_size, 1.0, generator)
        self._weights: torch.Tensor | None = None  # of the last call; no buffer, since it is no state

    def _apply(self, fn: Callable[[torch.Tensor], torch.Tensor], recurse: bool = True) -> AttentionNetwork:
        """Take the last attention weights along whenever torch moves or casts the network."""
        if self._weights is not None:
            self._weights = fn(self._weights)
        return super()._apply(fn, recurse)

    def forward(
        self,
        queries: torch.Tensor,
        keys: torch.Tensor | None = None,
        values: torch.Tensor | None = None,
        mask: torch.Tensor | None = None,
    ) -> torch.Tensor:
        """Map queries (..., Q, F) to (..., Q, output_size), attending to entities (..., E, F).

        ``keys`` are the queries and ``values`` the keys unless given; where ``mask`` (..., E) is false, an
        entity has no influence, and whoever sees none attends to nothing.
        """
        keys = queries if keys is None else keys
        values = keys if values is None else values
        found, weights = attend(self.query(queries), self.key(keys), self.value(values), self.num_heads, mask)
        self._weights = weights.detach()
        result = self.attended(found)
        if self.mixer is not None:
            result = self.mixer(torch.cat([queries, result], dim=-1))
        return result if self.output is None else self.output(result)

    def get_attention_weights(self) -> torch.Tensor:
        """Return who attended to whom in the last call: (..., num_heads, Q, E), without gradient.

        Each query's weights sum to 1, or to 0 where it saw nobody.

        Raises:
            ModelError: nothing was attended to yet.
        """
        if self._weights is None:
            raise ModelError("get_attention_weights needs a forward pass before it, got none")
        return self._weights

    def outputs(self, observations: torch.Tensor) -> torch.Tensor:
        """Map observations to (rows, output_size): what the own row finds in all that is seen.

        ``observations`` are (rows, F) or, as ``graph`` observations are, (rows, E, F + 1).
        """
        entities, mask = split_entities(observations, self.input_size)
        return self(entities[:, :1], entities, entities, mask)[:, 0]


def attend(
    queries: torch.Tensor, keys: torch.Tensor, values: torch.Tensor, heads: int, mask: torch.Tensor | None
) -> tuple[torch.Tensor, torch.Tensor]:
    """Return what queries (..., Q, W) find in entities with these keys and values (..., E, W), and who
    attended to whom (..., heads, Q, E), where ``mask`` (..., E) is true.
    """
    query, key, value = (x.unflatten(-1, (heads, -1)).transpose(-3, -2) for x in (queries, keys, values))
    logits = query @ key.mT / math.sqrt(query.shape[-1])  # (..., heads, Q, E)
    if mask is None:
        weights = logits.softmax(-1)
    else:
        seen = mask[..., None, None, :]
        weights = logits.masked_fill(~seen, IMPOSSIBLE).softmax(-1) * seen
    return (weights @ value).transpose(-3, -2).flatten(-2), weights
