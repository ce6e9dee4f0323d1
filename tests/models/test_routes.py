"""One checkpoint is one policy: every route takes the same actions, for drawn spaces, networks and episodes.

Each route plays the environment, which logs the episodes. `load_policy` then replays them by agent.
"""

from contextlib import closing
from copy import deepcopy
from dataclasses import dataclass, replace
from pathlib import Path

import numpy as np
import pytest
import torch
from ray.rllib.algorithms.ppo import PPOConfig

from camac_dra.config.config_loader import as_yaml, build_config
from camac_dra.environment.third_party import ThirdPartyFactory
from camac_dra.models import load_policy
from camac_dra.models.checkpoints import Checkpoint, read_checkpoint, write_checkpoint
from camac_dra.models.export.files import export_policy, onnxruntime
from camac_dra.models.policy_loading import load_policy_for
from camac_dra.models.team import PolicyMapping
from camac_dra.rllib import PPOArrays, network_spec, save_policies
from camac_dra.training.algorithm import build_algorithm
from camac_dra.training.algorithms.ppo import PPO
from camac_dra.training.environments import vector_factory
from camac_dra.training.evaluation.third_party.comparison import run_policy
from camac_dra.training.experiment import Experiment
from tests.deployment.test_third_party import deployed
from tests.models.drawn_environment import ACTIONS, AGENTS, EPISODES, OBSERVATIONS, Jobs, OwnNetwork
from tests.training.test_networks_of_all_kinds import assert_learning_sees_what_sampling_saw

pytestmark = [
    pytest.mark.slow,
    pytest.mark.filterwarnings("ignore:.*Overriding environment rllib-multi-agent-env"),
    pytest.mark.filterwarnings("ignore::DeprecationWarning"),  # RLlib's own
]
FRAGMENT = 7  # steps
NETWORKS = {
    "recurrent": {"hidden_sizes": [8], "recurrent_size": 6},
    "plain": {"hidden_sizes": [8]},
    "own": {"type": f"{OwnNetwork.__module__}.OwnNetwork"},
}


