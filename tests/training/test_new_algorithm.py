"""Adding an algorithm or a network takes one class, and its dotted path or a row of data."""

import re
from typing import Any

import numpy as np
import pytest
import torch
from torch import nn

from camac_dra.config import requirements
from camac_dra.config.schema import model as schema
from camac_dra.config.schema.algorithms import ALGORITHM_SPECS, AlgorithmSpec
from camac_dra.config.validation import validated
from camac_dra.models import load_policy
from camac_dra.models.actor import Actor
from camac_dra.models.base import BaseModel
from camac_dra.models.factory import make_actor
from camac_dra.run import main
from camac_dra.training.algorithm import make_algorithm
from camac_dra.training.algorithms.dqn import DQN
from camac_dra.training.algorithms.learner import Fragment, Learner, UpdateMetrics, learner_class
from camac_dra.training.algorithms.ppo import PPO
from camac_dra.training.algorithms.replay_learner import ReplayLearner
from camac_dra.training.environments import check_training_setup
from camac_dra.utils.errors import CheckpointError, ConfigurationError
from tests.training.small_algorithms import Make
from tests.training.small_runs import SHORT_EPISODES, as_options, assert_same_training, train
from tests.training.test_third_party_training import third_party


class CrossEntropy(Learner):
    """A minimal cross-entropy method (Rubinstein 1999): imitates the better half of the sampled actions."""

    default_num_epochs = 5

    def make_policy(self, generator: torch.Generator) -> Actor:
        return make_actor(self.config, self.team, generator)

    @staticmethod
    def watch(env: Any) -> np.ndarray:
        return np.abs(env.number - env.target)  # (B, N)

    def learn(self, fragments: list[Fragment], env_steps: int) -> dict[str, UpdateMetrics]:
        (fragment,) = fragments
        distance = np.stack(fragment.seen)  # (T, B, N)
        gained = -np.diff(distance, axis=0, append=distance[-1:])
        good = gained >= np.median(gained)
        batch = {
            "observations": torch.from_numpy(fragment.observations[:-1][good]),
            "actions": torch.from_numpy(fragment.actions[good]),
        }
        return self.update([{"shared": batch}] * self.num_epochs, env_steps)

    def loss(self, name: str, batch: dict[str, torch.Tensor]) -> tuple[torch.Tensor, UpdateMetrics]:
        policy = self.policies[name]
        log_probs = policy.head.distribution(policy(batch["observations"])).log_prob(batch["actions"])
        return -log_probs.mean(), {}


class Tiny(BaseModel):
    """A single linear layer."""

    def __init__(self, input_size: int, output_size: int) -> None:
        super().__init__(input_size, output_size)
        self.layer = nn.Linear(input_size, output_size)

    def forward(self, state: torch.Tensor) -> torch.Tensor:
        return self.layer(state)


SOFT_Q = AlgorithmSpec(
    "tests.training.soft_q.SoftQ",
    required={"environment.action_type": "discrete"},
    replay_buffer=True,
    stochastic=True,
)


def add_row(monkeypatch: pytest.MonkeyPatch, name: str, spec: AlgorithmSpec) -> None:
    """Add an algorithm as if its row had been there when the package was imported."""
    monkeypatch.setitem(ALGORITHM_SPECS, name, spec)


@pytest.mark.slow
def test_new_replay_algorithm_trains_resumes_and_evaluates(
    root, tmp_path, monkeypatch, caplog, capsys
) -> None:
    add_row(monkeypatch, "soft_q", SOFT_Q)
    settings = {
        **SHORT_EPISODES,
        "config": root / "rllib_configs" / "test.yaml",
        "model.type": "soft_q",
        "model.target_update_rate": 0.5,
        "training.n_step": 2,
        "training.replay_buffer_size": 75,
        "training.checkpoint_replay": "true",
        "training.learning_rate_schedule": "constant",
        "training.evaluation_time_limit": 0,
        "training.output_dir": tmp_path,
    }
    command = ["train", *as_options(settings)]
    assert main([*command, "--training.name", "whole"]) == 0
    assert main([*command, "--training.name", "halves", "--training.num_episodes", "8"]) == 0
    assert main(["resume", str(tmp_path / "halves"), "--training.num_episodes", "16"]) == 0
    assert_same_training(tmp_path / "whole", tmp_path / "halves")
    assert main(["evaluate", "--checkpoint", str(tmp_path / "halves"), "--episodes", "2"]) == 0
    assert "no effect" not in caplog.text + capsys.readouterr().err
    policy = load_policy(tmp_path / "halves")
    assert isinstance(policy.actors[0].torso[-1], nn.LayerNorm)
    assert policy.action_modes == ("most_likely", "sampled")


def test_new_replay_algorithm_gets_only_its_own_settings(small, monkeypatch, caplog) -> None:
    add_row(monkeypatch, "soft_q", SOFT_Q)
    small(model__type="soft_q", training__n_step=4, training__clip_param=0.3, training__epsilon_end=0.3)
    assert set(re.findall(r"training\.(\w+): .* no effect", caplog.text)) == {"clip_param", "epsilon_end"}


def test_memory_check_counts_a_new_algorithms_replay_buffer(small, monkeypatch) -> None:
    add_row(monkeypatch, "soft_q", SOFT_Q)
    config = small(model__type="soft_q", training__replay_buffer_size=10**12)
    with pytest.raises(ConfigurationError, match=r"training.replay_buffer_size 1000000000000"):
        check_training_setup(config)


