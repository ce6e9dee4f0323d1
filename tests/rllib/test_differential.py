"""RLlib's multi-agent features behave the same with its own configurations and with arrays, or are refused.

A feature is a function that returns what a user observes. It runs with both configurations.
"""

import itertools
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from gymnasium import spaces
from ray.rllib.algorithms.appo import APPOConfig
from ray.rllib.algorithms.impala import IMPALAConfig
from ray.rllib.algorithms.ppo import PPOConfig
from ray.rllib.core.rl_module.default_model_config import DefaultModelConfig
from ray.rllib.core.rl_module.rl_module import RLModuleSpec
from ray.rllib.env.multi_agent_env_runner import MultiAgentEnvRunner
from ray.rllib.examples.multi_agent.utils import SelfPlayCallback, SelfPlayLeagueBasedCallback
from ray.rllib.examples.rl_modules.classes.random_rlm import RandomRLModule
from ray.rllib.policy.policy import PolicySpec
from ray.tune import register_env

from camac_dra.models import load_policy
from camac_dra.rllib import (
    APPOArrays,
    ConflictResolution,
    IMPALAArrays,
    ObservationScaling,
    PPOArrays,
    PPOAuctions,
    RLlibEnvironment,
    network_spec,
    save_policies,
)
from camac_dra.rllib.internals import lock_metrics
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.logger import warn_once
from tests.rllib.differential import (
    ENCODER,
    LENGTH,
    OBSERVATIONS,
    STEPS,
    Game,
    Setup,
    SharedEncoder,
    constant,
    differing,
    iterate,
    snapshot,
    weights,
)

pytestmark = [
    pytest.mark.slow,
    pytest.mark.filterwarnings("ignore:.*Overriding environment rllib-multi-agent-env"),
    pytest.mark.filterwarnings("ignore::DeprecationWarning"),  # RLlib's own
]
PPO, APPO, IMPALA = (PPOConfig, PPOArrays), (APPOConfig, APPOArrays), (IMPALAConfig, IMPALAArrays)
MAIN, BOTH = {"main"}, {"main", "other"}
AS_STOCK = object()
FEATURES = []


def feature(expected: Any, *, envs: str = "own", pairs: Any = (PPO,)) -> Callable[[Any], Any]:
    """Register a feature, with the observation that both configurations must give."""

    def register(function: Any) -> Any:
        for pair, env in itertools.product(pairs, envs.split()):
            name = f"{function.__name__}-{pair[1].__name__}-{env}"
            FEATURES.append(pytest.param(function, expected, pair, env == "own", id=name))
        return function

    return register


# Policies that are frozen, spare, added or removed


@feature([(BOTH, MAIN), (BOTH, {"other"})], envs="allocation")
def policies_to_train(setup: Setup) -> Any:
    setup.config.multi_agent(policies_to_train=["main"]).callbacks(ObservationScaling)
    algorithm = setup.build()
    first = iterate(algorithm)
    algorithm.learner_group.foreach_learner(
        lambda learner: learner.config.multi_agent(policies_to_train=lambda name, batch=None: name == "other")
    )
    return [first, iterate(algorithm)]


@feature(((BOTH, MAIN), True))
def policies_to_train_reads_the_batch(setup: Setup) -> Any:
    setup.config.multi_agent(policies_to_train=lambda name, batch: len(batch[name]) > 0 and name == "main")
    setup.config.callbacks(ObservationScaling)
    algorithm = setup.build()
    return iterate(algorithm), algorithm.get_module("main").actor.observation_scaler.scales


@feature([(BOTH, BOTH), (BOTH, BOTH), ({"main", "spare"}, {"main", "spare"})], envs="allocation")
def spare_policy(setup: Setup) -> Any:
    setup.config.multi_agent(policies={*BOTH, "spare"}).callbacks(ObservationScaling)
    algorithm = setup.build()
    seen = [iterate(algorithm), iterate(algorithm)]
    algorithm.env_runner.config.multi_agent(policy_mapping_fn=setup.against("spare"))
    algorithm.train()  # the running episodes keep their policies
    return [*seen, iterate(algorithm)]


