"""Hyperparameter search with Ray Tune, in which the ASHA scheduler stops low-scoring trials early.

Each trial is an ordinary training run. A search writes these files to its folder, DIR::

    DIR/trials/<trial>/   an ordinary run         DIR/tune/      Tune's state, for resuming
    DIR/results.csv       a row per trial         DIR/best.yaml  the best trial's configuration
    DIR/search.json       the search's settings, space and number of samples
"""

import itertools
import json
import math
import random
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import pandas as pd
from ray import tune
from ray.tune import RunConfig, TuneConfig, Tuner
from ray.tune.schedulers import ASHAScheduler
from ray.tune.search import BasicVariantGenerator

from camac_dra.cluster.ray_session import in_short, resources_of
from camac_dra.config.code_settings import find_code_settings, iter_strings
from camac_dra.config.config_file import parse_yaml, read_config_file
from camac_dra.config.config_loader import as_yaml, build_config
from camac_dra.config.schema import Config
from camac_dra.config.validation import shown
from camac_dra.tables.file_handler import FileHandler
from camac_dra.training.algorithms.learner import total_env_steps
from camac_dra.training.environments import check_training_setup
from camac_dra.training.evaluation.tasks import task_for
from camac_dra.training.evaluation.third_party.competition import comparable_score
from camac_dra.training.initial_agents import load_initial_agents
from camac_dra.training.persistence.inputs import check_same_inputs
from camac_dra.training.persistence.run_directory import (
    CONFIG,
    check_same_settings,
    comparable_settings,
    lock_directory,
    read_metrics,
)
from camac_dra.training.studies.tuning import open_trial, prepare_trial_process, run_tuner
from camac_dra.training.training_loop import Status
from camac_dra.utils.errors import CamacError, CheckpointError, ConfigurationError, OutputError, check_one_of
from camac_dra.utils.files import atomic_write_text, writable_directory
from camac_dra.utils.imports import SCRIPT
from camac_dra.utils.run_scope import run_scope

TRIALS = "trials"
TUNE = "tune"
RESULTS = "results.csv"
BEST = "best.yaml"
SEARCH = "search.json"
SNAPSHOTS = "experiment_state-*.json"  # Tune's records of the trials; it restores the last by name
SCORE = "score"
TIME = "env_steps"
REDUCTION = 3  # ASHA promotes one in this many trials at each rung (Li et al. 2020)
FIRST_RUNG = 8  # the first trials are stopped after 1/8 of the training steps

type Outcomes = dict[str, Exception | None]
"""Each ended trial's error or None, by the name of its Tune folder, which contains the trial's name."""


@dataclass(frozen=True)
class Trial:
    """The result of one trial; the score is None if no agents that it has trained were evaluated."""

    name: str
    score: float | None  # the best validation score, leaving out that of any initial agents
    env_steps: int
    status: str
    settings: dict[str, Any]

    @property
    def competes(self) -> bool:
        """Whether the trial can be the best one: it has a score, and has neither failed nor diverged."""
        return self.score is not None and not self.status.startswith(("failed", "diverged"))


