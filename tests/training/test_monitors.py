"""Constant signals are reported early, and a run recovers from an isolated huge reward."""

import numpy as np
import pytest
from gymnasium import spaces

from camac_dra.config.config_loader import build_config
from camac_dra.training.algorithm import make_algorithm
from camac_dra.training.evaluation.tasks import task_for
from camac_dra.training.rollout.monitors import ExperienceMonitor, RewardClipper
from tests.environment.other_apis import Parallel
from tests.training.small_runs import SignalAfter, assert_same_training, resume, train
from tests.training.test_third_party_training import third_party

AGENTS = ("left", "right")


class Echo(Parallel):
    """Each agent earns 1 for repeating a bit. The options break that for ``agent_1``."""

    def __init__(self, blind=False, pay=None, mortal=False):
        self.blind, self.pay, self.mortal = blind, pay, mortal

    def observation_space(self, agent):
        return spaces.Box(0, 1, (2,))

    def begin(self):
        self.bit = self.rng.integers(2)

    def observe(self, agent):
        seen = [0, 0] if self.blind and agent == "agent_1" else [self.bit, self.rng.random()]
        return np.array(seen, np.float32)

    def play(self, actions):
        rewards = {agent: float(action == self.bit) for agent, action in actions.items()}
        if self.pay is not None and "agent_1" in rewards:
            rewards["agent_1"] = self.pay
        self.begin()
        return rewards, ["agent_1"] if self.mortal and self.bit else []


class Glitch(Echo):
    """Pays ``agent_1`` a huge reward in the given step of each environment."""

    def __init__(self, step, huge=1e6, **options):
        super().__init__(**options)
        self.steps_left, self.huge = step, huge

    def play(self, actions):
        rewards, leaving = super().play(actions)
        self.steps_left -= 1
        return rewards | ({} if self.steps_left else {"agent_1": self.huge}), leaving


class Fluke(Echo):
    """Pays one huge reward, counting the steps of all instances."""

    steps_left = 0

    def play(self, actions):
        rewards, leaving = super().play(actions)
        Fluke.steps_left -= 1
        return rewards | ({} if Fluke.steps_left else {"agent_1": 1e6}), leaving


class Bonus(Echo):
    """Pays a huge reward in about a third of the episodes, depending only on the seed."""

    def play(self, actions):
        rewards, leaving = super().play(actions)
        return rewards | ({"agent_1": 1e3} if self.rng.random() < 0.06 else {}), leaving


def warnings_of(config, caplog, iterations=2):
    algorithm = make_algorithm(config)
    try:
        for _ in range(iterations):
            algorithm.train()
    finally:
        algorithm.stop()
    return [record.getMessage() for record in caplog.records if record.name.startswith("camac_dra")]


def game(tmp_path, name, options, **settings):
    settings = {"training__clip_reward_outliers": True, **settings}
    return third_party(tmp_path, f"{__name__}.{name}", environment__factory_options=options, **settings)


# Constant signals


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "signal"),
    [
        ({"blind": True}, "observations"),
        ({"blind": True, "mortal": True}, "observations"),
        ({"pay": 0.0}, "rewards"),
        ({"pay": -2.5}, "rewards"),
        ({"pay": 0.0, "mortal": True}, "rewards"),
    ],
)
def test_constant_signal_is_reported_once_with_its_agent(tmp_path, caplog, options, signal):
    (warning,) = warnings_of(game(tmp_path, "Echo", options), caplog)
    assert f"{signal} of 'agent_1' never" in warning


@pytest.mark.parametrize("options", [{}, {"pay": 1.0, "mortal": True}], ids=["ordinary", "survival"])
def test_learnable_game_gives_no_warning(tmp_path, caplog, options):
    assert warnings_of(game(tmp_path, "Echo", options), caplog) == []