@feature([({"main", "new"}, {"new"})] * 2 + [(BOTH, MAIN)], envs="own allocation")
def added_restored_and_removed_policy(setup: Setup) -> Any:
    setup.config.callbacks(ObservationScaling)
    algorithm = setup.build()
    algorithm.train()
    mapping = setup.swapping("new")
    snapshot(algorithm, "new", new_agent_to_module_mapping_fn=mapping, new_should_module_be_updated=["new"])
    algorithm.train()
    seen = [iterate(algorithm), iterate(setup.restore(algorithm))]
    mapping = setup.against("other")
    algorithm.remove_module(
        "new", new_agent_to_module_mapping_fn=mapping, new_should_module_be_updated=["main"]
    )
    return [*seen, iterate(algorithm)]


@feature({"other": 8, "new": 2})
def new_mapping_waits_for_the_next_episode(setup: Setup) -> Any:
    setup.config.training(train_batch_size_per_learner=5, minibatch_size=5).env_runners(
        num_envs_per_env_runner=1
    )
    setup.config.callbacks(on_sample_end=lambda *, samples, **_: counts.extend(rows(samples)))
    counts: list[str] = []

    def rows(samples: Any) -> list[str]:
        singles = [single for episode in samples for single in episode.agent_episodes.values()]
        return [single.module_id for single in singles for _ in range(len(single))]

    algorithm = setup.build()
    algorithm.train()
    snapshot(algorithm, "new", new_agent_to_module_mapping_fn=setup.against("new"))
    algorithm.train()
    return {name: counts.count(name) for name in ("other", "new")}


@feature(({"main", "main_v1"}, MAIN, True))
def self_play_example(setup: Setup) -> Any:
    setup.with_modules(other=RLModuleSpec(RandomRLModule)).environment(env_config={"turns": True})
    setup.config.multi_agent(policy_mapping_fn=setup.swapping("other"))
    setup.config.callbacks([lambda: SelfPlayCallback(win_rate_threshold=-1.0), ObservationScaling])
    algorithm = setup.build()
    win_rate = algorithm.train()["env_runners"]["win_rate"]
    acted, changed = iterate(algorithm)
    return acted - {"other"}, changed, 0.0 <= win_rate <= 1.0


@feature((True, set()))
def league_example(setup: Setup) -> Any:
    frozen = {"main_0", "league_exploiter_0", "main_exploiter_0"}
    exploiters = {"league_exploiter_1", "main_exploiter_1"}
    setup.config.multi_agent(policies={"main", *frozen, *exploiters}, policies_to_train=["main"])
    setup.config.multi_agent(policy_mapping_fn=setup.swapping("main_exploiter_0"))
    setup.config.callbacks(lambda: SelfPlayLeagueBasedCallback(win_rate_threshold=-1.0))
    setup.config.training(train_batch_size_per_learner=4 * STEPS)
    algorithm = setup.build()
    algorithm.train()
    algorithm.callbacks[0].win_rate_threshold = 2.0
    acted, changed = iterate(algorithm)
    return bool(acted & changed & exploiters), changed & frozen


@feature(({"main", "new"}, MAIN), pairs=(APPO, IMPALA))
def asynchronous_self_play(setup: Setup) -> Any:
    setup.config.multi_agent(policies={*BOTH, "spare"}, policies_to_train=["main", "spare"])
    setup.config.multi_agent(policy_mapping_fn=setup.swapping("other"))
    algorithm = setup.build()
    snapshot(algorithm, "new", new_agent_to_module_mapping_fn=setup.swapping("new"))

    def actors() -> Any:  # target networks follow them
        states = weights(algorithm).items()
        return {name: {"output": state["actor.output.weight"]} for name, state in states}

    before = actors()
    acted, _ = iterate(algorithm)
    deadline = time.monotonic() + 60
    while not differing(before, actors()) and time.monotonic() < deadline:
        algorithm.train()
    return acted, differing(before, actors())