class Search:
    """A hyperparameter search that keeps its state in a folder and can resume from it."""

    def __init__(self, config: Config, space: Space, folder: Path, samples: int) -> None:
        """Set up a search that varies the settings of ``config`` as specified in ``space``.

        `read_space` describes the format of ``space``. The search runs ``samples`` trials for each
        combination of the values of the ``grid`` settings. With no such settings, it runs ``samples`` trials
        in total.

        Raises:
            ConfigurationError: ``config`` names code in a script or notebook, which trials cannot import.
        """
        for setting, code in find_code_settings(config).items():
            if path := next((text for text in iter_strings(code) if text.startswith(SCRIPT)), None):
                raise ConfigurationError(
                    f"{setting}: trials run in other processes, which cannot import {path} from a script or "
                    "notebook. Move it into a module"
                )
        interval = config.training.min_evaluation_interval  # ASHA needs regular scores
        self._config = config.with_value("training.evaluation_interval", interval)
        self._space = space
        self._folder = folder
        self._samples = samples

    def run(self, *, resume: bool) -> list[Trial]:
        """Run all trials, or the remaining ones if resuming, and return every trial, best first.

        Raises:
            ConfigurationError: ``resume`` is false but the folder already contains a search, or ``resume`` is
                true but the folder contains none. Also raised if the search being resumed was started with
                different settings, code or data, another space or another number of samples.
            CheckpointError: another process is using the folder, or Tune's record of the trials is damaged.
            OutputError: the folder cannot be written, or every trial failed or was never evaluated.
            KeyboardInterrupt: the search was interrupted; it can be resumed.
        """
        started = (self._folder / TUNE).is_dir()
        if resume and not started:
            raise ConfigurationError(f"--resume: there is no search in {self._folder}")
        if started and not resume:
            raise ConfigurationError(
                f"--output: {self._folder} already contains a search. Pass --resume, or choose another folder"
            )
        with lock_directory(writable_directory(self._folder)):
            return self._run_trials(resume=resume)

    def _run_trials(self, *, resume: bool) -> list[Trial]:
        settings = {**comparable_settings(self._config, ("name", "output_dir")), "space": dict(self._space)}
        settings["search"] = {"samples": self._samples}
        if resume:
            check_same_settings(self._folder, self._load_settings(), settings)
            for trial in self._trial_folders():
                check_same_inputs(trial, build_config(trial / CONFIG))
        else:
            atomic_write_text(self._folder / SEARCH, json.dumps(settings, indent=2) + "\n")
        results = run_tuner(self._tuner(resume=resume and self._has_snapshot()))
        trials = tune.ExperimentAnalysis(str((self._folder / TUNE).resolve())).trials
        outcomes: Outcomes = {trial.relative_logdir: None for trial in trials if trial.is_finished()}
        # Tune's snapshot can show a trial as running although its process was killed.
        outcomes |= {Path(result.path).name: result.error for result in results if result.error}
        if len(outcomes) >= self._samples * num_grid_points(self._space):
            return self._report(outcomes)
        with suppress(OutputError):  # possibly no trial has been evaluated yet
            self._report(outcomes)
        raise KeyboardInterrupt  # Tune returns as usual after Ctrl-C

    def _has_snapshot(self) -> bool:
        """Return whether Tune can restore the trials. If it cannot, it starts again with a single sample.

        Raises:
            CheckpointError: it cannot, although trials have begun.
        """
        if snapshots := sorted((self._folder / TUNE).glob(SNAPSHOTS)):
            with suppress(ValueError):  # Tune does not write the file atomically
                if json.loads(snapshots[-1].read_bytes())["trial_data"]:
                    return True
        if self._trial_folders():
            raise CheckpointError(
                f"--resume: the newest {SNAPSHOTS} in {self._folder / TUNE} is missing or damaged. Start a "
                f"new search in another folder; the trials so far remain in {self._folder / TRIALS}"
            )
        return False

    def _trial_folders(self) -> list[Path]:
        return sorted(path.parent for path in (self._folder / TRIALS).glob(f"*/{CONFIG}"))

    def _load_settings(self) -> dict[str, Any]:
        try:
            before: dict[str, Any] = json.loads((self._folder / SEARCH).read_text(encoding="utf-8"))
        except FileNotFoundError:
            raise ConfigurationError(
                f"--resume: cannot resume the search, because its settings file {SEARCH} is missing from "
                f"{self._folder}. Start a new search"
            ) from None
        return before

    def _tuner(self, *, resume: bool) -> Tuner:
        folder = self._folder.resolve()
        space = domains(self._space)
        work = partial(run_trial, config=as_yaml(self._config), folder=str(folder / TRIALS))
        work.__name__ = "trial"  # type: ignore[attr-defined]  # Tune reads this name
        trainable = tune.with_resources(work, resources_of(self._config))
        if resume:
            return Tuner.restore(str(folder / TUNE), trainable, resume_errored=True, param_space=space)
        longest = total_env_steps(self._config)
        scheduler = ASHAScheduler(
            time_attr=TIME,
            max_t=longest,
            grace_period=max(1, longest // FIRST_RUNG),
            reduction_factor=REDUCTION,
        )
        return Tuner(
            trainable,
            param_space=space,
            tune_config=TuneConfig(
                metric=SCORE,
                mode="max",
                num_samples=self._samples,
                scheduler=scheduler,
                search_alg=BasicVariantGenerator(random_state=self._config.training.seed),
            ),
            run_config=RunConfig(name=TUNE, storage_path=str(folder), verbose=0),
        )

    def _report(self, outcomes: Outcomes) -> list[Trial]:
        """Read the trials' results, and write the results table and the best configuration."""
        trials = [self._read(path, outcomes) for path in self._trial_folders()]
        trials.sort(key=lambda trial: (not trial.competes, -(trial.score or 0.0)))
        rows = [
            {
                "trial": trial.name,
                SCORE: trial.score,
                TIME: trial.env_steps,
                "status": trial.status,
                **trial.settings,
            }
            for trial in trials
        ]
        FileHandler.save(pd.DataFrame(rows), self._folder / RESULTS)
        if not trials or not trials[0].competes:
            (self._folder / BEST).unlink(missing_ok=True)  # from before an interruption
            errors = [error for error in outcomes.values() if error]
            first = f". The first error was: {in_short(errors[0])}" if errors else ""
            raise OutputError(
                f"{self._folder}: no trial succeeded. See the logs in {self._folder / TUNE}{first}"
            )
        best = build_config(
            self._folder / TRIALS / trials[0].name / CONFIG,
            {"training.name": None, "training.output_dir": self._config.training.output_dir},
        )
        atomic_write_text(self._folder / BEST, as_yaml(best))
        return trials

    def _read(self, path: Path, outcomes: Outcomes) -> Trial:
        key = next((name for name in outcomes if f"_{path.name}_" in name), None)
        error = None if key is None else outcomes[key]
        config = build_config(path / CONFIG)
        settings = {name: config.value_at(name) for name in self._space}
        if not (metrics := read_metrics(path)):
            return Trial(path.name, None, 0, _failed(error) or "not begun", settings)
        evaluations = [evaluation for evaluation in metrics["evaluations"] if evaluation[TIME]]
        task = task_for(config, probe=False)
        scores = [comparable_score(task.rescored(evaluation)) for evaluation in evaluations]
        steps = evaluations[-1][TIME] if evaluations else 0
        status = _failed(error) or metrics["status"]
        if status == "training":  # Tune ends a trial in a report; in older searches, even in the last one
            stopped = "interrupted" if key is None else "stopped by ASHA"
            status = "complete" if steps >= total_env_steps(self._config) else stopped
        return Trial(path.name, max(scores, default=None), steps, status, settings)


@run_scope()
def run_trial(settings: dict[str, Any], *, config: str, folder: str) -> None:
    """Start or resume one trial in this process, and report every evaluation to Tune."""
    prepare_trial_process()
    name = tune.get_context().get_trial_id()
    overrides = {**settings, "training.name": name, "training.output_dir": folder}
    with open_trial(build_config(parse_yaml(config, CONFIG), overrides, refuse_unused="none")) as experiment:
        total = total_env_steps(experiment.config)
        # Tune ends a trial at the report that reaches the total, so that one waits until the run is complete.
        experiment.loop.on_evaluation = lambda row: report(row) if row[TIME] < total else None
        if experiment.train() is Status.COMPLETE:
            experiment.loop.task.check_trained_score(str(experiment.run.path))
            report(experiment.loop.history.evaluations[-1])


def report(evaluation: Mapping[str, Any]) -> None:
    """Report a trial's current score to Tune; ASHA may stop the trial here."""
    tune.report({SCORE: comparable_score(evaluation), TIME: evaluation[TIME]})


def _failed(error: Exception | None) -> str | None:
    return None if error is None else f"failed: {in_short(error)}"


# Search spaces

RANGES: dict[str, Callable[[Any, Any], Any]] = {
    "uniform": tune.uniform,
    "loguniform": tune.loguniform,
    "randint": lambda low, high: tune.randint(low, high + 1),
}
LISTS: dict[str, Callable[[list[Any]], Any]] = {"choice": tune.choice, "grid": tune.grid_search}
KINDS = (*RANGES, *LISTS)
type Space = Mapping[str, Mapping[str, list[Any]]]
"""The settings to vary, by dotted path; each maps one of ``KINDS`` to its values."""
_RESERVED_SETTINGS = ("training.name", "training.output_dir", "training.num_episodes", "training.time_limit")
MAX_COMBINATIONS = 64  # validated before the first trial starts


def read_space(path: str | Path, config: Config) -> Space:
    """Read a search space from a file that maps dotted setting paths to domains::

        model.learning_rate: {loguniform: [1e-4, 1e-2]}   # log-uniform between the bounds
        training.entropy_coeff: {uniform: [0.0, 0.02]}    # uniform between the bounds
        training.num_epochs: {randint: [2, 8]}            # integers, including both bounds
        training.batch_size: {choice: [1024, 2048]}       # one of these, at random
        model.gamma: {grid: [0.9, 0.95]}                  # every value, crossed with the other grids

    Every listed value and both bounds of every range are validated against the configuration. Combinations of
    values are validated too, with each range represented by its lower bound. If there are more than 64
    combinations, a random sample of 64 is validated.

    Raises:
        ConfigurationError: the file is malformed, a setting is unknown or reserved by the search, a value is
            out of range, or values contradict each other.
    """
    data, origin = read_config_file(path)
    file = origin.name or str(path)
    for name, domain in data.items():
        _check_domain(name, domain, config, file)
    _check_combinations({name: _values_to_combine(domain) for name, domain in data.items()}, config, file)
    return data


def domains(space: Space) -> dict[str, Any]:
    """Convert a search space to Ray Tune's format."""
    result = {}
    for name, domain in space.items():
        ((kind, values),) = domain.items()
        result[name] = RANGES[kind](*values) if kind in RANGES else LISTS[kind](values)
    return result


def num_grid_points(space: Space) -> int:
    """Return the number of combinations of the ``grid`` settings, each of which is one trial per sample."""
    return math.prod(len(domain["grid"]) for domain in space.values() if "grid" in domain)


def _check_domain(name: str, domain: Any, config: Config, file: str) -> None:
    """Raise `ConfigurationError` unless a search's entry, such as ``{uniform: [0.0, 1.0]}``, is valid."""
    head = f"{file}: {name}"
    if name in _RESERVED_SETTINGS:
        raise ConfigurationError(f"{head}: is set by the search itself. Remove it from the search space")
    if not isinstance(domain, dict) or len(domain) != 1:
        raise ConfigurationError(
            f"{head}: must be a mapping such as {{uniform: [0.0, 1.0]}}, got {domain!r}. The key must be "
            f"one of {', '.join(KINDS)}"
        )
    (kind, values), *_ = domain.items()
    check_one_of(f"{head}:", kind, KINDS, ConfigurationError)
    if not isinstance(values, list) or not values:
        raise ConfigurationError(f"{head}: {kind} needs a list of values, got {values!r}")
    drawn = values
    if kind in RANGES:
        _check_range(head, kind, values)
        if kind != "randint":  # an integer setting would accept both bounds, so also try a fraction
            drawn = [*values, values[0] + (values[1] - values[0]) / math.pi]
    for value in drawn:
        build_config(config, {name: value}, refuse_unused="none")  # another drawn value may give it effect


def _check_range(head: str, kind: str, values: list[Any]) -> None:
    """Require two increasing numbers: integers for ``randint``, and positive ones for ``loguniform``."""
    kinds = (int,) if kind == "randint" else (int, float)
    numbers = all(isinstance(v, kinds) and not isinstance(v, bool) for v in values)
    if len(values) != 2 or not numbers or not values[0] < values[1]:
        noun = "whole numbers" if kind == "randint" else "numbers"
        raise ConfigurationError(
            f"{head}: {kind} needs two {noun} [low, high] with low < high, got {values!r}"
        )
    if kind == "loguniform" and values[0] <= 0:
        raise ConfigurationError(f"{head}: loguniform needs numbers above 0, got {values!r}")


def _values_to_combine(domain: Mapping[str, list[Any]]) -> list[Any]:
    (kind, values), *_ = domain.items()
    return values[:1] if kind in RANGES else values


def _check_combinations(values: Mapping[str, list[Any]], config: Config, file: str) -> None:
    """Raise `ConfigurationError` if a combination of values is not a valid configuration."""
    checked = set()
    for settings in _combinations(values):
        problem = repr([(name, v) for name, v in settings.items() if not name.startswith("training.")])
        try:
            combined = build_config(config, settings, refuse_unused="none")
            if problem not in checked:  # third-party environments may be slow to create
                load_initial_agents(combined, check_training_setup(combined))
        except CamacError as error:
            drawn = ", ".join(f"{name} {shown(value)}" for name, value in settings.items())
            raise ConfigurationError(
                f"{file}: some values in the search space conflict with each other or with the base "
                "configuration. The combination "
                f"{drawn} fails: {error}"
            ) from error
        checked.add(problem)


def _combinations(values: Mapping[str, list[Any]]) -> Iterator[dict[str, Any]]:
    if math.prod(map(len, values.values())) <= MAX_COMBINATIONS:
        for drawn in itertools.product(*values.values()):
            yield dict(zip(values, drawn, strict=True))
        return
    generator = random.Random(0)  # the same ones each time
    for _ in range(MAX_COMBINATIONS):
        yield {name: generator.choice(options) for name, options in values.items()}
