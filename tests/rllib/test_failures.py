"""Tests that an environment error in a remote env runner stops training instead of restarting the runner."""

from typing import Any

import pytest

from camac_dra.config.config_loader import build_config
from camac_dra.rllib.runs import RLlibTraining
from camac_dra.training.environments import check_training_setup
from camac_dra.utils.errors import ConfigurationError

pytestmark = [
    pytest.mark.filterwarnings("ignore:.*Overriding environment rllib-multi-agent-env"),
    pytest.mark.filterwarnings("ignore::DeprecationWarning"),  # RLlib's own
]
THIRD_PARTY = {"factory": "tests.training.foreign_environments.Strict", "factory_options": {"spoiled": 2}}
BUILT_IN = {"num_agents": 2, "dynamics": {"kind": "tests.environment.spoiled.Spoiled"}}


@pytest.mark.parametrize(("algorithm", "environment"), [("APPO", THIRD_PARTY), ("DQN", BUILT_IN)])
def test_non_finite_environment_value_stops_training(
    algorithm: str, environment: dict[str, Any], ray_cluster: Any
) -> None:
    training = {"trainer": "rllib", "algorithm": algorithm, "num_workers": 1, "num_envs": 2, "batch_size": 8}
    config = build_config({"environment": environment | {"max_episode_length": 5}, "training": training})
    run = RLlibTraining(config, check_training_setup(config))
    try:
        with pytest.raises(ConfigurationError, match=r"'agent_1'.* step 2"):
            run.train()
    finally:
        run.stop()
