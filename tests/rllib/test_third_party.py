"""Users' MultiAgentEnv classes: RLlib's examples with both trainers, and RLlib scripts that move over."""

import json
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from gymnasium import spaces
from ray.rllib.algorithms.algorithm import Algorithm
from ray.rllib.algorithms.algorithm_config import AlgorithmConfig
from ray.rllib.algorithms.ppo import PPOConfig
from ray.rllib.connectors.env_to_module import FlattenObservations, MeanStdFilter
from ray.rllib.env import MultiAgentEnv
from ray.rllib.env.wrappers.pettingzoo_env import ParallelPettingZooEnv
from ray.rllib.examples.envs.classes.multi_agent import MultiAgentCartPole, MultiAgentPendulum
from ray.rllib.examples.envs.classes.multi_agent.rock_paper_scissors import RockPaperScissors
from ray.tune import register_env

import camac_dra
from camac_dra.environment.third_party.placements import RESERVED
from camac_dra.environment.third_party.spaces import CommonSpaces
from camac_dra.models import load_policy
from camac_dra.rllib import (
    APPOArrays,
    ConflictResolution,
    ObservationScaling,
    PPOArrays,
    PPOAuctions,
    RLlibEnvironment,
    network_spec,
    save_policies,
)
from camac_dra.rllib.env_runner import ArrayEnvRunner
from camac_dra.rllib.third_party import differently_flattened
from camac_dra.run import main
from camac_dra.utils.errors import CapabilityError, ConfigurationError
from tests.environment.chargers import CLAIMS, Chargers, claims
from tests.environment.drifters import Drifters, first_heard
from tests.environment.rllib_apis import TWO, Matching, Scripted
from tests.notebook import Lamps

pytestmark = [
    pytest.mark.slow,
    pytest.mark.filterwarnings("ignore:.*Overriding environment rllib-multi-agent-env"),
    pytest.mark.filterwarnings("ignore::DeprecationWarning"),  # RLlib's own
]
CLASSES = "ray.rllib.examples.envs.classes"
CART_POLE = f"{CLASSES}.multi_agent.MultiAgentCartPole"
TWO_STEP = f"{CLASSES}.multi_agent.two_step_game.TwoStepGame"
MATCHING = "tests.environment.rllib_apis.Matching"
PAIR = {"num_agents": 2}
EXAMPLES: dict[str, dict[str, Any] | None] = {  # the config, or None to leave it out
    CART_POLE: PAIR,
    f"{CLASSES}.multi_agent.MultiAgentMountainCar": PAIR,
    f"{CLASSES}.multi_agent.MultiAgentPendulum": PAIR,
    f"{CLASSES}.multi_agent.MultiAgentStatelessCartPole": PAIR,
    f"{CLASSES}.multi_agent.MultiAgentCartPoleWithDictObservationSpace": PAIR,
    TWO_STEP: None,
    f"{CLASSES}.multi_agent.double_row_corridor_env.DoubleRowCorridorEnv": None,
    f"{CLASSES}.multi_agent.tic_tac_toe.TicTacToe": None,
    f"{CLASSES}.multi_agent.guess_the_number_game.GuessTheNumberGame": None,
    f"{CLASSES}.multi_agent.rock_paper_scissors.RockPaperScissors": None,
    f"{CLASSES}.multi_agent.pettingzoo_chess.MultiAgentChess": None,
    f"{CLASSES}.multi_agent.pettingzoo_connect4.MultiAgentConnect4": None,
    f"{CLASSES}.cartpole_crashing.MultiAgentCartPoleCrashing": {**PAIR, "p_crash": 0.0},
    f"{CLASSES}.random_env.RandomMultiAgentEnv": PAIR,
    "ray.rllib.examples.envs.custom_env_render_method.MultiAgentCustomRenderedCorridorEnv": PAIR,
    "camac_dra.rllib.RLlibEnvironment": {"num_agents": 3, "max_episode_length": 5},
    f"{CLASSES}.multi_agent.MultiAgentNestedSpaceRepeatAfterMeEnv": PAIR,
    f"{CLASSES}.multi_agent.two_step_game.TwoStepGameWithGroupedAgents": None,
    f"{CLASSES}.six_room_env.HierarchicalSixRoomEnv": None,
}
BRIEFLY = (
    "--environment.max_episode_length 6 --training.num_episodes 4 --training.total_envs 4 "
    "--training.fragment_length 6 --training.evaluation_episodes 2 --model.hidden_sizes [8]"
)
Build = Callable[[AlgorithmConfig], Algorithm]


