"""The rules, configurations and tables of experiments/simulators/. None of this needs a simulator."""

import importlib
import sys

import numpy as np
import pytest

from camac_dra.config.config_loader import as_dict, build_config
from camac_dra.environment.score_metric import ScoreMetric
from experiments.simulators.cell_rules import spare_cells, strongest_cell
from experiments.simulators.signal_rules import EXISTS, GREEN, MAX_PHASES, NUM_FEATURES, greedy, look_ahead
from tests.test_benchmarks import FOLDER


def junction(*bands, green):
    phases = np.zeros((MAX_PHASES, NUM_FEATURES))
    for phase, counts in zip(phases, bands, strict=False):
        phase[: len(counts)] = counts
    phases[: len(bands), EXISTS] = phases[green, GREEN] = 1
    return {"signal": phases.ravel()}


@pytest.mark.parametrize(
    ("observations", "of_greedy", "of_look_ahead"),
    [
        (junction([1, 0, 0, 0], [1, 1, 0, 0], green=0), 1, 1),
        (junction([1, 0, 0, 0], [0, 0, 4, 0], green=0), 0, 1),
        (junction([0, 0, 0, 9], [0, 1, 0, 0], green=0), 1, 1),
        (junction([1, 0, 0, 0], [0, 1, 0, 0], green=1), 0, 1),
        (junction([0, 0, 0, 0], [1, 0, 0, 0, 1], green=0), 1, 1),
        (junction([2, 0, 0, 0, 2], [0, 2, 0, 0], green=0), 0, 1),
    ],
    ids=["most vehicles", "platoon ahead", "too far", "tie", "lone vehicle", "moving first"],
)
def test_signal_rules(observations, of_greedy, of_look_ahead):
    assert greedy(None, observations) == {"signal": of_greedy}
    assert look_ahead(None, observations) == {"signal": of_look_ahead}


def phone(connected, signal=(0.5, 1, 0.01), cell_utility=(0.1, 0.1, 0.1), load=(0.4, 0.4, 0.2)):
    return {0: np.array([*connected, *signal, 0.3, *cell_utility, *load], np.float32)}


@pytest.mark.parametrize(
    ("observations", "of_strongest", "of_spare"),
    [
        (phone([1, 0, 0]), 2, 2),
        (phone([1, 1, 0]), 1, 1),
        (phone([0, 1, 0]), 0, 0),
        (phone([0, 1, 0], load=[0, 1, 0]), 0, 1),
        (phone([0, 1, 0], load=[0.5, 0.5, 0]), 0, 0),
        (phone([1, 1, 0], cell_utility=[0.3, 0.1, 0.1]), 1, 0),
        (phone([0, 1, 1], load=[0, 0.5, 0.5]), 3, 3),
    ],
    ids=[
        "connect first",
        "then drop",
        "settled",
        "idle cell",
        "weak idle cell",
        "alone",
        "drop before a try",
    ],
)
def test_cell_rules(observations, of_strongest, of_spare):
    assert strongest_cell(None, observations) == {0: of_strongest}
    assert spare_cells(None, observations) == {0: of_spare}


@pytest.mark.parametrize("name", ["cologne", "cells"])
def test_neighbours_face_the_same_problem(name):
    alone, together = (
        as_dict(build_config(FOLDER.parent / "simulators" / f"{file}.yaml"))["environment"]
        for file in (name, f"{name}_neighbours")
    )
    assert {key: together[key] for key in alone} == alone


@pytest.fixture
def script(monkeypatch):
    monkeypatch.setattr(sys, "path", [str(FOLDER), *sys.path])
    return importlib.import_module("simulator_examples")


def test_lead_counts_the_noise_of_seeds_and_of_episodes(script):
    by_seed = np.array([[1.0, 1.0], [2.0, 2.0], [3.0, 3.0]])
    assert script.lead(by_seed) == script.lead(by_seed.T) == "+2 ± 2.5: no lead"  # 4.30 / sqrt(3)
    assert script.lead(by_seed + 1) == "+3 ± 2.5: win"
    assert script.lead(-by_seed - 1) == "-3 ± 2.5: loss"


def test_tables_treat_a_lower_delay_as_better(script):
    def runs(delay):
        return [{"scores": [delay] * 2, "untrained": [900], "steps": 360, "cpu_seconds": 60}] * 2

    rules = {"random": [150], "greedy": [20, 20]}
    results = {"rules": [rules], "cologne": runs(19), "cologne_neighbours": runs(22)}
    arguments = "cologne", results, ScoreMetric("delay", "min")
    alone, together = script.result_rows(*arguments)
    assert "| 21: met |" in alone
    assert "| 21: missed |" in together
    assert script.rival_rows(*arguments)[0] == "| cologne | greedy | 20 | +1 ± 0: win | -2 ± 0: loss |"
