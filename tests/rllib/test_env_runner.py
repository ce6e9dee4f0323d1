"""Tests of env runner callbacks and metrics, run in-process without an algorithm."""

import weakref
from functools import partial
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest
from gymnasium import spaces
from ray.rllib.callbacks.callbacks import RLlibCallback
from ray.rllib.core.columns import Columns
from ray.rllib.core.rl_module.rl_module import RLModuleSpec
from ray.rllib.env.multi_agent_env import MultiAgentEnv
from ray.rllib.env.multi_agent_env_runner import MultiAgentEnvRunner

from camac_dra.environment import ThirdPartyVectorEnvironment, VectorEnvironment
from camac_dra.environment.vector_api import StepResult
from camac_dra.rllib import ConflictResolution, ObservationScaling, RLlibEnvironment, network_spec
from camac_dra.rllib.env_runner import ArrayEnvRunner
from camac_dra.rllib.episodes import ACTIVE, MASK
from camac_dra.utils.errors import CapabilityError, ConfigurationError
from tests.rllib.small import KINDS, small
from tests.training.foreign_environments import Forbidding

pytestmark = pytest.mark.filterwarnings("ignore:.*Overriding environment rllib-multi-agent-env")


def mean(metric: Any) -> float:
    """Return the value of an RLlib metric."""
    return float(metric.peek())


@pytest.mark.slow
@pytest.mark.parametrize(("name", "kind"), [("PPO", MultiAgentEnvRunner), ("PPOArrays", ArrayEnvRunner)])
def test_both_env_runners_report_the_same_metrics(name: str, kind: type[MultiAgentEnvRunner]) -> None:
    """Both the metric names and their values are checked."""
    runner = kind(config=small(name))
    try:
        runner.sample(num_episodes=4)
        metrics = runner.get_metrics()
    finally:
        runner.stop()
    agents = {f"agent_{number}" for number in range(4)}
    assert set(metrics["conflicts"]["gave_way"]) == agents
    assert set(metrics["agent_episode_returns_mean"]) == agents
    assert 0.0 <= mean(metrics["conflicts"]["rate"]) <= 1.0
    assert mean(metrics["episode_len_mean"]) == 5
    assert mean(metrics["num_episodes"]) == 4
    assert mean(metrics["num_env_steps_sampled"]) == 20
    assert mean(metrics["num_module_steps_sampled"]["shared"]) == 80
    returns = [mean(metrics["agent_episode_returns_mean"][agent]) for agent in agents]
    assert sum(returns) == pytest.approx(mean(metrics["episode_return_mean"]), rel=1e-5)


@pytest.mark.slow
def test_callbacks_see_requests_and_grants_per_agent() -> None:
    recorded = []

    class Watching(RLlibCallback):
        def on_episode_step(self, *, episode: Any, **kwargs: Any) -> None:
            recorded.append(episode.get_infos(-1))

    runner = MultiAgentEnvRunner(config=small("PPO").callbacks(Watching))
    try:
        runner.sample(num_episodes=1)
    finally:
        runner.stop()
    assert set(recorded[0]) == {f"agent_{number}" for number in range(4)}
    for infos in recorded:
        for info in infos.values():
            assert (info["granted"] <= info["requested"] + 1e-9).all()
            assert info["demand"].shape == (5,)


class Masked:
    """A third-party environment with invalid actions."""

    @staticmethod
    def vectorized(config: dict[str, Any], num_envs: int, seed: int) -> ThirdPartyVectorEnvironment:
        return ThirdPartyVectorEnvironment(Forbidding, num_envs, seed)


@pytest.mark.slow
def test_array_runner_records_and_respects_action_masks() -> None:
    config = small("PPOArrays").environment(Masked).callbacks(RLlibCallback)
    config.multi_agent(policies={"all"}, policy_mapping_fn=lambda *_, **__: "all")
    runner = ArrayEnvRunner(config=config)
    try:
        (episodes,) = runner.sample(num_timesteps=200)
    finally:
        runner.stop()
    active = episodes.columns[ACTIVE]
    masks = episodes.columns[MASK][active]
    actions = episodes.columns[Columns.ACTIONS][active]
    assert not masks.all()
    assert masks[np.arange(len(actions)), actions].all()


