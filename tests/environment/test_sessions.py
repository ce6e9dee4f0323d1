"""Tests of the sessions scenario: small tables, prices and forecasts, clock changes and malformed files."""

import gzip
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import EnvironmentConfig
from camac_dra.environment import Environment
from camac_dra.environment.scenarios.smart_grid.sessions import SessionsDynamics
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.utils.errors import ConfigurationError, TraceError

HEADER = "station_id,arrival,departure,amount,estimated_departure"
DAY = "2019-07-01T"
NEXT = "2019-07-02T"
# Slots of an hour. Station a: from 1:20 to 4:50, so in slots 2 and 3; then from 6:00 to 8:00. Station b: from
# 2:00 past midnight, and it announces nothing; the second day has one session only.
SESSIONS = [
    f"a,{DAY}01:20:00-07:00,{DAY}04:50:00-07:00,3.0,{DAY}06:00:00-07:00",
    f"b,{DAY}02:00:00-07:00,{NEXT}03:00:00-07:00,8.0,",
    f"a,{DAY}06:00:00-07:00,{DAY}08:00:00-07:00,1.0,{DAY}05:00:00-07:00",
    f"b,{NEXT}00:00:00-07:00,{NEXT}01:00:00-07:00,2.0,{NEXT}01:00:00-07:00",
]


def write(path: Path, rows: list[str], header: str = HEADER) -> str:
    """Write a CSV file and return its path."""
    path.write_text("\n".join([header, *rows]) + "\n")
    return str(path)


def problem(sessions: str, **settings: Any) -> dict[str, Any]:
    """Return an ``environment`` section with two stations, one-hour slots and eight-slot episodes."""
    own = {"sessions": sessions, "slot_minutes": 60.0, "order": "sequential"}
    own |= {name: settings.pop(name) for name in list(settings) if name in SESSION_SETTINGS}
    return {
        "num_agents": 2,
        "num_resources": 1,
        "resource_limits": {"power": 4.0},
        "max_episode_length": 8,
        "constraints": {"agent_limits": {"power": 2.0}},
        "dynamics": {"kind": "sessions", "sessions": own},
        "contention": 0.0,
        "backlog_limit": None,
        "max_multiple": None,
        "weights": [1.0, 1.0],
        "holding_cost": 0.0,
        "loss_cost": 5.0,
        "credit": "individual",
        **settings,
    }


SESSION_SETTINGS = (
    "price start end order timezone slot_minutes price_scale "
    "price_base capacity_range evaluation shuffle_prices tariff"
).split()


@pytest.fixture
def sessions(tmp_path: Path) -> str:
    """Write the example sessions to a file and return its path."""
    return write(tmp_path / "sessions.csv", SESSIONS)


def dynamics_of(config: dict[str, Any], num_envs: int = 1) -> SessionsDynamics:
    """Return a problem's dynamics after the first reset."""
    env = VectorEnvironment(config, num_envs=num_envs, seed=0)
    env.reset()
    assert isinstance(env.dynamics, SessionsDynamics)
    return env.dynamics


def test_charging_sessions_are_trimmed_to_whole_time_slots(sessions: str) -> None:
    table = dynamics_of(problem(sessions)).table
    assert table.stations == ["a", "b"]
    assert len(table.midnights) == 2
    assert table.episode.tolist() == [0, 0, 0, 1]
    assert table.agent.tolist() == [0, 0, 1, 1]
    assert table.first.tolist() == [2, 6, 2, 0]
    assert table.last.tolist() == [4, 8, 8, 1]  # b's first one is cut at the end of the episode
    assert table.amount[:, 0].tolist() == [3.0, 1.0, 8.0, 2.0]
    assert table.announced.tolist() == [6.0, 5.0, np.inf, 1.0]
    assert table.arrival.tolist() == [pytest.approx(4 / 3), 6.0, 2.0, 0.0]


