"""A graph neural network in which each agent is a node, connected to its neighbouring agents."""

from collections.abc import Sequence
from typing import Any, cast

import torch
from torch import nn
from torch.nn import functional

from camac_dra.models.base import EntityModel
from camac_dra.models.distributions import MASKED_LOGIT
from camac_dra.models.layers import HIDDEN_GAIN, Seed, linear, make_activation, make_generator, split_entities
from camac_dra.utils.customisation import overridden_methods
from camac_dra.utils.errors import ConfigurationError, check_one_of
from camac_dra.utils.logger import warn_once

SLOPE = 0.2  # negative slope of the leaky ReLU in the attention scores, as in the GATv2 paper


class MeanLayer(nn.Module):
    """A GraphSAGE layer (Hamilton et al. 2017), which averages a node's neighbours."""

    def __init__(self, input_size: int, output_size: int, generator: torch.Generator | None) -> None:
        super().__init__()
        self.own = linear(input_size, output_size, HIDDEN_GAIN, generator)
        self.heard = linear(input_size, output_size, HIDDEN_GAIN, generator)

    def forward(self, nodes: torch.Tensor, neighbors: torch.Tensor, mask: torch.Tensor) -> torch.Tensor:
        """Map nodes (..., F) to (..., H), given neighbours (..., M, F) and a neighbour mask (..., M)."""
        count = mask.to(neighbors.dtype)
        mean = (neighbors * count[..., None]).sum(-2) / count.sum(-1, keepdim=True).clamp_min(1.0)
        return self.own(nodes) + self.heard(mean)


class AttentionLayer(nn.Module):
    """A GATv2 layer (Brody et al. 2022), which weights a node's neighbours by attention."""

    def __init__(
        self, input_size: int, output_size: int, generator: torch.Generator | None, num_heads: int
    ) -> None:
        super().__init__()
        self.own = linear(input_size, output_size, HIDDEN_GAIN, generator)
        self.source = linear(input_size, output_size, HIDDEN_GAIN, generator)
        self.target = linear(input_size, output_size, HIDDEN_GAIN, generator)
        self.score = nn.Parameter(torch.empty(num_heads, output_size // num_heads))  # (heads, D)
        nn.init.xavier_uniform_(self.score, generator=generator)

    def forward(self, nodes: torch.Tensor, neighbors: torch.Tensor, mask: torch.Tensor) -> torch.Tensor:
        """Map nodes (..., F) to (..., H), given neighbours (..., M, F) and a neighbour mask (..., M)."""
        messages = self.source(neighbors).unflatten(-1, self.score.shape)  # (..., M, heads, D)
        query = self.target(nodes).unflatten(-1, self.score.shape)[..., None, :, :]
        scores = (functional.leaky_relu(messages + query, SLOPE) * self.score).sum(-1)  # (..., M, heads)
        visible = mask[..., None]
        weights = scores.masked_fill(~visible, MASKED_LOGIT).softmax(-2) * visible
        aggregated = (messages * weights[..., None]).sum(-3)  # (..., heads, D)
        return self.own(nodes) + aggregated.flatten(-2)


class GraphNeuralNetwork(EntityModel):
    """A GNN for any number of agents, with one message-passing layer for each entry of ``hidden_sizes``.

    ``aggregation`` is ``attention`` (GATv2, ``num_heads`` heads) or ``mean`` (GraphSAGE). Setting
    ``output_size`` adds a linear layer with that many action scores. The network is permutation-equivariant
    over agents.
    """

    def __init__(
        self,
        input_dim: int,
        hidden_sizes: Sequence[int] = (64, 64),
        output_size: int | None = None,
        *,
        aggregation: str = "attention",
        num_heads: int = 4,
        activation: str = "relu",
        seed: Seed = None,
    ) -> None:
        """Build the layers; ``seed`` determines the initial weights."""
        super().__init__(
            input_dim,
            hidden_sizes[-1],
            output_size,
            hidden_sizes=list(hidden_sizes),
            aggregation=aggregation,
            num_heads=num_heads,
            activation=activation,
        )
        check_one_of("aggregation", aggregation, ("attention", "mean"), ConfigurationError)
        if aggregation == "attention" and any(size % num_heads for size in hidden_sizes):
            raise ConfigurationError(
                f"num_heads must divide every hidden size in {list(hidden_sizes)}, got {num_heads}"
            )
        self._activated = make_activation(activation)
        generator = make_generator(seed)
        sizes = zip([input_dim, *hidden_sizes[:-1]], hidden_sizes, strict=True)
        if aggregation == "mean":
            self.layers = nn.ModuleList(MeanLayer(*size, generator) for size in sizes)
        else:
            self.layers = nn.ModuleList(AttentionLayer(*size, generator, num_heads) for size in sizes)
        self.output = linear(hidden_sizes[-1], output_size, 1.0, generator) if output_size else None

    def forward(
        self, nodes: torch.Tensor, edges: torch.Tensor | None = None, *, mask: torch.Tensor | None = None
    ) -> torch.Tensor:
        """Map nodes (..., N, F) to (..., N, output_size).

        Args:
            nodes: the features of each agent.
            edges: (2, E) source and target indices, shared by all graphs in the batch; None for no edges.
            mask: (..., N), false for absent agents, which send no messages.
        """
        adjacency = torch.zeros(nodes.shape[-2], nodes.shape[-2], dtype=torch.bool, device=nodes.device)
        if edges is not None:
            adjacency[edges[1], edges[0]] = True
        visible = adjacency if mask is None else adjacency & mask[..., None, :]  # (..., N, N)
        for layer in self.layers:
            nodes = self._activated(layer(nodes, nodes[..., None, :, :], visible))
        return nodes if self.output is None else self.output(nodes)

    def outputs(self, observations: torch.Tensor) -> torch.Tensor:
        """Return the observing agent's output (rows, output_size) for each observation.

        The entities that the agent can see are its neighbours in the graph.

        ``observations`` have shape (rows, F), or (rows, E, F + 1) for ``graph`` observations.
        """
        if overridden_methods(self, GraphNeuralNetwork, ["forward", "outputs"]) == ["forward"]:
            warn_once(
                f"{type(self).__name__}.forward is not used for observations: agents and training call "
                "outputs(), which runs the layers itself. Override outputs() too"
            )
        entities, mask = split_entities(observations, self.input_size)
        observer = entities[:, 0]
        neighbors = entities[:, 1:]
        visible = mask[:, 1:]
        *first, last = cast(Sequence[Any], self.layers)
        for layer in first:  # only the observer receives messages
            no_neighbors = neighbors[:, :, None][:, :, :0], visible[:, :, None][:, :, :0]
            observer = self._activated(layer(observer, neighbors, visible))
            neighbors = self._activated(layer(neighbors, *no_neighbors))
        observer = self._activated(last(observer, neighbors, visible))
        return observer if self.output is None else self.output(observer)
