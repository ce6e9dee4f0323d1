"""Compare the profit of trained supply-chain policies with base stock, a rolling plan and the optimum.

Run it with ``python experiments/benchmarks/scenarios/supply_chain.py [--seeds N] [--minutes M] [--quick]
[--json FILE] [--picture FILE.png] [--section.setting VALUE ...]``; it takes about five minutes. Each seed
trains on ``rllib_configs/supply_chain.yaml``, where unmet demand is lost. Its best checkpoint is also
evaluated on the variant where unmet demand is backlogged. A policy's score is its share of the
perfect-foresight profit: the interquartile mean over seeds and episodes, with a stratified bootstrap 95 %
interval.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path

os.environ.setdefault("OMP_NUM_THREADS", "1")
os.environ.setdefault("RAY_ENABLE_AUTO_CONNECT", "0")
sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import json
import tempfile
from collections.abc import Sequence
from typing import Any

import numpy as np
from _fields import parse_options
from _training_runs import train
from matplotlib.figure import Figure

from camac_dra.environment.scenarios.supply_chain import BaseStock
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.acting import JointPolicy
from camac_dra.models.heuristics import RequestPolicy, heuristics_of
from camac_dra.training.evaluation.comparison import Comparison, compare
from camac_dra.utils.cluster.ray_session import quiet_ray
from camac_dra.utils.command_line import run_command
from camac_dra.utils.config.config_loader import build_config
from camac_dra.utils.schema import EnvironmentConfig

CONFIG = Path(__file__).resolve().parents[3] / "rllib_configs" / "supply_chain.yaml"
HEURISTICS = ("what_was_sold", "newsvendor", "base_stock", "run_out", "rolling_plan")
BASELINE = "base_stock"  # the trained policies must beat this heuristic
MIN_SHARE = 0.85  # target, as a share of the optimum
PUBLISHED = (98, 213, 415)  # base-stock levels for or-gym's problem
EPISODES = 256
QUICK_EPISODES = 8
PROBLEMS = {"lost sales (InvManagement-v1)": None, "backlog (InvManagement-v0)": "backlog"}


def main() -> int:
    """Train each seed, compare the policies with the baselines, and report the results."""
    options, settings = parse_options(__doc__, {"picture": "Plot each policy's inventory over time to FILE."})
    quiet_ray()
    policies = []
    run_stats = []
    with tempfile.TemporaryDirectory() as folder:
        for seed in range(options.seeds):
            run_settings = {
                "training.seed": seed,
                "training.output_dir": folder,
                "training.name": f"seed{seed}",
            }
            limit = {"training.time_limit": 60.0 * options.minutes}
            policy, run = train(build_config(str(CONFIG), {**limit, **settings, **run_settings}))
            policies.append(policy)
            run_stats.append(run)
            print(f"seed {seed}: {run['status']} after {run['seconds']:.0f} s", flush=True)
    results: dict[str, Any] = {"runs": run_stats}
    for title, size in PROBLEMS.items():
        config = build_config(str(CONFIG), settings, size)
        problem = config.environment.held_out()
        by_name = heuristics_of(config.environment)
        published = BaseStock(PUBLISHED)
        published.name = "published_levels"
        candidates: list[RequestPolicy] = [*policies, *(by_name[name]() for name in HEURISTICS), published]
        episodes = QUICK_EPISODES if options.quick else EPISODES
        outcome = compare(candidates, problem, episodes, config.training.evaluation_seed)
        show(title, outcome)
        results[title] = outcome.to_dict()
        if options.picture is not None and size is None:
            draw(Path(options.picture), problem, [policies[0], by_name[BASELINE](), published])
    if options.json is not None:
        options.json.write_text(json.dumps(results, indent=2) + "\n")
    return 0


def show(title: str, outcome: Comparison) -> None:
    """Print a table, and whether the targets are met."""
    optimum = outcome.reference.optimum
    assert optimum is not None
    print(
        f"\n{title}: {outcome.num_episodes} held-out episodes, perfect foresight earns {optimum.mean():.0f}"
    )
    print(f"{'policy':<22}{'profit':>8}{'of the optimum [95 %]':>24}{'fill rate':>11}{'bullwhip':>10}")
    for name, row in outcome.rows.items():
        assert row.interval is not None
        label = name if row.runs == 1 else f"{name} ({row.runs} seeds)"
        share, low, high = (
            100 * value for value in (row.interval.estimate, row.interval.low, row.interval.high)
        )
        interval = f"{share:.1f} % [{low:.1f}, {high:.1f}]"
        measures = row.measures
        print(
            f"{label:<22}{measures['profit']:>8.0f}{interval:>24}{100 * measures['fill_rate']:>9.0f} %"
            f"{measures['bullwhip']:>10.1f}"
        )
    trained = outcome.rows[JointPolicy.name].interval
    baseline = outcome.rows[BASELINE].interval
    assert trained is not None
    assert baseline is not None
    for text, met in (
        (f"above {BASELINE}", trained.low > baseline.high),
        (f"at least {MIN_SHARE:.0%} of the optimum", trained.low >= MIN_SHARE),
    ):
        print(f"{'met   ' if met else 'MISSED'}  {text}")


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


def draw(path: Path, problem: EnvironmentConfig, policies: Sequence[RequestPolicy]) -> None:
    """Plot each policy's total inventory over time."""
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
