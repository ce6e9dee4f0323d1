"""The rewards in training and in the table add up to a third-party environment's payments."""

from pathlib import Path
from types import SimpleNamespace
from typing import ClassVar

import gymnasium
import numpy as np
import pytest
import torch
from gymnasium import spaces
from pettingzoo import AECEnv, ParallelEnv

from camac_dra.environment.third_party import ThirdPartyFactory
from camac_dra.training.algorithm import make_algorithm
from camac_dra.training.algorithms.ppo import compute_targets
from camac_dra.training.algorithms.transitions import n_step_transitions, team_transitions
from camac_dra.training.environments import new_team
from camac_dra.training.evaluation.third_party.comparison import RandomPolicy, run_baseline, run_policy
from tests.training.test_third_party_training import third_party

AGENTS = ["agent_0", "agent_1", "agent_2"]
LENGTH = 8
SEEN = spaces.Box(0, 1e6, (2,))  # the episode's number and the time
EPISODES: list[Episode] = []


class Episode:
    """A random schedule of turns and payments, and the record of the actions taken."""

    def __init__(self, seed, kind):
        rng = np.random.default_rng(seed)
        self.number = len(EPISODES)
        EPISODES.append(self)
        self.time = 0
        self.actions = {}
        self.truncated = bool(rng.integers(2))
        self.paid = rng.integers(-2, 5, (LENGTH, 3)).astype(float)  # to absent agents too
        self.acts = np.zeros((LENGTH + 1, 3), bool)
        self.leaves = np.zeros((LENGTH, 3), bool)  # whether it terminates early in this step
        steps = np.arange(LENGTH)[:, None]
        stays = rng.permutation([LENGTH, *rng.integers(1, LENGTH + 3, 2)])
        if kind == "batch":  # its agents cannot leave
            stays[:] = LENGTH
        if kind == "turns":
            self.acts[:-1] = np.eye(3)[(rng.random((LENGTH, 3)) * (steps < stays)).argmax(1)]
        elif kind == "parallel":  # agents join, leave and return
            self.acts[:-1] = (rng.random((LENGTH, 3)) < 0.6) | (
                np.arange(3) == rng.integers(3, size=(LENGTH, 1))
            )
        else:
            self.acts[:-1] = steps < stays
        if kind == "parallel":  # some leave without a flag
            self.leaves[:-1] = (self.acts[:-2] & ~self.acts[1:-1]) & (rng.random((LENGTH - 1, 3)) < 0.5)
        else:
            self.leaves[:-1] = steps[1:] == stays
        if kind in ("turns", "rounds"):  # this API cannot pay an agent that has left
            self.paid *= steps < stays

    def observe(self):
        return np.array([self.number, self.time], np.float32)

    def names(self, flags):
        return [name for name, flag in zip(AGENTS, flags, strict=True) if flag]

    def step(self, actions):
        """Return the rewards, terminations and truncations, each by agent."""
        self.actions |= {(self.time, AGENTS.index(name)): action for name, action in actions.items()}
        self.time += 1
        over = self.time == LENGTH
        results = (
            self.paid[self.time - 1].tolist(),
            (self.leaves[self.time - 1] | (over and not self.truncated)).tolist(),
            [over and self.truncated] * 3,
        )
        return [dict(zip(AGENTS, result, strict=True)) for result in results]


class Spaces:
    metadata: ClassVar = {}
    render_mode = None
    possible_agents = AGENTS

    def observation_space(self, agent):
        return SEEN

    def action_space(self, agent):
        return spaces.Discrete(5)


class Parallel(Spaces, ParallelEnv):
    def reset(self, seed=None, options=None):
        self.episode = Episode(seed, "parallel")
        return self.look(), {}

    def look(self):
        self.agents = self.episode.names(self.episode.acts[self.episode.time])
        return dict.fromkeys(AGENTS, self.episode.observe())

    def step(self, actions):
        results = self.episode.step(actions)
        return self.look(), *results, {}


class Tuples(gymnasium.Env):
    observation_space = spaces.Tuple([SEEN] * 3)
    action_space = spaces.Tuple([spaces.Discrete(5)] * 3)

    def reset(self, seed=None, options=None):
        self.episode = Episode(seed, "tuples")
        return [self.episode.observe()] * 3, {}

    def step(self, action):
        results = self.episode.step(dict(zip(AGENTS, action, strict=True)))
        return [self.episode.observe()] * 3, *(list(result.values()) for result in results), {}


