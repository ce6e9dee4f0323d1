"""Multi-objective studies that train policies for different objective weights and evaluate their trade-offs.

A **sweep** trains one policy per weight vector. A **conditioned** policy is trained once, observing weights
that are sampled per episode, and is then evaluated with each weight vector (Abels et al. 2019; Yang, Sun and
Narasimhan 2019). Policies and heuristics are evaluated on the same held-out episodes, so each becomes a point
in objective space. The quality of a set of points is its hypervolume (Zitzler and Thiele 1999).

Axes: E episodes, O objectives in the order of `OBJECTIVES`.
"""

import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

import numpy as np

from camac_dra.config.schema import Config
from camac_dra.config.schema.environment import OBJECTIVES, SAMPLED
from camac_dra.config.validation import validated
from camac_dra.environment.heuristic import RequestPolicy
from camac_dra.environment.oracle import record_episodes
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.acting import JointPolicy
from camac_dra.models.heuristics import HEURISTICS
from camac_dra.models.policy_loading import load_policy
from camac_dra.training.evaluation.episodes import EvaluationResult, evaluate
from camac_dra.training.experiment import Experiment
from camac_dra.training.persistence.run_directory import METRICS, check_same_settings, comparable_settings
from camac_dra.training.training_loop import Status
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.files import atomic_write_text

STUDY = "study.json"
RUNS = "runs"
POINTS = "points"
SWEEP = "sweep"
CONDITIONED = "conditioned"
_REPORTED_METRICS = (
    *(f"objective_{name}" for name in OBJECTIVES),
    "efficiency",
    "jain",
    "cost",
    "lost_share",
    "success_rate",
)
_REFERENCE_MARGIN = 0.1  # fraction of the worst heuristic's distance to the ideal
_FINISHED = (Status.COMPLETE.value, Status.OUT_OF_TIME.value, Status.STOPPED_EARLY.value)

Log = Callable[[str], None]


@dataclass(frozen=True)
class Point:
    """One policy's objective values and metrics, averaged over the held-out episodes."""

    method: str  # sweep, conditioned, or the name of a heuristic
    objectives: tuple[float, ...]  # (O,) sums over steps and agents
    measures: dict[str, float]
    decides: str  # alone, together or centrally
    seed: int | None = None  # training seed
    weights: tuple[float, ...] | None = None  # (O,) objective weights used in training or evaluation


@dataclass(frozen=True)
class Box:
    """The bounds used to normalize objectives, from the reference point to the ideal point.

    The ideal is unattainable: all demand is served immediately and equally, at no cost. In each objective,
    the reference is worse than the worst heuristic by a tenth of that heuristic's distance to the ideal, so
    that even the worst heuristic adds volume. Neither bound depends on a trained policy.
    """

    reference: np.ndarray  # (O,)
    ideal: np.ndarray  # (O,)

    def within(self, points: np.ndarray) -> np.ndarray:
        """Normalize points (P, O) so that the reference is 0 and the ideal is 1."""
        return (points - self.reference) / (self.ideal - self.reference)


