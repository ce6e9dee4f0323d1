"""Replay of small traces: timing, window selection and errors for malformed files."""

from pathlib import Path
from typing import Any

import numpy as np
import pytest

from camac_dra.config.schema import EnvironmentConfig
from camac_dra.environment.dynamics.replay import ReplayDynamics
from camac_dra.environment.settings import describe_trace_costs
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.heuristics import HEURISTICS
from camac_dra.training.evaluation.comparison import compare
from camac_dra.utils.errors import TraceError
from tests.environment.comparison import assert_batches_match

HEADER = "timestamp,agent_id,resource_type,amount,utilization"
# Five timestamps, 10 apart; agent_1 has no demand at 20.
ROWS = [
    "0,agent_0,cpu,1,0.5",
    "0,agent_1,memory,2,0.5",
    "10,agent_0,cpu,3,0.5",
    "20,agent_0,memory,4,0.5",
    "30,agent_1,cpu,11,0.5",
    "40,agent_0,cpu,7,0.5",
]


def write(path: Path, rows: list[str], header: str = HEADER) -> str:
    """Write a CSV file and return its path."""
    path.write_text("\n".join([header, *rows]) + "\n")
    return str(path)


def problem(
    demand: str, length: int = 2, replay: dict[str, Any] | None = None, **settings: Any
) -> dict[str, Any]:
    """Return an ``environment`` section: two agents, two resources."""
    return {
        "num_agents": 2,
        "num_resources": 2,
        "resource_limits": {"cpu": 4.0, "memory": 8.0},
        "max_episode_length": length,
        "dynamics": {"kind": "replay", "replay": {"demand": demand, "order": "sequential", **(replay or {})}},
        "weights": [1.0, 1.0],
        **settings,
    }


@pytest.fixture
def demand(tmp_path: Path) -> str:
    """Write the example demand trace to a file and return its path."""
    return write(tmp_path / "demand.csv", ROWS)


def make_reset_env(config: dict[str, Any], num_envs: int = 1, seed: int = 0) -> VectorEnvironment:
    """Return a freshly reset environment."""
    env = VectorEnvironment(config, num_envs=num_envs)
    env.reset(seed)
    return env


def replay_of(config: dict[str, Any]) -> ReplayDynamics:
    """Return the dynamics of a problem."""
    dynamics = VectorEnvironment(config).dynamics
    assert isinstance(dynamics, ReplayDynamics)
    return dynamics


# Replayed values


def test_episode_replays_the_trace(demand: str) -> None:
    env = make_reset_env(problem(demand, 5))
    arrivals = []
    for _ in range(5):
        arrivals.append(env.state.draw.arrivals[0].tolist())
        env.step_requests(env.state.offer.most)
    assert arrivals == [
        [[1, 0], [0, 2]],
        [[3, 0], [0, 0]],
        [[0, 4], [0, 0]],
        [[0, 0], [11, 0]],
        [[7, 0], [0, 0]],
    ]


def test_no_demand_arrives_after_the_last_step(demand: str) -> None:
    env = VectorEnvironment(problem(demand, 5), autoreset=False)
    env.reset()
    for _ in range(5):
        env.step_requests(env.state.offer.most)
    assert env.state.time == 5
    assert not env.state.draw.arrivals.any()


def test_row_order_does_not_matter(tmp_path: Path, demand: str) -> None:
    shuffled = write(tmp_path / "shuffled.csv", ROWS[::-1])
    steps = [
        make_reset_env(problem(path, 5)).dynamics.draw(np.random.default_rng(0), 3)
        for path in (demand, shuffled)
    ]
    assert steps[0].arrivals.tolist() == steps[1].arrivals.tolist()


