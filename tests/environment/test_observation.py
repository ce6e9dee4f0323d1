"""The documented layout of observations, compared with naive loops."""

import math
from typing import Any

import numpy as np
import pytest

from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.utils.errors import TopologyError
from tests.environment.problems import EVENTFUL, problem, random_actions

NUM_ENVS = 2
OVERLAPPING = {
    "groups": [
        {"name": "cell", "agents": [0, 1, 2], "limits": {"cpu": 6.0}},
        {"name": "feeder", "agents": [2, 3], "limits": {"memory": 1.0}},
    ]
}
KINDS: dict[str, dict[str, Any]] = {
    "one pool": {},
    "racks": {"num_groups": 2},
    "overlapping": OVERLAPPING,
    "access": {"access": {"cpu": [0, 2]}},
}


def nominal_share(env: VectorEnvironment, agent: int, resource: int) -> float:
    """Return an agent's fair share."""
    constraints = env.constraints
    shares = []
    for k in range(env.num_groups):
        if constraints.membership[k, agent]:
            members = [
                j
                for j in range(env.num_agents)
                if constraints.membership[k, j]
                and (constraints.access is None or constraints.access[j, resource])
            ]
            capacity = constraints.capacity[k, resource]
            shares.append(capacity / max(len(members), 1))
    return min(shares)


def own_row(env: VectorEnvironment, env_index: int, agent: int) -> list[float]:
    """Return the agent's own row as documented."""
    state = env.state
    constraints = env.constraints
    groups = [k for k in range(env.num_groups) if constraints.membership[k, agent]]
    shares = [nominal_share(env, agent, r) for r in range(env.num_resources)]
    amounts = (state.draw.arrivals, state.backlog, state.last_request, state.last_grant)
    row = [amount[env_index, agent, r] / shares[r] for amount in amounts for r in range(env.num_resources)]
    for values in (state.last_load, state.last_overload):
        row += [max(values[env_index, k, r] for k in groups) for r in range(env.num_resources)]
    useful = state.draw.service_yield  # yield losses are paid for too
    pending = state.pending[env_index, agent]
    each = [
        1.0 if useful is None or not pending[r] else useful[env_index, agent, r] for r in range(len(pending))
    ]
    row += [state.draw.price[0, r] / each[r] for r in range(env.num_resources)]
    capacity = np.broadcast_to(state.capacity, (NUM_ENVS, *constraints.capacity.shape))[env_index]
    for r in range(env.num_resources):
        now = []
        for k in groups:
            scale = constraints.capacity[k, r] / nominal_members(env, k, r)
            now.append(
                capacity[k, r] / constraints.capacity[k, r] * scale if np.isfinite(scale) else math.inf
            )
        row.append(min(now) / max(nominal_share(env, other, r) for other in range(env.num_agents)))
    synthetic = env.config.dynamics.synthetic
    hour = 2.0 * math.pi * state.time / synthetic.day_length
    mean_weight = 1.0 * 0.5 + 2.0 * 0.3 + 4.0 * 0.2
    row += [math.sin(hour), math.cos(hour), state.time / env.episode_length]
    row += [state.weights[env_index, agent] / mean_weight, float(env.present[env_index, agent])]
    return row


def nominal_members(env: VectorEnvironment, group: int, resource: int) -> int:
    access = env.constraints.access
    allowed = np.ones(env.num_agents) if access is None else access[:, resource]
    return max(int((env.constraints.membership[group] * allowed).sum()), 1)


def rows(env: VectorEnvironment) -> np.ndarray:
    """Return every agent's own row (B, N, F)."""
    return np.array([[own_row(env, b, i) for i in range(env.num_agents)] for b in range(NUM_ENVS)])


