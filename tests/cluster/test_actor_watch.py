"""Tests that the watch tells silent actors from busy ones. They also check Ray's table of actors."""

import ctypes
import re
import sys
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import psutil
import pytest
import ray
from ray.exceptions import ActorDiedError

from camac_dra.cluster import actor_watch, ray_internals
from camac_dra.cluster.actor_watch import ActorWatch

pytestmark = [pytest.mark.usefixtures("ray_cluster"), pytest.mark.slow]


@ray.remote(num_cpus=1)
class Subject:
    def __init__(self, fault: str = "") -> None:
        if fault == "error":
            raise ValueError("bad setting")
        if fault == "suspension":
            psutil.Process().suspend()

    def hold_the_interpreter(self, seconds: int) -> None:
        ctypes.PyDLL(None).sleep(seconds)


@pytest.fixture
def watch(monkeypatch: pytest.MonkeyPatch) -> Iterator[ActorWatch]:
    monkeypatch.setattr(actor_watch, "CHECK_INTERVAL", 0.1)
    monkeypatch.setattr(actor_watch, "MAX_MISSED", 1)
    watch = ActorWatch(lambda actor: f"a {actor.class_name}", lambda actor: True)
    yield watch
    watch.close()
    watch.kill_all()


@pytest.mark.skipif(sys.platform == "win32", reason="calls the C library's sleep")
def test_an_actor_that_is_busy_in_c_code_is_not_lost(watch: ActorWatch) -> None:
    actor = Subject.remote()
    ray.get(actor.hold_the_interpreter.remote(int(actor_watch.ANSWER_TIMEOUT) + 2), timeout=120)
    assert watch.first_loss() is None


def test_an_actor_that_falls_silent_in_its_constructor_ends_the_waits_for_all(watch: ActorWatch) -> None:
    actors = [Subject.remote(), Subject.remote("suspension")]
    for call in [actor.hold_the_interpreter.remote(600) for actor in actors]:
        with pytest.raises(ActorDiedError, match=r"ray\.kill"):
            ray.get(call, timeout=120)
    assert re.fullmatch(r"a Subject on .+, which does not respond", watch.lost)


def test_an_actor_without_room_is_given_up(monkeypatch: pytest.MonkeyPatch, request: Any) -> None:
    monkeypatch.setattr(actor_watch, "PLACEMENT_TIMEOUT", 0.0)
    watch = request.getfixturevalue("watch")
    actor = Subject.options(num_cpus=1000).remote()
    with pytest.raises(ActorDiedError, match=r"ray\.kill"):
        ray.get(actor.__ray_ready__.remote(), timeout=120)
    assert watch.lost == "a Subject, for which no machine has room"


def test_an_error_in_a_constructor_is_no_loss(watch: ActorWatch) -> None:
    actor = Subject.remote("error")
    with pytest.raises(ActorDiedError, match="bad setting"):
        ray.get(actor.__ray_ready__.remote(), timeout=120)
    assert watch.first_loss() is None


def test_an_exit_that_ray_records_late_is_no_silence(monkeypatch: pytest.MonkeyPatch) -> None:
    actor = Subject.remote()
    ray.get(actor.__ray_ready__.remote(), timeout=120)
    (alive,) = (each for each in ray_internals.job_actors() if each.id == ray_internals.actor_id(actor))
    ray.kill(actor)
    monkeypatch.setattr(actor_watch, "_answers", lambda _: False)
    monkeypatch.setattr(actor_watch, "EXIT_NOTICE", 5.0)
    for was_lost in (False, True):
        records = iter([[alive], [alive], [replace(alive, dead=True, was_lost=was_lost)]])
        monkeypatch.setattr(actor_watch, "job_actors", records.__next__)
        assert actor_watch._silent([alive]) == ([alive] if was_lost else [])


def test_later_actors_are_left_alone(watch: ActorWatch) -> None:
    watch.started()
    actor = Subject.remote()
    ray.get(actor.__ray_ready__.remote(), timeout=120)
    watch.kill_all()
    ray.get(actor.__ray_ready__.remote(), timeout=120)
    ray.kill(actor)


def test_watch_outlasts_a_failed_check(watch: ActorWatch, monkeypatch: pytest.MonkeyPatch) -> None:
    failures = [ConnectionError()]

    def job_actors() -> Any:
        if failures:
            raise failures.pop()
        return ray_internals.job_actors()

    monkeypatch.setattr(actor_watch, "job_actors", job_actors)
    actor = Subject.remote("suspension")
    with pytest.raises(ActorDiedError, match=r"ray\.kill"):
        ray.get(actor.__ray_ready__.remote(), timeout=120)
    assert not failures
