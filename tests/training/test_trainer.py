"""`Trainer`: in-place training, the format of its results, and exact resume from checkpoints."""

import copy
import random
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch

from camac_dra.config.config_loader import build_config
from camac_dra.environment import Environment
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models import AttentionNetwork, DQNAgent, PolicyNetwork
from camac_dra.models.base import BaseModel, class_path
from camac_dra.models.heuristics import HEURISTICS
from camac_dra.models.policy_loading import load_policy
from camac_dra.training import Trainer
from camac_dra.training.custom.overrides import find_environment_change
from camac_dra.training.environments import vector_factory
from camac_dra.training.evaluation.episodes import evaluate
from camac_dra.utils import ConfigLoader
from camac_dra.utils.errors import (
    CheckpointError,
    ConfigurationError,
    ModelError,
    OutputError,
    TrainingDivergedError,
)
from tests.process_state import process_state
from tests.training.custom_model import CustomModel

FEATURES = 64
LEVELS = 4
STEPS = 5  # per episode


@pytest.fixture
def settings(root: Path) -> dict[str, Any]:
    config = ConfigLoader.load_config(root / "rllib_configs" / "test.yaml")
    del config["model"]["type"]
    config["environment"].update(max_episode_length=STEPS)
    config["training"].update(
        num_envs=4, fragment_length=STEPS, batch_size=15, num_epochs=1, learning_rate_schedule="constant"
    )
    return config


def dqn(seed: int = 0, **options: Any) -> DQNAgent:
    return DQNAgent(FEATURES, LEVELS, hidden_sizes=(32,), seed=seed, **options)


def policy(**options: Any) -> PolicyNetwork:
    return PolicyNetwork(FEATURES, LEVELS, hidden_sizes=(16,), activation="tanh", seed=0, **options)


def normalizing() -> PolicyNetwork:
    return policy(normalize_observations=True, normalize_returns=True)


class OwnDQNAgent(DQNAgent):
    """A subclass with no overrides."""


def custom() -> CustomModel:
    torch.manual_seed(0)
    return CustomModel(FEATURES, LEVELS, hidden_sizes=(16,))


def attention() -> AttentionNetwork:
    return AttentionNetwork(FEATURES, 4, output_size=LEVELS, hidden_sizes=(16,), width=16, seed=0)


def linear() -> PolicyNetwork:
    return PolicyNetwork(FEATURES, LEVELS, hidden_sizes=(), seed=0)


MODELS = {
    "dqn": dqn,
    "linear": linear,
    "actor_critic": normalizing,
    "custom": custom,
    "attention": attention,
}


def trainer_of(settings: dict[str, Any], model: BaseModel) -> Trainer:
    return Trainer(Environment(settings["environment"]), model, settings)


def weights(model: torch.nn.Module) -> dict[str, torch.Tensor]:
    return {name: value.clone() for name, value in model.state_dict().items()}


def same(one: dict[str, torch.Tensor], other: dict[str, torch.Tensor]) -> bool:
    return all(torch.equal(value, other[name]) for name, value in one.items())


# Training


@pytest.mark.slow
@pytest.mark.parametrize("kind", MODELS)
def test_train_returns_per_episode_metrics_and_updates_the_model(settings: dict[str, Any], kind: str) -> None:
    model = MODELS[kind]()
    before = weights(model)
    trainer = trainer_of(settings, model)
    results = trainer.train(num_episodes=6, num_steps=4)
    names = {"dqn": "dqn", "actor_critic": "actor_critic", "linear": "actor_critic"}
    assert trainer.config.model.type == names.get(kind, class_path(type(model)))
    assert {"episode_rewards", "episode_losses", "success_rate", "jain", "learning_rate"} <= set(results)
    assert {len(values) for values in results.values()} == {6}  # two rounds of three environments
    assert np.isfinite([np.mean(values) for values in results.values()]).all()
    assert (trainer.episodes, trainer.env_steps) == (6, 6 * 4)
    assert not same(before, weights(model))
    assert trainer.metrics_tracker.series("training/episode_rewards") == results["episode_rewards"]
    one = trainer.train_episode()
    assert set(one) == set(results)
    assert (trainer.episodes, trainer.env_steps) == (7, 6 * 4 + STEPS)
    success = trainer.metrics_tracker.get_summary()["training/success_rate"]
    assert success == pytest.approx(np.mean([*results["success_rate"], one["success_rate"]]))