class Turns(Spaces, AECEnv):
    kind = "turns"

    def reset(self, seed=None, options=None):
        self.episode = Episode(seed, self.kind)
        self.agents = list(AGENTS)
        self.rewards, self._cumulative_rewards = (dict.fromkeys(AGENTS, 0.0) for _ in range(2))
        self.terminations, self.truncations = (dict.fromkeys(AGENTS, False) for _ in range(2))
        self.infos = {name: {} for name in AGENTS}
        self.moves = {}
        self.select()

    def select(self):
        due = self.episode.names(self.episode.acts[self.episode.time])
        self.agent_selection = next((name for name in due if name not in self.moves), self.agents[0])
        return all(name in self.moves for name in due)

    def observe(self, agent):
        return self.episode.observe()

    def step(self, action):
        if action is None:
            self._was_dead_step(action)
            return
        self._clear_rewards()
        self.moves[self.agent_selection] = action
        if self.select():
            results = (
                {name: result[name] for name in self.agents} for result in self.episode.step(self.moves)
            )
            self.rewards, self.terminations, self.truncations = results
            self.moves = {}
            self.select()
            self._deads_step_first()

    def close(self):
        pass


class Rounds(Turns):
    metadata: ClassVar = {"is_parallelizable": True}
    kind = "rounds"


class Batch:
    """Has the interface of ``vmas.simulator.environment.Environment``, which takes seconds to import."""

    agents = tuple(SimpleNamespace(name=name) for name in AGENTS)
    device = "cpu"
    scenario = viewer = None

    def __init__(self, num_envs):
        self.num_envs = num_envs
        self.vmas_random_state = []

    def get_agent_observation_space(self, agent, observation):
        return SEEN

    def get_agent_action_space(self, agent):
        return spaces.Discrete(5)

    def reset(self, seed):
        self.episodes = [Episode([seed, index], "batch") for index in range(self.num_envs)]
        return self.look()

    def look(self):
        return [torch.tensor(np.array([episode.observe() for episode in self.episodes]))] * 3

    def step(self, actions):
        worlds = zip(self.episodes, torch.column_stack(actions).tolist(), strict=True)
        steps = [episode.step(dict(zip(AGENTS, row, strict=True))) for episode, row in worlds]
        rewards, terminated, truncated = torch.tensor(
            [[[*part.values()] for part in step] for step in steps]
        ).unbind(1)
        return self.look(), rewards.unbind(1), terminated.all(1), truncated.all(1), {}


def idle(env, observations):
    return {name: np.zeros(np.shape(seen)[:-1], int) for name, seen in observations.items()}


def algorithm_for(kind, **settings):
    config = third_party(
        Path("unused"), f"{__name__}.{kind}", LENGTH, environment__competitive=False, **settings
    )
    team = new_team(config)
    EPISODES.clear()  # forget the episodes that measured the inputs
    return make_algorithm(config, team)


def finished():
    return [episode for episode in EPISODES if episode.time == LENGTH]


def samples(fragment):
    """Yield the episode's number, the time, the agent and the index of each training row."""
    for row in zip(*np.nonzero(fragment.active), strict=True):
        number, time = fragment.observations[row][:2].astype(int).tolist()
        yield number, time, int(row[2]), row