@pytest.mark.slow
@pytest.mark.parametrize("normalised", [True, False])
def test_actions_are_rescaled_only_if_normalize_actions_is_set(
    normalised: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The environment takes actions in [0, 1]; network outputs are mapped from [-1, 1] only if normalised."""
    env_actions = []
    step = VectorEnvironment.step

    def watched(env: VectorEnvironment, actions: np.ndarray) -> StepResult:
        env_actions.append(actions)
        return step(env, actions)

    monkeypatch.setattr(VectorEnvironment, "step", watched)
    config = small("PPOArrays").environment(normalize_actions=normalised, clip_actions=True)
    config.env_config["action_type"] = "continuous"
    runner = ArrayEnvRunner(config=config)
    (episodes,) = runner.sample(num_timesteps=4)
    runner.stop()
    policy_actions = episodes.columns[Columns.ACTIONS]
    expected = np.clip((policy_actions + 1.0) / 2.0 if normalised else policy_actions, 0.0, 1.0)
    np.testing.assert_allclose(np.stack(env_actions), expected, atol=1e-6)


@pytest.mark.slow
def test_step_info_is_freed_during_sampling(monkeypatch: pytest.MonkeyPatch) -> None:
    """A step's info arrays take many times the memory of the data sent to the learner."""
    references = []
    live_counts = []
    step = VectorEnvironment.step

    def watched(env: VectorEnvironment, actions: np.ndarray) -> StepResult:
        result = step(env, actions)
        references.append(weakref.ref(result.info["load"]))
        live_counts.append(sum(each() is not None for each in references))
        return result

    monkeypatch.setattr(VectorEnvironment, "step", watched)
    runner = ArrayEnvRunner(config=small("PPOArrays"))
    runner.sample(num_timesteps=10 * 4 * 4)
    runner.stop()
    assert len(live_counts) == 10
    assert max(live_counts) <= 3


@pytest.mark.slow
def test_on_environment_created_receives_the_env_context() -> None:
    recorded = []
    config = small("PPOArrays").callbacks(
        on_environment_created=lambda *, env_context, **_: recorded.append(env_context)
    )
    ArrayEnvRunner(config=config, worker_index=2).stop()
    assert (recorded[0].worker_index, recorded[0]["num_agents"]) == (2, 4)


class CustomStep(RLlibEnvironment):
    """An environment that overrides ``step`` but not ``vectorized``."""

    def step(self, action_dict: Any) -> Any:
        """Do nothing; the array env runner never calls this method."""


class StepCallback(RLlibCallback):
    """A callback with a per-step hook."""

    def on_episode_step(self, **kwargs: Any) -> None:
        """Do nothing; the array env runner never calls this method."""


@pytest.mark.parametrize(
    ("change", "message"),
    [
        (
            lambda c: c.callbacks(partial(StepCallback)),
            r"callbacks: on_episode_step is never called with PPOArrays",
        ),
        (lambda c: c.callbacks(on_episode_start=print), r"callbacks: on_episode_start is never called"),
        (
            lambda c: c.env_runners(env_to_module_connector=lambda *_: None),
            r"env_to_module_connector: PPOArrays does not call connectors\. .* use PPOConfig",
        ),
        (lambda c: c.environment("CartPole-v1"), r"environment: PPOArrays needs a class with a vectorized"),
        (
            lambda c: c.environment(CustomStep),
            r"environment: CustomStep\.step is never called with PPOArrays",
        ),
        (
            lambda c: c.learners(num_learners=5).env_runners(num_env_runners=1),
            r"num_learners: must be at most the number of environments, 4 .* got 5",
        ),
        (lambda c: c.callbacks(lambda: StepCallback()), r"callbacks: on_episode_step is never"),  # noqa: PLW0108
        (
            lambda c: c.learners(num_learners=2).training(minibatch_size=None),
            r"minibatch_size: cannot be None with 2 learners",
        ),
        (
            lambda c: c.rl_module(rl_module_spec=network_spec(recurrent_size=4)),
            r"model\.recurrent_size: PPOArrays, .* do not support recurrent networks",
        ),
    ],
)
def test_array_config_rejects_unsupported_settings(change: Any, message: str) -> None:
    config = small("PPOArrays")
    change(config)
    with pytest.raises(ConfigurationError, match=message):
        config.validate()


def test_batch_with_fewer_fragments_than_learners_is_rejected() -> None:
    config = small("IMPALAArrays").learners(num_learners=2).env_runners(num_envs_per_env_runner=8)
    with pytest.raises(
        ConfigurationError, match=r"train_batch_size_per_learner: must be at least 40 .* got 20"
    ):
        config.validate()


@pytest.mark.parametrize(
    ("mapping", "message"),
    [
        (lambda agent, episode: "other", r"must return one of the policies \['shared'\], got 'other'"),
        (lambda agent, episode: episode.get_infos(), r"failed .* episode\.get_infos: is not available"),
    ],
)
def test_invalid_policy_mapping_is_rejected(mapping: Any, message: str) -> None:
    runner = ArrayEnvRunner(config=small("PPOArrays").multi_agent(policy_mapping_fn=mapping))
    with pytest.raises(ConfigurationError, match=f"policy_mapping_fn: {message}"):
        runner.sample()


def test_array_runner_rejects_a_tune_trainable_specified_by_algorithm_name() -> None:
    config = KINDS["PPO"]().update_from_dict(small("PPOArrays").to_dict())
    with pytest.raises(ConfigurationError, match=r"trainable: .* Pass config\.algo_class as the trainable"):
        ArrayEnvRunner(config=config)


@pytest.mark.slow
def test_env_config_seed_determines_the_episodes() -> None:
    def first(seed: int) -> list[Any]:
        runner = ArrayEnvRunner(config=small("PPOArrays").environment(env_config={"seed": seed}))
        return runner.env.core.reset().tolist()

    assert first(1) == first(1) != first(2)


def test_array_config_accepts_callback_factories() -> None:
    small("PPOArrays").callbacks(lambda: ConflictResolution("max_min")).validate()


def test_conflict_resolution_requires_claims_in_another_environment() -> None:
    """Uses a custom environment with RLlib's default env runner."""

    class Other(MultiAgentEnv):
        def __init__(self, config: Any) -> None:
            super().__init__()
            self.agents = self.possible_agents = ["all"]
            self.observation_spaces = self.action_spaces = {"all": spaces.Discrete(2)}

    config = small("PPO").environment(Other)
    config.multi_agent(policies={"all"}, policy_mapping_fn=lambda *_, **__: "all")
    with pytest.raises(ConfigurationError, match=r"needs to know what an action claims"):
        MultiAgentEnvRunner(config=config)


@pytest.mark.slow
def test_array_runner_rejects_recurrent_networks() -> None:
    with pytest.raises(
        CapabilityError, match=r"model\.recurrent_size: PPOArrays, .* do not support recurrent networks"
    ):
        ArrayEnvRunner(config=small("PPOArrays", recurrent_size=4))


@pytest.mark.slow
def test_observation_scaling_requires_networks_built_with_network_spec() -> None:
    runner = ArrayEnvRunner(config=small("PPOArrays").rl_module(rl_module_spec=RLModuleSpec()))
    with pytest.raises(
        CapabilityError, match="ObservationScaling requires networks built with network_spec, got a Def"
    ):
        ObservationScaling().on_algorithm_init(algorithm=SimpleNamespace(env_runner=runner))


@pytest.mark.parametrize("name", ["PPO", "PPOArrays"])
def test_conflict_strategy_that_exceeds_capacity_is_rejected(name: str) -> None:
    kind = ArrayEnvRunner if name == "PPOArrays" else MultiAgentEnvRunner
    with pytest.raises(
        ConfigurationError, match=r"environment\.mechanism: .* must grant at most the capacity"
    ):
        kind(config=small(name, strategy=lambda requests, *_: requests))


@pytest.mark.slow
def test_runners_sample_different_episodes_unless_given_the_same_seed() -> None:
    """Two unseeded runners sample different episodes; runners with the same seed sample identical ones."""
    starts = []
    for seed in (None, None, 7, 7):
        runner = ArrayEnvRunner(config=small("PPOArrays").debugging(seed=seed))
        starts.append(runner.sample(num_timesteps=4)[0].columns[Columns.OBS][0].tolist())
        runner.stop()
    assert starts[0] != starts[1]
    assert starts[2] == starts[3]
