"""The command line: results, exit codes, messages, and no partial output."""

import io
import json
import os
import re
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from camac_dra.cli import doctor
from camac_dra.cli.doctor import Check
from camac_dra.cli.output import curves_command
from camac_dra.config.config_file import parse_yaml
from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import Config
from camac_dra.models import load_policy
from camac_dra.run import main
from camac_dra.tables.file_handler import FileHandler
from camac_dra.training.experiment import Experiment
from tests.training.small_runs import metrics_of


@pytest.fixture(autouse=True)
def _restore_environment() -> Iterator[None]:
    """Restore the environment variables that commands set."""
    with pytest.MonkeyPatch.context() as patch:  # the fixture would turn off the shared baselines
        for name in ("RAY_ENABLE_AUTO_CONNECT", "RAY_USAGE_STATS_ENABLED"):
            patch.setenv(name, os.environ.get(name, "0"))
        yield


@pytest.fixture
def small(root: Path) -> str:
    return str(root / "rllib_configs" / "test.yaml")


# Training


@pytest.fixture
def config_of(monkeypatch: pytest.MonkeyPatch) -> Callable[..., Config]:
    """Return a function that captures the configuration a command would train with."""

    class Started(Exception):  # noqa: N818
        pass

    def start(config: Config, options: Any) -> None:
        raise Started(config)

    def begin(*arguments: str) -> Config:
        with pytest.raises(Started, match="environment") as begun:
            main(list(arguments))
        return begun.value.args[0]

    monkeypatch.setattr(Experiment, "start", start)
    return begin


def test_train_without_options_uses_the_default_configuration(config_of: Callable[..., Config]) -> None:
    assert config_of("train") == build_config()


@pytest.mark.parametrize(
    "flags",
    [
        "--environment.num_agents 20 --training.num_episodes 200",
        "--training.batch_size 16",
        "--training.replay_buffer_size 50000",
        "--environment.num_agents 5",
        "--num_workers 4",
        "--model.learning_rate 0.0005",
        "--training.epsilon_decay 0.999",
        "--coordination.message_timeout 10.0",
        "--environment.reward_function hybrid",
        "--model.type attention",
        "--model.type sac",
        "--model.action_size 5",
    ],
)
def test_command_line_flags_from_the_specification_override_the_default_config(
    root: Path, flags: str, config_of: Callable[..., Config]
) -> None:
    config = config_of("--config", str(root / "rllib_configs" / "default.yaml"), *flags.split())
    name, value = flags.removeprefix("--").split()[:2]
    path = name if "." in name else f"training.{name}"
    if path not in ("training.replay_buffer_size", "training.epsilon_decay"):  # have no effect on PPO
        assert config.value_at(path) == parse_yaml(value, "")


