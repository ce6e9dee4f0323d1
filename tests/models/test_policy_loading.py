"""Policies loaded from model files and checkpoints act like the saved ones, and do not need Ray."""

import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from gymnasium import spaces

from camac_dra.config.config_loader import as_yaml, build_config
from camac_dra.environment import VectorEnvironment
from camac_dra.models import AttentionNetwork, BaseModel, DQNAgent, PolicyNetwork, load_model, load_policy
from camac_dra.models.acting import JointPolicy
from camac_dra.models.checkpoints import Checkpoint, write_checkpoint
from camac_dra.models.policy_loading import RecordedPolicy, saved_config
from camac_dra.models.team import PolicyMapping
from camac_dra.training.algorithms.learner import learner_class
from camac_dra.training.evaluation.episodes import evaluate
from camac_dra.utils.errors import CheckpointError, ConfigurationError, ModelError

Saver = Callable[..., Path]


@pytest.fixture
def save(root: Path, tmp_path: Path) -> Saver:
    """Return a function that writes a checkpoint with perturbed weights and returns its folder."""

    def write(iteration: int = 1, score: float | None = None, **overrides: Any) -> Path:
        dotted = {name.replace("__", "."): value for name, value in overrides.items()}
        config = build_config(root / "rllib_configs" / "test.yaml", dotted)
        env = VectorEnvironment(config.environment)
        learner = learner_class(config.model.type)(config, PolicyMapping.of(env, config.training.policies))
        generator = torch.Generator().manual_seed(iteration)
        for policy in learner.policies.values():
            for tensor in policy.state_dict().values():
                tensor.add_(torch.rand(tensor.shape, generator=generator) - 0.5)
        path = tmp_path / "run" / "checkpoints" / f"iteration_{iteration:06d}"
        write_checkpoint(
            path,
            Checkpoint(
                weights={name: policy.state_dict() for name, policy in learner.policies.items()},
                optimizers={},
                state={},
                config=as_yaml(config),
                metrics={},
                team=learner.team,
                iteration=iteration,
                env_steps=0,
                score=score,
            ),
        )
        return path

    return write


def learner_of(folder: Path) -> Any:
    """Return an untrained learner for a checkpoint's configuration and policy mapping."""
    policy = load_policy(folder)
    return learner_class(policy.config.model.type)(policy.config, policy.team)


def observe(policy: JointPolicy, seed: int = 0) -> np.ndarray:
    shape = (len(policy.team.agent_ids), *policy.team.observation_shape)
    return np.random.default_rng(seed).normal(size=shape).astype(np.float32)


@pytest.mark.slow
@pytest.mark.parametrize(
    "kind",
    [
        {},
        {"training__policies": "per_agent"},
        {"environment__action_type": "continuous", "model__activation": "relu"},
        {"environment__action_type": "multi_discrete", "training__policies": "per_agent"},
        {"environment__observation_type": "graph", "training__normalize_observations": False},
    ],
    ids=str,
)
def test_acting_for_one_agent_gives_the_same_action_as_acting_for_all_agents(
    save: Saver, kind: dict[str, Any]
) -> None:
    policy = load_policy(save(**kind))
    assert policy.team is not None
    observations = observe(policy)
    expected = policy.actions(observations[None])[0]
    for agent_index, agent_id in enumerate(policy.team.agent_ids):
        action = policy.act(observations[agent_index], agent_id)
        np.testing.assert_allclose(action, expected[agent_index], rtol=1e-5)
        assert type(action) is int or not isinstance(policy.team.action_space, spaces.Discrete)