@feature(AS_STOCK)
def value_targets_with_changing_sides(setup: Setup) -> Any:
    """Both configurations build the same train batch from the same episodes."""
    numbers: dict[str, int] = {}
    batches = {}

    def mapping(agent: int, episode: Any, **_: Any) -> str:
        return "main" if agent == numbers.setdefault(episode.id_, len(numbers)) % 2 else "other"

    def record(name: str, batch: Any) -> bool:
        rows = batch[name]
        valid = rows["loss_mask"] if "loss_mask" in rows else slice(None)
        table = torch.column_stack([rows["obs"], rows["actions"], rows["rewards"], rows["value_targets"]])
        batches[name] = sorted(table[valid].double().round(decimals=3).tolist())
        return True

    setup.config.multi_agent(policy_mapping_fn=mapping, policies_to_train=record)
    setup.config.env_runners(num_envs_per_env_runner=1, explore=False)
    setup.config.training(train_batch_size_per_learner=14, minibatch_size=14, gamma=0.9, lambda_=0.8)
    algorithm = setup.build()
    random = np.random.default_rng(0)
    state = weights(algorithm)["main"]
    state |= {key: random.normal(0, 0.1, value.shape) for key, value in state.items() if "scaler" not in key}
    algorithm.set_weights(dict.fromkeys(BOTH, state))
    algorithm.train()
    return batches


# Scaling and checkpoints


@feature([(BOTH, MAIN), set(), True], envs="allocation")
def frozen_policy_from_a_checkpoint(setup: Setup) -> Any:
    setup.config.callbacks(ObservationScaling).multi_agent(policies_to_train=["main"])
    algorithm = setup.build()
    algorithm.train()
    teacher = weights(algorithm)["main"]
    part = "learner_group/learner/rl_module"
    saved = algorithm.save_to_path(setup.folder / "teacher")
    algorithm.restore_from_path(f"{saved}/{part}/main", component=f"{part}/other")
    seen = iterate(algorithm)
    acting = algorithm.get_module("other")
    return [
        seen,
        differing({"x": acting.get_state()}, {"x": teacher}),
        acting.actor.observation_scaler.scales,
    ]


@feature(True)
def replaced_weights_keep_their_scaling(setup: Setup) -> Any:
    setup.config.callbacks(ObservationScaling)
    algorithm = setup.build()
    algorithm.train()
    state = algorithm.get_state(components="learner_group")
    state["learner_group"]["learner"]["rl_module"]["main"]["actor.observation_scaler.mean"] = np.full(
        3, 100.0
    )
    algorithm.set_weights(state["learner_group"]["learner"]["rl_module"])
    algorithm.train()
    return bool((weights(algorithm)["main"]["actor.observation_scaler.mean"] > 90.0).all())


@feature(True)
def save_policies_after_a_league(setup: Setup) -> Any:
    """The frozen policy sees raw observations, and only the env runner knows the mapping."""
    setup.config.callbacks(ObservationScaling).multi_agent(policies_to_train=["main"])
    setup.config.environment(env_config={"continuous": True})
    algorithm = setup.build()
    snapshot(algorithm, "new", new_agent_to_module_mapping_fn=setup.swapping("new"))
    algorithm.train()
    with pytest.raises(ConfigurationError, match="policy_mapping_fn: agent 0 was mapped to both"):
        save_policies(algorithm, setup.folder / "saved")
    algorithm.env_runner.config.multi_agent(policy_mapping_fn=setup.against("new"))
    save_policies(algorithm, setup.folder / "saved")
    policy = load_policy(setup.folder / "saved")
    policy.action_mode = "most_likely"
    observation = torch.tensor([[-12.0, 1.0, 20.0]])
    outputs = [algorithm.get_module(name).forward_inference({"obs": observation}) for name in ("main", "new")]
    expected = [3.0 + output["action_dist_inputs"][0, 0].item() for output in outputs]
    return [policy.act(observation[0].numpy(), agent)[0] for agent in (0, 1)] == pytest.approx(expected)


