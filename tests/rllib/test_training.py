"""Tests that RLlib's algorithms train the project's networks, and that saved policies act the same."""

import copy
import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from ray.rllib.core.columns import Columns

from camac_dra.environment import VectorEnvironment
from camac_dra.environment.vector_api import StepResult
from camac_dra.models import load_policy
from camac_dra.rllib import RLlibEnvironment, policies, save_policies
from camac_dra.run import main
from camac_dra.utils.errors import ConfigurationError
from tests.rllib.small import ENTITY_NETWORKS, KINDS, PROBLEM, small

pytestmark = [
    pytest.mark.filterwarnings("ignore:.*Overriding environment rllib-multi-agent-env"),
    pytest.mark.filterwarnings("ignore::DeprecationWarning"),  # RLlib's own
]
TRAINED: list[tuple[str, dict[str, Any]]] = [
    ("PPO", {"type": "attention", "sharing": "by_group"}),
    ("PPO", {"recurrent_size": 4}),
    ("APPO", {"type": "communication"}),
    ("IMPALA", {"sharing": "per_agent"}),
    ("DQN", {"type": "gnn"}),
    ("SAC", {}),
    ("PPOArrays", {"sharing": "by_group"}),
    ("APPOArrays", {"type": "gnn"}),
    ("IMPALAArrays", {}),
]
NETWORKS: list[dict[str, Any]] = [
    {},
    *({"type": kind} for kind in (*ENTITY_NETWORKS, "tests.rllib.small.Wide")),
    {"recurrent_size": 4},
]
# Every combination that docs/rllib.md lists as supported; run with --benchmark.
ALL_COMBINATIONS = [
    (name, {**network, "sharing": sharing})
    for name in KINDS
    for network in NETWORKS
    for sharing in ("shared", "by_group", "per_agent")
    if not network or (name != "SAC" and ("type" in network or name in ("PPO", "APPO", "IMPALA")))
]


@pytest.mark.parametrize(
    ("name", "settings"),
    [*TRAINED, *(pytest.param(*case, marks=pytest.mark.performance) for case in ALL_COMBINATIONS)],
    ids=lambda parameter: parameter if isinstance(parameter, str) else "-".join(map(str, parameter.values())),
)
def test_algorithm_trains_and_its_saved_policy_takes_the_same_actions(
    name: str, settings: dict[str, Any], ray_cluster: Any, tmp_path: Path
) -> None:
    algorithm = small(name, strategy="tests.rllib.small.smallest_first", **settings).build_algo()
    try:
        before = {key: value.copy() for key, value in algorithm.learner_group.get_weights().items()}
        for _ in range(3 if name.startswith(("APPO", "IMPALA")) else 2):  # these two learn with a delay
            result = algorithm.train()
        after = algorithm.learner_group.get_weights()
        save_policies(algorithm, tmp_path / "trained")
        modules = {policy: algorithm.get_module(policy) for policy in after}
    finally:
        algorithm.stop()
    for policy, weights in after.items():
        learned = [key for key in weights if key.endswith("weight") and "old" not in key]
        assert any(not np.array_equal(weights[key], before[policy][key]) for key in learned)

    conflicts = result["env_runners"]["conflicts"]
    assert 0.0 < conflicts["rate"] <= 1.0
    assert 0.0 < conflicts["fairness"] <= 1.0
    assert set(conflicts["gave_way"]) == {f"agent_{number}" for number in range(4)}
    assert 0.0 < max(conflicts["gave_way"].values()) <= 1.0

    policy = load_policy(tmp_path / "trained")
    policy.action_mode = "most_likely"
    assert policy.config is not None
    assert policy.config.training.normalize_observations  # as ObservationScaling had it
    assert policy.config.environment.mechanism == "tests.rllib.small.smallest_first"
    env = VectorEnvironment(policy.config.environment, num_envs=2)
    observations = env.reset(0)
    policy_actions = policy.actions(observations)
    assert policy.team is not None
    for name_, module in modules.items():
        agents = policy.team.members(name_)
        batch: dict[str, Any] = {Columns.OBS: torch.from_numpy(observations[:, agents]).flatten(0, 1)}
        if module.is_stateful():
            batch[Columns.OBS] = batch[Columns.OBS][:, None]
            batch[Columns.STATE_IN] = {
                key: value.expand(len(batch[Columns.OBS]), -1)
                for key, value in module.get_initial_state().items()
            }
        with torch.no_grad():
            outputs = module.forward_inference(batch)
        if Columns.ACTIONS in outputs:
            actions = outputs[Columns.ACTIONS]
        else:
            kind = module.get_inference_action_dist_cls()
            actions = kind.from_logits(outputs[Columns.ACTION_DIST_INPUTS]).to_deterministic().sample()
        expected = policy_actions[:, agents].reshape(-1, *policy_actions.shape[2:])
        if name == "SAC":  # squash to [-1, 1], then rescale to [0, 1]
            actions = (actions.tanh() + 1.0) / 2.0
        np.testing.assert_allclose(actions.reshape(expected.shape).numpy(), expected, atol=1e-6)


