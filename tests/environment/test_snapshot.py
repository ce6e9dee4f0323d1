"""A state saved in mid-episode resumes bit for bit, under any configuration."""

import io
import itertools
from typing import Any

import numpy as np
import pytest
import torch

from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.environment.allocation import STRATEGIES
from camac_dra.environment.dynamics import synthetic
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.files import tensors_to_arrays, to_plain
from camac_dra.utils.errors import ActionError, CheckpointError
from tests.environment.problems import EVENTFUL, problem, random_actions

NUM_ENVS = 2


def rollout(env: VectorEnvironment, steps: int, rng: np.random.Generator) -> list[np.ndarray]:
    """Return every array that an environment produces over some steps of random actions."""
    arrays = []
    for _ in range(steps):
        result = env.step(random_actions(env.config, env.num_envs, rng))
        arrays += [result.observations, result.rewards, result.present, *result.info.values()]
        arrays += [np.array(list(metrics.values())) for metrics in result.episodes]
    return arrays


def assert_resumes_exactly(config: EnvironmentConfig, num_envs: int = NUM_ENVS) -> None:
    original = VectorEnvironment(config, num_envs, 1)
    original.reset()
    rng = np.random.default_rng(2)
    rollout(original, 17, rng)  # into the second episode
    saved = original.get_state()
    actions = rng.bit_generator.state
    expected = rollout(original, 20, rng)

    other = VectorEnvironment(config, num_envs, 99)
    for begun in (False, True):
        if begun:  # earlier steps must leave no trace
            other.reset()
            rollout(other, 5, np.random.default_rng(3))
        other.set_state(saved)
        rng.bit_generator.state = actions
        for index, (got, wanted) in enumerate(zip(rollout(other, 20, rng), expected, strict=True)):
            assert np.array_equal(got, wanted, equal_nan=True), f"array {index}"


EVENTS = {
    "calm": {},
    "outages": {"outage_probability": 0.3},
    "churn": {"leave_probability": 0.3, "join_probability": 0.5},
    "yields": {"yield_low": 0.5},
    "all": EVENTFUL,
}


@pytest.mark.slow
@pytest.mark.parametrize("events", EVENTS.values(), ids=EVENTS)
@pytest.mark.parametrize("num_envs", [1, 2])
def test_restored_environment_continues_identically_for_each_kind_of_event(
    events: dict[str, Any], num_envs: int
) -> None:
    assert_resumes_exactly(problem(events), num_envs)


