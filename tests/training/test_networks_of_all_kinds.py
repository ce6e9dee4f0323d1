"""Every network, critic and policy mapping trains, resumes bit-exactly and acts the same after loading."""

import shutil
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch

from camac_dra.config.schema import Config
from camac_dra.models.acting import JointPolicy
from camac_dra.models.policy_loading import load_policy
from camac_dra.training.algorithms.ppo import compute_targets, masked_column
from camac_dra.training.environments import vector_factory
from camac_dra.training.experiment import Experiment
from camac_dra.training.training_loop import Status
from camac_dra.utils.errors import ConfigurationError, ModelError
from tests.training.small_algorithms import same
from tests.training.small_runs import assert_same_training, resume, train

CUSTOM = "tests.training.custom_model.CustomModel"
GRAPH = {"observation_type": "graph", "topology": "ring"}
LEAVING = {"kind": "synthetic", "synthetic": {"leave_probability": 0.2, "join_probability": 0.3}}

FACTORED = {"environment": {"action_type": "multi_discrete"}, "training": {"factored_credit": True}}

KINDS: dict[str, dict[str, Any]] = {
    "policy_gradient": {"model": {"type": "policy_gradient"}},
    "attention": {"model": {"type": "attention", "num_heads": 2}, "environment": GRAPH},
    "gnn": {"model": {"type": "gnn", "num_heads": 2}, "environment": GRAPH},
    "gnn_mean": {"model": {"type": "gnn", "aggregation": "mean"}, "environment": GRAPH},
    "communication": {
        "model": {"type": "communication", "message_size": 3, "num_heads": 2},
        "environment": {**GRAPH, "message_delay": 1.0, "message_loss": 0.2},
    },
    "communication_centralized": {
        "model": {"type": "communication"},
        "environment": GRAPH,
        "training": {"critic": "centralized"},
    },
    "gru": {"model": {"recurrent_size": 6}},
    "gru_centralized": {"model": {"recurrent_size": 6}, "training": {"critic": "centralized"}},
    "custom": {"model": {"type": CUSTOM, "options": {"bias": 0.5}}},
    "centralized": {"training": {"critic": "centralized"}},
    "attention_centralized": {
        "model": {"type": "attention"},
        "environment": GRAPH,
        "training": {"critic": "centralized"},
    },
    "per_agent_gnn": {
        "model": {"type": "gnn"},
        "environment": GRAPH,
        "training": {"policies": "per_agent"},
    },
    "by_group": {
        "environment": {
            "constraints": {
                "groups": [
                    {"name": "left", "agents": [0], "limits": {"cpu": 40.0}},
                    {"name": "right", "agents": [1, 2, 3], "limits": {"cpu": 90.0}},
                ]
            }
        },
        "training": {"policies": "by_group"},
    },
    "factored_gru": {"model": {"recurrent_size": 6}, **FACTORED},
    "factored_centralized": {**FACTORED, "training": {"factored_credit": True, "critic": "centralized"}},
    "factored_custom": {"model": {"type": CUSTOM}, **FACTORED},
}


def config_of(kind: str, folder: Path, **training: Any) -> Config:
    sections = KINDS[kind]
    environment = {
        "num_agents": 4,
        "num_resources": 2,
        "resource_limits": {"cpu": 100.0},
        "max_episode_length": 12,
        "observation_size": 1,
        "action_size": 4,
        **sections.get("environment", {}),
    }
    model = {"hidden_sizes": [8], **sections.get("model", {})}
    given = {
        "num_episodes": 24,
        "num_envs": 4,
        "fragment_length": 8,
        "batch_size": 64,
        "evaluation_interval": None,
        "evaluation_episodes": 2,
        "checkpoint_interval": 2,
        "keep_checkpoints": 20,
        "output_dir": str(folder),
        **sections.get("training", {}),
        **training,
    }
    return Config.model_validate({"environment": environment, "model": model, "training": given})


