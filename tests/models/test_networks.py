"""Layers compared with torch's, and networks built from a configuration."""

from typing import Any, ClassVar

import pytest
import torch
from gymnasium import spaces
from torch.nn.functional import elu

from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import Config
from camac_dra.models.factory import make_actor, warn_unused_settings
from camac_dra.models.layers import MLP
from camac_dra.models.team import PolicyMapping
from camac_dra.training.algorithms.ppo import PPO, ActorCritic
from camac_dra.utils.errors import CheckpointError, ConfigurationError
from camac_dra.utils.logger import warn_once
from tests.training.custom_model import CustomModel


def test_unknown_activation_error_suggests_the_closest_name() -> None:
    with pytest.raises(
        ConfigurationError, match=r"activation must be one of relu, elu, tanh, got 'rulu'.*'relu'"
    ):
        MLP(5, (3,), "rulu")


def test_mlp_chains_its_layers_and_is_the_identity_when_empty() -> None:
    x = torch.randn(3, 5)
    network = MLP(5, (4, 2), "elu")
    assert MLP(5, (), "relu")(x) is x
    first, _, second, _ = network
    torch.testing.assert_close(network(x), elu(second(elu(first(x)))))


@pytest.mark.parametrize("critic", ["local", "centralized"])
def test_inference_weights_include_everything_but_the_critic(critic: str) -> None:
    config = Config().with_value("training.critic", critic)
    team = PolicyMapping(("a", "b", "c"), ("shared",), (0, 0, 0), (6,), spaces.Discrete(4))

    def make(seed: int) -> ActorCritic:
        return PPO(config, team).make_policy(torch.Generator().manual_seed(seed))

    policy_a = make(1)
    policy_same_seed = make(1)
    other = make(2)
    x = torch.randn(4, 6)
    assert torch.equal(policy_a(x), policy_same_seed(x))
    assert not torch.equal(policy_a(x), other(x))
    sent = policy_a.inference_weights()
    assert not any(name.startswith(("value", "return_scaler")) for name in sent)
    other.load_inference_weights(sent)
    torch.testing.assert_close(policy_a(x), other(x))
    with pytest.raises(CheckpointError, match=r"do not fit the network: output\..* is missing"):
        other.load_inference_weights({name: value for name, value in sent.items() if "output" not in name})


CUSTOM = "tests.training.custom_model"


class ShapeRecorder(CustomModel):
    """Records the shapes of its inputs and the sizes passed to its constructor."""

    shapes: ClassVar[list[tuple[int, ...]]] = []

    def __init__(self, input_size: int, output_size: int, observation_shape: tuple[int, ...]) -> None:
        super().__init__(input_size, output_size)
        self.constructor_sizes = input_size, observation_shape

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        self.shapes.append(tuple(x.shape))
        return super().forward(x.flatten(1) if self.constructor_sizes[0] == x[0].numel() else x[:, 0, :-1])


@pytest.mark.parametrize(
    ("rows", "shape", "size"),
    [(False, (5, 5), 25), (False, (4, 3, 2), 24), (True, (5, 5), 4), (True, (6,), 6)],
)
def test_custom_network_receives_unflattened_observations(
    rows: bool, shape: tuple[int, ...], size: int
) -> None:
    config = Config().with_value("model.type", f"{__name__}.ShapeRecorder")
    team = PolicyMapping(("a",), ("shared",), (0,), shape, spaces.Discrete(4), rows=rows)
    policy = PPO(config, team).make_policy(torch.Generator().manual_seed(0))
    assert policy.torso.model.constructor_sizes == (size, shape)
    x = torch.rand(3, *shape)
    x[..., -1] = 1.0
    ShapeRecorder.shapes.clear()
    with torch.no_grad():  # the first pass with gradients also probes for dropout
        policy(x)
        policy.values(policy.scaled(x))
    assert ShapeRecorder.shapes == [(3, *shape)] * 2


def test_network_with_vector_input_receives_flattened_images() -> None:
    config = Config().with_value("model.type", f"{CUSTOM}.CustomModel")
    team = PolicyMapping(("a",), ("shared",), (0,), (4, 3, 2), spaces.Discrete(4), rows=False)
    actor = make_actor(config, team)
    x = torch.rand(3, 4, 3, 2)
    torch.testing.assert_close(actor(x), actor.torso.model(x.flatten(1)).t())


def test_attention_network_ignores_masked_observation_rows_in_any_environment() -> None:
    config = Config().with_value("model.type", "camac_dra.models.AttentionNetwork")
    team = PolicyMapping(("a",), ("shared",), (0,), (3, 9), spaces.Discrete(4), rows=False)
    actor = make_actor(config, team)
    x = torch.rand(2, 3, 9)
    x[:, 2, -1] = 0.0  # no third row
    other = x.clone()
    other[:, 2, :-1] += 1.0
    torch.testing.assert_close(actor(other), actor(x))


@pytest.mark.parametrize(
    ("settings", "ignored"),
    [
        ({"model.type": f"{CUSTOM}.ByRow"}, []),
        (
            {"model.type": f"{CUSTOM}.ByRow", "model.hidden_sizes": [9], "model.activation": "elu"},
            [[9], "elu"],
        ),
        (
            {"model.type": f"{CUSTOM}.CustomModel", "model.hidden_sizes": [9], "model.activation": "elu"},
            ["elu"],
        ),
        (
            {
                "model.type": f"{CUSTOM}.CustomModel",
                "model.hidden_sizes": [9],
                "model.options": {"hidden_sizes": [8]},
            },
            [[9]],
        ),
        (
            {
                "model.type": f"{CUSTOM}.ByRow",
                "model.hidden_sizes": [9],
                "training.critic": "centralized",
            },
            [],
        ),
        ({"model.type": "market", "model.body": f"{CUSTOM}.ByRow", "model.hidden_sizes": [9]}, []),
        ({"model.type": "choice", "model.hidden_sizes": [9], "model.activation": "elu"}, []),
        ({"model.type": "gnn", "model.hidden_sizes": [8], "model.activation": "elu"}, []),
    ],
)
def test_each_unused_model_setting_produces_a_single_warning(
    settings: dict[str, Any], ignored: list[Any], caplog: pytest.LogCaptureFixture
) -> None:
    config = build_config({}, settings)
    warn_once.cache_clear()
    caplog.clear()
    warn_unused_settings(config)
    warn_unused_settings(config)
    assert [message.split(": ", 1)[1] for message in caplog.messages] == [
        f"{value!r} has no effect with model.type {settings['model.type']!r}" for value in ignored
    ]
