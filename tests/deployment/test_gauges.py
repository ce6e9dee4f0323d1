"""Tests of the gauge refresh, which stops Ray from dropping gauges between decisions."""

import threading
from dataclasses import replace

import pytest
from ray.util import metrics

from camac_dra.config.schema import Config
from camac_dra.coordination.plant import SimulatedPlant
from camac_dra.deployment.runtime import ray_metrics
from camac_dra.deployment.runtime.deployment import Deployment
from camac_dra.deployment.runtime.ray_metrics import DecisionMetrics
from camac_dra.models.heuristics import FairShare
from tests.deployment.test_ledger import AGENTS, column, entry
from tests.real_kubernetes import eventually


@pytest.fixture
def exported(monkeypatch):
    """Return a dict of the values set so far, by gauge and agent. Clearing it simulates a Ray export."""
    values = {}

    def record(gauge, value, tags):
        values[gauge.info["name"].removeprefix("camac_dra_"), tags["agent"]] = value

    monkeypatch.setattr(metrics.Gauge, "set", record)
    monkeypatch.setattr(ray_metrics, "refresh_seconds", lambda: 0.01)
    return values


def refresh_threads():
    return [thread for thread in threading.enumerate() if thread.name == "camac-dra-gauges"]


def test_gauges_keep_their_values_between_decisions(exported):
    decision_metrics = DecisionMetrics(AGENTS, ["cpu"])
    decision_metrics.add(entry([1.0, 2.0, 3.0]))
    assert exported["granted", "b"] == 2.0
    assert ("used", "b") not in exported
    decision_metrics.add(replace(entry([3.0, 1.0, 2.0]), limits=column(3, 5, 2), used=column(3, 6, 2)))
    latest = {"wanted": 4.0, "asked": 1.0, "granted": 1.0, "limit": 5.0, "used": 6.0, "price": 0.5}
    for _ in range(3):
        exported.clear()
        eventually(lambda: {name: exported.get((name, "b")) for name in latest} == latest)
    decision_metrics.close()
    assert not refresh_threads()


def test_refresh_thread_stops_when_the_deployment_closes(exported, ray_cluster):
    config = Config()
    with Deployment(SimulatedPlant(config.environment, 0), FairShare(), config.coordination) as deployment:
        deployment.run(1)
        exported.clear()
        eventually(lambda: exported)
    assert not refresh_threads()


@pytest.mark.parametrize(("milliseconds", "seconds"), [(10_000, 5.0), (2_000, 1.0), (100, 0.5)])
def test_gauges_are_set_twice_in_each_export_period(monkeypatch, milliseconds, seconds):
    monkeypatch.setattr(ray_metrics, "metrics_export_seconds", lambda: milliseconds / 1000)
    assert ray_metrics.refresh_seconds() == seconds
