"""The settings that a first program is likely to change, each with a base value and alternatives."""

from typing import Any, NamedTuple

from camac_dra.coordination import ConflictResolver


class Setting(NamedTuple):
    """A setting's value in the base configuration, and the values to try in its place."""

    base: Any
    alternatives: list[Any]


LIMITS = {"cpu": 1000, "memory": 500, "bandwidth": 10000}
BASIC_SETTINGS = {
    "coordination.conflict_resolver": Setting(
        "weighted_random", ConflictResolver().get_available_strategies()
    ),
    "coordination.max_queue_size": Setting(1000, [1001]),
    "coordination.message_timeout": Setting(5.0, [2.5]),
    "coordination.protocol": Setting(
        "distributed_consensus", ["centralized", "distributed_consensus", "gossip"]
    ),
    "coordination.sync_interval": Setting(10, [11]),
    "environment.max_episode_length": Setting(1000, [1001]),
    "environment.num_agents": Setting(10, [11]),
    "environment.num_resources": Setting(5, [6]),
    "environment.observation_type": Setting("partial", ["full", "graph", "partial"]),
    "environment.resource_limits": Setting(LIMITS, [{**LIMITS, "cpu": 1}]),
    "environment.reward_function": Setting("hybrid", ["efficiency", "fairness", "hybrid"]),
    "environment.topology": Setting("random", ["fully_connected", "grid", "random", "ring"]),
    "model.action_size": Setting(10, [11]),
    "model.activation": Setting("relu", ["elu", "relu", "tanh"]),
    "model.gamma": Setting(0.99, [0.495]),
    "model.hidden_sizes": Setting([128, 128], [[128]]),
    "model.learning_rate": Setting(0.001, [0.0005]),
    "model.state_size": Setting(64, [65]),
    "model.target_update_freq": Setting(1000, [1001]),
    "model.type": Setting("dqn", ["actor_critic", "attention", "dqn", "policy_gradient"]),
    "training.batch_size": Setting(32, [33]),
    "training.early_stopping": Setting(True, [False]),
    "training.early_stopping_patience": Setting(20, [21]),
    "training.epsilon_decay": Setting(0.995, [0.4975]),
    "training.epsilon_end": Setting(0.01, [0.005]),
    "training.epsilon_start": Setting(1.0, [0.5]),
    "training.num_episodes": Setting(100, [101]),
    "training.optimizer": Setting("adam", ["adam", "rmsprop", "sgd"]),
    "training.replay_buffer_size": Setting(100000, [100001]),
}


def base_config() -> dict[str, dict[str, Any]]:
    """Return a configuration with the base value of every basic setting."""
    config: dict[str, dict[str, Any]] = {}
    for path, setting in BASIC_SETTINGS.items():
        section, name = path.split(".")
        config.setdefault(section, {})[name] = setting.base
    return config