def test_episode_matches_a_manual_calculation(sessions: str) -> None:
    env = VectorEnvironment(problem(sessions), seed=0, autoreset=False)
    env.reset()
    arrivals = []
    present = []
    leaving = []
    lost = []
    for _ in range(8):
        draw = env.state.draw
        assert draw.present is not None
        assert draw.leaving is not None
        arrivals.append(draw.arrivals[0, :, 0].tolist())
        present.append(draw.present[0].tolist())
        leaving.append(draw.leaving[0].tolist())
        result = env.step_requests(np.full((1, 2, 1), 9.0))
        lost.append(result.info["lost"][0, :, 0].tolist())
    no = False
    yes = True
    assert arrivals == [[0, 0], [0, 0], [3, 8], [0, 0], [0, 0], [0, 0], [1, 0], [0, 0]]
    assert present == [[no, no]] * 2 + [[yes, yes]] * 2 + [[no, yes]] * 2 + [[yes, yes]] * 2
    assert leaving == [[no, no]] * 3 + [[yes, no]] + [[no, no]] * 3 + [[yes, yes]]
    # Both charge at 2 kW: a gets its 3 kWh in two hours, b its 8 in four.
    assert lost == [[0, 0]] * 8
    assert result.episodes[0]["demanded"] == pytest.approx(12.0 / 2.0)  # in fair shares of 2 kW
    assert result.episodes[0]["served"] == pytest.approx(12.0 / 2.0)


def test_unserved_demand_is_lost_and_penalised_at_departure(sessions: str) -> None:
    env = VectorEnvironment(problem(sessions), seed=0, autoreset=False)
    env.reset()
    rewards = np.zeros(2)
    lost = np.zeros(2)
    for step in range(8):
        asked = np.full((1, 2, 1), 1.0 if step < 4 else 0.0)
        result = env.step_requests(asked)
        rewards += result.rewards[0]
        lost += result.info["lost"][0, :, 0]
    # a is served 2 of 3 in slots 2 and 3 and nothing of 1 later; b 2 of 8, the rest is lost with the episode.
    assert lost.tolist() == [2.0, 6.0]
    fair_share = 2.0
    assert rewards.tolist() == pytest.approx([(2.0 - 5.0 * 2.0) / fair_share, (2.0 - 5.0 * 6.0) / fair_share])


def test_agent_terminates_when_its_session_ends(sessions: str) -> None:
    config = problem(sessions)
    env = VectorEnvironment(config)
    loop = Environment(config)
    env.reset(0)
    loop.reset(0)
    ended = []
    for time in range(8):
        result = env.step_requests(env.state.offer.most)
        ended += [(time, agent) for agent in np.flatnonzero(result.terminated[0])]
        _, _, dones, info = loop.step_requests({})
        done = [dones[name] and not info[name]["truncated"] for name in loop.agent_ids]
        np.testing.assert_array_equal(done, result.terminated[0])
    assert ended == [(3, 0), (7, 0), (7, 1)]


def test_stations_are_empty_after_the_last_slot(sessions: str) -> None:
    dynamics = dynamics_of(problem(sessions))
    last = dynamics.draw(np.random.default_rng(0), 8)
    assert last.present is not None
    assert not last.present.any()
    assert not last.arrivals.any()


def test_session_features_are_computed_from_the_announced_departure_time(sessions: str) -> None:
    dynamics = dynamics_of(problem(sessions))
    draw = dynamics.draw(np.random.default_rng(0), 3)
    pending = np.array([[[1.0], [6.0]]])
    a, b = dynamics.offer({"waiting": pending - draw.arrivals}, draw).features[0]
    # a came at 1:20, announced to leave in 3 hours and needs half an hour at 2 kW; hours are in units of 4.
    assert a.tolist() == pytest.approx([5 / 12, 1.0, 3 / 4, 0.5 / 4, 2.5 / 4, 0.5 / 3, 0.0])
    assert b.tolist() == pytest.approx([1 / 4, 0.0, 0.0, 3 / 4, 0.0, 0.0, 0.0])


def test_session_features_are_the_last_columns_of_the_observation(sessions: str) -> None:
    env = VectorEnvironment(problem(sessions, observation_size=1), seed=0)
    env.reset()
    for _ in range(2):
        env.step_requests(np.zeros((1, 2, 1)))
    observed = env.observations[0]  # (N, F)
    features = env.state.offer.features[0]  # (N, X)
    own = 11 + 5  # offset past the per-resource and scalar observations
    assert observed[:, own : own + 7] == pytest.approx(features.astype(np.float32))


