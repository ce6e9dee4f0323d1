"""Train and evaluate trade-offs between service, cost and fairness, and plot their Pareto front.

Run it with ``python experiments/pareto.py [--config FILE] [--sweep | --conditioned] [--weights N]
[--seeds S ...] [--longer K] [--output DIR] [--quick] [--section.setting VALUE ...]``.

- ``--sweep`` trains one policy for each of N objective weight vectors. They form a lattice on the simplex,
  including its corners, so N is rounded up to the next lattice size (3, 6, 10, 15, ...).
- ``--conditioned`` trains one policy that observes weights sampled per episode, for K times as many episodes
  as a sweep policy, and then evaluates it with each of the N weight vectors.
- By default, both are run. The heuristics are always evaluated on the same held-out episodes.

Results that are already in DIR are reused and interrupted training is resumed, so a study can be stopped and
restarted with the same command. It writes ``pareto.json`` (all points, the front, and the hypervolumes with
their reference point) and ``pareto.png``. Hypervolumes are fractions of the box between the reference point
and the ideal point. The reference point is slightly worse than the worst heuristic in each objective. At the
ideal point, all demand is served immediately, at no cost and with perfect fairness.

A front has shape (P, O), for P points and O objectives. All objectives are maximized.
"""

import os

os.environ.setdefault("OMP_NUM_THREADS", "1")
os.environ.setdefault("RAY_ENABLE_AUTO_CONNECT", "0")

import argparse
import itertools
import json
import math
import sys
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Any

import matplotlib
import numpy as np

matplotlib.use("Agg")
import matplotlib.pyplot as plt

sys.path.insert(0, str(Path(__file__).resolve().parent))
from trade_offs import CONDITIONED, SWEEP, Box, ParetoStudy, Point

from camac_dra.cluster.ray_session import quiet_ray
from camac_dra.config.command_line import SIZE, parse_arguments, path_option, run_command
from camac_dra.config.config_loader import build_config
from camac_dra.config.schema.environment import OBJECTIVES
from camac_dra.environment.rewards.reward import check_objective_weights
from camac_dra.models.heuristics import HEURISTICS
from camac_dra.utils.files import atomic_write_text
from camac_dra.utils.job_paths import persistent_output_path

CONFIG = Path(__file__).resolve().parents[1] / "rllib_configs" / "pareto.yaml"
QUICK = {
    "training.num_episodes": 64,
    "training.evaluation_episodes": 4,
    "training.evaluation_interval": None,
}
QUICK_WEIGHTS = 3
LARGEST_SEED = 2**32 - 1
HEURISTIC = "heuristics"
PLANNER = "central planners"
COLOURS = {SWEEP: "#4878a8", CONDITIONED: "#d9702f", HEURISTIC: "#5f9e6e", PLANNER: "#9a9a9a"}
MARKERS = {SWEEP: "s", CONDITIONED: "o", HEURISTIC: "^", PLANNER: "v"}
# Plots show Jain's index itself: the objective is its change, summed over agents.
AXES = {
    "cost": "cost (price times granted fair shares, lower is better)",
    "objective_service": "service objective",
    "jain": "fairness (Jain's index)",
}


def non_dominated(points: np.ndarray) -> np.ndarray:
    """Return a mask (P,) of the ``points`` (P, O) that no other point dominates.

    A point dominates another if it is at least as good in every objective and better in one; equal points
    do not dominate each other.
    """
    points = np.asarray(points, np.float64)
    at_least = (points[:, None] >= points).all(axis=2)  # (P, P) row dominates column, or equals it
    better = (points[:, None] > points).any(axis=2)
    return np.logical_not((at_least & better).any(axis=0))


def hypervolume(points: np.ndarray, reference: np.ndarray) -> float:
    """Return the volume that ``points`` (P, O) dominate above the ``reference`` (O,).

    The measure is from Zitzler and Thiele (1999). It is computed exactly by slicing along each objective in
    turn (Zitzler 2001), which is fast enough for a few hundred points with three objectives. Points that are
    not above the reference in every objective contribute nothing.
    """
    above = np.asarray(points, np.float64) - np.asarray(reference, np.float64)  # (P, O)
    return _volume(above[(above > 0.0).all(axis=1)])


def _volume(points: np.ndarray) -> float:
    """Return the volume of the union of the boxes from 0 to each of the points (P, O), all above 0."""
    if not len(points):
        return 0.0
    if points.shape[1] == 1:
        return float(points.max())
    points = points[np.argsort(-points[:, -1])]
    heights = points[:, -1] - np.append(points[1:, -1], 0.0)  # (P,) from each point down to the next one
    return sum(
        float(heights[k]) * _volume(points[: k + 1, :-1]) for k in np.flatnonzero(heights > 0.0).tolist()
    )


