"""What traces reveal beyond the current step: published prices, and the data before an episode."""

from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest
from numpy.testing import assert_array_equal

from camac_dra.apps.carbon.gpu_carbon import demand_by_day, hourly_carbon
from camac_dra.config.config_loader import as_yaml, build_config
from camac_dra.environment.dynamics.publication import Publication
from camac_dra.environment.dynamics.queues import Queues
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.utils.errors import ConfigurationError, TraceError

HOURS = pd.date_range("2024-06-01", periods=96, freq="h")
RNG = np.random.default_rng(0)  # traces draw nothing from it


def traced(
    folder: Path, times: pd.Index = HOURS, prices: np.ndarray | None = None, **replay: Any
) -> dict[str, Any]:
    """Return an ``environment`` section. Row i has demand i, price -i by default, and forecast 1000 + i."""
    index = np.arange(len(times), dtype=float)
    rows = pd.DataFrame({"timestamp": times, "resource_type": "gpu"})
    demand, price = folder / "demand.csv", folder / "price.csv"
    rows.assign(agent_id="a", amount=index).to_csv(demand, index=False)
    rows.assign(price=-index if prices is None else prices, forecast=1000 + index).to_csv(price, index=False)
    files = {"demand": str(demand), "price": str(price)}
    return {
        "agent_names": ["a"],
        "num_resources": 1,
        "resource_limits": {"gpu": 10_000.0},
        "max_episode_length": 24,
        "patience": 12,
        "dynamics": {"kind": "replay", "replay": {**files, "order": "sequential", **replay}},
    }


def started(problem: dict[str, Any], num_envs: int = 1) -> Queues:
    """Return the dynamics at the start of the first episode."""
    env = VectorEnvironment(problem, num_envs=num_envs)
    env.reset(0)
    assert isinstance(env.dynamics, Queues)
    return env.dynamics


def known(queues: Queues, time: int) -> list[float]:
    """Return the values that are published at a step."""
    published = queues.draw(RNG, time).published
    assert published.shape == (1, queues.horizon, 1)
    return published[np.isfinite(published)].tolist()


def test_tomorrow_appears_at_the_time_of_publication(tmp_path: Path) -> None:
    queues = started(traced(tmp_path, price_published="13:00"))
    assert known(queues, 12) == [-hour for hour in range(13, 24)]
    assert known(queues, 13) == [-hour for hour in range(14, 48)]
    assert started(traced(tmp_path)).draw(RNG, 13).published is None


def test_nothing_after_the_end_is_published(tmp_path: Path) -> None:
    queues = started(traced(tmp_path, price_published="always", end="2024-06-01T23:00"))
    assert [known(queues, time) for time in (21, 23, 24)] == [[-22, -23], [], []]


def test_a_forecast_is_published_instead_of_the_price(tmp_path: Path) -> None:
    problem = traced(tmp_path, price_published="23:00", price_forecast=True)
    file = tmp_path / "price.csv"
    file.write_text(file.read_text().replace("1022.0", ""))
    assert known(started(problem), 20) == [1021, 1023]


@pytest.mark.parametrize(("day", "hours"), [("2024-03-30", 23), ("2024-10-26", 25)])
def test_publication_follows_the_local_clock(tmp_path: Path, day: str, hours: int) -> None:
    times = pd.date_range(day, periods=96, freq="h", tz="Europe/Berlin")
    problem = traced(tmp_path, times.tz_convert("UTC"), price_published="13:00", timezone="Europe/Berlin")
    queues = started(problem)
    assert [len(known(queues, time)) for time in (12, 13, 12 + hours, 13 + hours)] == [11, 10 + hours, 11, 34]
    assert str(queues.start_time()) == str(times[0])


def test_times_without_an_offset_are_already_local(tmp_path: Path) -> None:
    queues = started(traced(tmp_path, price_published="13:00", timezone="Asia/Tokyo"))
    assert [len(known(queues, time)) for time in (12, 13)] == [11, 34]


def test_a_repeated_hour_withdraws_nothing() -> None:
    times = pd.date_range("2024-10-27", periods=200, freq="30min", tz="Europe/Berlin")
    published = Publication(np.ones((200, 1)), times, "2:30").after(np.arange(4, 8), 96)
    assert np.isfinite(published).sum(axis=(1, 2)).tolist() == [45, 92, 91, 90]