@pytest.mark.slow
@pytest.mark.parametrize("kind", list(KINDS))
def test_saving_and_loading_preserves_the_behaviour_of_every_network_type(kind: str, tmp_path: Path) -> None:
    # Four iterations. A run of fewer than ten episodes plays no previews.
    config = config_of(kind, tmp_path / "runs", name="whole", num_episodes=9, num_epochs=1)
    with Experiment.start(config) as experiment:
        algorithm = experiment.algorithm
        untrained = algorithm.joint_policy()
        before = untrained.actors[0].inference_weights()
        assert experiment.train() is Status.COMPLETE
        trained = algorithm.joint_policy()
        assert same(untrained.actors[0].inference_weights(), before)  # the earlier snapshot is unchanged
        assert not same(trained.actors[0].inference_weights(), before)
        # The next fragment begins mid-episode, with a non-zero hidden state.
        assert_learning_sees_what_sampling_saw(algorithm, algorithm.env_runner.sample())
    whole = experiment.run.path
    assert_same_actions(trained, load_policy(whole), experiment.config)
    halfway = shutil.copytree(whole / "checkpoints" / "iteration_000002", tmp_path / "halfway")
    assert_same_training(whole, resume(halfway, training__name="rest")[1])


def assert_same_actions(one: JointPolicy, other: JointPolicy, config: Config) -> None:
    """Assert that both policies act identically over several steps, as their hidden states evolve."""
    env = vector_factory(config)(2, 5)
    observations = env.reset(5)
    one.action_mode = other.action_mode = "most_likely"
    for _ in range(4):
        actions = one.actions(observations)
        np.testing.assert_array_equal(actions, other.actions(observations))
        observations = env.step(actions).observations


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["factored_gru", "by_group"])
def test_training_batches_contain_only_active_agents(kind: str, tmp_path: Path) -> None:
    plain = config_of(kind, tmp_path, num_episodes=8).model_dump()
    config = Config.model_validate({**plain, "environment": {**plain["environment"], "dynamics": LEAVING}})
    with Experiment.start(config) as experiment:
        fragment = experiment.algorithm.env_runner.sample()
        columns = batches_of(experiment.algorithm, fragment)
        assert fragment.agent_steps < fragment.active.size
        rows = [masked_column(found, "advantages") for found in columns.values()]
        assert sum(len(one) for one in rows) == fragment.agent_steps
        for one in rows:  # centred for each component, and scaled together
            assert one.mean(0).abs().max() < 1e-5
            assert float(one.square().mean()) == pytest.approx(1.0, rel=1e-4)


def batches_of(algorithm: Any, fragment: Any) -> dict[str, Any]:
    """Return each policy's training batch, before returns are normalised."""
    learner = algorithm.learner
    return learner.build_batches([fragment])


def assert_learning_sees_what_sampling_saw(algorithm: Any, fragment: Any) -> None:
    for name, batch in batches_of(algorithm, fragment).items():
        with torch.no_grad():
            distribution, values = algorithm.learner.policies[name].evaluate(batch)
        found = distribution.log_prob(masked_column(batch, "actions"))
        torch.testing.assert_close(found, masked_column(batch, "log_probs"), rtol=1e-4, atol=1e-5)
        assert values.shape == found.shape == masked_column(batch, "advantages").shape


def naive_values(module: Any, fragment: Any) -> np.ndarray:
    """Compute values (T + 1, B, N) by stepping each agent of each environment separately."""
    steps, copies, agents = fragment.observations.shape[:3]
    values = np.zeros((steps, copies, agents), np.float32)
    for copy in range(copies):
        for agent in range(agents):
            memory = torch.from_numpy(fragment.memory[copy, agent][None])
            for t in range(steps):
                if t and fragment.done[t - 1, copy]:
                    memory = torch.zeros_like(memory)
                row = torch.from_numpy(fragment.observations[t, copy, agent][None])
                memory = module.step(row, memory)[1]
                values[t, copy, agent] = module.return_scaler.to_returns(module.value(memory)[:, 0])
    return values


@pytest.mark.slow
def test_recurrent_policy_trains_on_a_single_sequence(tmp_path: Path) -> None:
    one = {"num_envs": 1, "num_episodes": 2, "policies": "per_agent"}
    with Experiment.start(config_of("gru", tmp_path, **one)) as experiment:
        assert experiment.algorithm.train()["learners"]


