"""Benchmarks: a grid of algorithms, scenarios and seeds, run in parallel on Ray.

::

    DIR/runs/SCENARIO_ALGORITHM_seedN/   an ordinary run, plus its best policy's metrics in result.json
    DIR/runs/SCENARIO_rules/             the results of the baselines: simple rules and the optimum
    DIR/tune/                            Ray Tune's working files, which are never read back

Runs that have a result.json are skipped, and an interrupted run resumes from its latest checkpoint.
"""

import os
import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, closing, nullcontext
from dataclasses import dataclass, replace
from functools import partial
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from ray import tune
from ray.tune import Callback, FailureConfig, RunConfig, Stopper, TuneConfig, Tuner

from camac_dra.cluster.ray_session import in_short, ray_session, resources_of
from camac_dra.config.config_file import SHIPPED, parse_yaml, read_config_file
from camac_dra.config.config_loader import as_yaml, build_config
from camac_dra.config.data_files import input_digests
from camac_dra.config.schema import Config
from camac_dra.environment.dynamics_api import make_room_for_data
from camac_dra.environment.score_metric import METRIC_SCORE
from camac_dra.models.policy_loading import load_policy, saved_config
from camac_dra.tables.file_handler import FileHandler
from camac_dra.training.environments import check_training_setup
from camac_dra.training.evaluation.tasks import task_for
from camac_dra.training.evaluation.tasks.task import Task
from camac_dra.training.persistence.inputs import changed_inputs, check_same_inputs
from camac_dra.training.persistence.run_directory import (
    CONFIG,
    PROVENANCE,
    check_same_settings,
    comparable_settings,
    lock_directory,
    recorded_data,
)
from camac_dra.training.studies.shared_folder import SharedFolder
from camac_dra.training.studies.tuning import (
    num_extra_processes,
    open_trial,
    prepare_trial_process,
    run_tuner,
    wait_for_trials,
)
from camac_dra.training.worker_start import local_failure
from camac_dra.utils.errors import CamacError, ConfigurationError, WorkerStartError, check_one_of
from camac_dra.utils.files import atomic_write_bytes, atomic_write_text, json_bytes, writable_directory
from camac_dra.utils.imports import CODE_SETTINGS
from camac_dra.utils.run_scope import run_scope

RUNS = "runs"
TUNE = "tune"
RESULT = "result.json"
OWN = "own"  # the algorithm in the scenario's own configuration
RULES = "rules"  # the baselines, which need no training
MAX_SEEDS = 1000
RETRIES = 2  # per run on a cluster, where a node may fail
_START_FAILURE = "start_failure"  # key of the message in a trial's last result
_RESERVED_SETTINGS = {
    "model.type": "--algorithms",
    "training.seed": "--seeds",
    "training.name": "--output",
    "training.output_dir": "--output",
}
# The scenario's training settings that apply to every algorithm.
_SCENARIO_SETTINGS = ("output_dir", "evaluation_episodes", "evaluation_seed", "evaluation_time_limit")
LOGGERS = {  # Ray Tune's loggers by package: class, project argument, and its environment variable
    "wandb": ("WandbLoggerCallback", "project", "WANDB_PROJECT"),
    "mlflow": ("MLflowLoggerCallback", "experiment_name", "MLFLOW_EXPERIMENT_NAME"),
}

Log = Callable[[str], None]


@dataclass(frozen=True)
class Run:
    """One run of a benchmark, identified by a scenario, an algorithm and a seed.

    Each scenario also has one run that evaluates the baselines instead of training. Its ``seed`` is None.
    """

    scenario: str
    algorithm: str
    seed: int | None
    config: Config

    @property
    def name(self) -> str:
        """The name of the run's folder."""
        seed = "" if self.seed is None else f"_seed{self.seed}"
        return f"{self.scenario}_{self.algorithm}{seed}"

    @property
    def path(self) -> Path:
        """The run's folder."""
        return Path(self.config.training.output_dir) / self.name

    def result(self) -> dict[str, Any] | None:
        """Return the run's result, or None if it has not finished."""
        path = self.path / RESULT
        return _scored_result(FileHandler.load(path), self.config) if path.exists() else None


