"""Tests of the GPU carbon scenario: held-out days are disjoint from training, and data match the files."""

import numpy as np
import pytest

from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import EnvironmentConfig
from camac_dra.environment.oracle import record_episodes
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.utils.errors import ConfigurationError

PROBLEM = build_config("gpu_carbon").environment


def days_of(problem: EnvironmentConfig, episodes: int) -> tuple[set[float], set[float]]:
    """Return the daily demand and carbon totals of some episodes; the totals identify the days."""
    draws = record_episodes(problem, episodes, 0).draws
    demand = np.stack([draw.arrivals.sum(axis=(1, 2)) for draw in draws])
    carbon = np.stack([draw.price[:, 0] for draw in draws])
    work, prices = (set(part.T.reshape(-1, 24).sum(axis=1).round(6)) for part in (demand, carbon))
    return work, prices


@pytest.mark.slow
def test_training_and_held_out_days_are_disjoint() -> None:
    work, carbon = days_of(PROBLEM, 40)
    later_work, later_carbon = days_of(PROBLEM.held_out(), 1)
    assert (len(work), len(later_work), len(later_carbon)) == (11, 11, 84)
    assert len(carbon) <= 31
    assert not work & later_work
    assert not carbon & later_carbon


def test_held_out_period_starts_at_local_midnight_on_june_first(root) -> None:
    path = root / "camac_dra" / "environment" / "data" / "ev_acn" / "emissions_2021.csv.gz"
    rows = np.loadtxt(path, str, delimiter=",", skiprows=1, usecols=(0, 1))
    expected = rows[np.char.startswith(rows[:, 0], "2021-06-01T07:"), 1].astype(float).mean()
    env = VectorEnvironment(PROBLEM.held_out())
    env.reset(0)
    assert env.state.price.item() == pytest.approx(expected)
    assert env.dynamics.clock(0) == (0.0, 1.0)


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"environment.dynamics.options.first_day": 120}, "only 72 hours, but an episode needs 168"),
        ({"environment.dynamics.options.year": 2020}, "year"),
    ],
)
def test_period_outside_the_data_is_rejected(settings: dict, message: str) -> None:
    with pytest.raises(ConfigurationError, match=message):
        VectorEnvironment(build_config("gpu_carbon", settings))
