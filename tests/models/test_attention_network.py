"""Attention network: agreement with torch, masking, and invariance to entity order."""

from typing import Any

import pytest
import torch
from hypothesis import given
from hypothesis import strategies as st
from torch import nn

from camac_dra.environment import VectorEnvironment
from camac_dra.models import AttentionNetwork
from camac_dra.utils.errors import ConfigurationError, ModelError

F = 6


def make(**options: Any) -> AttentionNetwork:
    return AttentionNetwork(F, 3, **{"seed": 0, **options})


def entities(*shape: int, seed: int = 0) -> torch.Tensor:
    return torch.randn(*shape, F, generator=torch.Generator().manual_seed(seed))


def reference(network: AttentionNetwork) -> nn.MultiheadAttention:
    """Return torch's attention with the same weights."""
    torch_attention = nn.MultiheadAttention(F, network.num_heads, batch_first=True)
    with torch.no_grad():
        torch_attention.in_proj_weight.copy_(
            torch.cat([network.query.weight, network.key.weight, network.value.weight])
        )
        torch_attention.in_proj_bias.copy_(
            torch.cat([network.query.bias, network.key.bias, network.value.bias])
        )
    torch_attention.out_proj.load_state_dict(network.attended.state_dict())
    return torch_attention


def perturbed_network() -> AttentionNetwork:
    network = make()
    with torch.no_grad():
        for parameter in network.parameters():
            parameter.add_(torch.rand(parameter.shape))
    return network


def test_output_matches_torch_multi_head_attention() -> None:
    network = perturbed_network()
    queries = entities(4, 2, seed=1)
    keys = entities(4, 5, seed=2)
    values = entities(4, 5, seed=3)
    mask = torch.tensor([True, False, True, True, False]).expand(4, 5)
    for visible in (None, mask):
        hidden = None if visible is None else ~visible
        expected, weights = reference(network)(
            queries, keys, values, key_padding_mask=hidden, average_attn_weights=False
        )
        torch.testing.assert_close(network(queries, keys, values, visible), expected)
        torch.testing.assert_close(network.get_attention_weights(), weights)


@pytest.mark.parametrize("options", [{}, {"hidden_sizes": (8,)}, {"hidden_sizes": (8,), "output_size": 4}])
def test_outputs_have_the_expected_shapes(options: dict[str, Any]) -> None:
    network = make(**options)
    size = network.output_size
    assert size == (4 if "output_size" in options else 8 if options else F)
    keys = entities(4, 5)
    assert network(entities(3)).shape == (3, size)
    assert network(entities(4, 2), keys, keys).shape == (4, 2, size)
    assert network.get_attention_weights().shape == (4, 3, 2, 5)
    assert network(entities(4, 2), entities(1, 5)).shape == (4, 2, size)
    assert network.outputs(entities(4)).shape == (4, size)


OPTIONS = [{}, {"output_size": 4, "hidden_sizes": (8,)}]


@pytest.mark.slow
@given(
    st.lists(st.booleans(), min_size=5, max_size=5),
    st.sampled_from([0.0, -3.0, 1e30]),
    st.sampled_from(OPTIONS),
)
def test_masked_entities_have_no_influence(visible: list[bool], junk: float, options: dict[str, Any]) -> None:
    network = make(**options)
    mask = torch.tensor(visible).expand(3, 5)
    queries = entities(3, 2, seed=1)
    keys = entities(3, 5, seed=2)
    other = keys.clone()
    other[~mask] = junk
    expected = network(queries, keys, keys, mask)
    assert torch.equal(network(queries, other, other, mask), expected)
    torch.testing.assert_close(
        network(queries, keys[:, mask[0]], None) if any(visible) else expected, expected
    )
    weights = network.get_attention_weights() if not any(visible) else None
    assert weights is None or not weights.any()


@pytest.mark.slow
@given(st.permutations(range(5)), st.sampled_from(OPTIONS), st.integers(0, 50))
def test_the_order_of_entities_does_not_matter(order: list[int], options: dict[str, Any], seed: int) -> None:
    network = make(**options)
    queries = entities(3, 2, seed=seed)
    keys = entities(3, 5, seed=seed + 1)
    mask = entities(3, 5, seed=seed)[..., 0] > 0
    expected = network(queries, keys, keys, mask)
    torch.testing.assert_close(
        network(queries, keys[:, order], keys[:, order], mask[:, order]), expected, rtol=1e-4, atol=1e-5
    )
    permuted = network(keys[:, order])  # self-attention is equivariant
    torch.testing.assert_close(permuted, network(keys)[:, order], rtol=1e-4, atol=1e-5)


def test_attention_weights_sum_to_one_and_carry_no_gradient() -> None:
    network = make()
    with pytest.raises(ModelError, match=r"call forward\(\) before get_attention_weights\(\)"):
        network.get_attention_weights()
    network(entities(2, 4))
    weights = network.get_attention_weights()
    assert not weights.requires_grad
    torch.testing.assert_close(weights.sum(-1), torch.ones(2, 3, 4))


def test_network_accepts_graph_observations_from_the_environment() -> None:
    env = VectorEnvironment(
        {"num_agents": 6, "observation_type": "graph", "topology": "star"}, num_envs=2, seed=0
    )
    env.reset()
    neighbours, features = env.observations.shape[2:]
    network = AttentionNetwork(features - 1, 4, width=16, output_size=3, seed=0)
    rows = torch.from_numpy(env.observations).flatten(0, 1)  # (rows, 1 + M, F + 1)
    outputs = network.outputs(rows)
    assert outputs.shape == (12, 3)
    weights = network.get_attention_weights()
    assert weights.shape == (12, 4, 1, neighbours)
    real = rows[..., -1] > 0.5
    assert real[0].all()  # the hub sees every agent
    assert real[1].sum() == 2
    assert not weights.masked_select(~real[:, None, None]).any()
    changed = rows.clone()
    changed[1, 2:, :-1] = 7.0
    torch.testing.assert_close(network.outputs(changed), outputs)
    changed[1, 1, 0] += 1.0
    assert not torch.allclose(network.outputs(changed)[1], outputs[1])


def test_invalid_settings_and_shapes_are_rejected() -> None:
    with pytest.raises(
        ModelError, match=r"observations must have shape \(rows, 6\), or \(rows, entities, 7\)"
    ):
        make().outputs(entities(2, 3))
    with pytest.raises(ConfigurationError, match="num_heads must divide the width 6, got 4"):
        AttentionNetwork(6, 4)
    with pytest.raises(ConfigurationError, match="input_size must be a whole number"):
        AttentionNetwork(0)
