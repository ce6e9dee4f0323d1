"""A saved policy acts exactly like the trained policy."""

from pathlib import Path
from typing import Any

import numpy as np
import pytest
from ray import cloudpickle

from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import Config
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.policy_loading import joint_policy, load_policy, load_policy_for
from camac_dra.training.environments import vector_factory
from camac_dra.training.evaluation.comparison import held_out_measures
from camac_dra.training.experiment import Experiment
from camac_dra.utils.errors import CheckpointError
from tests.training.small_runs import SHORT_EPISODES


@pytest.fixture
def config(root: Path, tmp_path: Path) -> Any:
    def make(**overrides: Any) -> Config:
        values = {
            **SHORT_EPISODES,
            "training.num_episodes": 8,
            "training.output_dir": str(tmp_path / "runs"),
            "model.learning_rate": 0.05,
        }
        dotted = {name.replace("__", "."): value for name, value in overrides.items()}
        return build_config(root / "rllib_configs" / "test.yaml", {**values, **dotted})

    return make


KINDS: list[dict[str, Any]] = [
    {},
    {"training__policies": "per_agent"},
    {"environment__action_type": "continuous", "model__activation": "relu"},
    {"environment__action_type": "multi_discrete", "training__policies": "per_agent"},
    {"environment__observation_type": "full", "training__normalize_observations": False},
]


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS, ids=str)
def test_saved_policy_matches_the_trained_policy(config: Any, kind: dict[str, Any]) -> None:
    setup = config(**kind)
    with Experiment.start(setup) as experiment:
        experiment.train()
        live = experiment.algorithm.joint_policy()
        run = experiment.run.path
        observations = np.random.default_rng(0).normal(size=(5, *live_shape(setup))).astype(np.float32)
        runner: Any = experiment.algorithm.env_runner  # type: ignore[union-attr]
        expected = runner.policy.actions(observations)
    saved = load_policy(run / "checkpoints" / "iteration_000002")
    saved.action_mode = "most_likely"
    assert np.array_equal(live.actions(observations), expected)
    assert np.array_equal(saved.actions(observations), expected)
    assert held_out_measures(setup, saved) == held_out_measures(setup, live)


def live_shape(setup: Config) -> tuple[int, ...]:
    env = VectorEnvironment(setup.environment)
    return (setup.environment.num_agents, *env.single_observation_space.shape)


def test_policy_derives_its_resource_requests_from_its_actions(config: Any) -> None:
    setup = config()
    with Experiment.start(setup) as experiment:
        policy = experiment.algorithm.joint_policy()
    env = VectorEnvironment(setup.environment, num_envs=4)
    observations = env.reset(seed=3)
    policy.begin(env)
    requests = policy.requests(env)
    assert requests.shape == (4, 3, 2)
    assert np.array_equal(requests, env.requests_from_actions(policy.actions(observations)))


@pytest.mark.slow
def test_loading_a_run_returns_its_best_policy(config: Any) -> None:
    setup = config(training__evaluation_interval=1, training__checkpoint_interval=1)
    with Experiment.start(setup) as experiment:
        experiment.train()
        store = experiment.run.checkpoints
    best = store.best()
    assert best is not None
    assert best.score == held_out_measures(setup, load_policy(experiment.run.path))["score"]


@pytest.mark.slow
def test_policy_for_another_environment_or_network_is_rejected(config: Any) -> None:
    setup = config()
    with Experiment.start(setup) as experiment:
        learner = experiment.algorithm.learner
        run = experiment.run.path
        experiment.train()
    with pytest.raises(CheckpointError, match=r"another environment: agents: 3 .*actions: Disc"):
        load_policy_for(run, config(environment__num_agents=5, environment__action_size=7).environment)
    with pytest.raises(CheckpointError, match=r"weights do not fit the network"):
        joint_policy(config(model__hidden_sizes=[8]), learner.team, learner.get_state()["weights"])
    load_policy_for(run, config(environment__contention=0.0).environment)


def test_environment_factory_with_a_lambda_reward_can_be_pickled(config: Any) -> None:
    setup = config(environment__credit="team")
    factory = vector_factory(setup.with_value("environment.reward_fn", lambda *arguments: 0.25))
    copy = cloudpickle.loads(cloudpickle.dumps(factory))
    env = copy(2, 7)
    env.reset(seed=7)
    assert (env.step(np.zeros((2, 3), np.int64)).rewards == 0.25).all()