def test_constant_reward_function_of_a_built_in_problem_is_reported(tmp_path, caplog):
    config = third_party(tmp_path, None, environment__reward_fn=f"{__name__}.nothing")
    (warning,) = warnings_of(config, caplog)
    assert "rewards of 'agent_0', 'agent_1', 'agent_2' and 7 more" in warning


def nothing(agent_id, allocation, resources):
    return 0.0


@pytest.mark.parametrize(
    "settings",
    [
        {"training__num_workers": 2},
        {"training__num_workers": 1, "model__type": "dqn"},
        {"training__trainer": "rllib"},
    ],
    ids=["learning workers", "sampling workers", "rllib"],
)
def test_warnings_reach_the_main_process(tmp_path, caplog, ray_cluster, settings):
    warnings = warnings_of(game(tmp_path, "Glitch", {"step": 3, "blind": True}, **settings), caplog, 1)
    assert sum("observations of 'agent_1'" in warning for warning in warnings) == 1
    assert any("step 3 of environment 1" in warning for warning in warnings)


# Huge rewards


def fragment(changes=(), ordinary=1.0):
    """Return the rewards of 5 steps, 2 environments and 2 agents, with ``changes`` by index."""
    rewards = np.full((5, 2, 2), ordinary, np.float32)
    for index, reward in dict(changes).items():
        rewards[index] = reward
    return rewards


def test_outliers_of_any_size_and_sign_are_clipped_in_the_first_fragment():
    rewards = fragment({(3, 1, 0): -1e9, (0, 0, 1): 1e4})
    (warning,) = RewardClipper().clip(rewards, AGENTS, "Iteration 1")
    np.testing.assert_array_equal(rewards, fragment({(3, 1, 0): -10, (0, 0, 1): 10}))
    assert "step 4 of environment 2: 'left' got a reward of -1e+09" in warning


@pytest.mark.parametrize(
    "rewards",
    [
        fragment({(2, 0, 0): 99.0}),
        fragment({(2, 0, 0): 1e6}, ordinary=0.0),
        fragment(dict.fromkeys(range(3), 1000000.0)),
        fragment({(2, 0, 0): 1e-17}),
        fragment({(2, 0, 0): np.inf}),
    ],
    ids=["large", "sparse", "frequent", "residue", "infinite"],
)
def test_other_rewards_pass_unchanged(rewards):
    clipped = rewards.copy()
    assert RewardClipper().clip(clipped, AGENTS, "Iteration 1") == []
    np.testing.assert_array_equal(clipped, rewards)


@pytest.mark.parametrize("earlier", [0, 1])
def test_burst_of_huge_team_rewards_is_clipped(earlier):
    clipper = RewardClipper()
    for _ in range(earlier):
        clipper.clip(fragment(), AGENTS, "Iteration 1")
    rewards = fragment({(step, 1): 3e38 for step in range(5)})
    (warning,) = clipper.clip(rewards, AGENTS, "Iteration 2")
    assert rewards.max() == 10
    assert "every agent" in warning


def test_rare_huge_reward_counts_in_the_validation_score(tmp_path):
    config = game(tmp_path, "Fluke", {})
    policy = make_algorithm(config).joint_policy()
    task = task_for(config)
    Fluke.steps_left = 7
    _, score = task.score(policy, 4, 0)
    assert score == pytest.approx(1e6 / (4 * 2), abs=5)  # 4 episodes, 2 agents


@pytest.mark.parametrize(("clips", "trained_on"), [(True, -10), (False, -1e6), (None, -1e6)])
def test_warning_names_the_setting_that_turns_clipping_off(clips, trained_on):
    rewards = fragment({(3, 1, 0): -1e6})
    monitor = ExperienceMonitor(build_config("test", {"training.clip_reward_outliers": clips}), AGENTS, 0)
    active, done = np.ones((5, 2, 2), bool), np.zeros((5, 2), bool)
    warnings = monitor.check(1, np.zeros((6, 2, 2, 1)), rewards, active, done)
    assert rewards.min() == trained_on
    assert ["training.clip_reward_outliers" in warning for warning in warnings] == [True] * bool(clips)