def test_session_amounts_double_when_time_slots_are_half_an_hour_long(sessions: str) -> None:
    table = dynamics_of(problem(sessions, slot_minutes=30.0, max_episode_length=16)).table
    assert table.amount[:, 0].tolist() == [6.0, 2.0, 16.0, 4.0]  # in kW times half-hour slots
    assert table.first.tolist() == [3, 12, 4, 0]
    assert table.last.tolist() == [9, 16, 16, 2]


def test_each_resource_is_read_from_its_own_amount_column(tmp_path: Path) -> None:
    header = "station_id,arrival,departure,amount_cpu,amount_memory"
    rows = [f"m{i},{DAY}00:00Z,{DAY}02:00Z,{i + 1},{2 * i}" for i in range(2)]
    config = problem(write(tmp_path / "jobs.csv", rows, header))
    config |= {"num_resources": 2, "resource_limits": {"cpu": 4.0, "memory": 4.0}, "constraints": {}}
    draw = dynamics_of(config).draw(np.random.default_rng(0), 0)
    assert draw.arrivals[0].tolist() == [[1.0, 0.0], [2.0, 2.0]]


# Day selection


def episode_days(config: dict[str, Any], num_envs: int, episodes: int, seed: int = 0) -> list[list[int]]:
    """Return each environment's day in the first episodes after seeding."""
    env = VectorEnvironment(config, num_envs=num_envs)
    env.reset(seed)
    days = [env.dynamics.days.tolist()]
    for _ in range(episodes - 1):
        env.reset()
        days.append(env.dynamics.days.tolist())
    return days


@pytest.fixture
def week(tmp_path: Path) -> str:
    """Write a week of daily sessions at two stations to a file and return its path."""
    rows = [f"{s},2019-07-0{d}T10:00Z,2019-07-0{d}T12:00Z,{d},"[:-1] for d in range(1, 8) for s in "ab"]
    return write(tmp_path / "week.csv", rows, "station_id,arrival,departure,amount")


def test_sequential_order_assigns_days_to_environments_round_robin(week: str) -> None:
    config = problem(week, max_episode_length=24)
    assert episode_days(config, 3, 3) == [[0, 1, 2], [3, 4, 5], [6, 0, 1]]


def test_reset_with_a_seed_restarts_from_the_first_day(week: str) -> None:
    env = VectorEnvironment(problem(week, max_episode_length=24), num_envs=3)
    env.reset(5)
    env.reset()
    env.reset(6)
    assert env.dynamics.days.tolist() == [0, 1, 2]


def test_random_order_covers_all_days_and_depends_on_the_seed(week: str) -> None:
    config = problem(week, max_episode_length=24, order="random")
    days = episode_days(config, 4, 30)
    assert set(np.ravel(days)) == set(range(7))
    assert days == episode_days(config, 4, 30)
    assert days != episode_days(config, 4, 30, seed=1)


def test_start_and_end_dates_limit_the_days_that_are_replayed(week: str) -> None:
    table = dynamics_of(problem(week, max_episode_length=24, start="2019-07-03", end="2019-07-05")).table
    assert table.amount[:, 0].tolist() == [3, 3, 4, 4, 5, 5]
    assert [str(day.date()) for day in table.midnights] == ["2019-07-03", "2019-07-04", "2019-07-05"]


def test_evaluation_uses_the_held_out_days(week: str) -> None:
    own = {"start": "2019-07-06", "capacity_range": [0.5, 0.5]}
    section = problem(week, max_episode_length=24, end="2019-07-05", order="random", evaluation=own)
    config = EnvironmentConfig.model_validate(section)
    env = VectorEnvironment(config.held_out(), num_envs=2)
    env.reset(0)
    assert env.dynamics.table.amount[:, 0].tolist() == [6, 6, 7, 7]
    assert env.dynamics.days.tolist() == [0, 1]
    assert env.state.capacity.tolist() == [[[2.0]]] * 2
    assert len(VectorEnvironment(config).dynamics.table.midnights) == 5


