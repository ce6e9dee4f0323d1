"""Learned messages: end-to-end gradients and masking of lost messages."""

import numpy as np
import pytest
import torch
from gymnasium import spaces

from camac_dra.config.schema import Config
from camac_dra.models import CommunicationNetwork
from camac_dra.models.acting import JointPolicy
from camac_dra.models.deciding import Heard
from camac_dra.models.factory import make_actor
from camac_dra.models.team import PolicyMapping
from camac_dra.utils.errors import ConfigurationError

F = 6
C = 3
M = 4


def network(**options) -> CommunicationNetwork:
    plain = {"num_heads": 2, "width": 8, "output_size": 5, "hidden_sizes": (16,), "seed": 0}
    return CommunicationNetwork(F, C, **{**plain, **options})


def observe(rows: int = 7, seed: int = 1) -> torch.Tensor:
    """Return observations (rows, 1 + M, F + 1), with all neighbours visible."""
    observations = torch.randn(rows, 1 + M, F + 1, generator=torch.Generator().manual_seed(seed))
    observations[..., -1] = 1.0
    return observations


def test_gradients_reach_the_encoder_through_received_messages() -> None:
    net = network()
    observations = observe()
    observations[:, 2, -1] = 0.0
    observations.requires_grad_()
    net.outputs(observations)[0].square().sum().backward()
    for parameter in net.encoder.parameters():
        assert parameter.grad is not None
        assert parameter.grad.abs().sum() > 0.0
    assert observations.grad is not None
    reached = observations.grad[..., :-1].abs().sum(-1) > 0.0  # (rows, 1 + M)
    assert reached[0].tolist() == [True, True, False, True, True]
    assert not reached[1:].any()


def test_the_order_of_messages_does_not_matter() -> None:
    net = network()
    observations = observe()
    observations[:, 3, -1] = 0.0
    for order in ([0, 4, 3, 2, 1], [0, 2, 3, 4, 1]):
        torch.testing.assert_close(net.outputs(observations[:, order]), net.outputs(observations))


def test_lost_message_affects_only_its_receiver() -> None:
    net = network()
    observations = observe()
    before = net.outputs(observations)
    lost = observations.clone()
    lost[2, 3, -1] = 0.0
    lost[2, 3, :-1] = 9.0
    after = net.outputs(lost)
    others = [0, 1, 3, 4, 5, 6]
    torch.testing.assert_close(after[others], before[others], rtol=0, atol=0)
    assert not torch.allclose(after[2], before[2])
    torch.testing.assert_close(after[2:3], net.outputs(observations[2:3, [0, 1, 2, 4]]))


def test_agents_share_information_only_through_messages() -> None:
    net = network()
    observations = observe()
    with torch.no_grad():
        net.encoder[1].weight.zero_()
    other = observations.clone()
    other[:, 1:, :-1] = torch.randn(7, M, F)
    torch.testing.assert_close(net.outputs(other), net.outputs(observations))


def test_agent_without_messages_uses_only_its_own_observation() -> None:
    net = network()
    observations = observe()
    alone = net.outputs(observations[:, 0, :-1])
    observations[:, 1:, -1] = 0.0
    torch.testing.assert_close(net.outputs(observations), alone)


def test_attention_matches_a_loop_implementation() -> None:
    net = network()
    observations = observe(3)
    rows = observations[:, 0, :-1]
    messages = net.encode(observations[:, 1:, :-1])
    assert messages.abs().max() < 1.0
    for b in range(3):
        actual = []
        for head in range(2):
            part = slice(4 * head, 4 * head + 4)
            query = net.query(rows[b])[part]
            keys = net.key(messages[b])[:, part]
            weights = torch.softmax(keys @ query / 2.0, 0)
            actual.append(weights @ net.value(messages[b])[:, part])
        expected = net.output(net.mixer(torch.cat([rows[b], *actual])))
        torch.testing.assert_close(net(rows, messages, torch.ones(3, M, dtype=torch.bool))[b], expected)


def test_acting_on_encoded_messages_gives_the_same_actions_as_the_joint_policy() -> None:
    torch.manual_seed(0)
    config = Config().with_value("model.type", "communication").with_value("model.message_size", C)
    space = spaces.Box(-1, 1, (2,), np.float32)
    actor = make_actor(config, PolicyMapping(("a",), ("shared",), (0,), (1 + M, F + 1), space))
    assert actor.observation_scaler is not None
    actor.observation_scaler.mean.uniform_(-1, 1)
    actor.observation_scaler.scale.uniform_(0.5, 2)
    policy = JointPolicy([actor])
    observations = observe(70)
    observations[::3, 2, -1] = 0.0
    decider = policy.decider()
    assert decider.audience == "neighbours"
    messages = decider.prepare(observations[:, 1:, None].numpy()).message  # each neighbour's own row
    assert messages.dtype == np.float32
    assert messages.shape == (70, M, C)
    own = decider.prepare(observations[None, :, :1].numpy())
    mask = observations[:, 1:, -1].numpy() > 0.5
    expected = policy.actions(observations[None].numpy())
    actual = decider.act(own, Heard(messages[None], mask[None]))
    np.testing.assert_allclose(actual, expected, rtol=1e-4, atol=1e-5)


def test_number_of_attention_heads_must_divide_the_layer_width() -> None:
    with pytest.raises(ConfigurationError, match="num_heads must divide the width 8, got 3"):
        network(num_heads=3)
