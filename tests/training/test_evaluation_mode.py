"""Dropout, batch normalization and similar layers in a custom network do not distort learning."""

from pathlib import Path

import pytest
import torch

from camac_dra.config.config_loader import build_config
from camac_dra.models.factory import make_actor, wrap_in_actor
from camac_dra.models.team import PolicyMapping
from camac_dra.training.algorithm import ArrayAlgorithm
from camac_dra.training.environments import vector_factory
from camac_dra.utils.logger import warn_once
from tests.training.mode_dependent import LAYERS, ModeDependent
from tests.training.small_algorithms import Make
from tests.training.toy_environment import ToyVectorEnvironment

NETWORK = "tests.training.mode_dependent.ModeDependent"
IN_EVERY_MODE = ["always dropout", "batch statistics"]
IN_TRAINING_MODE = [name for name in LAYERS if name not in ("LayerNorm", *IN_EVERY_MODE)]


@pytest.fixture(autouse=True)
def _nothing_was_said() -> None:
    warn_once.cache_clear()


def with_layer(make: Make, layer: str) -> ArrayAlgorithm:
    return make(kind=NETWORK, options={"layer": layer}, learning_rate=1e-12)


def divergence(algorithm: ArrayAlgorithm) -> float:
    return abs(algorithm.train()["learners"]["shared"]["kl_from_sampling"])


@pytest.mark.slow
@pytest.mark.parametrize("layer", IN_TRAINING_MODE)
def test_ppo_action_probabilities_are_the_same_in_training_and_evaluation_mode(
    make: Make, layer: str, caplog: pytest.LogCaptureFixture
) -> None:
    algorithm = with_layer(make, layer)
    assert divergence(algorithm) < 1e-6
    algorithm.env_runner.policy.actors[0].train()
    assert divergence(algorithm) < 1e-6
    (warning,) = caplog.messages
    assert layer in warning


@pytest.mark.parametrize("layer", IN_EVERY_MODE)
def test_layers_that_ignore_evaluation_mode_trigger_a_warning(
    make: Make, layer: str, caplog: pytest.LogCaptureFixture
) -> None:
    with_layer(make, layer).train()
    assert "even in evaluation mode" in caplog.text


def test_training_with_layer_norm_and_sampling_with_dropout_log_no_warning(
    make: Make, caplog: pytest.LogCaptureFixture
) -> None:
    with_layer(make, "LayerNorm").train()
    with_layer(make, "Dropout").env_runner.sample()
    assert not caplog.messages


def test_running_statistics_stay_frozen_after_switching_to_training_mode() -> None:
    model = ModeDependent(4, 3, "BatchNorm1d")
    model(torch.randn(20, 4))
    before = model.layers[1].running_mean.clone()
    actor = wrap_in_actor(model, ToyVectorEnvironment(1, 0).single_action_space)
    model.train()
    actor(torch.randn(20, 4))
    assert torch.equal(model.layers[1].running_mean, before)


def test_dropout_is_disabled_in_the_market_body_network(root: Path, caplog: pytest.LogCaptureFixture) -> None:
    config = build_config(root / "rllib_configs" / "market.yaml", {"model.body": NETWORK})
    env = vector_factory(config)(1, 0)
    body = make_actor(config, PolicyMapping.of(env, "shared")).train().torso.body
    features = torch.randn(5, 2, body.input_size)
    assert torch.equal(body(features), body(features))
    assert "Dropout 'layers.1' is off" in caplog.text
