"""Benchmarks: the grid of runs, the result tables, and resuming after a kill."""

import json
import os
import re
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import pandas as pd
import pytest

from camac_dra.config.config_loader import as_yaml
from camac_dra.run import main
from camac_dra.training.experiment import Experiment
from camac_dra.training.persistence.run_directory import lock_directory
from camac_dra.training.studies import benchmark
from camac_dra.training.studies.benchmark import OWN, RULES, Run, execute_runs, grid, make_loggers
from camac_dra.training.studies.benchmark_report import BenchmarkResults
from camac_dra.training.training_loop import Status
from camac_dra.utils.errors import CheckpointError, ConfigurationError, OutputError
from tests.training.small_runs import as_options

TINY = {"training.num_episodes": 24, "training.evaluation_interval": 1, "training.checkpoint_interval": 1}


def test_incompatible_algorithm_is_logged_and_skipped(tmp_path: Path) -> None:
    messages: list[str] = []
    runs = grid(["test", "edge"], [OWN, "gnn"], 2, tmp_path, TINY, log=messages.append)
    assert [run.name for run in runs] == [
        "test_rules",
        "test_own_seed0",
        "test_own_seed1",
        "test_gnn_seed0",
        "test_gnn_seed1",
        "edge_rules",
        "edge_own_seed0",
        "edge_own_seed1",
    ]
    assert {run.algorithm: run.config.model.type for run in runs[:5]} == {
        RULES: "actor_critic",
        OWN: "actor_critic",
        "gnn": "gnn",
    }
    assert [run.config.training.seed for run in runs[1:3]] == [0, 1]
    assert all(run.config.training.num_episodes == 24 for run in runs)
    (line,) = messages
    assert line.startswith(
        "Left out: gnn does not support edge: environment.observation_type: must be 'field'"
    )


def test_actor_critic_uses_discrete_actions_in_a_scenario_written_for_market_agents(tmp_path: Path) -> None:
    """Only market agents use bid actions; `init` generates such configurations."""
    scenario = tmp_path / "mine.yaml"
    scenario.write_text("environment: {num_agents: 3}\nmodel: {type: market}\n")
    _, trading, other = grid([str(scenario)], [OWN, "actor_critic"], 1, tmp_path, {})
    kinds = [run.config.environment.action_type for run in (trading, other)]
    assert kinds == ["bids", "discrete"]


def test_algorithms_with_different_settings_are_evaluated_on_the_same_episodes(tmp_path: Path) -> None:
    _, own, other = grid(["supply_chain"], [OWN, "actor_critic"], 1, tmp_path, {"model.gamma": 0.9})
    assert (own.config.model.type, own.config.model.learning_rate) == ("evolution", 0.05)
    assert (other.config.model.type, other.config.model.learning_rate) == ("actor_critic", 0.001)
    assert other.config.model.gamma == 0.9
    alike = own.config.environment.model_copy(update={"credit": None})  # evolution has its own
    assert other.config.environment == alike
    assert other.config.training.evaluation_episodes == own.config.training.evaluation_episodes == 64


@pytest.mark.parametrize(
    ("scenarios", "algorithms", "overrides", "message"),
    [
        ("tset", OWN, {}, r"tset: .* must .* built-in configurations are .*market.* Did you mean 'test'\?"),
        (
            "test",
            "actor_critc",
            {},
            r"model.type: must be .*, got 'actor_critc'. Did you mean 'actor_critic'\?",
        ),
        ("edge", "gnn", {}, r"--algorithms: no algorithm supports any .*:\n  gnn does not support edge"),
        ("test", OWN, {"training.seed": 3}, "--training.seed: is set by the benchmark itself. Use --seeds"),
        (
            "simple_spread",
            "market",
            {},
            r"market does not support simple_spread: .* 'market' trades resources",
        ),
    ],
)
def test_invalid_grid_is_rejected_before_any_run_starts(
    scenarios: str, algorithms: str, overrides: dict[str, Any], message: str, tmp_path: Path
) -> None:
    with pytest.raises(ConfigurationError, match=message):
        grid([scenarios], [algorithms], 1, tmp_path, overrides)
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--scenarios", ","], "--scenarios: is empty. Name at least one scenario"),
        (
            ["--algorithms", ","],
            "--algorithms: no algorithm supports any of the scenarios:\n  the list of algorithms is empty",
        ),
        (["--seeds", "1000000000"], "--seeds: must be from 1 to 1000, got 1000000000"),
        (["--output", "damaged"], "result.json: cannot be read as a .json file: Expecting value"),
        (["--address", "nowhere:1"], "--address: cannot connect to a Ray cluster at"),
    ],
)
@pytest.mark.usefixtures("no_dns")
def test_invalid_options_are_reported_and_create_no_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys, arguments: list[str], message: str
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("ray.is_initialized", bool)  # ignore a Ray started by another test
    Path("damaged/runs/test_rules").mkdir(parents=True)
    Path("damaged/runs/test_rules/result.json").touch()
    before = sorted(tmp_path.rglob("*"))
    assert main(["benchmark", "--quiet", "--scenarios", "test", *arguments]) == 2
    assert message in capsys.readouterr().err
    assert sorted(tmp_path.rglob("*")) == before