def train(folder: Path, factory: str, config: dict[str, Any] | None, flags: str) -> int:
    options = json.dumps({} if config is None else {"config": config})
    arguments = ["--environment.factory", factory, "--environment.factory_options", options]
    arguments += ["--training.output_dir", str(folder), "--training.name", "run"]
    return main([*arguments, "--training.report", "false", *flags.split()])


def rewards(folder: Path) -> list[float]:
    """Return the team's mean return in each row of a run's comparison."""
    return [row["reward"] for row in json.loads((folder / "run" / "comparison.json").read_text())["rows"]]


@pytest.mark.parametrize("trainer", ["own", "rllib"])
@pytest.mark.parametrize("factory", EXAMPLES, ids=lambda path: path.rpartition(".")[2])
def test_example_trains(factory: str, trainer: str, ray_cluster: Any, tmp_path: Path) -> None:
    flags = BRIEFLY.replace("episode_length 6", "episode_length 42") if "Connect4" in factory else BRIEFLY
    assert train(tmp_path, factory, EXAMPLES[factory], f"{flags} --training.trainer {trainer}") == 0
    assert np.isfinite(rewards(tmp_path)).all()


@pytest.mark.parametrize("trainer", ["own", "rllib"])
@pytest.mark.parametrize(
    ("factory", "flags", "least"),
    [
        (CART_POLE, "--environment.max_episode_length 100 --training.num_episodes 80", 180.0),  # random: 45
        (TWO_STEP, "--environment.max_episode_length 2 --training.num_episodes 1000", 8.0),  # the optimum
    ],
    ids=["cart_pole", "two_step"],
)
def test_example_is_learned(
    factory: str, flags: str, least: float, trainer: str, ray_cluster: Any, tmp_path: Path
) -> None:
    flags += " --training.total_envs 8 --training.fragment_length 32 --training.batch_size 128"
    flags += f" --training.evaluation_episodes 8 --training.trainer {trainer} --model.hidden_sizes [32]"
    assert train(tmp_path, factory, EXAMPLES[factory], f"{flags} --model.learning_rate 0.005") == 0
    trained, *others = rewards(tmp_path)  # random actions and the starting weights
    assert trained >= least
    assert trained > max(others)


@pytest.mark.parametrize("trainer", ["own", "rllib"])
def test_workers_know_their_place(trainer: str, ray_cluster: Any, tmp_path: Path) -> None:
    (log := tmp_path / "log").mkdir()
    flags = f"{BRIEFLY} --training.trainer {trainer} --num_workers 2"
    assert train(tmp_path, MATCHING, {"log": str(log)}, flags) == 0
    in_workers = {f"[{worker}, {index}, 2]" for worker in (1, 2) for index in (0, 1)}
    played = {path.name for path in log.iterdir()}
    assert in_workers < played
    assert played - in_workers <= {f"[0, {index}, 0]" for index in RESERVED}  # checks and evaluation


# RLlib scripts


@pytest.fixture
def build(ray_cluster: Any) -> Iterator[Build]:
    built = []

    def make(config: AlgorithmConfig) -> Algorithm:
        built.append(config.build_algo())
        return built[-1]

    yield make
    for algorithm in built:
        algorithm.stop()


def script(kind: type[AlgorithmConfig], env: Any, **env_config: Any) -> AlgorithmConfig:
    """Return a configuration whose mapping needs the agents' ids as integers."""
    config = kind().environment(env, env_config=env_config).debugging(seed=0)
    config.multi_agent(policies={"p0", "p1"}, policy_mapping_fn=lambda agent, *_, **__: f"p{agent % 2}")
    config.rl_module(rl_module_spec=network_spec(hidden_sizes=[8]))
    config.env_runners(num_env_runners=0, num_envs_per_env_runner=4)
    config.reporting(min_time_s_per_iteration=0)
    return config.training(train_batch_size_per_learner=200, minibatch_size=100, num_epochs=4, lr=0.02)