def simplex_lattice(objectives: int, min_points: int) -> np.ndarray:
    """Return the smallest simplex lattice of weights (P, O) with at least ``min_points`` points.

    Each row sums to 1 and consists of multiples of 1/k for an integer k (Das and Dennis 1998). The corners of
    the simplex are included.
    """
    divisions = 1
    while math.comb(divisions + objectives - 1, objectives - 1) < min_points:
        divisions += 1
    parts = itertools.product(range(divisions, -1, -1), repeat=objectives)
    return np.array([part for part in parts if sum(part) == divisions]) / divisions


def category_of(point: Point) -> str:
    """Return the category of a point's policy: sweep, conditioned, heuristic or central planner."""
    if point.method in (SWEEP, CONDITIONED):
        return point.method
    return PLANNER if point.decides == "centrally" else HEURISTIC


def stack_objectives(points: Sequence[Point]) -> np.ndarray:
    """Stack the points' objective values into an array (P, O)."""
    return np.array([point.objectives for point in points]).reshape(-1, len(OBJECTIVES))


def compute_hypervolumes(points: Sequence[Point], box: Box) -> dict[str, dict[str, Any]]:
    """Return each policy category's hypervolume as a fraction of the box, per seed for trained policies."""
    hypervolumes: dict[str, dict[str, Any]] = {}
    for kind in dict.fromkeys(map(category_of, points)):
        members = [point for point in points if category_of(point) == kind]
        by_seed = {}
        for seed in dict.fromkeys(point.seed for point in members):
            scaled = box.within(stack_objectives([point for point in members if point.seed == seed]))
            by_seed[str(seed)] = hypervolume(scaled, np.zeros(len(OBJECTIVES)))
        mean = float(np.mean(list(by_seed.values())))
        hypervolumes[kind] = {"mean": mean, "by_seed": by_seed if members[0].seed is not None else None}
    together = hypervolume(box.within(stack_objectives(points)), np.zeros(len(OBJECTIVES)))
    return {**hypervolumes, "all together": {"mean": together, "by_seed": None}}


def compute_utilities(points: Sequence[Point], weights: np.ndarray) -> dict[str, list[float]]:
    """Return the utility of each policy category's best point under each row of ``weights`` (P, O).

    This assumes that users pick the policy that best suits their preference (Zintgraf et al. 2015). Utilities
    of trained policies are averaged over seeds.
    """
    utilities = {}
    for kind in dict.fromkeys(map(category_of, points)):
        members = [point for point in points if category_of(point) == kind]
        best = [
            (weights @ stack_objectives([p for p in members if p.seed == seed]).T).max(axis=1)
            for seed in dict.fromkeys(point.seed for point in members)
        ]
        utilities[kind] = np.mean(best, axis=0).tolist()
    return utilities


def draw(
    points: Sequence[Point], front: np.ndarray, hypervolumes: dict[str, dict[str, Any]], path: Path
) -> None:
    """Plot service against cost and against fairness, with filled markers for points on the Pareto front."""
    figure, panels = plt.subplots(1, 2, figsize=(12, 5.6))
    for axes, x in zip(panels, ("cost", "jain"), strict=True):
        num_labels = 0
        for point, best in zip(points, front, strict=True):
            kind = category_of(point)
            position = -point.objectives[1] if x == "cost" else point.measures["jain"], point.objectives[0]
            face = COLOURS[kind] if best else "none"
            axes.scatter(*position, s=46, marker=MARKERS[kind], facecolors=face, edgecolors=COLOURS[kind])
            if point.weights is None:
                offset = (5, 4) if num_labels % 2 else (5, -9)  # alternate, so nearby labels do not overlap
                num_labels += 1
                name = point.method.replace("_", " ")
                axes.annotate(name, position, offset, textcoords="offset points", fontsize=7)
        axes.set_xlabel(AXES[x])
        axes.set_ylabel(AXES["objective_service"] + " (higher is better)")
        axes.spines[["top", "right"]].set_visible(False)
        axes.grid(alpha=0.25)
    panels[0].invert_xaxis()  # better is to the right in both
    handles = [
        plt.Line2D([], [], color=COLOURS[kind], marker=MARKERS[kind], linestyle="", label=kind)
        for kind in COLOURS
        if kind in hypervolumes
    ]
    handles.append(
        plt.Line2D([], [], color="black", marker="o", linestyle="", fillstyle="none", label="dominated")
    )
    figure.legend(handles=handles, loc="lower center", ncols=len(handles), frameon=False, fontsize=9)
    shares = ", ".join(f"{kind} {volume['mean']:.3f}" for kind, volume in hypervolumes.items())
    figure.suptitle(
        f"Hypervolume, share of the box from the reference point to the ideal:\n{shares}", fontsize=11
    )
    figure.tight_layout(rect=(0, 0.05, 1, 1))
    figure.savefig(path, dpi=110)
    plt.close(figure)