@feature(([(BOTH, MAIN), ({"main", "new"}, MAIN)], {"main", "new"}, set()))
def remote_runners(setup: Setup) -> Any:
    setup.config.callbacks(ObservationScaling).multi_agent(policies_to_train=["main"])
    setup.config.env_runners(num_env_runners=1)
    setup.config.evaluation(evaluation_interval=1, evaluation_num_env_runners=1, evaluation_duration=2)
    setup.config.evaluation(evaluation_parallel_to_training=True)
    algorithm = setup.build()
    if type(algorithm).__module__.startswith("ray."):
        lock_metrics(algorithm)  # RLlib's own algorithms can fail when both of their threads log
    first = iterate(algorithm)
    snapshot(algorithm, "new", new_agent_to_module_mapping_fn=setup.against("new"))
    evaluated = algorithm.train()["evaluation"]["env_runners"]["num_module_steps_sampled"]
    seen = [first, iterate(algorithm)]

    def scalers(runner: Any) -> Any:
        states = runner.module.get_state().items()
        return {name: {k: v for k, v in state.items() if "scaler" in k} for name, state in states}

    groups = algorithm.env_runner_group, algorithm.eval_env_runner_group
    remote = [group.foreach_env_runner(scalers, local_env_runner=False)[0] for group in groups]
    stale = set().union(*(differing(each, weights(algorithm)) for each in remote))
    return seen, {name for name, count in evaluated.items() if count > 0}, stale


# Modules


@feature(AS_STOCK)
def instance_at_the_end_of_its_episode(setup: Setup) -> Any:
    seen = {}

    def on_episode_end(*, episode: Any, env: Any, env_index: int, **_: Any) -> None:
        seen[episode] = env.envs[env_index].unwrapped.time, episode.get_rewards([0, -1])

    setup.config.callbacks(on_episode_end=on_episode_end).env_runners(explore=False)
    setup.with_modules(other=constant(1))
    setup.sample()
    return [(time, rewards[1]) for time, rewards in seen.values()]


@feature((BOTH, MAIN), envs="allocation")
def random_opponent(setup: Setup) -> Any:
    setup.with_modules(other=RLModuleSpec(RandomRLModule)).callbacks([ConflictResolution, ObservationScaling])
    return iterate(setup.build())


@feature((BOTH, MAIN))
def steps_in_which_only_a_heuristic_acts(setup: Setup) -> Any:
    numbers: dict[str, int] = {}

    def mapping(agent: int, episode: Any, **_: Any) -> str:
        return "main" if numbers.setdefault(episode.id_, len(numbers)) % 2 else "other"

    setup.with_modules(other=constant(1)).multi_agent(policy_mapping_fn=mapping)
    setup.config.env_runners(num_envs_per_env_runner=1)
    return iterate(setup.build())


@feature(((BOTH, BOTH), (4, 3), (5, 3)))
def specs_and_spaces_per_policy(setup: Setup) -> Any:
    default = RLModuleSpec(model_config=DefaultModelConfig(fcnet_hiddens=[5]))
    setup.with_modules(other=default).multi_agent(policies_to_train=None)
    setup.config.multi_agent(
        policies={name: PolicySpec(None, OBSERVATIONS, spaces.Discrete(3)) for name in BOTH}
    )
    algorithm = setup.build()
    return iterate(algorithm), *(next(algorithm.get_module(name).parameters()).shape for name in sorted(BOTH))


@feature(2 * 2.0 * LENGTH)
def shared_encoder(setup: Setup) -> Any:
    setup.with_modules(SharedEncoder, other=network_spec(hidden_sizes=[4]), encoder=ENCODER)
    return setup.sample()["episode_return_mean"]


@feature((BOTH, MAIN))
def overrides_per_module(setup: Setup) -> Any:
    setup.config.multi_agent(algorithm_config_overrides_per_module={"other": PPOConfig.overrides(lr=0.0)})
    return iterate(setup.build())


# Sampling


@feature([16, 8, 16])
def batch_sizes(setup: Setup) -> Any:
    steps = [setup.sample()["num_env_steps_sampled"]]
    setup.config = setup.config.copy(copy_frozen=False).multi_agent(count_steps_by="agent_steps")
    steps.append(setup.sample()["num_env_steps_sampled"])
    setup.config.multi_agent(count_steps_by="env_steps").env_runners(rollout_fragment_length=2)
    return [*steps, setup.sample()["num_env_steps_sampled"]]


