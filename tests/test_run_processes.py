"""The command line in subprocesses: whole jobs, signals, ``kill -9``, and a full disk."""

import json
import os
import re
import resource
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from camac_dra.config.config_loader import as_yaml, build_config
from camac_dra.models.checkpoints import read_checkpoint
from camac_dra.reporting.progress import Display
from camac_dra.run import main
from tests.training.small_runs import SignalAfter, assert_same_training, metrics_of

TIMEOUT = 240.0  # per command, long enough for the slowest machine
TINY = {
    "environment.max_episode_length": "5",
    "training.num_envs": "2",
    "training.fragment_length": "5",
    "training.num_episodes": "4",
    "training.evaluation_episodes": "1",
}


@pytest.fixture
def small(root: Path) -> str:
    return str(root / "rllib_configs" / "test.yaml")


def settings(values: dict[str, str]) -> list[str]:
    return [token for name, value in values.items() for token in (f"--{name}", value)]


def process_env(root: Path) -> dict[str, str]:
    return {**os.environ, "PYTHONPATH": str(root)}


def run_in_a_process(folder: Path, process_env: dict[str, str], *arguments: str) -> Any:
    """Run the command line in a subprocess, and assert that it leaves Ray stopped."""
    script = (
        "import sys; from camac_dra.run import main; code = main(sys.argv[1:]);"
        "assert 'ray' not in sys.modules or not sys.modules['ray'].is_initialized(); sys.exit(code)"
    )
    result = subprocess.run(
        [sys.executable, "-c", script, *arguments],
        cwd=folder,
        env=process_env,
        capture_output=True,
        text=True,
        timeout=TIMEOUT,
    )
    assert result.returncode == 0, result.stderr
    assert "Traceback" not in result.stderr
    return result


@pytest.mark.slow
def test_training_prints_a_comparison_with_heuristics_and_the_paths_of_its_results(
    root: Path, tmp_path: Path
) -> None:
    """Runs in a folder without configuration files, like an installed package."""
    result = run_in_a_process(tmp_path, process_env(root), "--training.name", "mine", *settings(TINY))
    out = result.stdout
    for name in ("trained", "random", "greedy", "fair_share", "myopic", "receding_horizon"):
        assert re.search(rf"^ +{name} ", out, re.MULTILINE), out
    assert "The optimum is" in out
    run_path = Path("runs") / "mine"
    assert f"Run:         {run_path} (all metrics: comparison.json)\n" in out
    assert f"--logdir {run_path}\n" in out
    assert re.search(rf"Best policy: {run_path}/checkpoints/iteration_00000\d\n", out)
    assert f"evaluate --checkpoint {run_path}\n" in out
    assert "100.0%" in result.stderr
    assert "WARNING" not in result.stderr
    written = {
        path.name for path in (tmp_path / run_path).iterdir() if not path.name.startswith(("events", "."))
    }
    (reference,) = (tmp_path / run_path).glob("best_rule_*")
    assert written == {
        reference.name,
        "checkpoints",
        "comparison.json",
        "comparison.txt",
        "config.yaml",
        "episode.csv",
        "metrics.json",
        "pictures",
        "provenance.json",
        "report.html",
    }
    assert {path.name for path in tmp_path.iterdir()} == {"runs"}
    metrics = json.loads((tmp_path / run_path / "metrics.json").read_text())
    assert metrics["status"] == "complete"
    evaluation = metrics["evaluation"]
    assert {"avg_reward", "std_reward", "success_rate", "share_of_oracle", "checkpoint"} <= evaluation.keys()
    assert (tmp_path / run_path / "comparison.txt").read_text() in out


KILLED = """
import signal, sys
from camac_dra.config.config_loader import as_yaml, build_config
from tests.training.small_runs import SignalAfter, train
train(build_config(sys.argv[1]), SignalAfter(5, signal.SIGKILL))
"""


@pytest.mark.slow
def test_killed_run_resumes_bit_exactly(root: Path, tmp_path: Path) -> None:
    """After ``kill -9``, the metrics, weights, optimisers, environments and generators match exactly."""
    iterations = 8
    options = {
        "training.num_episodes": 4 * iterations,
        "training.checkpoint_interval": 2,
        "training.evaluation_interval": 4,
        "training.output_dir": str(tmp_path),
    }
    small = root / "rllib_configs" / "test.yaml"
    (tmp_path / "killed.yaml").write_text(
        as_yaml(build_config(small, {**options, "training.name": "killed"}))
    )
    process = subprocess.run(
        [sys.executable, "-c", KILLED, str(tmp_path / "killed.yaml")],
        env={**process_env(root), "PYTHONHASHSEED": "7"},
        capture_output=True,
        text=True,
        timeout=TIMEOUT,
    )
    assert process.returncode == -signal.SIGKILL, process.stderr
    killed = tmp_path / "killed"
    whole = tmp_path / "whole"
    assert len(metrics_of(killed)["curves"]["iteration"]) < iterations
    assert main(["resume", str(killed), "--quiet"]) == 0
    overrides = settings({name: str(value) for name, value in options.items()})
    assert main(["--config", str(small), "--quiet", "--training.name", "whole", *overrides]) == 0
    assert_same_training(killed, whole)
    assert metrics_of(killed)["curves"]["iteration"] == list(range(1, iterations + 1))
    rows = [json.loads((path / "comparison.json").read_text())["rows"] for path in (killed, whole)]
    assert [row["measures"] for row in rows[0]] == [row["measures"] for row in rows[1]]


