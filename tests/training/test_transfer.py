"""Transferring policies to a different set of agents, and rejecting incompatible transfers."""

from collections.abc import Callable
from functools import cache
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch

from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import Config, EnvironmentConfig
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.policy_loading import load_policy, load_policy_for
from camac_dra.training.evaluation.episodes import evaluate
from camac_dra.utils.errors import CheckpointError
from tests.training.small_runs import train
from tests.training.test_networks_of_all_kinds import config_of

SECOND = {"kind": "synthetic", "synthetic": {"noise": 0.1}}
Trained = Callable[[str], tuple[Config, Path]]


@pytest.fixture(scope="module")
def trained(tmp_path_factory: pytest.TempPathFactory) -> Trained:
    """Return a function that gives a kind's configuration and run. Each kind is trained once."""

    @cache
    def run_of(kind: str) -> tuple[Config, Path]:
        base = "policy_gradient" if kind == "dqn" else kind
        config = config_of(base, tmp_path_factory.mktemp(kind), num_episodes=2)
        if kind == "dqn":
            model = {"type": "dqn", "hidden_sizes": [8]}
            config = Config.model_validate({**config.model_dump(), "model": model})
        return config, train(config)[1]

    return run_of


def changed(config: Config, **environment: Any) -> EnvironmentConfig:
    return EnvironmentConfig.model_validate({**config.environment.model_dump(), **environment})


KINDS = ["attention", "gnn", "gnn_mean", "attention_centralized", "gru_centralized", "communication", "dqn"]


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_policy_trained_on_few_agents_transfers_to_more(kind: str, trained: Trained) -> None:
    config, run = trained(kind)
    topology = "grid" if config.environment.observation_type == "graph" else "fully_connected"
    problem = changed(config, num_agents=9, topology=topology, dynamics=SECOND)
    own = load_policy(run)
    other = load_policy_for(run, problem)
    own.action_mode = other.action_mode = "most_likely"
    env = VectorEnvironment(problem, 3)
    observations = env.reset(4)
    actions = other.actions(observations)
    assert actions.shape == (3, 9)
    assert len(np.unique(actions)) > 1
    network = own.actors[0]  # as trained
    if not network.memory_size:
        rows = torch.from_numpy(observations).flatten(0, 1)  # (27, E, F + 1)
        scaled = rows if network.observation_scaler is None else network.observation_scaler(rows)
        scores = network.from_features(network.torso(scaled))
        np.testing.assert_array_equal(actions.ravel(), scores.argmax(0).numpy())
    assert np.isfinite(evaluate(other, problem, 2, 3).efficiency).all()


@pytest.mark.slow
def test_padded_neighbour_rows_do_not_change_actions(trained: Trained) -> None:
    config, run = trained("gnn")
    wider = changed(config, max_neighbors=6)
    own = load_policy(run)
    other = load_policy_for(run, wider)
    own.action_mode = other.action_mode = "most_likely"
    narrow = VectorEnvironment(config.environment, 8).reset(3)
    padded = VectorEnvironment(wider, 8).reset(3)
    assert padded.shape[2] > narrow.shape[2]
    np.testing.assert_array_equal(own.actions(narrow), other.actions(padded))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "changes", "message"),
    [
        ("per_agent_gnn", {"num_agents": 6}, r"agents: 4 .*shared\), got 4 policies"),
        ("gnn", {"num_agents": 6, "action_size": 5}, r"actions: Discrete\(4\), here Discrete\(5\)$"),
        ("gnn", {"num_agents": 6, "resource_limits": {"ram": 1.0}}, r"resources: 2"),
        ("custom", {"num_agents": 6, "observation_type": "full"}, "got partial in training and full"),
        ("custom", {"observation_size": 60}, r"got \(27,\) in training and \(60,\) here for tests\."),
    ],
)
def test_incompatible_environment_is_rejected(
    kind: str, changes: dict[str, Any], message: str, trained: Trained
) -> None:
    config, run = trained(kind)
    with pytest.raises(CheckpointError, match=f"belongs to another environment: .*{message}"):
        load_policy_for(run, changed(config, **changes))


@pytest.mark.slow
def test_full_observation_policy_rejects_a_different_agent_count(tmp_path: Path) -> None:
    """Padding may make the observation sizes equal, but the feature layout still differs."""
    config = config_of("policy_gradient", tmp_path, num_episodes=2)
    seen = {"environment.observation_type": "full", "environment.observation_size": 200}
    config = build_config(config, seen)
    run = train(config)[1]
    full = config.environment
    with pytest.raises(CheckpointError, match=r"to other agents, environment\.observation_type must match"):
        load_policy_for(run, full.model_copy(update={"num_agents": 5}))