@feature(True)
def complete_episodes(setup: Setup) -> Any:
    times = []

    def record(name: str, batch: Any) -> bool:
        rows = batch[name]
        times.extend(rows["obs"][rows["loss_mask"] if "loss_mask" in rows else slice(None), 0].tolist())
        return True

    setup.config.environment(env_config={"uneven": True}).multi_agent(policies_to_train=record)
    setup.config.env_runners(batch_mode="complete_episodes", num_envs_per_env_runner=8)
    setup.sample()
    return times.count(0) == times.count(2) and times.count(3) == times.count(6)


@feature([3.5 * LENGTH, 2.0 * LENGTH])
def normalized_and_clipped_actions(setup: Setup) -> Any:
    setup.with_modules(other=constant(np.float32([0.5]))).environment(env_config={"continuous": True})
    normalized = setup.sample()["module_episode_returns_mean"]["other"]
    setup.config.environment(normalize_actions=False, clip_actions=True)
    return [normalized, setup.sample()["module_episode_returns_mean"]["other"]]


@feature([True, False])
def seeds(setup: Setup) -> Any:
    def run(seed: int) -> Any:
        setup.config.debugging(seed=seed)
        return setup.sample()["episode_return_mean"]

    setup.config.environment(env_config={"noise": 1.0})
    first = run(1)
    return [run(1) == first, run(2) == first]


@feature((1, STEPS))
def restarted_environments(setup: Setup) -> Any:
    calls = iter(range(10**6))
    setup.config.environment(env_config={"fails": lambda: 1 / (next(calls) - 1)})
    setup.config.fault_tolerance(restart_failed_sub_environments=True)
    results = setup.sample()
    return results["num_env_step_failures"], results["num_env_steps_sampled"]


@feature([4.0, 8.0, 12.0])
def curriculum(setup: Setup) -> Any:
    setup.with_modules(other=constant(1)).reporting(metrics_num_episodes_for_smoothing=1)
    algorithm = setup.build()

    def opponent_return() -> float:
        return algorithm.train()["env_runners"]["module_episode_returns_mean"]["other"]

    returns = [opponent_return()]
    algorithm.env_runner.config.environment(env_config={"stake": 2.0})
    algorithm.env_runner.make_env()
    returns.append(opponent_return())
    for env in algorithm.env_runner.env.unwrapped.envs:
        env.unwrapped.stake = 3.0
    return [*returns, opponent_return()]


@feature(("max_min", True), envs="allocation")
def registered_allocation_problem(setup: Setup) -> Any:
    register_env("allocation-v0", lambda config: RLlibEnvironment(config))  # noqa: PLW0108
    setup.config.environment("allocation-v0").callbacks(lambda: ConflictResolution("max_min"))
    algorithm = setup.build()
    conflicts = algorithm.train()["env_runners"]["conflicts"]
    save_policies(algorithm, setup.folder / "saved")
    return load_policy(setup.folder / "saved").config.environment.mechanism, "rate" in conflicts


# Results, callbacks and evaluation


@feature(AS_STOCK, envs="allocation")
def result_keys(setup: Setup) -> Any:
    algorithm = setup.build()
    algorithm.train()
    result = algorithm.train()
    timers = ("timer", "connector", "env_to_module")
    return result["learners"]["main"]["diff_num_grad_updates_vs_sampler_policy"], [
        {key for key in part if not any(word in key for word in timers)}
        for part in (result, result["env_runners"], result["learners"], result["learners"]["main"])
    ]