def test_restored_environment_continues_identically_when_demand_is_drawn_in_chunks(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(synthetic, "_CHUNK_CELLS", NUM_ENVS * 4 * 3)
    assert_resumes_exactly(problem(EVENTFUL))


NETWORKS = [(0.0, 0.0), (2.0, 0.0), (0.0, 0.4), (2.0, 0.4)]  # delay and loss


@pytest.mark.slow
@pytest.mark.parametrize(
    ("observation_type", "network"),
    [("full", NETWORKS[0]), *itertools.product(["partial", "graph"], NETWORKS)],
)
def test_restored_environment_continues_identically_for_each_observation_type(
    observation_type: str, network: tuple[float, float]
) -> None:
    delay, loss = network
    assert_resumes_exactly(
        problem(
            EVENTFUL,
            observation_type=observation_type,
            topology="ring",
            message_delay=delay,
            message_loss=loss,
        )
    )


@pytest.mark.slow
@pytest.mark.parametrize("observation_type", ["partial", "graph"])
@pytest.mark.parametrize("network", NETWORKS)
def test_restored_environment_continues_identically_after_a_topology_change(
    observation_type: str, network: tuple[float, float]
) -> None:
    delay, loss = network
    config = problem(
        EVENTFUL,
        num_agents=6,
        observation_type=observation_type,
        topology="ring",
        max_neighbors=2 if observation_type == "graph" else None,
        message_delay=delay,
        message_loss=loss,
    )
    env = VectorEnvironment(config, NUM_ENVS)
    other = VectorEnvironment(config, NUM_ENVS)
    rng = np.random.default_rng
    env.topology.add_edge("agent_0", "agent_3", 0.5)
    env.reset()
    rollout(env, 14, rng(0))  # into the second episode
    env.topology.add_edge("agent_0", "agent_3", 2.0)
    env.topology.add_edge("agent_1", "agent_4")
    rollout(env, 2, rng(1))
    env.topology.add_edge("agent_1", "agent_4", 3.0)
    env.get_state()
    env.topology.add_edge("agent_3", "agent_5")  # in the same step as a saved state
    saved = env.get_state()
    other.topology.add_edge("agent_2", "agent_4")
    other.set_state(saved)
    assert other.topology.get_neighbors("agent_0") == ["agent_1", "agent_3", "agent_5"]
    assert other.topology.get_neighbors("agent_2") == ["agent_1", "agent_3"]
    for got, wanted in zip(rollout(other, 15, rng(2)), rollout(env, 15, rng(2)), strict=True):
        np.testing.assert_array_equal(got, wanted)


@pytest.mark.parametrize("size", [("fully_connected", 70), ("grid", 70)])
def test_restored_environment_continues_identically_on_large_graphs(size: tuple[str, int]) -> None:
    assert_resumes_exactly(problem(EVENTFUL, topology=size[0], num_agents=size[1]))


@pytest.mark.slow
@pytest.mark.parametrize("mechanism", STRATEGIES)
def test_restored_environment_continues_identically_for_each_mechanism(mechanism: str) -> None:
    assert_resumes_exactly(problem(EVENTFUL, mechanism=mechanism, action_type="continuous"))


@pytest.mark.parametrize(
    "reward", [{"credit": "marginal"}, {"credit": "team"}, {"reward_function": "hybrid"}], ids=str
)
def test_restored_environment_continues_identically_for_each_reward_setting(reward: dict[str, Any]) -> None:
    assert_resumes_exactly(problem(EVENTFUL, **reward))


def test_finished_episode_is_restored_as_finished() -> None:
    env, other = (
        VectorEnvironment(problem(max_episode_length=1), NUM_ENVS, autoreset=False) for _ in range(2)
    )
    env.reset()
    env.step(np.zeros((NUM_ENVS, 4), int))
    other.reset()
    other.set_state(env.get_state())
    with pytest.raises(ActionError, match="no episode is running"):
        other.step(np.zeros((NUM_ENVS, 4), int))
    np.testing.assert_array_equal(other.reset(), env.reset())


def test_get_state_has_no_side_effects_and_returns_a_copy() -> None:
    def rewards(save_state: bool) -> list[np.ndarray]:
        env = VectorEnvironment(problem(EVENTFUL, topology="ring", message_loss=0.2), NUM_ENVS)
        env.reset()
        seen = []
        for _ in range(12):
            if save_state:
                zero_arrays(env.get_state())
            result = env.step(np.full((NUM_ENVS, 4), 5))
            seen += [result.rewards, result.observations]
        return [*seen, np.array([list(metrics.values()) for metrics in result.episodes])]

    for plain_run, looked_at in zip(rewards(False), rewards(True), strict=True):
        np.testing.assert_array_equal(plain_run, looked_at)


def zero_arrays(state: Any) -> None:
    """Overwrite every array of a state."""
    if isinstance(state, dict):
        for value in state.values():
            zero_arrays(value)
    elif isinstance(state, np.ndarray):
        state[...] = 0


def test_state_can_be_restored_twice() -> None:
    config = problem(EVENTFUL)
    env = VectorEnvironment(config, NUM_ENVS)
    env.reset()
    saved = env.get_state()
    first = rollout(env, 15, np.random.default_rng(0))
    for _ in range(2):
        env.set_state(saved)
        for got, wanted in zip(rollout(env, 15, np.random.default_rng(0)), first, strict=True):
            np.testing.assert_array_equal(got, wanted)


def test_a_state_is_plain_data() -> None:
    config = problem(EVENTFUL, topology="ring", message_delay=1.0, message_loss=0.2)
    env, other = (VectorEnvironment(config, NUM_ENVS) for _ in range(2))
    env.reset()
    rollout(env, 5, np.random.default_rng(0))
    saved = env.get_state()
    assert_plain(saved)
    file = io.BytesIO()
    torch.save(to_plain(saved), file)
    file.seek(0)
    other.set_state(tensors_to_arrays(torch.load(file, weights_only=True)))
    expected = rollout(env, 15, np.random.default_rng(1))
    for got, wanted in zip(rollout(other, 15, np.random.default_rng(1)), expected, strict=True):
        np.testing.assert_array_equal(got, wanted)


def assert_plain(state: Any) -> None:
    if isinstance(state, dict):
        assert all(type(key) is str for key in state)
        for value in state.values():
            assert_plain(value)
    else:
        assert type(state) in (np.ndarray, int, float, bool, str), state


def test_get_state_requires_a_started_episode() -> None:
    with pytest.raises(ActionError, match=r"get_state: no episode has started; call reset\(\) first"):
        VectorEnvironment(problem()).get_state()


@pytest.mark.parametrize(
    ("num_envs", "settings", "got"),
    [
        (3, {}, r"\(3, 4, 2, 1\)"),
        (2, {"num_agents": 5}, r"\(2, 5, 2, 1\)"),
        (2, {"num_resources": 3}, r"\(2, 4, 3, 1\)"),
        (2, {"constraints": {"num_groups": 2}}, r"\(2, 4, 2, 2\)"),
    ],
)
def test_state_of_a_different_size_is_rejected(num_envs: int, settings: Any, got: str) -> None:
    env = VectorEnvironment(problem(), NUM_ENVS)
    other = VectorEnvironment(problem(**settings), num_envs)
    env.reset(), other.reset()
    before = env.get_state()
    with pytest.raises(
        CheckpointError, match=rf"resources, groups\) = {got}, but this .* has \(2, 4, 2, 1\)"
    ):
        env.set_state(other.get_state())
    np.testing.assert_equal(env.get_state(), before)