def test_prices_and_capacities_are_replayed(tmp_path: Path, demand: str) -> None:
    prices = [f"{10 * t},memory,{t / 2}" for t in range(5)]
    capacities = [f"{10 * t},cpu,{t + 2}" for t in range(5)]
    config = problem(
        demand,
        5,
        {
            "price": write(tmp_path / "price.csv", prices, "timestamp,resource_type,price"),
            "capacity": write(tmp_path / "capacity.csv", capacities, "timestamp,resource_type,amount"),
            "price_base": 0.25,
        },
    )
    dynamics = make_reset_env(config).dynamics
    rng = np.random.default_rng(0)
    draws = [dynamics.draw(rng, t) for t in range(6)]
    assert [draw.price[0].tolist() for draw in draws] == [[0.25, t / 2] for t in (0, 1, 2, 3, 4, 4)]
    assert [draw.capacity[0, 0].tolist() for draw in draws] == [[t, 8.0] for t in (2, 3, 4, 5, 6, 6)]


def test_capacity_trace_overrides_only_the_capacity_of_the_shared_pools(tmp_path: Path, demand: str) -> None:
    capacities = [f"{10 * t},cpu,{2 + t}" for t in range(5)]
    replay = {"capacity": write(tmp_path / "capacity.csv", capacities, "timestamp,resource_type,amount")}
    racks = make_reset_env(problem(demand, 5, replay, constraints={"num_groups": 2}))
    assert racks.dynamics.draw(np.random.default_rng(0), 2).capacity[0].tolist() == [[2.0, 4.0]] * 2
    cell = {"name": "cell", "agents": [0], "limits": {"cpu": 1.0}}
    groups = make_reset_env(problem(demand, 5, replay, constraints={"groups": [cell]}))
    drawn = groups.dynamics.draw(np.random.default_rng(0), 2).capacity[0]
    assert drawn.tolist() == [[4.0, 8.0], [1.0, np.inf]]


def test_nominal_capacities_apply_if_there_is_no_capacity_trace(demand: str) -> None:
    env = make_reset_env(problem(demand))
    assert env.state.offer.capacity is None


# Window selection


def test_sequential_order_cycles_through_the_start_positions_in_the_trace(demand: str) -> None:
    env = make_reset_env(problem(demand, 1), num_envs=2)
    starts = [env.dynamics.starts.tolist()]
    for _ in range(3):
        env.reset()
        starts.append(env.dynamics.starts.tolist())
    assert starts == [[0, 1], [2, 3], [4, 0], [1, 2]]
    env.reset(7)
    assert env.dynamics.starts.tolist() == [0, 1]


def test_sequential_windows_do_not_overlap(demand: str) -> None:
    env = make_reset_env(problem(demand, 2), num_envs=3)
    assert env.dynamics.starts.tolist() == [0, 2, 0]


def test_random_start_positions_leave_room_for_a_whole_episode(demand: str) -> None:
    config = problem(demand, 3, {"order": "random"})
    env = make_reset_env(config, num_envs=200)
    assert set(env.dynamics.starts) == {0, 1, 2}
    again = make_reset_env(config, num_envs=200)
    assert again.dynamics.starts.tolist() == env.dynamics.starts.tolist()
    assert (
        make_reset_env(config, num_envs=200, seed=1).dynamics.starts.tolist() != env.dynamics.starts.tolist()
    )


def test_start_and_end_select_a_range_of_the_trace(demand: str) -> None:
    env = make_reset_env(problem(demand, 2, {"start": 10, "end": 30}))
    assert env.state.draw.arrivals[0].tolist() == [[3, 0], [0, 0]]
    assert set(
        make_reset_env(problem(demand, 2, {"start": 10, "end": 30, "order": "random"}), 50).dynamics.starts
    ) == {0, 1}


def test_evaluation_replays_the_held_out_range_of_the_trace(demand: str) -> None:
    section = problem(demand, 2, {"end": 20, "order": "random", "evaluation": {"start": 30}})
    config = EnvironmentConfig.model_validate(section)
    env = VectorEnvironment(config.held_out())
    env.reset(0)
    assert env.state.draw.arrivals[0].tolist() == [[0, 0], [11, 0]]


# Time of day


DATES = [
    f"2019-07-01T{6 * t % 24:02d}:00:00-07:00,agent_0,{name},1"
    for t in range(4)
    for name in ("cpu", "memory")
]
SHORT = "timestamp,agent_id,resource_type,amount"