@pytest.fixture(scope="module")
def finished(root: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the folder of a run of the small problem."""
    folder = tmp_path_factory.mktemp("finished")
    arguments = ["--config", str(root / "rllib_configs" / "test.yaml"), "--training.name", "run", "--quiet"]
    assert main([*arguments, "--training.output_dir", str(folder)]) == 0
    return folder / "run"


@pytest.mark.slow
def test_evaluate_reproduces_the_final_training_metrics(
    finished: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    target = tmp_path / "figures.json"
    assert main(["evaluate", "--checkpoint", str(finished), "--json", str(target), "--quiet"]) == 0
    again = json.loads(target.read_text())
    before = json.loads((finished / "comparison.json").read_text())
    assert [row["measures"] for row in again["rows"]] == [row["measures"] for row in before["rows"]]
    assert (again["optimum"], again["seed"]) == (before["optimum"], before["seed"])
    captured = capsys.readouterr()
    assert captured.out == (finished / "comparison.txt").read_text()
    assert captured.err == ""


@pytest.mark.slow
def test_tables_print_on_an_ascii_terminal(finished: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "stdout", io.TextIOWrapper(io.BytesIO(), encoding="ascii"))
    assert main(["evaluate", "--checkpoint", str(finished), "--heuristics", "none"]) == 0
    written = sys.stdout.buffer.getvalue().decode("ascii")  # type: ignore[attr-defined]
    assert re.search(r"\n -+\n trained ", written)
    assert "\u2500" in (finished / "comparison.txt").read_text(encoding="utf-8"), "files keep Unicode"


@pytest.mark.slow
def test_tilde_expands_to_the_home_folder(
    finished: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / "runs").symlink_to(finished.parent)
    command = "evaluate --checkpoint=~/runs/run --heuristics none --json=~/a.json --record=~/b.hdf5"
    assert main(command.split()) == 0
    assert {"a.json", "b.hdf5"} <= {path.name for path in tmp_path.iterdir()}
    capsys.readouterr()
    for words in ("resume ~/x", "--config=~/x.yaml", "benchmark --scenarios=cloud,~/x.yaml", "init ~/x.csv"):
        assert main([*words.split()]) == 2
        assert f"{tmp_path}/x" in capsys.readouterr().err


@pytest.mark.slow
def test_record_option_escapes_slashes_in_agent_names(root: Path, tmp_path: Path) -> None:
    target = tmp_path / "trajectories.hdf5"
    names = ("--environment.agent_names", "[ml, ml/train, <b>web</b>]")
    arguments = ["--config", str(root / "rllib_configs" / "test.yaml"), "--training.name", "run", "--quiet"]
    short = ("--training.num_episodes", "1", "--training.report", "false")
    assert main([*arguments, "--training.output_dir", str(tmp_path), *names, *short]) == 0
    command = ["evaluate", "--checkpoint", str(tmp_path / "run"), "--episodes", "1", "--heuristics", "none"]
    assert main([*command, "--record", str(target)]) == 0
    assert {"/actions/ml", "/actions/ml%2Ftrain", "/actions/<b>web<%2Fb>"} <= set(FileHandler.load(target))


@pytest.mark.slow
def test_record_option_saves_observations_and_actions(finished: Path, tmp_path: Path) -> None:
    target = tmp_path / "trajectories.hdf5"
    arguments = ["evaluate", "--checkpoint", str(finished), "--episodes", "3", "--heuristics", "none"]
    assert main([*arguments, "--record", str(target), "--action_mode", "most_likely"]) == 0
    arrays = FileHandler.load(target)
    parts = ("trajectories", "actions", "episodes")
    assert set(arrays) == {f"/{part}/agent_{number}" for part in parts for number in range(3)}
    states = arrays["/trajectories/agent_1"]
    actions = arrays["/actions/agent_1"]
    assert (states.dtype, actions.dtype) == (np.float32, np.int32)
    assert (len(states), states.ndim, len(actions)) == (3 * 20, 2, 3 * 20)
    np.testing.assert_array_equal(arrays["/episodes/agent_1"], np.repeat(np.arange(3), 20))
    policy = load_policy(finished)
    chosen = policy.act(states[25], action_mode="most_likely")
    np.testing.assert_array_equal(chosen, actions[25])
    assert main([*arguments, "--record", "trajectories.txt"]) == 2


@pytest.mark.slow
def test_evaluate_accepts_episode_seed_heuristic_and_config_options(
    finished: Path, tmp_path: Path, small: str, capsys: pytest.CaptureFixture[str]
) -> None:
    target = tmp_path / "figures.json"
    arguments = ["evaluate", "--checkpoint", str(finished / "checkpoints" / "iteration_000004")]
    arguments += [
        "--episodes",
        "3",
        "--seed",
        "7",
        "--heuristics",
        "greedy, fair_share",
        "--json",
        str(target),
    ]
    assert main(arguments) == 0
    plain = json.loads(target.read_text())
    assert [row["name"] for row in plain["rows"]] == ["trained", "greedy", "fair_share", "untrained"]
    assert (plain["num_episodes"], plain["seed"]) == (3, 7)
    assert main([*arguments, "--config", small, "--environment.contention", "0"]) == 0
    uncontended = json.loads(target.read_text())
    assert uncontended["rows"][1]["measures"]["served"] > plain["rows"][1]["measures"]["served"]
    assert "3 held-out episodes, seed 7" in capsys.readouterr().out


@pytest.mark.slow
def test_evaluate_can_skip_the_heuristics(finished: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["evaluate", "--checkpoint", str(finished), "--heuristics", "none"]) == 0
    assert "greedy" not in capsys.readouterr().out


@pytest.fixture
def stations(tmp_path: Path) -> str:
    """Return a configuration with two charging stations and one training episode."""
    rows = ["station_id,arrival,departure,amount,estimated_departure"]
    rows += [f"{name},2019-07-01T00:00:00Z,2019-07-01T06:00:00Z,4.0,2019-07-01T05:00:00Z" for name in "ab"]
    (tmp_path / "sessions.csv").write_text("\n".join(rows) + "\n")
    sessions = {"sessions": str(tmp_path / "sessions.csv"), "slot_minutes": 60.0}
    config = {
        "environment": {
            "num_agents": 2,
            "num_resources": 1,
            "resource_limits": {"power": 2.0},
            "max_episode_length": 8,
            "dynamics": {"kind": "sessions", "sessions": sessions},
        },
        "training": {
            "num_episodes": 1,
            "num_envs": 1,
            "fragment_length": 8,
            "evaluation_episodes": 1,
            "report": False,
            "output_dir": str(tmp_path),
            "name": "run",
        },
    }
    (tmp_path / "stations.json").write_text(json.dumps(config))
    return str(tmp_path / "stations.json")


@pytest.mark.slow
def test_charging_heuristics_can_be_selected_by_name(
    stations: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["--config", stations]) == 0
    captured_output = capsys.readouterr()
    assert "a unit costs 0, and all agents count the same" in captured_output.err
    assert "earliest_deadline" in captured_output.out  # the end of training compares with them, too
    arguments = ["evaluate", "--checkpoint", str(tmp_path / "run"), "--json", str(tmp_path / "figures.json")]
    assert main([*arguments, "--heuristics", "least_laxity,greedy"]) == 0
    rows = json.loads((tmp_path / "figures.json").read_text())["rows"]
    assert [row["name"] for row in rows] == ["trained", "least_laxity", "greedy", "untrained"]
    assert rows[1]["measures"]["lost_share"] == pytest.approx(0.0)
    assert main([*arguments, "--heuristics", "market_planner"]) == 2
    assert "cannot use 'market_planner', which needs the daily cycle" in capsys.readouterr().err


@pytest.mark.slow
def test_charging_heuristic_is_rejected_for_a_non_charging_environment(
    finished: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["evaluate", "--checkpoint", str(finished), "--heuristics", "greedy,least_laxity"]) == 2
    message = capsys.readouterr().err
    assert "heuristics that support this environment (random, greedy" in message
    assert "cannot use 'least_laxity'" in message
    assert main(["evaluate", "--checkpoint", str(finished), "--heuristics", "gredy"]) == 2
    assert "Did you mean 'greedy'?" in capsys.readouterr().err


@pytest.mark.slow
def test_training_repeats_no_result_and_says_what_to_run_next(
    tmp_path: Path, small: str, capsys: pytest.CaptureFixture[str]
) -> None:
    arguments = ["--config", small, "--training.output_dir", str(tmp_path), "--training.name", "r"]
    assert main([*arguments, "--training.num_episodes", "1"]) == 0
    captured = capsys.readouterr()
    assert "Training is complete after 1 iteration.\n" in captured.err
    lines = list(filter(None, captured.out.splitlines()))
    assert len(set(lines)) == len(lines)
    for command in ("evaluate", "deploy"):
        assert f" -m camac_dra.run {command} --checkpoint {tmp_path / 'r'}\n" in captured.out


@pytest.mark.slow
def test_resume_extends_a_finished_run(
    root: Path, tmp_path: Path, small: str, capsys: pytest.CaptureFixture[str]
) -> None:
    arguments = ["--config", small, "--training.output_dir", str(tmp_path), "--training.name", "r", "--quiet"]
    assert main(arguments) == 0
    assert main(["resume", str(tmp_path / "r"), "--training.num_episodes", "24", "--quiet"]) == 0
    captured = capsys.readouterr()
    assert captured.err == ""
    assert metrics_of(tmp_path / "r")["curves"]["iteration"] == [1, 2, 3, 4, 5, 6]


def test_diverged_training_fails_with_an_error_that_names_the_last_good_checkpoint(
    tmp_path: Path, small: str, capsys: pytest.CaptureFixture[str]
) -> None:
    arguments = ["--config", small, "--training.output_dir", str(tmp_path), "--quiet"]
    code = main([*arguments, "--model.learning_rate", "1e30", "--model.activation", "relu"])
    captured = capsys.readouterr()
    assert code == 1
    assert re.search(
        r"error: training diverged in iteration 1: .*last good checkpoint is .*_000000", captured.err
    )
    assert captured.out == ""


# Bad input


def corrupted(finished: Path, folder: Path, name: str, change: Callable[[bytes], bytes]) -> str:
    """Copy the last checkpoint with one file changed."""
    source = finished / "checkpoints" / "iteration_000004"
    target = folder / "copy"
    target.mkdir()
    for path in source.iterdir():
        data = path.read_bytes()
        (target / path.name).write_bytes(change(data) if path.name == name else data)
    return str(target)


@pytest.mark.slow
@pytest.mark.parametrize("subcommand", ["resume", "evaluate"])
@pytest.mark.parametrize(
    ("name", "change", "message"),
    [
        ("model_weights.pt", lambda data: data[:-10], "model_weights.pt: is damaged: its SHA-256"),
        (
            "manifest.json",
            lambda data: data.replace(b'"version": 4', b'"version": 5'),
            "Expected format 'camac-dra checkpoint', version 1, 3 or 4",
        ),
        ("manifest.json", lambda data: data.replace(b'"cpu"', b'"oil"'), "belongs to another environment"),
        ("manifest.json", lambda data: b"{}", "manifest.json is foreign or damaged"),
    ],
)
def test_bad_checkpoint_is_rejected_without_writing_files(
    finished: Path,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    subcommand: str,
    name: str,
    change: Callable[[bytes], bytes],
    message: str,
) -> None:
    monkeypatch.chdir(tmp_path)
    path = corrupted(finished, tmp_path, name, change)
    arguments = ["resume", path, "--quiet"] if subcommand == "resume" else ["evaluate", "--checkpoint", path]
    capsys.readouterr()
    assert main(arguments) == 2
    captured = capsys.readouterr()
    assert re.search(f"^error: .*{message}", captured.err), captured.err
    assert captured.out == ""
    assert [path.name for path in tmp_path.iterdir()] == ["copy"]


@pytest.mark.slow
def test_evaluate_rejects_an_incompatible_environment(
    finished: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    changes = ["--environment.num_agents", "4", "--environment.action_size", "7"]
    assert main(["evaluate", "--checkpoint", str(finished), *changes]) == 2
    assert "belongs to another environment: agents: 3" in capsys.readouterr().err


@pytest.mark.slow
def test_evaluate_rejects_more_episodes_than_fit_in_memory(
    finished: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["evaluate", "--checkpoint", str(finished), "--episodes", "1000000000"]) == 2
    assert "training.evaluation_episodes 1000000000: the run is too large" in capsys.readouterr().err


@pytest.mark.slow
def test_shared_policy_can_be_evaluated_with_more_agents(
    finished: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    few = ["--environment.num_agents", "4", "--episodes", "2", "--heuristics", "fair_share"]
    assert main(["evaluate", "--checkpoint", str(finished), *few]) == 0
    assert "trained" in capsys.readouterr().out


# The other commands


def test_validate_accepts_a_valid_configuration(small: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["validate", small]) == 0
    assert capsys.readouterr().out == f"{small}: valid\n"


@pytest.mark.parametrize(("status", "code"), [(doctor.Severity.OK, 0), (doctor.Severity.FAILURE, 1)])
def test_doctor_prints_its_checks_and_sets_the_exit_code(
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    small: str,
    status: doctor.Severity,
    code: int,
) -> None:
    checked = []

    def examine(config: Any) -> list[Check]:
        checked.append(config)
        return [Check("memory", status, "4 GiB", "buy some")]

    monkeypatch.setattr(doctor, "run_doctor", examine)
    assert main(["doctor", "--config", small, "--num_workers", "3"]) == code
    assert "buy some" in capsys.readouterr().out
    assert (checked[0].environment.num_agents, checked[0].training.num_workers) == (3, 3)


@pytest.mark.parametrize("arguments", [["--help"], ["train", "--help"], ["--version"]])
def test_help_and_version_are_printed(arguments: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit, match="0"):
        main(arguments)
    assert re.search("usage: python -m camac_dra.run|camac-dra 0", capsys.readouterr().out)


def test_tensorboard_command_is_printed_with_shell_quoting_and_a_relative_python_path(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "executable", str(tmp_path / "venv" / "bin" / "python"))
    assert curves_command(Path("r")) == f"{tmp_path}/venv/bin/python -m tensorboard.main --logdir r"
    monkeypatch.chdir(tmp_path)
    assert curves_command(Path("my run")) == "venv/bin/python -m tensorboard.main --logdir 'my run'"
