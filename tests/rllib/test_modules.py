"""Tests of the project's RLModules, without an algorithm."""

from typing import Any

import numpy as np
import pytest
import torch
from gymnasium import spaces
from ray.rllib.core.columns import Columns
from ray.rllib.core.rl_module.torch import TorchRLModule

from camac_dra.rllib import network_spec
from camac_dra.utils.errors import CapabilityError, ConfigurationError
from tests.rllib.small import KINDS

OBSERVATION_SPACE = spaces.Box(-np.inf, np.inf, (3,), np.float32)


def build_module(
    name: str, observations: Any = OBSERVATION_SPACE, actions: Any = None, **model: Any
) -> TorchRLModule:
    """Return the module that an algorithm builds from a spec."""
    config = KINDS[name]().environment(
        observation_space=observations, action_space=actions or spaces.Discrete(4)
    )
    config.rl_module(rl_module_spec=network_spec(hidden_sizes=[8], **model))
    spaces_ = {"default_policy": (observations, actions or spaces.Discrete(4))}
    return config.get_multi_rl_module_spec(spaces=spaces_).build()["default_policy"]


@pytest.mark.parametrize(
    ("name", "space", "size", "valid_actions"),
    [
        ("PPO", spaces.Discrete(4), 4, {(1,), (3,)}),
        ("DQN", spaces.Discrete(4), 4, {(1,), (3,)}),
        ("PPO", spaces.MultiDiscrete([2, 3]), 6, {(1, 2)}),
    ],
)
def test_masked_actions_are_never_taken(
    name: str, space: Any, size: int, valid_actions: set[tuple[int, ...]]
) -> None:
    masked_space = spaces.Dict({"observations": OBSERVATION_SPACE, "action_mask": spaces.MultiBinary(size)})
    module = build_module(name, masked_space, space)
    possible = torch.zeros(500, size, dtype=torch.int8)
    possible[:, [1, size - 1]] = 1  # with two components, the last choice of each
    batch = {Columns.OBS: {"observations": torch.randn(500, 3), "action_mask": possible}}
    if name == "DQN":
        actions = torch.cat(
            [
                module.forward_exploration(batch, t=0)[Columns.ACTIONS],
                module.forward_inference(batch)["actions"],
            ]
        )
    else:
        inputs = module.forward_exploration(batch)[Columns.ACTION_DIST_INPUTS]
        actions = module.get_exploration_action_dist_cls().from_logits(inputs).sample()
    taken = {tuple(action.reshape(-1).tolist()) for action in actions}
    assert taken == valid_actions


def test_dqn_explores_actions_whose_value_is_zero() -> None:
    module = build_module("DQN", actions=spaces.Discrete(4))
    for parameter in module.parameters():
        parameter.data.zero_()
    actions = module.forward_exploration({Columns.OBS: torch.zeros(500, 3)}, t=0)[Columns.ACTIONS]
    assert set(actions.tolist()) == {0, 1, 2, 3}


def test_multi_discrete_components_may_differ_in_size() -> None:
    module = build_module("PPO", actions=spaces.MultiDiscrete([2, 5, 3]))
    inputs = module.forward_exploration({Columns.OBS: torch.randn(300, 3)})[Columns.ACTION_DIST_INPUTS]
    distribution = module.get_exploration_action_dist_cls().from_logits(inputs)
    actions = distribution.sample()
    assert actions.max(0).values.tolist() == [1, 4, 2]
    rows = torch.tensor(list(np.ndindex(2, 5, 3)))
    first = module.get_exploration_action_dist_cls().from_logits(inputs[:1].expand(30, -1))
    assert float(first.logp(rows).exp().sum()) == pytest.approx(1.0, abs=1e-5)


def test_recurrent_module_gives_the_same_outputs_step_by_step_as_for_a_whole_sequence() -> None:
    module = build_module("PPO", recurrent_size=4)
    observations = torch.randn(2, 6, 3)  # (rows, T, F)
    state = {key: value.expand(2, -1) for key, value in module.get_initial_state().items()}
    whole = module.forward_train({Columns.OBS: observations, Columns.STATE_IN: state})
    values = module.compute_values({Columns.OBS: observations, Columns.STATE_IN: state})
    assert values.shape == (2, 6)
    torch.testing.assert_close(module.compute_values({}, embeddings=whole[Columns.EMBEDDINGS]), values)
    for step in range(6):
        single = module.forward_exploration(
            {Columns.OBS: observations[:, step : step + 1], Columns.STATE_IN: state}
        )
        torch.testing.assert_close(
            single[Columns.ACTION_DIST_INPUTS][:, 0], whole[Columns.ACTION_DIST_INPUTS][:, step]
        )
        state = single[Columns.STATE_OUT]


@pytest.mark.parametrize(
    ("name", "model", "message"),
    [
        ("DQN", {"recurrent_size": 4}, r"model\.recurrent_size: must be null with RLlib's DQN"),
        ("DQN", {"actions": spaces.MultiDiscrete([2, 2])}, r"environment\.action_type: must be 'discrete'"),
        ("SAC", {}, r"environment\.action_type: must be 'continuous'"),
        ("SAC", {"recurrent_size": 4}, r"model\.recurrent_size: must be null with RLlib's SAC"),
        ("SAC", {"type": "gnn"}, r"model\.type: RLlib's SAC supports only fully connected layers"),
    ],
)
def test_network_unsupported_by_the_algorithm_is_rejected(
    name: str, model: dict[str, Any], message: str
) -> None:
    with pytest.raises(CapabilityError, match=message):
        build_module(name, **model)


@pytest.mark.parametrize(
    ("model", "message"),
    [
        ({"type": "dqn"}, r"model\.type: 'dqn' is an algorithm, but network_spec expects a network type"),
        ({"type": "atention"}, r"model\.type: must be one of .* Did you mean 'attention'"),
        ({"hidden_size": [8]}, r"model\.hidden_size: "),
        (
            {"gamma": 0.5},
            r"model\.gamma: is a training setting, .* \(got 0\.5\)\. Set it in RLlib's config\.training",
        ),
    ],
)
def test_network_spec_rejects_invalid_settings(model: dict[str, Any], message: str) -> None:
    with pytest.raises(ConfigurationError, match=message):
        network_spec(**model)


def test_gnn_with_flat_observations_logs_a_warning(caplog: pytest.LogCaptureFixture) -> None:
    build_module("PPO", type="gnn")
    assert (
        "'gnn' expects one observation row per agent, but the environment returns a flat vector"
        in caplog.text
    )
