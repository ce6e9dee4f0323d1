"""Tests that RLlib runs have the same folder layout, commands and results as the project's own trainer."""

import json
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from tensorboard.backend.event_processing.event_accumulator import EventAccumulator

from camac_dra.config.config_loader import build_config
from camac_dra.models import load_policy
from camac_dra.rllib.env_runner import ArrayEnvRunner
from camac_dra.rllib.run_config import algorithm_config
from camac_dra.rllib.runs import RLlibTraining
from camac_dra.run import main
from camac_dra.training.environments import check_training_setup
from camac_dra.training.experiment import Experiment, SessionOptions
from camac_dra.training.training_loop import Status
from camac_dra.utils.errors import ConfigurationError
from tests.rllib.test_strict import training

pytestmark = [
    pytest.mark.filterwarnings("ignore:.*Overriding environment rllib-multi-agent-env"),
    pytest.mark.filterwarnings("ignore::DeprecationWarning"),  # RLlib's own
]
TINY = {
    "environment.max_episode_length": 5,
    "training.fragment_length": 5,
    "training.batch_size": 20,
    "training.num_epochs": 1,
}
PRICED = {
    "environment": {
        "agent_names": ["vc3sl / large", "vc6YE / large"],
        "patience": 12,
        "num_resources": 1,
        "resource_limits": {"gpus": 100},
        "max_episode_length": 5,
        "dynamics": {"kind": "gpu_carbon", "options": {"price_published": "13:00"}},
    }
}


@pytest.mark.parametrize(
    ("algorithm", "overrides"),
    [
        ("PPO", {"training.policies": "per_agent", "coordination.protocol": "centralized"}),
        ("PPO", {"model.recurrent_size": 4}),
        ("PPO", PRICED),
        ("APPO", {"model.type": "gnn"}),
        ("IMPALA", {"environment.factory": "tests.training.foreign_environments.Signals"}),
        ("DQN", {"training.num_envs": 8}),
        ("SAC", {"training.num_envs": 8}),
    ],
)
def test_run_trains_and_resumes(
    algorithm: str, overrides: dict[str, Any], ray_cluster: Any, root: Path, tmp_path: Path
) -> None:
    settings = {
        "training.trainer": "rllib",
        "training.algorithm": algorithm,
        "training.name": "run",
        **TINY,
        **overrides,
    }
    if algorithm in ("DQN", "SAC"):
        del settings["training.num_epochs"]
    settings["training.output_dir"] = str(tmp_path)
    config = build_config(root / "rllib_configs" / "test.yaml", settings)
    with Experiment.start(config) as experiment:
        assert experiment.train() is Status.COMPLETE
        done = experiment.algorithm.counters
        trained = experiment.algorithm.joint_policy()
        best = experiment.best_checkpoint()
    assert done.env_steps >= 16 * 5
    assert done.episodes >= 16
    metrics = json.loads((tmp_path / "run" / "metrics.json").read_text())
    assert len(metrics["training"]["episode_rewards"]) == done.episodes
    assert metrics["curves"]["loss" if algorithm not in ("DQN", "SAC") else "q_value"][-1] is not None
    assert set(metrics["by_agent"]["reward"]) == set(trained.team.agent_ids if trained.team else ())

    policy = load_policy(best, trust=config)
    assert policy.team == trained.team
    options = SessionOptions(trust=config)
    with Experiment.resume(tmp_path / "run", {"training.num_episodes": 32}, options) as experiment:
        before = experiment.algorithm.joint_policy()
        for actor, other in zip(before.actors, trained.actors, strict=True):
            for key, value in actor.inference_weights().items():
                np.testing.assert_array_equal(value, other.inference_weights()[key], err_msg=key)
        assert experiment.train() is Status.COMPLETE
        assert experiment.algorithm.counters.env_steps >= 32 * 5


@pytest.mark.slow
def test_resumed_run_samples_different_episodes(root: Path) -> None:
    config = build_config(root / "rllib_configs" / "test.yaml", {"training.trainer": "rllib"})
    team = check_training_setup(config)
    runners = [ArrayEnvRunner(config=algorithm_config(config, team, done)) for done in (0, 0, 80)]
    first, again, resumed = (runner.env.core.reset().tolist() for runner in runners)
    assert first == again != resumed