def neighbour_sums(env: VectorEnvironment) -> np.ndarray:
    """Return the neighbours' demand (B, N, 3 R) by higher, equal and lower weight, per neighbour."""
    sums = np.zeros((NUM_ENVS, env.num_agents, 3, env.num_resources))
    for b in range(NUM_ENVS):
        for i, name in enumerate(env.agent_ids):
            neighbours = env.topology.get_neighbors(name)
            for neighbour in neighbours:
                j = env.agent_ids.index(neighbour)
                mine = env.state.weights[b, i]
                theirs = env.state.weights[b, j]
                kind = 0 if theirs > mine else 1 if theirs == mine else 2
                for r in range(env.num_resources):
                    share = nominal_share(env, i, r) * len(neighbours)
                    sums[b, i, kind, r] += env.state.pending[b, j, r] / share
    return sums.reshape(NUM_ENVS, env.num_agents, -1)


def rollout(config: EnvironmentConfig) -> Any:
    """Yield an environment and its observations over some steps of random actions."""
    env = VectorEnvironment(config, NUM_ENVS, seed=3)
    rng = np.random.default_rng(0)
    observations = env.reset()
    for _ in range(8):
        assert observations.dtype == np.float32
        assert observations.shape == (NUM_ENVS, config.num_agents, *env.single_observation_space.shape)
        yield env, observations
        observations = env.step(random_actions(config, NUM_ENVS, rng)).observations


@pytest.mark.slow
@pytest.mark.parametrize("synthetic", [{}, EVENTFUL], ids=["calm", "eventful"])
@pytest.mark.parametrize("constraints", KINDS.values(), ids=KINDS)
@pytest.mark.parametrize("topology", ["fully_connected", "ring"])
def test_partial_observation_has_the_documented_layout(
    synthetic: Any, constraints: Any, topology: str
) -> None:
    config = problem(synthetic, num_agents=5, constraints=constraints, topology=topology)
    for env, observations in rollout(config):
        assert env.single_observation_space.shape == (64,)
        own = rows(env)
        expected = np.concatenate([own[..., :16], neighbour_sums(env), own[..., 16:]], axis=-1)
        np.testing.assert_allclose(observations[..., :27], expected, rtol=1e-5, atol=1e-6)
        assert not observations[..., 27:].any()


def test_partial_observation_is_padded_to_the_minimum_size() -> None:
    def width(**settings: Any) -> int:
        return VectorEnvironment(problem(**settings)).single_observation_space.shape[0]

    needed = 8 * 2 + 5 + 3 * 2
    assert width() == 64
    assert width(observation_size=needed) == width(observation_size=1) == needed
    assert width(num_resources=5, resource_limits={"cpu": 40.0}) == 64
    assert width(num_resources=6, resource_limits={"cpu": 40.0}) == 8 * 6 + 5 + 3 * 6


@pytest.mark.parametrize("synthetic", [{}, EVENTFUL], ids=["calm", "eventful"])
def test_full_observation_has_the_documented_layout(synthetic: Any) -> None:
    config = problem(synthetic, num_agents=5, observation_type="full", constraints=OVERLAPPING)
    for env, observations in rollout(config):
        expected = rows(env)  # (B, N, F)
        size = expected.shape[-1]
        assert observations.shape[-1] == 6 * size
        np.testing.assert_allclose(observations[..., :size], expected, rtol=1e-5, atol=1e-6)
        for agent in range(5):
            all_rows = observations[:, agent, size:].reshape(NUM_ENVS, 5, size)
            np.testing.assert_allclose(all_rows, expected, rtol=1e-5, atol=1e-6)


def test_full_observation_is_padded() -> None:
    config = problem(num_agents=1, observation_type="full")
    for env, observations in rollout(config):
        assert observations.shape[-1] == 64
        np.testing.assert_allclose(observations[..., :42], np.tile(rows(env), 2), rtol=1e-5, atol=1e-6)
        assert not observations[..., 42:].any()


