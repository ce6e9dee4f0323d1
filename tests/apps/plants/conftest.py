"""Fixtures for the Kubernetes plant."""

import math
from collections.abc import Iterator
from pathlib import Path

import pytest

from camac_dra.apps.plants import KubernetesPlant
from camac_dra.apps.plants.kubernetes import excess, lease
from tests.apps.plants.kubernetes_plants import Start
from tests.apps.plants.kubernetes_teams import Team, account_token, kubeconfig
from tests.coordination.small_plants import problem
from tests.real_kubernetes import ControlPlane


@pytest.fixture
def teams(kubernetes: ControlPlane, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[list[Team]]:
    """Return two new namespaces. Plants log in as the manifest's service account, which may set quotas."""
    user = {"token": account_token(kubernetes)}
    monkeypatch.setenv("KUBECONFIG", kubeconfig(kubernetes, tmp_path / "kubeconfig", user))
    created = [Team(kubernetes, name) for name in ("search", "ads")]
    yield created
    for team in created:
        team.remove()


@pytest.fixture
def start(teams: list[Team], monkeypatch: pytest.MonkeyPatch) -> Iterator[Start]:
    """Return a function that starts a plant on the two teams, given capacities."""
    monkeypatch.setattr(excess, "MAX_POD_AGE", math.inf)  # independent of machine speed
    plants = []

    def start_plant(evict: bool = False, **capacities: float) -> KubernetesPlant:
        config = problem([team.name for team in teams], **capacities)
        plants.append(KubernetesPlant("", config, 0.05, evict=evict))
        return plants[-1]

    yield start_plant
    for plant in plants:
        plant.close()


@pytest.fixture
def expired_leases(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make every deployment seem to have crashed."""
    monkeypatch.setattr(lease, "keep_lease", lambda *_: None)
    monkeypatch.setattr(lease, "LEASE_SECONDS", 0.0)
