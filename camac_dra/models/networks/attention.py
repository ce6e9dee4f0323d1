"""Multi-head attention between agents."""

import math
from collections.abc import Callable, Sequence

import torch
from torch import nn

from camac_dra.models.base import EntityModel
from camac_dra.models.distributions import MASKED_LOGIT
from camac_dra.models.layers import MLP, Seed, linear, make_generator, split_entities
from camac_dra.utils.customisation import Fixed
from camac_dra.utils.errors import ConfigurationError, ModelError, check_integer

_MAX_GROWTH = 4  # of the activations that `attend_once` may hold, relative to a key for each entity


class AttentionNetwork(EntityModel):
    """Multi-head attention mechanism for agent interactions (Vaswani et al. 2017).

    By default this is scaled dot-product attention with learned projections: queries (..., Q, F) attend to
    entities (..., E, F), giving (..., Q, F). The result does not depend on the order of the entities. Any
    number of entities is accepted, and the count itself is not an input.

    ``hidden_sizes`` adds an MLP, whose input is each query concatenated with that query's attention output.
    ``output_size`` adds a linear layer that outputs that many action scores. ``width`` is the total width of
    all heads. It defaults to ``input_dim`` and must be divisible by ``num_heads``.
    """

    num_heads: Fixed[int] = Fixed("Pass num_heads to the constructor, so that it is saved with the model")
    width: Fixed[int] = Fixed("Pass width to the constructor")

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
        """Build the layers; ``seed`` determines the initial weights."""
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
                f"num_heads must divide the width {self.width}, got {num_heads}. Change num_heads or width"
            )
        generator = make_generator(seed)
        self.query, self.key, self.value = (linear(input_dim, self.width, 1.0, generator) for _ in range(3))
        self.attended = linear(self.width, input_dim, 1.0, generator)
        self.mixer = MLP(2 * input_dim, hidden_sizes, activation, generator) if len(sizes) > 1 else None
        self.output = None
        if output_size is not None and self.mixer is not None:
            self.output = linear(self.mixer.output_size, output_size, 1.0, generator)
        self._weights: torch.Tensor | None = None  # from the last call; not model state, so not a buffer

    def _apply(self, fn: Callable[[torch.Tensor], torch.Tensor], recurse: bool = True) -> AttentionNetwork:
        """Apply ``fn``, such as a dtype cast, to both the network and its cached attention weights."""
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

        ``keys`` defaults to the queries and ``values`` to the keys. Entities for which ``mask`` (..., E) is
        false are ignored; if all are masked, the attention weights are zero.
        """
        keys = queries if keys is None else keys
        values = keys if values is None else values
        query = self.query(queries)
        if (
            values is keys
            and mask is not None
            and query.shape[:-1] == (*mask.shape[:-1], 1) == (len(keys), 1)
        ):
            context, weights = attend_once(query, keys, self.key, self.value, self.num_heads, mask)
        else:
            context, weights = attend(query, self.key(keys), self.value(values), self.num_heads, mask)
        self._weights = weights.detach()
        result = self.attended(context)
        if self.mixer is not None:
            result = self.mixer(torch.cat([queries, result], dim=-1))
        return result if self.output is None else self.output(result)

    def get_attention_weights(self) -> torch.Tensor:
        """Return the detached attention weights (..., num_heads, Q, E) of the last forward pass.

        Each query's weights sum to 1, or to 0 if all entities were masked.

        Raises:
            ModelError: there has been no forward pass yet.
        """
        if self._weights is None:
            raise ModelError("call forward() before get_attention_weights()")
        return self._weights

    def outputs(self, observations: torch.Tensor) -> torch.Tensor:
        """Map observations to outputs (rows, output_size).

        The observing agent's features are the query, which attends to all entities that the agent can see.

        ``observations`` have shape (rows, F), or (rows, E, F + 1) for ``graph`` observations.
        """
        entities, mask = split_entities(observations, self.input_size)
        return self(entities[:, :1], entities, entities, mask)[:, 0]


def attend(
    queries: torch.Tensor, keys: torch.Tensor, values: torch.Tensor, heads: int, mask: torch.Tensor | None
) -> tuple[torch.Tensor, torch.Tensor]:
    """Return the attention output (..., Q, W) and the attention weights (..., heads, Q, E).

    Queries are (..., Q, W); keys and values are (..., E, W). Entities with a false ``mask`` (..., E) are
    ignored.
    """
    query, key, value = (x.unflatten(-1, (heads, -1)).transpose(-3, -2) for x in (queries, keys, values))
    logits = query @ key.mT / math.sqrt(query.shape[-1])  # (..., heads, Q, E)
    if mask is None:
        weights = logits.softmax(-1)
    else:
        visible = mask[..., None, None, :]
        weights = logits.masked_fill(~visible, MASKED_LOGIT).softmax(-1) * visible
    return (weights @ value).transpose(-3, -2).flatten(-2), weights


def attend_once(
    query: torch.Tensor,
    entities: torch.Tensor,
    key: nn.Linear,
    value: nn.Linear,
    heads: int,
    mask: torch.Tensor,
) -> tuple[torch.Tensor, torch.Tensor]:
    """Return `attend` of one query (B, 1, W) to the ``key`` and ``value`` layers' outputs for (B, E, C).

    Both layers are linear, so the query is projected back onto an entity's C numbers, and only their weighted
    mean becomes a value. With the batch as the last axis, this is several times as fast as B small products.
    """
    is_plain = all(type(layer) is nn.Linear and layer.bias is not None for layer in (key, value))
    if not is_plain or entities.ndim != 3 or heads * entities.shape[-1] > _MAX_GROWTH * query.shape[-1]:
        return attend(query, key(entities), value(entities), heads, mask)
    by_head = query[:, 0].t().unflatten(0, (heads, -1)) / math.sqrt(query.shape[-1] // heads)  # (heads, D, B)
    projected = key.weight.unflatten(0, (heads, -1)).mT @ by_head  # (heads, C, B)
    offset = key.bias.view(heads, 1, -1) @ by_head  # it cancels, but parallel learners need every gradient
    columns = entities.permute(1, 2, 0).contiguous()  # (E, C, B)
    visible = mask.t().contiguous().to(query.dtype)  # (E, B); operations on booleans are not vectorised
    logits = (projected[:, None] * columns).sum(2) + offset  # (heads, E, B)
    weights = torch.addcmul((1.0 - visible) * MASKED_LOGIT, logits, visible).softmax(1) * visible
    mean = (weights[:, :, None] * columns).sum(1)  # (heads, C, B)
    context = (value.weight.unflatten(0, (heads, -1)) @ mean).flatten(0, 1)
    context = context + value.bias[:, None] * mask.any(1)
    return context.t()[:, None], weights.permute(2, 0, 1)[:, :, None]
