"""A small end-to-end hyperparameter search, and resuming searches and trials."""

import csv
import importlib.util
import itertools
import json
import os
import signal
import subprocess
import sys
import warnings
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import pytest

from camac_dra.config.config_loader import as_yaml, build_config
from camac_dra.training.studies import search
from camac_dra.training.studies.search import Search, read_space, run_trial
from camac_dra.utils.errors import CheckpointError, ConfigurationError, OutputError
from tests.training.small_runs import metrics_of
from tests.training.stores import stores

SPACE = "model.learning_rate: {grid: [1e-3, 3e-3]}\ntraining.num_epochs: {randint: [1, 2]}\n"


@pytest.fixture
def space(tmp_path: Path, small: Any) -> dict[str, Any]:
    path = tmp_path / "space.yaml"
    path.write_text(SPACE)
    return read_space(path, small())


@pytest.mark.ray
@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::DeprecationWarning")
@pytest.mark.filterwarnings("ignore::FutureWarning")
def test_search_ranks_trials_and_writes_the_best_configuration(
    ray_cluster: Any, tiny: Any, space: dict[str, Any], tmp_path: Path
) -> None:
    folder = tmp_path / "search"
    config = tiny(training__num_episodes=16)
    result = Search(config, space, folder, samples=1).run(resume=False)
    assert sorted(trial.settings["model.learning_rate"] for trial in result) == [1e-3, 3e-3]
    assert all(trial.env_steps > 0 for trial in result)
    scores = [trial.score for trial in result]
    assert scores == sorted(scores, reverse=True)
    rows = list(csv.DictReader((folder / "results.csv").read_text().splitlines()))
    assert [row["trial"] for row in rows] == [trial.name for trial in result]
    best = build_config(folder / "best.yaml")
    assert best.model.learning_rate == result[0].settings["model.learning_rate"]
    assert best.training.name is None
    assert best.training.output_dir == config.training.output_dir
    with pytest.raises(ConfigurationError, match=r"--output: .* already contains a search"):
        Search(config, space, folder, samples=1).run(resume=False)
    assert Search(config, space, folder, samples=1).run(resume=True) == result


