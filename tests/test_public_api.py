"""The core API: its signatures, a complete script, and every basic setting."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
import yaml

from camac_dra.coordination import Agent, MessageBus
from camac_dra.environment import Environment, ResourcePool
from camac_dra.models import DQNAgent
from camac_dra.training import Trainer
from camac_dra.utils import ConfigLoader
from tests.basic_settings import BASIC_SETTINGS, base_config
from tests.signatures import check_signature

SIGNATURES = {
    "Agent": [
        "__init__(agent_id, env, model)",
        "act(observation)",
        "get_status()",
        "receive_message(message)",
        "send_message(recipient_id, content)",
        "update_state(new_state)",
    ],
    "AttentionNetwork": [
        "__init__(input_dim, num_heads=8)",
        "forward(queries, keys, values)",
        "get_attention_weights()",
    ],
    "BaseModel": [
        "__init__(input_size, output_size)",
        "forward(state)",
        "get_config()",
        "load(path)",
        "save(path)",
    ],
    "ConfigLoader": [
        "get_default_config()",
        "load_config(path)",
        "merge_configs(base, override)",
        "validate_config(config)",
    ],
    "ConflictResolver": [
        "__init__(strategy='weighted_random')",
        "get_available_strategies()",
        "resolve(conflicts)",
    ],
    "DQNAgent": [
        "__init__(state_size, action_size, learning_rate=0.001)",
        "get_q_values(state)",
        "select_action(state, epsilon=0.0)",
        "update(state, action, reward, next_state, done)",
    ],
    "DataLoader": [
        "__init__(data_path)",
        "load_csv(filename)",
        "load_hdf5(filename, dataset)",
        "load_json(filename)",
        "save_csv(data, filename)",
        "save_json(data, filename)",
    ],
    "Environment": [
        "__init__(config)",
        "close()",
        "render()",
        "render(mode='human')",
        "reset()",
        "step(actions)",
    ],
    "ExperienceBuffer": [
        "__init__(max_size=100000)",
        "add(experience)",
        "clear()",
        "is_ready(batch_size)",
        "sample(batch_size)",
    ],
    "Logger": [
        "__init__(name, level='INFO')",
        "configure_file_handler(log_file)",
        "debug(message)",
        "error(message)",
        "info(message)",
        "warning(message)",
    ],
    "MessageBus": [
        "__init__(timeout=5.0)",
        "broadcast(sender_id, message)",
        "get_message_queue(agent_id)",
        "receive(agent_id, timeout=None)",
        "send(sender_id, recipient_id, message)",
    ],
    "MetricsExporter": [
        "__init__(output_format='json')",
        "export(metrics, path)",
        "export_html_report(metrics, path)",
        "generate_summary_statistics(metrics)",
    ],
    "MetricsTracker": [
        "__init__()",
        "export(path)",
        "get_summary()",
        "record(metric_name, value)",
        "reset()",
    ],
    "Protocol": ["coordinate(agents)", "initiate()", "resolve_conflicts(conflicts)", "synchronize()"],
    "ResourcePool": [
        "__init__(resources)",
        "allocate(resource_id, amount)",
        "deallocate(resource_id, amount)",
        "get_available(resource_id)",
        "get_utilization()",
    ],
    "Topology": [
        "__init__(agents, connections)",
        "add_edge(agent1, agent2, weight=1.0)",
        "get_diameter()",
        "get_neighbors(agent_id)",
        "is_connected()",
    ],
    "Trainer": [
        "__init__(env, model, config)",
        "evaluate(num_episodes)",
        "load_checkpoint(path)",
        "save_checkpoint(path)",
        "train(num_episodes, num_steps)",
        "train_episode()",
    ],
    "Visualizer": [
        "create_network_graph(topology, save_path)",
        "plot_agent_trajectories(trajectories)",
        "plot_resource_utilization(utilization)",
        "plot_training_curves(metrics, output_path)",
    ],
}


def load_through_file(config: dict[str, Any], folder: Path) -> dict[str, Any]:
    """Write a configuration as YAML and load it."""
    path = folder / "config.yaml"
    path.write_text(yaml.safe_dump(config, sort_keys=False))
    return ConfigLoader.load_config(path)


@pytest.mark.parametrize(
    ("class_name", "method"), [(name, method) for name, methods in SIGNATURES.items() for method in methods]
)
def test_method_accepts_its_documented_arguments(class_name: str, method: str) -> None:
    check_signature(class_name, f"def {method}")


@pytest.mark.ray
@pytest.mark.slow
def test_script_trains_coordinates_and_evaluates_without_warnings(root: Path, tmp_path: Path) -> None:
    (tmp_path / "rllib_configs").symlink_to(root / "rllib_configs")
    process = subprocess.run(
        [sys.executable, "-W", "error", "-P", root / "tests" / "api_tour.py"],
        cwd=tmp_path,
        env={**os.environ, "PYTHONPATH": str(root)},
        capture_output=True,
        text=True,
        timeout=280,
    )
    output = process.stdout + process.stderr
    assert process.returncode == 0, output[-4000:]
    assert re.search(r"^return -?\d+\.\d\d, success \d+\.\d\d%$", output, re.MULTILINE)
    assert re.search(r"cloud return -?\d+\.\d\d", output)
    assert "'episode_rewards/mean'" in output
    assert "15 agents" in output
    assert json.loads((tmp_path / "results" / "metrics.json").read_text())


@pytest.mark.parametrize(("interval", "last_shared_step"), [(4, 8), (100, 0)])
def test_agents_share_their_states_once_per_sync_interval(
    root: Path, interval: int, last_shared_step: int
) -> None:
    config = ConfigLoader.load_config(root / "rllib_configs" / "default.yaml")
    config["coordination"]["sync_interval"] = interval
    env = Environment(config["environment"])
    model = DQNAgent(config["model"]["state_size"], config["model"]["action_size"])
    Trainer(env, model, config)  # passes the coordination settings on to the environment
    history = []
    with MessageBus(backend="local"):
        agents = [Agent(name, env, model) for name in env.agent_ids]
        try:
            for _ in range(10):
                history.append(env.step(None))
                env.step({agent.id: agent.act(history[-1][agent.id]) for agent in agents})
            for agent in agents:
                assert agent.get_status()["known_states"] == len(agent.neighbors) == 9
                for name, state in agent.neighbor_states.items():
                    np.testing.assert_array_equal(state, history[last_shared_step][name])
            agents[3].close()
            agents[3] = Agent("agent_3", env, model)
            assert agents[3].get_status()["known_states"] == 9
        finally:
            for agent in agents:
                agent.close()


def test_default_environment_returns_observations_and_rewards_keyed_by_agent(root: Path) -> None:
    config = ConfigLoader.load_config(root / "rllib_configs" / "default.yaml")
    names = [f"agent_{index}" for index in range(config["environment"]["num_agents"])]
    env = Environment(config)
    observations = env.reset()
    assert isinstance(observations, dict)
    assert list(observations) == names
    _, rewards, _, _ = env.step(dict.fromkeys(names, 0))
    assert isinstance(rewards, dict)
    assert list(rewards) == names


def test_pool_rejects_a_request_above_the_available_amount() -> None:
    pool = ResourcePool({"gpus": 8, "disks": 3})
    assert pool.allocate("gpus", 5)
    assert pool.get_available("gpus") == 3
    assert not pool.allocate("gpus", 8)


def test_basic_settings_load_unchanged_and_without_a_warning(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    config = load_through_file(base_config(), tmp_path)
    for section, settings in base_config().items():
        assert settings.items() <= config[section].items()
    assert config["num_agents"] == 10
    assert not caplog.messages


def test_specification_yaml_loads_with_the_expected_values(
    root: Path, caplog: pytest.LogCaptureFixture
) -> None:
    config = ConfigLoader.load_config(root / "rllib_configs" / "specification.yaml")
    paths = """
        coordination.message_timeout coordination.protocol coordination.sync_interval
        environment.max_episode_length environment.num_agents environment.num_resources
        environment.resource_limits model.action_size model.learning_rate model.state_size model.type
        training.batch_size training.epsilon_decay training.epsilon_end training.epsilon_start
        training.num_episodes training.replay_buffer_size
    """
    for path in paths.split():
        section, name = path.split(".")
        assert config[section][name] == BASIC_SETTINGS[path].base, path
    assert config["num_agents"] == 10
    assert not caplog.messages


@pytest.mark.parametrize("model_type", BASIC_SETTINGS["model.type"].alternatives)
def test_basic_settings_work_with_each_model_type(tmp_path: Path, model_type: str) -> None:
    settings = base_config()
    settings["model"]["type"] = model_type
    config = load_through_file(settings, tmp_path)
    observation = Environment(config["environment"]).reset()["agent_0"]
    assert observation.ndim == (2 if model_type == "attention" else 1)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("path", "value"),
    [(path, value) for path, setting in BASIC_SETTINGS.items() for value in setting.alternatives],
)
def test_basic_setting_can_be_overridden_in_python(tmp_path: Path, path: str, value: Any) -> None:
    """An environment behaves the same whether it gets the whole configuration or its own section."""
    section, name = path.split(".")
    config = load_through_file(base_config(), tmp_path)
    config[section][name] = value
    assert config[section][name] == value
    assert ConfigLoader.validate_config(config)
    rewards = []
    for env in (Environment(config), Environment(config["environment"])):
        network = config["model"]
        model = DQNAgent(
            network["state_size"],
            network["action_size"],
            hidden_sizes=network["hidden_sizes"],
            activation=network["activation"],
            seed=0,
        )
        trainer = Trainer(env, model, config)
        assert trainer.config.value_at(path) == ("dqn" if path == "model.type" else value)
        observations = env.reset(seed=0)
        actions = {agent: model.select_action(row) for agent, row in observations.items()}
        rewards.append(env.step(actions)[1])
    assert rewards[0] == rewards[1]
    assert len(trainer.train(num_episodes=1, num_steps=3)["episode_rewards"]) == 1


@pytest.mark.slow
def test_manual_episode_loop_and_evaluate_give_the_same_total_reward(root: Path) -> None:
    """An agent trained with a protocol requests its whole backlog, so the manual loop must run it too."""
    config = ConfigLoader.load_config(root / "rllib_configs" / "specification.yaml")
    config["environment"].update(max_episode_length=50)
    env = Environment(config["environment"])
    model = DQNAgent(config["model"]["state_size"], config["model"]["action_size"], seed=0)
    with torch.no_grad():  # always makes the largest request
        model.online.advantage.bias[-1] = 1e3
    result = Trainer(Environment(config["environment"]), model, config).evaluate(num_episodes=1)
    observations = env.reset(seed=config["training"]["evaluation_seed"])
    total = 0.0
    while env.running:
        actions = {agent: model.select_action(row) for agent, row in observations.items()}
        observations, rewards, _, _ = env.step(actions)
        total += sum(rewards.values())
    assert total == pytest.approx(result["avg_reward"])
    assert env.episode_measures["conflict_rate"] == result["conflict_rate"] == 0.0
