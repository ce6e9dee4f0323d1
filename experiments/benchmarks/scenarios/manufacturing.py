"""Compare learned bids with dispatching rules in a job shop, by their gap to the optimal makespan.

Run it with ``python experiments/benchmarks/scenarios/manufacturing.py [--seeds N] [--quick] [--json FILE]
[--picture FILE.png]``; it takes about five minutes. Bids are learned at the small size, where each episode
has 15 new random orders on 10 machines. They are then evaluated on the published instances la21 to la40
(``--size full``). The metric is the mean gap to the proven optima, with 95 % intervals over instances.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path

os.environ.setdefault("OMP_NUM_THREADS", "1")
sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import argparse
import json
import tempfile
from typing import Any

import numpy as np
from _fields import QUICK_MINUTES, train_seeds
from _training_runs import positive
from matplotlib.figure import Figure

from camac_dra.environment.heuristic import Heuristic
from camac_dra.environment.oracle import record_episodes, solve_oracle
from camac_dra.environment.scenarios.manufacturing import Manufacturing, MostWork
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.acting import JointPolicy
from camac_dra.models.heuristics import RequestPolicy
from camac_dra.models.policy_loading import load_policy_for
from camac_dra.training.evaluation.episodes import evaluate
from camac_dra.utils.cluster.ray_session import quiet_ray
from camac_dra.utils.command_line import run_command
from camac_dra.utils.config.config_loader import build_config
from camac_dra.utils.reporting.statistics import paired_difference_interval
from camac_dra.utils.schema import EnvironmentConfig

CONFIG = Path(__file__).resolve().parents[3] / "rllib_configs" / "manufacturing.yaml"
SIZES = {"15 x 10": slice(0, 5), "20 x 10": slice(5, 10), "30 x 10": slice(10, 15), "15 x 15": slice(15, 20)}
INSTANCES = 20  # la21 to la40, five of each size
MAX_GAP_RATIO = 0.75  # relative to the best rule's gap
PLOTTED_INSTANCE = "la18"
MINUTES = 5.0  # of training for each seed


def main() -> int:
    """Train each seed, compare the policies with the dispatching rules, and report the results."""
    options = _parse_options()
    quiet_ray()
    problem = build_config(str(CONFIG), size="full").environment.held_out()
    with tempfile.TemporaryDirectory() as folder:
        seeds = options.seeds or (1 if options.quick else 3)
        minutes = QUICK_MINUTES if options.quick else MINUTES
        checkpoints, runs = train_seeds(str(CONFIG), seeds, folder, minutes)
        trained = [load_policy_for(checkpoint, problem) for checkpoint in checkpoints]
        if options.picture is not None:
            draw(options.picture, checkpoints[0])
    gaps = {JointPolicy.name: np.stack([compute_gaps(policy, problem) for policy in trained])}
    gaps |= {rule.name: compute_gaps(rule(), problem)[None] for rule in Manufacturing.heuristics}
    results = {"runs": runs, "rows": show(gaps)}
    if options.json is not None:
        options.json.write_text(json.dumps(results, indent=2) + "\n")
    return 0


def compute_gaps(policy: RequestPolicy, problem: EnvironmentConfig) -> np.ndarray:
    """Return the relative gap between a policy's makespan and the optimum on each instance, shape (20,)."""
    return evaluate(policy, problem, INSTANCES, seed=0).episodes["gap"]


