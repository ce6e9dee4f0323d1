"""A program that uses the core API as a user's script would; ``test_public_api.py`` runs it."""

import numpy as np

from camac_dra.coordination import Agent, MessageBus, Protocol
from camac_dra.environment import Environment
from camac_dra.models import AttentionNetwork, DQNAgent
from camac_dra.training import MetricsTracker, Trainer
from camac_dra.utils import ConfigLoader, Logger

DEFAULT = "rllib_configs/default.yaml"


def train_and_evaluate():
    settings = ConfigLoader.load_config(DEFAULT)
    settings["environment"]["max_episode_length"] = 40
    world = Environment(settings["environment"])
    sizes = {name: settings["model"][name] for name in ("state_size", "action_size")}
    network = DQNAgent(**sizes)
    trainer = Trainer(world, network, settings)
    trainer.train(num_episodes=4, num_steps=20)

    team = [Agent(f"agent_{index}", world, network) for index in range(settings["num_agents"])]
    for _ in range(50):  # past the end of an episode
        current = world.step(None)
        world.step({member.id: member.act(current[member.id]) for member in team})

    result = trainer.evaluate(num_episodes=2)
    print(f"return {result['avg_reward']:.2f}, success {result['success_rate']:.2%}")
    trainer.metrics_tracker.export("results/metrics.json")
    return network


def run_cloud_episode(network):
    settings = ConfigLoader.load_config("rllib_configs/cloud.yaml")
    settings["environment"]["max_episode_length"] = 10
    cloud = Environment(settings)
    current = cloud.reset()
    total = 0.0
    finished = {"__all__": False}
    while not all(finished.values()):
        bids = {host: network.select_action(row) for host, row in current.items()}
        current, earnings, finished, _ = cloud.step(bids)
        total += sum(earnings.values())
    Logger("tour").info(f"cloud return {total:.2f}")


def coordinate_sensors():
    grid = Environment({"num_agents": 50, "agent_prefix": "sensor", "topology": "grid"})
    sensors = [
        Agent(agent_id=name, env=grid, model=AttentionNetwork(input_dim=64, num_heads=8))
        for name in grid.agent_ids
    ]
    for sensor in sensors:
        for peer in grid.topology.get_neighbors(sensor.agent_id):
            sensor.send_message(peer, {"type": "state_update", "data": sensor.state})
    Protocol(strategy="distributed_consensus").coordinate(sensors)


def balanced_use(agent_id, allocation, resources):
    return 0.6 * allocation / resources - 0.4 * np.ptp(allocation)


def train_with_custom_reward(network):
    settings = ConfigLoader.load_config(DEFAULT)
    settings["environment"]["reward_fn"] = balanced_use
    curves = Trainer(Environment(settings), network, settings).train(num_episodes=4, num_steps=20)
    means = MetricsTracker()
    for name in curves:
        means.record(name, np.mean(curves[name]))
    print(means.get_summary())


def resize_problem():
    settings = ConfigLoader.load_config(DEFAULT)
    settings["training"]["num_episodes"] = 150
    settings["environment"]["num_agents"] = 15
    assert ConfigLoader.validate_config(settings)
    Logger("camac_dra", level="DEBUG").configure_file_handler("tour.log")
    print(f"{len(Environment(settings).reset())} agents")


if __name__ == "__main__":
    bus = MessageBus()
    trained = train_and_evaluate()
    run_cloud_episode(trained)
    coordinate_sensors()
    train_with_custom_reward(trained)
    resize_problem()