def test_capacity_is_drawn_per_episode_within_its_range(week: str) -> None:
    env = VectorEnvironment(problem(week, max_episode_length=24, capacity_range=[0.25, 0.75]), num_envs=50)
    env.reset(0)
    factor = env.state.capacity[:, 0, 0] / 4.0  # (B,)
    assert factor.min() > 0.25
    assert factor.max() < 0.75
    assert np.ptp(factor) > 0.3
    env.step_requests(np.zeros((50, 2, 1)))
    assert (env.state.capacity[:, 0, 0] / 4.0 == factor).all()


def test_agent_names_select_the_stations(week: str) -> None:
    config = problem(week, max_episode_length=24, agent_names=["b", "elsewhere"])
    table = dynamics_of(config).table
    assert table.stations == ["b", "elsewhere"]
    assert set(table.agent) == {0}
    assert len(table.agent) == 7


# Overlaps, stays too short, long episodes


def test_overlapping_session_waits_until_the_station_is_free(tmp_path: Path) -> None:
    rows = [f"a,{DAY}0{a}:00Z,{DAY}0{d}:00Z,1" for a, d in ((0, 4), (1, 3), (2, 6), (5, 7))] + [
        f"b,{DAY}01:00Z,{DAY}02:00Z,1"
    ]
    table = dynamics_of(problem(write(tmp_path / "s.csv", rows, "station_id,arrival,departure,amount"))).table
    # The second one never gets the plug; the third has it from 4 to 6, the fourth from 6 on.
    assert table.first.tolist() == [0, 4, 6, 1]
    assert table.last.tolist() == [4, 6, 7, 2]


def test_session_must_span_a_whole_time_slot_to_be_kept(tmp_path: Path) -> None:
    rows = [f"a,{DAY}01:10Z,{DAY}02:50Z,1", f"a,{DAY}04:00Z,{DAY}05:00Z,2", f"b,{DAY}07:30Z,{DAY}09:00Z,1"]
    table = dynamics_of(problem(write(tmp_path / "s.csv", rows, "station_id,arrival,departure,amount"))).table
    assert table.amount[:, 0].tolist() == [2.0]


# Clocks and time zones


CALIFORNIA = "America/Los_Angeles"


def clock_change(tmp_path: Path, rows: list[str], **settings: Any) -> SessionsDynamics:
    """Return the dynamics for sessions around a daylight saving change, with one-hour slots."""
    path = write(tmp_path / "clocks.csv", rows, "station_id,arrival,departure,amount")
    return dynamics_of(problem(path, max_episode_length=24, **settings))


def test_slots_follow_elapsed_time_when_daylight_saving_starts(tmp_path: Path) -> None:
    rows = [
        "a,2019-03-10T01:00:00-08:00,2019-03-10T04:00:00-07:00,1",
        "b,2019-03-10T12:00:00-07:00,2019-03-11T09:00:00-07:00,1",
    ]
    table = clock_change(tmp_path, rows, timezone=CALIFORNIA).table
    # Two hours pass from 1:00 to 4:00, and it is 12:00 eleven hours after midnight.
    assert table.first.tolist() == [1, 11]
    assert table.last.tolist() == [3, 24]


def test_slots_follow_elapsed_time_when_daylight_saving_ends(tmp_path: Path) -> None:
    rows = [
        "a,2019-11-03T01:30:00-07:00,2019-11-03T01:30:00-08:00,1",
        "b,2019-11-03T12:00:00-08:00,2019-11-03T13:00:00-08:00,1",
    ]
    table = clock_change(tmp_path, rows, timezone=CALIFORNIA, slot_minutes=30.0).table
    assert table.first.tolist() == [3]  # b comes after 26 half hours, when the episode of 24 is over
    assert table.last.tolist() == [5]


