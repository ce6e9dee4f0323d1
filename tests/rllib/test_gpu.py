"""RLlib's algorithms on a simulated GPU: train, checkpoint, resume, evaluate."""

import time

import pytest
from ray.rllib.core.learner.torch import torch_learner

from camac_dra.config.config_loader import build_config
from camac_dra.models.policy_loading import load_policy
from camac_dra.training.evaluation.comparison import validate
from camac_dra.training.experiment import Experiment
from camac_dra.training.training_loop import Status
from tests.simulated_cuda import CUDA
from tests.training.test_gpu import CONTINUOUS, GRAPH, QUEUES, SMALL

pytestmark = [
    pytest.mark.usefixtures("ray_cluster"),
    pytest.mark.filterwarnings("ignore:.*Overriding environment rllib-multi-agent-env"),
    pytest.mark.filterwarnings("ignore::DeprecationWarning"),  # RLlib's own
]

RLLIB = {
    "training.trainer": "rllib",
    "training.evaluation_interval": None,
    "training.checkpoint_interval": 100,
}
RUNS = {
    "PPO": {**GRAPH, "model.type": "attention"},
    "AuctionPPO": {
        "environment.dynamics.options.shapes": [[4, 3]],
        "training.fragment_length": None,
        "training.rollouts_per_problem": 2,
    },
    "APPO": {**QUEUES, "training.num_episodes": 8},
    "IMPALA": {**QUEUES, "environment.action_type": "multi_discrete", "training.num_episodes": 8},
    "DQN": {**QUEUES, "training.batch_size": 4, "training.num_envs": 4},
    "SAC": {**CONTINUOUS, "training.batch_size": 4, "training.num_envs": 4},
}


def assert_learned_on_the_gpu(cuda):
    deadline = time.monotonic() + 60.0
    while not cuda.optimizer_steps and time.monotonic() < deadline:  # APPO and IMPALA learn in a thread
        time.sleep(0.01)
    assert set(cuda.optimizer_steps) == {True}


@pytest.mark.slow
@pytest.mark.parametrize("algorithm", RUNS)
def test_gpu_run_trains_resumes_and_exports_only_cpu_tensors(algorithm, cuda, tmp_path, monkeypatch):
    monkeypatch.setattr(torch_learner, "get_device", lambda *_: CUDA)  # its torch.device(0) needs a driver
    settings = {**SMALL, **RLLIB, **RUNS[algorithm], "training.algorithm": algorithm}
    if algorithm in ("DQN", "SAC"):
        del settings["training.num_epochs"]
    settings["training.output_dir"] = str(tmp_path)
    config = build_config("talking_shop" if algorithm == "AuctionPPO" else None, settings)
    with Experiment.start(config) as experiment:
        assert experiment.train() is Status.COMPLETE
        assert_learned_on_the_gpu(cuda)
        run = experiment.run.path

    cuda.optimizer_steps.clear()
    with Experiment.resume(run, {"training.num_episodes": 2 * config.training.num_episodes}) as experiment:
        assert experiment.train() is Status.COMPLETE
        assert_learned_on_the_gpu(cuda)
        policy = experiment.algorithm.joint_policy()
        assert cuda.count_in([policy, experiment.loop.snapshot()]) == 0
        last = experiment.run.checkpoints.latest()
    assert validate(config, load_policy(last)) == validate(config, policy)