@feature(AS_STOCK)
def episode_metrics_and_callbacks(setup: Setup) -> Any:
    seen = []

    def on_episode_end(*, episode: Any, prev_episode_chunks: Any, env_index: int, **_: Any) -> None:
        sizes = len(episode), episode.env_steps(), episode.agent_steps(), len(prev_episode_chunks)
        rewards = episode.get_return(), episode.get_rewards(), episode.get_rewards(-1, 1, env_steps=False)
        policies = {agent: episode.module_for(agent) for agent in episode.agent_ids}
        seen.append((env_index, sizes, rewards, policies, episode.is_done, episode.is_terminated))

    setup.with_modules(SharedEncoder, other=constant(2), encoder=ENCODER)
    setup.config.environment(env_config={"turns": True, "absent": [2]}).callbacks(
        on_episode_end=on_episode_end
    )
    results = setup.sample()
    keys = ("episode_return_mean", "episode_len_max", "num_episodes", "num_env_steps_sampled_lifetime")
    by_name = ("agent_episode_returns_mean", "module_episode_returns_mean", "agent_steps")
    return seen, {key: results[key] for key in (*keys, *by_name)}


@feature([(4, 2.0 * LENGTH, {"other"}), True, 6])
def evaluation(setup: Setup) -> Any:
    overrides = {"env_config": {"stake": 2.0}, "policy_mapping_fn": lambda *_, **__: "other"}
    setup.with_modules(other=constant(1))
    setup.config.evaluation(evaluation_interval=1, evaluation_duration=4, evaluation_config=overrides)
    results = setup.build().train()["evaluation"]["env_runners"]
    returns = results["agent_episode_returns_mean"]["0"]
    seen: list[Any] = [(results["num_episodes"], returns, set(results["module_episode_returns_mean"]))]
    setup.config.reporting(metrics_num_episodes_for_smoothing=4)
    setup.config.evaluation(evaluation_config=overrides | {"env_config": {"noise": 1.0}})
    algorithm = setup.build()
    first, second = (algorithm.evaluate()["env_runners"]["episode_return_mean"] for _ in range(2))
    setup.config.evaluation(evaluation_duration=6, evaluation_duration_unit="timesteps")
    return [
        *seen,
        first == pytest.approx(second),
        setup.build().evaluate()["env_runners"]["num_env_steps_sampled"],
    ]


@feature((2 * LENGTH, 4 * LENGTH, LENGTH), envs="allocation")
def custom_evaluation(setup: Setup) -> Any:
    seen = []

    def evaluate(algorithm: Any, group: Any) -> Any:
        ((episodes, metrics),) = group.foreach_env_runner(
            lambda runner: (runner.sample(), runner.get_metrics())
        )
        algorithm.metrics.aggregate([metrics], key=("evaluation", "env_runners"))
        seen.extend(
            [sum(each.env_steps() for each in episodes), sum(each.agent_steps() for each in episodes)]
        )
        return algorithm.metrics.peek("evaluation"), *seen

    setup.config.evaluation(evaluation_interval=1, custom_evaluation_function=evaluate)
    length = setup.build().train()["evaluation"]["env_runners"]["episode_len_mean"]
    return *seen, length


@pytest.fixture
def make_setup(ray_cluster: Any, tmp_path: Path) -> Iterator[Callable[..., Setup]]:
    setups: list[Setup] = []

    def make(kind: Any, own_env: bool = True) -> Setup:
        setups.append(Setup(kind, own_env, tmp_path / str(len(setups))))
        return setups[-1]

    yield make
    for setup in setups:
        setup.stop()


@pytest.mark.parametrize(("function", "expected", "pair", "own_env"), FEATURES)
def test_feature_is_the_same_with_arrays(
    function: Any, expected: Any, pair: Any, own_env: bool, make_setup: Callable[..., Setup]
) -> None:
    observations = []
    for kind in pair:
        setup = make_setup(kind, own_env)
        observations.append(function(setup))
        setup.stop()
    stock, arrays = observations
    assert arrays == stock
    assert stock if expected is AS_STOCK else stock == expected


def add_policy(setup: Setup, **changes: Any) -> None:
    algorithm = setup.build()
    spec = RLModuleSpec.from_module(algorithm.get_module("main"))
    vars(spec).update(changes)
    try:
        algorithm.add_module("new", spec)
    finally:
        assert "new" not in algorithm.get_weights()


