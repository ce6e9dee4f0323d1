"""The ways to use the package from one's own Python loop."""

from pathlib import Path

import numpy as np
import pandas as pd
import pytest

from camac_dra.coordination import Agent, MessageBus
from camac_dra.environment import Environment, VectorEnvironment, parallel_env
from camac_dra.models import DQNAgent, load_policy
from camac_dra.models.heuristics import HEURISTICS
from camac_dra.run import main
from camac_dra.training.evaluation.comparison import compare
from camac_dra.utils import ConfigLoader, DataLoader

pytestmark = pytest.mark.slow


def test_agents_act_and_send_messages_in_one_process() -> None:
    env = Environment({"num_agents": 4})
    model = DQNAgent(state_size=64, action_size=10)
    with MessageBus(backend="local") as bus:
        agents = [Agent(agent_id, env, model, bus=bus) for agent_id in env.agent_ids]
        for _ in range(10):
            observations = env.step(None)
            env.step({agent.id: agent.act(observations[agent.id]) for agent in agents})
        agents[0].send_message("agent_1", {"type": "offer", "units": 5})
        agents[1].poll(timeout=1.0)
    assert list(agents[1].messages) == [("agent_0", {"type": "offer", "units": 5})]


def test_stepped_episode_ends_with_its_metrics() -> None:
    env = Environment({"num_agents": 10})
    observations = env.reset(seed=0)
    done = False
    while not done:
        observations, _, dones, _ = env.step(dict.fromkeys(observations, 3))
        done = dones["__all__"]
    assert env.episode_measures["efficiency"] > 0
    assert 0 < env.episode_measures["jain"] <= 1
    env.close()


def test_heuristics_are_compared_with_the_optimum() -> None:
    problem = {"num_agents": 4, "max_episode_length": 50}
    heuristics = [HEURISTICS["greedy"](), HEURISTICS["fair_share"]()]
    rows = compare(heuristics, problem, num_episodes=4, seed=0).rows
    assert {"greedy", "fair_share"} <= rows.keys()
    assert all(row.share_of_oracle is not None and "conflict_rate" in row.measures for row in rows.values())


def test_many_environments_step_at_once() -> None:
    env = VectorEnvironment({"num_agents": 100, "topology": "grid"}, num_envs=16, seed=0)
    assert env.reset().shape == (16, 100, 64)
    result = env.step(np.full((16, 100), 3))
    assert (result.rewards.shape, result.info["grants"].shape) == ((16, 100), (16, 100, 5))


def test_policy_is_loaded_and_recorded(root: Path, tmp_path: Path) -> None:
    config, run = str(root / "rllib_configs/test.yaml"), tmp_path / "mine"
    assert main(["--config", config, "--training.output_dir", str(tmp_path), "--training.name", "mine"]) == 0

    policy, env = load_policy(run), Environment(ConfigLoader.load_config(config))
    for agent_id, observation in env.reset(seed=0).items():
        assert env.action_space.contains(policy.act(observation, agent_id))

    assert main(["evaluate", "--checkpoint", str(run), "--record", str(tmp_path / "steps.hdf5")]) == 0
    assert len(pd.DataFrame(DataLoader(tmp_path).load_hdf5("steps.hdf5", "/trajectories/agent_0")))
    assert len(pd.DataFrame(DataLoader(run).load_json("comparison.json")["rows"]))


def test_pettingzoo_episode_ends_at_its_time_limit() -> None:
    env = parallel_env({"num_agents": 3, "max_episode_length": 20})
    env.reset(seed=0)
    steps = 0
    while env.agents:
        env.step({agent: env.action_space(agent).sample() for agent in env.agents})
        steps += 1
    env.close()
    assert steps == 20
