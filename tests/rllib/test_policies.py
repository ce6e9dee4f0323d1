"""Tests that `save_policies` either reproduces the algorithm's actions or names the unsupported setting."""

import sys
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from gymnasium import Wrapper
from ray.rllib.algorithms.algorithm import Algorithm
from ray.rllib.algorithms.algorithm_config import AlgorithmConfig
from ray.rllib.callbacks.callbacks import RLlibCallback
from ray.rllib.connectors.connector_v2 import ConnectorV2
from ray.rllib.connectors.env_to_module import FlattenObservations, MeanStdFilter
from ray.rllib.core.rl_module.multi_rl_module import MultiRLModuleSpec
from ray.rllib.core.rl_module.rl_module import RLModuleSpec
from ray.rllib.env.multi_agent_env_runner import MultiAgentEnvRunner
from ray.tune import register_env

from camac_dra.config.config_loader import import_callable
from camac_dra.environment import VectorEnvironment
from camac_dra.environment.vector_api import StepResult
from camac_dra.models import load_policy
from camac_dra.rllib import ObservationScaling, RLlibEnvironment, network_spec, save_policies
from camac_dra.rllib.module_parts import NETWORK
from camac_dra.rllib.modules import NetworkModule
from camac_dra.utils.errors import ConfigurationError
from tests.rllib.small import Wide, small

pytestmark = [
    pytest.mark.filterwarnings("ignore:.*Overriding environment rllib-multi-agent-env"),
    pytest.mark.filterwarnings("ignore::DeprecationWarning"),  # RLlib's own
]
Build = Callable[[AlgorithmConfig], Algorithm]


@pytest.fixture
def build(ray_cluster: Any) -> Iterator[Build]:
    built = []

    def make(config: AlgorithmConfig) -> Algorithm:
        built.append(config.build_algo())
        return built[-1]

    yield make
    for algorithm in built:
        algorithm.stop()


def unscaled(name: str = "PPO", **model: Any) -> AlgorithmConfig:
    return small(name, **model).callbacks(RLlibCallback).debugging(seed=0)


def continuous(name: str = "PPO", **model: Any) -> AlgorithmConfig:
    return unscaled(name, **model).environment(env_config={"action_type": "continuous"})


def raw_actions(config: AlgorithmConfig) -> AlgorithmConfig:
    return config.environment(normalize_actions=False, clip_actions=True)


def filtered(config: AlgorithmConfig, kind: type = MeanStdFilter, **options: Any) -> AlgorithmConfig:
    return config.env_runners(env_to_module_connector=lambda *_: kind(multi_agent=True, **options))


def sample_greedily(runner: Any) -> list[tuple[np.ndarray, np.ndarray]]:
    """Sample without exploration; return the observations (B, N, ...) and the environment's actions."""
    for connector in runner._env_to_module.connectors:
        connector._update_stats = False
    core = runner.env.unwrapped.envs[0].unwrapped.core
    step = core.step
    steps = []

    def watched(actions: np.ndarray) -> StepResult:
        steps.append((core.observations.copy(), actions))
        return step(actions)

    core.step = watched
    runner.sample(num_episodes=8, explore=False)
    return steps


def assert_checkpoint_matches(algorithm: Algorithm, path: Path) -> None:
    save_policies(algorithm, path)
    policy = load_policy(path)
    policy.action_mode = "most_likely"
    group = algorithm.env_runner_group
    steps = group.foreach_env_runner(sample_greedily, local_env_runner=not group.num_remote_env_runners())[0]
    assert steps
    for observations, actions in steps:
        np.testing.assert_allclose(policy.actions(observations.copy()), actions, atol=1e-5)


class Shaped(RLlibEnvironment):
    def step(self, action_dict: dict[Any, Any]) -> Any:
        observations, rewards, *rest = super().step(action_dict)
        return observations, {agent: 2.0 * reward for agent, reward in rewards.items()}, *rest


class Doubled(RLlibEnvironment):
    def step(self, action_dict: dict[Any, Any]) -> Any:
        observations, *rest = super().step(action_dict)
        return {agent: 2.0 * seen for agent, seen in observations.items()}, *rest