def show(gaps: dict[str, np.ndarray]) -> list[dict[str, Any]]:
    """Print the mean gaps and whether the target is met, and return the rows. Gaps are (runs, instances)."""
    rules = [name for name in gaps if name != JointPolicy.name]
    best = min(rules, key=lambda name: gaps[name].mean())
    print(
        f"\nMean gap to the optimum, in %\n{'policy':<20}" + "".join(f"{size:>9}" for size in SIZES), end=""
    )
    print(f"{'all':>7}{f'above {best}':>14}{'95 % interval':>18}")
    rows = []
    for name, policy_gaps in gaps.items():
        rng = np.random.default_rng(0)
        above = paired_difference_interval(policy_gaps.mean(axis=0), gaps[best][0], rng)
        row = {size: 100 * float(policy_gaps[:, instances].mean()) for size, instances in SIZES.items()}
        row |= {"all": 100 * float(policy_gaps.mean()), "above": 100 * above.estimate}
        low = 100 * above.low
        high = 100 * above.high
        label = name if len(policy_gaps) == 1 else f"{name} ({len(policy_gaps)} seeds)"
        print(f"{label:<20}" + "".join(f"{row[size]:>9.1f}" for size in SIZES), end="")
        print(f"{row['all']:>7.1f}{row['above']:>14.1f}{f'[{low:.1f}, {high:.1f}]':>18}")
        rows.append({"name": name, "runs": len(policy_gaps), **row, "low": low, "high": high})
    gap_ratio = gaps[JointPolicy.name].mean() / gaps[best].mean()
    met = "met   " if gap_ratio <= MAX_GAP_RATIO else "MISSED"
    print(f"\n{met}  gap at most {MAX_GAP_RATIO:.0%} of the best rule's ({best}): {gap_ratio:.0%}")
    return rows


def draw(path: Path, checkpoint: Path) -> None:
    """Plot Gantt charts of one instance for a dispatching rule, the trained policy and the optimum."""
    options = {
        "environment.num_agents": 10,
        "environment.dynamics.options.evaluation.instances": [PLOTTED_INSTANCE],
    }
    problem = build_config(str(CONFIG), options).environment.held_out()
    plan = solve_oracle(record_episodes(problem, 1, seed=0)).grants
    policies: dict[str, RequestPolicy] = {
        "most work remaining": MostWork(),
        "trained": load_policy_for(checkpoint, problem),
        "optimum": Replay(plan),
    }
    figure = Figure(figsize=(8.0, 6.0), layout="constrained")
    for axes, (name, policy) in zip(
        figure.subplots(len(policies), sharex=True), policies.items(), strict=True
    ):
        env = VectorEnvironment(problem, 1, autoreset=False)
        env.reset(0)
        policy.begin(env)
        episodes: list[dict[str, float]] = []
        while not episodes:
            floor = env.state.world
            result = env.step_requests(policy.requests(env))
            order, machine = np.nonzero(result.info["served"][0])
            begin = np.full(len(order), floor["clock"][0])
            colors = [f"C{j}" for j in order]
            axes.barh(
                machine, floor["time"][0, order], left=begin, color=colors, edgecolor="white", linewidth=0.4
            )
            episodes = result.episodes
        axes.set_title(f"{name}: {episodes[0]['makespan']:.0f}", loc="left", fontsize=10)
        axes.set(ylabel="machine", yticks=range(0, 10, 3))
        axes.spines[["top", "right"]].set_visible(False)
    axes.set_xlabel(f"time; each colour is an order of {PLOTTED_INSTANCE}")
    figure.savefig(path, dpi=110)


class Replay(Heuristic):
    """A policy that replays a precomputed plan of requests with shape (T, B, N, R)."""

    name = "plan"
    description = "the optimal schedule"

    def __init__(self, plan: np.ndarray) -> None:
        self._plan = plan

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Return the requests of this step."""
        return self._plan[env.state.time]


def _parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n\n")[0], allow_abbrev=False)
    parser.add_argument(
        "--seeds", type=positive(int), metavar="N", help="Train with seeds 0 to N - 1 (default: 3)."
    )
    parser.add_argument("--quick", action="store_true", help="Train one seed for a few seconds.")
    parser.add_argument("--json", type=Path, metavar="FILE", help="Also write the results to FILE as JSON.")
    parser.add_argument(
        "--picture", type=Path, metavar="FILE", help="Plot the machine schedules of one instance to FILE."
    )
    return parser.parse_args()


if __name__ == "__main__":
    raise SystemExit(run_command(main))
