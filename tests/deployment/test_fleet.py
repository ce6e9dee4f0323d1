"""Tests of agent processes that fail to start or hang, with a fake clock and without Ray."""

from contextlib import closing
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest
from ray.exceptions import ActorDiedError

from camac_dra.deployment.runtime import fleet as module

HANG_TIMEOUT = 3.0
START_TIMEOUT = 60.0


class FakeRay:
    """A fake Ray in which starts finish at once (and fail if ``broken``), and all other calls hang."""

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        self.now = 0.0
        self.starts = 0
        self.broken = False
        ray = SimpleNamespace(
            put=lambda spec: spec,
            wait=lambda calls, **_: ([call for call in calls if call.startswith("start")], []),
            get=self.get,
            kill=lambda actor: None,
        )
        patch.setattr(module, "ray", ray)
        patch.setattr(
            module, "AgentActor", SimpleNamespace(options=lambda **_: SimpleNamespace(remote=self.start))
        )
        patch.setattr(
            module,
            "Placement",
            lambda: Mock(unreachable_processes=lambda processes: [], place=lambda process: {}),
        )
        patch.setattr(module, "usable_cores", lambda: 1)
        patch.setattr(module.time, "monotonic", lambda: self.now)

    def start(self, *_: Any) -> Any:
        self.starts += 1
        call = f"start {self.starts}"
        decide = SimpleNamespace(remote=lambda inputs: f"decision {call}")
        return SimpleNamespace(__ray_ready__=SimpleNamespace(remote=lambda: call), decide_pickled=decide)

    def get(self, calls: Any) -> Any:
        if self.broken and calls:
            raise ActorDiedError
        return [None] * len(calls)


@pytest.fixture
def fake_ray(monkeypatch: pytest.MonkeyPatch) -> FakeRay:
    return FakeRay(monkeypatch)


def make_fleet() -> closing[module.Fleet]:
    return closing(module.Fleet([None], None, HANG_TIMEOUT, START_TIMEOUT))  # type: ignore[list-item, arg-type]


@pytest.mark.usefixtures("ray_cluster")  # the fleet checks that the head node answers
def test_failed_restarts_are_rate_limited(fake_ray: FakeRay) -> None:
    with make_fleet() as fleet:
        fake_ray.broken = True
        fleet._replace(0)
        for tick in range(200):
            fake_ray.now = tick / 10
            fleet.supervise()
            assert fleet.idle == []
            assert fleet.dead == [0]
        assert 3 <= fake_ray.starts <= 6


@pytest.mark.slow
def test_a_process_that_hangs_for_too_long_is_replaced(fake_ray: FakeRay) -> None:
    with make_fleet() as fleet:
        assert fleet.request_decisions({0: None}, 1.0) == {}  # type: ignore[dict-item]
        for fake_ray.now in (0.0, HANG_TIMEOUT):
            fleet.supervise()
            assert (fleet.idle, fleet.deaths) == ([], 0)
        fake_ray.now = HANG_TIMEOUT + 0.1
        fleet.supervise()
        assert (fleet.deaths, fleet.dead, fake_ray.starts) == (1, [0], 2)
        fake_ray.now += 5.0
        fleet.supervise()
        assert (fleet.idle, fleet.dead, fleet.recoveries) == ([0], [], [5.0])