@pytest.mark.slow
def test_time_slots_are_independent_of_the_utc_offset_used_in_the_file(tmp_path: Path) -> None:
    local = [
        "a,2019-07-01T20:00:00-07:00,2019-07-01T22:00:00-07:00,1",
        "b,2019-07-02T08:00:00-07:00,2019-07-02T10:00:00-07:00,1",
    ]
    other = [
        "a,2019-07-02T03:00Z,2019-07-02T07:00:00+02:00,1",
        "b,2019-07-02T15:00Z,2019-07-02T19:00:00+02:00,1",
    ]
    naive = [row.replace("-07:00", "") for row in local]
    for rows in (local, other, naive):
        table = clock_change(tmp_path, rows, timezone=CALIFORNIA).table
        assert [str(midnight) for midnight in table.midnights] == [
            "2019-07-01 00:00:00-07:00",
            "2019-07-02 00:00:00-07:00",
        ]
        assert table.first.tolist() == [20, 8]
        assert table.last.tolist() == [22, 10]
    with pytest.raises(TraceError, match=r"line 3: arrival .* a UTC offset in all rows or in none"):
        clock_change(tmp_path, [*other, naive[0]][1:], timezone=CALIFORNIA)


def test_nonexistent_local_time_is_rejected(tmp_path: Path) -> None:
    rows = ["a,2019-03-10T01:00:00,2019-03-10T02:30:00,1"]
    message = rf"clocks\.csv, line 2: departure must be a time that exists in {CALIFORNIA}"
    with pytest.raises(TraceError, match=message):
        clock_change(tmp_path, rows, timezone=CALIFORNIA)


def test_mixed_utc_offsets_reveal_the_clock_change(tmp_path: Path) -> None:
    rows = [
        "a,2019-03-10T01:00:00-08:00,2019-03-10T04:00:00-07:00,1",
        "b,2019-03-10T12:00:00-07:00,2019-03-10T13:00:00-07:00,1",
    ]
    table = clock_change(tmp_path, rows).table
    assert (table.first.tolist(), table.last.tolist()) == ([1, 11], [3, 12])


@pytest.mark.parametrize("timezone", [CALIFORNIA, None])
def test_utc_offsets_without_minutes_are_accepted(tmp_path: Path, timezone: str | None) -> None:
    # PostgreSQL writes offsets in this format.
    rows = [f"{station},2019-03-10 08:00:00-07,2019-03-10 10:00:00-07,1" for station in "ab"]
    same = [row.replace("-07,", "-07:00,") for row in rows]
    short, full = (clock_change(tmp_path, given, timezone=timezone).table for given in (rows, same))
    assert short.midnights.tolist() == full.midnights.tolist()
    assert (short.first.tolist(), short.last.tolist()) == (full.first.tolist(), full.last.tolist())


def test_unknown_time_zone_is_rejected(sessions: str) -> None:
    with pytest.raises(
        ConfigurationError,
        match=r"timezone: must be a time zone such as Europe/Berlin or UTC, got 'Mars/Olympus'",
    ):
        dynamics_of(problem(sessions, timezone="Mars/Olympus"))


# Prices


def priced_dynamics(
    tmp_path: Path, sessions: str, rows: list[str], header: str, **settings: Any
) -> SessionsDynamics:
    """Return dynamics with prices from these rows."""
    return dynamics_of(problem(sessions, price=write(tmp_path / "prices.csv", rows, header), **settings))


@pytest.fixture
def half_hours() -> list[str]:
    """Return half-hourly prices 0, 1, 2, ... from 23:00 the day before; forecasts add 100 and 200."""
    first = np.datetime64("2019-07-01T06:00")
    return [f"{first + np.timedelta64(30 * i, 'm')}Z,{i},{200 + i},{100 + i}" for i in range(80)]


FORECASTS = "time,price,forecast_120min,forecast_60min"


def seen(dynamics: SessionsDynamics, draw: Any) -> np.ndarray:
    """Return the features (B, N, X) with one unit pending at every station."""
    features = dynamics.offer({"waiting": 1.0 - draw.arrivals}, draw).features
    assert features is not None
    return features


def test_each_slot_uses_the_latest_price_known_at_its_start(
    tmp_path: Path, sessions: str, half_hours: list[str]
) -> None:
    dynamics = priced_dynamics(tmp_path, sessions, half_hours, FORECASTS, price_scale=2.0, price_base=1.0)
    draw = dynamics.draw(np.random.default_rng(0), 3)
    # Slot 3 begins at 3:00, four hours after the first row.
    assert draw.price.tolist() == [[1.0 + 2.0 * 8]]
    assert dynamics.lead_steps.tolist() == [1.0, 2.0]
    assert draw.forecasts.tolist() == [[1.0 + 2.0 * 108, 1.0 + 2.0 * 208]]
    assert dynamics.num_features == 9
    assert seen(dynamics, draw)[0, :, 7:].tolist() == [[200.0, 400.0]] * 2


