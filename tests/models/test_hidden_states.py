"""The hidden state of an absent agent: in training, in the allocation problem, and in earlier releases."""

import json

import numpy as np
import pytest
import torch
from gymnasium import spaces
from pettingzoo import ParallelEnv

from camac_dra.config.config_loader import as_yaml, build_config
from camac_dra.coordination.plant import SimulatedPlant
from camac_dra.deployment.runtime.deployment import Deployment
from camac_dra.deployment.runtime.loop import Options
from camac_dra.environment import Environment
from camac_dra.environment.third_party import ThirdPartyFactory
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models import load_policy
from camac_dra.models.checkpoints import MANIFEST, Checkpoint, write_checkpoint
from camac_dra.models.policy_loading import load_policy_for
from camac_dra.training.algorithm import build_algorithm
from camac_dra.training.algorithms.ppo import compute_targets
from camac_dra.training.environments import vector_factory
from camac_dra.training.evaluation.third_party.comparison import run_policy
from tests.deployment.test_third_party import ThreadFleet, deployed, make_config, make_policy
from tests.models.drawn_environment import EPISODES, Jobs
from tests.training.test_networks_of_all_kinds import assert_learning_sees_what_sampling_saw

CHURN = {
    "environment.num_agents": 4,
    "environment.observation_type": "partial",
    "environment.max_episode_length": 20,
    "environment.dynamics.synthetic.leave_probability": 0.3,
    "environment.dynamics.synthetic.join_probability": 0.5,
    "coordination.message_timeout": 60,
    "model.hidden_sizes": [8],
    "model.recurrent_size": 6,
    "training.num_envs": 2,
    "training.fragment_length": 12,
}


class Relay(ParallelEnv):
    """Two cranes see their bay once, and then act in turns. Each earns 1 twice if it remembers the bay."""

    possible_agents = ("crane_0", "crane_1")

    def observation_space(self, agent):
        return spaces.Box(-1, 1, (1,))

    def action_space(self, agent):
        return spaces.Discrete(2)

    def reset(self, seed=None, options=None):
        self.time = 0
        self.agents = list(self.possible_agents)
        self.bays = dict(zip(self.agents, np.random.default_rng(seed).integers(2, size=2), strict=True))
        return {crane: np.float32([2 * bay - 1]) for crane, bay in self.bays.items()}, {}

    def step(self, actions):
        rewards = {crane: float(self.time > 1 and bay == self.bays[crane]) for crane, bay in actions.items()}
        self.time += 1
        self.agents = [self.possible_agents[self.time % 2]] * (self.time < 6)
        ends = dict.fromkeys(self.possible_agents, self.time == 6)
        return dict.fromkeys(self.agents, np.zeros(1, np.float32)), rewards, ends, {}, {}


@pytest.mark.slow
def test_own_trainer_learns_to_remember_while_waiting():
    training = {"num_envs": 16, "fragment_length": 4, "batch_size": 128, "learning_rate_schedule": "constant"}
    config = build_config(
        {
            "environment": {"factory": f"{__name__}.Relay", "max_episode_length": 6},
            "model": {"hidden_sizes": [16], "recurrent_size": 16, "learning_rate": 0.003},
            "training": training,
        }
    )
    algorithm = build_algorithm(config, vector_factory(config))
    for _ in range(40):
        algorithm.train()
    returns = run_policy(algorithm.joint_policy(), ThirdPartyFactory.of(config.environment), 16, 0).returns
    assert returns.sum(1).mean() == 4.0


@pytest.mark.slow
def test_truncated_agent_bootstraps_from_its_hidden_state_and_final_observation():
    jobs = {"observations": "vector", "actions": "box", "lengths": [40], "reused": True}
    settings = {"model__recurrent_size": 6, "training__fragment_length": 40}
    config = make_config(f"{Jobs.__module__}.Jobs", {"config": jobs}, **settings)
    algorithm = build_algorithm(config, vector_factory(config))
    fragment, policy = algorithm.env_runner.sample(), algorithm.learner.policies["shared"]
    gamma = config.model.gamma
    targets = compute_targets(fragment, policy, slice(None), gamma, 0.0)["targets"].unflatten(0, (4, -1))
    cases = np.argwhere(fragment.truncated & fragment.active & ~fragment.hidden_resets)  # no successor yet
    assert len(cases) > 3
    for last, env, agent in cases:
        memory = torch.zeros(1, 6)
        for step in range(last + 2):
            if 0 < step <= last and fragment.hidden_resets[step - 1, env, agent]:
                memory = torch.zeros(1, 6)
            if step > last or fragment.active[step, env, agent]:
                _, memory = policy.step(torch.from_numpy(fragment.observations[step, env, agent]), memory)
        value = policy.return_scaler.to_returns(policy.values(memory)).item()
        expected = fragment.rewards[last, env, agent] + gamma * value
        assert targets[env, agent, last].item() == pytest.approx(expected, abs=1e-5)


