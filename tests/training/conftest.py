"""Fixtures for the small runs that several test files share."""

import shutil
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import Config

EPISODES = 24  # 6 iterations of 4 episodes each


@pytest.fixture
def small(root: Path, tmp_path: Path) -> Any:
    """Return a factory for small configurations that write to the test's folder, for any algorithm."""

    def make(**overrides: Any) -> Config:
        values = {"training.num_episodes": EPISODES, "training.output_dir": str(tmp_path / "runs")}
        dotted = {name.replace("__", "."): value for name, value in overrides.items()}
        return build_config(root / "rllib_configs" / "test.yaml", {**values, **dotted}, refuse_unused="none")

    return make


@pytest.fixture
def tiny(small: Any) -> Any:
    """Return a factory like `small`, with the settings `small_runs.SHORT_EPISODES`."""
    from tests.training.small_runs import SHORT_EPISODES  # loads torch

    return partial(small, **SHORT_EPISODES)


@pytest.fixture(scope="session")
def finished_once(root: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("finished")
    values = {"training.num_episodes": EPISODES, "training.output_dir": str(folder)}
    from camac_dra.training.training_loop import Status  # RLlib takes seconds to load
    from tests.training.small_runs import train

    status, run = train(build_config(root / "rllib_configs" / "test.yaml", values))
    assert status is Status.COMPLETE
    return run


@pytest.fixture
def finished(finished_once: Path, tmp_path: Path) -> Path:
    """Return a copy of a finished run's folder, which the test may modify."""
    return Path(shutil.copytree(finished_once, tmp_path / "runs" / "finished"))


@pytest.fixture
def make() -> Any:
    """Return a factory for small algorithms; see `small_algorithms.algorithm_factory`."""
    from tests.training.small_algorithms import algorithm_factory  # RLlib takes seconds to load

    yield from algorithm_factory()