def grid(
    scenarios: Sequence[str],
    algorithms: Sequence[str],
    seeds: int,
    folder: Path,
    overrides: Mapping[str, Any],
    size: str | None = None,
    log: Log = lambda text: None,
    *,
    on_cluster: bool = False,
) -> list[Run]:
    """Return the benchmark's runs, with each scenario's baseline run before its training runs.

    If an algorithm does not support a scenario, that combination is logged and skipped.

    Args:
        scenarios: names of built-in configurations, or paths of configuration files.
        algorithms: values of ``model.type``. The value ``"own"`` means the scenario's configured algorithm.
        seeds: number of seeds per algorithm and scenario, counted from 0.
        folder: the benchmark's output folder.
        overrides: settings by dotted path, applied to all runs.
        size: size preset for all scenarios, see `build_config`.
        log: called with a message for each skipped combination.
        on_cluster: whether the runs execute on a cluster, in which case this machine needs no GPU.

    Raises:
        ConfigurationError: a scenario, algorithm or setting is invalid, or no algorithm fits any scenario.
    """
    if not 1 <= seeds <= MAX_SEEDS:
        raise ConfigurationError(f"--seeds: must be from 1 to {MAX_SEEDS}, got {seeds}")
    for name in _RESERVED_SETTINGS.keys() & overrides.keys():
        raise ConfigurationError(
            f"--{name}: is set by the benchmark itself. Use {_RESERVED_SETTINGS[name]} instead"
        )
    for algorithm in algorithms:
        build_config({"model": {} if algorithm == OWN else {"type": algorithm}})  # validates the name
    _check_scenario_names([Path(scenario).stem for scenario in scenarios])
    runs = []
    incompatible = []
    for scenario in scenarios:
        place = {"training.output_dir": str((folder / RUNS).resolve())}
        base = _fitted_config(scenario, {**overrides, **place}, size)
        name = Path(scenario).stem
        check_training_setup(base, gpu_elsewhere=on_cluster)
        compatible = []
        for algorithm in algorithms:
            try:
                config = _with_algorithm(base, algorithm, scenario, {**overrides, **place}, size)
                check_training_setup(config, gpu_elsewhere=on_cluster)
            except CamacError as error:
                incompatible.append(f"{algorithm} does not support {name}: {error}")
                continue
            compatible += [
                Run(name, algorithm, seed, config.with_value("training.seed", seed)) for seed in range(seeds)
            ]
        runs += [Run(name, RULES, None, base), *compatible] if compatible else []
    if not runs:
        reasons = "\n  ".join(incompatible or ["the list of algorithms is empty"])
        raise ConfigurationError(f"--algorithms: no algorithm supports any of the scenarios:\n  {reasons}")
    for line in incompatible:
        log(f"Left out: {line}")
    return runs


def _check_scenario_names(names: Sequence[str]) -> None:
    """Raise `ConfigurationError` unless there are names, all unique and usable as folder names."""
    if not names:
        raise ConfigurationError("--scenarios: is empty. Name at least one scenario")
    if wrong := [name for name in names if names.count(name) > 1 or not re.fullmatch(r"\w[\w.+=@-]*", name)]:
        raise ConfigurationError(
            f"--scenarios: the file name {wrong[0]!r} is repeated or invalid. Each name must be unique and "
            "start with a letter or digit. It may contain letters, digits and the characters _ . + = @ -"
        )


def _with_algorithm(
    base: Config, algorithm: str, scenario: str, overrides: Mapping[str, Any], size: str | None
) -> Config:
    """Return a scenario's configuration ``base``, changed to train with ``algorithm``.

    The model and training settings become those of the built-in configuration of that name, or else the
    defaults. Those that determine the evaluation episodes are kept.
    """
    if algorithm in (OWN, base.model.type):
        return base
    defaults = read_config_file(SHIPPED[algorithm])[0] if algorithm in SHIPPED else {}
    kept = {name: getattr(base.training, name) for name in _SCENARIO_SETTINGS}
    others = {
        "model": {**defaults.get("model", {}), "type": algorithm},
        "training": {**defaults.get("training", {}), **kept},
    }
    return _fitted_config(scenario, {**others, **overrides}, size)


def _fitted_config(scenario: str, overrides: Mapping[str, Any], size: str | None) -> Config:
    """Return a scenario's configuration, with episodes that hold its data."""
    config = build_config(scenario, overrides, size, refuse_unused="none")  # all algorithms share overrides
    return make_room_for_data(config, overrides, trains=True)