@pytest.mark.slow
@pytest.mark.parametrize("kind", MODELS)
def test_training_is_determined_by_the_seed(settings: dict[str, Any], kind: str) -> None:
    models = [MODELS[kind]() for _ in range(3)]
    played = []
    for model, seed in zip(models, (7, 7, 8), strict=True):
        settings["training"]["seed"] = seed
        played.append(trainer_of(settings, model).train(4))
    assert played[0] == played[1]
    assert same(weights(models[0]), weights(models[1]))
    assert played[0]["episode_rewards"] != played[2]["episode_rewards"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "learning"),
    [
        ("dqn", {"num_envs": 8, "batch_size": 160, "grad_clip": 10.0, "n_step": 3, "num_episodes": 160}),
        ("actor_critic", {"num_envs": 16, "batch_size": 320, "num_episodes": 240}),
    ],
)
def test_trainer_learns_the_small_problem(
    settings: dict[str, Any], kind: str, learning: dict[str, Any]
) -> None:
    """The trained model clearly beats the random policy on held-out episodes."""
    settings["environment"].update(max_episode_length=20)
    settings["training"].update(learning, fragment_length=20, num_epochs=4)
    settings["model"].update(gamma=0.9, learning_rate=0.002 if kind == "dqn" else 0.015)
    trainer = trainer_of(settings, MODELS[kind]())
    problem = trainer.env.core.config
    seed = trainer.config.training.evaluation_seed
    random = evaluate(HEURISTICS["random"](), problem, 20, seed).efficiency.mean()
    trainer.train(learning["num_episodes"])
    assert trainer.evaluate(20)["efficiency"] > random + 10.0


@pytest.mark.slow
def test_configured_optimizer_is_used(settings: dict[str, Any]) -> None:
    """SGD and Adam end up with different weights."""
    moved = []
    for optimizer in ("adam", "sgd"):
        settings["training"]["optimizer"] = optimizer
        model = dqn()
        trainer_of(settings, model).train(2)
        moved.append(weights(model))
    assert not same(*moved)


@pytest.mark.slow
def test_epsilon_and_learning_rate_follow_their_schedules(settings: dict[str, Any]) -> None:
    halved = 0.5 ** (1 / settings["environment"]["max_episode_length"])  # once per episode
    exploring = {"epsilon_decay": halved, "epsilon_end": 0.1}
    settings["training"].update(num_envs=1, learning_rate_schedule="linear", **exploring)
    settings["model"].update(type="dqn", learning_rate=0.01)
    trainer = trainer_of(settings, dqn())
    results = trainer.train(5)
    assert results["epsilon"] == pytest.approx([1.0, 0.5, 0.25, 0.125, 0.1])
    assert results["learning_rate"] == pytest.approx([0.01, 0.008, 0.006, 0.004, 0.002])
    assert trainer.train(2)["learning_rate"] == pytest.approx([0.01, 0.005])
    one = trainer.train_episode()
    assert one["learning_rate"] == pytest.approx(0.01 * (1 - 7 / settings["training"]["num_episodes"]))


@pytest.mark.slow
def test_early_stopping_ends_training_when_the_score_plateaus(settings: dict[str, Any]) -> None:
    settings["training"].update(early_stopping=True, evaluation_interval=1, early_stopping_patience=8)
    trainer = trainer_of(settings, dqn())
    trainer.score = lambda: 1.0  # type: ignore[method-assign]
    assert len(trainer.train(40)["episode_rewards"]) == 12  # 4 with the best score, then 8 with no gain
    settings["training"]["early_stopping"] = False
    assert len(trainer_of(settings, dqn()).train(16)["episode_rewards"]) == 16


def test_divergence_leaves_the_weights_finite(settings: dict[str, Any]) -> None:
    settings["model"]["learning_rate"] = 1e30
    settings["training"].update(grad_clip=None, optimizer="sgd")
    model = dqn(dueling=False)
    trainer = trainer_of(settings, model)
    with pytest.raises(TrainingDivergedError, match="must be finite"):
        trainer.train(40)
    assert all(torch.isfinite(value).all() for value in weights(model).values())


def test_dqn_agent_subclass_is_trained(settings: dict[str, Any]) -> None:
    model = OwnDQNAgent(FEATURES, LEVELS, hidden_sizes=(8,), seed=0)
    before = copy.deepcopy(model.online.state_dict())
    trainer_of(settings, model).train(2)
    assert any((value != before[name]).any() for name, value in model.online.state_dict().items())


