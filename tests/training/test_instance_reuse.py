"""Evaluations reuse a simulator's instances, unless that would change their episodes."""

from __future__ import annotations

from contextlib import closing

import numpy as np
import pytest

from camac_dra.environment.foreign import ForeignFactory
from camac_dra.training.evaluation.foreign import RandomPolicy, run_baseline, run_policy
from camac_dra.training.evaluation.reuse import reused_instances
from camac_dra.utils.config.validation import warn_once
from tests.environment import heavy_simulators
from tests.environment.heavy_simulators import LENGTH, always_on, load_is_high

EPISODES = 6


def factory(name, **options):
    return ForeignFactory(f"{heavy_simulators.__name__}.{name}", options, LENGTH)


def play_rows(simulator):
    return [
        run_baseline("best", load_is_high, simulator, EPISODES, 1).returns,
        run_baseline("on", always_on, simulator, EPISODES, 1).returns,
        run_policy(RandomPolicy(), simulator, EPISODES, 1).returns,
    ]


def play_validations(simulator):
    return [run_policy(RandomPolicy(), simulator, EPISODES, 2, isolated=False).returns for _ in range(3)]


@pytest.mark.parametrize("play", [play_rows, play_validations])
def test_further_evaluations_construct_nothing(tmp_path, play):
    log = tmp_path / "log"
    simulator = factory("Servers", log=str(log))
    with reused_instances():
        play(simulator)
        constructed = len(log.read_text().split())
        play(simulator)
    assert len(log.read_text().split()) == constructed < 2 * EPISODES + 2


@pytest.mark.parametrize("play", [play_rows, play_validations])
@pytest.mark.parametrize("name", ["Servers", "Curriculum", "Wearing"])
def test_reuse_changes_no_result(name, play):
    expected = play(factory(name))
    with reused_instances():
        np.testing.assert_array_equal(play(factory(name)), expected)


def test_kept_instances_are_closed_at_the_end(monkeypatch):
    open_instances = {}
    monkeypatch.setattr(
        heavy_simulators.Servers, "record", lambda self, pid: open_instances.update({self: pid})
    )
    monkeypatch.setattr(heavy_simulators.Servers, "close", lambda self: open_instances.pop(self, None))
    with reused_instances():
        play_validations(factory("Servers"))
        play_rows(factory("Servers"))
        assert len(open_instances) == EPISODES + 1  # those of validation have made room
    assert not open_instances


def test_close_that_fails_is_a_warning(caplog):
    warn_once.cache_clear()
    with closing(factory("WithoutViewer")(2, 0)) as env:
        env.reset()
    assert caplog.text.count("WithoutViewer.close() raised AttributeError") == 1
