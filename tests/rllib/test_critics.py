"""The centralised critic in RLlib's PPO, APPO and IMPALA."""

import itertools
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from gymnasium import spaces
from ray.rllib.core.columns import Columns
from ray.rllib.env.multi_agent_env import MultiAgentEnv

from camac_dra.config.config_loader import build_config
from camac_dra.models.scaling import RunningMoments
from camac_dra.rllib import ObservationScaling, PPOArrays, network_spec
from camac_dra.rllib.arrays import ArraysToBatch, ArraysToSequences
from camac_dra.rllib.env_runner import ArrayEnvRunner
from camac_dra.rllib.episodes import JOINT
from camac_dra.rllib.run_config import algorithm_config
from camac_dra.training.algorithm import make_algorithm
from camac_dra.training.experiment import Experiment, SessionOptions
from camac_dra.utils.errors import CapabilityError, ConfigurationError
from camac_dra.utils.logger import warn_once
from tests.rllib.small import small
from tests.rllib.test_modules import build_module

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning")  # RLlib's own


class Rota(MultiAgentEnv):
    """Agents 0 to 2 observe the time, and are paid for it, in the steps that ``rota`` lists them for."""

    def __init__(self, config: Any) -> None:
        super().__init__()
        self.rota = config["rota"]
        self.possible_agents = [0, 1, 2]
        self.observation_space = spaces.Box(0.0, 99.0, (2,))
        self.action_space = spaces.Discrete(2)

    def observe(self) -> dict[int, np.ndarray]:
        return {int(i): np.float32([self.time, int(i) + self.time % 2]) for i in self.rota[self.time]}

    def reset(self, *, seed: int | None = None, options: Any = None) -> Any:
        self.time = 0
        return self.observe(), {}

    def step(self, action_dict: Any) -> Any:
        self.time += 1
        rewards = dict.fromkeys(action_dict, float(self.time))
        return self.observe(), rewards, {"__all__": False}, {"__all__": self.time == len(self.rota) - 1}, {}


class Secret(MultiAgentEnv):
    """In episodes of one step, each of two agents is paid the number that only the other observes."""

    def __init__(self, config: Any = None) -> None:
        super().__init__()
        self.possible_agents = [0, 1]
        self.observation_space = spaces.Box(-1.0, 1.0, (1,))
        self.action_space = spaces.Discrete(2)

    def reset(self, *, seed: int | None = None, options: Any = None) -> Any:
        super().reset(seed=seed)
        self.numbers = self.np_random.uniform(-1, 1, (2, 1)).astype(np.float32)
        return dict(enumerate(self.numbers)), {}

    def step(self, action_dict: Any) -> Any:
        rewards = dict(enumerate(self.numbers[::-1, 0].tolist()))
        return dict(enumerate(self.numbers)), rewards, {"__all__": True}, {"__all__": False}, {}


@contextmanager
def sampling(config: Any) -> Iterator[tuple[ArrayEnvRunner, Any]]:
    """Give an env runner, and the modules that a learner would build."""
    runner = ArrayEnvRunner(config=config.multi_agent(count_steps_by="env_steps"), worker_index=0)
    try:
        yield runner, config.get_multi_rl_module_spec(spaces=runner.get_spaces()).build()
    finally:
        runner.stop()


@pytest.mark.slow
@pytest.mark.parametrize("sharing", ["shared", "per_agent"])
@pytest.mark.parametrize(
    "rota", [["012"] * 8, ["012", "01", "0", "02", "2", "12", "01", "012"]], ids=["present", "absent"]
)
def test_critic_has_the_inputs_and_targets_of_our_own(rota: list[str], sharing: str) -> None:
    """Fragments of three steps cut through absences, and episodes are truncated after seven."""
    problem = {"factory": f"{__name__}.Rota", "factory_options": {"config": {"rota": rota}}}
    training = {"critic": "centralized", "policies": sharing, "num_envs": 2, "fragment_length": 3}
    settings = {"environment": problem | {"max_episode_length": 9}, "training": training}
    own: Any = make_algorithm(build_config(settings, {"training.normalize_returns": False}))
    run = build_config(settings, {"training.trainer": "rllib"})
    with sampling(algorithm_config(run, own.team)) as (runner, modules):
        for index, (name, policy) in enumerate(own.learner.policies.items()):
            size = policy.input_shape[0]
            moments = RunningMoments(1.0, np.full(size, index + 1.0), np.full(size, index + 2.0))
            policy.observation_scaler.set_moments(moments)
            modules[name].actor.observation_scaler.set_moments(moments)
            modules[name].critic.load_state_dict(policy.value.state_dict())
        connector = ArraysToBatch(run.model.gamma, run.training.gae_lambda)
        for _ in range(5):
            fragment = own.env_runner.sample()
            episodes = runner.sample(num_timesteps=fragment.env_steps, explore=True)
            batches = connector(rl_module=modules, batch={}, episodes=episodes)
            sequences = ArraysToSequences()(rl_module=modules, batch={}, episodes=episodes)
            for name in own.team.policies:
                expected = own.learner.compute_rows(name, [fragment])
                if len(expected["joint"]):
                    torch.testing.assert_close(batches[name][JOINT], expected["joint"])
                    torch.testing.assert_close(batches[name][Columns.VALUE_TARGETS], expected["targets"])
                steps = sequences[name][JOINT][sequences[name][Columns.LOSS_MASK]]
                assert sorted(steps.tolist()) == sorted(expected["joint"].tolist())
    own.stop()


