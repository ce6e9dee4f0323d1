"""Evaluations reuse a simulator's instances, unless that would change their episodes."""

from contextlib import closing
from dataclasses import replace

import numpy as np
import pytest

from camac_dra.environment.third_party import ThirdPartyFactory
from camac_dra.training.evaluation.third_party.comparison import RandomPolicy, run_baseline, run_policy
from camac_dra.training.evaluation.third_party.reuse import reused_instances
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.logger import warn_once
from tests.environment import heavy_simulators
from tests.environment.heavy_simulators import LENGTH, load_is_high, meddler

EPISODES = 6


def factory(name, **options):
    return ThirdPartyFactory(f"{heavy_simulators.__name__}.{name}", options, LENGTH)


class Best(RandomPolicy):
    def actions_in(self, env):
        return (env.observations[..., 0] > 0.5).astype(int)


def play_rows(simulator):
    return [run_policy(policy, simulator, EPISODES, 1).returns for policy in (Best(), RandomPolicy())]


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
@pytest.mark.parametrize("name", ["Servers", "Curriculum", "Wearing", "Overheating"])
def test_reuse_changes_no_result(name, play):
    expected = play(factory(name))
    with reused_instances():
        np.testing.assert_array_equal(play(factory(name)), expected)


def test_reuse_changes_no_metric():
    simulator = replace(factory("Counting"), metrics={"count": "last"})
    with reused_instances():
        rows = [run_policy(RandomPolicy(), simulator, EPISODES, 1) for _ in range(2)]
    assert [row.means()["info/count"] for row in rows] == [LENGTH] * 2


def test_baseline_cannot_change_the_simulator_of_a_later_row():
    with reused_instances():
        assert not run_baseline("meddler", meddler, factory("Servers"), EPISODES, 1).returns.any()
        assert (run_baseline("best", load_is_high, factory("Servers"), EPISODES, 1).returns == LENGTH).all()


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


def test_second_construction_that_fails_suggests_own_processes():
    with pytest.raises(ConfigurationError, match=r"already active.* set environment\.own_process"):
        factory("OneConnection")(2, 0)
    factory("OneConnection")(1, 0).close()  # the first instance was closed


def test_close_that_fails_is_a_warning(caplog):
    warn_once.cache_clear()
    with closing(factory("WithoutViewer")(2, 0)) as env:
        env.reset()
    assert caplog.text.count("WithoutViewer.close() raised AttributeError") == 1
