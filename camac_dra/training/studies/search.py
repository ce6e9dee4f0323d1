"""Hyperparameter search with Ray Tune: trials are runs, ASHA stops those that fall behind.

::

    DIR/trials/<trial>/   a run as any other      DIR/tune/      what Tune resumes from
    DIR/results.csv       a row per trial         DIR/best.yaml  the best trial's configuration
    DIR/search.json       the settings, the space and the number of samples that all of it belongs to
"""

from __future__ import annotations

import itertools
import json
import math
import random
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, TypeAlias

import pandas as pd
from ray import tune
from ray.tune import RunConfig, TuneConfig, Tuner
from ray.tune.schedulers import ASHAScheduler
from ray.tune.search import BasicVariantGenerator

from camac_dra.training.algorithms.learner import total_env_steps
from camac_dra.training.environments import prove
from camac_dra.training.experiment import Experiment
from camac_dra.training.runs.run_directory import CONFIG, METRICS, kept_settings, refuse_other_settings
from camac_dra.training.studies.tuning import run_tuner
from camac_dra.utils.cluster.ray_session import in_short, quiet_ray, resources_of
from camac_dra.utils.config.config_file import parse_yaml, read_config_file
from camac_dra.utils.config.config_loader import as_yaml, build_config
from camac_dra.utils.config.validation import shown
from camac_dra.utils.errors import CamacError, ConfigurationError, OutputError, check_one_of
from camac_dra.utils.file_handler import FileHandler, atomic_write_text
from camac_dra.utils.schema import Config

TRIALS = "trials"
TUNE = "tune"
RESULTS = "results.csv"
BEST = "best.yaml"
SEARCH = "search.json"
SCORE = "score"
TIME = "env_steps"
REDUCTION = 3  # ASHA lets one of so many go on at every rung (Li et al. 2020)
FIRST_RUNG = 8  # share of the training, one of so many, after which the first ones are stopped


@dataclass(frozen=True)
class Trial:
    """What one trial came to; the score is None where it was never evaluated."""

    name: str
    score: float | None  # the best on held-out episodes, of all its evaluations
    env_steps: int
    status: str
    settings: dict[str, Any]


