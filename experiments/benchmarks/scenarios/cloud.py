"""A GPU cluster: hosts that learned to bid against the usual placement rules.

Run it with ``python experiments/benchmarks/scenarios/cloud.py [FOLDER]``; ``--help`` lists the options. Bids
are learned and first judged on small clusters with synthetic pods. Given a folder with Alibaba's files (see
docs/scenarios/cloud.md), every policy also plays the published cluster of 1,213 hosts, which checks our
simulator against the published one. The figure is the share of GPUs allocated once pods have asked for all.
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

import matplotlib.pyplot as plt
import numpy as np
from _fields import QUICK_MINUTES, judge, train_seeds
from _training_runs import positive

from camac_dra.environment.scenarios.cloud import PARTS
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.acting import JointPolicy
from camac_dra.models.heuristics import RequestPolicy, heuristics_of
from camac_dra.models.policy_loading import load_policy_for
from camac_dra.training.evaluation.episodes import evaluate
from camac_dra.utils.cluster.ray_session import quiet_ray
from camac_dra.utils.command_line import run_command
from camac_dra.utils.config.config_loader import build_config
from camac_dra.utils.schema import EnvironmentConfig

CONFIG = Path(__file__).resolve().parents[3] / "rllib_configs" / "cloud.yaml"
HOSTS = "openb_node_list_gpu_node.csv"
PODS = "openb_pod_list_{}.csv"
# Mean of ten seeds where pods have asked for all GPUs, in %: experiments/analysis/expected_results of the
# published simulator.
PUBLISHED = {
    "default": {"best_fit": 92.86, "fgd": 95.23},
    "multigpu50": {"best_fit": 95.62, "fgd": 97.09},
}
MINUTES = 5.0  # of training for each seed


def published_size(folder: Path, trace: str) -> EnvironmentConfig:
    """Return the published cluster with the pods of one of its traces."""
    files = {"hosts": str(folder / HOSTS), "pods": str(folder / PODS.format(trace))}
    return build_config(CONFIG, {"environment.dynamics.options": files}, "full").environment


def allocated(policy: RequestPolicy, problem: EnvironmentConfig) -> float:
    """Return the share of the GPUs that pods have at the end of one episode, in %."""
    return 100.0 * float(evaluate(policy, problem, 1, 0).episodes["gpu_allocation"][0])


def published_cluster(folder: Path, trace: str, checkpoints: list[Path]) -> dict[str, list[float]]:
    """Play one trace with the trained policies and the rules that have a published figure; print them."""
    problem = published_size(folder, trace)
    published = PUBLISHED[trace]
    rows = {JointPolicy.name: [allocated(load_policy_for(one, problem), problem) for one in checkpoints]}
    rows |= {name: [allocated(heuristics_of(problem)[name](), problem)] for name in published}
    print(f"\n{trace}: GPUs allocated, in %")
    for name, shares in rows.items():
        beside = f" (published: {published[name]})" if name in published else ""
        print(f"{name:<14}{', '.join(f'{share:.2f}' for share in shares)}{beside}", flush=True)
    return rows


def draw_hosts(trained: RequestPolicy, path: Path) -> None:
    """Draw what is idle of each GPU of a small cluster once pods have asked for all; grey: there is none."""
    problem = build_config(CONFIG).environment.held_out()
    rivals = {"best fit": heuristics_of(problem)["best_fit"](), "trained": trained}
    figure, axes = plt.subplots(1, len(rivals), figsize=(9, 4), sharey=True, layout="constrained")
    for axis, (name, policy) in zip(axes, rivals.items(), strict=True):
        env = VectorEnvironment(problem, 1, seed=0, autoreset=False)
        env.reset(0)
        policy.begin(env)
        there, done = env.state.world["cards"][0] > 0.0, False  # (G, N)
        while not done:
            result = env.step_requests(policy.requests(env))
            done = bool(result.done[0])
        idle = np.where(there, env.state.world["cards"][0] / PARTS, np.nan).T  # (N, G)
        drawn = axis.imshow(idle, cmap="Oranges", vmin=0.0, vmax=1.0, aspect="auto", interpolation="nearest")
        axis.set_facecolor("0.9")
        used = result.episodes[0]["gpu_allocation"]
        axis.set(title=f"{name}: {used:.1%} of the GPUs in use", xlabel="GPU", xticks=range(idle.shape[1]))
    axes[0].set_ylabel("host")
    figure.colorbar(drawn, ax=axes, label="idle part of a GPU")
    figure.savefig(path, dpi=90)


def main() -> int:
    """Learn, play, compare, print, write."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n\n")[0], allow_abbrev=False)
    parser.add_argument("folder", type=Path, nargs="?", help="with the files of the published cluster")
    parser.add_argument("--seeds", type=positive(int), metavar="N", help="seeds 0 to N - 1 (default: 3)")
    parser.add_argument("--quick", action="store_true", help="one seed, hardly trained")
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write the figures there")
    parser.add_argument("--picture", type=Path, metavar="FILE", help="draw what is idle of a small cluster")
    options = parser.parse_args()
    seeds = options.seeds or (1 if options.quick else 3)
    quiet_ray()
    with tempfile.TemporaryDirectory() as folder:
        minutes = QUICK_MINUTES if options.quick else MINUTES
        checkpoints, took = train_seeds(str(CONFIG), seeds, folder, minutes)
        config = build_config(CONFIG)
        small = judge(checkpoints, config, 2 if options.quick else config.training.evaluation_episodes)
        if options.picture is not None:
            draw_hosts(load_policy_for(checkpoints[0], config.environment.held_out()), options.picture)
        traces = PUBLISHED if options.folder else ()
        found = {trace: published_cluster(options.folder, trace, checkpoints) for trace in traces}
    if options.json is not None:
        options.json.write_text(
            json.dumps({"runs": took, "small": small, "published": found}, indent=2) + "\n"
        )
    return 0


if __name__ == "__main__":
    raise SystemExit(run_command(main))
