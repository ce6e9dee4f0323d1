"""Track the memory of all processes over 100,000 decisions with online learning, on an endless plant.

Run it with ``python experiments/benchmarks/online_learning.py [--quick] [--json FILE]``.
"""

import argparse
import json
import tempfile
from pathlib import Path

import numpy as np
import ray
import torch
from _memory import MIB, private_mib
from _price_problems import DAY, carbon_job, train

from camac_dra.apps.carbon.gpu_carbon import demand_by_day, hourly_carbon
from camac_dra.cluster.ray_settings import start_ray
from camac_dra.config.schema import EnvironmentConfig
from camac_dra.coordination.plant import MeasuredPlant, Measurement
from camac_dra.deployment.learning.store import LearningStore
from camac_dra.deployment.runtime.deployment import Deployment, Options
from camac_dra.models.policy_loading import load_policy
from camac_dra.training.online_learning import make_online_settings


class EndlessPlant(MeasuredPlant):
    """A plant without episodes, which repeats the summer's carbon data with random days of demand."""

    def __init__(self, config: EnvironmentConfig) -> None:
        self._rng = np.random.default_rng(0)
        self._hour = 0
        self._pending = np.zeros((config.num_agents, 1))
        super().__init__(config, 0.0)

    def measure(self) -> Measurement:
        """Add an hour's arrivals, and return the pending work and the carbon."""
        days = demand_by_day()[1]
        self._pending += days[self._rng.integers(len(days)), self._hour % DAY, :, None]
        carbon = hourly_carbon(2021).take([self._hour], mode="wrap")
        self._hour += 1
        return Measurement(self._pending, price=carbon)

    def actuate(self, grants: np.ndarray) -> None:
        """Run the granted work."""
        self._pending = np.maximum(self._pending - grants, 0.0)


def track_memory(folder: Path, decisions: int) -> list[dict[str, float]]:
    """Return the private memory after each tenth of the ``decisions``."""
    # Without the exchange of bids, whose memory deployment.py measures, a decision is faster.
    config = carbon_job(0, {"coordination.protocol": "centralized", "training.num_episodes": 1})
    checkpoint = train(lambda: config, folder / "run")
    policy = load_policy(checkpoint)
    plant = EndlessPlant(config.environment)
    settings = make_online_settings(policy, plant.env)
    options = Options(agents_per_actor=None)
    rows = []
    with (
        LearningStore(policy, config, settings, checkpoint, folder / "learned") as store,
        Deployment(plant, policy, config.coordination, options, folder=folder, learning=store) as deployment,
    ):
        for _ in range(10):
            done = deployment.run(decisions // 10).decisions
            rows.append({"decisions": done, "mib": private_mib(), "updates": store.updates})
            print(f"{done:7,} decisions, {store.updates:7,} updates: {rows[-1]['mib']:5.0f} MiB", flush=True)
    growth = (rows[-1]["mib"] - rows[4]["mib"]) * MIB / (decisions / 2)
    print(f"Memory grew by {growth:.0f} bytes per decision in the second half of the run")
    return rows


def main() -> None:
    """Print the results, and optionally write them as JSON."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true", help="Make only 200 decisions.")
    parser.add_argument("--json", metavar="FILE", type=Path, help="Also write the results to FILE as JSON.")
    arguments = parser.parse_args()
    torch.set_num_threads(1)
    start_ray(num_cpus=2)
    try:
        with tempfile.TemporaryDirectory() as folder:
            rows = track_memory(Path(folder), 200 if arguments.quick else 100_000)
    finally:
        ray.shutdown()
    if arguments.json is not None:
        arguments.json.write_text(json.dumps({"memory": rows}, indent=2))


if __name__ == "__main__":
    main()
