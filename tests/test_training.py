"""Public behaviour of the training package. Detailed tests are in ``tests/training``."""

import json
from pathlib import Path

import numpy as np
import pytest
import torch
from torch import nn

from camac_dra.environment import Environment
from camac_dra.models import DQNAgent
from camac_dra.training import (
    EpisodeManager,
    ExperienceBuffer,
    LearningScheduler,
    MetricsTracker,
    Optimizer,
    Trainer,
)
from camac_dra.utils import ConfigLoader


@pytest.fixture
def trainer(root: Path) -> Trainer:
    config = ConfigLoader.load_config(root / "rllib_configs" / "test.yaml")
    model = DQNAgent(config["model"]["state_size"], config["model"]["action_size"], seed=0)
    return Trainer(Environment(config["environment"]), model, config)


def test_trainer_updates_the_model_in_place_and_reports_metrics(trainer: Trainer, tmp_path: Path) -> None:
    before = [weight.clone() for weight in trainer.model.parameters()]
    metrics = trainer.train(num_episodes=4, num_steps=10)
    assert {"episode_rewards", "episode_losses", "success_rate"} <= metrics.keys()
    assert all(len(values) == 4 for values in metrics.values())
    assert any(not torch.equal(*pair) for pair in zip(before, trainer.model.parameters(), strict=True))
    assert "episode_rewards" in trainer.train_episode()
    evaluated = trainer.evaluate(num_episodes=2)
    assert evaluated == trainer.evaluate(num_episodes=2), "the same held-out episodes every time"
    assert 0.0 <= evaluated["success_rate"] <= 1.0
    trainer.metrics_tracker.export(tmp_path / "metrics.json")
    record = json.loads((tmp_path / "metrics.json").read_text())
    assert record["evaluation"]["avg_reward"] == evaluated["avg_reward"]
    assert len(record["training"]["episode_rewards"]) == 5


@pytest.mark.slow
def test_checkpoint_restores_the_weights(trainer: Trainer, tmp_path: Path) -> None:
    trainer.train(num_episodes=2)
    trainer.save_checkpoint(tmp_path / "saved")
    saved = trainer.evaluate(num_episodes=2)
    with torch.no_grad():
        for weight in trainer.model.parameters():
            weight.zero_()
    trainer.load_checkpoint(tmp_path / "saved")
    assert trainer.evaluate(num_episodes=2) == saved
    names = {path.name for path in (tmp_path / "saved").iterdir()}
    assert {"model_weights.pt", "optimizer_state.pt", "config.yaml", "metrics.json"} <= names


def test_full_buffer_evicts_the_oldest_transitions() -> None:
    buffer = ExperienceBuffer(max_size=3)
    for number in range(5):
        state = np.full(2, number, np.float32)
        assert buffer.is_ready(3) == (number >= 3)
        buffer.add((state, number, float(number), state + 1, False))
    assert {int(row[1]) for _ in range(20) for row in buffer.sample(3)} == {2, 3, 4}
    buffer.clear()
    assert not buffer.is_ready(1)


def test_tracker_summarizes_recorded_metrics() -> None:
    tracker = MetricsTracker()
    for value in (1.0, 3.0):
        tracker.record("reward", value)
    assert tracker.get_summary()["reward/mean"] == 2.0
    tracker.reset()
    assert tracker.get_summary() == {}


def test_optimizer_reduces_the_loss_with_a_decaying_learning_rate() -> None:
    layer = nn.Linear(2, 1)
    rates = LearningScheduler("linear", 0.1, duration=50)
    optimizer = Optimizer(layer, "adam", rates.value(0))
    losses = []
    for step in range(50):
        optimizer.learning_rate = rates.value(step)
        loss = (layer(torch.ones(4, 2)) - 3.0).square().mean()
        optimizer.step(loss)
        losses.append(float(loss.detach()))
    assert losses[-1] < 0.1 * losses[0]
    assert optimizer.learning_rate < 0.01


def test_episode_manager_runs_episodes_to_completion(trainer: Trainer) -> None:
    episodes = EpisodeManager(trainer.env.core)
    actions = np.zeros((1, trainer.env.core.num_agents), np.int64)
    episodes.begin()
    ended = [len(episodes.step(actions).episodes) for _ in range(trainer.env.core.episode_length)]
    assert ended == [0] * (len(ended) - 1) + [1]