@pytest.mark.parametrize("scenarios", [["a/x.yaml", "b/x.yaml"], ["demand (2).yaml"]])
def test_duplicate_or_invalid_scenario_names_are_rejected(scenarios: list[str], tmp_path: Path) -> None:
    with pytest.raises(ConfigurationError, match=r"--scenarios: the file name .* is repeated or invalid"):
        grid(scenarios, [OWN], 1, tmp_path, {})


@pytest.mark.usefixtures("ray_cluster")
def test_locked_or_unwritable_output_folder_is_rejected(tmp_path: Path) -> None:
    runs = grid(["test"], [OWN], 1, tmp_path, TINY)
    with (
        lock_directory(tmp_path),
        pytest.raises(CheckpointError, match="another process is working in this folder"),
    ):
        execute_runs(runs, tmp_path, [], print)
    file = tmp_path / "file"
    file.touch()
    with pytest.raises(OutputError, match="file: cannot be written: File exists"):
        execute_runs(grid(["test"], [OWN], 1, file, TINY), file, [], print)


def test_missing_or_unknown_logger_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "wandb", None)  # as if it were not installed
    with pytest.raises(
        ConfigurationError, match=r"--loggers: wandb is not installed\. Run: pip install wandb"
    ):
        make_loggers(["wandb"])
    with pytest.raises(ConfigurationError, match="--loggers: each must be one of wandb, mlflow, got 'comet'"):
        make_loggers(["comet"])


@pytest.mark.parametrize(
    ("name", "variable", "attribute"),
    [("wandb", "WANDB_PROJECT", "project"), ("mlflow", "MLFLOW_EXPERIMENT_NAME", "experiment_name")],
)
def test_environment_variable_sets_the_logger_project(
    monkeypatch: pytest.MonkeyPatch, name: str, variable: str, attribute: str
) -> None:
    monkeypatch.setattr("camac_dra.training.studies.benchmark.find_spec", lambda name: True)
    monkeypatch.setattr("ray.air.integrations.wandb.wandb", object())
    monkeypatch.setattr("ray.air.integrations.wandb.WandbLoggerCallback.setup", lambda self: None)
    monkeypatch.setattr("ray.air.integrations.mlflow.MLflowLoggerCallback.setup", lambda self: None)
    monkeypatch.setattr("ray.air.integrations.mlflow._MLflowLoggerUtil", object)
    monkeypatch.delenv(variable, raising=False)
    assert getattr(make_loggers([name])[0], attribute) == "camac-dra"
    monkeypatch.setenv(variable, "ours")
    assert getattr(make_loggers([name])[0], attribute) == "ours"


# The two algorithms' results for seeds 0 and 1; random actions earn 10, and the optimum is 20.
EARNED = {"near": {"a": (18.0, 20.0), "b": (12.0, 19.0)}, "far": {"a": (15.0, 15.0), "b": (14.0,)}}


def runs_that_earned(config: Any, by_scenario: dict[str, dict[str, Any]]) -> list[Run]:
    """Return finished runs with fixed results."""
    runs = []

    def keep(run: Run, result: dict[str, Any]) -> None:
        run.path.mkdir(parents=True)
        (run.path / "result.json").write_text(json.dumps(result))
        (run.path / "metrics.json").write_text(
            json.dumps({"evaluations": [{"episodes": 4 * i, "score": 0.0, "efficiency": i} for i in (1, 2)]})
        )

    for scenario, algorithms in by_scenario.items():
        rules = [
            {"name": name, "measures": {"efficiency": e}} for name, e in (("random", 10.0), ("rule", 16.0))
        ]
        runs.append(Run(scenario, RULES, None, config))
        keep(runs[-1], {"optimum": 20.0, "rows": rules})
        for algorithm, earned in algorithms.items():
            for seed, efficiency in enumerate(earned):
                runs.append(Run(scenario, algorithm, seed, config))
                keep(runs[-1], {"status": "complete", "measures": {"efficiency": efficiency}})
    return runs


@pytest.fixture
def finished_runs(small: Any) -> list[Run]:
    """Return the runs of `EARNED`; seed 1 of ``b`` has failed in ``far``."""
    return [*runs_that_earned(small(), EARNED), Run("far", "b", 1, small())]


