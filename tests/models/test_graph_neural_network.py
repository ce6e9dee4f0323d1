"""Graph networks match a per-node reference, are equivariant, and support any number of agents."""

from typing import Any

import numpy as np
import pytest
import torch
from hypothesis import given
from hypothesis import strategies as st
from torch.nn import functional

from camac_dra.environment import Topology
from camac_dra.models import GraphNeuralNetwork
from camac_dra.models.networks.graph import AttentionLayer, MeanLayer
from camac_dra.utils.errors import ConfigurationError

F = 5
KINDS = ("attention", "mean")


def make(aggregation: str = "attention", **options: Any) -> GraphNeuralNetwork:
    kwargs = {"output_size": 3, "seed": 0, **options}
    return GraphNeuralNetwork(F, (8, 4), aggregation=aggregation, num_heads=2, **kwargs)


def rows(*shape: int, seed: int = 0) -> torch.Tensor:
    return torch.randn(*shape, F, generator=torch.Generator().manual_seed(seed))


def random_adjacency(size: int, seed: int) -> torch.Tensor:
    """Return a random adjacency matrix (N, N) without self-loops."""
    adjacency = torch.rand(size, size, generator=torch.Generator().manual_seed(seed)) < 0.4
    return adjacency & ~torch.eye(size, dtype=torch.bool)


def edges_of(adjacency: torch.Tensor) -> torch.Tensor:
    return adjacency.nonzero().t().flip(0)


def reference_output(layer: Any, x: torch.Tensor, adjacency: torch.Tensor) -> torch.Tensor:
    """Return a layer's reference output (N, H) for nodes (N, F), computed node by node."""
    result = []
    for i in range(len(x)):
        neighbors = x[adjacency[i]]
        if isinstance(layer, MeanLayer):
            mean = neighbors.mean(0) if len(neighbors) else torch.zeros(x.shape[1])
            result.append(layer.own(x[i]) + layer.heard(mean))
            continue
        heads = []
        for head in range(len(layer.score)):
            width = layer.score.shape[1]
            part = slice(head * width, (head + 1) * width)
            messages = layer.source(neighbors)[:, part]
            query = layer.target(x[i])[part]
            scores = functional.leaky_relu(messages + query, 0.2) @ layer.score[head]
            heads.append(scores.softmax(0) @ messages)
        result.append(layer.own(x[i]) + torch.cat(heads))
    return torch.stack(result)


@pytest.mark.parametrize("layer", [MeanLayer(F, 4, None), AttentionLayer(F, 4, None, num_heads=2)])
def test_layers_match_the_reference_implementation(layer: Any) -> None:
    with torch.no_grad():
        for parameter in layer.parameters():
            parameter.add_(torch.rand(parameter.shape) - 0.4)
    adjacency = random_adjacency(6, 3)
    x = rows(6, seed=3)
    adjacency[2] = False  # no neighbours
    actual = layer(x, x[None].expand(6, -1, -1), adjacency)
    torch.testing.assert_close(actual, reference_output(layer, x, adjacency), rtol=1e-4, atol=1e-5)


@pytest.mark.slow
@given(st.permutations(range(7)), st.integers(0, 30), st.sampled_from(KINDS))
def test_network_is_permutation_equivariant(order: list[int], seed: int, kind: str) -> None:
    network = make(kind)
    x = rows(2, 7, seed=seed)
    adjacency = random_adjacency(7, seed)
    expected = network(x, edges_of(adjacency))[:, order]
    permuted = network(x[:, order], edges_of(adjacency[order][:, order]))
    torch.testing.assert_close(permuted, expected, rtol=1e-4, atol=1e-5)


@pytest.mark.parametrize("kind", KINDS)
def test_absent_agents_have_no_influence(kind: str) -> None:
    network = make(kind)
    x = rows(2, 6)
    adjacency = random_adjacency(6, 1)
    mask = rows(2, 6, seed=1)[..., 0] > 0
    result = network(x, edges_of(adjacency), mask=mask)
    for b in range(2):
        present = mask[b]
        alone = network(x[b, present], edges_of(adjacency[present][:, present]))
        torch.testing.assert_close(result[b, present], alone, rtol=1e-4, atol=1e-5)


@pytest.mark.parametrize("kind", KINDS)
def test_information_travels_one_hop_per_layer(kind: str) -> None:
    network = make(kind)
    x = rows(5).requires_grad_()
    chain = torch.tensor([[0, 1, 2, 3], [1, 2, 3, 4]])  # from 0 towards 4
    network(x, chain)[3].sum().backward()
    assert [bool(row.any()) for row in x.grad] == [False, True, True, True, False]


@pytest.mark.parametrize("kind", KINDS)
def test_one_network_serves_any_number_of_agents(kind: str) -> None:
    """An agent far from the inserted nodes has the same output on a ring of 200 as on a ring of 20."""
    network = make(kind)
    small = rows(20)
    large = torch.cat([small[:10], rows(180, seed=9), small[10:]])
    results = []
    for x in (small, large):
        names = [str(i) for i in range(len(x))]
        forward_edges = torch.as_tensor(np.array(Topology.generate("ring", names).edges)).t()
        results.append(network(x, torch.cat([forward_edges, forward_edges.flip(0)], dim=1)))
    torch.testing.assert_close(results[0][:7], results[1][:7], rtol=1e-4, atol=1e-5)
    assert not torch.allclose(results[0][9], results[1][9])


@pytest.mark.parametrize("aggregation", KINDS)
@pytest.mark.parametrize("entities", [1, 2, 6])
def test_observations_are_treated_as_star_graphs(aggregation: str, entities: int) -> None:
    """The fast path for star graphs matches general message passing over the same edges."""
    network = make(aggregation)
    generator = torch.Generator().manual_seed(1)
    observations = torch.randn(40, entities, F + 1, generator=generator)
    observations[..., -1] = (torch.rand(40, entities, generator=generator) > 0.4).float()
    observations[:, 0, -1] = 1.0
    observations[0, 1:, -1] = 0.0  # no visible neighbours
    others = torch.arange(1, entities)
    star = torch.stack([others, torch.zeros_like(others)])
    expected_output = network(observations[..., :-1], star, mask=observations[..., -1] > 0.5)[:, 0]
    torch.testing.assert_close(network.outputs(observations), expected_output)
    torch.testing.assert_close(network.outputs(observations[:1]), network.outputs(observations[:1, 0, :-1]))


def test_invalid_settings_are_rejected() -> None:
    with pytest.raises(
        ConfigurationError, match=r"num_heads must divide every hidden size in \[8, 6\], got 4"
    ):
        GraphNeuralNetwork(F, (8, 6))
    with pytest.raises(
        ConfigurationError, match=r"aggregation must be one of attention, mean, got 'men'.*'mean'"
    ):
        make("men")