def time_of_day(env: VectorEnvironment) -> list[list[float]]:
    """Return the time-of-day sine and cosine observed by the first agent of each environment."""
    first = 11 * env.num_resources  # after the per-resource features
    return env.observations[:, 0, first : first + 2].round(6).tolist()


def test_agents_observe_the_local_time_of_day_if_the_trace_has_dates(tmp_path: Path) -> None:
    env = make_reset_env(problem(write(tmp_path / "d.csv", DATES, SHORT)))
    assert time_of_day(env) == [[0.0, 1.0]]  # midnight
    env.step_requests(env.state.offer.most)
    assert time_of_day(env) == [[1.0, 0.0]]  # six in the morning


def test_day_length_setting_converts_numeric_timestamps_to_a_time_of_day(demand: str) -> None:
    assert time_of_day(make_reset_env(problem(demand))) == [[0, 0]]
    env = make_reset_env(problem(demand, 1, {"day_length": 4}), num_envs=4)
    assert time_of_day(env) == [[0, 1], [1, 0], [0, -1], [-1, 0]]


def test_date_ranges_are_applied_and_validated(tmp_path: Path) -> None:
    path = write(tmp_path / "d.csv", DATES, SHORT)
    assert replay_of(problem(path, 2, {"start": "2019-07-01T13:00Z"})).starts.tolist() == [0]
    with pytest.raises(TraceError, match=r"only 2 timestamps between start and end, .* needs 3"):
        replay_of(problem(path, 3, {"start": "2019-07-01T19:00Z"}))
    for wrong in (3.0, "soon"):
        with pytest.raises(
            TraceError, match=rf"same format as the timestamps in .*d\.csv .* Got start={wrong!r} and"
        ):
            replay_of(problem(path, 2, {"start": wrong}))


# Malformed traces


@pytest.mark.parametrize(
    ("row", "message"),
    [
        (
            "20,agent_2,cpu,1,0",
            r"agent_id must be one of agent_0, agent_1 \(set by environment\.agent_prefix or agent_names\)"
            r", got 'agent_2'\. Did you mean 'agent_1'\?",
        ),
        ("20,agent_0,gpu,1,0", "resource_type must be one of cpu, memory.*, got 'gpu'"),
        ("20,agent_0,cpu,-1,0", "amount must be a finite number, zero or more, got '-1'"),
        ("20,agent_0,cpu,nan,0", "amount must be a finite number, zero or more, got 'nan'"),
        ("20,agent_0,cpu", "amount must be a finite number, zero or more, got ''"),
        ("20,agent_0,cpu,1e400,0", "amount must be a finite number, zero or more, got '1e400'"),
        ("soon,agent_0,cpu,1,0", "timestamp must be a finite number, got 'soon'"),
        ("25,agent_0,cpu,1,0", r"timestamp must be exactly one step \(10.0\) after .* \(10.0\), got '25'"),
        ("10,agent_0,cpu,1,0", "timestamp must not repeat for the same agent and resource, got '10'"),
    ],
)
def test_malformed_rows_are_rejected(tmp_path: Path, row: str, message: str) -> None:
    rows = [*ROWS[:3], row, *ROWS[4:]]
    with pytest.raises(TraceError, match=r"demand\.csv, line 5: " + message):
        replay_of(problem(write(tmp_path / "demand.csv", rows)))


def test_row_with_too_many_cells_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(TraceError, match=r"line 8: has 6 cells, but the header in line 1 has only 5"):
        replay_of(problem(write(tmp_path / "demand.csv", [*ROWS, "50,agent_0,cpu,7,0.5,1"])))


def test_resources_missing_from_the_trace_are_rejected(demand: str) -> None:
    with pytest.raises(TraceError, match=r"no rows for .*: resource_2, resource_3\. Add rows .* remove"):
        replay_of(problem(demand, num_resources=4))


def test_missing_columns_are_rejected(tmp_path: Path) -> None:
    path = write(tmp_path / "demand.csv", ["0,agent_0,cpu,1"], "time,agent,resource_type,amount")
    with pytest.raises(
        TraceError, match=r"line 1: the header must contain timestamp, agent_id exactly once, got time"
    ):
        replay_of(problem(path))