def execute_runs(
    runs: Sequence[Run], folder: Path, loggers: Sequence[Callback], log: Log, address: str | None = None
) -> dict[str, str]:
    """Execute the unfinished runs in parallel on Ray, and return an error message for each failed run.

    Connects to the cluster at ``address``, or starts Ray locally.

    Raises:
        ConfigurationError: an existing run of the same name was started with other settings, code or data.
        CheckpointError: another process is using the folder.
        WorkerStartError: a run cannot be built in its process, or in a worker. All runs are stopped.
        KeyboardInterrupt: the benchmark was interrupted; calling this again resumes it.
    """
    for run in runs:
        if (run.path / CONFIG).exists():
            _check_stored(run)
    pending = {run.name: run for run in runs if run.result() is None}
    if len(pending) < len(runs):
        log(f"{len(runs) - len(pending)} of {len(runs)} runs are already done")
    if not pending:
        return {}
    os.environ.setdefault("TUNE_DISABLE_AUTO_CALLBACK_LOGGERS", "1")  # runs write their own logs
    grid_points = [
        {"name": name, "scenario": run.scenario, "algorithm": run.algorithm, "seed": run.seed}
        for name, run in pending.items()
    ]
    check_memory = all(run.config.training.check_memory for run in pending.values())
    with ExitStack() as stack:
        uploaded = [run.config for run in pending.values()]
        processes = num_extra_processes(uploaded)
        session = ray_session(processes, address, check_memory=check_memory, configs=uploaded, say=log)
        stack.enter_context(session)
        shared = None
        if address is not None:
            wait_for_trials(uploaded)
            shared = stack.enter_context(closing(SharedFolder()))
        stack.enter_context(lock_directory(writable_directory(folder)))
        configs = {name: as_yaml(run.config) for name, run in pending.items()}
        work = partial(execute_run, configs=configs, shared=shared)
        work.__name__ = "run"  # type: ignore[attr-defined]  # Tune reads this name
        stopper = _StartFailureStopper()
        tuner = Tuner(
            tune.with_resources(work, lambda settings: resources_of(pending[settings["run"]["name"]].config)),
            param_space={"run": tune.grid_search(grid_points)},
            tune_config=TuneConfig(trial_name_creator=lambda trial: trial.config["run"]["name"]),
            run_config=RunConfig(
                name=TUNE,
                storage_path=str(folder.resolve()),
                callbacks=[ProgressCallback(len(pending), log), *loggers],
                failure_config=FailureConfig(max_failures=0 if address is None else RETRIES),
                stop=stopper,
                verbose=0,
            ),
        )
        results = run_tuner(tuner)
    for item in results:
        if reason := (item.metrics or {}).get(_START_FAILURE):
            raise WorkerStartError(f"{reason}. Then repeat the command, which resumes the benchmark")
    failed = {item.config["run"]["name"]: in_short(item.error) for item in results if item.error}
    if any(run.result() is None for name, run in pending.items() if name not in failed):
        raise KeyboardInterrupt
    return failed


def _check_stored(run: Run) -> None:
    """Refuse a stored run of other settings, code or data. Outdated results of baselines are deleted."""
    text = (run.path / CONFIG).read_text(encoding="utf-8")
    unchecked = {"training.check_memory": False}  # nothing is built
    both = saved_config(text, str(run.path / CONFIG), unchecked, unused=CODE_SETTINGS), run.config
    check_same_settings(run.path, *(comparable_settings(item, ("name", "output_dir")) for item in both))
    if run.result() is None:  # resuming checks its inputs
        return
    if run.algorithm != RULES:
        check_same_inputs(run.path, run.config)
    elif changed_inputs(run.path, recorded_data(run.path), run.config):
        (run.path / RESULT).unlink()


@run_scope()
def execute_run(
    settings: Mapping[str, Any], *, configs: Mapping[str, str], shared: SharedFolder | None = None
) -> None:
    """Execute one run of a benchmark in this process, and write its ``result.json``.

    On a cluster, the run may execute on any node. ``shared`` then copies the run's files to the node that
    started the benchmark.
    """
    prepare_trial_process()
    name = settings["run"]["name"]
    load_config = partial(build_config, parse_yaml(configs[name], CONFIG), {"training.name": name})
    try:
        _write_result(load_config(), settings["run"]["algorithm"], shared)
    except WorkerStartError as error:  # after an exception, Tune would try again
        tune.report({_START_FAILURE: str(error)})
    except Exception:  # it is a failure to start if this process fails the check that `grid` has passed
        try:
            check_training_setup(load_config().with_value("training.check_memory", False), gpu_elsewhere=True)
        except Exception as error:  # noqa: BLE001 (the user's code may raise anything)
            tune.report({_START_FAILURE: str(local_failure(f"the run {name}", error))})
            return
        raise


def _write_result(original: Config, algorithm: str, shared: SharedFolder | None) -> None:
    with nullcontext(original) if shared is None else shared.working_copy(original) as config:
        run_dir = Path(config.training.output_dir) / str(config.training.name)
        result = _evaluate_baselines(config, run_dir) if algorithm == RULES else _train(config)
        atomic_write_bytes(run_dir / RESULT, json_bytes(result))


class _StartFailureStopper(Stopper):
    """Stops all runs once one has reported that it cannot start."""

    def __init__(self) -> None:
        self._has_failed = False

    def __call__(self, trial_id: str, result: dict[str, Any]) -> bool:
        self._has_failed |= _START_FAILURE in result
        return False

    def stop_all(self) -> bool:
        return self._has_failed