LOADED: dict[str, tuple[BaseModel, dict[str, Any]]] = {
    "dqn": (DQNAgent(64, 4, hidden_sizes=(16,)), {"model__type": "dqn"}),
    "dqn unscaled": (
        DQNAgent(64, 4, hidden_sizes=(16,), dueling=False, normalize_observations=True),
        {
            "model__type": "dqn",
            "model__dueling": False,
            "training__normalize_observations": False,
            "training__normalize_returns": False,
        },
    ),
    "actor_critic": (PolicyNetwork(64, 4, hidden_sizes=(16,)), {"model__activation": "elu"}),
    "continuous": (
        PolicyNetwork(64, 2, action_space=spaces.Box(0.0, 1.0, (2,)), hidden_sizes=(16,)),
        {"environment__action_type": "continuous", "training__normalize_returns": False},
    ),
    "attention": (
        AttentionNetwork(21, 4, output_size=4, width=64, hidden_sizes=(16,), activation="tanh"),
        {"model__type": "attention", "training__normalize_observations": False},
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("kind", LOADED)
@pytest.mark.parametrize("policies", ["shared", "per_agent"])
def test_standalone_models_can_load_weights_from_a_checkpoint(save: Saver, kind: str, policies: str) -> None:
    model, settings = LOADED[kind]
    folder = save(**settings, training__policies=policies)
    policy = load_policy(folder)
    agent = "agent_1"
    model.load(folder / "model_weights.pt", policy=None if policies == "shared" else agent)
    observations = 8.0 * np.concatenate([observe(policy, seed) for seed in range(40)])  # some are clipped
    observations[..., -1] = 1.0
    expected = np.array([policy.act(observation, agent) for observation in observations])
    with torch.no_grad():
        outputs = model.outputs(torch.from_numpy(observations))
    if kind == "continuous":
        np.testing.assert_allclose((outputs.clamp(-1.0, 1.0) + 1.0) / 2.0, expected, atol=1e-5)
    else:
        np.testing.assert_array_equal(outputs.argmax(1), expected)
        assert len(set(expected)) > 1
    again = folder.parent / "model.pt"
    model.save(again)
    np.testing.assert_array_equal(load_model(again).outputs(torch.from_numpy(observations)).detach(), outputs)


def test_loaded_dqn_model_outputs_q_values_in_the_original_reward_units(save: Saver) -> None:
    folder = save(model__type="dqn")
    weights = torch.load(folder / "model_weights.pt")["shared"]
    model = DQNAgent(64, 4, hidden_sizes=(16,))
    model.load(folder / "model_weights.pt")
    networks = learner_of(folder).policies["shared"]
    networks.load_state_dict(weights)
    states = torch.randn(5, 64)
    values = networks.return_scaler.to_returns(networks.valued(networks.scaled(states)))
    torch.testing.assert_close(model(states), values)
    assert model.update(states[0].numpy(), 1, 0.5, states[1].numpy(), False) >= 0.0


@pytest.mark.slow
@pytest.mark.parametrize(
    ("model", "settings", "match"),
    [
        (
            DQNAgent(64, 10),
            {"model__type": "dqn"},
            r"were trained with hidden_sizes=\[16\], action_size=4",
        ),
        (DQNAgent(64, 4), {}, "'actor_critic', but DQNAgent can only load weights of model.type dqn"),
        (
            DQNAgent(64, 4),
            {"model__type": "dqn", "training__policies": "per_agent"},
            "contains 3 policies. Select one",
        ),
        (
            DQNAgent(64, 8, hidden_sizes=(16,), dueling=False),
            {"model__type": "dqn", "model__dueling": False, "environment__action_type": "multi_discrete"},
            r"action_size=MultiDiscrete\(\[4 4\]\)",
        ),
        (PolicyNetwork(64, 4), {"model__recurrent_size": 8}, r"hidden_sizes=\[16\], recurrent_size=8"),
        (
            PolicyNetwork(64, 4, hidden_sizes=(16,)),
            {"training__critic": "centralized"},
            "critic='centralized'",
        ),
        (
            AttentionNetwork(21, 4, output_size=4, width=64, hidden_sizes=(16,), activation="tanh"),
            {"model__type": "attention"},
            "trained on normalised observations .* Use load_policy instead",
        ),
        (
            AttentionNetwork(21, 8, output_size=4, width=64, hidden_sizes=(16,), activation="relu"),
            {"model__type": "attention", "training__normalize_observations": False},
            "num_heads=4, activation='tanh'",
        ),
    ],
)
def test_incompatible_weights_are_rejected(
    save: Saver, model: BaseModel, settings: dict[str, Any], match: str
) -> None:
    before = {name: value.clone() for name, value in model.state_dict().items()}
    with pytest.raises(CheckpointError, match=match):
        model.load(save(**settings) / "model_weights.pt")
    for name, value in model.state_dict().items():
        assert torch.equal(value, before.pop(name))
    assert not before


def test_weights_file_requires_its_checkpoint_folder(save: Saver, tmp_path: Path) -> None:
    weights = save(model__type="dqn") / "model_weights.pt"
    shutil.copy(weights, tmp_path)
    with pytest.raises(CheckpointError, match="keep that file in its original checkpoint folder"):
        DQNAgent(64, 4, hidden_sizes=(16,)).load(tmp_path / weights.name)
    observation = observe(load_policy(weights))[0]
    assert load_policy(weights).act(observation) == load_policy(weights.parent).act(observation)


@pytest.mark.parametrize(
    ("action_type", "dtype", "parts"),
    [("discrete", np.int32, 0), ("multi_discrete", np.int32, 2), ("continuous", np.float32, 2)],
)
def test_recorded_actions_have_one_entry_per_step(
    save: Saver, action_type: str, dtype: Any, parts: int
) -> None:
    policy = RecordedPolicy(load_policy(save(environment__action_type=action_type)))
    assert policy.config is not None
    evaluate(policy, policy.config.environment, 3, seed=0)
    arrays = policy.trajectories()
    actions = arrays["/actions/agent_1"]
    assert actions.dtype == dtype
    assert actions.shape == ((60, parts) if parts else (60,))
    single = [name for name in arrays if name.startswith("/action_parts/")]
    if not parts:
        assert not single
        return
    assert len(single) == 3 * parts
    for column, resource in enumerate(("cpu", "memory")):
        part = arrays[f"/action_parts/{resource}/agent_1"]
        assert (part.shape, part.dtype) == ((60,), dtype)
        np.testing.assert_array_equal(part, actions[:, column])


@pytest.mark.slow
def test_run_folder_loads_the_best_checkpoint_or_else_the_latest(save: Saver) -> None:
    first = save(1)
    second = save(2)
    run = first.parent.parent
    observations = observe(load_policy(first))

    def actions_of(path: Path) -> list[int]:
        return load_policy(path).actions(observations[None])[0].tolist()

    first_actions = actions_of(first)
    second_actions = actions_of(second)
    assert actions_of(run) == second_actions != first_actions
    save(3, score=1.0)
    best_actions = actions_of(run)
    save(4)
    assert actions_of(run / "checkpoints") == best_actions not in (first_actions, second_actions)


def test_agent_id_is_required_only_for_per_agent_policies(save: Saver) -> None:
    shared = load_policy(save(1))
    per_agent = load_policy(save(2, training__policies="per_agent"))
    observation = observe(shared)[0]
    assert shared.act(observation) == shared.act(observation, "agent_0")
    with pytest.raises(ModelError, match=r"agent_id must be one of the \d+ agents .*got None"):
        per_agent.act(observation)
    with pytest.raises(ModelError, match=r"got 'agent_00'.*Did you mean 'agent_0'"):
        shared.act(observation, "agent_00")
    with pytest.raises(ModelError, match=r"observation must have shape \(\d+,\), got \(3,\)"):
        shared.act(np.zeros(3))


def test_damaged_checkpoints_are_rejected(save: Saver, tmp_path: Path) -> None:
    path = save()
    weights = path / "model_weights.pt"
    data = weights.read_bytes()
    weights.write_bytes(bytes([data[0] ^ 1]) + data[1:])
    with pytest.raises(CheckpointError, match="its SHA-256 is not that of the manifest"):
        load_policy(path)
    with pytest.raises(CheckpointError, match="is neither a checkpoint"):
        load_policy(tmp_path)
    with pytest.raises(CheckpointError, match="no such model file"):
        load_policy(tmp_path / "none")


def test_non_finite_observation_error_names_the_agent(save: Saver) -> None:
    policy = load_policy(save())
    observation = observe(policy)[1]
    observation[3] = np.nan
    with pytest.raises(ModelError, match=r"^observation of 'agent_1' must be finite, got nan at \[3\]$"):
        policy.act(observation, "agent_1")


def test_saved_config_loads_even_if_a_setting_does_not_apply_to_its_model_type() -> None:
    saved = "{model: {type: dqn}, training: {entropy_coeff: 0.2, num_envs: 3}}"
    config = saved_config(saved, "config.yaml")
    assert (config.training.entropy_coeff, config.training.num_envs) == (0.01, 3)
    acting = "{training: {entropy_coeff: 0.2}}"
    assert saved_config(acting, "config.yaml").training.entropy_coeff == 0.2
    with pytest.raises(ConfigurationError, match=r"training: must be"):
        saved_config("{model: {type: dqn}, training: 3}", "config.yaml")


# Model files


def test_model_files_load_as_policies(tmp_path: Path) -> None:
    path = tmp_path / "model.pt"
    state = np.random.default_rng(0).normal(size=6)
    agent = DQNAgent(6, 4, hidden_sizes=(8,))
    agent.save(path)
    assert load_policy(path).act(state) == agent.select_action(state)
    space = spaces.MultiDiscrete([4, 3])
    model = PolicyNetwork(6, 8, action_space=space)
    model.save(path)
    action = load_policy(path).act(state)
    assert space.contains(action)
    logits = model(torch.tensor(state, dtype=torch.float32)).unflatten(0, (2, 4))
    assert action.tolist() == [logits[0].argmax(), logits[1, :3].argmax()]


def test_models_without_action_scores_are_rejected(tmp_path: Path) -> None:
    AttentionNetwork(6, 3).save(tmp_path / "model.pt")
    with pytest.raises(CheckpointError, match=r"\w+ was saved without output_size, so it cannot select"):
        load_policy(tmp_path / "model.pt")


WITHOUT_RAY = """
import sys
sys.modules["ray"] = None  # importing it fails
import numpy as np
from camac_dra.models import load_policy
policy = load_policy({run!r})
action = policy.act(np.zeros(policy.team.observation_shape))
assert isinstance(action, int)
assert load_policy({model!r}).act(np.zeros(6)) in range(4)
"""


@pytest.mark.slow
def test_checkpoints_and_model_files_load_without_ray(save: Saver, tmp_path: Path) -> None:
    run = save().parent.parent
    DQNAgent(6, 4).save(tmp_path / "model.pt")
    code = WITHOUT_RAY.format(run=str(run), model=str(tmp_path / "model.pt"))
    subprocess.run([sys.executable, "-c", code], check=True, timeout=120)
