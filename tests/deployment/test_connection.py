"""Tests of opening a plant: price source, decision interval and startup checks."""

from pathlib import Path

import pytest

from camac_dra.config.config_loader import build_config
from camac_dra.deployment.runtime.connection import describe_plant, open_plant
from camac_dra.deployment.runtime.deploy import Request, deploy
from camac_dra.utils.errors import ConfigurationError
from tests.coordination.priced_plants import HOUR, NOON, Service, traced
from tests.coordination.small_plants import problem, serving

OWN = "tests.coordination.priced_plants.service"
SIMULATED = "camac_dra.coordination.plant.SimulatedPlant"


@pytest.fixture
def price(tmp_path: Path) -> str:
    (tmp_path / "now.txt").write_text("0.25\n")
    return str(tmp_path / "now.txt")


def test_price_file_is_read_before_the_first_decision(tmp_path, price, caplog) -> None:
    plant = open_plant(OWN, traced(tmp_path, slack=True), 0, 0.0, shadow=False, price_file=price)
    assert (plant.shown_price, plant.incidents(), caplog.messages) == ((0.25, True), {}, [])


def test_unusable_price_file_is_rejected(tmp_path: Path, price: str) -> None:
    for path, section, file, message in [
        (None, traced(tmp_path), price, "--price: needs --plant"),
        (OWN, problem(gpu=10.0), price, "--price: .* no price trace"),
        (OWN, traced(tmp_path), f"{price}.gone", "--price: .*gone: .*No such file"),
        (SIMULATED, traced(tmp_path), price, "--price: needs a MeasuredPlant"),
    ]:
        with pytest.raises(ConfigurationError, match=message):
            open_plant(path, section, 0, 0.0, shadow=False, price_file=file)


@pytest.mark.parametrize("slack", [False, True])
def test_a_policy_that_reads_prices_requires_one(tmp_path, monkeypatch, slack) -> None:
    closed = []
    monkeypatch.setattr(Service, "close", lambda plant: closed.append(plant.now))
    with pytest.raises(ConfigurationError, match=r"--plant: reports no price.*--price FILE"):
        open_plant(OWN, traced(tmp_path, slack=slack, patience=3), 0, 0.0, shadow=False)
    assert closed == [NOON]


@pytest.mark.parametrize(("slack", "interval"), [(False, 0.0), (True, HOUR)])
def test_other_policies_need_no_price(tmp_path, caplog, slack, interval) -> None:
    section = traced(tmp_path, slack=slack, patience=3)
    assert open_plant(OWN, section, 0, 0.0, shadow=False, reads_price=False).interval == interval
    assert not caplog.messages


@pytest.mark.slow
def test_of_the_baselines_only_price_rules_require_a_price(tmp_path) -> None:
    config = build_config({"environment": traced(tmp_path, patience=3).model_dump(exclude_unset=True)})
    assert deploy(config, Request(None, "greedy", steps=1, plant=OWN)).finished
    with pytest.raises(ConfigurationError, match="--plant: reports no price"):
        deploy(config, Request(None, "price_rank", steps=1, plant=OWN))


@pytest.mark.slow
def test_interval_defaults_to_the_training_step_length_for_slack_bidding(tmp_path, price) -> None:
    section = traced(tmp_path, slack=True, replay={"timezone": "Europe/Berlin"})
    own = open_plant(OWN, section, 0, 0.0, shadow=False, price_file=price)
    own.step()
    assert own.now == NOON + HOUR
    with serving(lambda request: request.reply({"demand": {}, "price": 0.1})) as url:
        plant = open_plant(url, section, 0, 0.0, shadow=True)
    assert describe_plant(plant, url, 0.0, shadow=True) == (
        "One decision every 3600 s (--interval SECONDS); the time of day is in Europe/Berlin; "
        "shadow mode, so nothing is written to the plant"
    )


def test_an_interval_that_would_rescale_the_deadlines_is_refused(tmp_path, price) -> None:
    section = traced(tmp_path, slack=True)
    with pytest.raises(ConfigurationError, match=r"--interval: .*deadlines would be 0\.25 times as long"):
        open_plant(OWN, section, 0, 900.0, shadow=False, price_file=price)
    plant = open_plant(OWN, section, 0, HOUR, shadow=False, price_file=price)
    assert plant.env.dynamics.patience.tolist() == [3, 3]


def test_without_the_trace_the_interval_is_required(tmp_path, price, caplog) -> None:
    section = traced(tmp_path, slack=True, patience=3)
    (tmp_path / "demand.csv").unlink()
    with pytest.raises(ConfigurationError, match=r"--interval: is required.*demand\.csv"):
        open_plant(OWN, section, 0, 0.0, shadow=False, price_file=price)
    open_plant(OWN, section, 0, HOUR, shadow=False, price_file=price)
    assert not caplog.messages
