"""``init`` with ``--patience`` and ``--price`` writes a configuration that needs no editing."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pandas as pd
import pytest

import camac_dra
from camac_dra.environment import VectorEnvironment
from camac_dra.planning.derived_settings import derive_schedule
from camac_dra.run import main
from camac_dra.tables import Demand, configuration
from camac_dra.utils.config.config_loader import build_config
from camac_dra.utils.errors import OutputError

DATA = Path(camac_dra.__file__).parent / "environment" / "data"
PRICED = ["init", "demand.csv", "--patience", "4h", "--price", "price.csv"]


def write_tables(prices: list[float], zone: str = "") -> None:
    """Write 100 hours of demand and prices; the last 20 are held out."""
    times = pd.date_range("2024-03-01", periods=100, freq="h").strftime(f"%Y-%m-%dT%H:%M:%S{zone}")
    rows = [f"{time},{team},{1 + n % 5}" for n, time in enumerate(times) for team in ("maps", "web")]
    Path("demand.csv").write_text("\n".join(["time,team,gpus", *rows]))
    rows = [f"{time},{price}" for time, price in zip(times, prices, strict=True)]
    Path("price.csv").write_text("\n".join(["time,price", *rows]))


@pytest.fixture(autouse=True)
def _tables(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    write_tables([10, 30] * 40 + [500] * 20)


def files() -> list[str]:
    return sorted(path.name for path in Path().iterdir())


def test_settings_are_derived_from_the_training_period(capsys: pytest.CaptureFixture[str]) -> None:
    assert main([*PRICED, "--worth", "maps=2,web=8", "--timezone", "Asia/Tokyo"]) == 0
    assert capsys.readouterr().out.endswith(" deploy --checkpoint runs/NAME --learn\n")
    config = build_config("demand.yaml")
    problem = config.environment
    assert (problem.weights, problem.loss_cost, problem.holding_cost) == ([20.0, 80.0], 9.0, 0.0)
    assert (problem.max_episode_length, config.training.num_episodes) == (20, 650)
    assert (config.model.hidden_sizes, config.model.learning_rate) == ([32], 0.003)
    assert problem.dynamics.replay.timezone == "Asia/Tokyo"
    env = VectorEnvironment(problem.held_out(), 1)
    env.reset()
    assert np.unique(env.state.price).tolist() == [500.0]


def test_late_work_costs_at_least_twice_the_highest_price() -> None:
    write_tables([81] + [1] * 99)  # the mean is 2
    assert main(PRICED) == 0
    assert build_config("demand.yaml").environment.loss_cost == 80.0


@pytest.mark.parametrize(
    ("option", "zone", "first"),
    [
        ([], "Etc/GMT+5", "2024-03-01T00:00:00"),
        (["--timezone", "Europe/Berlin"], "Europe/Berlin", "2024-03-01T06:00:00"),
    ],
)
def test_trace_timestamps_are_in_the_configured_time_zone(option: list[str], zone: str, first: str) -> None:
    write_tables([10, 30, 20, 40] * 25, "-05:00")
    assert main([*PRICED, *option]) == 0
    assert build_config("demand.yaml").environment.dynamics.replay.timezone == zone
    assert pd.read_csv("demand.price.csv.gz").iloc[0].tolist() == [first, "gpus", 10.0]


@pytest.mark.parametrize(
    ("seconds", "steps", "patience", "length", "episodes"),
    [
        (3600, 552, 12, 168, 77),
        (3600, 480, 2, 24, 542),
        (3600, 552, 72, 288, 45),
        (3600, 552, 200, 384, 40),
        (300, 9000, 12, 700, 40),
        (300, 9000, 288, 1152, 40),
    ],
)
def test_episode_length_and_number_of_episodes_are_derived_from_the_demand_table(
    seconds: int, steps: int, patience: int, length: int, episodes: int
) -> None:
    schedule = derive_schedule(
        Demand(["0"] * steps, np.ones((steps, 1, 1)), ["a"], ["gpus"], seconds), patience
    )
    assert (schedule.episode_length, schedule.num_episodes) == (length, episodes)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("file", "year", "mean"),
    [
        (["gpu_teams"], 2021, 0.2122),
        ([str(DATA / "gpu_teams" / "demand.csv"), "--patience", "12h"], 2019, 0.1827),
    ],
)
def test_init_works_on_the_bundled_tables(file: list[str], year: int, mean: float) -> None:
    emissions = DATA / "ev_acn" / f"emissions_{year}.csv.gz"
    assert main(["init", *file, "--price", str(emissions), "--output", "my.yaml"]) == 0
    assert set(build_config("my.yaml").environment.weights) == {mean}


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (["--price", "price.csv"], "only work that can wait can move"),
        (
            ["--price", "price.csv", "--patience", "1h"],
            "longer than one step (the table has one step every hour)",
        ),
        (
            ["--price_column", "price"],
            "--price_column: selects a column of the price table, so it requires --price",
        ),
        (["--timezone", "Europe/Berln"], "Europe/Berlin"),
        (["--price", "absent.csv", "--patience", "4h"], "absent.csv: cannot be read"),
    ],
)
def test_bad_options_are_rejected_without_writing_files(
    options: list[str], message: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["init", "demand.csv", *options]) == 2
    assert message in capsys.readouterr().err
    assert files() == ["demand.csv", "price.csv"]


def test_training_period_without_positive_prices_is_rejected(capsys: pytest.CaptureFixture[str]) -> None:
    write_tables([0] * 80 + [5] * 20)
    assert main(PRICED) == 2
    assert "has only zero or negative prices" in capsys.readouterr().err


def test_failed_write_leaves_no_partial_output(monkeypatch: pytest.MonkeyPatch) -> None:
    def disk_full(*_: object) -> None:
        raise OutputError("the disk is full")

    monkeypatch.setattr(configuration, "atomic_write_text", disk_full)
    assert main(PRICED) == 2
    assert files() == ["demand.csv", "price.csv"]


def test_existing_price_trace_is_not_overwritten() -> None:
    Path("demand.price.csv.gz").write_text("mine")
    assert main(PRICED) == 2
    assert Path("demand.price.csv.gz").read_text() == "mine"