def test_each_agent_is_scaled_by_its_policy_of_that_episode() -> None:
    opponents = itertools.cycle("aab")
    config = PPOArrays().environment(Secret).env_runners(num_env_runners=0, num_envs_per_env_runner=2)
    config.multi_agent(
        policies={"main", "a", "b"},
        policy_mapping_fn=lambda agent, *_, **__: next(opponents) if agent else "main",
    )
    config.rl_module(rl_module_spec=network_spec(hidden_sizes=[8], critic="centralized"))
    means = {"main": 1.0, "a": 3.0, "b": 6.0}
    with sampling(config) as (runner, modules):
        for name, mean in means.items():
            modules[name].actor.observation_scaler.set_moments(
                RunningMoments(1.0, np.full(1, mean), np.ones(1))
            )
        batches = ArraysToBatch(0.9, 0.9)(
            rl_module=modules, batch={}, episodes=runner.sample(num_timesteps=12)
        )
    for name in "ab":
        own, other = batches[name][Columns.OBS][:, 0], batches[name][Columns.REWARDS]
        torch.testing.assert_close(batches[name][JOINT], torch.stack([other - 1.0, own - means[name]], dim=1))


@pytest.mark.slow
@pytest.mark.parametrize("critic", ["local", "centralized"])
def test_only_a_centralised_critic_explains_returns_that_others_observe(
    critic: str, ray_cluster: Any
) -> None:
    config = PPOArrays().environment(Secret).debugging(seed=0).callbacks(ObservationScaling)
    config.multi_agent(policies={"p0", "p1"}, policy_mapping_fn=lambda agent, *_, **__: f"p{agent}")
    config.rl_module(rl_module_spec=network_spec(hidden_sizes=[8], critic=critic))
    config.env_runners(num_env_runners=0, num_envs_per_env_runner=8)
    config.training(train_batch_size_per_learner=256, minibatch_size=128, num_epochs=20, lr=0.02)
    algorithm = config.build_algo()
    try:
        results = [algorithm.train()["learners"] for _ in range(3)][-1]
    finally:
        algorithm.stop()
    for policy in ("p0", "p1"):
        explained = results[policy]["vf_explained_var"]
        assert explained > 0.9 if critic == "centralized" else explained < 0.2


@pytest.mark.slow
@pytest.mark.parametrize(
    "overrides",
    [
        {"training.policies": "by_group", "environment.constraints.num_groups": 2, "model.type": "attention"},
        {"training.algorithm": "APPO", "environment.factory": "tests.environment.other_apis.Nim"},
        {"training.algorithm": "IMPALA", "environment.factory": "tests.environment.other_apis.TwoStep"},
        {
            "environment.factory": "tests.training.foreign_environments.Signals",
            "training.policies": "per_agent",
            "training.num_workers": 1,
            "training.num_learners": 2,
        },
    ],
    ids=["groups", "turns", "state", "remote"],
)
def test_run_trains_and_resumes_its_critic(
    overrides: dict[str, Any], ray_cluster: Any, tmp_path: Path
) -> None:
    training = {"trainer": "rllib", "critic": "centralized", "num_episodes": 4, "num_envs": 2}
    training |= {"fragment_length": 5, "evaluation_episodes": 2, "output_dir": str(tmp_path), "name": "run"}
    settings = {
        "environment": {"max_episode_length": 5},
        "model": {"hidden_sizes": [8]},
        "training": training,
    }
    with Experiment.start(build_config(settings, overrides)) as experiment:
        experiment.train()
        team = experiment.algorithm.team
        weights = experiment.algorithm.get_training_state()["learner"]["weights"]
    features = team.observation_shape[-1] - (len(team.observation_shape) == 2)
    for policy in team.policies:
        assert weights[policy]["critic.torso.0.weight"].shape == (8, (1 + len(team.agent_ids)) * features)
    changes = {"training.num_episodes": 8, "training.num_workers": 0, "training.num_learners": 0}
    with Experiment.resume(tmp_path / "run", changes, SessionOptions(trust=True)) as experiment:
        torch.testing.assert_close(experiment.algorithm.get_training_state()["learner"]["weights"], weights)
        experiment.train()


@pytest.mark.parametrize("name", ["PPO", "APPO", "IMPALA", "DQN"])
def test_stock_configurations_refuse_it(name: str) -> None:
    with pytest.raises(CapabilityError, match="critic: 'centralized' needs PPOArrays"):
        build_module(name, critic="centralized")


def test_other_impossible_combinations_are_refused() -> None:
    with pytest.raises(ConfigurationError, match=r"critic: 'centralized' cannot .* recurrent_size"):
        network_spec(critic="centralized", recurrent_size=4)
    with pytest.raises(ConfigurationError, match="critic must be one of local, centralized"):
        network_spec(critic="centralised")
    config = small("APPOArrays", critic="centralized").learners(num_aggregator_actors_per_learner=1)
    with pytest.raises(ConfigurationError, match="num_aggregator_actors_per_learner: must be 0"):
        config.validate()


@pytest.mark.parametrize(
    ("overrides", "reason"),
    [
        ({"model.recurrent_size": 4}, "model.recurrent_size 4 and training.trainer 'rllib'"),
        ({"training.algorithm": "DQN"}, "training.algorithm 'DQN'"),
        (
            {
                "training.algorithm": "AuctionPPO",
                "environment.mechanism": "highest_bid",
                "environment.contention": 0,
            },
            "training.algorithm 'AuctionPPO'",
        ),
    ],
)
def test_run_that_cannot_have_it_gets_a_warning(overrides: dict[str, Any], reason: str, caplog: Any) -> None:
    warn_once.cache_clear()
    config = build_config({"training": {"trainer": "rllib", "critic": "centralized"}}, overrides)
    assert config.training.critic == "local"
    assert f"training.critic: 'centralized' has no effect with {reason}" in caplog.text