class Search:
    """A search in a folder of its own, which an interrupted one is resumed from."""

    def __init__(self, config: Config, space: Space, folder: Path, samples: int) -> None:
        """Search ``space``, of `read_space`, around ``config``, with so many samples (times grid points)."""
        self._config = config
        self._space = space
        self._folder = folder
        self._samples = samples

    @property
    def processes(self) -> int:
        """Processes of one trial: one for the trial, and those that sample."""
        training = self._config.training
        return 1 + training.num_workers

    def run(self, *, resume: bool) -> list[Trial]:
        """Run all trials, or those that are left of a search that was interrupted; return all, best first.

        Raises:
            ConfigurationError: there is a search in the folder already, none to resume, or one with other
                settings, another space or another number of samples.
            OutputError: no trial was ever evaluated.
            KeyboardInterrupt: it was stopped; it can be resumed.
        """
        begun = (self._folder / TUNE).is_dir()
        if resume and not begun:
            raise ConfigurationError(f"--resume: there is no search in {self._folder}")
        if begun and not resume:
            raise ConfigurationError(
                f"--output: there is a search in {self._folder} already: --resume it, or choose another"
            )
        own = {**kept_settings(self._config, ("name", "output_dir")), "space": dict(self._space)}
        own["search"] = {"samples": self._samples}
        if resume:
            refuse_other_settings(self._folder, self._begun_with(), own)
        else:
            atomic_write_text(self._folder / SEARCH, json.dumps(own, indent=2) + "\n")
        found = run_tuner(self._tuner(resume=resume))
        errors = {Path(result.path).name: result.error for result in found if result.error}
        if self._is_finished():
            return self._report(errors)
        with suppress(OutputError):  # no trial may have come as far as an evaluation
            self._report(errors)
        raise KeyboardInterrupt  # Tune returns as usual after Ctrl-C

    def _is_finished(self) -> bool:
        """Return whether every trial has ended, by Tune's record; without one there is nothing to resume."""
        record = (self._folder / TUNE).resolve()
        if not record.is_dir():
            return True
        trials = tune.ExperimentAnalysis(str(record)).trials
        return sum(trial.is_finished() for trial in trials) >= self._samples * num_grid_points(self._space)

    def _begun_with(self) -> dict[str, Any]:
        try:
            before: dict[str, Any] = json.loads((self._folder / SEARCH).read_text(encoding="utf-8"))
        except FileNotFoundError:
            raise ConfigurationError(
                f"--resume: {self._folder} has no {SEARCH} to say what was searched: begin another search"
            ) from None
        return before

    def _tuner(self, *, resume: bool) -> Tuner:
        folder = self._folder.resolve()
        space = domains(self._space)
        work = partial(run_trial, config=as_yaml(self._config), folder=str(folder / TRIALS))
        work.__name__ = "trial"  # type: ignore[attr-defined]  # Tune names it so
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

    def _report(self, errors: Mapping[str, Exception]) -> list[Trial]:
        """Read what the trials wrote; write the table and the best configuration.

        ``errors`` are those of trials that crashed, by Tune's folders, whose names contain the trials'.
        """
        trials = []
        for path in sorted((self._folder / TRIALS).glob("*")):  # none: no folder
            error = next((error for name, error in errors.items() if f"_{path.name}_" in name), None)
            trials.append(self._read(path, error))
        trials.sort(key=lambda trial: (trial.score is None, -(trial.score or 0.0)))
        rows = [
            {"trial": one.name, SCORE: one.score, TIME: one.env_steps, "status": one.status, **one.settings}
            for one in trials
        ]
        FileHandler.save(pd.DataFrame(rows), self._folder / RESULTS)
        if not trials or trials[0].score is None:
            first = f"; the first error: {in_short(next(iter(errors.values())))}" if errors else ""
            raise OutputError(f"{self._folder}: no trial was evaluated; look at {self._folder / TUNE}{first}")
        best = build_config(
            self._folder / TRIALS / trials[0].name / CONFIG,
            {"training.name": None, "training.output_dir": self._config.training.output_dir},
        )
        atomic_write_text(self._folder / BEST, as_yaml(best))
        return trials

    def _read(self, path: Path, error: Exception | None) -> Trial:
        config = build_config(path / CONFIG)
        settings = {name: config.value_at(name) for name in self._space}
        try:
            metrics = json.loads((path / METRICS).read_text(encoding="utf-8"))
        except (FileNotFoundError, ValueError):
            return Trial(path.name, None, 0, _failed(error) or "not begun", settings)
        evaluations = metrics["evaluations"]
        scores = [evaluation["score"] for evaluation in evaluations]
        steps = evaluations[-1][TIME] if evaluations else 0
        status = _failed(error) or metrics["status"]
        if status == "training":  # Tune ends a trial when it hears of the last evaluation, before it is over
            status = "complete" if steps >= total_env_steps(self._config) else "stopped by ASHA"
        return Trial(path.name, max(scores, default=None), steps, status, settings)


def run_trial(settings: dict[str, Any], *, config: str, folder: str) -> None:
    """Run one trial in this process, or go on with it, and report every evaluation to Tune."""
    quiet_ray()
    name = tune.get_context().get_trial_id()
    own = {**settings, "training.name": name, "training.output_dir": folder}
    with Experiment.begin_or_resume(build_config(parse_yaml(config, CONFIG), own)) as experiment:
        experiment.loop.on_evaluation = report
        experiment.train()


def report(evaluation: Mapping[str, Any]) -> None:
    """Tell Tune how good a trial is now; ASHA may end it here."""
    tune.report({SCORE: evaluation["score"], TIME: evaluation[TIME]})


def _failed(error: Exception | None) -> str | None:
    return None if error is None else f"failed: {in_short(error)}"


# What a search may change

RANGES: dict[str, Callable[[Any, Any], Any]] = {
    "uniform": tune.uniform,
    "loguniform": tune.loguniform,
    "randint": lambda low, high: tune.randint(low, high + 1),
}
LISTS: dict[str, Callable[[list[Any]], Any]] = {"choice": tune.choice, "grid": tune.grid_search}
KINDS = (*RANGES, *LISTS)
Space: TypeAlias = Mapping[str, Mapping[str, list[Any]]]
"""What a search may change, by dotted path: one of ``KINDS`` with its values."""
OWN = ("training.name", "training.output_dir", "training.num_episodes", "training.time_limit")
MOST_COMBINATIONS = 64  # that are tried before any trial