def test_price_forecasts_include_the_tariff(tmp_path: Path, sessions: str, half_hours: list[str]) -> None:
    tariff = {"tariff": {6: 0.5, 4: 10.0}, "price_scale": 2.0}
    plain, dynamics = (
        priced_dynamics(tmp_path, sessions, half_hours, FORECASTS, **settings)
        for settings in ({"price_scale": 2.0}, tariff)
    )
    before, draw = (field.draw(np.random.default_rng(0), 3) for field in (plain, dynamics))
    # It is 3:00, and the rate that began at 6:00 the day before holds; forecasts are for 4:00 and 5:00.
    assert (draw.price - before.price).tolist() == [[1.0]]
    assert (draw.forecasts - before.forecasts).tolist() == [[20.0, 20.0]]
    more = dynamics.expected_prices(draw) - plain.expected_prices(before)
    assert more[0] == pytest.approx([1.0, 20.0, 20.0, 1.0, 1.0, 1.0, 1.0, 1.0])


def test_shuffle_prices_draws_prices_from_other_days(
    tmp_path: Path, sessions: str, half_hours: list[str]
) -> None:
    prices = write(tmp_path / "prices.csv", half_hours, FORECASTS)
    pair_counts = set()
    for shuffle in (False, True):
        env = VectorEnvironment(problem(sessions, price=prices, shuffle_prices=shuffle), num_envs=16, seed=0)
        env.reset()
        assert env.dynamics.days.tolist() == [0, 1] * 8
        # A day begins two half hours after the first row, the next one 48 later.
        assert env.state.draw.price[:, 0].tolist() == (2.0 + 48.0 * env.dynamics.price_days).tolist()
        assert env.state.draw.forecasts[:, 0].tolist() == (102.0 + 48.0 * env.dynamics.price_days).tolist()
        pair_counts.add(len(set(zip(env.dynamics.days, env.dynamics.price_days, strict=True))))
    assert pair_counts == {2, 4}


def test_evaluation_does_not_shuffle_prices(sessions: str) -> None:
    for evaluation in (None, {"start": "2019-07-02"}):
        section = problem(sessions, shuffle_prices=True, evaluation=evaluation)
        config = EnvironmentConfig.model_validate(section)
        assert config.dynamics.sessions.shuffle_prices
        assert not config.held_out().dynamics.sessions.shuffle_prices


def test_current_prices_and_features_are_independent_of_future_prices(
    tmp_path: Path, sessions: str, half_hours: list[str]
) -> None:
    known = 2 + 2 * 3 + 1  # rows up to 3:00
    changed = half_hours[:known] + [f"{row.split(',')[0]},7,7,7" for row in half_hours[known:]]
    shown = []
    for rows in (half_hours, changed):
        dynamics = priced_dynamics(tmp_path, sessions, rows, FORECASTS)
        draw = dynamics.draw(np.random.default_rng(0), 3)
        shown.append((draw.price.tolist(), seen(dynamics, draw).tolist()))
    assert shown[0] == shown[1]


def test_prices_must_cover_every_simulated_day(tmp_path: Path, sessions: str, half_hours: list[str]) -> None:
    for rows, lacking in (
        (half_hours[:40], "2019-07-02 00:00"),
        (half_hours[:6] + half_hours[8:], "2019-07-01 02:00"),
    ):
        with pytest.raises(TraceError, match=rf"prices\.csv: 'price' has no value for {lacking}"):
            priced_dynamics(tmp_path, sessions, rows, FORECASTS)


