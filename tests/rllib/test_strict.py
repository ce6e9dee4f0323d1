"""Tests that an RLlib run stops on a learner or environment error in any process."""

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict
from typing import Any

import pytest
import ray
import torch

from camac_dra.config.config_loader import build_config
from camac_dra.rllib.strict import EnvRunnersDownError
from camac_dra.training.algorithm import make_algorithm
from camac_dra.utils.errors import ClusterError, ConfigurationError, TrainingDivergedError
from tests.rllib.small import Wide

pytestmark = [
    pytest.mark.filterwarnings("ignore:.*Overriding environment rllib-multi-agent-env"),
    pytest.mark.filterwarnings("ignore::DeprecationWarning"),  # RLlib's own
    pytest.mark.usefixtures("ray_cluster"),
]
SMALL = {
    "environment.num_agents": 2,
    "environment.max_episode_length": 5,
    "model.hidden_sizes": [8],
    "training.trainer": "rllib",
    "training.num_envs": 2,
    "training.num_workers": 0,
    "training.fragment_length": 5,
    "training.batch_size": 10,
}


class NanGradients(Wide):
    """A network with finite outputs but NaN gradients, because sqrt is not differentiable at 0."""

    def forward(self, state: Any) -> Any:
        outputs = super().forward(state)
        return outputs + (outputs - outputs).sqrt()


class FailsToLearn(Wide):
    def forward(self, state: Any) -> Any:
        if torch.is_grad_enabled():
            raise KeyError("only while learning")
        return super().forward(state)


def break_environment(runner: Any) -> None:
    runner.env.unwrapped.envs[0].unwrapped.core.step = lambda actions: 1 / 0


@contextmanager
def training(algorithm: str, settings: dict[str, Any]) -> Iterator[Any]:
    trainer = make_algorithm(build_config(None, {**SMALL, "training.algorithm": algorithm, **settings}))
    try:
        yield trainer
    finally:
        trainer.stop()


def train(trainer: Any, iterations: int = 25) -> None:
    """Train for longer than APPO and IMPALA can sample ahead of their learner."""
    for _ in range(iterations):
        trainer.train()


@pytest.mark.slow
@pytest.mark.parametrize("algorithm", ["PPO", "APPO"])
def test_non_finite_gradients_stop_the_run(algorithm: str) -> None:
    with training(algorithm, {"model.type": f"{__name__}.NanGradients"}) as trainer:
        with pytest.raises(TrainingDivergedError, match="gradients must be finite"):
            train(trainer)
        with pytest.raises(TrainingDivergedError, match="gradients must be finite"):
            trainer.get_training_state()


# RLlib's DQN turns NaN targets into zeros, so its loss stays finite.
@pytest.mark.slow
@pytest.mark.parametrize(("algorithm", "spoiled"), [("DQN", "weights"), ("SAC", "the loss")])
def test_non_finite_target_network_weights_stop_the_run(algorithm: str, spoiled: str) -> None:
    def spoil_targets(learner: Any) -> None:
        for _, target in learner.module["shared"].get_target_network_pairs():
            for weight in target.parameters():
                weight.data.fill_(torch.nan)

    with training(algorithm, {}) as trainer:
        train(trainer, 2)  # fill the replay buffer
        trainer.rllib.learner_group.foreach_learner(spoil_targets)
        with pytest.raises(TrainingDivergedError, match=f"policy 'shared': {spoiled} must be finite"):
            trainer.train()


@pytest.mark.slow
def test_get_training_state_rejects_non_finite_weights() -> None:
    with training("PPO", {}) as trainer:
        trainer.rllib.learner_group.foreach_learner(
            lambda learner: learner.module["shared"].critic.output.bias.data.fill_(torch.inf)
        )
        with pytest.raises(TrainingDivergedError, match="policy 'shared': weights must be finite"):
            trainer.get_training_state()


@pytest.mark.slow
def test_an_error_in_the_learner_thread_is_raised() -> None:
    with (
        training("IMPALA", {"model.type": f"{__name__}.FailsToLearn"}) as trainer,
        pytest.raises(KeyError, match="only while learning"),
    ):
        train(trainer)


@pytest.mark.slow
def test_training_tolerates_a_minibatch_that_contains_only_padding() -> None:
    # With these settings an episode's last observation forms a separate sequence with no valid rows.
    settings = {
        "model.recurrent_size": 4,
        "environment.max_episode_length": 20,
        "training.fragment_length": 20,
    }
    with training("PPO", {**settings, "training.batch_size": 20}) as trainer:
        trainer.train()


@pytest.mark.slow
def test_any_error_of_a_remote_environment_is_raised() -> None:
    with training("DQN", {"training.num_workers": 1}) as trainer:
        trainer.rllib.env_runner_group.foreach_env_runner(break_environment, local_env_runner=False)
        with pytest.raises(ConfigurationError, match="sampling process 1 raised ZeroDivisionError"):
            trainer.train()


@pytest.mark.slow
@pytest.mark.parametrize("algorithm", ["PPO", "APPO"])
def test_training_waits_for_lost_env_runners_until_a_timeout(
    algorithm: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """Control returns to the training loop while waiting, so a signal can stop the run with a checkpoint."""
    caplog.set_level(logging.CRITICAL, "ray.rllib.utils.actor_manager")  # its records keep actors alive
    with training(algorithm, {"training.num_workers": 1}) as trainer:
        trainer.train()
        (runner,) = trainer.rllib.env_runner_group._worker_manager.actors().values()
        ray.kill(runner, no_restart=False)
        while trainer.counters.iterations < 6:
            trainer.train()
        # If a fragment in flight died with the runner, all processes have been replaced.
        (runner,) = trainer.rllib.env_runner_group._worker_manager.actors().values()
        ray.kill(runner, no_restart=True)
        while trainer.train():  # drain in-flight fragments
            pass
        counters = asdict(trainer.counters)
        assert trainer.train() == {}
        assert trainer.get_training_state()["counters"] == counters
        monkeypatch.setattr("camac_dra.training.rollout.outage.MIN_WAIT_SECONDS", 0.0)
        with pytest.raises(ClusterError, match="none of the 1 workers responded"):
            trainer.train()


@pytest.mark.slow
def test_training_state_keeps_the_last_validated_weights_when_an_iteration_is_aborted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with training("PPO", {}) as trainer:
        trainer.train()
        validated = trainer.get_training_state()["learner"]["weights"]
        iterate = trainer.rllib.train

        def learn_and_abort() -> None:
            iterate()
            raise EnvRunnersDownError

        monkeypatch.setattr(trainer.rllib, "train", learn_and_abort)
        assert trainer.train() == {}
        saved = trainer.get_training_state()["learner"]["weights"]
    torch.testing.assert_close(saved, validated, rtol=0, atol=0)
