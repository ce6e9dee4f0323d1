"""Algorithms on several problems, over several seeds: a grid of runs side by side on Ray.

::

    DIR/runs/SCENARIO_ALGORITHM_seedN/   a run as any other, and in result.json what its best policy reached
    DIR/runs/SCENARIO_rules/             the same for what needs no training: simple rules and the optimum
    DIR/tune/                            what Ray Tune writes on the way; nothing is read from it

Whatever has its result.json is not done again, and a run that was stopped goes on from its latest checkpoint.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, closing, nullcontext
from dataclasses import dataclass
from functools import partial
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from ray import tune
from ray.tune import Callback, FailureConfig, RunConfig, TuneConfig, Tuner

from camac_dra.models.heuristics import heuristics_of
from camac_dra.models.policy_loading import load_policy
from camac_dra.training.environments import prove
from camac_dra.training.evaluation.comparison import evaluate_and_score, heuristics_for, judge
from camac_dra.training.evaluation.foreign import play_baselines
from camac_dra.training.experiment import Experiment
from camac_dra.training.runs.run_directory import CONFIG, hold, kept_settings, refuse_other_settings
from camac_dra.training.studies.shared_folder import SharedFolder
from camac_dra.training.studies.tuning import run_tuner
from camac_dra.utils.cluster.nodes import wait_for_room
from camac_dra.utils.cluster.ray_session import in_short, quiet_ray, ray_session, resources_of
from camac_dra.utils.config.config_file import SHIPPED, parse_yaml, read_config_file
from camac_dra.utils.config.config_loader import as_yaml, build_config
from camac_dra.utils.errors import CamacError, ConfigurationError, check_one_of
from camac_dra.utils.file_handler import (
    FileHandler,
    atomic_write_bytes,
    atomic_write_text,
    json_bytes,
    writable_directory,
)
from camac_dra.utils.machine import available_cores
from camac_dra.utils.schema import Config
from camac_dra.utils.shipping import data_files

RUNS = "runs"
TUNE = "tune"
RESULT = "result.json"
OWN = "own"  # the algorithm that a scenario's configuration names
RULES = "rules"  # what needs no training
MOST_SEEDS = 1000
RETRIES = 2  # of a run on a cluster, whose node may be lost
SET_HERE = {
    "model.type": "--algorithms",
    "training.seed": "--seeds",
    "training.name": "--output",
    "training.output_dir": "--output",
}
KEPT = ("output_dir", "evaluation_episodes", "evaluation_seed", "evaluation_time_limit")  # of a scenario
LOGGERS = {  # of Ray Tune, by package: the class, its argument for the project, and the variable that sets it
    "wandb": ("WandbLoggerCallback", "project", "WANDB_PROJECT"),
    "mlflow": ("MLflowLoggerCallback", "experiment_name", "MLFLOW_EXPERIMENT_NAME"),
}

Say = Callable[[str], None]


@dataclass(frozen=True)
class Run:
    """One place of the grid: an algorithm on a scenario with a seed, or the rules, which have none."""

    scenario: str
    algorithm: str
    seed: int | None
    config: Config

    @property
    def name(self) -> str:
        """Return the name of its folder."""
        seed = "" if self.seed is None else f"_seed{self.seed}"
        return f"{self.scenario}_{self.algorithm}{seed}"

    @property
    def path(self) -> Path:
        """Return its folder."""
        return Path(self.config.training.output_dir) / self.name

    def result(self) -> dict[str, Any] | None:
        """Return what came of it, None where it is not over."""
        path = self.path / RESULT
        return FileHandler.load(path) if path.exists() else None


def grid(
    scenarios: Sequence[str],
    algorithms: Sequence[str],
    seeds: int,
    folder: Path,
    overrides: Mapping[str, Any],
    size: str | None = None,
    say: Say = lambda text: None,
    *,
    on_cluster: bool = False,
) -> list[Run]:
    """Return all runs, of each scenario the rules first. What cannot play a scenario is said and left out.

    Args:
        scenarios: names of our configurations, or files.
        algorithms: values of ``model.type``, or ``own``.
        seeds: how many of each, from 0.
        folder: of the benchmark.
        overrides: settings by dotted path, the same for all.
        size: of all scenarios, see `build_config`.
        say: is told what is left out, and why.
        on_cluster: whether the runs will be on a cluster, so that this machine needs no GPU.

    Raises:
        ConfigurationError: a scenario, an algorithm or a setting is wrong, or none fits the other.
    """
    if not 1 <= seeds <= MOST_SEEDS:
        raise ConfigurationError(f"--seeds: must be from 1 to {MOST_SEEDS}, got {seeds}")
    for name in SET_HERE.keys() & overrides.keys():
        raise ConfigurationError(f"--{name}: is set by the benchmark itself, see {SET_HERE[name]}")
    for algorithm in algorithms:
        build_config({"model": {} if algorithm == OWN else {"type": algorithm}})  # is there such a one?
    _refuse_names([Path(scenario).stem for scenario in scenarios])
    runs = []
    unfit = []
    for scenario in scenarios:
        place = {"training.output_dir": str((folder / RUNS).resolve())}
        own = build_config(scenario, {**overrides, **place}, size)
        name = Path(scenario).stem
        prove(own, gpu_elsewhere=on_cluster)
        fitting = []
        for algorithm in algorithms:
            try:
                config = _with_algorithm(own, algorithm, scenario, {**overrides, **place}, size)
                prove(config, gpu_elsewhere=on_cluster)
            except CamacError as error:
                unfit.append(f"{algorithm} does not fit {name}: {error}")
                continue
            fitting += [
                Run(name, algorithm, seed, config.with_value("training.seed", seed)) for seed in range(seeds)
            ]
        runs += [Run(name, RULES, None, own), *fitting] if fitting else []
    if not runs:
        raise ConfigurationError(
            "\n  ".join(["--algorithms: must fit a scenario:", *(unfit or ["got none"])])
        )
    for line in unfit:
        say(f"Left out: {line}")
    return runs


def _refuse_names(names: Sequence[str]) -> None:
    """Raise `ConfigurationError` where there are none, or runs would share a folder or could have none."""
    if not names:
        raise ConfigurationError("--scenarios: must name at least one, got none")
    if wrong := [name for name in names if names.count(name) > 1 or not re.fullmatch(r"\w[\w.+=@-]*", name)]:
        raise ConfigurationError(
            "--scenarios: files must have names of their own, of letters, digits, and . + = @ - inside, got "
            f"{wrong[0]!r}"
        )


def _with_algorithm(
    own: Config, algorithm: str, scenario: str, overrides: Mapping[str, Any], size: str | None
) -> Config:
    """Return a scenario's configuration, ``own``, with another algorithm and the settings that suit that one.

    They are those of our file of its name, or defaults; episodes are judged as before.
    """
    if algorithm in (OWN, own.model.type):
        return own
    known = read_config_file(SHIPPED[algorithm])[0] if algorithm in SHIPPED else {}
    kept = {name: getattr(own.training, name) for name in KEPT}
    others = {
        "model": {**known.get("model", {}), "type": algorithm},
        "training": {**known.get("training", {}), **kept},
    }
    return build_config(scenario, {**others, **overrides}, size)


def carry_out(
    runs: Sequence[Run], folder: Path, loggers: Sequence[Callback], say: Say, address: str | None = None
) -> dict[str, str]:
    """Carry out what is left of the runs, side by side, as far as Ray has cores; return why some failed.

    Ray is that at ``address``, or one started here.

    Raises:
        ConfigurationError: a run of that name was begun with other settings.
        CheckpointError: another process is working in the folder.
        KeyboardInterrupt: it was stopped; called again, it goes on.
    """
    for run in runs:
        if (run.path / CONFIG).exists():
            both = build_config(run.path / CONFIG), run.config
            refuse_other_settings(run.path, *(kept_settings(one, ("name", "output_dir")) for one in both))
    left = {run.name: run for run in runs if run.result() is None}
    if len(left) < len(runs):
        say(f"{len(runs) - len(left)} of {len(runs)} runs are done already")
    if not left:
        return {}
    os.environ.setdefault("TUNE_DISABLE_AUTO_CALLBACK_LOGGERS", "1")  # each run has files of its own
    grid_points = [
        {"name": name, "scenario": run.scenario, "algorithm": run.algorithm, "seed": run.seed}
        for name, run in left.items()
    ]
    most = max(run.config.training.num_workers for run in left.values())
    files = [file for run in left.values() for file in data_files(run.config)]
    with ExitStack() as stack:
        stack.enter_context(ray_session(max(available_cores() - 1, most), address, files))
        shared = None
        if address is not None:
            largest = max(left.values(), key=lambda run: run.config.training.num_workers).config
            wait_for_room(resources_of(largest).bundles, largest.training.wait_limit, "fewer --num_workers")
            shared = stack.enter_context(closing(SharedFolder()))
        stack.enter_context(hold(writable_directory(folder)))
        configs = {name: as_yaml(run.config) for name, run in left.items()}
        work = partial(carry_out_one, configs=configs, shared=shared)
        work.__name__ = "run"  # type: ignore[attr-defined]  # Tune names it so
        tuner = Tuner(
            tune.with_resources(work, lambda settings: resources_of(left[settings["run"]["name"]].config)),
            param_space={"run": tune.grid_search(grid_points)},
            tune_config=TuneConfig(trial_name_creator=lambda trial: trial.config["run"]["name"]),
            run_config=RunConfig(
                name=TUNE,
                storage_path=str(folder.resolve()),
                callbacks=[Progress(len(left), say), *loggers],
                failure_config=FailureConfig(max_failures=0 if address is None else RETRIES),
                verbose=0,
            ),
        )
        results = run_tuner(tuner)
    failed = {one.config["run"]["name"]: in_short(one.error) for one in results if one.error}
    if any(run.result() is None for name, run in left.items() if name not in failed):
        raise KeyboardInterrupt
    return failed


def carry_out_one(
    settings: Mapping[str, Any], *, configs: Mapping[str, str], shared: SharedFolder | None = None
) -> None:
    """Carry out one run in this process, and write its result; on a cluster, through ``shared``."""
    quiet_ray()
    name = settings["run"]["name"]
    given = build_config(parse_yaml(configs[name], CONFIG), {"training.name": name})
    with nullcontext(given) if shared is None else shared.working_copy(given) as config:
        home = Path(config.training.output_dir) / name
        result = _judge_rules(config, home) if settings["run"]["algorithm"] == RULES else _train(config)
        atomic_write_bytes(home / RESULT, json_bytes(result))


def _judge_rules(config: Config, home: Path) -> dict[str, Any]:
    """Play the held-out episodes with all rules, and find their optimum."""
    home.mkdir(parents=True, exist_ok=True)
    atomic_write_text(home / CONFIG, as_yaml(config))
    if config.environment.factory is None:
        random = heuristics_of(config.environment.held_out())["random"]()
        others = [name for name in heuristics_for(config) if name != random.name]
        found = judge(random, config, others).to_dict()
    else:
        episodes = config.training.evaluation_episodes
        seed = config.training.evaluation_seed
        rows = [
            {"name": rule.name, "measures": rule.means()}
            for rule in play_baselines(config.environment, episodes, seed)
        ]
        found = {"optimum": None, "rows": rows}
    tune.report({row["name"]: earned(row["measures"]) for row in found["rows"]})
    return found


def _train(config: Config) -> dict[str, Any]:
    """Train, or train on, and play the held-out episodes with the best policy."""
    with Experiment.begin_or_resume(config) as experiment:
        experiment.loop.on_evaluation = lambda evaluation: tune.report(dict(evaluation))
        status = experiment.train()
        history = experiment.loop.history
        counters = experiment.algorithm.counters
        policy = load_policy(experiment.best_checkpoint(), trust=config)
        training = config.training
        episodes = training.evaluation_episodes
        seed = training.evaluation_seed
        measures, _ = evaluate_and_score(policy, config.held_out(), episodes, seed)
    return {
        "status": status.value,
        "episodes": counters.episodes,
        "env_steps": counters.env_steps,
        "seconds": history.seconds,
        "measures": measures,
    }


def earned(measures: Mapping[str, float]) -> float:
    """Return what agents earned: the efficiency, or in somebody else's environment each one's return."""
    return measures["efficiency"] if "efficiency" in measures else measures["return_per_agent"]


class Progress(Callback):
    """Says what is done."""

    def __init__(self, total: int, say: Say) -> None:
        """``say`` is told of each of ``total`` runs."""
        self._total = total
        self._say = say
        self._over = 0

    def __getstate__(self) -> dict[str, Any]:
        """Return nothing: Tune keeps a copy to restore from, which is not done here."""
        return {}

    def on_trial_complete(self, iteration: int, trials: list[Any], trial: Any, **info: Any) -> None:
        """Say that a run is over."""
        self._tell(trial, "done")

    def on_trial_error(self, iteration: int, trials: list[Any], trial: Any, **info: Any) -> None:
        """Say that a run failed."""
        self._tell(trial, "failed")

    def _tell(self, trial: Any, what: str) -> None:
        self._over += 1
        self._say(f"{self._over} of {self._total}: {trial.config['run']['name']} {what}")


def loggers_of(names: Sequence[str]) -> list[Callback]:
    """Return Ray Tune's loggers of these names; they take their own settings from the environment.

    Raises:
        ConfigurationError: there is none of that name, its package is not installed, or it lacks a key say.
    """
    made = []
    for name in names:
        check_one_of("--loggers: each", name, LOGGERS, ConfigurationError)
        if find_spec(name) is None:
            raise ConfigurationError(f"--loggers: {name} is not installed: pip install {name}")
        kind, argument, variable = LOGGERS[name]
        options = {argument: os.environ.get(variable) or "camac-dra"}
        try:
            made.append(getattr(import_module(f"ray.air.integrations.{name}"), kind)(**options))
            made[-1].setup()
        except Exception as error:  # each package has its own
            raise ConfigurationError(f"--loggers: {name} does not work here: {in_short(error)}") from error
    return made