@pytest.mark.slow
@pytest.mark.usefixtures("hangup_not_ignored")
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_run_saves_a_checkpoint_and_exits_cleanly_on_a_signal(
    tmp_path: Path,
    small: str,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    number: int,
) -> None:
    display = SignalAfter(2, number)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("camac_dra.reporting.progress.make_display", lambda quiet: display)
    code = main(["--config", small, "--training.num_episodes", "100000", "--training.name", "r"])
    assert code == 128 + number
    assert "Stopping in a few seconds, with a checkpoint" in "\n".join(display.said)
    metrics = json.loads(Path("runs/r/metrics.json").read_text())
    latest = sorted(Path("runs/r/checkpoints").iterdir())[-1]
    assert metrics["status"] == "interrupted"
    assert read_checkpoint(latest).iteration == metrics["curves"]["iteration"][-1]
    output = capsys.readouterr().out
    assert f"Stopped with a checkpoint in {latest}" in output
    assert "camac_dra.run resume runs/r" in output


@pytest.mark.slow
def test_module_with_options_trains_instead_of_running_the_main_job(root: Path, tmp_path: Path) -> None:
    options = settings(TINY | {"training.evaluation_time_limit": "0", "training.report": "false"})
    done = subprocess.run(
        [sys.executable, "-m", "camac_dra.run", "--training.name", "mine", *options],
        cwd=tmp_path,
        env=process_env(root),
        capture_output=True,
        text=True,
        timeout=TIMEOUT,
    )
    assert done.returncode == 0, done.stderr
    assert "Best policy: runs/mine/" in done.stdout


@pytest.mark.slow
def test_console_script_imports_modules_from_the_current_folder(root: Path, tmp_path: Path) -> None:
    (tmp_path / "rewards.py").write_text("def even(agent_id, allocation, resources):\n    return 1.0\n")
    (tmp_path / "mine.yaml").write_text("environment: {reward_fn: rewards.even}\n")
    program = "import sys; from camac_dra.run import command; sys.exit(command())"
    done = subprocess.run(
        [sys.executable, "-P", "-c", program, "validate", "mine.yaml"],  # -P: as an installed program
        cwd=tmp_path,
        env={**os.environ, "PYTHONPATH": str(root)},
        capture_output=True,
        text=True,
    )
    assert (done.returncode, done.stdout) == (0, "mine.yaml: valid\n"), done.stderr


@pytest.mark.slow
def test_ctrl_c_during_imports_exits_silently(root: Path, tmp_path: Path) -> None:
    (tmp_path / "numpy.py").write_text("import os, signal\nos.kill(os.getpid(), signal.SIGINT)")
    done = subprocess.run(
        [sys.executable, "-m", "camac_dra.run", "doctor"],
        cwd=tmp_path,
        env={**os.environ, "PYTHONPATH": f"{tmp_path}{os.pathsep}{root}"},
        capture_output=True,
        text=True,
    )
    assert (done.returncode, done.stderr) == (-signal.SIGINT, "")


class FullDisk(Display):
    """Simulates a full disk from the third iteration on, by limiting the file size."""

    def __init__(self) -> None:
        super().__init__()
        self._shown = 0

    def update(self, done: int, rate: float, seconds_left: float, remark: str) -> None:
        self._shown += 1
        if self._shown == 3:
            resource.setrlimit(resource.RLIMIT_FSIZE, (4096, resource.getrlimit(resource.RLIMIT_FSIZE)[1]))


@pytest.mark.slow
def test_run_on_a_full_disk_reports_an_error_and_keeps_the_last_checkpoint(
    tmp_path: Path, small: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("camac_dra.reporting.progress.make_display", lambda quiet: FullDisk())
    before = resource.getrlimit(resource.RLIMIT_FSIZE)
    try:
        output_options = ["--training.name", "r", "--training.output_dir", str(tmp_path), "--quiet"]
        code = main(["--config", small, "--training.num_episodes", "100000", *output_options])
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, before)
    assert code == 2
    assert re.search(r"^error: .*cannot be written, the disk is full", capsys.readouterr().err, re.MULTILINE)
    checkpoints = sorted((tmp_path / "r" / "checkpoints").iterdir())
    assert [path.name for path in checkpoints if path.name.startswith(".")] == []
    read_checkpoint(checkpoints[-1])


@pytest.mark.slow
def test_num_workers_option_starts_ray_without_writing_a_token_file(
    root: Path, tmp_path: Path, small: str
) -> None:
    others = {name: value for name, value in process_env(root).items() if not name.startswith("RAY_A")}
    few = ["--training.num_episodes", "8", "--training.evaluation_time_limit", "0", "--training.name", "r"]
    result = run_in_a_process(
        tmp_path, {**others, "HOME": str(tmp_path)}, "--config", small, "--num_workers", "1", *few
    )
    assert "in one worker" in result.stderr
    assert "This run was too short to gain from workers" in result.stderr
    metrics = json.loads((tmp_path / "runs" / "r" / "metrics.json").read_text())
    assert metrics["curves"]["env_steps"] == [80, 160]
    token = tmp_path / ".ray"
    assert not token.exists(), "a token file could be read by other users, and changes how clusters start"


@pytest.mark.slow
def test_training_in_one_process_loads_neither_ray_nor_pandas(root: Path, tmp_path: Path) -> None:
    """Each of these libraries would add a quarter of a second to every start."""
    program = """
import sys
from camac_dra import run
from camac_dra.training import experiment
if early := {"networkx", "scipy.sparse"} & sys.modules.keys():  # only baselines and reports need them
    sys.exit(" ".join(early))
code = run.main(["--config", "test", "--training.report", "false", "--training.output_dir", sys.argv[1]])
sys.exit(code or " ".join({"ray", "pandas"} & sys.modules.keys()) or 0)
"""
    command = [sys.executable, "-c", program, str(tmp_path)]
    result = subprocess.run(command, cwd=root, capture_output=True, text=True, timeout=120)
    assert result.returncode == 0, result.stderr
