"""Agents learn from the reward with which they leave, however much longer their episode lasts."""

import logging
from pathlib import Path

import numpy as np
import pytest
from gymnasium import spaces
from ray.rllib.env.multi_agent_env import MultiAgentEnv

from camac_dra.environment import ThirdPartyVectorEnvironment
from camac_dra.training.algorithm import make_algorithm
from camac_dra.training.algorithms.ppo import compute_targets
from camac_dra.training.rollout.credit import PROBATION_STEPS, SHORT_TRAJECTORY, Outcomes, RewardCredit
from camac_dra.utils.logger import warn_once
from tests.environment.rllib_apis import Scripted
from tests.training.test_third_party_training import third_party

LENGTH = 30
FRAGMENT = 5
IDLE = ("c", {"c": 0}, {}, {})


class Picks(MultiAgentEnv):
    """Jobs are paid for their first action, which their later observations do not show. A monitor stays.

    They act in the first ``acts`` steps, get the ``flag`` in step ``leaves``, and are paid in step ``paid``.
    """

    def __init__(self, config):
        self.config = {"acts": 2, "leaves": 2, "paid": 2, "flag": "terminated", "jobs": 6} | config
        self.jobs = [f"job_{i}" for i in range(self.config["jobs"])]
        self.possible_agents = ["monitor", *self.jobs]
        self.observation_space = spaces.Box(-1, 1, (1,))
        self.action_space = spaces.Discrete(2)
        super().__init__()

    def reset(self, *, seed=None, options=None):
        super().reset(seed=seed)
        self.time = 0
        self.best = {job: int(self.np_random.integers(2)) for job in self.jobs}
        return {"monitor": np.float32([0])} | {j: np.float32([2 * b - 1]) for j, b in self.best.items()}, {}

    def step(self, actions):
        config = self.config
        self.time += 1
        if self.time == 1:
            self.picks = actions
        rewards = dict.fromkeys(actions, 0.0)
        if self.time == config["paid"]:
            rewards |= {job: float(self.picks[job] == best) for job, best in self.best.items()}
        flags = {"terminated": {"__all__": self.time == LENGTH}, "truncated": {"__all__": False}}
        leaving = self.jobs * (self.time == config["leaves"])
        flags[config["flag"]] |= dict.fromkeys(leaving, True)
        observed = ["monitor", *leaving, *self.jobs * (self.time < config["acts"])]
        return dict.fromkeys(observed, np.float32([0])), rewards, *flags.values(), {}


def algorithm_for(options, **settings):
    settings |= {"environment__factory_options": {"config": options}, "environment__competitive": False}
    settings |= {"training__fragment_length": FRAGMENT, "training__agent_ids": False}
    return make_algorithm(third_party(Path("unused"), f"{__name__}.Picks", LENGTH, **settings))


