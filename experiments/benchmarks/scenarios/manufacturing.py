"""What learned bids are worth in a job shop: gaps to the optimum beside the dispatching rules.

Run it with ``python experiments/benchmarks/scenarios/manufacturing.py [--seeds N] [--quick] [--json FILE]
[--picture FILE.png]``: about five minutes. Bids are learned on the small
size, where 15 orders on 10 machines are drawn anew in every episode, and then play the published instances
la21 to la40 (``--size full``). The figure is the mean gap to their proven
optima; 95 % intervals are over instances.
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
MOST_OF_GAP = 0.75  # of the best rule's
SHOWN = "la18"  # in the picture
MINUTES = 5.0  # of training for each seed


def main() -> int:
    """Learn, play, compare, print, write."""
    options = _options()
    quiet_ray()
    problem = build_config(str(CONFIG), size="full").environment.held_out()
    with tempfile.TemporaryDirectory() as folder:
        seeds = options.seeds or (1 if options.quick else 3)
        minutes = QUICK_MINUTES if options.quick else MINUTES
        checkpoints, took = train_seeds(str(CONFIG), seeds, folder, minutes)
        trained = [load_policy_for(checkpoint, problem) for checkpoint in checkpoints]
        if options.picture is not None:
            draw(options.picture, checkpoints[0])
    gaps = {JointPolicy.name: np.stack([gaps_of(policy, problem) for policy in trained])}
    gaps |= {rule.name: gaps_of(rule(), problem)[None] for rule in Manufacturing.heuristics}
    figures = {"runs": took, "rows": show(gaps)}
    if options.json is not None:
        options.json.write_text(json.dumps(figures, indent=2) + "\n")
    return 0


def gaps_of(policy: RequestPolicy, problem: EnvironmentConfig) -> np.ndarray:
    """Return by what share a policy's makespans exceed the optima (20,)."""
    return evaluate(policy, problem, INSTANCES, seed=0).episodes["gap"]


def show(gaps: dict[str, np.ndarray]) -> list[dict[str, Any]]:
    """Print the mean gaps (runs, instances) and whether the target is met; return the rows."""
    rules = [name for name in gaps if name != JointPolicy.name]
    best = min(rules, key=lambda name: gaps[name].mean())
    print(
        f"\nMean gap to the optimum, in %\n{'policy':<20}" + "".join(f"{size:>9}" for size in SIZES), end=""
    )
    print(f"{'all':>7}{f'above {best}':>14}{'95 % interval':>18}")
    rows = []
    for name, found in gaps.items():
        rng = np.random.default_rng(0)
        above = paired_difference_interval(found.mean(axis=0), gaps[best][0], rng)
        row = {size: 100 * float(found[:, which].mean()) for size, which in SIZES.items()}
        row |= {"all": 100 * float(found.mean()), "above": 100 * above.estimate}
        low = 100 * above.low
        high = 100 * above.high
        label = name if len(found) == 1 else f"{name} ({len(found)} seeds)"
        print(f"{label:<20}" + "".join(f"{row[size]:>9.1f}" for size in SIZES), end="")
        print(f"{row['all']:>7.1f}{row['above']:>14.1f}{f'[{low:.1f}, {high:.1f}]':>18}")
        rows.append({"name": name, "runs": len(found), **row, "low": low, "high": high})
    part = gaps[JointPolicy.name].mean() / gaps[best].mean()
    met = "met   " if part <= MOST_OF_GAP else "MISSED"
    print(f"\n{met}  at most {MOST_OF_GAP:.0%} of the gap of {best}, the best rule: {part:.0%}")
    return rows


def draw(path: Path, checkpoint: Path) -> None:
    """Write a picture of what the machines do in one instance: by a rule, as trained, and at best."""
    options = {"environment.num_agents": 10, "environment.dynamics.options.evaluation.instances": [SHOWN]}
    problem = build_config(str(CONFIG), options).environment.held_out()
    plan = solve_oracle(record_episodes(problem, 1, seed=0)).grants
    players: dict[str, RequestPolicy] = {
        "most work remaining": MostWork(),
        "trained": load_policy_for(checkpoint, problem),
        "optimum": Replay(plan),
    }
    figure = Figure(figsize=(8.0, 6.0), layout="constrained")
    for axes, (name, policy) in zip(figure.subplots(len(players), sharex=True), players.items(), strict=True):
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
    axes.set_xlabel(f"time; each colour is an order of {SHOWN}")
    figure.savefig(path, dpi=110)


class Replay(Heuristic):
    """Asks for what was planned (T, B, N, R)."""

    name = "plan"
    description = "the optimal schedule"

    def __init__(self, plan: np.ndarray) -> None:
        self._plan = plan

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Return the requests of this step."""
        return self._plan[env.state.time]


def _options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n\n")[0], allow_abbrev=False)
    parser.add_argument("--seeds", type=positive(int), metavar="N", help="seeds 0 to N - 1 (default: 3)")
    parser.add_argument("--quick", action="store_true", help="one seed, hardly trained")
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write the figures there")
    parser.add_argument("--picture", type=Path, metavar="FILE", help="draw what machines do in one instance")
    return parser.parse_args()


if __name__ == "__main__":
    raise SystemExit(run_command(main))