@pytest.mark.parametrize("max_neighbors", [None, 2, 6])
@pytest.mark.parametrize(("topology", "degree"), [("star", 4), ("ring", 2), ("fully_connected", 4)])
def test_graph_observation_has_the_documented_layout(
    topology: str, degree: int, max_neighbors: int | None
) -> None:
    config = problem(
        EVENTFUL, num_agents=5, observation_type="graph", topology=topology, max_neighbors=max_neighbors
    )
    width = degree if max_neighbors is None else max_neighbors
    for env, observations in rollout(config):
        expected = rows(env)  # (B, N, F)
        assert observations.shape[2:] == (1 + width, expected.shape[-1] + 1)
        np.testing.assert_allclose(observations[:, :, 0, :-1], expected, rtol=1e-5, atol=1e-6)
        assert (observations[:, :, 0, -1] == 1.0).all()
        for i, name in enumerate(env.agent_ids):
            neighbours = [env.agent_ids.index(other) for other in env.topology.get_neighbors(name)]
            real = observations[0, i, 1:, -1]
            assert real.tolist() == [1.0] * min(len(neighbours), width) + [0.0] * (width - len(neighbours))
            if len(neighbours) <= width:
                shown = observations[:, i, 1 : 1 + len(neighbours), :-1]
                np.testing.assert_allclose(shown, expected[:, neighbours], rtol=1e-5, atol=1e-6)
            assert not observations[:, i, 1:][:, real == 0.0].any()


def test_graph_observation_shows_neighbours_with_a_delay() -> None:
    config = problem(observation_type="graph", topology="ring", message_delay=2.0)
    sent = []
    for env, observations in rollout(config):
        sent.append(rows(env))
        heard = observations[:, 0, 1:, :-1]  # (B, M, F) of agents 1 and 3
        if env.state.time < 2:
            assert not heard.any()
            assert not observations[:, :, 1:, -1].any()  # no row has arrived yet
        else:
            np.testing.assert_allclose(heard, sent[-3][:, [1, 3]], rtol=1e-5, atol=1e-6)
            assert observations[:, :, 1:, -1].all()
        assert observations[:, :, 0, -1].all()


CONNECTED = [
    ("ring", 5, 1.0, 0.0),
    ("ring", 5, 3.0, 0.0),
    ("ring", 5, 3.0, 2.0),
    ("fully_connected", 5, 3.0, 0.0),
    ("ring", 110, 3.0, 0.0),
    ("fully_connected", 110, 3.0, 0.0),
]


@pytest.mark.slow
@pytest.mark.parametrize("observation_type", ["partial", "graph"])
@pytest.mark.parametrize(("topology", "size", "weight", "delay"), CONNECTED)
def test_new_edges_take_effect_in_the_next_step(
    observation_type: str, topology: str, size: int, weight: float, delay: float
) -> None:
    config = problem(
        num_agents=size,
        topology=topology,
        observation_type=observation_type,
        message_delay=delay,
        max_neighbors=4,
    )

    def seen(connected_at: int | None) -> np.ndarray:
        env = VectorEnvironment(config, NUM_ENVS)
        shown = []
        for step in range(10):
            if step == connected_at:
                env.topology.add_edge("agent_0", "agent_2", weight)
            shown.append(env.step(np.full((NUM_ENVS, size), step)).observations if step else env.reset())
        return np.array(shown)

    never = seen(None)
    always = seen(0)
    late = seen(4)
    np.testing.assert_array_equal(late[:4], never[:4])
    since = 4 + math.ceil(weight * delay)  # rows old enough for the longer delay were not kept
    np.testing.assert_allclose(late[since:], always[since:], rtol=1e-5, atol=1e-6)
    assert (late[4, :, 0] != never[4, :, 0]).any()
    np.testing.assert_allclose(late[:, :, 3:], never[:, :, 3:], rtol=1e-5, atol=1e-6)  # others see no change