class ParetoStudy:
    """Trains and evaluates policies, caching the results in a folder so that no work is repeated.

    ::

        DIR/study.json        the study's configuration
            runs/NAME/        one run per policy, in the format of `camac_dra.run`
            points/NAME.json  that policy's evaluation results
    """

    def __init__(self, config: Config, folder: Path, say: Log = lambda text: None) -> None:
        """Resume the study in ``folder``, or start a new one.

        Args:
            config: the problem and training settings, with reward_function ``weighted`` and objective
                weights ``sampled``.
            folder: the folder that stores the study.
            say: receives progress messages.

        Raises:
            ConfigurationError: the objective weights are not sampled, or the folder contains a study with
                different settings.
        """
        if config.environment.objective_weights != SAMPLED:
            raise ConfigurationError(
                "environment.objective_weights: must be 'sampled' for a study of trade-offs, with "
                f"reward_function 'weighted', got {config.environment.objective_weights!r}"
            )
        self.config = config
        self.folder = folder
        self._log = say
        settings = comparable_settings(config, ("name", "output_dir", "seed"))
        path = folder / STUDY
        if path.exists():
            check_same_settings(folder, json.loads(path.read_text(encoding="utf-8")), settings)
        else:
            self._write(path, settings)

    def sweep(self, weights: Iterable[Sequence[float]], seeds: Iterable[int]) -> list[Point]:
        """Train and evaluate one policy for each of the ``weights`` (O,) and each seed."""
        grid = [(seed, tuple(map(float, w))) for seed in seeds for w in weights]
        return [self._sweep_point(seed, w) for seed, w in grid]

    def conditioned(
        self, weights: Iterable[Sequence[float]], seeds: Iterable[int], longer: int = 1
    ) -> list[Point]:
        """Train one policy per seed for ``longer`` times the episodes; evaluate it with all ``weights``."""
        weight_vectors = [tuple(map(float, w)) for w in weights]
        points = []
        for seed in seeds:
            name = f"{CONDITIONED}_x{longer}_seed{seed}"
            changes: dict[str, dict[str, Any]] = {
                "training": {"num_episodes": longer * self.config.training.num_episodes}
            }
            limit = self.config.training.time_limit
            if limit is not None:
                changes["training"]["time_limit"] = longer * limit
            config = self._make_run_config(changes, name, seed)
            policy = None
            for w in weight_vectors:
                file = f"{name}_{_format_weights(w)}"
                if (point := self._load_point(file)) is None:
                    policy = policy or self._train_or_load(config)
                    result = self._evaluate(config, policy, w)
                    point = self._save_point(file, _make_point(CONDITIONED, result, seed, w))
                points.append(point)
        return points

    def heuristics(self, names: Iterable[str]) -> list[Point]:
        """Evaluate the named heuristics, which ignore the objective weights."""
        points = []
        for name in names:
            if (point := self._load_point(f"heuristic_{name}")) is None:
                self._log(f"Evaluating {name}")
                result = self._evaluate(self.config, HEURISTICS[name]())
                point = self._save_point(f"heuristic_{name}", _make_point(name, result))
            points.append(point)
        return points

    def box(self, heuristics: Sequence[Point]) -> Box:
        """Compute the normalization bounds from the total demand and the heuristics' results."""
        training = self.config.training
        problem = self.config.environment.held_out()
        episodes = record_episodes(problem, training.evaluation_episodes, training.evaluation_seed)
        share = VectorEnvironment(problem).constraints.unit * problem.num_resources  # (R,)
        demand = (episodes.demanded / share).sum(axis=2)  # (E, N)
        total_value = float((demand * episodes.weights).sum(axis=1).mean())
        ideal = np.array([total_value, 0.0, float(demand.sum(axis=1).mean())])
        worst = np.array([p.objectives for p in heuristics]).min(axis=0)
        return Box(worst - _REFERENCE_MARGIN * (ideal - worst), ideal)

    # One policy

    def _sweep_point(self, seed: int, weights: tuple[float, ...]) -> Point:
        name = f"{SWEEP}_{_format_weights(weights)}_seed{seed}"
        cached = self._load_point(name)
        if cached is not None:
            return cached
        fixed = {
            "objective_weights": dict(zip(OBJECTIVES, weights, strict=True)),
            "objective_concentration": 1.0,
        }
        config = self._make_run_config({"environment": fixed}, name, seed)
        result = self._evaluate(config, self._train_or_load(config))
        return self._save_point(name, _make_point(SWEEP, result, seed, weights))

    @staticmethod
    def _evaluate(
        config: Config, policy: RequestPolicy, weights: Sequence[float] | None = None
    ) -> EvaluationResult:
        """Evaluate a policy on the held-out episodes. Conditioned agents observe ``weights``."""
        training = config.training
        return evaluate(
            policy, config.held_out(), training.evaluation_episodes, training.evaluation_seed, weights
        )

    def _train_or_load(self, config: Config) -> JointPolicy:
        """Return a run's best policy, first starting or resuming its training if that is unfinished."""
        path = Path(config.training.output_dir) / str(config.training.name)
        if _read_status(path) not in _FINISHED:
            self._log(f"{'Resuming' if path.exists() else 'Training'} {path.name}")
            with Experiment.begin_or_resume(config) as experiment:
                if experiment.train() is Status.INTERRUPTED:
                    raise KeyboardInterrupt
        return load_policy(path, trust=config)

    def _make_run_config(self, changes: Mapping[str, Mapping[str, Any]], name: str, seed: int) -> Config:
        settings = {"name": name, "seed": seed, "output_dir": str(self.folder / RUNS)}
        data = self.config.model_dump()
        for section, values in {**changes, "training": {**changes.get("training", {}), **settings}}.items():
            data[section].update(values)
        return validated(data)

    # Storage

    def _load_point(self, name: str) -> Point | None:
        path = self.folder / POINTS / f"{name}.json"
        if not path.exists():
            return None
        data = json.loads(path.read_text(encoding="utf-8"))
        weights = data["weights"]
        return Point(
            **{
                **data,
                "objectives": tuple(data["objectives"]),
                "weights": None if weights is None else tuple(weights),
            }
        )

    def _save_point(self, name: str, point: Point) -> Point:
        self._write(self.folder / POINTS / f"{name}.json", asdict(point))
        return point

    @staticmethod
    def _write(path: Path, data: Any) -> None:
        path.parent.mkdir(parents=True, exist_ok=True)
        atomic_write_text(path, json.dumps(data, indent=2) + "\n")


def _make_point(
    method: str, result: EvaluationResult, seed: int | None = None, weights: tuple[float, ...] | None = None
) -> Point:
    measures = {name: float(result.episodes[name].mean()) for name in _REPORTED_METRICS}
    objectives = tuple(measures[f"objective_{name}"] for name in OBJECTIVES)
    return Point(method, objectives, measures, result.decides, seed, weights)


def _format_weights(weights: Sequence[float]) -> str:
    """Format weights for a file name, such as ``0.5-0.25-0.25``."""
    return "-".join(f"{weight:.4g}" for weight in weights)


def _read_status(run: Path) -> str | None:
    """Return a run's recorded training status, or None if there is none."""
    try:
        status: str = json.loads((run / METRICS).read_text(encoding="utf-8"))["status"]
    except FileNotFoundError, ValueError, KeyError:
        return None
    return status