class Halved(Wrapper):
    def step(self, action: Any) -> Any:
        return self.env.step({agent: level // 2 for agent, level in action.items()})


class ShiftedCore(VectorEnvironment):
    def step(self, actions: np.ndarray) -> StepResult:
        result = super().step(actions)
        return replace(result, observations=result.observations + 1.0)


class Shifted(RLlibEnvironment):
    vectorized = ShiftedCore


class CustomConnector(ConnectorV2):
    def __call__(self, *, batch: Any, **kwargs: Any) -> Any:
        return batch


class CustomFilter(MeanStdFilter):
    pass


class CustomRunner(MultiAgentEnvRunner):
    pass


class CustomModule(NetworkModule):
    pass


def wrapped() -> AlgorithmConfig:
    register_env("halved", lambda problem: Halved(RLlibEnvironment(problem)))
    return unscaled().environment("halved")


def two_networks() -> AlgorithmConfig:
    specs = {
        f"agent_{n}": network_spec(hidden_sizes=[8], activation="relu" if n else "tanh") for n in range(4)
    }
    config = unscaled(sharing="per_agent")
    return config.rl_module(rl_module_spec=MultiRLModuleSpec(rl_module_specs=specs))


def alternating_policies() -> AlgorithmConfig:
    turns = iter("aab" * 1000)
    return unscaled().multi_agent(policies={"a", "b"}, policy_mapping_fn=lambda *_, **__: next(turns))


SAVED: dict[str, Callable[[], AlgorithmConfig]] = {
    "filter": lambda: filtered(continuous()),
    "filter without centring": lambda: filtered(continuous(sharing="by_group"), de_mean_to_zero=False),
    "raw actions": lambda: raw_actions(continuous()),
    "raw actions with arrays": lambda: raw_actions(continuous("PPOArrays")),
    "flattened": lambda: filtered(
        unscaled().environment(env_config={"observation_type": "graph"}), FlattenObservations
    ),
    "shaped rewards": lambda: continuous().environment(Shaped),
    "dueling": lambda: unscaled("DQN").training(dueling=True),
}


@pytest.mark.slow
@pytest.mark.parametrize("case", SAVED)
def test_saved_policy_takes_the_same_actions_as_the_algorithm(
    case: str, build: Build, tmp_path: Path
) -> None:
    algorithm = build(SAVED[case]())
    algorithm.train()
    assert_checkpoint_matches(algorithm, tmp_path / "saved")
    assert ("sampled" in load_policy(tmp_path / "saved").action_modes) == (case != "dueling")


@pytest.mark.slow
def test_saving_a_policy_rescales_its_standard_deviation_if_actions_are_unnormalised(
    build: Build, tmp_path: Path
) -> None:
    algorithm = build(raw_actions(continuous()))
    save_policies(algorithm, tmp_path / "saved")
    saved = load_policy(tmp_path / "saved").actors[0].log_std.exp()
    # The range [-1, 1] is twice as wide as [0, 1].
    torch.testing.assert_close(saved, 2.0 * algorithm.get_module("shared").actor.log_std.exp())


REJECTED: dict[str, Callable[[], AlgorithmConfig]] = {
    r"env_to_module_connector: .* connectors: CustomConnector\.": lambda: unscaled().env_runners(
        env_to_module_connector=lambda *_: CustomConnector()
    ),
    r"module_to_env_connector: .* connectors: CustomConnector\.": lambda: unscaled().env_runners(
        module_to_env_connector=lambda *_: CustomConnector()
    ),
    r"env_to_module_connector: .* connectors: CustomFilter\.": lambda: filtered(unscaled(), CustomFilter),
    "add_default_connectors_to_module_to_env_pipeline": lambda: unscaled().env_runners(
        add_default_connectors_to_module_to_env_pipeline=False
    ),
    "clip_by_value must be 10": lambda: filtered(unscaled(), clip_by_value=5.0),
    "MeanStdFilter: .* one input row per entity": lambda: filtered(unscaled(type="attention")),
    "FlattenObservations": lambda: filtered(
        unscaled(type=Wide).environment(env_config={"observation_type": "graph"}), FlattenObservations
    ),
    "normalize_actions: .* SAC": lambda: raw_actions(unscaled("SAC")),
    "normalize_actions: .* custom network class": lambda: raw_actions(continuous(type=Wide)),
    "Doubled modifies the observations": lambda: unscaled().environment(Doubled),
    "ShiftedCore modifies the observations": lambda: unscaled("PPOArrays").environment(Shifted),
    "Halved modifies the actions": wrapped,
    "env_runner_cls: .* CustomRunner": lambda: unscaled().env_runners(env_runner_cls=CustomRunner),
    "rl_module_spec: .* CustomModule": lambda: unscaled().rl_module(
        rl_module_spec=RLModuleSpec(CustomModule, model_config={"network": {}})
    ),
    "rl_module_spec: .* must use the same network": two_networks,
    "policy_mapping_fn: .* same policy": alternating_policies,
}


@pytest.mark.slow
@pytest.mark.parametrize("message", REJECTED)
def test_save_policies_rejects_unsupported_setups(message: str, build: Build, tmp_path: Path) -> None:
    algorithm = build(REJECTED[message]().env_runners(num_envs_per_env_runner=1))
    with pytest.raises(ConfigurationError, match=message):
        save_policies(algorithm, tmp_path / "saved")
    assert not (tmp_path / "saved").exists()


@pytest.mark.slow
def test_double_observation_scaling_is_rejected(build: Build, tmp_path: Path) -> None:
    algorithm = build(filtered(unscaled()).callbacks(ObservationScaling))
    algorithm.train()
    with pytest.raises(ConfigurationError, match=r"MeanStdFilter: .* ObservationScaling"):
        save_policies(algorithm, tmp_path / "saved")


@pytest.mark.slow
def test_policy_with_a_network_class_defined_in_a_script_can_be_saved(
    build: Build, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    kind = type("InScript", (Wide,), {"__module__": "__main__"})
    with monkeypatch.context() as patch:
        patch.setattr(sys.modules["__main__"], "InScript", kind, raising=False)
        algorithm = build(filtered(continuous(type=kind)).env_runners(num_env_runners=1))
        algorithm.train()
        assert_checkpoint_matches(algorithm, tmp_path / "saved")
    with pytest.raises(
        ConfigurationError, match=r"model\.type: cannot import __main__\.InScript, .* in a script"
    ):
        load_policy(tmp_path / "saved", trust=True)


def test_network_spec_keeps_a_local_class() -> None:
    class Local(Wide):
        pass

    assert import_callable(network_spec(type=Local).model_config[NETWORK]["type"], "model.type") is Local


def test_network_spec_warns_about_an_option_that_cannot_be_saved(caplog: pytest.LogCaptureFixture) -> None:
    network_spec(type=Wide, options={"squash": lambda x: x})
    assert "save_policies will not be able to save this network: model.options.squash" in caplog.text
