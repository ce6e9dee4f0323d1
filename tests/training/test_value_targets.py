"""For agents that join, wait and leave, every algorithm's value targets equal a plain reference's."""

from pathlib import Path

import numpy as np
import pytest
import torch
from ray.rllib.algorithms.impala.torch.vtrace_torch_v2 import vtrace_torch
from ray.rllib.algorithms.ppo import PPOConfig
from ray.rllib.connectors.learner import AddOneTsToEpisodesAndTruncate, GeneralAdvantageEstimation
from ray.rllib.env.multi_agent_env_runner import MultiAgentEnvRunner

from camac_dra.rllib import network_spec
from camac_dra.rllib.arrays import ArraysToBatch, ArraysToSequences
from camac_dra.rllib.env_runner import ArrayEnvRunner
from camac_dra.rllib.run_config import algorithm_config
from camac_dra.training.algorithm import make_algorithm
from camac_dra.training.algorithms.ppo import compute_targets
from camac_dra.training.algorithms.transitions import n_step_transitions
from camac_dra.training.environments import new_team
from tests.training import drawn_jobs
from tests.training.drawn_jobs import PLANS, Jobs, reference_targets, value
from tests.training.test_third_party_training import third_party

pytestmark = [
    pytest.mark.slow,
    pytest.mark.filterwarnings("ignore:.*Overriding environment rllib-multi-agent-env"),
]

GAMMA = 0.9
LAMBDA = 0.8
N_STEP = 3
NUM_ENVS = 3
STEPS = 150  # per environment
ALL = slice(None)


def settings(kind, steps, seed, **options):
    return third_party(
        Path("unused"),
        f"{drawn_jobs.__name__}.{kind}",
        100,
        environment__factory_options={"config": options},
        environment__competitive=False,
        model__gamma=GAMMA,
        training__seed=seed,
        training__num_envs=NUM_ENVS,
        training__fragment_length=steps,
        training__agent_ids=False,
        training__normalize_observations=False,
        training__normalize_returns=False,
    )


def algorithm_for(config):
    team = new_team(config)
    PLANS.clear()  # forget the episodes that measured the inputs
    return make_algorithm(config, team)


# Each route yields the observations and the value targets of one fragment after another.


def own_ppo(config):
    algorithm = algorithm_for(config)
    policy = algorithm.learner.policies["shared"]
    policy.values = lambda x, joint: value(x)
    while True:
        fragment = algorithm.env_runner.sample()
        assert fragment.env_steps == NUM_ENVS * config.training.fragment_length
        batch = compute_targets(fragment, policy, ALL, GAMMA, LAMBDA)
        yield batch["observations"], batch["targets"]


def own_replay(config):
    runner = algorithm_for(config).env_runner
    while True:
        rows = n_step_transitions(runner.sample(), ALL, N_STEP, GAMMA)
        yield rows.states, rows.rewards + rows.discounts * value(rows.next_states)


def array_samples(config):
    """Yield the modules, and a sample as two learners would get it."""
    team = algorithm_for(config).learner.team
    runner = ArrayEnvRunner(config=algorithm_config(config, team), worker_index=0)
    runner.module["shared"].compute_values = lambda batch: value(batch["obs"])
    steps = config.training.fragment_length
    try:
        while True:
            (episodes,) = runner.sample()
            assert len(episodes) == NUM_ENVS * steps
            yield runner.module, [episodes[0:steps], episodes[steps : len(episodes)]]
    finally:
        runner.stop()


def rllib_ppo(config):
    for modules, episodes in array_samples(config):
        batch = ArraysToBatch(GAMMA, LAMBDA)(rl_module=modules, batch={}, episodes=episodes)["shared"]
        rows = batch.get("loss_mask", ALL)
        yield batch["obs"][rows], batch["value_targets"][rows]