@pytest.mark.slow
def test_deployment_on_ten_processes_matches_evaluation(ray_cluster: Any, tmp_path: Path) -> None:
    problem = {"num_agents": 10, "max_episode_length": 30}
    config = small("PPOArrays", strategy="tests.rllib.small.smallest_first")
    config.debugging(seed=0)  # some initial weights request too little to cause a conflict
    algorithm = config.environment(env_config=problem).multi_agent(**policies(problem)).build_algo()
    try:
        algorithm.train()
        save_policies(algorithm, tmp_path / "trained")
    finally:
        algorithm.stop()
    common_options = [
        "--checkpoint",
        str(tmp_path / "trained"),
        "--trust",
        "--seed",
        "7",
        "--training.report",
        "false",
    ]
    evaluate_options = ["--episodes", "1", "--heuristics", "none", "--json", str(tmp_path / "evaluated.json")]
    assert main(["evaluate", *common_options, *evaluate_options]) == 0
    deploy_options = [
        "--agents_per_actor",
        "1",
        "--log",
        str(tmp_path / "log"),
        "--json",
        str(tmp_path / "deployed.json"),
    ]
    assert main(["deploy", *common_options, *deploy_options]) == 0
    evaluated, deployed = (
        json.loads((tmp_path / f"{n}.json").read_text()) for n in ("evaluated", "deployed")
    )
    (trained,) = (row["measures"] for row in evaluated["rows"] if row["name"] == "trained")
    for name in ("efficiency", "jain", "conflict_rate"):
        assert deployed["episodes"][0][name] == pytest.approx(trained[name], rel=1e-12)
    assert trained["conflict_rate"] > 0.0
    assert (deployed["over_capacity"], deployed["fallbacks"]) == (0, {})


@pytest.mark.slow
def test_saved_policy_has_the_trained_weights_when_sampling_runs_remotely(
    ray_cluster: Any, tmp_path: Path
) -> None:
    algorithm = small("IMPALAArrays").env_runners(num_env_runners=1).build_algo()
    try:
        first = algorithm.learner_group.get_weights()["shared"]["actor.output.weight"].copy()
        for _ in range(20):
            algorithm.train()
        save_policies(algorithm, tmp_path / "trained")
    finally:
        algorithm.stop()
    assert not np.array_equal(load_policy(tmp_path / "trained").actors[0].output.weight.detach(), first)


@pytest.mark.slow
def test_invalid_conflict_strategy_in_a_remote_runner_raises_an_error(ray_cluster: Any) -> None:
    config = small("PPO", strategy=lambda requests, capacity, groups: requests * 0.0 / requests)
    with pytest.raises(ConfigurationError, match=r"environment\.mechanism: .* finite grants .* got nan"):
        config.env_runners(num_env_runners=1).build_algo()


class PartlyInactiveCore(VectorEnvironment):
    """Agent 1 is active only in the last of three environments; in every other fragment no agent is."""

    steps = 0

    def step(self, actions: np.ndarray) -> StepResult:
        result = super().step(actions)
        self.steps = self.steps + 1
        active = result.active.copy()
        active[: self.num_envs // 2 + 1, 1] = False
        active &= self.steps // 5 % 2 == 0
        return replace(result, active=active)


class PartlyInactive(RLlibEnvironment):
    vectorized = PartlyInactiveCore


@pytest.mark.slow
@pytest.mark.parametrize("name", ["PPOArrays", "IMPALAArrays"])
def test_two_learners_keep_equal_weights_with_uneven_batches(name: str, ray_cluster: Any) -> None:
    """Covers an uneven split of environments, and an agent inactive in all environments of one learner."""
    config = small(name, "per_agent").environment(PartlyInactive)
    config.env_runners(num_envs_per_env_runner=3, num_env_runners=int(name == "PPOArrays"))
    config.learners(num_learners=2, num_gpus_per_learner=0)
    algorithm = config.build_algo()
    try:
        algorithm.train()
        algorithm.train()
        outputs = algorithm.learner_group.foreach_learner(
            lambda learner: learner.get_state(components="rl_module")["rl_module"]["agent_1"]
        )
        first, second = (result.get() for result in outputs)
    finally:
        algorithm.stop()
    assert first["actor.observation_scaler.limit"] == 10.0
    for key, value in first.items():
        assert np.isfinite(value).all()
        np.testing.assert_array_equal(value, second[key], err_msg=key)


@pytest.mark.parametrize("name", ["PPOArrays", "IMPALAArrays"])
def test_policy_is_not_updated_while_its_agent_is_inactive(name: str, ray_cluster: Any) -> None:
    algorithm = (
        small(name, "per_agent")
        .environment(PartlyInactive)
        .env_runners(num_envs_per_env_runner=1)
        .build_algo()
    )
    try:
        before = copy.deepcopy(algorithm.learner_group.get_weights())
        for _ in range(4):
            algorithm.train()
        after = algorithm.learner_group.get_weights()
    finally:
        algorithm.stop()
    moved = {
        policy
        for policy, weights in after.items()
        if any(
            not np.array_equal(weights[key], before[policy][key]) for key in weights if "scaler" not in key
        )
    }
    assert moved == {"agent_0", "agent_2", "agent_3"}


def test_rllib_evaluation_uses_the_same_conflict_resolution(ray_cluster: Any) -> None:
    config = small("PPOArrays", strategy="equal")
    config.evaluation(evaluation_interval=1, evaluation_duration=4, evaluation_num_env_runners=0)
    algorithm = config.build_algo()
    try:
        result = algorithm.train()
        core = algorithm.eval_env_runner.env.core
    finally:
        algorithm.stop()
    assert core.config.mechanism == "equal"
    assert core.config.num_agents == PROBLEM["num_agents"]
    assert "rate" in result["evaluation"]["env_runners"]["conflicts"]
