"""Compare trained edge-computing users with the nearest-server, least-loaded and two-random-choices rules.

Run it with ``python experiments/benchmarks/scenarios/edge.py``; ``--help`` lists the options. Each seed
trains on 208 users and 32 servers, and its best checkpoint is also evaluated at the full size of 816 users
and 125 servers. ``--sites`` and ``--users`` add the original map of Melbourne; see docs/scenarios.md.
"""

import os
import sys
from pathlib import Path

os.environ.setdefault("OMP_NUM_THREADS", "1")
os.environ.setdefault("RAY_ENABLE_AUTO_CONNECT", "0")
sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from typing import Any

import matplotlib.pyplot as plt
import numpy as np
from _fields import CONFIGS, full_size_variants, parse_options, run
from matplotlib.axes import Axes
from matplotlib.collections import LineCollection

from camac_dra.config.command_line import run_command
from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import EnvironmentConfig
from camac_dra.environment.scenarios.edge import Edge
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.heuristics import RequestPolicy, heuristics_of
from camac_dra.models.policy_loading import load_policy_for

FILES = {
    "sites": "Read the servers' LATITUDE and LONGITUDE on the original map from FILE.",
    "users": "Read the users' LATITUDE and LONGITUDE on the original map from FILE.",
    "picture": "Plot each user's choice of server to FILE as a PNG.",
}
PLOTTED_SECOND = 50  # time within the episode


def main() -> int:
    """Train each seed, compare the policies with the baselines, and report the results."""
    options, settings = parse_options(__doc__, FILES)
    variants = full_size_variants(options, "sites", "users")

    def draw(checkpoint: Path, path: str, overrides: dict[str, Any]) -> None:
        draw_cities(checkpoint, path, {**overrides, **variants[-1].settings})

    run("edge", options, settings, variants, draw)
    return 0


def draw_cities(checkpoint: Path, path: str, settings: dict[str, Any]) -> None:
    """Plot one second of the full-size city under the nearest-server rule and under the trained policy."""
    problem = build_config(str(CONFIGS / "edge.yaml"), settings, "full").environment.held_out()
    policies: dict[str, RequestPolicy] = {
        "nearest server": heuristics_of(problem)["nearest"](),
        "trained": load_policy_for(checkpoint, problem),
    }
    figure, axes = plt.subplots(1, 2, figsize=(12, 3.6), layout="constrained")
    for axis, (name, policy) in zip(axes, policies.items(), strict=True):
        draw_city(axis, problem, name, policy)
    figure.colorbar(axes[0].collections[-1], ax=axes, label="load (1 = full capacity)")
    figure.savefig(path, dpi=90)


def draw_city(axis: Axes, problem: EnvironmentConfig, name: str, policy: RequestPolicy) -> None:
    """Plot servers by size and load, with a line from each user to the server it selected."""
    env = VectorEnvironment(problem, seed=0)
    env.reset()
    policy.begin(env)
    done = needed = 0.0
    for _ in range(PLOTTED_SECOND):
        requests = policy.requests(env)
        scenario = env.dynamics
        capacity = env.state.draw["capacity"][0]
        assert isinstance(scenario, Edge)
        users = scenario.users[0].copy()
        sites = scenario.sites[0]
        info = env.step_requests(requests).info
        done = done + info["served"].sum()
        needed = needed + info["served"].sum() + info["lost"].sum()
    lines = np.stack([users, sites[requests[0].argmax(axis=1)]], axis=1)  # (N, 2, 2)
    axis.add_collection(LineCollection(list(lines), colors="0.7", linewidths=0.5))
    load = requests[0].sum(axis=0) / capacity
    axis.scatter(
        sites[:, 0], sites[:, 1], s=capacity / 12.0, c=load, cmap="coolwarm", vmin=0.0, vmax=2.0, zorder=2
    )
    axis.set(title=f"{name}: {done / needed:.0%} of the tasks done", xlabel="m", ylabel="m", aspect="equal")


if __name__ == "__main__":
    raise SystemExit(run_command(main))