@pytest.mark.parametrize(
    ("row", "message"),
    [
        ("2019-07-01T06:00Z,1,1,1", "conflicting prices for the same timestamp"),
        ("2019-07-01T06:30Z,nan,1,1", "no price in 'price', such as line 3"),
        ("yesterday,1,1,1", "no time in 'time', such as line 3"),
    ],
)
def test_malformed_price_rows_are_reported(
    tmp_path: Path,
    sessions: str,
    half_hours: list[str],
    row: str,
    message: str,
    caplog: pytest.LogCaptureFixture,
) -> None:
    half_hours[1] = row
    priced_dynamics(tmp_path, sessions, half_hours, FORECASTS)
    assert message in caplog.text


# Malformed sessions


@pytest.mark.parametrize(
    ("row", "message"),
    [
        ("a,,2019-07-01T05:00Z,1,", "arrival must not be empty"),
        ("a,2019-07-01T04:00Z,noon,1,", "departure must be a date and time as in .*, got 'noon'"),
        ("a,2019-07-01T04:00Z,2019-07-01T03:00Z,1,", "departure must not be before arrival"),
        ("a,2019-07-01T04:00Z,2019-07-01T05:00Z,inf,", "amount must be a finite number, .* got 'inf'"),
        (" ,2019-07-01T04:00Z,2019-07-01T05:00Z,1,", "station_id must not be empty"),
        ("a,2019-07-01T04:00Z", "departure must be a date and time as in .*, got ''"),
    ],
)
def test_malformed_sessions_are_rejected(tmp_path: Path, row: str, message: str) -> None:
    good = "a,2019-07-01T00:00Z,2019-07-01T01:00Z,1,"
    with pytest.raises(TraceError, match=r"s\.csv, line 3: " + message):
        dynamics_of(problem(write(tmp_path / "s.csv", [good, row, good])))


def test_line_numbers_in_error_messages_count_blank_lines(tmp_path: Path) -> None:
    good = "a,2019-07-01T00:00Z,2019-07-01T01:00Z,1,"
    with pytest.raises(TraceError, match=r"line 5: amount"):
        dynamics_of(problem(write(tmp_path / "s.csv", [good, "", "", good.replace(",1,", ",x,")])))


def test_error_names_the_missing_columns(tmp_path: Path) -> None:
    path = write(tmp_path / "s.csv", ["a,1,2"], "station,arrival,departures")
    message = (
        r"line 1: the header must contain station_id, departure, amount exactly once, got station, .*\. "
        r"Did you mean 'station'\?"
    )
    with pytest.raises(TraceError, match=message):
        dynamics_of(problem(path))


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (b"", "the file is empty"),
        (b"station_id,arrival,departure,amount\n", "has no rows below its header"),
        (b"station_id,arrival,arrival\n", "the header must contain arrival, .* exactly once"),
        (b"\xff\xfe\x00", "line 1: the header must contain"),
    ],
)
def test_files_without_a_valid_table_are_rejected(tmp_path: Path, content: bytes, message: str) -> None:
    (tmp_path / "s.csv").write_bytes(content)
    with pytest.raises(TraceError, match=message):
        dynamics_of(problem(str(tmp_path / "s.csv")))


def test_truncated_archive_is_rejected(tmp_path: Path) -> None:
    whole = gzip.compress(("\n".join([HEADER, *SESSIONS * 50])).encode())
    (tmp_path / "s.csv.gz").write_bytes(whole[: len(whole) // 2])
    with pytest.raises(TraceError, match=r"s\.csv\.gz: is a damaged or incomplete \.gz file"):
        dynamics_of(problem(str(tmp_path / "s.csv.gz")))


def test_missing_file_and_unknown_builtin_are_rejected() -> None:
    with pytest.raises(ConfigurationError, match=r"the file 'nowhere\.csv' does not exist"):
        dynamics_of(problem("nowhere.csv"))
    with pytest.raises(TraceError, match=r"Did you mean 'builtin:ev_acn/sessions_2021\.csv\.gz'\?"):
        dynamics_of(problem("builtin:ev_acn/sessions_2018.csv.gz"))
    with pytest.raises(TraceError, match=r"builtin:\.\./measures\.py: must be one of"):
        dynamics_of(problem("builtin:../measures.py"))


def test_agent_count_must_match_station_count(sessions: str) -> None:
    message = r"num_agents: must be 2, the number of stations in .*, got 3"
    with pytest.raises(ConfigurationError, match=message):
        dynamics_of(problem(sessions, num_agents=3, weights=None))


def test_date_range_without_sessions_is_rejected(sessions: str) -> None:
    message = r"no usable charging sessions from 2020-01-01 to the last day\. .* one full time slot"
    with pytest.raises(TraceError, match=message):
        dynamics_of(problem(sessions, start="2020-01-01"))


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"start": "2019-7-1"}, r"start: must be a date in the form YYYY-MM-DD, got '2019-7-1'"),
        ({"start": "2019-07-02", "end": "2019-07-01"}, r"end: must not be before start \(2019-07-02\)"),
        ({"capacity_range": [2.0, 1.0]}, r"capacity_range: must be \[low, high\] with low <= high"),
        ({"evaluation": {"end": "soon"}}, r"evaluation\.end: must be a date"),
    ],
)
def test_contradictory_settings_are_rejected(sessions: str, settings: dict[str, Any], message: str) -> None:
    with pytest.raises(ConfigurationError, match=message):
        VectorEnvironment(problem(sessions, **settings))


