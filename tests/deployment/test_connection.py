"""Tests of opening a plant: price source, decision interval and startup checks."""

from __future__ import annotations

from pathlib import Path

import pytest

from camac_dra.deployment.runtime.connection import describe_plant, open_plant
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


def test_slack_bidding_requires_a_resource_price(tmp_path, monkeypatch) -> None:
    closed = []
    monkeypatch.setattr(Service, "close", lambda plant: closed.append(plant.now))
    with pytest.raises(ConfigurationError, match=r"--plant: reports no price.*--price FILE"):
        open_plant(OWN, traced(tmp_path, slack=True), 0, 0.0, shadow=False)
    assert closed == [NOON]


@pytest.mark.parametrize(("slack", "baseline", "interval"), [(False, False, 0.0), (True, True, HOUR)])
def test_missing_price_is_only_a_warning_when_the_price_is_optional(
    tmp_path, caplog, slack, baseline, interval
) -> None:
    section = traced(tmp_path, slack=slack, patience=3)
    assert open_plant(OWN, section, 0, 0.0, shadow=False, baseline=baseline).interval == interval
    (warning,) = caplog.messages
    assert "reports no price: add --price FILE" in warning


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


def test_changing_the_decision_interval_logs_a_warning_about_rescaled_deadlines(
    tmp_path, price, caplog
) -> None:
    plant = open_plant(OWN, traced(tmp_path, slack=True), 0, 900.0, shadow=False, price_file=price)
    assert plant.env.dynamics.patience.tolist() == [3, 3]
    (warning,) = caplog.messages
    assert "Deadlines are counted in decisions, so they are now 0.25 times as long" in warning


def test_missing_trace_warns_that_the_step_length_is_unknown(tmp_path, price, caplog) -> None:
    section = traced(tmp_path, slack=True, patience=3)
    (tmp_path / "demand.csv").unlink()
    open_plant(OWN, section, 0, HOUR, shadow=False, price_file=price)
    (warning,) = caplog.messages
    assert "demand.csv" in warning
    assert "set --interval" in warning