def test_a_step_that_spans_midnight_belongs_to_the_later_day(tmp_path: Path) -> None:
    queues = started(traced(tmp_path, HOURS + pd.Timedelta(minutes=30), price_published="13:00"))
    assert known(queues, 0)[-1] == -22


def test_an_unpublished_price_changes_no_earlier_draw(tmp_path: Path) -> None:
    first, second = (
        started(traced(tmp_path, prices=np.repeat([1.0, later], 48), price_published="13:00"))
        for later in (2.0, 3.0)
    )
    same = [repr(first.draw(RNG, time)) == repr(second.draw(RNG, time)) for time in range(48)]
    assert same.index(False) == 24 + 13


def test_the_past_reaches_before_the_start_and_keeps_its_gaps(tmp_path: Path) -> None:
    problem = traced(tmp_path, HOURS.delete(1), start="2024-06-01T04:00", price_published="13:00")
    past = started(problem, num_envs=2).past()
    assert past is not None
    rows = np.array([[*[np.nan] * 24, 0, np.nan, 1, 2], [0, np.nan, *range(1, 27)]])
    assert_array_equal(past.arrivals[..., 0, 0], rows)
    assert_array_equal(past.price[..., 0], -rows)
    assert_array_equal(past.published, past.price)
    assert started(traced(tmp_path)).past() is None


def test_the_past_of_numbered_steps_is_limited_in_length(tmp_path: Path) -> None:
    queues = started(traced(tmp_path, pd.Index(np.arange(1200) / 10), start=110.0))
    past = queues.past()
    assert past is not None
    assert_array_equal(past.arrivals.ravel(), np.arange(1100 - 17 * 24, 1100))
    assert np.isnan(past.published).all()
    assert queues.start_time() is None


@pytest.mark.parametrize(
    ("unit", "subject"), [("gCO₂eq/kWh", "CO2"), ("EUR/MWh", "cost"), ("$/tCO2", "cost")]
)
def test_the_unit_says_what_is_saved(tmp_path: Path, unit: str, subject: str) -> None:
    cost_unit = started(traced(tmp_path, price_unit=unit)).cost_unit
    assert (cost_unit.price_unit, cost_unit.subject) == (unit, subject)


@pytest.mark.parametrize(
    ("replay", "message"),
    [
        ({"price_published": 780}, "price_published.*quotes.*780"),
        ({"price_published": "24:00"}, "price_published.*24:00"),
        ({"price_published": "13:00", "price": None}, "price_published.*price trace"),
        ({"price_forecast": True}, "price_forecast.*price_published"),
        ({"price_published": "13:00", "times": pd.RangeIndex(96)}, "price_published.*dates"),
    ],
)
def test_bad_settings_are_rejected(tmp_path: Path, replay: dict[str, Any], message: str) -> None:
    with pytest.raises((ConfigurationError, TraceError), match=message):
        started(traced(tmp_path, **replay))


def test_the_time_needs_no_quotes_in_a_configuration_file(tmp_path: Path) -> None:
    config = build_config({"environment": traced(tmp_path, price_published="13:00")})
    file = tmp_path / "config.yaml"
    file.write_text(as_yaml(config).replace("'13:00'", "13:00"))
    assert build_config(file).value_at("environment.dynamics.replay.price_published") == "13:00"


def test_gpu_carbon_has_may_and_training_demand_as_the_past_of_june(tmp_path: Path) -> None:
    names, days = demand_by_day()
    options = {"first_day": 31, "days": 1, "demand_days": "odd", "price_published": "13:00"}
    dynamics = {"kind": "gpu_carbon", "options": options}
    queues = started({**traced(tmp_path), "agent_names": names, "dynamics": dynamics})
    past = queues.past()
    assert past is not None
    assert_array_equal(past.price.ravel(), hourly_carbon(2021)[14 * 24 : 31 * 24])
    assert all(day.tolist() in days[::2].tolist() for day in past.arrivals.reshape(17, 24, -1))
    assert known(queues, 13) == hourly_carbon(2021)[31 * 24 + 14 : 32 * 24].tolist()
    assert str(queues.start_time()) == "2021-06-01 00:00:00-07:00"