@pytest.mark.slow
def test_recurrent_values_match_step_by_step_evaluation(tmp_path: Path) -> None:
    with Experiment.start(config_of("gru", tmp_path, num_episodes=8)) as experiment:
        assert experiment.train() is Status.COMPLETE
        algorithm = experiment.algorithm
        runner = algorithm.env_runner
        runner.sample()
        fragment = runner.sample()  # an episode ends in it
        assert fragment.done.any()
        assert np.abs(fragment.memory).max() > 0
        module = algorithm.learner.policies["shared"]
        columns = compute_targets(fragment, module, slice(None), 0.95, 0.9)
        values = (columns["targets"] - columns["advantages"]).t().unflatten(1, (4, 4))  # (T, B, N)
        with torch.no_grad():
            expected = naive_values(module, fragment)
        np.testing.assert_allclose(values, expected[:-1], rtol=1e-4, atol=1e-5)


def test_agents_in_a_group_share_one_policy(tmp_path: Path) -> None:
    with Experiment.start(config_of("by_group", tmp_path, num_episodes=4)) as experiment:
        team = experiment.algorithm.team
        assert team.policies == ("left", "right")
        assert team.assignment == (0, 1, 1, 1)


def test_one_policy_per_group_requires_at_least_two_agent_groups(tmp_path: Path) -> None:
    config = config_of("centralized", tmp_path, policies="by_group", critic="local")
    message = r"'by_group' needs at least two groups, but the 4 agents .*environment\.constraints\.num_groups"
    with pytest.raises(ConfigurationError, match=message):
        Experiment.start(config)
    assert not list(tmp_path.iterdir())


WRONG = {
    "WrongShape": r"WrongShape must map observations of shape .* to \(2, 4\), got \(2, 1\)",
    "Raises": r"Raises could not .* map .* outputs of shape \(2, 4\)\. .* raised KeyError: 'nothing here'",
    "NoTensor": r"NoTensor must map .* to \(2, 4\), got NoneType",
    "Unbuildable": r"Unbuildable could not .* must accept the sizes .* raised RuntimeError: no weights today",
}


@pytest.mark.parametrize("name", list(WRONG))
def test_broken_model_is_rejected_before_writing_files(name: str, tmp_path: Path) -> None:
    config = config_of("policy_gradient", tmp_path)
    model = config.model.model_copy(update={"type": f"tests.training.custom_model.{name}"})
    with pytest.raises(ModelError, match=WRONG[name]):
        Experiment.start(config.model_copy(update={"model": model}))
    assert not list(tmp_path.iterdir())


def test_unknown_model_options_are_rejected(tmp_path: Path) -> None:
    config = config_of("custom", tmp_path)
    model = config.model.model_copy(update={"options": {"width": 3}})
    with pytest.raises(ModelError, match=r"must accept .* model\.options .*'width': 3.* raised TypeError"):
        Experiment.start(config.model_copy(update={"model": model}))


@pytest.mark.slow
def test_model_with_unused_layers_can_be_trained(tmp_path: Path) -> None:
    config = config_of("policy_gradient", tmp_path, num_episodes=4)
    model = config.model.model_copy(update={"type": "tests.training.custom_model.Spare"})
    with Experiment.start(config.model_copy(update={"model": model})) as experiment:
        assert experiment.train() is Status.COMPLETE


@pytest.mark.slow
def test_recurrent_policy_requires_an_agent_id(tmp_path: Path) -> None:
    config = config_of("gru", tmp_path, num_episodes=4)
    _, run = train(config)
    policy = load_policy(run)
    observation = np.zeros(policy.team.observation_shape, np.float32)
    with pytest.raises(
        ModelError, match=r"agent_id must be one of the 4 agents \(agent_0, \.\.\.\), got None"
    ):
        policy.act(observation)
    assert policy.act(observation, "agent_1") in range(4)


def test_missing_model_class_is_rejected_before_writing_files(tmp_path: Path) -> None:
    config = config_of("custom", tmp_path)
    wrong = config.model.model_copy(update={"type": "tests.training.custom_model.Missing"})
    with pytest.raises(ConfigurationError, match=r"model\.type: cannot import 'tests.*Missing'"):
        Experiment.start(config.model_copy(update={"model": wrong}))
    assert not list(tmp_path.iterdir())
