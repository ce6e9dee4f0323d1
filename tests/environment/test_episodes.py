"""The episode lifecycle: seeding, resetting and autoreset."""

from typing import Any

import numpy as np
import pytest

from camac_dra.environment.agreement import PerfectAgreement
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.utils.errors import ActionError, ConfigurationError
from tests.environment.problems import EVENTFUL, problem, random_actions

RANDOM_EVERYWHERE: dict[str, Any] = {
    "synthetic": EVENTFUL,
    "mechanism": "weighted_random",
    "topology": "ring",
    "message_loss": 0.3,
}


def rollout(env: VectorEnvironment, steps: int, policy_seed: int = 0) -> list[np.ndarray]:
    """Return every array that an environment produces over some steps of random actions."""
    rng = np.random.default_rng(policy_seed)
    arrays = []
    for _ in range(steps):
        result = env.step(random_actions(env.config, env.num_envs, rng))
        arrays += [result.observations, result.rewards, result.active, result.present, result.done]
        arrays += list(result.info.values())
        if result.done.any():
            arrays.append(result.final_observations)
            arrays += [np.array(list(metrics.values())) for metrics in result.episodes]
    return arrays


def same(first: list[np.ndarray], second: list[np.ndarray]) -> bool:
    return len(first) == len(second) and all(map(np.array_equal, first, second, strict=True))


def test_same_seed_gives_the_same_episodes() -> None:
    config = problem(**RANDOM_EVERYWHERE)
    first, second = (VectorEnvironment(config, 3, seed=5) for _ in range(2))
    np.testing.assert_array_equal(first.reset(), second.reset())
    episodes = rollout(first, 30)
    assert same(episodes, rollout(second, 30))

    np.testing.assert_array_equal(first.reset(seed=5), VectorEnvironment(config, 3).reset(seed=5))
    assert same(episodes, rollout(first, 30))


def test_different_seeds_give_different_episodes() -> None:
    config = problem(**RANDOM_EVERYWHERE)
    envs = [VectorEnvironment(config, 3, seed) for seed in (0, 1)]
    assert not np.array_equal(envs[0].reset(), envs[1].reset())
    assert not same(rollout(envs[0], 5), rollout(envs[1], 5))


def test_the_configured_seed_is_used_when_none_is_given() -> None:
    one = problem(seed=7)
    other = problem(seed=8)
    np.testing.assert_array_equal(VectorEnvironment(one).reset(), VectorEnvironment(other, seed=7).reset())


def test_reset_without_a_seed_continues_the_random_stream() -> None:
    env = VectorEnvironment(problem(), 2)
    first = env.reset()
    second = env.reset()
    assert not np.array_equal(first, second)
    np.testing.assert_array_equal(env.reset(seed=0), first)
    np.testing.assert_array_equal(env.reset(), second)


def test_environments_in_a_batch_get_different_arrivals() -> None:
    env = VectorEnvironment(problem(), 2)
    env.reset()
    assert not np.array_equal(env.state.draw.arrivals[0], env.state.draw.arrivals[1])


@pytest.mark.parametrize("mechanism", ["proportional", "weighted_random"])
def test_random_events_are_independent_of_the_actions(mechanism: str) -> None:
    config = problem(EVENTFUL, mechanism=mechanism, topology="ring", message_loss=0.5)

    def events(level: int, agreement: PerfectAgreement | None) -> list[np.ndarray]:
        env = VectorEnvironment(config, 3, agreement=agreement)
        env.reset()
        drawn = []
        for _ in range(30):
            draw = env.state.draw
            drawn += [
                draw.arrivals,
                draw.capacity,
                draw.price,
                draw.present,
                draw.leaving,
                draw.service_yield,
            ]
            drawn.append(env.state.weights)
            env.step(np.full((3, 4), level))
        return drawn

    assert same(events(0, None), events(9, PerfectAgreement()))


def test_autoreset_starts_the_next_episode_in_the_same_step() -> None:
    config = problem(max_episode_length=3)
    env = VectorEnvironment(config, 2)
    manual = VectorEnvironment(config, 2, autoreset=False)
    env.reset(), manual.reset()
    actions = np.full((2, 4), 4)
    for _ in range(2):
        result = env.step(actions)
        end = manual.step(actions)
        assert not result.done.any()
        assert not result.truncated.any()
        assert result.final_observations is None
        assert result.episodes == []
    result = env.step(actions)
    end = manual.step(actions)
    for last in (result, end):
        assert last.done.all()
        assert last.truncated.all()
        assert not last.terminated.any()
        assert len(last.episodes) == 2
    np.testing.assert_array_equal(result.final_observations, end.observations)
    np.testing.assert_array_equal(end.final_observations, end.observations)
    np.testing.assert_array_equal(result.observations, manual.reset())
    assert env.state.time == 0
    assert not env.state.backlog.any()


def test_episode_metrics_restart_from_zero_in_each_episode() -> None:
    env = VectorEnvironment(problem(max_episode_length=4), 2)
    env.reset()
    sums = []
    for _ in range(2):
        demanded = np.zeros(2)
        for _ in range(4):
            demanded += (env.state.draw.arrivals / env.constraints.fair_share).sum(axis=(1, 2))
            result = env.step(np.full((2, 4), 4))
        np.testing.assert_allclose([metrics["demanded"] for metrics in result.episodes], demanded)
        sums.append(demanded)
    assert not np.allclose(*sums)


def test_stepping_needs_a_running_episode() -> None:
    env = VectorEnvironment(problem(max_episode_length=1), autoreset=False)
    actions = np.zeros((1, 4), int)
    requests = np.zeros((1, 4, 2))
    for _ in range(2):
        with pytest.raises(ActionError, match=r"no episode is running; call reset\(\) first"):
            env.step(actions)
        with pytest.raises(ActionError, match=r"no episode is running; call reset\(\) first"):
            env.step_requests(requests)
        env.reset()
        env.step(actions)
    env.reset()
    env.close()
    with pytest.raises(ActionError, match="no episode is running"):
        env.step(actions)


def test_high_contention_wastes_the_capacity_of_an_overloaded_resource() -> None:
    everything = np.full((1, 4), 9)
    infos = []
    for contention in (0.0, 100.0):
        env = VectorEnvironment(problem({"load": 3.0}, contention=contention, contention_floor=0.0))
        env.reset()
        infos.append(env.step(everything).info)
    calm, crowded = infos
    assert (calm["overload"] > 0.1).all()
    np.testing.assert_allclose(calm["grants"].sum(axis=1), calm["capacity"][:, 0])
    assert not crowded["grants"].any()


def test_highest_priority_agent_is_served_first() -> None:
    env = VectorEnvironment(
        problem({"load": 3.0}, contention=0.0, weights=[1.0, 1.0, 1.0, 4.0], mechanism="priority")
    )
    env.reset()
    info = env.step(np.full((1, 4), 9)).info
    np.testing.assert_allclose(info["grants"][0, 3], np.minimum(info["requests"][0, 3], [40.0, 8.0]))


@pytest.mark.parametrize("num_envs", [0, -1])
def test_num_envs_must_be_positive(num_envs: int) -> None:
    with pytest.raises(ConfigurationError, match=f"num_envs must be at least 1, got {num_envs}"):
        VectorEnvironment(problem(), num_envs)