# State


def test_set_state_restores_the_day_that_each_environment_is_replaying(week: str, tmp_path: Path) -> None:
    start = np.datetime64("2019-06-30T06:00")
    rows = [f"{start + np.timedelta64(hour, 'h')}Z,{hour % 7}" for hour in range(24 * 10)]
    prices = write(tmp_path / "hours.csv", rows, "time,price")
    config = problem(
        week,
        price=prices,
        shuffle_prices=True,
        max_episode_length=24,
        order="random",
        capacity_range=[0.5, 1.0],
    )
    env, other = (VectorEnvironment(config, num_envs=3, seed=seed) for seed in (1, 2))
    for one in (env, other):
        one.reset()
    for _ in range(5):
        env.step_requests(env.state.offer.most / 2)
    other.set_state(env.get_state())
    for _ in range(24 + 5):
        expected = env.step_requests(env.state.offer.most / 2)
        got = other.step_requests(other.state.offer.most / 2)
        assert np.array_equal(got.observations, expected.observations)
        assert np.array_equal(got.rewards, expected.rewards)


# Bundled data


@pytest.mark.slow
@pytest.mark.parametrize(
    ("year", "sessions", "stations", "amount"), [(2019, 3523, 52, 354363.236), (2021, 1813, 40, 272170.717)]
)
def test_builtin_sessions_have_the_expected_totals(
    year: int, sessions: int, stations: int, amount: float
) -> None:
    config = problem(f"builtin:ev_acn/sessions_{year}.csv.gz", max_episode_length=288, slot_minutes=5.0)
    config |= {"num_agents": stations, "weights": None}
    config["dynamics"]["sessions"]["price"] = f"builtin:ev_acn/emissions_{year}.csv.gz"
    dynamics = dynamics_of(config)
    assert len(dynamics.table.midnights) == 123
    assert len(dynamics.table.episode) == sessions
    assert dynamics.table.amount.sum() == pytest.approx(amount)
    assert dynamics.lead_steps.tolist() == [6.0, 12.0, 24.0, 36.0]


@pytest.mark.slow
def test_smart_grid_config_trains_on_2019_and_evaluates_on_2021(root: Path) -> None:
    config = build_config(root / "rllib_configs" / "smart_grid.yaml").environment
    trained, tested = (
        VectorEnvironment(section, num_envs=4, seed=0) for section in (config, config.held_out())
    )
    for env in (trained, tested):
        env.reset()
    years = [set(env.dynamics.table.midnights.year) for env in (trained, tested)]
    assert years == [{2019}, {2021}]
    assert trained.dynamics.table.stations == tested.dynamics.table.stations
    assert "11900388" not in trained.dynamics.table.stations  # a fast charger, which 2019 did not have
    assert tested.dynamics.days.tolist() == [0, 1, 2, 3]
    assert trained.constraints.group_names == ("pool", "av_pod", "cc_pod")
    assert trained.state.capacity[0, :, 0].tolist() == [40.0, 16.64, 16.64]
    assert tested.state.capacity[:, 0, 0] == pytest.approx([14.0] * 4)
    assert trained.observations.shape == tested.observations.shape