def evaluate(folder: Path, *flags: str) -> int:
    return main(["evaluate", "--checkpoint", str(folder), "--trust", "--episodes", "4", *flags])


@pytest.mark.parametrize("kind", [PPOArrays, PPOConfig])
def test_script_learns_and_its_checkpoint_acts_and_is_evaluated(
    kind: type[AlgorithmConfig], build: Build, tmp_path: Path
) -> None:
    algorithm = build(script(kind, Matching))
    for _ in range(4):
        algorithm.train()
    save_policies(algorithm, tmp_path / "saved")
    policy = load_policy(tmp_path / "saved")
    policy.action_mode = "most_likely"
    for agent, signal in np.ndindex(2, 2):
        observation = {"observations": np.eye(2)[signal], "action_mask": np.float32([1, 1, 0])}
        assert policy.act(observation, agent) == signal
    options = ("--action_mode", "most_likely", "--json", str(tmp_path / "result.json"))
    assert evaluate(tmp_path / "saved", *options) == 0
    assert json.loads((tmp_path / "result.json").read_text())["rows"][0]["reward"] == 8.0


@pytest.mark.parametrize("kind", [PPOArrays, APPOArrays, PPOConfig])
def test_class_from_make_multi_agent_is_saved_with_its_config(
    kind: type[AlgorithmConfig], build: Build, tmp_path: Path
) -> None:
    config = script(kind, MultiAgentCartPole, num_agents=3)
    if kind is PPOConfig:
        config.env_runners(env_to_module_connector=lambda *_: MeanStdFilter(multi_agent=True))
    algorithm = build(config)
    algorithm.train()
    save_policies(algorithm, tmp_path / "saved")
    problem = load_policy(tmp_path / "saved").config.environment
    assert (problem.factory, problem.factory_options) == (CART_POLE, {"config": {"num_agents": 3}})
    assert evaluate(tmp_path / "saved") == 0