@pytest.mark.parametrize("observation_type", ["partial", "graph"])
def test_distant_neighbours_are_observed_later(observation_type: str) -> None:
    others = slice(8 * 2, 8 * 2 + 6) if observation_type == "partial" else slice(1, None)

    def heard_at(weight: float, delay: float) -> int:
        """Return the step in which agent 1 sees the first action of agent 0, its only neighbour."""
        heard = []
        for request in (0, 9):
            env = VectorEnvironment(
                problem(topology="star", observation_type=observation_type, message_delay=delay)
            )
            env.topology.add_edge("agent_0", "agent_1", weight)
            env.reset()
            actions = np.array([[[request, 9, 9, 9]], *[[[9, 9, 9, 9]]] * 7])
            heard.append([env.step(action).observations[0, 1, others] for action in actions])
        return 1 + [np.array_equal(*pair) for pair in zip(*heard, strict=True)].index(False)

    assert [heard_at(weight, 0.0) for weight in (0.5, 1.0, 2.0)] == [1, 1, 2]
    assert [heard_at(weight, 1.0) for weight in (0.0, 1.0, 2.0, 5.0)] == [1, 2, 3, 6]


def test_more_neighbours_than_rows_are_refused_without_a_limit() -> None:
    env = VectorEnvironment(problem(num_agents=6, topology="ring", observation_type="graph"), NUM_ENVS)
    env.topology.add_edge("agent_0", "agent_2")
    with pytest.raises(TopologyError, match=r"agent_0 has 3 neighbours, .* rows for 2\. .*max_neighbors"):
        env.reset()


def test_farthest_neighbours_are_dropped_if_the_observation_is_full() -> None:
    limited = problem(num_agents=6, topology="ring", observation_type="graph", max_neighbors=2)
    env = VectorEnvironment(limited, NUM_ENVS)
    env.reset()
    for neighbour, weight in (("agent_2", 5.0), ("agent_3", 0.5), ("agent_4", 0.6)):
        env.topology.add_edge("agent_0", neighbour, weight)
        shape = env.step(np.zeros((NUM_ENVS, 6), int)).observations.shape
        assert shape[2:] == env.single_observation_space.shape
    rows = env.observations  # of agents 3 and 4, which are nearest
    np.testing.assert_array_equal(rows[:, 0, 1:], rows[:, [3, 4], 0])


def test_neighbours_are_masked_until_their_first_message_arrives() -> None:
    config = problem(observation_type="graph", topology="ring", message_loss=0.5)
    ever = None
    for env, observations in rollout(config):
        shown = observations[:, :, 1:, -1]  # (B, N, M)
        if env.state.time == 0:
            assert 0.0 < shown.mean() < 1.0
            ever = shown
        assert (shown >= ever).all()  # a valid row stays valid
        assert not observations[:, :, 1:, :-1][shown == 0.0].any()
        ever = shown


@pytest.mark.parametrize("observation_type", ["partial", "graph"])
def test_new_episode_starts_without_old_messages(observation_type: str) -> None:
    config = problem(
        observation_type=observation_type, topology="ring", message_delay=1.0, max_episode_length=3
    )
    env = VectorEnvironment(config, NUM_ENVS)
    env.reset()
    for _ in range(3):
        result = env.step(np.full((NUM_ENVS, 4), 4))
    first = result.observations if observation_type == "partial" else result.observations[:, :, 1:, :-1]
    others = slice(8 * 2, 8 * 2 + 6)
    assert not (first[..., others] if observation_type == "partial" else first).any()
    assert (result.final_observations[..., others] if observation_type == "partial" else first + 1).any()


def test_observed_agent_weights_are_divided_by_their_mean() -> None:
    env = VectorEnvironment(problem(weights=[1.0, 1.0, 2.0, 4.0]), NUM_ENVS)
    np.testing.assert_allclose(env.reset()[0, :, 11 * 2 + 3], [0.5, 0.5, 1.0, 2.0])


def test_observations_stay_bounded_when_a_group_has_zero_capacity() -> None:
    outages = {"outage_probability": 1.0, "outage_fraction": 1.0, "load": 2.0}
    config = problem(outages, max_multiple=None)
    for env, observations in rollout(config):
        assert np.abs(observations).max() <= 100.0
        if env.state.time:
            assert observations.max() == 100.0
