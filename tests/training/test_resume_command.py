"""The command that continues a run, and the number of workers that a run announces."""

import shlex
from contextlib import closing
from pathlib import Path

import pytest

from camac_dra.config.config_loader import build_config
from camac_dra.reporting.progress import Display
from camac_dra.training.algorithm import make_algorithm
from camac_dra.training.persistence.run_directory import RunDirectory
from camac_dra.training.resume_command import resume_command, without_cluster
from camac_dra.training.training_loop import TrainingLoop
from camac_dra.utils.job_paths import JOB_CONFIG_VARIABLE

ADDRESS = "127.0.0.1:6379"


def words(command: str) -> list[str]:
    return shlex.split(command)[3:]


def test_the_address_is_kept_unless_the_cluster_is_lost(tmp_path: Path) -> None:
    config = build_config("test", {"training.output_dir": str(tmp_path / "Ann's runs")})
    with closing(RunDirectory.create(config)) as run:
        command = TrainingLoop(config, make_algorithm(config), run, Display(), ADDRESS).resume_command
    assert words(command) == ["resume", str(run.path), "--address", ADDRESS]
    assert words(without_cluster(command, config.training)) == ["resume", str(run.path)]


@pytest.mark.parametrize("typed", [["--address", "auto"], ["--address=auto"]])
def test_a_repeated_command_gets_no_second_address(typed: list[str]) -> None:
    assert words(resume_command(typed, "auto")) == typed


def test_a_job_resumes_on_whichever_cluster_runs_the_command(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(JOB_CONFIG_VARIABLE, "{}")
    monkeypatch.setenv("RAY_ADDRESS", ADDRESS)
    assert words(resume_command(["resume", "run"], ADDRESS)) == ["resume", "run", "--address", "auto"]


@pytest.mark.parametrize(("started", "text"), [(3, "3 workers, "), (1, "3 workers (1 started so far), ")])
def test_the_title_counts_the_workers_that_have_started(started: int, text: str) -> None:
    config = build_config("test")
    algorithm = make_algorithm(config)
    algorithm.workers = lambda: [object()] * started
    assert (
        text
        in TrainingLoop(config.with_value("training.num_workers", 3), algorithm, None, Display())._title()
    )
