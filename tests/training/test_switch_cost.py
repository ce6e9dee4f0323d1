"""``training.switch_cost`` lowers training rewards, and nothing else."""

import numpy as np
import pytest
from ray.rllib.env import EnvContext

from camac_dra.config.config_loader import build_config
from camac_dra.models.heuristics import make_heuristic
from camac_dra.rllib.run_sampling import RunEnvironment
from camac_dra.training.evaluation.tasks import task_for


def task(cost):
    settings = {"environment.num_agents": 3, "environment.max_episode_length": 4}
    return task_for(build_config("iot", settings | {"training.switch_cost": cost}))


def test_only_a_node_that_changes_its_channel_pays():
    results = []
    for cost in (0.0, 0.4):
        env = task(cost).make_env(1, seed=0)
        env.reset(0)
        env.step(np.array([[1, 2, 0]]))
        results.append(env.step(np.array([[1, 3, 4]])))  # one stays, one moves, one was silent
    free, charged = results
    assert charged.info["grants"][0, 1, 2] == 250.0
    assert (free.rewards - charged.rewards)[0] == pytest.approx([0.0, 0.4 * 250 / (1000 / 3 * 4), 0.0])
    assert np.array_equal(free.info["values"], charged.info["values"])


def test_rllibs_environment_charges_the_same():
    config = task(0.4).config
    ours, rllibs = task(0.4).make_env(1, seed=0), RunEnvironment(EnvContext({"run": config}, 0))
    ours.reset(0)
    rllibs.reset(seed=0)
    for actions in ([1, 2, 0], [1, 3, 4]):
        expected = ours.step(np.array([actions])).rewards[0]
        _, rewards, *_ = rllibs.step(dict(zip(ours.agent_ids, actions, strict=True)))
        assert list(rewards.values()) == pytest.approx(expected)


def test_validation_is_not_charged():
    hopping = make_heuristic("round_robin", task(0.0).config)
    assert task(0.4).score(hopping, 2, 0) == task(0.0).score(hopping, 2, 0)
