"""Seeded episodes of ``job_shop`` and ``order_book``, whose features and schedules a release recorded.

At the releasing commit, ``python -m tests.released.shops SCENARIO`` writes the recordings.
"""

from __future__ import annotations

import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np

from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import EnvironmentConfig
from camac_dra.environment import VectorEnvironment
from camac_dra.environment.scenarios.job_shop import features as job_shop_features
from camac_dra.environment.scenarios.job_shop.order_book import features as order_book_features
from camac_dra.models import load_policy
from camac_dra.models.heuristics import heuristics_of
from camac_dra.training.evaluation.episodes import evaluate

SHOPS = ("random", "random_uncertain", "orders", "orders_uncertain")
SIGMA = 0.3  # of the uncertain times
NUM_SHOPS = 2
SEED = 7


@dataclass(frozen=True)
class Recording:
    """The stored run of a scenario, and its episodes on each of the `SHOPS`."""

    run: Path
    feature_names: tuple[str, ...]
    rules: tuple[str, ...]
    random_options: dict[str, Any]

    @property
    def folder(self) -> Path:
        return self.run.parents[1] / "shops"

    def problem(self, shops: str) -> EnvironmentConfig:
        """Return the stored run's problem on one of the `SHOPS`."""
        source, _, uncertain = shops.partition("_")
        options = self.random_options if source == "random" else {"orders": str(self.folder / "orders.csv")}
        if uncertain:
            options = {**options, "sigma": SIGMA}
        return build_config(self.run / "config.yaml").environment.with_value("dynamics.options", options)

    def features(self, shops: str) -> dict[str, np.ndarray]:
        """Return each feature's values (steps, shops, agents) in an episode with fixed bids."""
        env = VectorEnvironment(self.problem(shops), NUM_SHOPS, SEED)
        env.reset()
        shape = (env.episode_length, NUM_SHOPS, env.num_agents, 1)
        observations = []
        for bids in 0.55 + 0.45 * np.sin(np.arange(np.prod(shape))).reshape(shape):
            observations.append(env.observations.copy())
            env.step_requests(env.state.offer.most * bids)
        return dict(zip(self.feature_names, np.moveaxis(observations, -1, 0), strict=True))

    def schedules(self, shops: str) -> dict[str, np.ndarray]:
        """Return the starts and ends (operations, 2) under the stored agents and under each rule."""
        problem = self.problem(shops)
        policies = [load_policy(self.run), *(heuristics_of(problem)[name]() for name in self.rules)]
        results = [evaluate(policy, problem, NUM_SHOPS, SEED) for policy in policies]
        return {result.name: np.concatenate([each.spans for each in result.schedules]) for result in results}

    def assert_as_recorded(self, shops: str, found: dict[str, np.ndarray], tolerance: float) -> None:
        """Compare arrays with the recorded ones of the same names."""
        with np.load(self.folder / f"{shops}.npz") as recorded:
            for name, values in found.items():
                np.testing.assert_allclose(values, recorded[name], tolerance, tolerance, err_msg=name)

    def write(self) -> None:
        for shops in SHOPS:
            arrays = self.features(shops) | self.schedules(shops)
            np.savez_compressed(self.folder / f"{shops}.npz", allow_pickle=False, **arrays)


RECORDINGS = {
    "job_shop": Recording(
        Path(__file__).with_name("stored-3e17c3c1") / "runs" / "job_shop",
        tuple(job_shop_features.FEATURES),
        rules=("spt", "fifo", "mwkr", "fdd_mwkr"),
        random_options={"shapes": [[8, 6], [10, 3]], "bottleneck_share": 0.5},
    ),
    "order_book": Recording(
        Path(__file__).with_name("stored-101b8eaa") / "runs" / "order_book",
        tuple(order_book_features.FEATURES),
        rules=("edd", "atcs"),
        random_options={"sizes": [40], "makespan_share": 0.5},
    ),
}

if __name__ == "__main__":
    RECORDINGS[sys.argv[1]].write()
