"""Helpers for tests that step a `KubernetesPlant` directly."""

from collections.abc import Callable
from typing import Any

from camac_dra.apps.plants import KubernetesPlant
from tests.apps.plants.kubernetes_teams import Team, cores
from tests.real_kubernetes import eventually

Start = Callable[..., KubernetesPlant]  # the fixture `start`


def decide_until(plant: KubernetesPlant, done: Callable[[], Any]) -> None:
    """Step the plant, with every agent requesting its full demand, until ``done()`` is true."""
    eventually(lambda: plant.apply(plant.allocate(plant.observe().askable)) and done())


def cpu_quota(team: Team) -> float:
    return cores((team.quota() or {}).get("requests.cpu", "inf"))


def await_full_quota(team: Team) -> None:
    """Wait until one-core pods fill the quota. If it changed meanwhile, Kubernetes could admit too many."""
    eventually(lambda: team.held() + 1.0 > cpu_quota(team))