def test_range_bounds_must_match_the_timestamp_type(demand: str) -> None:
    with pytest.raises(TraceError, match="start and end must have the same format as the timestamps in"):
        replay_of(problem(demand, 2, {"end": "2024-01-01T02:00"}))


def test_trace_with_a_single_date_is_accepted(tmp_path: Path) -> None:
    path = tmp_path / "day.csv"
    path.write_text(
        "timestamp,agent_id,resource_type,amount\n2024-01-01,agent_0,cpu,1\n2024-01-01,agent_0,memory,1\n"
    )
    assert replay_of(problem(str(path), 1)).starts.tolist() == [0]


def test_trace_shorter_than_an_episode_is_rejected(demand: str) -> None:
    assert replay_of(problem(demand, 5)).starts.tolist() == [0]
    with pytest.raises(TraceError, match=r"only 5 timestamps .* needs 6 \(environment\.max_episode_length\)"):
        replay_of(problem(demand, 6))


def test_demand_for_an_inaccessible_resource_is_rejected(demand: str) -> None:
    with pytest.raises(
        TraceError, match=r"line 3: amount must be 0, because environment\.constraints deny this agent"
    ):
        replay_of(problem(demand, constraints={"access": {"memory": [0]}}))


@pytest.mark.parametrize(
    ("rows", "message"),
    [
        (["0,cpu,1", "10,cpu,1", "20,cpu,1", "40,cpu,1"], "has no price for cpu at 30"),
        (
            ["0,cpu,1", "0,cpu,2"],
            "line 3: timestamp must not repeat for the same agent and resource, got '0'",
        ),
        (["0,disk,1"], "line 2: resource_type must be one of cpu, memory"),
        (["0,cpu,-inf"], "line 2: price must be a finite number, got '-inf'"),
    ],
)
def test_malformed_prices_are_rejected(tmp_path: Path, demand: str, rows: list[str], message: str) -> None:
    price = write(tmp_path / "price.csv", rows, "timestamp,resource_type,price")
    with pytest.raises(TraceError, match=r"price\.csv.*" + message):
        replay_of(problem(demand, replay={"price": price}))


def test_price_trace_may_extend_beyond_the_demand_trace(tmp_path: Path, demand: str) -> None:
    rows = [f"{10 * t},cpu,{t}" for t in range(-3, 9)]
    rows = [row.replace(",-", ",") for row in rows]
    price = write(tmp_path / "price.csv", rows, "timestamp,resource_type,price")
    env = make_reset_env(problem(demand, 5, {"price": price, "price_base": 0.5}))
    assert env.state.draw.price[0].tolist() == [0.0, 0.5]


# State


def test_restored_environment_continues_from_the_same_position_in_the_trace(demand: str) -> None:
    config = problem(demand, 3, {"order": "random"})
    env = make_reset_env(config, 4, seed=1)
    other = make_reset_env(config, 4, seed=2)
    env.step_requests(env.state.offer.most)
    other.set_state(env.get_state())
    for _ in range(7):
        expected, got = (one.step_requests(one.state.offer.most) for one in (env, other))
        assert np.array_equal(got.observations, expected.observations)
        assert np.array_equal(got.rewards, expected.rewards)


def test_replay_defaults_to_zero_prices_and_equal_weights(demand: str) -> None:
    config = problem(demand, 5)
    del config["weights"]
    env = make_reset_env(config, num_envs=3)
    np.testing.assert_array_equal(env.state.weights, np.ones((3, 2)))
    np.testing.assert_array_equal(env.state.draw.price, np.zeros((3, 2)))
    said = describe_trace_costs(env.config)
    assert said is not None
    assert said.startswith(
        "In this trace a unit costs 0, and all agents count the same. Evaluation uses the same"
    )
    greedy = compare([HEURISTICS["greedy"]()], config, 2, 0).rows["greedy"]
    assert greedy.share_of_oracle is not None
    assert 0.0 < greedy.share_of_oracle <= 1.0


def test_duplicated_environments_replay_the_same_part_of_the_trace(demand: str) -> None:
    config = problem(demand, replay={"order": "random", "day_length": 4})
    assert_batches_match(EnvironmentConfig.model_validate(config))