def auctions(setup: Setup) -> None:
    problem = {"num_agents": 2, "mechanism": "highest_bid", "contention": 0.0, "action_type": "priority"}
    setup.config = (
        PPOAuctions().environment(RLlibEnvironment, env_config=problem).env_runners(num_env_runners=0)
    )
    setup.config.multi_agent(policies=MAIN, policy_mapping_fn=lambda *_, **__: "main")
    add_policy(setup)


def with_spaces(setup: Setup, **own: Any) -> Any:
    return setup.config.multi_agent(policies={"main": PolicySpec(), "other": PolicySpec(**own)})


class Counting(Game):
    def __init__(self, config: Any) -> None:
        super().__init__(config)
        self.action_spaces = dict.fromkeys(self.possible_agents, spaces.Discrete(3, start=-1))


REFUSED: dict[str, Callable[[Setup], Any]] = {
    "output:": lambda s: s.config.offline_data(output=str(s.folder)),
    "clip_actions:": lambda s: s.config.environment(env_config={"continuous": True}, normalize_actions=False),
    "recurrent networks, nor RLlib's use_lstm": lambda s: s.with_modules(
        other=RLModuleSpec(model_config=DefaultModelConfig(use_lstm=True))
    ),
    "rl_module_spec: .* renumbered": lambda s: s.with_modules(other=constant(0)).environment(Counting),
    r"episode\.get_rewards:": lambda s: s.config.environment(env_config={"turns": True}).callbacks(
        on_episode_end=lambda episode, **_: episode.get_rewards(0)
    ),
    "env_runner_cls:": lambda s: s.config.env_runners(env_runner_cls=MultiAgentEnvRunner),
    "gym_env_vectorize_mode:": lambda s: s.config.env_runners(gym_env_vectorize_mode="async"),
    "add_default_connectors_to_module_to_env_pipeline:": lambda s: s.config.env_runners(
        add_default_connectors_to_module_to_env_pipeline=False
    ),
    "observation_space: .* 'other'": lambda s: with_spaces(s, observation_space=spaces.Box(0, 1, (2,))),
    "action_space: .* 'other'": lambda s: with_spaces(s, action_space=spaces.Discrete(2)).env_runners(
        num_env_runners=1
    ),
    "action_space: .* 'new'": lambda s: add_policy(s, action_space=spaces.Discrete(2)),
    "add_module: PPOAuctions": auctions,
    r"episode\.get_infos:": lambda s: s.config.callbacks(
        on_episode_end=lambda episode, **_: episode.get_infos()
    ),
    r"episode\.get_return:": lambda s: s.config.callbacks(
        on_sample_end=lambda samples, **_: samples[0].get_return()
    ),
}


@pytest.mark.parametrize("message", REFUSED)
def test_feature_is_refused_by_name(message: str, make_setup: Callable[..., Setup]) -> None:
    setup = make_setup(PPOArrays)

    def use() -> None:
        REFUSED[message](setup)
        setup.sample()

    with pytest.raises(ConfigurationError, match=message):
        use()


def test_episode_is_still_a_dict_of_metrics(make_setup: Callable[..., Setup]) -> None:
    setup = make_setup(PPOArrays)
    setup.config.callbacks(
        on_episode_end=lambda episode, metrics_logger, **_: metrics_logger.log_dict(episode, key="own")
    )
    assert setup.sample()["own"]["steps"] == LENGTH


@pytest.mark.parametrize("kind", [PPOConfig, PPOArrays])
def test_settings_without_effect_cause_a_warning(
    kind: type[PPOConfig], make_setup: Callable[..., Setup], caplog: pytest.LogCaptureFixture
) -> None:
    warn_once.cache_clear()
    setup = make_setup(kind)
    setup.config.rl_module(model_config={"fcnet_hiddens": [8]})
    setup.build()
    assert "model_config: a network from network_spec ignores fcnet_hiddens" in caplog.text


@pytest.mark.parametrize(
    ("name", "value"), [("clip_rewards", True), ("observation_filter", "MeanStdFilter"), ("use_gae", False)]
)
def test_settings_that_would_change_the_learning_are_not_ignored(name: str, value: Any) -> None:
    with pytest.raises(ConfigurationError, match=f"^{name}: must be"):
        PPOArrays().update_from_dict({name: value}).validate()
