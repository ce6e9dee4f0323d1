"""Tests that an RLlib run survives lost processes, starts on the free cores, and can be stopped."""

import logging
import os
import re
import shlex
import signal
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

import psutil
import pytest
import ray
import torch
from ray.exceptions import RayActorError

from camac_dra.cluster import actor_watch
from camac_dra.config.config_loader import build_config
from camac_dra.models.checkpoints import find_checkpoint, read_checkpoint
from camac_dra.rllib import processes, runs
from camac_dra.run import main
from camac_dra.training.experiment import Experiment
from camac_dra.training.training_loop import Status
from camac_dra.utils.errors import ClusterError
from tests.cluster.nodes import eventually
from tests.conftest import RAY_CPUS
from tests.rllib.test_strict import SMALL, train, training

pytestmark = [
    pytest.mark.filterwarnings("ignore:.*Overriding environment rllib-multi-agent-env"),
    pytest.mark.filterwarnings("ignore::DeprecationWarning"),  # RLlib's own
    pytest.mark.usefixtures("ray_cluster"),
    pytest.mark.slow,
]


@pytest.fixture(autouse=True)
def _short_waits(monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> None:
    monkeypatch.setattr(actor_watch, "CHECK_INTERVAL", 0.2)
    monkeypatch.setattr(actor_watch, "MAX_MISSED", 1)
    caplog.set_level(logging.CRITICAL, "ray.rllib.utils.actor_manager")  # its records keep actors alive
    caplog.set_level(logging.WARNING, "camac_dra")


def learner_process(trainer: Any) -> psutil.Process:
    *_, last = trainer.rllib.learner_group.foreach_learner(lambda _: os.getpid())
    return psutil.Process(last.get())


def worker_process(trainer: Any) -> psutil.Process:
    group = trainer.rllib.env_runner_group
    return psutil.Process(group.foreach_env_runner(lambda _: os.getpid(), local_env_runner=False)[-1])


@contextmanager
def suffering(process: psutil.Process, fault: str) -> Iterator[None]:
    getattr(process, fault)()
    try:
        yield
    finally:
        with suppress(psutil.NoSuchProcess):
            process.kill()


@contextmanager
def occupied(cores: int) -> Iterator[Any]:
    group = ray.util.placement_group([{"CPU": cores}])
    try:
        yield group
    finally:
        ray.util.remove_placement_group(group)


def is_up(actor: Any) -> bool:
    with suppress(RayActorError):
        return ray.get(actor.__ray_ready__.remote())
    return False


def train_until(trainer: Any, iterations: int) -> None:
    while trainer.counters.iterations < iterations:
        trainer.train()


@pytest.mark.parametrize(
    ("algorithm", "learners", "victim", "fault", "report"),
    [
        ("PPO", 2, learner_process, "suspend", r"Lost a learner on .*, which does not respond"),
        ("APPO", 2, worker_process, "kill", r"Lost a worker on "),
        ("DQN", 1, learner_process, "kill", r"Lost a learner on "),
    ],
)
def test_training_continues_from_the_last_iteration_after_a_loss(
    algorithm: str, learners: int, victim: Any, fault: str, report: str, caplog: pytest.LogCaptureFixture
) -> None:
    settings = {"training.num_learners": learners, "training.num_workers": int(victim is worker_process)}
    with training(algorithm, settings) as trainer:
        train(trainer, 2)
        replay_buffer = trainer.rllib.local_replay_buffer
        with suffering(victim(trainer), fault):
            before = trainer.get_training_state()
            while trainer.train():
                before = trainer.get_training_state()
        assert any(re.match(report, message) for message in caplog.messages)
        trainer._wait_for_start()
        for state in (trainer.get_training_state()["learner"], trainer._fetch_state()):
            torch.testing.assert_close(state["weights"], before["learner"]["weights"], rtol=0, atol=0)
        assert trainer.rllib.local_replay_buffer is replay_buffer
        assert len(trainer.rllib.learner_group) == learners
        train_until(trainer, before["counters"]["iterations"] + 1)


def test_a_suspended_worker_is_replaced(caplog: pytest.LogCaptureFixture) -> None:
    with training("PPO", {"training.num_workers": 1}) as trainer:
        trainer.train()
        with suffering(worker_process(trainer), "suspend"):
            train_until(trainer, 2)
    assert "Replacing a worker on " in caplog.text
    assert "Worker 1 is back" in caplog.text


def test_a_worker_that_is_restarted_between_iterations_gets_the_weights() -> None:
    def versions() -> list[int]:
        trainer.train()
        group = trainer.rllib.env_runner_group
        return group.foreach_env_runner(
            lambda runner: runner.get_state()["weights_seq_no"], local_env_runner=False
        )

    with training("APPO", {"training.num_workers": 1}) as trainer:
        trainer.train()
        worker_process(trainer).kill()
        eventually(lambda: trainer._processes._watch.restarts.total() > 0)
        (worker,) = trainer.workers()
        eventually(lambda: is_up(worker))
        eventually(lambda: any(versions()))


def test_workers_join_when_cores_become_free(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def steps_of_an_iteration() -> int:
        before = trainer.counters.env_steps
        trainer.train()
        return trainer.counters.env_steps - before

    monkeypatch.setattr(processes, "RELEASE_TIMEOUT", 2.0)
    settings = {"training.num_workers": 2, "training.num_envs": None, "training.total_envs": 4}
    with ExitStack() as stack:
        with occupied(RAY_CPUS - 1):
            eventually(lambda: ray.available_resources().get("CPU") == 1)
            trainer = stack.enter_context(training("PPO", settings))
            assert [steps_of_an_iteration() for _ in range(3)] == [2 * 5] * 3
        eventually(lambda: steps_of_an_iteration() == 4 * 5)
        told = trainer.rllib.env_runner_group.foreach_env_runner(
            lambda runner: (runner.worker_index, runner.config.num_env_runners), local_env_runner=False
        )
    assert sorted(told) == [(1, 2), (2, 2)]
    assert "Use --min_workers 2 to wait for all of them" in caplog.text


@pytest.mark.parametrize(
    ("settings", "free", "sizes"),
    [
        ({"num_workers": 4, "num_learners": 2}, {"CPU": 6}, (4, 2)),
        ({"num_workers": 4, "num_learners": 2}, {"CPU": 4}, (2, 2)),
        ({"num_workers": 4, "num_learners": 2}, {"CPU": 2}, (1, 1)),
        ({"num_workers": 4, "num_learners": 2}, {"CPU": 1}, (1, 0)),
        ({"num_workers": 4, "num_learners": 2}, {"CPU": 0}, None),
        ({"num_workers": 2, "num_learners": 6, "num_envs": 3}, {"CPU": 6}, (2, 4)),
        ({"num_workers": 4, "num_learners": 4, "num_envs": 1}, {"CPU": 5}, (3, 2)),
        ({"num_workers": 0, "num_learners": 2}, {"CPU": 0}, (0, 0)),
        ({"num_workers": 2, "num_learners": 4, "num_gpus": 0.1}, {"CPU": 2, "GPU": 0.3}, (2, 3)),
    ],
)
def test_processes_shrink_to_the_cores_that_a_loss_leaves(
    settings: dict[str, Any], free: dict[str, float], sizes: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(processes, "free_resources", lambda *_: free)
    training = build_config({"training": {"trainer": "rllib"}}).training.model_copy(update=settings)
    assert processes.processes_that_fit(training, training.num_envs or 32, after_loss=True) == sizes


def run_config(folder: Path, settings: dict[str, Any]) -> Any:
    short = {"num_episodes": 8, "evaluation_episodes": 1, "evaluation_time_limit": 0, "report": False}
    place = {"name": "run", "output_dir": str(folder), "checkpoint_interval": 1000}
    return build_config({"training": short | place}, SMALL | settings)


def test_a_run_that_keeps_losing_learners_ends_with_a_checkpoint_and_a_command_that_resumes_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(runs, "MAX_FAILURES", 1)
    with Experiment.start(run_config(tmp_path, {"training.num_learners": 1})) as experiment:
        experiment.loop.resume_command += " --address 10.0.0.1:6379 --training.num_learners=1"
        experiment.loop.on_iteration = lambda row: learner_process(experiment.algorithm).kill()
        with pytest.raises(ClusterError, match=r"lost a learner on .* failed in iteration 2") as caught:
            experiment.train()
    assert read_checkpoint(find_checkpoint(tmp_path / "run", prefer_best=False)).iteration == 1
    command = shlex.split(str(caught.value).rpartition("alone: ")[2])
    assert command[3:] == ["resume", str(tmp_path / "run"), "--training.num_learners", "0"]
    assert main(command[3:]) == 0


def test_sigterm_abandons_a_stuck_iteration_and_saves_the_last_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def get_stuck() -> None:
        signal.raise_signal(signal.SIGTERM)
        with occupied(RAY_CPUS + 1) as never:
            ray.wait([never.ready()])

    monkeypatch.setattr(runs, "GRACE_SECONDS", 0.5)
    with Experiment.start(run_config(tmp_path, {})) as experiment:
        experiment.loop.on_iteration = lambda row: setattr(experiment.algorithm.rllib, "train", get_stuck)
        assert experiment.train() is Status.INTERRUPTED
    assert read_checkpoint(find_checkpoint(tmp_path / "run", prefer_best=False)).iteration == 1


def test_fragments_may_take_any_time() -> None:
    with training("PPO", {}) as trainer:
        assert trainer.rllib.config.sample_timeout_s is None


@pytest.mark.parametrize("algorithm", ["PPO", "SAC"])
def test_restored_training_learns_at_its_own_rate(algorithm: str) -> None:
    settings = {"training.learning_rate_schedule": "constant", "model.learning_rate": 0.01}
    with training(algorithm, settings) as trainer:
        train(trainer, 3)
        saved = trainer.get_training_state()
    with training(algorithm, settings | {"model.learning_rate": 1e-10}) as trainer:
        trainer.set_training_state(saved)
        train(trainer, 3)
        learned = trainer.get_training_state()["learner"]
    for name, weights in learned["weights"]["shared"].items():
        if "target" not in name and "scaler" not in name:
            torch.testing.assert_close(weights, saved["learner"]["weights"]["shared"][name], msg=name)
    if algorithm == "SAC":
        assert learned["log_temperatures"]["shared"] != 0.0
        assert learned["log_temperatures"] == pytest.approx(saved["learner"]["log_temperatures"])
