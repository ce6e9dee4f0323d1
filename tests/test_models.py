"""Public behaviour of the models package. Detailed tests are in ``tests/models``."""

from pathlib import Path

import numpy as np
import pytest
import torch

from camac_dra.models import (
    AttentionNetwork,
    BaseModel,
    DQNAgent,
    GraphNeuralNetwork,
    PolicyNetwork,
    ValueNetwork,
    load_model,
)


@pytest.mark.slow
def test_dqn_agent_learns_the_rewarded_action() -> None:
    agent = DQNAgent(state_size=4, action_size=3, learning_rate=1e-2)
    state = np.ones(4, np.float32)
    random = np.random.default_rng(0)
    for _ in range(300):
        action = int(random.integers(3))
        loss = agent.update(state, action, float(action == 1), state, done=True)
    assert np.isfinite(loss)
    assert agent.get_q_values(state) == pytest.approx([0.0, 1.0, 0.0], abs=0.2)
    assert agent.select_action(state) == 1
    assert {agent.select_action(state, epsilon=1.0) for _ in range(100)} == {0, 1, 2}


@pytest.mark.parametrize(
    "model",
    [
        DQNAgent(6, 4),
        PolicyNetwork(6, 4),
        ValueNetwork(6),
        AttentionNetwork(8, num_heads=2),
        GraphNeuralNetwork(6),
    ],
    ids=lambda model: type(model).__name__,
)
def test_every_model_round_trips_through_save_and_load(model: BaseModel, tmp_path: Path) -> None:
    model.save(tmp_path / "model.pt")
    with torch.no_grad():
        for weight in model.parameters():
            weight.add_(1.0)
    changed = [weight.clone() for weight in model.parameters()]
    model.load(tmp_path / "model.pt")
    loaded = load_model(tmp_path / "model.pt")
    assert isinstance(model, BaseModel)
    assert loaded.get_config() == model.get_config()
    for weight_after_load, other, before in zip(
        model.parameters(), loaded.parameters(), changed, strict=True
    ):
        assert torch.equal(weight_after_load, other)
        assert not torch.equal(weight_after_load, before)


def test_attention_weights_cover_all_agents_and_sum_to_one() -> None:
    network = AttentionNetwork(input_dim=64, num_heads=8)
    queries = torch.randn(2, 1, 64)  # (batch, agents, features)
    others = torch.randn(2, 5, 64)
    assert network(queries, others, others).shape[:2] == (2, 1)
    weights = network.get_attention_weights()
    assert weights.shape[-1] == 5
    torch.testing.assert_close(weights.sum(dim=-1), torch.ones(weights.shape[:-1]))