def report(points: list[Point], study: ParetoStudy, box: Box, weights: np.ndarray, folder: Path) -> None:
    """Print the results, and write ``pareto.json`` and ``pareto.png``."""
    front = non_dominated(stack_objectives(points))
    hypervolumes = compute_hypervolumes(points, box)
    utilities_by_kind = compute_utilities(points, weights)
    for point, best in zip(points, front, strict=True):
        weights_text = "" if point.weights is None else " ".join(f"{w:.2f}" for w in point.weights)
        run = "" if point.seed is None else f"seed {point.seed}"
        service, cost, _ = point.objectives
        print(
            f"{point.method:<20}{weights_text:<16}{run:<8}service {service:>8.1f}  cost {-cost:>7.1f}"
            f"  jain {point.measures['jain']:.3f}  {'' if best else 'dominated'}"
        )
    print()
    for kind, volume in hypervolumes.items():
        utility = (
            f"   mean utility {np.mean(utilities_by_kind[kind]):>8.1f}" if kind in utilities_by_kind else ""
        )
        print(f"{kind:<18} hypervolume {volume['mean']:.4f}{utility}")
    results = {
        "objectives": list(OBJECTIVES),
        "episodes": study.config.training.evaluation_episodes,
        "evaluation_seed": study.config.training.evaluation_seed,
        "reference": box.reference.tolist(),
        "ideal": box.ideal.tolist(),
        "hypervolume": hypervolumes,
        "weights": weights.tolist(),
        "utility": utilities_by_kind,
        "points": [
            {**asdict(point), "dominated": not best} for point, best in zip(points, front, strict=True)
        ],
        "front": [index for index, best in enumerate(front.tolist()) if best],
    }
    atomic_write_text(folder / "pareto.json", json.dumps(results, indent=2) + "\n")
    draw(points, front, hypervolumes, folder / "pareto.png")
    print(f"\nWritten: {folder / 'pareto.json'}, {folder / 'pareto.png'}")


def main() -> int:
    """Train and evaluate the policies, and report the Pareto front."""
    options, settings = _parse_options()
    quiet_ray()
    overrides = {**(QUICK if options.quick else {}), **settings}
    config = build_config(options.config, overrides, options.size)
    weights = (
        simplex_lattice(len(OBJECTIVES), options.weights)
        if options.weight is None
        else np.array([check_objective_weights(weight, "--weight") for weight in options.weight])
    )
    study = ParetoStudy(config, options.output, lambda text: print(text, flush=True))
    both = not (options.sweep or options.conditioned)
    heuristic_names = [name for name in HEURISTICS if not (options.quick and HEURISTICS[name]().central)]
    heuristic_points = study.heuristics(heuristic_names)
    points: list[Point] = []
    if options.sweep or both:
        points += study.sweep(weights, options.seeds)
    if options.conditioned or both:
        points += study.conditioned(weights, options.seeds, options.longer)
    report(points + heuristic_points, study, study.box(heuristic_points), weights, options.output)
    return 0


def _parse_options() -> tuple[argparse.Namespace, dict[str, Any]]:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n\n")[0], allow_abbrev=False)
    parser.add_argument(
        "--config",
        "--scenario",
        **path_option(
            "FILE", "Read the problem from this configuration (default: pareto.yaml).", default=str(CONFIG)
        ),
    )
    parser.add_argument("--size", **SIZE)
    kind = parser.add_mutually_exclusive_group()
    kind.add_argument(
        "--sweep", action="store_true", help="Train only the sweep, which has one policy per weight vector."
    )
    kind.add_argument(
        "--conditioned", action="store_true", help="Train only the policy that observes the weights."
    )
    parser.add_argument(
        "--weights",
        type=_whole,
        default=10,
        metavar="N",
        help="Use a lattice of at least N weight vectors (default: 10).",
    )
    parser.add_argument(
        "--weight",
        nargs=len(OBJECTIVES),
        type=float,
        action="append",
        metavar=tuple(name.upper() for name in OBJECTIVES),
        help="Use this weight vector instead of a lattice. Repeat the option to add more.",
    )
    parser.add_argument(
        "--seeds",
        type=_seed,
        nargs="+",
        default=[0],
        metavar="S",
        help="Train with each of these seeds (default: 0).",
    )
    parser.add_argument(
        "--longer",
        type=_whole,
        default=1,
        metavar="K",
        help="Train the conditioned policy for K times as many episodes (default: 1).",
    )
    parser.add_argument(
        "--output",
        type=Path,
        default=Path("runs/pareto"),
        metavar="DIR",
        help="Store the study in DIR (default: runs/pareto).",
    )
    parser.add_argument(
        "--quick",
        action="store_true",
        help="Train for 64 episodes with 3 weight vectors, and skip the central planners.",
    )
    options, settings = parse_arguments(parser, sys.argv[1:])
    options.output = Path(persistent_output_path(str(options.output.expanduser())))
    if options.quick:
        options.weights = min(options.weights, QUICK_WEIGHTS)
    return options, settings


def _whole(text: str) -> int:
    number = int(text)
    if number < 1:
        raise argparse.ArgumentTypeError(f"must be at least 1, got {text}")
    return number


def _seed(text: str) -> int:
    number = int(text)
    if not 0 <= number <= LARGEST_SEED:
        raise argparse.ArgumentTypeError(f"must be from 0 to {LARGEST_SEED}, got {text}")
    return number


if __name__ == "__main__":
    raise SystemExit(run_command(main))
