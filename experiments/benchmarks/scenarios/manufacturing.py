"""Compare learned bids with dispatching rules in a job shop, by their gap to the optimal makespan.

Run it with ``python experiments/benchmarks/scenarios/manufacturing.py``; ``--help`` lists the options. Each
seed trains on 15 random orders and 10 machines. Its best checkpoint is also evaluated on the published
instances la21 to la40 (``--size full``).
"""

import os
import sys
from pathlib import Path

os.environ.setdefault("OMP_NUM_THREADS", "1")
sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from typing import Any

import numpy as np
from _fields import Variant, parse_options, run
from matplotlib.figure import Figure

from camac_dra.config.command_line import run_command
from camac_dra.config.config_loader import build_config
from camac_dra.environment.heuristic import Heuristic
from camac_dra.environment.oracle import record_episodes, solve_oracle
from camac_dra.environment.scenarios.dispatching import MostWork
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.heuristics import RequestPolicy
from camac_dra.models.policy_loading import load_policy_for

PLOTTED_INSTANCE = "la18"


def main() -> int:
    """Train each seed, compare the policies with the dispatching rules, and report the results."""
    options, settings = parse_options(__doc__, {"picture": "Plot one instance's schedules to FILE."})
    run("manufacturing", options, settings, [Variant("full", "full")], draw)
    return 0


def draw(checkpoint: Path, path: str, settings: dict[str, Any]) -> None:
    """Plot Gantt charts of one instance for a dispatching rule, the trained policy and the optimum."""
    options = {
        "environment.num_agents": 10,
        "environment.dynamics.options.evaluation.instances": [PLOTTED_INSTANCE],
    }
    problem = build_config("manufacturing", settings | options).environment.held_out()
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


if __name__ == "__main__":
    raise SystemExit(run_command(main))
