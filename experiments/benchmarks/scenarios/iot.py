"""Compare trained radio nodes with untrained ones, local rules and a central scheduler.

Run it with ``python experiments/benchmarks/scenarios/iot.py``; ``--help`` lists the options. Each seed trains
on 13 nodes and 4 channels, and its best checkpoint is also evaluated at the full size of 50 nodes and 16
channels, beside one that trained there with ``--size full``.
``--links`` adds a full-size evaluation on a trace of delivery ratios; see docs/scenarios.md.
"""

import os
import sys
from pathlib import Path

os.environ.setdefault("OMP_NUM_THREADS", "1")
os.environ.setdefault("RAY_ENABLE_AUTO_CONNECT", "0")
sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from dataclasses import replace
from typing import Any

import matplotlib.pyplot as plt
import numpy as np
from _fields import CONFIGS, full_size_variants, parse_options, run

from camac_dra.config.command_line import run_command
from camac_dra.config.config_loader import build_config
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.heuristics import RequestPolicy, heuristics_of
from camac_dra.models.policy_loading import load_policy_for

FILES = {
    "links": "Also evaluate the full size on the trace of delivery ratios in FILE.",
    "picture": "Plot the channel loads at the small size to FILE as a PNG.",
}


def main() -> int:
    """Train each seed, compare the policies with the baselines, and report the results."""
    options, settings = parse_options(__doc__, FILES)
    transferred = full_size_variants(options, "links")
    native = [
        replace(variant, name=f"{variant.name}, trained there", training_size="full")
        for variant in transferred
    ]
    run("iot", options, settings, [*transferred, *native], draw_channels)
    return 0


def draw_channels(checkpoint: Path, path: str, settings: dict[str, Any]) -> None:
    """Plot each channel's load over a day, under the best-channel rule and under the trained policy."""
    problem = build_config(str(CONFIGS / "iot.yaml"), settings).environment.held_out()
    policies: dict[str, RequestPolicy] = {
        "each node on its best channel": heuristics_of(problem)["best_channel"](),
        "trained": load_policy_for(checkpoint, problem),
    }
    figure, axes = plt.subplots(len(policies), 1, figsize=(9, 3.6), sharex=True, layout="constrained")
    for axis, (name, policy) in zip(axes, policies.items(), strict=True):
        env = VectorEnvironment(problem, seed=0)
        env.reset()
        policy.begin(env)
        results = [env.step_requests(policy.requests(env)) for _ in range(env.episode_length)]
        load = np.stack([result.info["load"][0, 0] for result in results], axis=1)  # (R, T)
        lost = np.sum([result.info["lost"].sum() for result in results])
        lost_share = lost / np.sum(
            [result.info["served"].sum() + result.info["lost"].sum() for result in results]
        )
        image = axis.imshow(load, cmap="coolwarm", vmin=0.0, vmax=2.0, aspect="auto", interpolation="nearest")
        axis.set(
            title=f"{name}: {lost_share:.0%} of the readings lost", ylabel="channel", yticks=range(len(load))
        )
    axes[-1].set_xlabel("quarter of an hour")
    figure.colorbar(image, ax=axes, label="load (1 = full capacity)")
    figure.savefig(path, dpi=90)


if __name__ == "__main__":
    raise SystemExit(run_command(main))
