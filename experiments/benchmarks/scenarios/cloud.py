"""Compare hosts that learned to bid with the usual placement rules on a GPU cluster.

Run it with ``python experiments/benchmarks/scenarios/cloud.py [FOLDER]``; ``--help`` lists the options. Bids
are learned and first evaluated on small clusters with synthetic pods. Given a folder with Alibaba's files
(github.com/alibaba/clusterdata), policies that train longer also run on the published cluster of 1,213 hosts,
which checks this simulator against the published one. The metric is the share of GPUs allocated once the
pods' total request reaches the cluster's capacity.
"""

import os
import sys
from pathlib import Path

os.environ.setdefault("OMP_NUM_THREADS", "1")
sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import argparse
import json
import tempfile
from typing import Any

import matplotlib.pyplot as plt
import numpy as np
from _fields import QUICK_MINUTES, compare_with_baselines, train_seeds
from _training_runs import positive

from camac_dra.cluster.ray_session import quiet_ray
from camac_dra.config.command_line import parse_arguments, run_command
from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import EnvironmentConfig
from camac_dra.environment.scenarios.cloud import PARTS
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.acting import JointPolicy
from camac_dra.models.heuristics import RequestPolicy, heuristics_of
from camac_dra.models.policy_loading import load_policy_for
from camac_dra.training.evaluation.episodes import evaluate

CONFIG = Path(__file__).resolve().parents[3] / "rllib_configs" / "cloud.yaml"
HOSTS = "openb_node_list_gpu_node.csv"
PODS = "openb_pod_list_{}.csv"
# GPU allocation in % once the pods' total request reaches capacity, averaged over ten seeds. Source:
# experiments/analysis/expected_results in the published simulator's repository.
PUBLISHED = {
    "default": {"best_fit": 92.86, "fgd": 95.23},
    "multigpu50": {"best_fit": 95.62, "fgd": 97.09},
}
MINUTES = 5.0  # of training for each seed
LONG_TRAINING = (  # the settings that the policies for the published cluster take from the size "full"
    "model.learning_rate",
    "training.num_episodes",
    "training.total_envs",
    "training.evaluation_interval",
)


def published_config(folder: Path, trace: str) -> EnvironmentConfig:
    """Return the configuration of the published cluster, with the pods of the given trace."""
    files = {"hosts": str(folder / HOSTS), "pods": str(folder / PODS.format(trace))}
    return build_config(
        CONFIG, {"environment.dynamics.options": {**files, "variety": 0.0}}, "full"
    ).environment


def measure_allocation(policy: RequestPolicy, problem: EnvironmentConfig) -> float:
    """Return the percentage of GPUs allocated to pods at the end of one episode."""
    return 100.0 * float(evaluate(policy, problem, 1, 0).episodes["gpu_allocation"][0])


def evaluate_published_cluster(folder: Path, trace: str, checkpoints: list[Path]) -> dict[str, list[float]]:
    """Print and return the GPU allocation on one trace, for trained policies and the main baselines."""
    problem = published_config(folder, trace)
    published = PUBLISHED[trace]
    rows = {
        JointPolicy.name: [
            measure_allocation(load_policy_for(checkpoint, problem), problem) for checkpoint in checkpoints
        ]
    }
    rows |= {
        name: [measure_allocation(heuristics_of(problem)[name](), problem)]
        for name in (*published, "fgd_cores")
    }
    print(f"\n{trace}: GPUs allocated, in %")
    for name, shares in rows.items():
        note = f" (published: {published[name]})" if name in published else ""
        print(f"{name:<14}{', '.join(f'{share:.2f}' for share in shares)}{note}", flush=True)
    return rows


def draw_hosts(trained: RequestPolicy, problem: EnvironmentConfig, path: Path) -> None:
    """Plot each GPU's idle share in a small cluster at the end of an episode. Grey cells have no GPU."""
    policies = {"best fit": heuristics_of(problem)["best_fit"](), "trained": trained}
    figure, axes = plt.subplots(1, len(policies), figsize=(9, 4), sharey=True, layout="constrained")
    for axis, (name, policy) in zip(axes, policies.items(), strict=True):
        env = VectorEnvironment(problem, 1, seed=0, autoreset=False)
        env.reset(0)
        policy.begin(env)
        has_gpu = env.state.world["cards"][0] > 0.0  # (G, N)
        done = False
        while not done:
            result = env.step_requests(policy.requests(env))
            done = bool(result.done[0])
        idle = np.where(has_gpu, env.state.world["cards"][0] / PARTS, np.nan).T  # (N, G)
        image = axis.imshow(idle, cmap="Oranges", vmin=0.0, vmax=1.0, aspect="auto", interpolation="nearest")
        axis.set_facecolor("0.9")
        used = result.episodes[0]["gpu_allocation"]
        axis.set(title=f"{name}: {used:.1%} of the GPUs in use", xlabel="GPU", xticks=range(idle.shape[1]))
    axes[0].set_ylabel("host")
    figure.colorbar(image, ax=axes, label="idle part of a GPU")
    figure.savefig(path, dpi=90)


def main() -> int:
    """Train each seed, compare the policies with the baselines, and report the results."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n\n")[0], allow_abbrev=False)
    parser.add_argument(
        "folder",
        type=Path,
        nargs="?",
        help="Also evaluate on the published cluster, whose files are in this folder.",
    )
    parser.add_argument(
        "--seeds", type=positive(int), metavar="N", help="Train with seeds 0 to N - 1 (default: 3)."
    )
    parser.add_argument("--quick", action="store_true", help="Train one seed for a few seconds.")
    parser.add_argument("--json", type=Path, metavar="FILE", help="Also write the results to FILE as JSON.")
    parser.add_argument(
        "--picture", type=Path, metavar="FILE", help="Plot the idle GPU capacity of a small cluster to FILE."
    )
    options, overrides = parse_arguments(parser, sys.argv[1:])
    if options.folder and overrides:
        parser.error("settings apply only to the small cluster, so they cannot be combined with a folder")
    seeds = options.seeds or (1 if options.quick else 3)
    quiet_ray()
    with tempfile.TemporaryDirectory() as folder:
        minutes = QUICK_MINUTES if options.quick else MINUTES
        checkpoints, runs = train_seeds(str(CONFIG), seeds, folder, minutes, overrides)
        config = build_config(CONFIG, overrides)
        small = compare_with_baselines(
            checkpoints, config, 2 if options.quick else config.training.evaluation_episodes
        )
        if options.picture is not None:
            problem = config.environment.held_out()
            draw_hosts(load_policy_for(checkpoints[0], problem), problem, options.picture)
        published_results: dict[str, Any] = {}
        if options.folder:
            full = build_config(CONFIG, size="full")
            settings = {name: full.value_at(name) for name in LONG_TRAINING}
            checkpoints, _ = train_seeds(str(CONFIG), seeds, f"{folder}/long", minutes, settings)
            published_results = {
                trace: evaluate_published_cluster(options.folder, trace, checkpoints) for trace in PUBLISHED
            }
    if options.json is not None:
        options.json.write_text(
            json.dumps({"runs": runs, "small": small, "published": published_results}, indent=2) + "\n"
        )
    return 0


if __name__ == "__main__":
    raise SystemExit(run_command(main))
