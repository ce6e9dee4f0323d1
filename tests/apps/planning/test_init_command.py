"""``init`` with ``--patience`` and ``--price`` writes a configuration that needs no editing."""

from pathlib import Path

import numpy as np
import pandas as pd
import pytest

import camac_dra
from camac_dra.apps.planning import configuration
from camac_dra.apps.planning.cli.init_config import derive_schedule
from camac_dra.apps.planning.demand.series import Demand
from camac_dra.config.config_loader import build_config
from camac_dra.environment import VectorEnvironment
from camac_dra.run import main
from camac_dra.utils.errors import OutputError

DATA = Path(camac_dra.__file__).parent / "environment" / "data"
PRICED = ["init", "demand.csv", "--patience", "4h", "--price", "price.csv"]


def write_tables(
    prices: list[float], zone: str = "", headings: str = "time,price", start: str = "2024-03-01"
) -> None:
    """Write 100 hours of demand and prices; the last 20 are held out."""
    times = pd.date_range(start, periods=100, freq="h").strftime(f"%Y-%m-%dT%H:%M:%S{zone}")
    rows = [f"{time},{team},{1 + n % 5}" for n, time in enumerate(times) for team in ("maps", "web")]
    Path("demand.csv").write_text("\n".join(["time,team,gpus", *rows]))
    rows = [f"{time},{price}" for time, price in zip(times, prices, strict=True)]
    Path("price.csv").write_text("\n".join([headings, *rows]))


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
    assert (problem.max_episode_length, config.training.num_episodes) == (20, 10)
    assert (config.model.bidding, config.model.learning_rate) == ("forecast", 0.0001)
    assert config.training.evaluation_interval == 1
    assert problem.dynamics.replay.timezone == "Asia/Tokyo"
    env = VectorEnvironment(problem.held_out(), 1)
    env.reset()
    assert np.unique(env.state.price).tolist() == [500.0]


def test_configuration_without_prices_does_not_forecast() -> None:
    assert main(PRICED[:4]) == 0
    config = build_config("demand.yaml")
    assert (config.model.hidden_sizes, config.model.learning_rate) == ([32], 0.003)
    assert config.training.num_episodes == 650
    assert config.model.bidding != "forecast"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("prices", "weight", "loss_cost"),
    [
        ([-990_000, -970_000] * 50, 20_000, 9),
        ([10, 9000, np.nan, 1e30] + [10, 30] * 48, 20, 899),
        ([685, 715] * 50, 30, 47),
        ([0] * 80 + [5] * 20, 1, 9),
    ],
)
def test_costs_follow_the_spread_and_the_highest_price(
    prices: list[float], weight: float, loss_cost: int
) -> None:
    write_tables(prices)
    assert main(PRICED) == 0
    problem = build_config("demand.yaml").environment
    assert (problem.weights, problem.loss_cost) == ([weight, weight], loss_cost)


def init_with_utc_prices(demand_hours: int, price_hours: np.ndarray, *options: str) -> None:
    times = pd.date_range("2024-06-03", periods=400, freq="h")
    pd.DataFrame({"time": times, "maps": 3, "web": np.arange(400) % 5})[:demand_hours].to_csv(
        "d.csv", index=False
    )
    pd.DataFrame({"time (UTC)": times[price_hours], "price": price_hours % 11}).to_csv("p.csv", index=False)
    assert main(["init", "d.csv", "--patience", "4h", "--price", "p.csv", "--timezone", "UTC", *options]) == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    ("demand_hours", "price_hours", "published"),
    [
        (168, np.delete(np.arange(168), 50), None),
        (168, np.arange(2, 170), None),
        (168, np.arange(20, 188), None),
        (170, np.arange(168), None),
        (336, np.arange(168), "always"),
    ],
)
def test_a_dated_week_is_known_in_advance_only_if_it_repeats(
    demand_hours: int, price_hours: np.ndarray, published: str | None
) -> None:
    init_with_utc_prices(demand_hours, price_hours)
    assert build_config("d.yaml").environment.dynamics.replay.price_published == published


