"""PPO's learners play their own environments if there are several, and no workers."""

import logging
import os

import numpy as np
import pytest
import ray
import torch
from ray.rllib.core.rl_module.rl_module import RLModuleSpec

from camac_dra.config.config_loader import build_config
from camac_dra.environment.dynamics_api import fit_run_to_data
from camac_dra.rllib import on_env_runners, processes, runs
from camac_dra.rllib.run_config import algorithm_config
from camac_dra.rllib.sampling_learners import learners_sample, on_samplers
from camac_dra.run import main
from camac_dra.training.algorithm import make_algorithm
from camac_dra.training.environments import check_training_setup
from camac_dra.training.evaluation.comparison import validate
from camac_dra.training.experiment import Experiment, SessionOptions
from camac_dra.utils.errors import CapabilityError, ConfigurationError
from tests.cluster.nodes import eventually
from tests.conftest import RAY_CPUS
from tests.rllib.small import small
from tests.rllib.test_processes import learner_process, occupied, run_config
from tests.rllib.test_strict import training

pytestmark = [
    pytest.mark.filterwarnings("ignore:.*Overriding environment rllib-multi-agent-env"),
    pytest.mark.filterwarnings("ignore::DeprecationWarning"),  # RLlib's own
]
TWO = {"training.num_learners": 2, "training.num_envs": None, "training.total_envs": 4}


def rllib_config(settings):
    run = fit_run_to_data(build_config({"training": {"trainer": "rllib"}}, settings))
    return algorithm_config(run, check_training_setup(run))


@pytest.mark.parametrize(
    ("settings", "samples", "num_envs", "minibatch_size"),
    [
        ({"total_envs": 8}, False, 8, 600),
        ({"total_envs": 8, "num_learners": 1}, False, 8, 600),
        ({"total_envs": 8, "num_learners": 4}, True, 2, 150),
        ({"num_learners": 4}, True, 8, 150),
        ({"num_envs": 8, "num_learners": 4}, True, 8, 150),
        ({"total_envs": 8, "num_learners": 4, "num_workers": 2}, False, 4, 150),
    ],
)
def test_the_learners_divide_the_environments_and_the_minibatch(settings, samples, num_envs, minibatch_size):
    overrides = {f"training.{name}": value for name, value in (settings | {"batch_size": 600}).items()}
    config = rllib_config(overrides)
    assert learners_sample(config) == samples
    assert (config.num_envs_per_env_runner, config.minibatch_size) == (num_envs, minibatch_size)


@pytest.mark.parametrize(("total_envs", "is_warned"), [(4, True), (8, False), (None, False)])
def test_shares_that_are_rounded_up_by_much_cause_a_warning(total_envs, is_warned, monkeypatch, caplog):
    monkeypatch.setattr(runs, "RLlibTraining", lambda *arguments: None)
    settings = {"trainer": "rllib", "num_learners": 3, "total_envs": total_envs}
    make_algorithm(build_config({"training": settings}))
    assert ("3 learners run 6 environments instead of 4" in caplog.text) == is_warned
    assert ("rounded up" in caplog.text) == is_warned


@pytest.mark.parametrize("algorithm", ["APPO", "IMPALA", "DQN"])
def test_the_learners_of_other_algorithms_do_not_sample(algorithm):
    settings = {"training.algorithm": algorithm, "training.num_learners": 2, "training.total_envs": 8}
    config = rllib_config(settings)
    assert (learners_sample(config), config.num_envs_per_env_runner) == (False, 8)


@pytest.mark.slow
def test_a_script_gets_different_episodes_one_scaling_and_a_policy_that_it_adds(ray_cluster):
    config = small("PPOArrays").learners(num_learners=2, num_gpus_per_learner=0)
    algorithm = config.training(train_batch_size_per_learner=78).build_algo()  # five steps, rounded up

    def state(sampler):
        scaler = sampler.runner.module["shared"].actor.observation_scaler
        return sampler.runner.worker_index, sampler.runner.env.core.observations, scaler.mean.numpy()

    try:
        first = algorithm.train()
        scaling = algorithm.get_module("shared").actor.observation_scaler.moments()
        algorithm.train()
        (index, observed, mean), (other_index, other_observed, other_mean) = on_samplers(algorithm, state)
        num_envs = on_env_runners(algorithm, lambda runner: len(runner.env.envs))
        spec = RLModuleSpec.from_module(algorithm.get_module("shared"))
        algorithm.add_module("new", spec, new_agent_to_module_mapping_fn=lambda *_, **__: "new")
        with pytest.raises(RuntimeError, match=r"(?s)learner 2 raised.*ZeroDivisionError"):
            on_samplers(algorithm, lambda sampler: 1 / (sampler.runner.worker_index - 2))
        with pytest.raises(CapabilityError, match="share all policies"):
            algorithm.add_module("frozen", spec, add_to_learners=False)
        last = algorithm.train()
    finally:
        algorithm.stop()
    assert sum(first["env_runners"]["num_agent_steps_sampled"].values()) == 2 * 80
    assert 0.0 <= first["env_runners"]["conflicts"]["rate"] <= 1.0
    assert (index, other_index, num_envs) == (1, 2, [1, 4, 4])
    assert not np.array_equal(observed, other_observed)
    np.testing.assert_array_equal(mean, other_mean)
    np.testing.assert_allclose(mean, scaling.mean, rtol=1e-6)
    assert np.any(mean)
    assert last["env_runners"]["num_module_steps_sampled"]["new"] == 2 * 80