def rllib_vtrace(config):
    for modules, episodes in array_samples(config):
        batch = ArraysToSequences(GAMMA)(rl_module=modules, batch={}, episodes=episodes)["shared"]
        rows, log_probs = batch["loss_mask"], batch["action_logp"][:, None]
        targets, _ = vtrace_torch(
            target_action_log_probs=log_probs * rows[:, None],
            behaviour_action_log_probs=log_probs,
            discounts=((1.0 - batch["terminateds"].float()) * GAMMA * rows)[:, None],  # as in RLlib's losses
            rewards=batch["rewards"][:, None],
            values=value(batch["obs"])[:, None],
            bootstrap_values=torch.zeros(1),
        )
        yield batch["obs"][rows], targets[rows, 0]


def stock_ppo(steps, seed):
    config = PPOConfig().environment(Jobs, env_config={"returns": False}, disable_env_checking=True)
    config.multi_agent(policies={"shared"}, policy_mapping_fn=lambda *_, **__: "shared")
    config.rl_module(rl_module_spec=network_spec(hidden_sizes=[4])).debugging(seed=seed)
    runner = MultiAgentEnvRunner(config=config)
    runner.module["shared"].compute_values = lambda batch: value(batch["obs"])
    pipeline = config.build_learner_connector(None, None)
    pipeline.prepend(AddOneTsToEpisodesAndTruncate())  # both as in `PPOLearner.build`
    pipeline.append(GeneralAdvantageEstimation(gamma=GAMMA, lambda_=LAMBDA))
    while True:
        episodes = runner.sample(num_timesteps=steps)
        if any(episode.agent_steps() for episode in episodes):
            batch = pipeline(rl_module=runner.module, batch={}, episodes=episodes, shared_data={})["shared"]
            yield batch["obs"][batch["loss_mask"]], batch["value_targets"][batch["loss_mask"]]
        else:
            yield np.empty((0, 3)), np.empty(0)


ROUTES = {
    own_ppo: {"gae_lambda": LAMBDA},
    own_replay: {"n_step": N_STEP},
    rllib_ppo: {"gae_lambda": LAMBDA},
    rllib_vtrace: {},
}


def collect(fragments, steps):
    """Return the target and the fragment's index of each action, and the finished plans."""
    PLANS.clear()
    targets, indices = {}, {}
    for index in range(STEPS // steps):
        for observation, target in zip(*(column.tolist() for column in next(fragments)), strict=True):
            key = tuple(map(int, observation))
            assert key not in targets
            targets[key], indices[key] = target, index
    fragments.close()
    return targets, indices, [plan for plan in PLANS if plan.time == plan.length]


def assert_targets(targets, expected):
    assert len(expected) > 50
    assert {key: targets.get(key) for key in expected} == pytest.approx(expected, abs=1e-4)


@pytest.mark.parametrize("late_rewards", [False, True])
@pytest.mark.parametrize("kind", ["Jobs", "ParallelJobs"])
@pytest.mark.parametrize("route", ROUTES)
@pytest.mark.parametrize(("seed", "steps"), [(0, 3), (1, 12)])
def test_value_targets_equal_the_reference(route, kind, late_rewards, seed, steps):
    by_step = kind == "ParallelJobs"
    targets, indices, plans = collect(route(settings(kind, steps, seed, late_rewards=late_rewards)), steps)
    expected = {}
    for plan in plans:
        is_known = plan.start >= 60  # whether the environment pays agents that have left
        for life in plan.lives:
            if is_known or by_step or not late_rewards:
                expected |= reference_targets(plan, life, steps, GAMMA, by_step, **ROUTES[route])
            if not late_rewards and (is_known or not by_step):  # it is credited when the agent leaves
                assert indices[plan.number, life.times[-1], life.agent] == (plan.start + life.end) // steps
    assert_targets(targets, expected)


@pytest.mark.parametrize(("seed", "steps"), [(0, 4), (1, 12), (2, 50)])
def test_stock_rllib_differs_only_in_holding_no_short_trajectories(seed, steps):
    targets, _, plans = collect(stock_ppo(steps, seed), steps)
    expected = {}
    for plan in plans:
        for life in plan.lives:
            expected |= reference_targets(plan, life, steps, GAMMA, False, LAMBDA, short=0)
    assert_targets(targets, expected)
