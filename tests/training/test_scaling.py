"""Each policy normalizes observations with its own moments, and learning is insensitive to units."""

from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch

from camac_dra.config.config_loader import build_config
from camac_dra.environment.vector_api import StepResult
from camac_dra.models.files import to_plain
from camac_dra.models.scaling import RunningMoments
from camac_dra.training.algorithm import ArrayAlgorithm, build_algorithm
from camac_dra.training.environments import vector_factory
from camac_dra.utils.errors import TrainingDivergedError
from tests.training.small_algorithms import EVERYTHING, Make, curve, same, weights
from tests.training.toy_environment import FEATURES, ToyVectorEnvironment

PER_AGENT = {**EVERYTHING, "policies": "per_agent"}


class InOtherUnits(ToyVectorEnvironment):
    """Multiplies each agent's observations by its entry of ``units``, and rewards by ``reward_unit``."""

    def __init__(self, *args: Any, units: Any = (1, 1, 1), reward_unit: float = 1.0, **options: Any) -> None:
        self._units = np.array(units, np.float32)[:, None]
        self._reward_unit = reward_unit
        super().__init__(*args, **options)

    def reset(self, seed: int | None = None) -> np.ndarray:
        return super().reset(seed) * self._units

    def step(self, actions: np.ndarray) -> StepResult:
        result = super().step(actions)
        finals = result.final_observations
        return replace(
            result,
            observations=result.observations * self._units,
            final_observations=None if finals is None else finals * self._units,
            rewards=result.rewards * self._reward_unit,
        )


def scalers(algorithm: ArrayAlgorithm) -> list[Any]:
    return [policy.observation_scaler for policy in algorithm.learner.policies.values()]


@pytest.mark.parametrize("kind", ["actor_critic", "dqn", "sac"])
def test_each_policy_keeps_its_own_observation_normalisation_statistics(make: Make, kind: str) -> None:
    algorithm = make({"units": (1e-9, 1.0, 1e20), "absent": True}, kind, InOtherUnits, **PER_AGENT)
    fragment = algorithm.env_runner.sample()
    algorithm.learner.learn([fragment], fragment.env_steps)
    for agent, scaler in enumerate(scalers(algorithm)):
        seen = fragment.observations[:-1, :, agent][fragment.active[:, :, agent]]
        scaled = scaler(torch.from_numpy(seen))[:, :2]
        torch.testing.assert_close(scaled.mean(0), torch.zeros(2), rtol=0.0, atol=1e-4)
        torch.testing.assert_close(scaled.std(0, correction=0), torch.ones(2))


def test_centralized_critic_receives_observations_normalised_per_policy(make: Make) -> None:
    joint_rows = []
    for units in ((1, 1, 1), (1, 2**20, 2**-30)):
        algorithm = make({"units": units}, factory=InOtherUnits, critic="centralized", **PER_AGENT)
        actions = np.zeros((4, 3), np.int64)
        observations = np.stack([algorithm.env_runner.env.step(actions).observations for _ in range(11)])
        fragment = replace(algorithm.env_runner.sample(), observations=observations)
        algorithm.learner.scale_observations([fragment])
        joint_rows.append(algorithm.learner.build_batches([fragment])[algorithm.team.policies[0]]["joint"])
    torch.testing.assert_close(*joint_rows)


def final_distance(make: Make, kind: str, reward_unit: float) -> float:
    """Return the agents' distance from their targets after a short training."""
    settings = {**EVERYTHING, "num_envs": 16, "batch_size": 128, "learning_rate": 0.01, "env_steps": 4000}
    algorithm = make({"reward_unit": reward_unit}, kind, InOtherUnits, **settings)
    points = curve(algorithm, 15)  # the learning rate is zero from the 13th on
    return float(np.mean([episode["distance"] for episodes, _ in points[-3:] for episode in episodes]))


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["actor_critic", "dqn"])
def test_learning_is_insensitive_to_the_reward_scale(make: Make, kind: str) -> None:
    ordinary = final_distance(make, kind, 1.0)
    for unit in (1e-9, 0.01, 1e20):
        assert final_distance(make, kind, unit) < 1.5 * ordinary, unit


def test_non_finite_observations_leave_the_scaler_unchanged(make: Make) -> None:
    algorithm = make(**EVERYTHING)
    algorithm.train()
    before = weights(algorithm)
    fragment = algorithm.env_runner.sample()
    fragment.observations[3, 0, 0, 1] = np.inf
    with pytest.raises(TrainingDivergedError, match=r"'shared'.* feature 1"):
        algorithm.learner.scale_observations([fragment])
    assert same(before, weights(algorithm))


@pytest.mark.slow
def test_per_policy_scaler_statistics_are_restored_exactly_on_resume(make: Make) -> None:
    whole, resumed = (make(**PER_AGENT) for _ in range(2))
    curve(whole, 2)
    resumed.set_training_state(whole.get_training_state())
    assert curve(resumed, 2) == curve(whole, 2)
    assert same(weights(resumed), weights(whole))


def test_shared_scaler_in_an_old_checkpoint_initialises_every_policy(make: Make) -> None:
    algorithm = make(**PER_AGENT)
    shared = RunningMoments(100.0, np.full(FEATURES, 2.0), np.full(FEATURES, 900.0))
    state = algorithm.learner.get_state()
    del state["observation_sums"]
    algorithm.learner.set_state({**state, "observation_moments": to_plain(asdict(shared))}, 0)
    fragment = algorithm.env_runner.sample()
    algorithm.learner.scale_observations([fragment])
    for agent, scaler in enumerate(scalers(algorithm)):
        seen = torch.from_numpy(fragment.observations[:-1, :, agent]).flatten(0, 1)
        expected = shared.merge(RunningMoments.of(seen))
        np.testing.assert_allclose(scaler.mean, expected.mean, rtol=1e-6)
        np.testing.assert_allclose(scaler.scale, 1.0 / expected.std, rtol=1e-6)


def test_scaler_does_not_amplify_consensus_rounding_errors(root: Path) -> None:
    small = {"training.num_envs": 2, "training.fragment_length": 10, "training.num_workers": 0}
    config = build_config(root / "rllib_configs" / "consensus.yaml", small)
    algorithm = build_algorithm(config, vector_factory(config))
    algorithm.learner.scale_observations([algorithm.env_runner.sample()])
    algorithm.stop()
    assert scalers(algorithm)[0].scale.max() < 1e6