def test_custom_reward_function_is_used(settings: dict[str, Any]) -> None:
    settings["environment"].update(reward_fn=lambda agent, allocation, resources: 1.0, credit="individual")
    results = trainer_of(settings, dqn()).train(2)
    assert results["episode_rewards"] == [3.0 * STEPS] * 2


def test_policy_loads_from_a_checkpoint_whose_reward_function_was_a_lambda(settings, tmp_path):
    settings["environment"].update(reward_fn=lambda agent, allocation, resources: 1.0)
    model = dqn()
    trainer_of(settings, model).save_checkpoint(tmp_path / "checkpoint")
    observation = np.linspace(0.0, 1.0, FEATURES)
    assert load_policy(tmp_path / "checkpoint").act(observation) == model.get_q_values(observation).argmax()


class Squashing(BaseModel):
    def __init__(self, input_size, output_size, squash):
        super().__init__(input_size, output_size, squash=squash)
        self.layer = torch.nn.Linear(input_size, output_size)
        self.squash = squash

    def forward(self, state):
        return self.layer(self.squash(state))


def test_model_with_a_lambda_option_is_trained(settings):
    model = Squashing(FEATURES, LEVELS, lambda state: state.tanh())
    before = weights(model)
    trainer_of(settings, model).train(2)
    assert not same(before, weights(model))


@pytest.mark.slow
def test_two_trainers_can_update_the_same_model(settings: dict[str, Any]) -> None:
    model = dqn()
    first = trainer_of(settings, model)
    second = trainer_of(settings, model)
    for trainer in (second, first, second):
        before = weights(model.online)
        trainer.train(2)
        assert not same(before, weights(model.online))


