"""Nothing that a run remembers outlives it."""

import gc
import weakref
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import cloudpickle
import pytest

import camac_dra
from camac_dra.utils.logger import warn_once
from camac_dra.utils.run_scope import RunLocal, run_scope
from tests.training.test_sides import STEPS, Repeated


def test_nested_blocks_and_threads_share_the_values_of_the_outermost():
    notes = RunLocal(list)
    notes.get().append("before")
    with run_scope(), ThreadPoolExecutor(1) as thread:
        with run_scope():
            notes.get().append("inner")
        assert thread.submit(notes.get).result() == ["inner"]
    assert notes.get() == []


def test_each_run_warns_once(caplog):
    for _ in range(2):
        with run_scope():
            warn_once("look")
            cloudpickle.loads(cloudpickle.dumps(warn_once))("look")
    assert caplog.messages == ["look", "look"]


@pytest.mark.slow
def test_a_second_training_sees_its_own_simulator_and_the_first_is_freed(tmp_path):
    settings = {
        "environment.max_episode_length": STEPS,
        "training.num_episodes": 4,
        "training.total_envs": 2,
        "training.evaluation_episodes": 2,
        "training.report": False,
        "training.output_dir": str(tmp_path),
    }
    factory = partial(Repeated, payoff="duel", names="player_0 player_1")
    is_game = []
    for _ in range(2):
        run = camac_dra.train(factory, settings, quiet=True)
        is_game.append("against_random" in (run.folder / "comparison.json").read_text())
        factory.keywords.update(payoff="pool", names="team_0 team_1 team_2")
    assert is_game == [True, False]
    reference = weakref.ref(factory)
    del factory, run
    gc.collect()
    assert reference() is None
