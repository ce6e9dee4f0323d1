"""RLlib's evaluation runners play the held-out data, and its training runners all parts of a file."""

import pytest
from ray.rllib.algorithms.ppo import PPOConfig
from ray.rllib.env.multi_agent_env_runner import MultiAgentEnvRunner

from camac_dra.environment import VectorEnvironment
from camac_dra.environment.vector_environment import shuffle_instances
from camac_dra.rllib import PPOArrays, PPOAuctions, RLlibEnvironment, network_spec, policies
from tests.rllib.test_auctions import shop

pytestmark = [
    pytest.mark.filterwarnings("ignore:.*Overriding environment rllib-multi-agent-env"),
    pytest.mark.filterwarnings("ignore::DeprecationWarning"),  # RLlib's own
]
DAYS = 20


def runner_of(kind, problem, *, evaluates):
    config = kind().environment(RLlibEnvironment, env_config=problem, disable_env_checking=True)
    config.multi_agent(**policies(problem)).rl_module(rl_module_spec=network_spec(hidden_sizes=[4]))
    config.env_runners(num_env_runners=0, num_envs_per_env_runner=8)
    config = config.get_evaluation_config_object() if evaluates else config
    return (config.env_runner_cls or MultiAgentEnvRunner)(config=config)


@pytest.fixture
def sessions(tmp_path):
    rows = [f"a,2024-03-{day:02} 00:00,2024-03-{day:02} 09:00,{day}" for day in range(1, DAYS + 1)]
    (tmp_path / "days.csv").write_text("\n".join(["station_id,arrival,departure,amount", *rows]))
    section = {"sessions": str(tmp_path / "days.csv"), "slot_minutes": 60, "order": "sequential"}
    sizes = {"num_agents": 1, "agent_names": ["a"], "num_resources": 1, "resource_limits": {"power": 20}}
    return {**sizes, "dynamics": {"kind": "sessions", "sessions": section}}


@pytest.mark.slow
@pytest.mark.parametrize("kind", [PPOConfig, PPOArrays, PPOAuctions])
@pytest.mark.parametrize(("evaluates", "orders"), [(False, 2), (True, 3)])
def test_only_evaluation_runners_play_the_held_out_shops(kind, evaluates, orders):
    problem = shop(orders=2, machines=2)
    problem["dynamics"]["options"]["evaluation"] = {"shapes": [[3, 2]]}
    runner = runner_of(kind, problem, evaluates=evaluates)
    runner.sample(num_episodes=8)
    assert len(runner.get_metrics()["agent_episode_returns_mean"]) == orders


def test_the_environments_of_rllibs_own_runner_play_different_days(sessions):
    runner = runner_of(PPOConfig, sessions, evaluates=False)
    runner.sample(num_timesteps=8)
    assert len({env.unwrapped.core.dynamics.days[0] for env in runner.env.unwrapped.envs}) > 1


def test_workers_do_not_replay_the_same_consecutive_days(sessions):
    days = []
    for seed in (None, 1, 2):
        env = VectorEnvironment(sessions, 4, seed)
        if seed:
            shuffle_instances(env)
        env.reset()
        days.append(tuple(env.dynamics.days))
    assert days[0] == (0, 1, 2, 3)
    assert len(set(days)) == 3