def test_late_process_forgets_an_agent_whose_return_it_missed(tmp_path):
    jobs = {"observations": "vector", "actions": "box", "lengths": [40], "reused": True}
    settings = {"model__recurrent_size": 6, "environment__max_episode_length": 40}
    config = make_config(f"{Jobs.__module__}.Jobs", {"config": jobs}, **settings)
    policy = make_policy(config)
    with deployed(config, policy, tmp_path) as deployment:
        env, fleet = deployment.plant.env, deployment.fleet
        deployment.step()
        while not env.returning.any():
            deployment.step()
        agent = env.agent_ids[env.returning[0].argmax()]
        fleet.request_decisions = lambda inputs, seconds: {}
        deployment.step()
        del fleet.request_decisions
        deployment.step()
        while agent not in EPISODES[-1][-1].actions:
            deployment.step()
    step = EPISODES[-1][-1]
    np.testing.assert_allclose(step.actions[agent], policy.act(step.observations[agent], agent), atol=1e-5)


# The allocation problem


class InThreads(Deployment):
    def _start(self, specs, max_queue_size, say):
        super()._start([], max_queue_size, say)
        self.fleet = ThreadFleet(specs, self.bus)


@pytest.mark.slow
def test_absent_agent_of_the_allocation_problem_pauses_on_every_route():
    config = build_config(None, CHURN)
    algorithm = build_algorithm(config, vector_factory(config))
    fragment = algorithm.env_runner.sample()
    assert not fragment.active.all()
    assert_learning_sees_what_sampling_saw(algorithm, fragment)
    evaluated, by_hand = make_policy(config), make_policy(config)
    batched, env = VectorEnvironment(config.environment, 1), Environment(config.environment)
    batched.reset(3)
    observations = env.reset(3)
    plant = SimulatedPlant(config.environment, 3)
    with InThreads(
        plant, make_policy(config), config.coordination, Options(agents_per_actor=2)
    ) as deployment:
        for _ in range(19):
            grants = batched.step(evaluated.actions_in(batched)).info["grants"][0]
            np.testing.assert_allclose(deployment.step().grants, grants, rtol=1e-5)
            observations, *_ = env.step({a: by_hand.act(row, a) for a, row in observations.items()})
            torch.testing.assert_close(by_hand.memory, evaluated.memory)


# Checkpoints of earlier releases


@pytest.mark.slow
@pytest.mark.parametrize(
    ("source", "factory", "expected"),
    [
        ("own", True, "cleared"),
        ("own", False, "advanced"),
        ("rllib", False, "paused"),
        ("save_policies", True, "paused"),
        ("save_policies", False, "paused"),
    ],
)
def test_earlier_checkpoint_treats_absent_agents_as_its_training_did(source, factory, expected, tmp_path):
    config = make_config(model__recurrent_size=6) if factory else build_config(None, CHURN)
    trained = make_policy(config)
    text = as_yaml(config.with_value("training.trainer", "rllib" if source == "rllib" else "own"))
    metrics = {} if source == "save_policies" else {"iterations": []}
    weights = {"shared": trained.actors[0].inference_weights()}
    write_checkpoint(tmp_path / "old", Checkpoint(weights, {}, {}, text, metrics, trained.team, 1, 1))
    manifest = json.loads((tmp_path / "old" / MANIFEST).read_text())
    del manifest["team"]["pauses_absent_agents"]
    (tmp_path / "old" / MANIFEST).write_text(json.dumps(manifest))
    policy = load_policy(tmp_path / "old")
    observations = np.ones((1, 4, *policy.team.environment_shape), np.float32)
    policy.actions(observations)
    before = policy.memory[0, 0].clone()
    policy.actions(observations, present=np.array([[False, True, True, True]]))
    after = policy.memory[0, 0]
    found = "paused" if after.equal(before) else "advanced" if after.any() else "cleared"
    assert found == expected
    if not factory:
        larger = build_config(None, {**CHURN, "environment.num_agents": 5}).environment
        assert load_policy_for(tmp_path / "old", larger).pauses_absent_agents == (expected == "paused")