def test_registered_lambda_trains_remotely_and_its_checkpoint_asks_for_a_path(
    build: Build, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    (log := tmp_path / "log").mkdir()
    register_env("matching-v0", lambda config: Matching(config))  # noqa: PLW0108
    config = script(PPOArrays, "matching-v0", log=str(log))
    algorithm = build(config.env_runners(num_env_runners=1, num_envs_per_env_runner=2))
    algorithm.train()
    assert {path.name for path in log.iterdir()} == {"[1, 0, 1]", "[1, 1, 1]"}
    save_policies(algorithm, tmp_path / "saved")
    assert "pass --environment.factory MODULE.FUNCTION" in caplog.text
    assert evaluate(tmp_path / "saved") == 2
    assert evaluate(tmp_path / "saved", "--environment.factory", MATCHING) == 0


@pytest.mark.parametrize(("kind", "network"), [(PPOArrays, "attention"), (PPOConfig, "actor_critic")])
def test_checkpoint_gives_continuous_actions_in_the_environments_range(
    kind: type[AlgorithmConfig], network: str, build: Build, tmp_path: Path
) -> None:
    config = script(kind, MultiAgentPendulum, **PAIR)
    algorithm = build(config.rl_module(rl_module_spec=network_spec(type=network, hidden_sizes=[8])))
    algorithm.train()
    save_policies(algorithm, tmp_path / "saved")
    observation = torch.tensor([[0.6, 0.8, -1.0]])
    mean = algorithm.get_module("p1").forward_inference({"obs": observation})["action_dist_inputs"][0, 0]
    action = load_policy(tmp_path / "saved").act(observation[0].numpy(), 1, action_mode="most_likely")
    assert action == pytest.approx([2.0 * mean.item()], abs=1e-5)
    assert evaluate(tmp_path / "saved", "--environment.max_episode_length", "6") == 0


def test_flattened_observations_are_saved(build: Build, tmp_path: Path) -> None:
    config = script(PPOConfig, RockPaperScissors)
    config.multi_agent(policies={"all"}, policy_mapping_fn=lambda *_, **__: "all")
    algorithm = build(
        config.env_runners(env_to_module_connector=lambda *_: FlattenObservations(multi_agent=True))
    )
    save_policies(algorithm, tmp_path / "saved")
    policy = load_policy(tmp_path / "saved")
    policy.action_mode = "most_likely"
    logits = algorithm.get_module("all").forward_inference({"obs": torch.eye(3)})["action_dist_inputs"]
    assert [policy.act(move, "player1") for move in range(3)] == logits.argmax(1).tolist()


@pytest.mark.parametrize(
    ("other", "agent"),
    [
        (spaces.Dict([("p", TWO), ("q", spaces.Box(0.0, 1.0))]), None),
        (spaces.Dict([("q", spaces.Box(0.0, 1.0)), ("p", TWO)]), "b"),  # RLlib sorts the keys
        (TWO, "b"),  # padded
    ],
)
def test_observations_that_rllib_flattens_differently_are_found(other: Any, agent: str | None) -> None:
    assert differently_flattened(CommonSpaces("ab", [spaces.Discrete(3), other], [TWO, TWO])) == agent


def test_rllibs_default_network_trains_unless_it_would_miss_masks(build: Build) -> None:
    def with_default_network(env: Any, **env_config: Any) -> AlgorithmConfig:
        config = PPOArrays().environment(env, env_config=env_config).env_runners(num_env_runners=0)
        config.multi_agent(policies={"all"}, policy_mapping_fn=lambda *_, **__: "all")
        return config.training(train_batch_size_per_learner=128, num_epochs=1)

    assert build(with_default_network(MultiAgentCartPole, **PAIR)).train()["learners"]["all"]["entropy"] > 0
    with pytest.raises(CapabilityError, match=r"would not see the action masks.* network_spec"):
        ArrayEnvRunner(config=with_default_network(Matching))


def test_rllibs_default_network_is_refused_if_the_infos_have_masks() -> None:
    class Masked(MultiAgentCartPole):
        def reset(self, **options: Any) -> Any:
            return super().reset(**options)[0], {0: {"legal_actions": [1]}}

    config = PPOArrays().environment(Masked).env_runners(num_env_runners=0)
    config.multi_agent(policies={"all"}, policy_mapping_fn=lambda *_, **__: "all")
    with pytest.raises(CapabilityError, match="would not see the action masks"):
        ArrayEnvRunner(config=config).sample(num_timesteps=1)


def test_rllibs_default_network_is_refused_if_it_would_choose_padding() -> None:
    class Uneven(Scripted):
        def __init__(self, config: Any) -> None:
            super().__init__(config)
            self.action_spaces = {"a": TWO, "b": TWO, "c": spaces.Discrete(config["size"])}

    config = PPOArrays().environment(Uneven).env_runners(num_env_runners=0)
    config.multi_agent(policies={"all"}, policy_mapping_fn=lambda *_, **__: "all")
    ArrayEnvRunner(config=config.environment(env_config={"size": 2})).stop()
    with pytest.raises(CapabilityError, match="does not mask the padding"):
        ArrayEnvRunner(config=config.environment(env_config={"size": 3}))


def test_auctions_refuse_other_environments() -> None:
    with pytest.raises(ConfigurationError, match="PPOAuctions needs RLlibEnvironment"):
        PPOAuctions().environment(Matching).validate()


def make_drifters(config):
    return ParallelPettingZooEnv(Drifters(**config))


def drifting_script(topology, kind="communication", **channel):
    register_env("drifters", make_drifters)
    return (
        PPOArrays()
        .environment("drifters", env_config={"degree": 1, "length": 10})
        .callbacks(ObservationScaling)
        .topology(topology, max_neighbors=1, **channel)
        .multi_agent(policies={"shared"}, policy_mapping_fn=lambda *_, **__: "shared")
        .rl_module(rl_module_spec=network_spec(type=kind, hidden_sizes=[16]))
        .env_runners(num_env_runners=0, num_envs_per_env_runner=2)
        .training(train_batch_size_per_learner=400, minibatch_size=100, num_epochs=2, lr=0.01, gamma=0.0)
        .debugging(seed=0)
    )


@pytest.mark.parametrize("topology", ["simulator", first_heard])
def test_script_learns_from_moving_neighbours_and_saves_its_channel(topology, tmp_path, ray_cluster):
    algorithm = drifting_script(topology, message_loss=0.2).build_algo()
    for _ in range(8):
        algorithm.train()
    save_policies(algorithm, tmp_path / "saved")
    algorithm.stop()
    options = f"--trust --environment.max_episode_length 10 --json {tmp_path / 'result.json'}"
    assert main(["evaluate", "--checkpoint", str(tmp_path / "saved"), *options.split()]) == 0
    rows = json.loads((tmp_path / "result.json").read_text())["rows"]
    returns = {row["name"]: row["return_per_agent"]["estimate"] for row in rows}
    assert 9.6 > returns["trained"] > 8.4 > 6.0 > returns["no_messages"]


class Tug(MultiAgentEnv):
    """Two teams of two, whose rewards sum to zero."""

    def __init__(self, config=None):
        super().__init__()
        self.agents = self.possible_agents = ["red_0", "red_1", "blue_0", "blue_1"]
        self.observation_spaces = dict.fromkeys(self.agents, spaces.Box(0.0, 1.0, (1,)))
        self.action_spaces = dict.fromkeys(self.agents, spaces.Discrete(2))

    def reset(self, *, seed=None, options=None):
        return dict.fromkeys(self.agents, np.zeros(1, np.float32)), {}

    def step(self, actions):
        lead = float(actions["red_0"] - actions["blue_0"])
        rewards = {agent: lead if agent.startswith("red") else -lead for agent in actions}
        return self.reset()[0], rewards, {"__all__": True}, {"__all__": False}, {}


@pytest.mark.parametrize(("competitive", "heard"), [(None, (1,)), (False, (1, 2, 3))])
def test_script_links_only_agents_of_one_side(competitive, heard, tmp_path, ray_cluster):
    config = drifting_script("fully_connected", "attention").environment(Tug)
    algorithm = config.topology("fully_connected", competitive=competitive).build_algo()
    try:
        save_policies(algorithm, tmp_path / "saved")
    finally:
        algorithm.stop()
    assert load_policy(tmp_path / "saved").team.neighbours[0] == heard


def test_ppo_with_arrays_does_not_clip_its_critics_errors():
    assert PPOArrays().vf_clip_param == float("inf")


def test_script_with_an_unusable_topology_is_refused():
    with pytest.raises(ConfigurationError, match="message_loss: must be a number from 0 to 1"):
        drifting_script("ring", message_loss=2)
    with pytest.raises(ConfigurationError, match="topology: needs network_spec with the type attention"):
        drifting_script("ring", "actor_critic").validate()
    with pytest.raises(ConfigurationError, match="For a built-in problem, set it in env_config"):
        drifting_script("ring").environment(RLlibEnvironment).validate()


def test_pettingzoo_class_trains_with_its_keyword_arguments(build: Build, tmp_path: Path) -> None:
    config = script(PPOArrays, Lamps, prize=3.0).multi_agent(policy_mapping_fn=lambda *_, **__: "p0")
    algorithm = build(config.multi_agent(policies={"p0"}))
    for _ in range(5):
        result = algorithm.train()
    assert result["env_runners"]["episode_return_mean"] > 15  # the most with the default prize
    save_policies(algorithm, tmp_path / "saved")
    table = camac_dra.open_run(tmp_path / "saved", trust=True).evaluate({"training.evaluation_episodes": 2})
    assert table.loc["trained", "return_per_agent.estimate"] == 15


def test_callback_sets_the_resolver_of_a_scripts_claims(build: Build, tmp_path: Path) -> None:
    config = script(PPOArrays, Chargers, length=4).multi_agent(
        policies={"p0"}, policy_mapping_fn=lambda *_, **__: "p0"
    )
    config.callbacks(partial(ConflictResolution, "priority"))
    with pytest.raises(ConfigurationError, match="needs to know what an action claims"):
        ArrayEnvRunner(config=config)
    algorithm = build(config.claims(claims, weights={"car_1": 2}))
    conflicts = algorithm.train()["env_runners"]["conflicts"]
    assert conflicts["gave_way"]["car_1"] == 0 < min(conflicts["gave_way"]["car_0"], conflicts["rate"])
    assert conflicts["fairness"] < 1
    save_policies(algorithm, tmp_path / "saved")
    problem = camac_dra.open_run(tmp_path / "saved", trust=True).config.environment
    assert (problem.claims, problem.mechanism, problem.weights) == (CLAIMS, "priority", {"car_1": 2})
