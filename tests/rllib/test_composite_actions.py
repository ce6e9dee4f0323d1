"""Composite actions from training, with both trainers and RLlib scripts, to evaluation and `act`."""

import json
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from gymnasium import spaces
from ray.rllib.algorithms.ppo import PPOConfig

from camac_dra.models import load_policy
from camac_dra.rllib import PPOArrays, network_spec, save_policies
from camac_dra.rllib.modules import NetworkModule
from camac_dra.rllib.wrappers import _as_third_party
from camac_dra.run import main
from camac_dra.utils.errors import CapabilityError
from tests.environment.composite import AnySpaces, Placement

pytestmark = [
    pytest.mark.slow,
    pytest.mark.filterwarnings("ignore:.*Overriding environment rllib-multi-agent-env"),
    pytest.mark.filterwarnings("ignore::DeprecationWarning"),  # RLlib's own
]
MODULE = "tests.environment.composite"
BRIEFLY = "--training.num_episodes 4 --training.total_envs 4 --training.evaluation_episodes 2"


def train(folder: Path, factory: str, flags: str) -> int:
    arguments = f"--environment.factory {MODULE}.{factory} --environment.max_episode_length 5 {flags}"
    arguments += " --training.name run --training.report false --training.fragment_length 5"
    return main([*arguments.split(), "--training.output_dir", str(folder)])


def with_spaces(name: str) -> str:
    return f'{BRIEFLY} --environment.factory_options {{"config":{{"spaces":"{name}"}}}}'


@pytest.mark.parametrize("trainer", ["own", "rllib"])
def test_mixed_dict_action_is_learned(trainer: str, ray_cluster: Any, tmp_path: Path) -> None:
    flags = (
        f"--training.trainer {trainer} --training.num_episodes 1280 --training.total_envs 32 "
        "--model.hidden_sizes [32] --model.learning_rate 0.01 --model.gamma 0.1 --training.batch_size 256 "
        f"--environment.baselines [{MODULE}.perfect_placement]"
    )
    assert train(tmp_path, "Placement", flags) == 0
    rows = json.loads((tmp_path / "run" / "comparison.json").read_text())["rows"]
    returns = {row["name"]: row["reward"] for row in rows}
    assert returns["perfect_placement"] == pytest.approx(10.0)
    assert returns["trained"] >= 9.0
    assert returns["random"] < 3.0


@pytest.mark.parametrize(
    ("name", "flags"),
    [("different", "--model.recurrent_size 4"), ("half_bounded", "--training.trainer rllib")],
)
def test_run_resumes_and_acts(name: str, flags: str, ray_cluster: Any, tmp_path: Path) -> None:
    assert train(tmp_path, "AnySpaces", f"{with_spaces(name)} {flags} --model.hidden_sizes [8]") == 0
    run = str(tmp_path / "run")
    assert main(["resume", run, "--trust", "--training.num_episodes", "8"]) == 0
    env, policy = AnySpaces({"spaces": name}), load_policy(run)
    observations, infos = env.reset(seed=0)
    masks = {agent: info["action_mask"] for agent, info in infos.items()}
    env.step({agent: policy.act(seen, agent, masks.get(agent)) for agent, seen in observations.items()})


@pytest.mark.parametrize("algorithm", ["dqn", "qmix", "sac"])
def test_other_algorithms_refuse_mixed_actions(algorithm: str, tmp_path: Path, capsys: Any) -> None:
    assert train(tmp_path, "Placement", f"{BRIEFLY} --model.type {algorithm}") == 2
    error = " ".join(capsys.readouterr().err.split())
    assert f"model.type: '{algorithm}'" in error
    assert "actor_critic" in error


def script(kind: Any, env: Any, **env_config: Any) -> Any:
    config = kind().environment(env, env_config=env_config, disable_env_checking=True).debugging(seed=0)
    config.multi_agent(policies={"shared"}, policy_mapping_fn=lambda *_, **__: "shared")
    config.training(train_batch_size_per_learner=40, minibatch_size=20, num_epochs=1)
    return config.env_runners(num_env_runners=0)


def test_arrays_train_rllibs_default_module(ray_cluster: Any) -> None:
    algorithm = script(PPOArrays, AnySpaces, spaces="unmasked").build_algo()
    try:
        assert np.isfinite(algorithm.train()["learners"]["shared"]["total_loss"])
    finally:
        algorithm.stop()


def test_standard_configuration_refuses_nested_masks_and_different_spaces() -> None:
    spec = network_spec()
    spec.module_class, spec.action_space = NetworkModule, spaces.Dict(pool=spaces.Discrete(2))
    mask = spaces.Dict(pool=spaces.Box(0, 1, (2,)))
    spec.observation_space = spaces.Dict(job=spaces.Box(0, 1, (1,)), action_mask=mask)
    with pytest.raises(CapabilityError, match="action_mask: must be one flat array"):
        spec.build()
    with pytest.raises(CapabilityError, match="the agents' action spaces differ"):
        _as_third_party(AnySpaces({"spaces": "different"}))


def test_standard_ppo_and_its_checkpoint_act_alike(ray_cluster: Any, tmp_path: Path) -> None:
    spec = network_spec(hidden_sizes=[8], recurrent_size=4, max_seq_len=5)
    algorithm = script(PPOConfig, Placement).rl_module(rl_module_spec=spec).build_algo()
    try:
        algorithm.train()
        save_policies(algorithm, tmp_path / "saved")
        (episode,) = algorithm.env_runner.sample(num_episodes=1, explore=False)
    finally:
        algorithm.stop()
    policy = load_policy(tmp_path / "saved")
    policy.action_mode = "most_likely"
    for agent, steps in episode.agent_episodes.items():
        for step in range(len(steps)):
            action, theirs = policy.act(steps.get_observations(step), agent), steps.get_actions(step)
            assert action["pool"] == theirs["pool"]
            np.testing.assert_allclose(action["share"], 3.0 + theirs["share"].clip(-1, 1), atol=1e-5)