@pytest.mark.slow
@pytest.mark.parametrize("team_reward", [False, True])
@pytest.mark.parametrize("kind", ["Parallel", "Tuples", "Turns", "Rounds", "Batch"])
@pytest.mark.parametrize(("seed", "steps", "gamma"), [(0, 1, 1.0), (1, 3, 0.8), (2, 11, 0.8)])
def test_training_and_the_table_add_up_to_what_was_paid(kind, team_reward, seed, steps, gamma):
    settings = {"training__team_reward": team_reward, "training__fragment_length": steps}
    runner = algorithm_for(kind, training__seed=seed, model__gamma=gamma, **settings).env_runner
    rows = {}
    logged = []
    for _ in range(5 * LENGTH // steps):
        fragment = runner.sample()
        logged += [episode["reward"] for episode in fragment.episodes]
        assert not fragment.rewards[~fragment.active].any()
        for number, time, agent, row in samples(fragment):
            assert (number, time, agent) not in rows
            assert fragment.actions[row] == EPISODES[number].actions[time, agent]
            discount = gamma if fragment.discounts is None else fragment.discounts[row]
            rows[number, time, agent] = fragment.rewards[row], discount, fragment.terminated[row]
    assert len(logged) >= 16
    assert sorted(logged) == sorted(episode.paid.sum() for episode in finished())
    for episode in finished():
        for agent in np.flatnonzero(episode.acts.any(axis=0)):
            times = np.flatnonzero(episode.acts[:, agent])
            seen = 0.0
            for time in times[::-1]:
                reward, discount, terminated = rows[episode.number, time, agent]
                seen = reward + discount * seen
                assert not (terminated and team_reward and time < times[-1])
            # The time since the agent's first action: in steps, or else in rounds or its own moves.
            elapsed = np.maximum(np.arange(LENGTH) - times[0], 0)
            if kind == "Turns":
                elapsed = elapsed / 3 if team_reward else np.maximum(episode.acts[:-1, agent].cumsum() - 1, 0)
            due = episode.paid[:, agent]
            if team_reward:
                due = episode.paid.sum(axis=1) * (np.arange(LENGTH) >= times[0])
            assert seen == pytest.approx(due @ gamma**elapsed, abs=1e-4)

    factory = ThirdPartyFactory(f"{__name__}.{kind}", {}, LENGTH)
    EPISODES.clear()
    by_policy = run_policy(RandomPolicy(), factory, 4, seed)
    by_baseline = run_baseline("idle", idle, factory, 4, seed)
    shown = np.nan_to_num([*by_policy.returns, *by_baseline.returns])
    np.testing.assert_array_equal(shown, [episode.paid.sum(axis=0) for episode in finished()])


@pytest.mark.slow
@pytest.mark.parametrize("team_reward", [False, True])
@pytest.mark.parametrize("kind", ["Parallel", "Tuples", "Rounds"])
def test_team_values_see_every_reward_in_the_step_that_paid_it(kind, team_reward):
    runner = algorithm_for(
        kind, model__type="vdn", training__team_reward=team_reward, training__fragment_length=5
    ).env_runner
    for _ in range(3):
        transitions = team_transitions(runner.sample(), 1, 1.0, team_reward)
        numbers, times = transitions.states[np.arange(20), transitions.active.argmax(1), :2].astype(int).T
        paid = [EPISODES[number].paid[time].sum() for number, time in zip(numbers, times, strict=True)]
        assert transitions.rewards.tolist() == paid


def test_learners_discount_an_absence_by_its_length():
    algorithm = algorithm_for(
        "Parallel", model__gamma=0.5, training__team_reward=True, training__fragment_length=LENGTH
    )
    fragment = algorithm.env_runner.sample()
    fragment.terminated[-1] = True
    expected = [
        EPISODES[number].paid[time:].sum(axis=1) @ 0.5 ** np.arange(LENGTH - time)
        for number, time, _, _ in samples(fragment)
    ]
    by_dqn = n_step_transitions(fragment, slice(None), LENGTH, 0.5).rewards
    by_ppo = compute_targets(fragment, algorithm.learner.policies["shared"], slice(None), 0.5, 1.0)["targets"]
    np.testing.assert_allclose([by_dqn, by_ppo], [expected] * 2, atol=1e-4)


def test_team_does_not_bootstrap_from_a_time_limit_once_an_agent_has_missed_one():
    runner = algorithm_for("Tuples", training__team_reward=True, training__fragment_length=LENGTH).env_runner
    for _ in range(3):
        runner.sample()
    fragment = runner.sample()
    assert any(EPISODES[number].truncated for number, *_ in samples(fragment))
    assert fragment.terminated.sum(axis=0).tolist() == [[1, 1, 1]] * 4


def test_action_before_a_held_one_bootstraps_from_the_held_observation():
    runner = algorithm_for("Parallel", training__fragment_length=3).env_runner
    for _ in range(8):
        transitions = n_step_transitions(runner.sample(), slice(None), 1, 1.0)
        for state, following in zip(transitions.states, transitions.next_states, strict=True):
            number, time, agent = int(state[0]), int(state[1]), state[2:].argmax()
            later = np.flatnonzero(EPISODES[number].acts[time + 1 :, agent])
            assert following[1] == (time + 1 + later[0] if len(later) else LENGTH)


@pytest.mark.parametrize("settings", [{"model__recurrent_size": 4}, {"training__critic": "centralized"}])
def test_released_action_keeps_what_its_networks_saw(settings):
    algorithm = algorithm_for(
        "Parallel", training__fragment_length=3, training__normalize_observations=False, **settings
    )
    policy = algorithm.learner.policies["shared"]
    with torch.no_grad():
        policy.output.weight.normal_(generator=torch.Generator().manual_seed(0))
    algorithm.send_weights()
    for _ in range(6):
        batch = compute_targets(algorithm.env_runner.sample(), policy, slice(None), 1.0, 1.0)
        rows = batch.get("active", slice(None))
        log_probs = policy.evaluate(batch)[0].log_prob(batch["actions"][rows])
        torch.testing.assert_close(log_probs, batch["log_probs"][rows], atol=1e-4, rtol=0)
        if "joint" in batch:
            times = batch["joint"].unflatten(1, (3, -1))[:, :, 1]
            assert (times == batch["observations"][:, 1:2]).all()


def test_held_actions_survive_a_resume(monkeypatch):
    monkeypatch.setattr(
        Episode, "observe", lambda self: np.array([self.paid.sum() + 99, self.time], np.float32)
    )
    settings = {"training__team_reward": True, "training__fragment_length": 3}
    whole, resumed = (algorithm_for("Parallel", **settings) for _ in range(2))
    whole.train()
    resumed.set_training_state(whole.get_training_state())
    for algorithm in (whole, resumed):
        for _ in range(3):
            algorithm.train()
    weights = (algorithm.learner.get_state()["weights"] for algorithm in (whole, resumed))
    torch.testing.assert_close(*weights, atol=0, rtol=0)