@pytest.mark.parametrize(
    ("first", "second", "answer"),
    [
        ((18, 19, 20), (12, 13, 14), "a learns best."),
        ((11, 19, 20), (12, 13, 20), "a and b: too close to call."),
        ((18, 19), (12, 13), "Undecided"),
        ((18,), (12,), "Undecided"),
    ],
)
def test_only_enough_seeds_and_a_clear_lead_name_a_winner(small, tmp_path, first, second, answer) -> None:
    findings = BenchmarkResults.of(runs_that_earned(small(), {"near": {"a": first, "b": second}}))
    assert findings.verdict[0].startswith(answer)
    findings.write(tmp_path, "again")
    assert f"<h1>{answer}" in (tmp_path / "report.html").read_text()


def test_one_seed_gives_no_interval_even_over_several_scenarios(small) -> None:
    earned = {"near": {"a": (18,), "b": (12,)}, "far": {"a": (16,), "b": (14,)}}
    findings = BenchmarkResults.of(runs_that_earned(small(), earned))
    assert findings.cells()[1][-1] == ["all", "70.0", "30.0", ""]
    assert {row["low"] for row in findings.scores + findings.profiles + findings.improvement} == {None}


def test_result_tables_match_precomputed_values(finished_runs: list[Run], tmp_path: Path) -> None:
    findings = BenchmarkResults.of(finished_runs)
    scores = {(row["scenario"], row["algorithm"]): round(row["score"], 9) for row in findings.scores}
    assert scores == {
        ("near", "a"): 0.9,
        ("near", "b"): 0.55,
        ("far", "a"): 0.5,
        ("far", "b"): 0.4,
        ("all", "a"): 0.65,  # the middle two of 0.5, 0.5, 0.8 and 1.0
        ("all", "b"): 0.3,  # of seed 0 only
    }
    assert findings.verdict == (
        "Undecided.",
        "Leaving out failed runs may flatter an algorithm: far_b_seed1.",
    )
    assert findings.improvement == [{"better": "a", "than": "b", "probability": 1, "low": None, "high": None}]
    half = [row["share"] for row in findings.profiles if row["threshold"] == pytest.approx(0.5)]
    assert half == [0.5, 0.0]
    headings, rows = findings.cells()
    assert headings == ["scenario", "a", "b", "best baseline"]
    assert [row[0] for row in rows] == ["near", "far", "all"]
    assert rows[1][1:] == ["50.0 [50, 50]", "40.0", "60.0 rule"]


@pytest.mark.slow
def test_results_are_written_as_csv_files_and_an_html_report(
    finished_runs: list[Run], tmp_path: Path
) -> None:
    BenchmarkResults.of(finished_runs).write(tmp_path, "again")
    runs = pd.read_csv(tmp_path / "runs.csv")
    assert runs.groupby("kind")["algorithm"].unique().map(list).to_dict() == {
        "optimum": ["optimum"],
        "rule": ["random", "rule"],
        "trained": ["a", "b"],
    }
    assert runs.query("kind == 'trained'")["seed"].tolist() == [0, 1, 0, 1, 0, 1, 0]
    columns = {  # stable columns that scripts rely on; each metric adds one more
        "runs": "scenario algorithm kind seed score status",
        "curves": "scenario algorithm seed episodes",
        "scores": "scenario algorithm runs score low high",
        "profiles": "algorithm threshold share low high",
        "improvement": "better than probability low high",
    }
    for name, known in columns.items():
        table = pd.read_csv(tmp_path / f"{name}.csv")
        assert len(table)
        assert set(known.split()) <= set(table.columns), name
    page = (tmp_path / "report.html").read_text()
    assert "<h1>Undecided.</h1>" in page
    assert "far_b_seed1" in page
    assert "far: the baseline rule reaches 60.0 %, while trained agents reach 50.0 %." in page
    assert {path.stem for path in (tmp_path / "pictures").iterdir()} == {
        "profiles",
        "learning_near",
        "learning_far",
    }