def test_an_iteration_is_one_fragment_per_environment_even_if_agents_are_absent(ray_cluster: Any) -> None:
    settings = {"training.trainer": "rllib", "training.total_envs": 2, "training.fragment_length": 24}
    config = build_config("smart_grid", settings)
    training = RLlibTraining(config, check_training_setup(config))
    try:
        training.train()
    finally:
        training.stop()
    assert training.counters.env_steps == 2 * 24
    assert training.counters.agent_steps < 2 * 24 * config.environment.num_agents / 2


@pytest.mark.slow
@pytest.mark.usefixtures("ray_cluster")
@pytest.mark.parametrize("settings", [{}, {"model.recurrent_size": 4}], ids=["arrays", "episodes"])
@pytest.mark.parametrize("num_envs", [1, 3])
def test_a_run_reports_each_agents_return_in_each_episode(settings: dict[str, Any], num_envs: int) -> None:
    with training("PPO", settings | {"training.num_envs": num_envs}) as trainer:
        while not trainer.episodes:
            trainer.train()
    assert trainer.returns.shape == (num_envs, len(trainer.team.agent_ids))
    assert trainer.returns.sum(axis=1) == pytest.approx([episode["reward"] for episode in trainer.episodes])
    assert trainer.counters.agent_steps == trainer.counters.env_steps * len(trainer.team.agent_ids)


def test_number_of_learners_must_be_at_most_the_number_of_environments() -> None:
    settings = {"trainer": "rllib", "num_learners": 2, "num_workers": 1, "num_envs": 1}
    config = build_config({"training": settings, "model": {"recurrent_size": 4}})
    with pytest.raises(ConfigurationError, match=r"training\.num_learners: must be at most .* \(1\), got 2"):
        algorithm_config(config, check_training_setup(config))


def test_train_and_evaluate_commands_work_with_rllib(
    ray_cluster: Any, root: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    arguments = [
        "--config",
        str(root / "rllib_configs" / "test.yaml"),
        "--quiet",
        "--training.trainer",
        "rllib",
    ]
    arguments += [argument for name, value in TINY.items() for argument in (f"--{name}", str(value))]
    assert main([*arguments, "--training.output_dir", str(tmp_path), "--training.name", "run"]) == 0
    assert "of optimum" in capsys.readouterr().out
    assert main(["evaluate", "--checkpoint", str(tmp_path / "run"), "--episodes", "2"]) == 0
    assert "of optimum" in capsys.readouterr().out
    events = EventAccumulator(str(tmp_path / "run"))
    events.Reload()
    assert {"training/reward", "training/loss", "evaluation/score"} <= set(events.Tags()["scalars"])
    for name in ("rate", "fairness", "gave_way"):
        assert 0.0 < events.Scalars(f"conflicts/{name}")[-1].value <= 1.0 + 1e-6


@pytest.mark.parametrize(
    ("overrides", "message"),
    [
        ({"model.type": "market"}, r"model\.type: 'market' is a built-in .* actor_critic or a network"),
        ({"training.algorithm": "SAC", "model.type": "gnn"}, r"model\.type: must be sac with"),
        (
            {
                "training.algorithm": "DQN",
                "environment.factory": "tests.training.foreign_environments.Signals",
                "environment.max_episode_length": 5,
            },
            r"training\.algorithm: must be PPO, APPO or IMPALA with environment\.factory, got 'DQN'",
        ),
        (
            {
                "model.recurrent_size": 4,
                "environment.factory": "tests.environment.other_apis.Lamps",
                "environment.max_episode_length": 5,
            },
            r"model\.recurrent_size: must be null with environment\.factory and RLlib's trainer",
        ),
        ({"training.algorithm": "PP0"}, r"training\.algorithm: must be one of .* Did you mean 'PPO'"),
    ],
)
def test_settings_unsupported_by_rllib_are_rejected(overrides: dict[str, Any], message: str) -> None:
    with pytest.raises(ConfigurationError, match=message):
        build_config(None, {"training.trainer": "rllib", **overrides})