@pytest.mark.parametrize("trainer", ["own", "rllib"])
def test_every_trainer_can_leave_rewards_unclipped(tmp_path, caplog, ray_cluster, trainer):
    settings = {"training__trainer": trainer, "training__clip_reward_outliers": False}
    warnings = warnings_of(game(tmp_path, "Glitch", {"step": 3}, **settings), caplog, 1)
    assert warnings == []


def test_rllib_reports_a_single_warning_and_a_single_episode_whole(tmp_path, caplog, ray_cluster):
    settings = {"training__trainer": "rllib", "training__num_envs": 1, "training__fragment_length": 5}
    algorithm = make_algorithm(game(tmp_path, "Glitch", {"step": 3, "pay": 1.0}, **settings))
    try:
        algorithm.train()
    finally:
        algorithm.stop()
    assert algorithm.counters.episodes == 1
    assert "training.clip_reward_outliers" in caplog.text


@pytest.mark.parametrize(("later", "is_reported"), [(1.0, True), (1e5, False)])
def test_first_of_sparse_rewards_is_judged_by_the_next_ones(later, is_reported):
    clipper = RewardClipper()
    fragments = [fragment({(2, 0, 0): reward}, ordinary=0.0) for reward in (0.0, 1e6, 0.0, later, later)]
    warnings = [clipper.clip(rewards, AGENTS, f"Iteration {i}") for i, rewards in enumerate(fragments, 1)]
    assert list(map(len, warnings)) == [0, 0, 0, is_reported, 0]
    assert all(warning.startswith("Iteration 2, step 3") for warning in warnings[3])


def test_jackpot_that_recurs_becomes_part_of_the_task():
    clipper = RewardClipper()
    fragments = [fragment({(4, 0, 0): 1e3}) for _ in range(4)]
    warnings = [clipper.clip(rewards, AGENTS, "Iteration 1") for rewards in fragments]
    assert [rewards.max() for rewards in fragments] == [10, 10, 1e3, 1e3]
    assert list(map(len, warnings)) == [1, 1, 1, 0]


@pytest.mark.slow
@pytest.mark.parametrize(("algorithm", "huge"), [("actor_critic", 1e6), ("dqn", -1e6), ("vdn", 1e30)])
def test_agents_learn_despite_a_huge_reward(tmp_path, caplog, algorithm, huge):
    settings = {"model__type": algorithm, "model__learning_rate": 0.01, "training__num_episodes": 160}
    trainer = make_algorithm(game(tmp_path, "Glitch", {"step": 13, "huge": huge}, **settings))
    for _ in range(20):
        trainer.train()
    assert trainer.returns.mean() > 4.5  # of 5; chance is 2.5
    assert "Iteration 2, step 3 of environment 1: 'agent_1'" in caplog.text


@pytest.mark.parametrize("reads_rewards", [True, False])
def test_only_a_learner_that_reads_rewards_hears_of_outliers(reads_rewards):
    rewards = np.ones((10, 1, 2))
    rewards[3, 0, 1] = 1e6
    monitor = ExperienceMonitor(
        build_config("test", {"training.clip_reward_outliers": True}), AGENTS, 0, reads_rewards
    )
    active, done = np.ones((10, 1, 2), bool), np.zeros((10, 1), bool)
    assert len(monitor.check(1, np.zeros((11, 1, 2, 1)), rewards, active, done)) == reads_rewards


@pytest.mark.slow
def test_resumed_run_remembers_its_outliers(tmp_path):
    def config(name):
        return third_party(tmp_path / name, f"{__name__}.Bonus", training__clip_reward_outliers=True)

    _, whole = train(config("whole"))
    _, stopped = train(config("stopped"), SignalAfter(1))
    resume(stopped)
    assert_same_training(whole, stopped)