def _evaluate_baselines(config: Config, run_dir: Path) -> dict[str, Any]:
    """Evaluate all baselines on the test episodes, and return a summary of their results."""
    inputs = input_digests(config)
    summary = task_for(config).baselines()
    run_dir.mkdir(parents=True, exist_ok=True)
    FileHandler.save({"sessions": [{"data": inputs}]}, run_dir / PROVENANCE)
    atomic_write_text(run_dir / CONFIG, as_yaml(config))
    tune.report({row["name"]: earned(row["measures"]) for row in _scored_result(summary, config)["rows"]})
    return summary


def _train(config: Config) -> dict[str, Any]:
    """Start or resume training, then evaluate the best policy on the test episodes."""
    with open_trial(config) as experiment:
        experiment.loop.on_evaluation = lambda evaluation: tune.report(dict(evaluation))
        status = experiment.train()
        experiment.loop.task.check_trained_score(str(experiment.run.path))
        history = experiment.loop.history
        counters = experiment.algorithm.counters
        policy = load_policy(experiment.best_checkpoint(), trust=config)
        task = replace(task_for(config).variant(config.held_out()), isolated=True)
        measures, _ = task.score(policy, config.training.evaluation_episodes, config.training.evaluation_seed)
    return {
        "status": status.value,
        "episodes": counters.episodes,
        "env_steps": counters.env_steps,
        "seconds": history.seconds,
        "measures": measures,
    }


def _scored_result(result: dict[str, Any], config: Config) -> dict[str, Any]:
    """Return a run's result as its task ranks it. Only the objective has an optimum."""
    task = task_for(config.held_out(), probe=False)
    if "rows" not in result:
        return {**result, "measures": scored(result["measures"], task)}
    rows = [{**row, "measures": scored(row["measures"], task)} for row in result["rows"]]
    return {**result, "rows": rows, "optimum": None if task.scenario_metric() else result["optimum"]}


def scored(metrics: dict[str, float], task: Task) -> dict[str, float]:
    """Return ``metrics`` with the score for `earned` to read, unless one of them is that score already."""
    if metric := task.scenario_metric():
        return {**metrics, METRIC_SCORE: metric.factor * metrics[metric.key]}
    score = task.return_score(metrics)
    return metrics if score is None or score == earned(metrics) else {**metrics, METRIC_SCORE: score}


def earned(measures: Mapping[str, float]) -> float:
    """Return the metric by which benchmark runs are compared.

    On the allocation problem, it is the `deciding_metric`. In a third-party environment, it is
    the `team_score` or, in a competitive game, the mean return against random play, unless
    ``environment.score_metric`` names another. More is always better.
    """
    return next(
        measures[name]
        for name in (METRIC_SCORE, "efficiency", "against_random", "return_per_agent")
        if name in measures
    )


class ProgressCallback(Callback):
    """Logs each finished or failed run."""

    def __init__(self, total: int, log: Log) -> None:
        """Store the ``total`` number of runs, and the ``log`` function that receives progress messages."""
        self._total = total
        self._log = log
        self._finished = 0

    def __getstate__(self) -> dict[str, Any]:
        """Return no state. Tune pickles callbacks to restore an experiment, which benchmarks never do."""
        return {}

    def on_trial_complete(self, iteration: int, trials: list[Any], trial: Any, **info: Any) -> None:
        """Log a finished run."""
        self._report(trial, "failed" if _START_FAILURE in trial.last_result else "done")

    def on_trial_error(self, iteration: int, trials: list[Any], trial: Any, **info: Any) -> None:
        """Log a failed run."""
        self._report(trial, "failed")

    def _report(self, trial: Any, outcome: str) -> None:
        self._finished += 1
        self._log(f"{self._finished} of {self._total}: {trial.config['run']['name']} {outcome}")


def make_loggers(names: Sequence[str]) -> list[Callback]:
    """Create the named Ray Tune loggers, which read their settings from environment variables.

    Raises:
        ConfigurationError: a name is unknown, its package is not installed, or its set-up fails, for example
            for lack of an API key.
    """
    loggers = []
    for name in names:
        check_one_of("--loggers: each", name, LOGGERS, ConfigurationError)
        if find_spec(name) is None:
            raise ConfigurationError(f"--loggers: {name} is not installed. Run: pip install {name}")
        kind, argument, variable = LOGGERS[name]
        options = {argument: os.environ.get(variable) or "camac-dra"}
        try:
            loggers.append(getattr(import_module(f"ray.air.integrations.{name}"), kind)(**options))
            loggers[-1].setup()
        except Exception as error:  # each package raises its own error types
            raise ConfigurationError(f"--loggers: {name} cannot be set up: {in_short(error)}") from error
    return loggers