@pytest.mark.slow
def test_search_counts_as_interrupted_when_trials_are_left_unfinished(
    small: Any, space: dict[str, Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After Ctrl-C, ``Tuner.fit`` returns as if all trials had run."""

    def fit() -> list[Any]:
        (tmp_path / "tune").mkdir()
        for name in ("first", "second"):
            (run := tmp_path / "trials" / name).mkdir(parents=True)
            (run / "config.yaml").write_text(as_yaml(small()))
            (run / "metrics.json").write_text('{"status": "training", "evaluations": []}')
        (tmp_path / "trials" / "just_created").mkdir()
        (tmp_path / "trials" / ".DS_Store").touch()
        return []

    trials = [
        SimpleNamespace(is_finished=lambda: True, relative_logdir="trial_first_0"),
        SimpleNamespace(is_finished=lambda: False, relative_logdir="trial_second_1"),
    ]
    monkeypatch.setattr(Search, "_tuner", lambda *_, resume: SimpleNamespace(fit=fit))
    monkeypatch.setattr(search.tune, "ExperimentAnalysis", lambda _: SimpleNamespace(trials=trials))
    with pytest.raises(KeyboardInterrupt, match=r"^$"):
        Search(small(), space, tmp_path, samples=1).run(resume=False)
    rows = csv.DictReader((tmp_path / "results.csv").read_text().splitlines())
    assert [row["status"] for row in rows] == ["stopped by ASHA", "interrupted"]


def test_resuming_is_rejected_if_the_folder_contains_no_search(
    small: Any, space: dict[str, Any], tmp_path: Path
) -> None:
    with pytest.raises(ConfigurationError, match="--resume: there is no search in"):
        Search(small(), space, tmp_path / "search", samples=1).run(resume=True)


class Interrupted:
    """A fake Tuner that is interrupted right after it starts."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    def fit(self) -> None:
        (self.folder / "tune").mkdir(parents=True)
        raise KeyboardInterrupt("the machine went down")


def test_resume_requires_the_original_settings(
    small: Any, space: dict[str, Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder = tmp_path / "search"
    monkeypatch.setattr(Search, "_tuner", lambda *_, resume: Interrupted(folder))
    with pytest.raises(KeyboardInterrupt, match="the machine went down"):
        Search(small(), space, folder, samples=1).run(resume=False)
    narrower = {"model.learning_rate": space["model.learning_rate"]}
    for config, drawn, samples, message in (
        (small(), space, 2, "different values for search.samples. Use the original"),
        (small(), narrower, 1, "different values for space.training.num_epochs. Use the original"),
        (small(model__gamma=0.5), space, 1, "different values for model.gamma. Use the original"),
    ):
        with pytest.raises(ConfigurationError, match=message):
            Search(config, drawn, folder, samples).run(resume=True)
    monkeypatch.setattr(Search, "_tuner", lambda *_, resume: SimpleNamespace(fit=lambda: 1 / 0))
    with pytest.raises(ZeroDivisionError, match="division"):
        Search(small(training__output_dir="elsewhere"), space, folder, samples=1).run(resume=True)
    (folder / "search.json").unlink()
    with pytest.raises(ConfigurationError, match=r"its settings file search.json is missing"):
        Search(small(), space, folder, samples=1).run(resume=True)


def stop_before_first_snapshot(stopped: Search) -> None:
    with (
        patch.object(search, "run_tuner", side_effect=SystemExit("killed")),
        pytest.raises(SystemExit, match="killed"),
    ):
        stopped.run(resume=False)


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
@pytest.mark.filterwarnings("ignore::FutureWarning")
def test_search_killed_before_its_first_snapshot_runs_all_samples(
    ray_cluster: Any, tiny: Any, tmp_path: Path
) -> None:
    stopped = Search(tiny(), {"model.learning_rate": {"uniform": [1e-3, 3e-3]}}, tmp_path, samples=2)
    stop_before_first_snapshot(stopped)
    assert [trial.env_steps > 0 for trial in stopped.run(resume=True)] == [True, True]


@pytest.mark.parametrize("snapshot", [None, "", '{"trial_data": [["'])
def test_trials_without_a_readable_snapshot_are_not_repeated(
    snapshot: str | None, small: Any, space: dict[str, Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Search, "_tuner", lambda *_, resume: (tmp_path / "tune").mkdir())
    stopped = Search(small(), space, tmp_path, samples=1)
    stop_before_first_snapshot(stopped)
    (tmp_path / "trials" / "first").mkdir(parents=True)
    (tmp_path / "trials" / "first" / "config.yaml").write_text(as_yaml(small()))
    if snapshot is not None:
        (tmp_path / "tune" / "experiment_state-1.json").write_text('{"trial_data": [[]]}')
        (tmp_path / "tune" / "experiment_state-2.json").write_text(snapshot)
    with pytest.raises(CheckpointError, match=r"--resume: .*experiment_state"):
        stopped.run(resume=True)


def test_running_search_cannot_be_resumed(
    small: Any, space: dict[str, Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fit() -> None:
        (tmp_path / "tune").mkdir()
        Search(small(), space, tmp_path, samples=1).run(resume=True)

    monkeypatch.setattr(Search, "_tuner", lambda *_, resume: SimpleNamespace(fit=fit))
    with pytest.raises(CheckpointError, match="another process"):
        Search(small(), space, tmp_path, samples=1).run(resume=False)


def test_search_reports_the_first_error_when_all_trials_fail(
    small: Any, space: dict[str, Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    error = ConfigurationError("model.type: there is no such model")
    failed = [SimpleNamespace(path=name, error=error) for name in ("t1", "t2")]
    monkeypatch.setattr(Search, "_tuner", lambda *_, resume: SimpleNamespace(fit=lambda: failed))
    monkeypatch.setattr(search.tune, "ExperimentAnalysis", lambda _: SimpleNamespace(trials=[]))
    with pytest.raises(OutputError, match=r"no trial succeeded.* The first error was: .*no such model"):
        Search(small(), space, tmp_path / "search", samples=1).run(resume=False)


def finished_search(config: Any, folder: Path, trials: dict[float, tuple[str, list[float]]]) -> list[Any]:
    """Rank trials, given by learning rate as their status and their scores from step 0 on."""
    for number, (rate, (status, scores)) in enumerate(trials.items()):
        (run := folder / "trials" / str(number)).mkdir(parents=True)
        (run / "config.yaml").write_text(as_yaml(config.with_value("model.learning_rate", rate)))
        evaluations = [{"env_steps": 40 * index, "score": score} for index, score in enumerate(scores)]
        (run / "metrics.json").write_text(json.dumps({"status": status, "evaluations": evaluations}))
    return Search(config, {"model.learning_rate": {"grid": list(trials)}}, folder, 1)._report({})


@pytest.mark.parametrize("status", ["diverged", "failed"])
def test_failed_trial_is_never_the_best(small: Any, tmp_path: Path, status: str) -> None:
    finished_search(small(), tmp_path, {0.5: (status, [0.0, 9.0]), 0.1: ("complete", [0.0, 1.0])})
    assert build_config(tmp_path / "best.yaml").model.learning_rate == 0.1


def test_score_of_the_initial_agents_is_not_a_trials_own(small: Any, tmp_path: Path) -> None:
    trials = {0.5: ("complete", [9.0, 1.0]), 0.3: ("training", [9.0]), 0.1: ("complete", [9.0, 2.0])}
    assert [trial.score for trial in finished_search(small(), tmp_path, trials)] == [2.0, 1.0, None]


def test_search_without_a_sound_trial_leaves_no_best_configuration(small: Any, tmp_path: Path) -> None:
    (tmp_path / "best.yaml").touch()
    with pytest.raises(OutputError, match="no trial succeeded"):
        finished_search(small(), tmp_path, {0.5: ("diverged", [0.0, 9.0])})
    assert not (tmp_path / "best.yaml").exists()


def crash(agent_id: str, allocation: Any, resources: Any) -> float:
    """A reward function that eventually kills its process, as the out-of-memory killer would."""
    if next(rewards) == 1500:
        os.kill(os.getpid(), signal.SIGKILL)
    return 1.0


rewards = itertools.count()


@pytest.mark.ray
@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::DeprecationWarning")
@pytest.mark.filterwarnings("ignore::FutureWarning")
def test_crashed_trial_is_reported_as_failed(
    ray_cluster: Any, small: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Tune saves its state just before the crash, and does not update the trial in it afterwards."""
    monkeypatch.setenv("TUNE_GLOBAL_CHECKPOINT_S", "0")
    config = small(environment__reward_fn=f"{__name__}.crash", environment__credit="individual")
    space = {"model.learning_rate": {"grid": [1e-3]}}
    with pytest.raises(OutputError, match="no trial succeeded"):
        Search(config, space, tmp_path, samples=1).run(resume=False)
    (trial,) = csv.DictReader((tmp_path / "results.csv").read_text().splitlines())
    assert trial["score"]
    assert trial["status"].startswith("failed: ")


@pytest.mark.slow
def test_interrupted_trial_resumes(tiny: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    reported: list[int] = []

    def report(metrics: dict[str, Any]) -> None:
        reported.append(metrics["env_steps"])
        if len(reported) == 2:
            raise KeyboardInterrupt("the machine went down")

    monkeypatch.setattr(search.tune, "get_context", lambda: SimpleNamespace(get_trial_id=lambda: "t1"))
    monkeypatch.setattr(search.tune, "report", report)
    config = as_yaml(tiny())
    folder = str(tmp_path / "trials")
    with pytest.raises(KeyboardInterrupt, match="the machine went down"):
        run_trial({"model.learning_rate": 2e-3}, config=config, folder=folder)
    assert reported == [40, 80]
    run_trial({"model.learning_rate": 2e-3}, config=config, folder=folder)
    assert reported == [40, 80, 120]
    assert build_config(tmp_path / "trials" / "t1" / "config.yaml").model.learning_rate == 2e-3


def test_tune_script_rejects_invalid_options(root: Path, capsys: pytest.CaptureFixture[str]) -> None:
    spec = importlib.util.spec_from_file_location("tune_script", root / "experiments" / "tune.py")
    assert spec is not None
    assert spec.loader is not None
    script = importlib.util.module_from_spec(spec)
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        spec.loader.exec_module(script)
    space = str(root / "experiments" / "spaces" / "default.yaml")
    assert script.main(["--space", space, "--samples", "0"]) == 2
    assert "--samples: must be at least 1, got 0" in capsys.readouterr().err
    assert script.main(["--space", space, "--training.num_epoch", "3"]) == 2
    assert "training.num_epoch" in capsys.readouterr().err


@pytest.mark.ray
@pytest.mark.slow
def test_the_command_tunes_a_simulator_that_reads_a_relative_path(root: Path, tmp_path: Path) -> None:
    (tmp_path / "load.txt").write_text("30")
    (tmp_path / "space.yaml").write_text("model.learning_rate: {grid: [0.01, 1e-9]}")
    (tmp_path / "mine.py").write_text(
        "from tests.training.stores import Stores\n"
        "def make(): return Stores(load=float(open('load.txt').read()))"
    )
    config = stores(training__num_episodes=160).with_value("environment.factory", "mine.make")
    (tmp_path / "base.yaml").write_text(as_yaml(config))
    words = "-m camac_dra.run tune --config base.yaml --space space.yaml --samples 1"
    variables = os.environ | {"PYTHONPATH": str(root)}
    done = subprocess.run(
        [sys.executable, *words.split()],
        cwd=tmp_path,
        env=variables,
        capture_output=True,
        text=True,
        timeout=200,
    )
    assert done.returncode == 0, done.stderr
    with (tmp_path / "runs/search/results.csv").open() as file:
        assert [row["status"] for row in csv.DictReader(file)] == ["complete"] * 2
    best = max(
        (tmp_path / "runs/search/trials").iterdir(),
        key=lambda run: metrics_of(run)["evaluations"][-1]["score"],
    )
    assert metrics_of(best)["status"] == "complete"  # although it ends with a regular validation
    assert "learning_rate: 0.01" in (tmp_path / "runs/search/best.yaml").read_text()


def test_code_in_a_script_is_refused_before_any_trial(tmp_path: Path) -> None:
    config = stores().with_value("environment.baselines", ["__main__.rule"])
    with pytest.raises(ConfigurationError, match=r"environment\.baselines: .* cannot import __main__\.rule"):
        Search(config, {}, tmp_path, 1)
