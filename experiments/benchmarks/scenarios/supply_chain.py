"""Compare the profit of trained supply-chain policies with base stock, a rolling plan and the optimum.

Run it with ``python experiments/benchmarks/scenarios/supply_chain.py``; ``--help`` lists the options. Each
seed trains with lost sales, and its best checkpoint is also evaluated with a backlog.
"""

import os
import sys
from pathlib import Path

os.environ.setdefault("OMP_NUM_THREADS", "1")
os.environ.setdefault("RAY_ENABLE_AUTO_CONNECT", "0")
sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from typing import Any

import numpy as np
from _fields import Variant, parse_options, run
from matplotlib.figure import Figure

from camac_dra.config.command_line import run_command
from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import EnvironmentConfig
from camac_dra.environment.scenarios.supply_chain import BaseStock
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.heuristics import RequestPolicy
from camac_dra.models.policy_loading import load_policy_for

PUBLISHED = (98, 213, 415)  # base-stock levels for or-gym's problem


def main() -> int:
    """Train each seed, compare the policies with the baselines, and report the results."""
    options, settings = parse_options(__doc__, {"picture": "Plot each policy's inventory over time to FILE."})
    run("supply_chain", options, settings, [Variant("backlog", "backlog")], draw)
    return 0


def mean_inventory(policy: RequestPolicy, problem: EnvironmentConfig) -> np.ndarray:
    """Return the chain's total inventory before each period (T,), averaged over 64 episodes."""
    env = VectorEnvironment(problem, 64, seed=0, autoreset=False)
    env.reset()
    policy.begin(env)
    inventory = []
    for _ in range(env.episode_length):
        world = env.state.world
        inventory.append(float((world["stock"].sum(axis=1) + world["transit"].sum(axis=(1, 2))).mean()))
        env.step_requests(policy.requests(env))
    return np.array(inventory)


def draw(checkpoint: Path, path: str, settings: dict[str, Any]) -> None:
    """Plot each policy's total inventory over time."""
    problem = build_config("supply_chain", settings).environment.held_out()
    published = BaseStock(PUBLISHED)
    published.name = "published_levels"
    policies: list[RequestPolicy] = [load_policy_for(checkpoint, problem), BaseStock(), published]
    figure = Figure(figsize=(6.0, 3.0), layout="constrained")
    axes = figure.subplots()
    for policy in policies:
        axes.plot(mean_inventory(policy, problem), label=policy.name.replace("_", " "))
    axes.set(xlabel="period", ylabel="units in the whole chain", ylim=(0.0, None))
    axes.legend(frameon=False)
    axes.spines[["top", "right"]].set_visible(False)
    figure.savefig(path, dpi=120)


if __name__ == "__main__":
    raise SystemExit(run_command(main))
