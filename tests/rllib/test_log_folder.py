"""Algorithms leave no folder in ``~/ray_results`` unless a program asks for one."""

from pathlib import Path
from typing import Any

import pytest
from ray.rllib.algorithms.algorithm import Algorithm

from camac_dra.config.config_loader import build_config
from camac_dra.training.algorithm import make_algorithm
from tests.rllib.small import PROBLEM, small

pytestmark = [
    pytest.mark.slow,
    pytest.mark.filterwarnings("ignore:.*Overriding environment rllib-multi-agent-env"),
    pytest.mark.filterwarnings("ignore::DeprecationWarning"),  # RLlib's own
]


@pytest.fixture
def ray_results(ray_cluster: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    folder = tmp_path / "ray_results"
    monkeypatch.setattr("ray.tune.trainable.trainable.DEFAULT_STORAGE_PATH", str(folder))
    return folder


def test_a_run_with_one_of_rllibs_own_algorithms_creates_none(ray_results: Path) -> None:
    settings = {"environment": PROBLEM, "training": {"trainer": "rllib", "algorithm": "DQN"}}
    make_algorithm(build_config(settings)).stop()
    assert not ray_results.exists()


def test_a_restored_algorithm_creates_its_folder_on_request(ray_results: Path, tmp_path: Path) -> None:
    algorithm = small("PPOArrays").build_algo()
    algorithm.save_to_path(tmp_path / "saved")
    algorithm.stop()
    restored = Algorithm.from_checkpoint(str(tmp_path / "saved"))
    restored.stop()
    assert not ray_results.exists()
    folders = {Path(restored.logdir), Path(restored.logdir)}
    assert folders == set(ray_results.iterdir())
    assert len(folders) == 1
