"""Every algorithm and network on a simulated GPU: train, checkpoint, resume, evaluate."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch

from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import Config
from camac_dra.config.schema.model import KNOWN_MODELS
from camac_dra.environment import Environment
from camac_dra.models import AttentionNetwork, DQNAgent, PolicyNetwork
from camac_dra.models.base import BaseModel
from camac_dra.models.policy_loading import load_policy
from camac_dra.training import Trainer
from camac_dra.training.algorithms.learner import learner_class_for
from camac_dra.training.evaluation.comparison import validate
from camac_dra.training.experiment import Experiment, SessionOptions
from camac_dra.training.training_loop import Status
from tests.environment.other_apis import HERE
from tests.simulated_cuda import SimulatedCuda
from tests.training.custom_model import CustomModel

SMALL = {
    "environment.max_episode_length": 4,
    "model.hidden_sizes": [8],
    "training.num_episodes": 4,
    "training.num_envs": 2,
    "training.fragment_length": 4,
    "training.num_epochs": 1,
    "training.num_gpus": 1.0,
    "training.evaluation_interval": 2,  # before the last checkpoint, which then is written once
    "training.evaluation_episodes": 1,
    "training.checkpoint_interval": 1,
    "training.keep_checkpoints": 5,
}
QUEUES = {"environment.num_agents": 3}
GRAPH = {**QUEUES, "environment.observation_type": "graph", "environment.topology": "ring"}
FACTORED = {**QUEUES, "environment.action_type": "multi_discrete", "training.factored_credit": True}
CONTINUOUS = {**QUEUES, "environment.action_type": "continuous"}
MASKS = {"environment.factory": "tests.training.foreign_environments.Forbidding"}
UNEQUAL = {"environment.factory": "tests.training.foreign_environments.Signals"}
PADDED_MASKS = {**MASKS, "environment.factory_options": {"several": True, "in_infos": True}}
REPLAY = {"training.batch_size": 8}

# Each entry is a built-in configuration and its overrides.
RUNS: dict[str, tuple[str, dict[str, Any]]] = {
    "actor_critic": ("default", QUEUES),
    "kept_tensors": ("default", {**QUEUES, "model.type": "tests.models.test_devices.ModelWithPlainTensors"}),
    "policy_gradient": ("policy_gradient", {**QUEUES, "training.optimizer": "rmsprop"}),
    "attention": ("attention", GRAPH),
    "gnn": ("gnn", GRAPH),
    "gnn_mean": ("gnn", {**GRAPH, "model.aggregation": "mean", "training.optimizer": "sgd"}),
    "communication": ("communication", {**GRAPH, "training.critic": "centralized"}),
    "choice": ("edge", {"environment.num_agents": 4}),
    "recurrent": ("default", {**FACTORED, "model.recurrent_size": 4}),
    "per_agent": ("default", {**QUEUES, "training.policies": "per_agent", "training.critic": "centralized"}),
    "continuous": ("default", CONTINUOUS),
    "own_network": ("default", {**QUEUES, "model.type": "tests.training.custom_model.CustomModel"}),
    "masks": ("default", PADDED_MASKS),
    "unequal_agents": ("default", {**UNEQUAL, "training.policies": "per_agent", "model.recurrent_size": 4}),
    "dqn": ("dqn", {**QUEUES, **REPLAY}),
    "dqn_factored": ("dqn", {**FACTORED, **REPLAY, "model.by_resource": True}),
    "dqn_masks": ("dqn", {**PADDED_MASKS, **REPLAY}),
    "vdn": ("default", {**PADDED_MASKS, **REPLAY, "model.type": "vdn"}),
    "qmix": ("default", {**UNEQUAL, **REPLAY, "model.type": "qmix"}),
    "qmix_state": ("default", {"environment.factory": f"{HERE}.TwoStep", **REPLAY, "model.type": "qmix"}),
    "pictures": (
        "default",
        {"environment.factory": f"{HERE}.Lamps", "environment.factory_options": {"shape": [8, 10, 3]}},
    ),
    "sac": ("sac", {**CONTINUOUS, **REPLAY}),
    "auction": ("cloud", {"model.type": "auction", "training.gae_lambda": 1.0}),
    "market": ("market", {**QUEUES, **REPLAY}),
    "slack_market": ("market", {**QUEUES, "environment.patience": 2}),
    "evolution": ("evolution", {**QUEUES, "training.population": 2}),
}


def config_of(name: str, folder: Path) -> Config:
    shipped, settings = RUNS[name]
    return build_config(
        shipped, {**SMALL, **settings, "training.output_dir": str(folder)}, refuse_unused="none"
    )


def test_gpu_test_configurations_cover_every_model_type(tmp_path: Path) -> None:
    only_rllib = {"boards", "timelines"}  # see ``tests/rllib/test_gpu.py``
    assert {config_of(name, tmp_path).model.type for name in RUNS} >= set(KNOWN_MODELS) - only_rllib


@pytest.mark.slow
@pytest.mark.parametrize("name", RUNS)
def test_gpu_run_keeps_its_policy_and_snapshot_on_the_cpu(
    name: str, cuda: SimulatedCuda, tmp_path: Path
) -> None:
    config = config_of(name, tmp_path)
    devices = {learner_class_for(config).on_gpu}
    assert devices == {config.model.type not in ("market", "evolution")}
    with Experiment.start(config) as experiment:
        assert experiment.train() is Status.COMPLETE
        run = experiment.run.path
    assert set(cuda.optimizer_steps) == devices

    cuda.optimizer_steps.clear()
    with Experiment.resume(
        run / "checkpoints" / "iteration_000001", options=SessionOptions(trust=True)
    ) as experiment:
        assert experiment.train() is Status.COMPLETE
        policy = experiment.algorithm.joint_policy()
        assert cuda.count_in([policy, experiment.loop.snapshot()]) == 0
        last = experiment.run.checkpoints.latest()
    assert set(cuda.optimizer_steps) == devices

    saved = load_policy(last, trust=True)
    assert validate(config, saved) == validate(config, policy)


# Trainer

PROBLEM = {"num_agents": 3, "max_episode_length": 4}
ON_GPU = {"training": {"num_gpus": 1, "batch_size": 8, "num_epochs": 1}}
FEATURES = 64
LEVELS = 10

MODELS: dict[str, Callable[[], BaseModel]] = {
    "dqn": lambda: DQNAgent(FEATURES, LEVELS, hidden_sizes=(8,), normalize_observations=True),
    "policy": lambda: PolicyNetwork(
        FEATURES, LEVELS, hidden_sizes=(8,), normalize_observations=True, normalize_returns=True
    ),
    "attention": lambda: AttentionNetwork(FEATURES, 2, output_size=LEVELS, width=8),
    "own": lambda: CustomModel(FEATURES, LEVELS),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", MODELS)
def test_a_trainer_learns_on_the_gpu_and_leaves_the_model_on_the_cpu(
    name: str, cuda: SimulatedCuda, tmp_path: Path
) -> None:
    model = MODELS[name]()
    trainer = Trainer(Environment(PROBLEM), model, ON_GPU)
    assert cuda.count_in(model) == 0
    trainer.train(2)
    trainer.save_checkpoint(tmp_path / "checkpoint")
    score = trainer.evaluate(1)["avg_reward"]
    assert cuda.count_in(model) == 0
    assert model.outputs(torch.zeros(1, FEATURES)).detach().numpy().shape == (1, LEVELS)

    resumed = Trainer(Environment(PROBLEM), MODELS[name](), ON_GPU)
    resumed.load_checkpoint(tmp_path / "checkpoint")
    assert resumed.evaluate(1)["avg_reward"] == score
    resumed.train_episode()
    assert set(cuda.optimizer_steps) == {True}


def test_model_is_moved_back_to_its_gpu_after_training_on_the_cpu(cuda: SimulatedCuda) -> None:
    model = MODELS["policy"]().to("cuda")
    Trainer(Environment(PROBLEM), model, {}).train(1)
    assert set(cuda.optimizer_steps) == {False}
    assert all(map(cuda.holds, model.state_dict().values()))


# Models that the user moves


def test_dqn_agent_behaves_identically_on_cpu_and_gpu(cuda: SimulatedCuda, tmp_path: Path) -> None:
    moving, staying = (DQNAgent(3, 2, hidden_sizes=(4,), seed=0) for _ in range(2))
    state = np.arange(3.0)
    for device in ("cpu", "cuda", "cpu", "cuda"):
        moving.to(device)
        assert moving.update(state, 1, 1.0, state, False) == staying.update(state, 1, 1.0, state, False)
        assert moving.select_action(torch.tensor(state, device=device)) == staying.select_action(state)
    assert cuda.optimizer_steps[::2] == [False, True, False, True]

    moving.save(tmp_path / "agent.pt")
    moving.load(tmp_path / "agent.pt")
    assert np.array_equal(moving.get_q_values(state), staying.get_q_values(state))
    assert np.isfinite(moving.update(state, 1, 1.0, state, False))


def test_dqn_agent_on_the_gpu_loads_the_scaler_from_a_checkpoint(cuda: SimulatedCuda, tmp_path: Path) -> None:
    trained = MODELS["dqn"]()
    trainer = Trainer(Environment(PROBLEM), trained, ON_GPU)
    trainer.train(1)
    trainer.save_checkpoint(tmp_path / "checkpoint")
    agent = DQNAgent(FEATURES, LEVELS, hidden_sizes=(8,)).to("cuda")
    agent.load(tmp_path / "checkpoint" / "model_weights.pt")
    assert np.array_equal(agent.get_q_values(np.ones(FEATURES)), trained.get_q_values(np.ones(FEATURES)))


def test_cached_attention_weights_move_to_the_same_device_as_their_network(cuda: SimulatedCuda) -> None:
    network = AttentionNetwork(4, 2).to("cuda")
    names = set(network.state_dict())
    network(torch.zeros(1, 3, 4, device="cuda"))
    assert set(network.state_dict()) == names
    assert network.cpu().get_attention_weights().numpy().shape == (1, 2, 3, 3)