LONG = SHORT_TRAJECTORY + 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "settings"),
    [
        ({}, {}),
        ({"flag": "truncated"}, {}),
        ({"leaves": 17, "paid": 17}, {}),
        ({"flag": "truncated", "paid": 17}, {"training__critic": "centralized"}),
        ({"paid": LENGTH}, {"model__recurrent_size": 4}),
        ({"jobs": 1}, {"training__team_reward": True}),
        ({"paid": 17}, {"model__type": "dqn", "training__n_step": 2}),
    ],
    ids=str,
)
def test_jobs_learn_their_first_action_from_their_last_reward(options, settings):
    algorithm = algorithm_for(options, model__learning_rate=0.02, training__num_episodes=48, **settings)
    for _ in range(12 * LENGTH // FRAGMENT):
        algorithm.train()
    fragments = [algorithm.env_runner.sample() for _ in range(4 * LENGTH // FRAGMENT)]
    returns = [episode["reward"] for fragment in fragments for episode in fragment.episodes]
    assert np.mean(returns) > 0.85 * options.get("jobs", 6)


def test_first_reward_that_comes_too_late_is_reported_and_later_ones_count(caplog):
    warn_once.cache_clear()
    runner = algorithm_for({"paid": 17}).env_runner
    with caplog.at_level(logging.WARNING):
        episodes = [[runner.sample() for _ in range(LENGTH // FRAGMENT)] for _ in range(2)]
    credited = [sum(fragment.rewards.sum() for fragment in fragments) for fragments in episodes]
    paid = sum(episode["reward"] for episode in episodes[1][-1].episodes)
    assert credited == [0, paid]
    assert paid > 0
    assert caplog.text.count("paid after it had left") == 1


def test_missed_reward_is_reported_after_one_that_came_in_time(caplog):
    steps = [("bc", {}, {"a": True}, {}), ("c", {}, {"b": True}, {}), ("c", {"b": 1}, {}, {})]
    steps += [("c", {"a": 7}, {}, {})]
    env = ThirdPartyVectorEnvironment(lambda: Scripted({"steps": steps}))
    env.reset()
    credit = RewardCredit(env, 1.0)
    warn_once.cache_clear()
    for count, is_reported in ((1, False), (2, False), (1, True)):
        results = [env.step(np.zeros((1, 3), int)) for _ in range(count)]
        credit.assign({}, Outcomes.of(results), env.present)
        assert ("paid after it had left" in caplog.text) == is_reported


def test_leavers_of_a_parallel_environment_are_learned_from_in_its_first_episode():
    env = ThirdPartyVectorEnvironment(lambda: Scripted({"steps": [("c", {"a": 1}, {"a": True}, {}), IDLE]}))
    env.reset()
    env.discounts_own_moves = False
    credit = RewardCredit(env, 1.0)
    credited = []
    for _ in range(PROBATION_STEPS + 1):
        _, outcomes = credit.assign({}, Outcomes.of([env.step(np.zeros((1, 3), int))]), env.present)
        credited.append(outcomes.rewards.sum())
    assert credited == [0] * PROBATION_STEPS + [1]


def test_long_trajectory_of_a_leaver_is_held_whole():
    options = {"acts": LONG, "leaves": LONG, "paid": 17}
    algorithm = algorithm_for(options, training__team_reward=True)
    fragments = [algorithm.env_runner.sample() for _ in range(LENGTH // FRAGMENT)]
    assert [int(fragment.active[:, 0, 1].sum()) for fragment in fragments] == [5, 0, 0, 0, 0, LONG - 5]


@pytest.mark.parametrize("leaves", [2, 7])
def test_recurrent_critic_reads_the_final_observation_of_a_truncated_agent(leaves):
    options = {"flag": "truncated", "leaves": leaves, "paid": 0}
    algorithm = algorithm_for(options, model__recurrent_size=4, training__normalize_observations=False)
    policy = algorithm.learner.policies["shared"]
    fragment = [algorithm.env_runner.sample() for _ in range(1 + leaves // FRAGMENT)][-1]
    batch = compute_targets(fragment, policy, slice(1, 2), 1.0, 1.0)
    first, second = batch["observations"][0][batch["active"][0]]
    memory = batch["memory"][:1] * 0
    for observation in (first, second, second):
        _, memory = policy.torso.recurrent_step(observation[None], memory)
    expected = policy.return_scaler.to_returns(policy.values(memory)).item()
    assert batch["targets"][0][batch["active"][0]].tolist() == pytest.approx([expected] * 2, abs=1e-6)


def test_critic_gives_the_same_targets_in_several_passes(monkeypatch):
    algorithm = algorithm_for({}, training__critic="centralized")
    arguments = algorithm.env_runner.sample(), algorithm.learner.policies["shared"], slice(None), 0.9, 0.8
    expected = compute_targets(*arguments)["targets"]
    monkeypatch.setattr("camac_dra.training.algorithms.ppo._MAX_CRITIC_ROWS", 60)
    np.testing.assert_allclose(compute_targets(*arguments)["targets"], expected, atol=1e-6)


def test_action_that_version_0_3_0_held_is_released():
    runner = algorithm_for({"acts": 1, "leaves": 7, "paid": 7, "jobs": 1}).env_runner
    runner.sample()
    state = runner.get_sampling_state()
    held = np.array([[False, True]] * 4)
    state["credit"] = {
        "rewards": 10.0 * held,
        "discounts": np.ones((4, 2)),
        "terminated": np.zeros((4, 2), bool),
        "held": held,
        "rows": {
            "observations": np.full((4, 2, 1), 0.5, np.float32),
            "actions": np.ones((4, 2), int),
            "log_probs": np.full((4, 2), -3.0, np.float32),
            "masks": np.ones((4, 2, 2), bool),
        },
        "agents_leave": False,
    }
    runner.set_sampling_state(state)
    fragments = [runner.sample() for _ in range(LENGTH // FRAGMENT - 1)]
    (fragment,) = (each for each in fragments if each.active[:, :, 1].any())
    rows = fragment.active & held
    assert fragment.log_probs[rows].tolist() == [-3.0] * 4
    assert fragment.terminated[rows].all()
    assert fragment.rewards[rows].sum() == 40.0 + sum(episode["reward"] for episode in fragments[-1].episodes)