@pytest.mark.parametrize("zone", [[], ["--timezone", "Europe/Berlin"]])
def test_market_days_in_utc_get_a_warning(zone: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    init_with_utc_prices(100, np.arange(100), "--price_published", "13:00", *zone)
    assert ("midnight in UTC" in " ".join(capsys.readouterr().out.split())) == (not zone)


def test_demand_before_the_first_price_is_left_out() -> None:
    write_tables([np.nan] * 2 + [10, 30] * 49)
    assert main(PRICED) == 0
    assert pd.read_csv("demand.trace.csv.gz").iloc[0].tolist() == ["2024-03-01T02:00:00", "maps", "gpus", 3]
    assert pd.read_csv("demand.price.csv.gz").iloc[0].tolist() == ["2024-03-01T02:00:00", "gpus", 10]


def test_summary_precedes_the_question(capsys: pytest.CaptureFixture[str]) -> None:
    write_tables([hour % 24 for hour in range(100)], headings="Time (UTC),Price [EUR/MWh]")
    assert main([*PRICED, "--timezone", "Europe/Berlin"]) == 0
    summary = capsys.readouterr().out.partition("Is that right?")[0]
    for part in ("unit      EUR/MWh", "zone      UTC", "cheapest at 01:00", "dearest at 00:00"):
        assert part in summary
    assert "--price_published" in summary
    replay = build_config("demand.yaml").environment.dynamics.replay
    assert (replay.price_unit, replay.price_published) == ("EUR/MWh", None)


def test_demand_without_a_zone_is_not_matched_to_a_fixed_offset(capsys: pytest.CaptureFixture[str]) -> None:
    write_tables(list(range(100)), headings="time (UTC-5),carbon")
    assert main(PRICED) == 2
    assert "--timezone Europe/Berlin" in capsys.readouterr().err
    assert main([*PRICED, "--timezone", "America/New_York"]) == 0
    assert "--price_published" not in capsys.readouterr().out
    assert pd.read_csv("demand.price.csv.gz").price.tolist() == list(range(100))


def test_zone_in_the_heading_of_the_demand_is_used() -> None:
    write_tables(list(range(100)), headings="time (UTC),price")
    Path("demand.csv").write_text(Path("demand.csv").read_text().replace("time", "time_utc"))
    assert main([*PRICED, "--timezone", "Asia/Tokyo"]) == 0
    assert pd.read_csv("demand.price.csv.gz").price.tolist() == list(range(100))


def test_repeating_tariff_is_always_known() -> None:
    Path("price.csv").write_text("time,price\n07:00,3\n22:00,1\n")
    assert main(PRICED) == 0
    assert build_config("demand.yaml").environment.dynamics.replay.price_published == "always"


def test_forecasts_from_two_files_are_written_with_their_gaps() -> None:
    table = pd.read_csv("price.csv").assign(outlook=[7.0, np.nan] * 50)
    table[40:].to_csv("price.csv", index=False)
    table[:50].to_csv("earlier.csv", index=False)
    assert main([*PRICED, "--price", "earlier.csv", "--price_forecast", "outlook"]) == 0
    replay = build_config("demand.yaml").environment.dynamics.replay
    assert (replay.price_published, replay.price_forecast) == ("13:00", True)
    assert replay.price_table.forecast == "outlook"
    trace = pd.read_csv("demand.price.csv.gz")
    np.testing.assert_array_equal(trace[["price", "forecast"]], table[["price", "outlook"]])


@pytest.mark.parametrize(("start", "known"), [("2024-03-29T02:00", 11), ("2024-03-29T03:00", 34)])
def test_prices_are_published_in_the_markets_time_after_a_clock_change(start: str, known: int) -> None:
    write_tables(list(range(100)), "Z", start=start)  # held out from 12:00 or 13:00, summer time
    assert main([*PRICED, "--price_timezone", "Europe/Berlin", "--price_published", "13:00"]) == 0
    env = VectorEnvironment(build_config("demand.yaml").environment.held_out(), 1)
    env.reset()
    published = env.state.draw.published.ravel()
    assert published[np.isfinite(published)].tolist() == list(range(81, 100))[:known]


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
    ("file", "year", "spread"),
    [
        (["gpu_teams"], 2021, 0.4052),
        ([str(DATA / "gpu_teams" / "demand.csv"), "--patience", "12h", "--timezone", "UTC"], 2019, 0.4203),
    ],
)
def test_init_works_on_the_bundled_tables(file: list[str], year: int, spread: float) -> None:
    emissions = DATA / "ev_acn" / f"emissions_{year}.csv.gz"
    assert main(["init", *file, "--price", str(emissions), "--output", "my.yaml"]) == 0
    assert set(build_config("my.yaml").environment.weights) == {spread}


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
            "--price_column: describes the price table, so it requires --price",
        ),
        (["--price_published", "13:00"], "requires --price"),
        ([*PRICED[2:], "--price_published", "25:00"], "got '25:00'"),
        ([*PRICED[2:], "--price_timezone", "Europe/Berln"], "Europe/Berlin"),
        ([*PRICED[2:], "--price_forecast", "price"], "another column"),
        ([*PRICED[2:], "--price_node", "north"], "got 'north'"),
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
