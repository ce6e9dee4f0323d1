"""Measure the energy that trained charging stations deliver, and the emissions they save, in a held-out year.

Run it with ``python experiments/benchmarks/scenarios/smart_grid.py``; ``--help`` lists the options. Each
seed's best checkpoint is also evaluated at the site as it was built (``--size full``). Energy and emissions
are relative to least laxity, which charges as early as possible.
"""

import os
import sys
from pathlib import Path

os.environ.setdefault("OMP_NUM_THREADS", "1")
os.environ.setdefault("RAY_ENABLE_AUTO_CONNECT", "0")
sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from collections import defaultdict
from collections.abc import Sequence
from typing import Any

import matplotlib.pyplot as plt
import numpy as np
from _fields import Variant, parse_options, run

from camac_dra.config.command_line import run_command
from camac_dra.config.schema import Config
from camac_dra.environment.state import EnvironmentState
from camac_dra.environment.vector_api import StepResult
from camac_dra.models.heuristics import RequestPolicy, make_heuristic
from camac_dra.models.policy_loading import load_policy
from camac_dra.training.evaluation.episodes import evaluate

BASELINE = "least_laxity"
MIN_ENERGY = 1e-9  # keeps the emission rate of a day without cars finite
FILES = {
    "config": "Use this site configuration instead of smart_grid.yaml.",
    "picture": "Plot the day with the largest saving to FILE as a PNG.",
}


def main() -> int:
    """Train each seed, compare the policies with the baselines, and report the results."""
    options, settings = parse_options(__doc__, FILES)
    results = run(options.config or "smart_grid", options, settings, [Variant("full", "full")], draw_day)
    for size, comparisons in results.items():
        print(f"\n{size:<24}{'energy':>9}{'CO2 saved per kWh':>20}")
        show_savings(comparisons)
    return 0


def show_savings(comparisons: Sequence[dict[str, Any]]) -> None:
    """Print each policy's energy and emissions per kWh, relative to the baseline's, over all seeds."""
    energy: dict[str, float] = defaultdict(float)
    emissions: dict[str, float] = defaultdict(float)
    for comparison in comparisons:
        for row in comparison["rows"]:
            energy[row["name"]] += row["measures"]["served"]
            emissions[row["name"]] += row["measures"]["cost"]
    for name in energy:
        energy_share = energy[name] / energy[BASELINE]
        saving = 1.0 - emissions[name] / emissions[BASELINE] / energy_share
        print(f"{name:<24}{energy_share:>9.1%}{saving:>20.1%}")


def record_days(policy: RequestPolicy, config: Config) -> tuple[np.ndarray, np.ndarray]:
    """Return the site's power in kW and the price, (T, D) each, in the T slots of the D held-out days."""
    power = []
    price = []

    def record(before: EnvironmentState, result: StepResult, after: EnvironmentState) -> None:
        power.append(result.info["grants"].sum(axis=(1, 2)))
        price.append(result.info["price"][:, 0, 0])

    training = config.training
    evaluate(policy, config.held_out(), training.evaluation_episodes, training.evaluation_seed, watch=record)
    return np.array(power), np.array(price)


def draw_day(checkpoint: Path, path: str, settings: dict[str, Any]) -> None:
    """Plot the site's power draw and the emission rate on the day with the largest emission saving."""
    policy = load_policy(checkpoint)
    config = policy.config
    assert config is not None
    sessions = config.environment.dynamics.sessions
    assert sessions is not None
    baseline_power, price = record_days(make_heuristic(BASELINE, config), config)
    power = np.stack([baseline_power, record_days(policy, config)[0]])  # (2, T, D)
    rate = (price - sessions.price_base) / sessions.price_scale
    energy = np.maximum(power.sum(axis=1), MIN_ENERGY)  # (2, D)
    mean_rates = (power * rate).sum(axis=1) / energy
    day = int(((mean_rates[0] - mean_rates[1]) * energy.min(axis=0)).argmax())
    hours = np.arange(len(rate)) * sessions.slot_minutes / 60.0
    figure, (above, below) = plt.subplots(
        2, 1, figsize=(9, 4), sharex=True, height_ratios=(1, 2), layout="constrained"
    )
    above.plot(hours, rate[:, day], color="0.4", linewidth=0.8)
    above.set(ylabel="kg CO₂ per kWh", ylim=(0.0, None))
    for name, draw in zip(("least laxity", "trained"), power, strict=True):
        below.step(hours, draw[:, day], where="post", label=name, linewidth=1.2)
    below.set(xlabel="hour of the day", ylabel="kW", xlim=(6.0, 22.0))
    below.legend(loc="upper right")
    figure.savefig(path, dpi=90)


if __name__ == "__main__":
    raise SystemExit(run_command(main))
