"""Both trainers repeat a seed across processes, step in every epoch, and rebuild their starting weights."""

import hashlib
import json
import os
import subprocess
import sys
from typing import Any

import pytest
import torch

from camac_dra.cluster.ray_settings import start_ray
from camac_dra.config.config_loader import build_config
from camac_dra.training.algorithm import make_algorithm
from camac_dra.training.starting_weights import with_starting_weights

pytestmark = [
    pytest.mark.filterwarnings("ignore:.*Overriding environment rllib-multi-agent-env"),
    pytest.mark.filterwarnings("ignore::DeprecationWarning"),  # RLlib's own
]
EPOCHS = 3
CASES: dict[str, dict[str, Any]] = {
    "own": {},
    "rllib": {"training.trainer": "rllib"},
    "rllib, recurrent": {"training.trainer": "rllib", "model.recurrent_size": 4},
    "rllib, DQN": {"training.trainer": "rllib", "training.algorithm": "DQN", "training.batch_size": 8},
}


def digest(policy: Any) -> list[str]:
    weights = (torch.cat([p.detach().flatten() for p in actor.parameters()]) for actor in policy.actors)
    return [hashlib.sha256(each.numpy().tobytes()).hexdigest() for each in weights]


def step_counts(state: Any) -> list[int]:
    """Return the steps that optimisers have counted, wherever their nested state holds them."""
    if isinstance(state, dict):
        return [int(state["step"])] if "step" in state else step_counts(list(state.values()))
    return [count for part in state for count in step_counts(part)] if isinstance(state, list) else []


def train(settings: dict[str, Any]) -> dict[str, Any]:
    """Train for one iteration, and return digests of the weights and the steps that the optimisers count."""
    problem = {"num_agents": 5, "max_episode_length": 6}
    training = {"policies": "per_agent", "seed": 5, "num_envs": 2, "fragment_length": 8, "num_epochs": EPOCHS}
    base = {"environment": problem, "model": {"hidden_sizes": [4]}, "training": training}
    algorithm = make_algorithm(build_config(base, settings))
    try:
        first = digest(algorithm.joint_policy())
        algorithm.train()
        trained = algorithm.joint_policy()
        steps = step_counts(algorithm.get_training_state()["learner"]["optimizers"])
    finally:
        algorithm.stop()
    rebuilt = digest(with_starting_weights(trained))
    return {"first": first, "rebuilt": rebuilt, "trained": digest(trained), "steps": steps}


@pytest.mark.slow
def test_seeds_epochs_and_starting_weights_hold_with_a_policy_per_agent(ray_cluster: Any, root: Any) -> None:
    hash_seed = "2" if os.environ.get("PYTHONHASHSEED") == "1" else "1"
    command = [sys.executable, "-m", __name__]
    environment = {**os.environ, "PYTHONHASHSEED": hash_seed}
    done = subprocess.run(command, env=environment, cwd=root, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    elsewhere = json.loads(done.stdout.splitlines()[-1])
    for name, settings in CASES.items():
        result = train(settings)
        assert result == elsewhere[name], name
        assert result["rebuilt"] == result["first"], name
        assert len({*result["first"], *result["trained"]}) == 10, name
        assert "DQN" in name or set(result["steps"]) == {EPOCHS}, name


if __name__ == "__main__":
    start_ray(num_cpus=1)
    sys.stdout.write(json.dumps({name: train(settings) for name, settings in CASES.items()}) + "\n")
