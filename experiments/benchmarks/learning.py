r"""Train several seeds of one configuration, and compare them with the heuristics and the optimum.

Run it with ``python experiments/benchmarks/learning.py [--config FILE] [--seeds N] [--minutes M] [--quick]
[--json FILE]``. The seeds train sequentially in this process, as ``python -m camac_dra.run`` does with
``num_workers: 0``, each for the configured length but at most M minutes (5 by default). Each seed's best
checkpoint is chosen on separate episodes, and is then evaluated on the same held-out episodes as the
heuristics, all with the configured protocol in the loop.

A method's score is its share of the clairvoyant optimum: the interquartile mean over seeds and episodes, with
a stratified bootstrap 95 % interval (Agarwal et al. 2021). The ratio of the totals is shown too. The line
below the table gives the lead of the seeds' mean, on the same episodes, over the best heuristic with the same
decision mode (alone, together or centrally).

docs/results.md has the graph networks at about a quarter of their training time, for seeds 0 to 2:

    python -m camac_dra.run --config gnn --training.seed 0 --training.num_episodes 640 \
        --model.learning_rate 0.002 --training.fragment_length 25 --training.batch_size 1024 \
        --training.num_epochs 2 --training.evaluation_interval 40
"""

import os

os.environ.setdefault("OMP_NUM_THREADS", "1")
os.environ.setdefault("RAY_ENABLE_AUTO_CONNECT", "0")

import argparse
import json
import math
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import numpy as np
from _training_runs import positive, train
from rich.console import Console

from camac_dra.cluster.ray_session import quiet_ray
from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import Config
from camac_dra.models.acting import JointPolicy
from camac_dra.models.heuristics import HEURISTICS, RequestPolicy
from camac_dra.reporting.statistics import stratified_bootstrap_interval
from camac_dra.training.evaluation.comparison import Comparison, compare
from camac_dra.training.evaluation.episodes import evaluate

QUICK_MINUTES = 0.25


def main() -> None:
    """Train each seed, compare the policies with the heuristics, and report the results."""
    options = _parse_options()
    quiet_ray()
    overrides: dict[str, Any] = {"training.time_limit": 60.0 * options.minutes}
    runs = []
    policies = []
    with tempfile.TemporaryDirectory() as folder:
        for seed in range(options.seeds):
            settings = {**overrides, "training.seed": seed, "training.output_dir": folder}
            config = build_config(options.config, {**settings, "training.name": f"seed{seed}"})
            policy, stats = train(config)
            policies.append(policy)
            runs.append(stats)
            print(
                f"seed {seed}: {stats['status']} after {stats['seconds']:.0f} s, "
                f"{stats['agent_steps'] / 1e6:.1f} M agent steps",
                flush=True,
            )
    training = config.training
    baselines = [HEURISTICS[name]() for name in options.heuristics]
    comparison = compare(
        [*policies, *baselines],
        config.held_out(),
        training.evaluation_episodes,
        training.evaluation_seed,
    )
    Console(width=200).print(comparison.table())
    print(_describe_lead(policies, comparison, config))
    if options.json is not None:
        options.json.write_text(json.dumps({"runs": runs, "comparison": comparison.to_dict()}, indent=2))


def _describe_lead(policies: Sequence[JointPolicy], comparison: Comparison, config: Config) -> str:
    """Describe the trained policies' lead over the best heuristic with the same decision mode."""
    rows = comparison.rows
    optimum = comparison.reference.optimum
    decides = rows[JointPolicy.name].decides
    comparable = [row for name, row in rows.items() if name in HEURISTICS and row.decides == decides]
    if optimum is None or not comparable:
        return (
            "The lead cannot be computed: the optimum is unknown, or no heuristic has the same decision mode."
        )
    best = max(comparable, key=lambda row: row.share_of_oracle or -math.inf).name

    def shares(policy: RequestPolicy) -> np.ndarray:  # (E,)
        return evaluate(policy, config.held_out(), len(optimum), comparison.seed).efficiency / optimum

    trained = np.mean([shares(policy) for policy in policies], axis=0)
    leads = trained - shares(HEURISTICS[best]())  # paired, so that the difficulty of episodes cancels out
    lead = stratified_bootstrap_interval(leads, np.random.default_rng(0), statistic=np.mean)
    low, estimate, high = (100.0 * value for value in (lead.low, lead.estimate, lead.high))
    return f"Lead over {best}: {estimate:.1f} [{low:.1f}, {high:.1f}] percentage points of the optimum"


def _parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n\n")[0])
    parser.add_argument(
        "--config", metavar="FILE", help="Train this configuration instead of the default problem."
    )
    parser.add_argument(
        "--seeds",
        type=positive(int),
        default=5,
        metavar="N",
        help="Train with seeds 0 to N - 1 (default: 5).",
    )
    parser.add_argument(
        "--minutes",
        type=positive(float),
        default=5.0,
        metavar="M",
        help="Train each seed for at most M minutes (default: 5).",
    )
    parser.add_argument(
        "--heuristics",
        nargs="*",
        default=list(HEURISTICS),
        metavar="NAME",
        help="Compare with these heuristics (default: all).",
    )
    parser.add_argument(
        "--quick",
        action="store_true",
        help="Train two seeds for 15 seconds each, and skip the central planners.",
    )
    parser.add_argument("--json", type=Path, metavar="FILE", help="Also write the results to FILE as JSON.")
    options = parser.parse_args()
    if options.quick:
        options.seeds = min(options.seeds, 2)
        options.minutes = QUICK_MINUTES
        options.heuristics = [n for n in options.heuristics if not HEURISTICS[n]().central]
    return options


if __name__ == "__main__":
    main()
