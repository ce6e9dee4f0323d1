"""The record of past Kubernetes quotas, compared with a complete log of them."""

import numpy as np
import pytest

from camac_dra.apps.plants.kubernetes import quota_history
from camac_dra.apps.plants.kubernetes.quota_history import QuotaHistory


def record_all(log: np.ndarray) -> tuple[QuotaHistory, list[int]]:
    """Record ``log[v]`` at each version ``v``. Return the history and the versions that it requested."""

    def pod_version() -> int:
        requested.append(version)
        return version

    requested: list[int] = []
    history = QuotaHistory(log.shape[1:], pod_version)
    for version in range(len(log)):
        history.record(log[version])
    return history, requested


@pytest.mark.parametrize("seed", range(5))
def test_highest_limit_covers_every_quota_since_the_pod_was_created(seed: int) -> None:
    log = np.random.default_rng(seed).integers(0, 100, (30, 3, 2)).astype(float)
    history, _ = record_all(log)
    for version in range(1, len(log) + 1):  # this pod was created between two records
        for row in range(3):
            assert (history.highest_limit(row, version) == log[version - 1 :, row].max(axis=0)).all()


def test_pod_version_is_requested_only_when_a_limit_falls() -> None:
    _, requested = record_all(np.array([2.0, 2.0, 5.0, 3.0, 3.0, 4.0]).reshape(-1, 1, 1))
    assert requested == [3]


def test_merging_old_entries_never_lowers_a_limit(monkeypatch) -> None:
    monkeypatch.setattr(quota_history, "MAX_ENTRIES", 3)
    history, _ = record_all(np.array([9.0, 8.0, 7.0, 6.0, 5.0, 4.0]).reshape(-1, 1, 1))
    assert [history.highest_limit(0, version).item() for version in range(1, 7)] == [9, 9, 9, 6, 5, 4]
