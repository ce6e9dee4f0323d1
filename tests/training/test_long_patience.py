"""Long deadlines: the contents of fragments, the memory estimate and the cost of a step."""

import weakref
from pathlib import Path
from unittest.mock import Mock

import numpy as np
import pytest
import torch

from camac_dra.config.config_loader import build_config
from camac_dra.config.requirements import estimate_training
from camac_dra.config.schema import Config
from camac_dra.environment.allocation.market import PRICES
from camac_dra.environment.observations.slack import NUM_COLUMNS, work_due_by_slack
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.networks import slack
from camac_dra.training.algorithm import make_algorithm
from camac_dra.training.algorithms.slack_market import SlackMarket
from camac_dra.training.evaluation.episodes import evaluate
from camac_dra.utils import machine
from tests.forecasting import forecast_problem
from tests.training.test_slack_market import make_columns


def slack_market(patience: int, **settings: object) -> Config:
    problem = {"num_agents": 2, "patience": patience, "max_episode_length": 5, **settings}
    return build_config({"environment": problem, "model": {"type": "market"}, "training": {"num_envs": 2}})


def test_slack_fragments_hold_the_features_without_the_queue() -> None:
    runner = make_algorithm(slack_market(300)).env_runner
    first = runner.env.observations
    fragment = runner.sample()
    width = NUM_COLUMNS * runner.env.num_resources
    assert fragment.observations.shape == (6, 2, 2, width)
    assert fragment.final_observations.shape == (2, 2, width)
    np.testing.assert_array_equal(fragment.observations[0], first[..., :width])


def test_forecast_fragments_hold_one_whole_observation_a_day(tmp_path: Path) -> None:
    config = forecast_problem(tmp_path).with_value("environment.max_episode_length", 26)
    runner = make_algorithm(config).env_runner
    first = runner.env.observations.copy()
    fragment = runner.sample()
    assert [step for step, seen in enumerate(fragment.seen) if seen is not None] == [0, 24]
    np.testing.assert_array_equal(fragment.seen[0], first)
    assert fragment.observations.shape[-1] < 0.01 * first.shape[-1]


def test_sampling_releases_the_observations_of_each_step(monkeypatch: pytest.MonkeyPatch) -> None:
    observations = []
    alive = []
    step = VectorEnvironment.step

    def watched(env: VectorEnvironment, actions: np.ndarray) -> object:
        alive.append(sum(reference() is not None for reference in observations))
        result = step(env, actions)
        observations.append(weakref.ref(result.observations))
        return result

    monkeypatch.setattr(VectorEnvironment, "step", watched)
    make_algorithm(slack_market(4)).env_runner.sample()
    assert max(alive) == 1


def test_a_subclass_gets_whole_observations() -> None:
    class Mine(SlackMarket):
        pass

    assert Mine.stored_features(slack_market(300)) == slice(None)


def test_the_memory_check_does_not_count_the_queue_as_inputs_of_the_network() -> None:
    def memory(patience: int, policies: str) -> float:
        config = slack_market(patience, num_agents=30).with_value("training.policies", policies)
        return estimate_training(config, SlackMarket.sampled, features=SlackMarket.stored_features).memory

    assert memory(2016, "per_agent") < 2 * memory(2016, "shared")


def test_long_episodes_return_freed_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    config = slack_market(4)
    algorithm = make_algorithm(config)
    libc = Mock()
    monkeypatch.setattr(machine, "ctypes", Mock(CDLL=lambda name: libc))
    monkeypatch.setattr(machine, "RELEASE_INTERVAL", 2)
    algorithm.env_runner.sample()
    assert libc.malloc_trim.call_count == 2
    evaluate(algorithm.joint_policy(), config, 1, 0)
    assert libc.malloc_trim.call_count == 4


def test_skipping_empty_parts_of_a_queue_does_not_change_the_bids(monkeypatch: pytest.MonkeyPatch) -> None:
    network = slack.SlackNetwork(1, NUM_COLUMNS + 700, [4], "tanh")
    network.output_bias.data[:] = torch.linspace(6.0, 1.0, len(network.knots))
    queues = torch.zeros(3, 700)  # the last one stays empty
    queues[0, [0, 255, 256, 699]] = 0.25
    queues[1, 300:400] = 0.01
    observations = torch.cat([make_columns([1.0, 0.5, 1.0], 700), queues], 1)
    bids = network(observations)
    monkeypatch.setattr(slack, "_BLOCK", 700)
    torch.testing.assert_close(bids, network(observations))
    assert bids.shape == (3, len(PRICES))
    assert bids[1, 0] > 0.99 > bids[1, -1]


@pytest.mark.parametrize("limits", [{}, {"agent_limits": {"cpu": 1.5}}], ids=str)
def test_work_due_by_selected_slacks_matches_the_whole_queue(limits: dict) -> None:
    env = VectorEnvironment(slack_market(6, constraints=limits).environment, 2)
    env.reset(0)
    for _ in range(4):
        env.step_requests(np.zeros_like(env.state.pending))
    whole, selected = (
        work_due_by_slack(env.state, env.dynamics, env.dynamics.patience, np.array(slacks))
        for slacks in (range(6), [0, 3, 9])
    )
    np.testing.assert_array_equal(selected, whole[:, :, [0, 3, 5]])