@pytest.mark.parametrize("trainer", ["own", "rllib"])
def test_third_party_environment_can_be_benchmarked(
    trainer: str, ray_cluster: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Scores are returns, normalised between random actions and the best result."""
    scenario = tmp_path / "signals.yaml"
    scenario.write_text(
        "environment: {factory: tests.training.foreign_environments.Signals, max_episode_length: 5}\n"
    )
    overrides = {
        **TINY,
        "model.hidden_sizes": [8],
        "training.trainer": trainer,
        "training.num_envs": 4,
        "training.fragment_length": 10,
        "training.num_epochs": 1,
        "training.evaluation_episodes": 4,
    }
    runs = grid([str(scenario)], [OWN], 2, tmp_path / "all", overrides)
    configs = {run.name: as_yaml(run.config) for run in runs}
    monkeypatch.setattr(benchmark.tune, "report", lambda figures: None)
    for run in runs:
        place = {"name": run.name, "algorithm": run.algorithm}
        benchmark.execute_run({"run": place}, configs=configs)
    findings = BenchmarkResults.of(runs)
    assert [row["algorithm"] for row in findings.runs] == ["random", OWN, OWN]
    assert findings.runs[0]["score"] == 0.0
    assert max(row["score"] for row in findings.runs) <= 1.0
    assert {row["seed"] for row in findings.curves} == {0, 1}
    findings.write(tmp_path, "again")
    page = (tmp_path / "report.html").read_text()
    assert "signals: no optimum is known, so 100 % is the best training run." in page


@pytest.mark.slow
def test_report_says_that_a_scenario_is_tested_on_its_training_data(tmp_path, monkeypatch, capsys):
    def execute_here(runs, *_):
        for run in runs:
            settings = {"run": {"name": run.name, "algorithm": run.algorithm}}
            benchmark.execute_run(settings, configs={run.name: as_yaml(run.config)})
        return {}

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(benchmark.tune, "report", lambda metrics: None)
    monkeypatch.setattr(benchmark, "execute_runs", execute_here)
    demand = "".join(f"{step},agent_0,cpu,{step + 1}\n" for step in range(4))
    Path("demand.csv").write_text("timestamp,agent_id,resource_type,amount\n" + demand)
    environment = {
        "num_agents": 1,
        "num_resources": 1,
        "resource_limits": {"cpu": 3},
        "max_episode_length": 4,
        "dynamics": {"kind": "replay", "replay": {"demand": "demand.csv"}},
    }
    Path("mine.yaml").write_text(json.dumps({"environment": environment}))
    grid_options = ["--scenarios", "mine.yaml,test", "--algorithms", OWN, "--seeds", "1"]
    assert main(["benchmark", *grid_options, *as_options(TINY)]) == 0
    (page,) = tmp_path.rglob("report.html")
    for text in (capsys.readouterr().out, page.read_text()):
        assert re.findall(r"(\w+): Not held out", text) == ["mine"]
        assert "held-out" not in text


def test_report_requires_both_a_finished_training_run_and_finished_baselines(
    finished_runs: list[Run],
) -> None:
    for left in ([run for run in finished_runs if run.algorithm == RULES], finished_runs[1:2]):
        with pytest.raises(OutputError, match="both a training run and the baselines have finished"):
            BenchmarkResults.of(left)


@pytest.mark.slow
def test_run_stopped_before_its_first_checkpoint_restarts(small: Any) -> None:
    config = small(training__name="early")
    with Experiment.start(config) as stopped:
        pass
    with Experiment.begin_or_resume(config) as experiment:
        assert experiment.run.path == stopped.run.path
        assert experiment.train() is Status.COMPLETE


@pytest.mark.ray
@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::DeprecationWarning")
@pytest.mark.filterwarnings("ignore::FutureWarning")
def test_killed_benchmark_resumes_without_repeating_finished_runs(
    root: Path, ray_cluster: Any, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    folder = tmp_path / "benchmark"
    run = folder / "runs" / "test_own_seed0"
    words = ["benchmark", "--scenarios", "test", "--seeds", "1", "--output", str(folder)]
    settings = {**TINY, "training.num_episodes": 150}
    words += as_options(settings)
    rules, _ = grid(["test"], [OWN], 1, folder, settings)
    assert not execute_runs([rules], folder, [], print)
    rules_finished = (rules.path / "result.json").stat().st_mtime_ns
    variables = {**os.environ, "PYTHONPATH": str(root)}
    first = subprocess.Popen([sys.executable, "-m", "camac_dra.run", *words], env=variables)
    while not any(path.name >= "iteration_000003" for path in run.glob("checkpoints/iteration_*")):
        assert first.poll() is None
        time.sleep(0.05)
    first.kill()
    first.wait()
    assert not (run / "result.json").exists()

    assert main(words) == 0
    sessions = json.loads((run / "provenance.json").read_text())["sessions"]
    assert len(sessions) == 2
    assert "iteration_" in sessions[1]["resumed_from"]
    results = {path: path.stat().st_mtime_ns for path in folder.glob("runs/*/result.json")}
    assert len(results) == 2
    assert results[rules.path / "result.json"] == rules_finished
    assert "best baseline" in capsys.readouterr().out

    assert main(words) == 0
    assert "2 of 2 runs are already done" in capsys.readouterr().err
    assert {path: path.stat().st_mtime_ns for path in results} == results
    assert main([*words[:-1], "900"]) == 2
    assert "was started with different values for" in capsys.readouterr().err
