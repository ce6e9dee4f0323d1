"""Convolutions in RLlib's PPO, APPO and IMPALA."""

from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from gymnasium import spaces
from ray.rllib.algorithms.ppo import PPOConfig
from ray.rllib.core.columns import Columns
from ray.rllib.env.multi_agent_env import MultiAgentEnv

from camac_dra.models import load_policy
from camac_dra.rllib import ObservationScaling, PPOArrays, network_spec, save_policies
from camac_dra.run import main
from camac_dra.training.experiment import Experiment
from camac_dra.utils.logger import warn_once
from tests.environment.other_apis import Lamps
from tests.rllib.test_modules import build_module
from tests.training.test_third_party_training import third_party

pytestmark = [
    pytest.mark.filterwarnings("ignore:.*Overriding environment rllib-multi-agent-env"),
    pytest.mark.filterwarnings("ignore::DeprecationWarning"),  # RLlib's own
]
PICTURES = spaces.Box(0, 255, (8, 10, 3), np.uint8)


class RLlibLamps(MultiAgentEnv):
    """`Lamps` with RLlib's interface."""

    def __init__(self, config: Any) -> None:
        super().__init__()
        self.game = Lamps(**config)
        self.agents = self.possible_agents = list(self.game.possible_agents)
        self.observation_spaces = {agent: self.game.observation_space(agent) for agent in self.agents}
        self.action_spaces = {agent: self.game.action_space(agent) for agent in self.agents}

    def reset(self, *, seed: int | None = None, options: Any = None) -> Any:
        super().reset(seed=seed)
        return self.game.reset(int(self.np_random.integers(2**31)))

    def step(self, action_dict: Any) -> Any:
        observations, rewards, terminated, _, infos = self.game.step(action_dict)
        return (
            observations,
            rewards,
            terminated | {"__all__": not self.game.agents},
            {"__all__": False},
            infos,
        )


def has_convolutions(network: torch.nn.Module) -> bool:
    return any(isinstance(layer, torch.nn.Conv2d) for layer in network.modules())


def assert_reads_lamps(folder: Path, shape: Any) -> None:
    policy = load_policy(folder)
    assert all(map(has_convolutions, policy.actors))
    game = Lamps(shape)
    game.reset()
    for game.lit in (0, 1):
        assert policy.act(game.observe(None), "agent_1", action_mode="most_likely") == game.lit


@pytest.mark.slow
@pytest.mark.parametrize("critic", ["local", "centralized"])
def test_run_learns_from_pictures_and_resumes(critic: str, ray_cluster: Any, tmp_path: Path) -> None:
    settings = {"environment__factory_options": {"shape": PICTURES.shape}, "model__gamma": 0.0}
    settings |= {"training__trainer": "rllib", "training__critic": critic, "training__num_episodes": 64}
    with Experiment.start(
        third_party(tmp_path, "tests.environment.other_apis.Lamps", 4, **settings)
    ) as experiment:
        experiment.train()
        run = experiment.run.path
    assert_reads_lamps(run, PICTURES.shape)
    if critic == "centralized":
        assert main(["resume", str(run), "--trust", "--quiet", "--training.num_episodes", "72"]) == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "shape", "network"),
    [(PPOArrays, [100, 90], {"critic": "centralized"}), (PPOConfig, [8, 10, 3], {"convolution": True})],
    ids=["arrays", "stock"],
)
def test_script_learns_from_pictures_and_its_checkpoint_acts_alike(
    kind: Any, shape: list[int], network: dict[str, Any], ray_cluster: Any, tmp_path: Path
) -> None:
    config = kind().environment(RLlibLamps, env_config={"shape": shape}).debugging(seed=0)
    config.multi_agent(
        policies={"all"}, policy_mapping_fn=lambda *_, **__: "all", count_steps_by="agent_steps"
    )
    config.rl_module(rl_module_spec=network_spec(hidden_sizes=[16], **network)).callbacks(ObservationScaling)
    config.env_runners(num_env_runners=0, num_envs_per_env_runner=4)
    config.training(train_batch_size_per_learner=64, minibatch_size=32, num_epochs=2, lr=0.001, gamma=0.0)
    algorithm = config.build_algo()
    try:
        for _ in range(4):
            algorithm.train()
        save_policies(algorithm, tmp_path / "saved")
        module = algorithm.get_module("all")
    finally:
        algorithm.stop()
    assert_reads_lamps(tmp_path / "saved", shape)
    policy = load_policy(tmp_path / "saved")
    assert policy.team is not None
    pictures = np.random.default_rng(0).integers(256, size=(2, *shape), dtype=np.uint8)
    logits = module.forward_inference({Columns.OBS: torch.from_numpy(pictures)})[Columns.ACTION_DIST_INPUTS]
    saved = policy.actors[0](torch.from_numpy(policy.team.features(pictures[None])[0]))
    torch.testing.assert_close(saved.t(), logits)
    assert main(["evaluate", "--checkpoint", str(tmp_path / "saved"), "--trust", "--episodes", "2"]) == 0


def test_stock_configuration_builds_convolutions_only_on_request() -> None:
    assert not has_convolutions(build_module("PPO", PICTURES))
    module: Any = build_module("PPO", PICTURES, convolution=True, recurrent_size=4)
    assert has_convolutions(module)
    batch = {
        Columns.OBS: torch.zeros(2, 5, *PICTURES.shape, dtype=torch.uint8),
        Columns.STATE_IN: {"memory": torch.zeros(2, 4)},
    }
    assert module.compute_values(batch).shape == (2, 5)


@pytest.mark.parametrize(("name", "space"), [("DQN", PICTURES), ("PPO", spaces.Box(0, 1, (3,)))])
def test_convolutions_that_are_not_built_get_a_warning(name: str, space: Any, caplog: Any) -> None:
    warn_once.cache_clear()
    assert not has_convolutions(build_module(name, space, convolution=True))
    assert "model.convolution: true has no effect" in caplog.text