def read_space(path: str | Path, config: Config) -> Space:
    """Return what a file says that a search may change, by dotted path::

        model.learning_rate: {loguniform: [1e-4, 1e-2]}   # between the two, by their logarithms
        training.entropy_coeff: {uniform: [0.0, 0.02]}    # between the two
        training.num_epochs: {randint: [2, 8]}            # whole numbers, both ends among them
        training.batch_size: {choice: [1024, 2048]}       # one of these
        model.gamma: {grid: [0.9, 0.95]}                  # all of these, each with all of the others

    Every value that can be drawn is checked against the configuration, of ranges both ends; and so are the
    combinations of what is in lists, with the lower ends of ranges: all, or 64 drawn ones of more.

    Raises:
        ConfigurationError: the file is malformed, a setting is unknown or one of the search's own, a value
            is out of its range, or values contradict each other.
    """
    data, origin = read_config_file(path)
    file = origin.name or str(path)
    for name, given in data.items():
        _check_domain(name, given, config, file)
    _check_combinations({name: _to_combine(given) for name, given in data.items()}, config, file)
    return data


def domains(space: Space) -> dict[str, Any]:
    """Return a space as Tune takes it."""
    found = {}
    for name, given in space.items():
        ((kind, values),) = given.items()
        found[name] = RANGES[kind](*values) if kind in RANGES else LISTS[kind](values)
    return found


def num_grid_points(space: Space) -> int:
    """Return how many trials a sample of the space has: one for each combination of what is in grids."""
    return math.prod(len(given["grid"]) for given in space.values() if "grid" in given)


def _check_domain(name: str, given: Any, config: Config, file: str) -> None:
    """Refuse what no trial could be given."""
    head = f"{file}: {name}"
    if name in OWN:
        raise ConfigurationError(f"{head}: is set by the search itself; leave it out")
    if not isinstance(given, dict) or len(given) != 1:
        raise ConfigurationError(
            f"{head}: must be one of {', '.join(KINDS)} with its values, such as {{uniform: [0.0, 1.0]}}, "
            f"got {given!r}"
        )
    (kind, values), *_ = given.items()
    check_one_of(f"{head}:", kind, KINDS, ConfigurationError)
    if not isinstance(values, list) or not values:
        raise ConfigurationError(f"{head}: {kind} needs a list of values, got {values!r}")
    drawn = values
    if kind in RANGES:
        _check_range(head, kind, values)
        if kind != "randint":  # settings that take whole numbers would take both ends
            drawn = [*values, values[0] + (values[1] - values[0]) / math.pi]
    for value in drawn:
        build_config(config, {name: value})


def _check_range(head: str, kind: str, values: list[Any]) -> None:
    """Refuse what is no pair of rising numbers, whole ones or positive ones where that is needed."""
    kinds = (int,) if kind == "randint" else (int, float)
    numbers = all(isinstance(v, kinds) and not isinstance(v, bool) for v in values)
    if len(values) != 2 or not numbers or not values[0] < values[1]:
        what = "whole numbers" if kind == "randint" else "numbers"
        raise ConfigurationError(f"{head}: {kind} needs two rising {what}, got {values!r}")
    if kind == "loguniform" and values[0] <= 0:
        raise ConfigurationError(f"{head}: loguniform needs numbers above 0, got {values!r}")


def _to_combine(given: Mapping[str, list[Any]]) -> list[Any]:
    (kind, values), *_ = given.items()
    return values[:1] if kind in RANGES else values


def _check_combinations(values: Mapping[str, list[Any]], config: Config, file: str) -> None:
    """Refuse combinations that no trial could begin with."""
    proven = set()
    for settings in _combinations(values):
        problem = repr([(name, v) for name, v in settings.items() if not name.startswith("training.")])
        try:
            combined = build_config(config, settings)
            if problem not in proven:  # environments of others may be slow to make
                prove(combined)
        except CamacError as error:
            drawn = ", ".join(f"{name} {shown(value)}" for name, value in settings.items())
            raise ConfigurationError(
                f"{file}: has values that contradict each other or the configuration; with {drawn}: {error}"
            ) from error
        proven.add(problem)


def _combinations(values: Mapping[str, list[Any]]) -> Iterator[dict[str, Any]]:
    if math.prod(map(len, values.values())) <= MOST_COMBINATIONS:
        for drawn in itertools.product(*values.values()):
            yield dict(zip(values, drawn, strict=True))
        return
    generator = random.Random(0)  # the same ones each time
    for _ in range(MOST_COMBINATIONS):
        yield {name: generator.choice(among) for name, among in values.items()}
