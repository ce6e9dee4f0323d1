"""Without arguments, every entry point starts the main job. ``test_talking_shop.py`` trains it."""

import argparse
import runpy
import signal
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from camac_dra import run
from camac_dra.cluster import ray_internals


@pytest.fixture
def trainings(monkeypatch: pytest.MonkeyPatch) -> list[tuple[str, bool]]:
    """Clear the arguments, and record each training's ``--config`` and ``--deploy`` instead of running it."""
    started = []

    def record(options: argparse.Namespace, overrides: dict[str, object]) -> int:
        started.append((options.config, options.deploy))
        return 0

    monkeypatch.setitem(run.COMMANDS, "train", replace(run.COMMANDS["train"], run=record))
    monkeypatch.setattr(sys, "argv", ["camac-dra"])
    monkeypatch.setattr(sys, "path", sys.path.copy())  # the command adds its folder
    return started


def test_command_without_arguments_trains_and_deploys_the_talking_shop(
    trainings: list[tuple[str, bool]],
) -> None:
    ctrl_c = signal.getsignal(signal.SIGINT)
    try:
        assert run.command() == 0
    finally:
        signal.signal(signal.SIGINT, ctrl_c)
    assert trainings == [("talking_shop", True)]


def test_cluster_script_without_arguments_passes_on_the_main_job(
    trainings: list[tuple[str, bool]], root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("RAY_ADDRESS", raising=False)
    monkeypatch.setattr(ray_internals, "saved_address", lambda: None)
    with pytest.raises(SystemExit, match="0"):
        runpy.run_path(str(root / "experiments" / "train.py"), run_name="__main__")
    assert trainings == [("talking_shop", True)]
    assert sys.argv[1:] == list(run.MAIN_JOB), "a cluster's --address is added to these"