def test_memory_check_asks_the_learner_whether_workers_learn(small, monkeypatch) -> None:
    config = small(model__hidden_sizes=[512, 512], training__num_workers=100)
    only_sampling = requirements.estimate_training(config).memory
    monkeypatch.setattr(
        requirements, "memory_bytes", lambda: 1.01 * only_sampling / requirements.MEMORY_FRACTION
    )
    with pytest.raises(ConfigurationError, match=r"training.num_workers 100"):
        check_training_setup(config)
    monkeypatch.setattr(PPO, "sharing", None)
    check_training_setup(config)


@pytest.mark.parametrize("name", ALGORITHM_SPECS)
def test_row_agrees_with_its_learner(name: str) -> None:
    spec = ALGORITHM_SPECS[name]
    learner = learner_class(name)
    if issubclass(learner, ReplayLearner):
        assert spec.replay_buffer
    if issubclass(learner, DQN):
        assert spec.q_learning
    if learner.whole_episodes:
        assert not spec.fragments
    if learner.sums_rewards:
        assert spec.required["environment.credit"] == "individual"


@pytest.mark.slow
def test_newly_registered_algorithm_learns(make: Make, monkeypatch: pytest.MonkeyPatch) -> None:
    add_row(monkeypatch, "cross_entropy", AlgorithmSpec(f"{__name__}.CrossEntropy"))
    assert validated({"model": {"type": "cross_entropy"}}).model.type == "cross_entropy"
    algorithm = make(kind="cross_entropy", num_envs=32, num_epochs=None, learning_rate=0.01)
    distances = []
    for _ in range(30):
        algorithm.train()
        distances += [episode["distance"] for episode in algorithm.episodes]
    assert np.mean(distances[-50:]) < 0.85 * np.mean(distances[:50])


def test_newly_registered_network_is_used(make: Make, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(schema.NETWORKS, "tiny", f"{__name__}.Tiny")
    assert validated({"model": {"type": "tiny"}}).model.type == "tiny"
    algorithm = make(kind="tiny")
    algorithm.train()
    assert isinstance(algorithm.learner.policies["shared"].torso.model, Tiny)


class HalfHearted(DQN):
    """DQN with a network and an option of its own."""

    def make_policy(self, generator):
        networks = super().make_policy(generator)
        for network in (networks.online, networks.target):
            network.torso.append(nn.LayerNorm(network.torso.output_size))
        return networks

    def loss(self, name, batch):
        loss, metrics = super().loss(name, batch)
        return self.config.model.options["weight"] * loss, {**metrics, "n_step": self.config.training.n_step}


class Unfinished(Learner):
    """Defines none of the required methods."""


@pytest.mark.slow
def test_learner_named_by_its_path_keeps_its_settings_and_loads_with_trust(tiny) -> None:
    config = tiny(model__type=f"{__name__}.HalfHearted", model__options={"weight": 0.5}, training__n_step=3)
    assert make_algorithm(config).train()["learners"]["shared"]["n_step"] == 3
    _, run = train(config)
    with pytest.raises(CheckpointError, match="trust"):
        load_policy(run)
    policy = load_policy(run, trust=True)
    assert isinstance(policy.actors[0].torso[-1], nn.LayerNorm)
    assert policy.action_modes == ("most_likely",)


def test_incomplete_learner_is_rejected_with_its_missing_methods(small) -> None:
    with pytest.raises(ConfigurationError, match="learn and make_policy"):
        check_training_setup(small(model__type=f"{__name__}.Unfinished"))


def test_network_named_by_its_path_warns_of_replay_settings(small, caplog) -> None:
    check_training_setup(small(model__type=f"{__name__}.Tiny", training__n_step=7))
    assert "training.n_step: 7 has no effect" in caplog.text


class Unchanged(PPO):
    """PPO under another name."""


@pytest.mark.parametrize(
    ("learner", "ignored"),
    [("Unchanged", {"n_step"}), ("HalfHearted", {"clip_param"}), ("CrossEntropy", {"n_step", "clip_param"})],
)
def test_learner_is_told_of_the_settings_of_other_algorithms(small, caplog, learner, ignored) -> None:
    settings = {"model__options": {"weight": 1.0}, "training__n_step": 5, "training__clip_param": 0.15}
    check_training_setup(small(model__type=f"{__name__}.{learner}", **settings))
    warned = set(re.findall(rf"\.(\w+): .* no effect .*{learner}", caplog.text))
    assert warned & {"options", "n_step", "clip_param"} == ignored


@pytest.mark.parametrize("several", [False, True])
def test_example_learner_applies_action_masks(tmp_path, several) -> None:
    """Its loss uses the probabilities with which the actions were sampled."""
    config = third_party(
        tmp_path,
        "tests.training.foreign_environments.Forbidding",
        model__type="examples.learner.Reinforce",
        environment__factory_options={"in_infos": several, "several": several},
    )
    algorithm = make_algorithm(config)
    fragment = algorithm.env_runner.sample()
    batch = algorithm.learner.rows(fragment, slice(None))
    advantages = (batch["returns"] - batch["returns"].mean()).numpy()
    expected = -(advantages * fragment.log_probs[fragment.active]).mean()
    assert algorithm.learner.loss("shared", batch)[0].item() == pytest.approx(expected, abs=1e-5)
    assert algorithm.train()["learners"]