@pytest.mark.slow
def test_a_recurrent_run_validates_in_its_learners_and_resumes_without_them(ray_cluster, tmp_path, caplog):
    config = run_config(tmp_path, TWO | {"model.recurrent_size": 4})
    with Experiment.start(config) as experiment:
        assert "2 environments in each of 2 learners" in experiment.loop._title()
        experiment.train()
        algorithm = experiment.algorithm
        pids = ray.get([each.__ray_call__.remote(lambda _: os.getpid()) for each in algorithm.workers()])
        weights = algorithm.get_training_state()["learner"]["weights"]
        assert (algorithm.counters.iterations, algorithm.counters.episodes) == (2, 8)
        assert np.isfinite(validate(config, algorithm.joint_policy())["score"])
    assert len(set(pids) - {os.getpid()}) == 2
    changes = {"training.num_episodes": 12, "training.num_learners": 0}
    with Experiment.resume(tmp_path / "run", changes, SessionOptions(trust=True)) as experiment:
        torch.testing.assert_close(experiment.algorithm.get_training_state()["learner"]["weights"], weights)
        experiment.train()
        assert experiment.algorithm.counters.iterations == 3


@pytest.mark.slow
def test_a_lost_learner_is_asked_for_and_taken_back_and_an_error_in_one_ends_the_run(
    ray_cluster, monkeypatch, caplog
):
    def steps_of_next_iteration():
        before = trainer.counters.env_steps
        eventually(trainer.train)
        return trainer.counters.env_steps - before

    def pending_requests():
        return [each for each in ray.util.placement_group_table().values() if each["state"] == "PENDING"]

    def break_second(sampler):
        if sampler.runner.worker_index == 2:
            sampler.runner.env.core.step = lambda actions: 1 / 0

    caplog.set_level(logging.CRITICAL, "ray.rllib.utils.actor_manager")  # its records keep actors alive
    monkeypatch.setattr(processes, "RELEASE_TIMEOUT", 1.0)
    with training("PPO", TWO) as trainer:
        assert steps_of_next_iteration() == 4 * 5
        learner_process(trainer).kill()
        assert trainer.train() == {}
        with occupied(RAY_CPUS) as cloud:
            assert cloud.wait(60)
            assert (steps_of_next_iteration(), trainer.workers()) == (2 * 5, [])
            assert len(pending_requests()) == 2
        eventually(lambda: trainer.train() and len(trainer.workers()) == 2)
        assert (steps_of_next_iteration(), pending_requests()) == (4 * 5, [])
        on_samplers(trainer.rllib, break_second)
        with pytest.raises(ConfigurationError, match="sampling process 2 raised ZeroDivisionError"):
            trainer.train()


@pytest.mark.parametrize(
    ("settings", "update_seconds", "is_advised"),
    [
        ({"num_workers": 4}, 2.0, True),
        ({"num_workers": 4}, 0.5, False),
        ({"num_workers": 1}, 2.0, False),
        ({"num_workers": 4, "num_gpus": 1.0}, 2.0, False),
        ({"num_workers": 4, "algorithm": "APPO"}, 2.0, False),
    ],
)
def test_workers_that_mostly_wait_for_the_update_name_the_learners(
    settings, update_seconds, is_advised, monkeypatch
):
    advice = []
    monkeypatch.setattr(runs, "warn_once", advice.append)
    trainer = object.__new__(runs.RLlibTraining)
    trainer._run = build_config({"training": {"trainer": "rllib", **settings}})
    timers = {"learner_update_timer": update_seconds, "env_runner_sampling_timer": 1.0}
    for seconds in (3.0, 30.0):
        trainer._advise_learners({"time_total_s": seconds, "timers": timers})
    assert len(advice) == is_advised
    assert all(each.endswith("--num_workers 0 --training.num_learners 4") for each in advice)


@pytest.mark.slow
def test_tune_says_that_a_trials_learners_have_no_room(ray_cluster, tmp_path, capsys):
    (tmp_path / "space.yaml").write_text("model.learning_rate: {choice: [0.001]}\n")
    options = f"--config test --training.trainer rllib --training.num_learners {RAY_CPUS} --samples 1"
    paths = ["--space", str(tmp_path / "space.yaml"), "--output", str(tmp_path / "search")]
    assert main(["tune", *options.split(), *paths]) == 2
    assert f"{RAY_CPUS + 1} cores needed" in " ".join(capsys.readouterr().err.split())
