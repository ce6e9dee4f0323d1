"""Tests of per-module `ObservationScaling`, and of custom layers in sampling versus learning."""

from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest
import torch
from ray.rllib.core.columns import Columns
from ray.rllib.env.multi_agent_env_runner import MultiAgentEnvRunner

from camac_dra.rllib import ObservationScaling
from camac_dra.rllib.env_runner import ArrayEnvRunner
from camac_dra.utils.errors import TrainingDivergedError
from tests.rllib.small import small
from tests.training.mode_dependent import ModeDependent

# RLlib registers its environment again for every env runner of a process.
pytestmark = pytest.mark.filterwarnings("ignore:.*Overriding environment rllib-multi-agent-env")


def scale(runner: Any, samples: list[Any]) -> None:
    """Invoke the callback as an algorithm would if its only env runner had returned these samples."""
    learner = SimpleNamespace(module=runner.module, should_module_be_updated=lambda *_: True)
    algorithm = SimpleNamespace(
        config=runner.config,
        eval_env_runner_group=None,
        env_runner_group=SimpleNamespace(foreach_env_runner=lambda call: [call(runner)]),
        learner_group=SimpleNamespace(
            foreach_learner=lambda call: [SimpleNamespace(get=lambda: call(learner))]
        ),
    )
    callback = ObservationScaling()
    callback.on_sample_end(env_runner=runner, samples=samples)
    callback.on_train_result(algorithm=algorithm)


@pytest.mark.slow
def test_array_runner_scales_observations_per_module() -> None:
    runner = ArrayEnvRunner(config=small("PPOArrays", "per_agent").callbacks([]))
    (episodes,) = runner.sample(num_timesteps=40)
    observations = episodes.columns[Columns.OBS]
    observations[:] = np.random.default_rng(0).normal(size=observations.shape)  # real demand has outliers
    observations *= np.array([1e-9, 1.0, 1e6, 1e20], np.float32)[:, None]
    observations[0, 0, 1, 0] = 1e30
    first_feature = observations[:-1, :, :, 0].astype(np.float64)
    expected = first_feature.std((0, 1), where=first_feature < 1e29)
    scale(runner, [episodes])
    deviations = [1.0 / runner.module[name].actor.observation_scaler.scale[0] for name in episodes.modules]
    np.testing.assert_allclose(deviations, expected, rtol=1e-3)


@pytest.mark.slow
def test_default_runner_scales_observations_per_module() -> None:
    runner = MultiAgentEnvRunner(config=small("PPO", "by_group").callbacks([]))
    samples = runner.sample(num_timesteps=20)
    scale(runner, samples)
    singles = [single for episode in samples for single in episode.agent_episodes.values()]
    for name, module in runner.module.items():
        observed = np.concatenate(
            [single.get_observations() for single in singles if single.module_id == name]
        )
        np.testing.assert_allclose(
            module.actor.observation_scaler.mean, observed.mean(0), rtol=1e-4, atol=1e-6
        )


@pytest.mark.slow
def test_non_finite_observation_stops_training() -> None:
    runner = ArrayEnvRunner(config=small("PPOArrays").callbacks([]))
    (episodes,) = runner.sample(num_timesteps=20)
    episodes.columns[Columns.OBS][1, 0, 0, 2] = np.nan
    with pytest.raises(TrainingDivergedError, match=r"'shared'.* feature 2"):
        scale(runner, [episodes])
    assert not runner.module["shared"].actor.observation_scaler.scales


@pytest.mark.slow
@pytest.mark.parametrize("layer", ["Dropout", "BatchNorm1d"])
def test_action_probabilities_are_the_same_during_sampling_and_learning(layer: str) -> None:
    runner = ArrayEnvRunner(config=small("PPOArrays", type=ModeDependent, options={"layer": layer}))
    module = runner.module["shared"]
    batch = {Columns.OBS: torch.randn(10, *module.actor.input_shape)}
    sampled = module.forward_exploration(batch)[Columns.ACTION_DIST_INPUTS]
    module.inference_only = False
    torch.testing.assert_close(module.forward_train(batch)[Columns.ACTION_DIST_INPUTS], sampled)