@dataclass(frozen=True)
class Case:
    seed: int
    observations: str
    actions: str
    network: str
    sharing: str
    reused: bool = True

    @classmethod
    def draw(cls, seed, **fixed):
        """Draw a case. Consecutive seeds take all action spaces in turn."""
        rng = np.random.default_rng(seed)
        drawn = cls(
            seed,
            observations=str(rng.choice(list(OBSERVATIONS))),
            actions=list(ACTIONS)[seed % len(ACTIONS)],
            network=str(rng.choice(list(NETWORKS), p=[0.7, 0.15, 0.15])),
            sharing=str(rng.choice(["shared", "per_agent"])),
        )
        return replace(drawn, **fixed)

    @property
    def env_config(self):
        lengths = (FRAGMENT // 2, 3 * FRAGMENT)
        return {
            "observations": self.observations,
            "actions": self.actions,
            "lengths": lengths,
            "reused": self.reused,
        }

    def __str__(self):
        return "-".join(map(str, vars(self).values()))


@pytest.fixture(autouse=True)
def _empty_log():
    EPISODES.clear()


def perturb(weights, seed):
    """Change weights in place, so that actions depend on the observations and on the hidden state."""
    generator = torch.Generator().manual_seed(seed)
    with torch.no_grad():
        for weight in weights:
            weight.add_(torch.randn(weight.shape, generator=generator), alpha=0.5)


def perturb_algorithm(algorithm, seed):
    """`perturb` the weights of an RLlib algorithm's learner and local env runner."""
    algorithm.learner_group.foreach_learner(
        lambda learner: perturb((w for module in learner.module.values() for w in module.parameters()), seed)
    )
    algorithm.env_runner.module.set_state(algorithm.learner_group.get_weights())


def assert_same_action(found, expected):
    if isinstance(expected, dict | tuple):
        assert len(found) == len(expected)
        for key in expected if isinstance(expected, dict) else range(len(expected)):
            assert_same_action(found[key], expected[key])
    else:
        np.testing.assert_allclose(found, expected, atol=1e-4)


def assert_replays(policy, episodes=None):
    """Assert that ``policy`` takes the logged actions, and return those episodes. The log is emptied."""
    episodes = episodes or [list(episode) for episode in EPISODES]
    EPISODES.clear()
    assert sum(map(len, episodes)) >= FRAGMENT
    for episode in episodes:
        policy.reset()
        for step in episode:
            for agent in step.done_before:
                policy.reset(agent)
            for agent, action in step.actions.items():
                assert_same_action(action, policy.act(step.observations[agent], agent))
    return episodes


def assert_stored_routes_agree(checkpoint: Path, folder: Path):
    """Assert that evaluate and deploy act like `load_policy`, and return the evaluation's episodes."""
    loaded = load_policy(checkpoint, trust=True)
    config = loaded.config.with_value("coordination.message_timeout", 60.0)
    policy = load_policy_for(checkpoint, config.environment, trust=True)
    EPISODES.clear()
    with deployed(config, policy, folder) as deployment:
        deployment.run(4 * FRAGMENT, lambda: False)
    assert_replays(loaded)
    run_policy(policy, ThirdPartyFactory.of(config.environment), 4, 0)
    return assert_replays(loaded)


class OnnxPolicy:
    """The exported files, used as the manual describes."""

    def __init__(self, files):
        self._files = {}
        self._states = {}
        for path, metadata in files.items():
            session = onnxruntime.InferenceSession(path)
            self._files |= {agent: (session, index) for index, agent in enumerate(metadata["agents"])}

    def reset(self, agent=None):
        self._states = {other: state for other, state in self._states.items() if agent not in (other, None)}

    def act(self, observation, agent):
        session, index = self._files[agent]
        given = {"agent": index, **self._states.get(agent, {})}
        if isinstance(observation, dict) and "action_mask" in observation:
            given["action_mask"] = observation["action_mask"]
            observation = observation["observation"]
        given |= flattened(observation, "observation")
        types = {"tensor(float)": np.float32, "tensor(int64)": np.int64, "tensor(bool)": bool}
        inputs = {
            port.name: np.array([given.get(port.name, np.zeros(port.shape[1:]))], types[port.type])
            for port in session.get_inputs()
        }
        names = [port.name for port in session.get_outputs()]
        outputs = {name: rows[0] for name, rows in zip(names, session.run(None, inputs), strict=True)}
        if "next_state" in outputs:
            self._states[agent] = {"state": outputs.pop("next_state")}
        return outputs


def flattened(value, name):
    """Return the leaves of nested dicts and tuples by their dotted names."""
    if not isinstance(value, dict | tuple):
        return {name: value}
    parts = value.items() if isinstance(value, dict) else enumerate(value)
    return {path: leaf for key, part in parts for path, leaf in flattened(part, f"{name}.{key}").items()}


def assert_export_agrees(checkpoint: Path, episodes, folder: Path):
    policy = OnnxPolicy(export_policy(load_policy(checkpoint, trust=True), folder / "policy.onnx"))
    for step in (step for episode in episodes for step in episode):
        step.actions = {agent: flattened(action, "action") for agent, action in step.actions.items()}
    assert_replays(policy, episodes)


class Greedy:
    """Makes a sampler take the most likely action of a distribution."""

    def __init__(self, distribution):
        self._distribution = distribution

    def sample(self, generator):
        actions = self._distribution.mode()
        return actions, self._distribution.log_prob(actions)


def config_of(case: Case, **training):
    """Return a run's configuration. Its limit cuts off the longer episodes."""
    environment = {"factory": f"{Jobs.__module__}.Jobs", "factory_options": {"config": case.env_config}}
    training |= {"num_envs": 3, "fragment_length": FRAGMENT, "policies": case.sharing, "seed": case.seed}
    return build_config(
        {"environment": environment, "model": NETWORKS[case.network], "training": training},
        {"environment.max_episode_length": 2 * FRAGMENT + 3},
    )


def sample_with_own_trainer(case: Case, folder: Path) -> Path:
    """Sample fragments, check that the learner recomputes their probabilities, and write a checkpoint."""
    config = config_of(case)
    factory = vector_factory(config)
    EPISODES.clear()  # of random play
    with closing(factory(1, 0)) as env:
        learner = PPO(config, PolicyMapping.of(env, case.sharing))
    perturb((weight for policy in learner.policies.values() for weight in policy.parameters()), case.seed)
    algorithm = build_algorithm(config, factory, learner=learner)
    sampler = algorithm.env_runner.policy
    distribution = sampler._distribution
    sampler._distribution = lambda *arguments: Greedy(distribution(*arguments))
    for _ in range(5):
        assert_learning_sees_what_sampling_saw(algorithm, algorithm.env_runner.sample())
    weights = {name: policy.inference_weights() for name, policy in learner.policies.items()}
    write_checkpoint(folder / "trained", Checkpoint(weights, {}, {}, as_yaml(config), {}, learner.team, 1, 1))
    return folder / "trained"


def sample_with_rllib(kind, case: Case, folder: Path) -> Path:
    """Sample fragments with RLlib's env runner, and write a checkpoint with `save_policies`."""
    names = dict.fromkeys(AGENTS, "shared") if case.sharing == "shared" else {a: a for a in AGENTS}
    algorithm = (
        kind()
        .environment(Jobs, env_config=case.env_config, disable_env_checking=True)
        .multi_agent(policies=set(names.values()), policy_mapping_fn=lambda agent, *_, **__: names[agent])
        .rl_module(rl_module_spec=network_spec(**NETWORKS[case.network]))
        .env_runners(num_env_runners=0, num_envs_per_env_runner=2)
        .debugging(seed=case.seed)
    ).build_algo()
    try:
        perturb_algorithm(algorithm, case.seed)
        save_policies(algorithm, folder / "trained")
        saved = read_checkpoint(folder / "trained")
        assert saved.action_mode == "sampled"
        write_checkpoint(folder / "trained", replace(saved, action_mode="most_likely"), replace=True)
        EPISODES.clear()
        for _ in range(8):
            algorithm.env_runner.sample(num_timesteps=2 * FRAGMENT, explore=False)
    finally:
        algorithm.stop()
    return folder / "trained"


@pytest.mark.parametrize("case", [Case.draw(seed) for seed in range(len(ACTIONS))], ids=str)
def test_own_trainer_and_the_stored_routes_take_the_same_actions(case, tmp_path):
    checkpoint = sample_with_own_trainer(case, tmp_path)
    assert_replays(load_policy(checkpoint, trust=True))
    assert_stored_routes_agree(checkpoint, tmp_path)


STOCK = {"reused": False, "observations": "vector", "network": "recurrent"}  # RLlib cannot reuse an id
RLLIB_CASES = [
    (PPOConfig, Case.draw(101, actions="masked", **STOCK)),
    (PPOConfig, Case.draw(102, actions="masked dict", **STOCK)),
    (PPOConfig, Case.draw(103, actions="box", **STOCK | {"observations": "grid", "network": "own"})),
    (PPOArrays, Case.draw(104, actions="dict", network="plain")),
    (PPOArrays, Case.draw(105, network="own")),
]


@pytest.mark.parametrize(
    ("kind", "case"), RLLIB_CASES, ids=lambda value: getattr(value, "__name__", str(value))
)
def test_rllib_and_the_stored_routes_take_the_same_actions(kind, case, tmp_path, ray_cluster):
    checkpoint = sample_with_rllib(kind, case, tmp_path)
    policy = load_policy(checkpoint, trust=True)
    assert policy.config.environment.factory_options == {"config": case.env_config}  # with its tuple
    assert_replays(policy)
    assert_stored_routes_agree(checkpoint, tmp_path)


def test_save_policies_names_bounds_that_rllib_has_ignored(tmp_path, ray_cluster, caplog):
    sample_with_rllib(PPOConfig, Case.draw(106, actions="unbounded", sharing="shared", **STOCK), tmp_path)
    assert "clips its actions to Box(" in caplog.text


def test_run_with_rllib_and_the_stored_routes_take_the_same_actions(tmp_path, ray_cluster):
    case = Case.draw(301, network="plain")
    config = config_of(case, trainer="rllib", output_dir=str(tmp_path), batch_size=16, num_epochs=1)
    with Experiment.start(config.with_value("model.learning_rate", 0.1)) as experiment:
        algorithm = experiment.algorithm
        algorithm.train()  # which also sets the observations' scaling
        weights = algorithm.get_training_state()["learner"]["weights"]
        EPISODES.clear()
        algorithm.rllib.env_runner.sample(num_episodes=6, explore=False)
        episodes = deepcopy(EPISODES)
    checkpoint = tmp_path / "trained"
    write_checkpoint(checkpoint, Checkpoint(weights, {}, {}, as_yaml(config), {}, algorithm.team, 1, 1))
    assert_replays(load_policy(checkpoint, trust=True), episodes)
    assert_stored_routes_agree(checkpoint, tmp_path)


@pytest.mark.parametrize(
    "case",
    [
        Case.draw(201, actions=name, network="recurrent", sharing="shared")
        for name in ("masked levels", "dict")
    ],
    ids=str,
)
def test_onnx_runtime_takes_the_actions_of_an_evaluation(case, tmp_path):
    checkpoint = sample_with_own_trainer(case, tmp_path)
    assert_export_agrees(checkpoint, assert_stored_routes_agree(checkpoint, tmp_path), tmp_path)