@pytest.mark.parametrize("kind", ["dqn", "actor_critic"])
def test_train_episode_reuses_its_environments(
    settings: dict[str, Any], kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Rebuilding the environments and networks would take longer than an episode."""
    model = MODELS[kind]()
    make = VectorEnvironment.__init__
    trainer = trainer_of(settings, model)
    constructions = []
    seen = []
    monkeypatch.setattr(
        VectorEnvironment, "__init__", lambda *a, **k: constructions.append(1) or make(*a, **k)
    )
    for episode in range(1, 5):
        before = weights(model)
        seen.append((trainer.train_episode()["episode_rewards"], len(constructions)))
        assert not same(weights(model), before)
        assert trainer.episodes == episode
        acting = trainer._algorithm.env_runner.policy.actors[0].inference_weights()
        assert same(acting, trainer._learner.policies["shared"].inference_weights())
    rewards, environments = zip(*seen, strict=True)
    assert len(set(rewards)) == 4
    assert len(set(environments)) == 1


# Evaluation


def test_training_and_evaluation_report_rewards_on_the_same_scale(settings: dict[str, Any]) -> None:
    """The credit-assigned rewards that agents learn from are on a different scale."""
    trainer = trainer_of(settings, dqn())
    results = trainer.train(4)
    assert results["episode_rewards"] == pytest.approx(results["efficiency"])
    assert results["credited_rewards"] != pytest.approx(results["efficiency"])
    evaluated = trainer.evaluate(4)
    assert evaluated["avg_reward"] == pytest.approx(evaluated["efficiency"])


@pytest.mark.slow
@pytest.mark.parametrize("kind", MODELS)
def test_evaluation_is_deterministic(settings: dict[str, Any], kind: str) -> None:
    trainer = trainer_of(settings, MODELS[kind]())
    metrics = trainer.evaluate(num_episodes=5)
    assert metrics == trainer.evaluate(num_episodes=5)
    assert 0.0 <= metrics["success_rate"] <= 1.0
    assert metrics["avg_reward"] == pytest.approx(metrics["efficiency"])
    assert trainer.metrics_tracker.get_summary()["evaluation/avg_reward"] == metrics["avg_reward"]
    assert trainer.episodes == 0


def test_evaluation_too_large_for_memory_is_rejected(settings: dict[str, Any]) -> None:
    with pytest.raises(ConfigurationError, match=r"num_episodes 1000000000: .* would need about .* GiB"):
        trainer_of(settings, dqn()).evaluate(10**9)


def test_evaluation_uses_the_greedy_actions(settings: dict[str, Any]) -> None:
    """A model whose greedy action requests nothing is never served."""
    model = dqn(dueling=False)
    with torch.no_grad():
        model.online.advantage.weight.zero_()
        model.online.advantage.bias.copy_(torch.tensor([1.0, 0.0, 0.0, 0.0]))
    assert trainer_of(settings, model).evaluate(3)["served"] == 0.0


@pytest.mark.parametrize("action_type", ["multi_discrete", "continuous"])
def test_multi_discrete_and_continuous_actions_are_supported(
    settings: dict[str, Any], action_type: str
) -> None:
    settings["environment"]["action_type"] = action_type
    env = Environment(settings["environment"])
    outputs = 2 * LEVELS if action_type == "multi_discrete" else 2
    model = PolicyNetwork(FEATURES, outputs, action_space=env.action_space, hidden_sizes=(8,), seed=0)
    trainer = Trainer(env, model, settings)
    trainer.train(2)
    assert np.isfinite(trainer.evaluate(2)["avg_reward"])


# Checkpoints


def test_save_checkpoint_overwrites_only_checkpoints(settings: dict[str, Any], tmp_path: Path) -> None:
    trainer = trainer_of(settings, dqn())
    trainer.save_checkpoint(tmp_path / "mine")
    trainer.save_checkpoint(tmp_path / "mine")
    (tmp_path / "thesis.txt").write_text("years of work")
    with pytest.raises(OutputError, match=r"refusing to replace .* non-checkpoint files: mine, th"):
        trainer.save_checkpoint(tmp_path)
    assert sorted(path.name for path in tmp_path.iterdir()) == ["mine", "thesis.txt"]


@pytest.mark.slow
@pytest.mark.parametrize("kind", MODELS)
def test_policy_loaded_from_a_checkpoint_acts_like_the_model(
    settings: dict[str, Any], kind: str, tmp_path: Path
) -> None:
    settings["model"]["recurrent_size"] = 8  # the model overrides the configured network settings
    trainer = trainer_of(settings, MODELS[kind]())
    trainer.train(2)
    trainer.save_checkpoint(tmp_path / "checkpoint")
    again = load_policy(tmp_path / "checkpoint")
    seed = trainer.config.training.evaluation_seed
    assert evaluate(again, trainer.config.held_out(), 3, seed).means() == trainer.evaluate(3)


@pytest.mark.slow
def test_ppo_resumes_bit_exactly(settings: dict[str, Any], tmp_path: Path) -> None:
    first = normalizing()
    second = normalizing()
    straight = trainer_of(settings, first)
    straight.train(3)
    straight.train_episode()
    straight.save_checkpoint(tmp_path / "checkpoint")
    resumed = trainer_of(settings, second)
    resumed.load_checkpoint(tmp_path / "checkpoint")
    assert same(weights(first), weights(second))
    assert (resumed.episodes, resumed.metrics_tracker.to_dict()) == (4, straight.metrics_tracker.to_dict())
    assert straight.train_episode() == resumed.train_episode()
    assert straight.train(4) == resumed.train(4)
    assert same(weights(first), weights(second))


@pytest.mark.slow
def test_dqn_resumes_with_its_replay_buffer(settings: dict[str, Any], tmp_path: Path) -> None:
    model = dqn()
    again = dqn(seed=1)
    trainer = trainer_of(settings, model)
    trainer.train(4)
    trainer.save_checkpoint(tmp_path / "checkpoint")
    trainer.save_checkpoint(tmp_path / "checkpoint")  # replaces the first
    resumed = trainer_of(settings, again)
    resumed.load_checkpoint(tmp_path / "checkpoint")
    assert same(weights(model), weights(again))
    assert resumed.episodes == 4
    assert resumed.train(2)["episode_rewards"] == trainer.train(2)["episode_rewards"]
    assert same(weights(model), weights(again))
    names = {path.name for path in (tmp_path / "checkpoint").iterdir()}
    assert {"model_weights.pt", "optimizer_state.pt", "config.yaml", "metrics.json"} <= names


@pytest.mark.slow
def test_incompatible_checkpoints_are_rejected_without_side_effects(
    settings: dict[str, Any], tmp_path: Path
) -> None:
    trainer_of(settings, dqn(dueling=False)).save_checkpoint(tmp_path / "other")
    trainer_of(settings, dqn()).save_checkpoint(tmp_path / "damaged")
    with (tmp_path / "damaged" / "model_weights.pt").open("r+b") as file:
        file.write(b"12345678")
    bigger = copy.deepcopy(settings)
    bigger["environment"]["num_agents"] = 5
    trainer_of(bigger, dqn()).save_checkpoint(tmp_path / "bigger")
    model = dqn()
    trainer = trainer_of(settings, model)
    before = weights(model)
    for name, match in {
        "other": "belongs to another model",
        "damaged": "model_weights.pt",
        "bigger": "belongs to another environment",
        "nowhere": "nowhere",
    }.items():
        with pytest.raises(CheckpointError, match=match):
            trainer.load_checkpoint(tmp_path / name)
    assert same(before, weights(model))


def test_checkpoint_of_another_optimizer_is_rejected_without_side_effects(
    settings: dict[str, Any], tmp_path: Path
) -> None:
    with_adam = trainer_of(settings, normalizing())
    with_adam.train(2)
    with_adam.save_checkpoint(tmp_path / "checkpoint")
    model = normalizing()
    trainer = trainer_of({**settings, "training": {**settings["training"], "optimizer": "sgd"}}, model)
    before = weights(model)
    with pytest.raises(CheckpointError, match=r"another kind of optimiser\. Set training\.optimizer"):
        trainer.load_checkpoint(tmp_path / "checkpoint")
    assert same(before, weights(model))


# Bad input


@pytest.mark.parametrize(
    ("change", "match"),
    [
        (
            {"environment": {"num_agents": 7}},
            r"does not match the env argument: .*num_agents is 3 in env but 7",
        ),
        (
            {"model": {"action_size": 4, "state_size": 70}},
            r"does not match the env argument: .*observation_size is 64 in env but 70",
        ),
        ({"model": {"gama": 0.9}}, "model.gama: is not a setting. Did you mean"),
    ],
)
def test_contradictory_or_unknown_settings_are_rejected(
    settings: dict[str, Any], change: dict[str, dict[str, Any]], match: str
) -> None:
    env = Environment(settings["environment"])
    for section, values in change.items():
        settings[section] = {**settings[section], **values}
    with pytest.raises(ConfigurationError, match=match):
        Trainer(env, dqn(), settings)


def test_empty_environment_section_is_ignored(settings: dict[str, Any]) -> None:
    """A YAML section with a heading but no entries loads as None."""
    env = Environment(settings["environment"])
    trainer = Trainer(env, dqn(), {**settings, "environment": None})
    assert trainer.config.environment.num_agents == env.core.num_agents == 3


def test_edges_added_to_the_environment_topology_are_used_in_training(settings: dict[str, Any]) -> None:
    settings["environment"].update(num_agents=5, topology="ring", observation_type="graph", max_neighbors=3)
    env = Environment(settings["environment"])
    env.topology.add_edge("agent_0", "agent_2", 0.5)
    features = env.observation_space.shape[1] - 1
    model = AttentionNetwork(features, 2, output_size=LEVELS, hidden_sizes=(8,), width=8, seed=0)
    trainer = Trainer(env, model, settings)
    played: Any = vector_factory(trainer.config)(2, 0)
    assert played.single_observation_space == env.observation_space
    assert played.topology.get_neighbors("agent_0") == ["agent_1", "agent_2", "agent_4"]
    assert trainer.evaluate(1)


@pytest.mark.slow
def test_weights_with_observation_statistics_must_be_loaded_before_creating_a_trainer(
    settings: dict[str, Any], tmp_path: Path
) -> None:
    env = Environment(settings["environment"])
    model = dqn(normalize_observations=True)
    trainer = Trainer(env, model, settings)
    trainer.train(4)
    trainer.save_checkpoint(tmp_path / "checkpoint")
    other = dqn(seed=1)
    early = Trainer(env, other, settings)
    other.load(tmp_path / "checkpoint" / "model_weights.pt")
    with pytest.raises(ModelError, match="Load weights before creating the Trainer"):
        early.evaluate(1)
    assert Trainer(env, other, settings).evaluate(2) == trainer.evaluate(2)


def test_configured_learning_rate_overrides_the_dqn_agents_rate(
    settings: dict[str, Any], caplog: pytest.LogCaptureFixture
) -> None:
    env = Environment(settings["environment"])
    model = dqn(learning_rate=0.02)
    assert Trainer(env, model, settings).train(1)["learning_rate"] == [0.02]
    assert "learning_rate" not in caplog.text
    settings["model"]["learning_rate"] = 0.003
    assert Trainer(env, model, settings).train(1)["learning_rate"] == [0.003]
    assert "model.learning_rate: 0.003 overrides the DQNAgent's own rate of 0.02" in caplog.text


def test_debug_log_covers_training_evaluation_and_saving(
    settings: dict[str, Any], caplog: pytest.LogCaptureFixture, tmp_path: Path
) -> None:
    caplog.set_level("DEBUG", "camac_dra")
    trainer = Trainer(Environment(settings["environment"]), dqn(), settings)
    trainer.train(1)
    trainer.evaluate(2)
    trainer.save_checkpoint(tmp_path / "saved")
    for message in ("Iteration: ", "2 episodes from seed", "Wrote the checkpoint"):
        assert message in caplog.text


def test_trainer_rejects_a_centralized_critic(settings: dict[str, Any]) -> None:
    settings["training"]["critic"] = "centralized"
    with pytest.raises(ConfigurationError, match=r"training\.critic: must be 'local' with a Trainer"):
        trainer_of(settings, custom())


def test_model_object_overrides_the_configured_type(settings: dict[str, Any]) -> None:
    settings["model"]["type"] = "actor_critic"
    assert trainer_of(settings, dqn()).config.model.type == "dqn"


def test_incompatible_models_are_rejected(settings: dict[str, Any]) -> None:
    with pytest.raises(ModelError, match="AttentionNetwork cannot be trained, because it has no output"):
        trainer_of(settings, AttentionNetwork(FEATURES))
    with pytest.raises(ModelError, match=r"of DQNAgent do not match the action space Discrete\(4\)"):
        trainer_of(settings, DQNAgent(FEATURES, 5))
    with pytest.raises(ModelError, match=r"have 64 features, but DQNAgent takes 60"):
        trainer_of(settings, DQNAgent(60, LEVELS))


@pytest.mark.parametrize("numbers", [(0, 5), (3, 0), (2.5, 5), (True, 5)])
def test_episode_and_step_counts_must_be_positive_integers(
    settings: dict[str, Any], numbers: tuple[Any, Any]
) -> None:
    trainer = trainer_of(settings, dqn())
    with pytest.raises(ConfigurationError, match="must be a whole number of at least 1, got"):
        trainer.train(*numbers)
    assert trainer.episodes == 0


def test_a_trainer_has_random_numbers_of_its_own(settings: dict[str, Any]) -> None:
    def noisy(agent: str, allocation: np.ndarray, resources: np.ndarray) -> float:
        return random.random()

    settings["environment"].update(reward_fn=noisy)
    results = []
    for _ in range(2):
        trainer = Trainer(Environment(settings), dqn(), settings)
        random.random()
        before = process_state()
        rewards = [trainer.train_episode()["episode_rewards"] for _ in range(2)]
        results.append([*rewards, trainer.evaluate(1)["avg_reward"], trainer.score()])
        assert process_state() == before
    assert results[0] == results[1]
    assert results[0][0] != results[0][1]


@pytest.mark.parametrize(
    "remove_demand",
    [
        lambda dynamics: setattr(dynamics, "_scale", 0.0 * dynamics._scale),
        lambda dynamics: dynamics._scale.fill(0),
    ],
)
def test_a_trainer_plays_the_changed_dynamics(settings: dict[str, Any], remove_demand: Any) -> None:
    env = Environment(settings)
    trainer = Trainer(env, dqn(), settings)
    assert trainer.train_episode()["episode_rewards"] != 0.0
    remove_demand(env.core.dynamics)
    assert trainer.train_episode()["episode_rewards"] == trainer.evaluate(1)["avg_reward"] == 0.0


@pytest.mark.parametrize("name", ["test", "edge", "job_shop"])
def test_only_a_change_of_the_dynamics_counts_and_not_their_episode(name: str) -> None:
    env = Environment(build_config(name))
    env.reset(seed=1)
    env.step({agent: env.action_space.sample() for agent in env.agent_ids})
    dynamics = env.core.dynamics
    before = dict(vars(dynamics))
    assert find_environment_change(env) is None
    assert all(getattr(dynamics, key) is value for key, value in before.items())
    dynamics.steps_per_day = 7
    assert find_environment_change(env) == "core.dynamics"
