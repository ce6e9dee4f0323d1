"""`deploy` keeps a real plant's history in its log folder."""

from pathlib import Path

import pytest

from camac_dra.config.config_loader import build_config
from camac_dra.deployment.runtime import deploy
from tests.coordination.priced_plants import HOUR, NOON, Service, traced


@pytest.mark.slow
def test_a_second_deployment_starts_with_the_prices_of_the_first(tmp_path: Path, monkeypatch) -> None:
    environment = traced(tmp_path).model_dump(exclude_unset=True)
    config = build_config({"environment": environment, "model": {"type": "market", "bidding": "forecast"}})
    request = deploy.Request(None, "price_rank", steps=2, plant="service", log_dir=tmp_path / "log")
    first = Service(config.environment, price=[-700.0])
    second = Service(config.environment, price=[1.0], now=NOON + 3 * HOUR)
    plants = iter([first, second])
    monkeypatch.setattr(deploy, "open_plant", lambda *args, **options: next(plants))
    deploy.deploy(config, request)
    deploy.deploy(config, request)
    assert second.past.price.ravel().tolist() == [-700.0] * 3
